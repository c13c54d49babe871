//! Inputs and outputs of the quorum.

use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;
use raft::eraftpb;

use super::membership::Membership;
use super::persisted::{HardState, LogEntry};
use crate::ids::{BrokerId, ClusterId, MetadataOffset};
#[cfg(doc)]
use crate::quorum::Quorum;
use crate::record::MetadataRecord;

/// Identifies a pending proposal. Restarts at 1 with each process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// The sequence number of a [`Ready`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadyNumber(pub u64);

/// The position of the last entry included in a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry's offset.
    pub offset: MetadataOffset,
    /// The last entry's term.
    pub term: u64,
}

/// A serialized metadata image and the membership at the same offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry included.
    pub meta: SnapshotMeta,
    /// The membership after that entry.
    pub membership: Membership,
    /// The output of [`crate::snapshot::to_bytes`].
    pub data: Bytes,
}

impl Snapshot {
    /// Converts the position and membership. The data does not pass through Raft.
    pub(super) fn to_raft(&self) -> eraftpb::Snapshot {
        let mut snapshot = eraftpb::Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = self.meta.offset.0;
        metadata.term = self.meta.term;
        metadata.set_conf_state(self.membership.conf_state());
        snapshot
    }
}

/// The identity and initial membership of a node.
#[derive(Clone, Debug)]
pub struct QuorumConfig {
    /// Messages with any other cluster id are rejected.
    pub cluster_id: ClusterId,
    /// This node's id.
    pub node_id: BrokerId,
    /// Seeds the election timeouts, together with the node id.
    pub seed: u64,
    /// The least time without a leader before an election, and the interval in which a leader must hear from a
    /// majority. Values below 300 ms count as that. It may differ between nodes.
    pub election_timeout: Duration,
    /// The membership stored with [`Recovered::snapshot`]. Without a snapshot: the initial voters, which must be the
    /// same on all of them and at every start, or empty on a node that joins later.
    pub membership: Membership,
    /// The initial value of [`Quorum::set_may_campaign`].
    pub may_campaign: bool,
}

/// Raft state read from disk at startup.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The last persisted hard state, or `None` on first start.
    pub hard_state: Option<HardState>,
    /// Contiguous log entries. Those covered by the snapshot are ignored.
    pub entries: Vec<LogEntry>,
    /// The snapshot the image was loaded from. [`Quorum::take_committed`] resumes after it.
    pub snapshot: Option<SnapshotMeta>,
}

/// State that the caller must persist, in field order and after all earlier `Ready`s. A crash may leave any prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The number to pass to [`Quorum::persisted`].
    pub number: ReadyNumber,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// A snapshot from the leader. It must replace the stored snapshot and all stored entries atomically.
    pub snapshot: Option<Snapshot>,
    /// Entries to append, after truncating the log at the first one's offset.
    pub entries: Vec<LogEntry>,
}

/// An entry that is durable on a majority of voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The log offset.
    pub offset: MetadataOffset,
    /// The term in which it was proposed.
    pub term: u64,
    /// The records. Empty for a new leader's no-op entry and for a membership change, which must still be applied to
    /// advance the image's offset.
    pub records: Vec<MetadataRecord>,
    /// The proposal id, if this process proposed the entry.
    pub proposal: Option<ProposalId>,
}
