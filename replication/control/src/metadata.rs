//! A shard's view of the cluster metadata, and the node's metadata log.
//!
//! The control plane owns the [`MetadataLog`]. Each shard applies the entries that it sends, and the metadata shard sends
//! requests to it.

mod log;
mod operation;
pub(crate) mod partition_changes;
mod stored;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::io::IoError;
use corelog_base::types::Instant;
use corelog_metadata::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation};
use corelog_metadata::limits::UNCOMMITTED_BYTES_MAX;
use corelog_metadata::quorum::{Committed, PersistedError, ProposalId, ProposeError, RecoverError};
use corelog_metadata::{ApplyError, BrokerImage, MetadataDelta, MetadataImage, MetadataRecord, encoding, snapshot};
use corelog_storage::ab_file::Kind;
use corelog_storage::journal::{EntryKind, JournalError};
pub(crate) use log::{Applied, Update};
pub use log::{LogOptions, MetadataLog};
pub use operation::{MemberStatus, Operation, QuorumStatus};
pub(crate) use stored::first_slot;
pub use stored::{RecoveredLog, write_first_snapshot};

/// The snapshot file's magic and format version.
pub const SNAPSHOT: Kind = Kind { magic: *b"CLMS", version: 2, oldest: 2, name: "snapshot" };

/// Bytes preallocated for each snapshot slot.
pub const SNAPSHOT_RESERVED_BYTES: u64 = 1 << 20;

/// Directory of the metadata log.
pub const DIR: &str = corelog_storage::paths::METADATA;

/// A fatal error while recovering or writing the metadata log.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum MetadataError {
    #[error("unexpected journal entry of kind {0:?}")]
    UnexpectedEntry(EntryKind),
    #[error(transparent)]
    InvalidEntry(#[from] PersistedError),
    #[error(transparent)]
    InvalidRecord(#[from] encoding::DecodeError),
    #[error("invalid metadata snapshot: {0}")]
    InvalidSnapshot(#[from] snapshot::SnapshotError),
    #[error("the metadata snapshot is truncated")]
    TruncatedSnapshot,
    #[error(
        "a metadata entry of {0} bytes does not fit into a journal file; use the same \
         corelog.metadata.journal.file.bytes on all nodes"
    )]
    EntryTooLarge(usize),
    #[error(transparent)]
    Inconsistent(#[from] RecoverError),
    #[error("cannot write the metadata snapshot: {0}")]
    SnapshotWrite(IoError),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// Identifies this process among all that ever used its node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalNode {
    /// The configured `node.id`.
    pub id: BrokerId,
    /// The id of the data directory, which changes if the disk is replaced.
    pub directory_id: DirectoryId,
    /// Increases with each start from that directory.
    pub incarnation: Incarnation,
}

impl LocalNode {
    /// Returns the latest broker registration of this data directory, from any incarnation.
    #[inline]
    pub fn last_registration(self, image: &MetadataImage) -> Option<&BrokerImage> {
        image.brokers().get(&self.id).filter(|broker| broker.directory_id == self.directory_id)
    }

    /// Returns the broker registration of this process.
    #[inline]
    pub fn registration(self, image: &MetadataImage) -> Option<&BrokerImage> {
        self.last_registration(image).filter(|broker| broker.incarnation == self.incarnation)
    }

    /// Returns whether the node id is registered to another data directory.
    pub fn is_foreign_id(self, image: &MetadataImage) -> bool {
        image.nodes().get(&self.id).is_some_and(|node| node.directory_id != self.directory_id)
    }
}

/// Requests from the metadata shard to the control plane.
#[derive(Debug, Default)]
struct Requests {
    last_id: u64,
    unsent: Vec<(ProposalId, Operation)>,
    /// The weight of each undecided request.
    in_flight: BTreeMap<ProposalId, usize>,
    /// The sum of those weights.
    bytes: usize,
}

/// A shard's view of the cluster metadata.
pub struct Metadata {
    local: LocalNode,
    image: MetadataImage,
    /// Present on the metadata shard only.
    requests: Option<Requests>,
    /// The response to the latest [`Operation::DescribeQuorum`].
    pub quorum_status: QuorumStatus,
    /// While set, collects the accepted proposals for the audit log.
    pub proposed: Option<Vec<Vec<MetadataRecord>>>,
}

impl Metadata {
    /// Creates a shard's view of the recovered `image`. Only the metadata shard may send requests.
    pub fn new(local: LocalNode, image: MetadataImage, is_metadata_shard: bool) -> Self {
        let requests = if is_metadata_shard { Some(Requests::default()) } else { None };
        Self { local, image, requests, quorum_status: QuorumStatus::default(), proposed: None }
    }

    /// Returns the image of all applied entries.
    #[inline]
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Returns the epoch of this process's broker registration, once the image contains it. Until then, the shard
    /// neither leads nor follows.
    #[inline]
    pub fn broker_epoch(&self) -> Option<BrokerEpoch> {
        self.local.registration(self.image()).map(|broker| broker.epoch)
    }

    /// Applies the next entry sent by the control plane.
    ///
    /// # Errors
    /// If the entry is rejected, as it is on every node. The image then only advances its offset and term.
    pub fn apply_committed(&mut self, entry: &Committed) -> Result<MetadataDelta, ApplyError> {
        self.image.apply(entry.offset, entry.term, &entry.records)
    }

    /// Replaces the image with a newer snapshot.
    pub fn replace_image(&mut self, new: &MetadataImage) -> MetadataDelta {
        let delta = new.delta_since(&self.image);
        self.image.clone_from(new);
        delta
    }

    /// Proposes records to apply atomically. The shard reports the outcome once all local shards have applied them.
    ///
    /// # Errors
    /// Fails without effect if the records cannot be encoded, or too many proposals are in flight.
    ///
    /// # Panics
    /// On any shard but the metadata shard.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        let batch = encoding::encode(records).map_err(ProposeError::Unencodable)?;
        let id = self.request(Operation::Propose(batch))?;

        if let Some(proposed) = &mut self.proposed {
            proposed.push(records.to_vec());
        }
        Ok(id)
    }

    /// Sends a request to the active controller. It is decided like a proposal, at the latest by a timeout.
    ///
    /// # Errors
    /// [`ProposeError::Overloaded`] if the requests in flight use too much memory.
    ///
    /// # Panics
    /// On any shard but the metadata shard.
    pub fn request(&mut self, operation: Operation) -> Result<ProposalId, ProposeError> {
        let requests = self.requests.as_mut().expect("only the metadata shard sends requests");
        let weight = operation.weight();
        // There is at most one barrier in flight.
        if requests.bytes + weight > UNCOMMITTED_BYTES_MAX && operation != Operation::Barrier {
            return Err(ProposeError::Overloaded);
        }

        requests.last_id += 1;
        let id = ProposalId(requests.last_id);
        requests.bytes += weight;
        requests.in_flight.insert(id, weight);
        requests.unsent.push((id, operation));
        Ok(id)
    }

    /// Returns the requests to send to the control plane.
    #[inline]
    pub fn take_requests(&mut self) -> Vec<(ProposalId, Operation)> {
        match &mut self.requests {
            Some(requests) => core::mem::take(&mut requests.unsent),
            None => Vec::new(),
        }
    }

    /// Stores the status in a response and releases the memory charged to its request.
    pub fn handle_decided(&mut self, id: ProposalId, status: Option<Box<QuorumStatus>>) {
        if let Some(status) = status {
            self.quorum_status = *status;
        }
        if let Some(requests) = &mut self.requests {
            requests.bytes -= requests.in_flight.remove(&id).expect("a request is decided once");
        }
    }

    /// Returns [`Instant::ZERO`] if requests wait for [`Self::take_requests`].
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        let requests = self.requests.as_ref()?;
        if requests.unsent.is_empty() { None } else { Some(Instant::ZERO) }
    }
}
