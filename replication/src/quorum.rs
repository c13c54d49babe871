//! The metadata quorum: a sans-I/O wrapper around the `raft` crate.
//!
//! Only single-node quorums are supported so far, but they follow the full Raft path: propose, persist, commit, apply.
//!
//! Invariants:
//! - An entry commits only after its [`Ready`] is reported to [`Quorum::persisted`], so committed entries survive a
//!   crash.
//! - The caller persists each `Ready` in order, and its hard state no later than its entries.
//! - Every restart begins a new term.
//! - Stored bytes use the [`persisted`] format. Protobuf never decodes external input.
//!
//! In each event loop iteration, drain [`Quorum::poll_ready`] and persist the results, then apply
//! [`Quorum::take_committed`]. Proposals from one iteration are batched into one `Ready`.

mod log;
pub mod persisted;

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::{fmt, mem};

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};
use raft::{Config, RawNode, StateRole};

use self::log::Log;
pub use self::persisted::{HardState, LogEntry, PersistedError};
use crate::ids::{BrokerId, MetadataOffset};
use crate::limits;
use crate::metadata::encoding::{self, DecodeError, EncodeError};
use crate::metadata::record::MetadataRecord;

/// Ticks between a leader's heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Minimum election timeout in ticks. The seed adds jitter of up to the same amount.
const ELECTION_TICKS_MIN: usize = 10;
/// Maximum committed bytes per Raft `Ready`.
const COMMITTED_BYTES_PER_STEP: u64 = 4 << 20;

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

/// State that the caller must persist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The number to pass to [`Quorum::persisted`].
    pub number: ReadyNumber,
    /// The new hard state, if it changed.
    pub hard_state: Option<HardState>,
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
    /// The records. Empty for a new leader's no-op entry, which must still be applied to advance the image's offset.
    pub records: Vec<MetadataRecord>,
    /// The proposal id, if this process proposed the entry.
    pub proposal: Option<ProposalId>,
}

/// The reason a proposal was not appended to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ProposeError {
    #[error("this node is not the active controller")]
    NotLeader,
    /// Retriable. See [`limits::UNCOMMITTED_BYTES_MAX`].
    #[error("too many uncommitted metadata changes")]
    Overloaded,
    #[error("the metadata change is too large: {0}")]
    Unencodable(EncodeError),
}

/// An inconsistency in the recovered state, which indicates lost or corrupt metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RecoverError {
    #[error("the metadata log has entries but no hard state")]
    HardStateMissing,
    #[error("the metadata hard state (term {term}) is older than the log (term {newer})")]
    HardStateStale { term: u64, newer: u64 },
    #[error("the metadata log ends at {last}, but was committed up to {committed}")]
    CommittedEntriesMissing { committed: MetadataOffset, last: MetadataOffset },
    #[error("metadata log entry {0} is missing")]
    Gap(MetadataOffset),
    #[error("metadata log entry {0} has an inconsistent term")]
    TermMismatch(MetadataOffset),
    #[error("cannot decode metadata log entry {0}: {1}")]
    Undecodable(MetadataOffset, DecodeError),
    #[error("the metadata hard state has a vote for unknown Raft node {0}")]
    ForeignVote(u64),
    #[error("the metadata hard state term {0} is out of range")]
    TermOutOfRange(u64),
}

/// A node of the metadata quorum.
pub struct Quorum {
    raft: RawNode<Log>,
    /// Uncommitted local proposals, in offset order.
    proposals: VecDeque<PendingProposal>,
    last_proposal: u64,
    /// Produced by Raft but not yet polled.
    readies: VecDeque<Ready>,
    /// Produced by Raft but not yet reported as persisted.
    unpersisted: VecDeque<ReadyNumber>,
    /// The last number that was polled.
    polled: ReadyNumber,
    hard_state_changed: bool,
    committed: VecDeque<Entry>,
}

struct PendingProposal {
    offset: u64,
    term: u64,
    id: ProposalId,
}

impl Quorum {
    /// Restores the node and elects it leader. Call [`Quorum::poll_ready`] next: nothing commits until the new term is
    /// persisted.
    ///
    /// # Errors
    /// If the recovered state is inconsistent. The broker must not start.
    ///
    /// # Panics
    /// If `node_id` is negative.
    pub fn new(node_id: BrokerId, seed: u64, recovered: Recovered) -> Result<Self, RecoverError> {
        let raft_id = raft_id(node_id);
        let log = Log::recover(raft_id, recovered)?;
        let config = config(raft_id, seed, log.snapshot().offset.0);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&config, log, &logger).expect("the configuration is valid and the log was checked");
        let mut quorum = Self {
            raft,
            proposals: VecDeque::new(),
            last_proposal: 0,
            readies: VecDeque::new(),
            unpersisted: VecDeque::new(),
            polled: ReadyNumber(0),
            hard_state_changed: false,
            committed: VecDeque::new(),
        };
        quorum.raft.campaign().expect("a follower can campaign");
        assert!(quorum.is_leader(), "a single voter must win the election");
        Ok(quorum)
    }

    /// Returns whether this node is the leader. The image may be stale until [`Quorum::caught_up`].
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Returns whether this node is the leader and [`Quorum::take_committed`] has returned all entries from earlier
    /// terms.
    #[must_use]
    pub fn caught_up(&self) -> bool {
        self.is_leader() && self.committed.is_empty() && self.raft.raft.apply_to_current_term()
    }

    /// The current term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// The offset of the last entry returned as committed, or of the initial snapshot.
    #[must_use]
    pub fn applied(&self) -> MetadataOffset {
        MetadataOffset(self.raft.raft.raft_log.applied)
    }

    /// The last entry of the log, committed or not.
    #[must_use]
    pub fn last(&self) -> MetadataOffset {
        MetadataOffset(self.raft.raft.raft_log.last_index())
    }

    /// Proposes an atomic batch of records.
    ///
    /// A batch that conflicts with an earlier one still commits, but is rejected when applied. The proposer must report
    /// that error.
    ///
    /// # Panics
    /// If `records` is empty.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        assert!(!records.is_empty(), "empty proposal");
        if !self.is_leader() {
            return Err(ProposeError::NotLeader);
        }
        let batch = encoding::encode(records).map_err(ProposeError::Unencodable)?;
        self.raft.propose(Vec::new(), batch).map_err(|_| ProposeError::Overloaded)?;

        self.last_proposal += 1;
        let id = ProposalId(self.last_proposal);
        let offset = self.raft.raft.raft_log.last_index();
        assert!(self.proposals.back().is_none_or(|last| last.offset < offset), "proposal offsets must increase");
        self.proposals.push_back(PendingProposal { offset, term: self.term(), id });
        Ok(id)
    }

    /// Returns the next state to persist. Call until it returns `None`; several writes may be in flight.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        if self.readies.is_empty() {
            self.step();
        }
        let ready = self.readies.pop_front()?;
        self.polled = ready.number;
        Some(ready)
    }

    /// Reports that every [`Ready`] up to and including `number` is durable. This may commit entries.
    ///
    /// # Panics
    /// If `number` was not polled or was already reported.
    pub fn persisted(&mut self, number: ReadyNumber) {
        assert!(number <= self.polled, "Ready was not polled");
        assert!(self.unpersisted.contains(&number), "Ready was already reported");
        while self.unpersisted.front().is_some_and(|oldest| *oldest <= number) {
            self.unpersisted.pop_front();
        }
        self.raft.on_persist_ready(number.0);
    }

    /// Returns the newly committed entries in order. The caller must apply all of them.
    pub fn take_committed(&mut self) -> Vec<Committed> {
        self.step();
        let Some(last) = self.committed.back() else { return Vec::new() };
        self.raft.advance_apply_to(last.index);
        let entries = mem::take(&mut self.committed);
        entries.into_iter().map(|entry| self.decode_committed(&entry)).collect()
    }

    /// Advances Raft's election and heartbeat timers by one tick.
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    /// Returns whether the log has reached a snapshot threshold.
    #[must_use]
    pub fn snapshot_due(&self) -> bool {
        let log = self.raft.store();
        log.entry_count() >= limits::SNAPSHOT_AFTER_ENTRIES || log.byte_count() >= limits::SNAPSHOT_AFTER_BYTES
    }

    /// Discards the entries covered by a durable snapshot.
    ///
    /// # Panics
    /// If the snapshot's last entry was not applied or has a different term.
    pub fn compact(&mut self, snapshot: SnapshotMeta) {
        assert!(snapshot.offset <= self.applied(), "snapshot is ahead of the applied offset");
        self.raft.mut_store().compact(snapshot);
    }

    /// Drains Raft's pending output into `readies` and `committed`.
    fn step(&mut self) {
        while self.raft.has_ready() {
            let mut ready = self.raft.ready();
            assert!(
                ready.messages().is_empty() && ready.persisted_messages().is_empty() && ready.snapshot().is_empty(),
                "a single-node quorum sends no messages"
            );
            let number = ReadyNumber(ready.number());
            let must_persist = ready.must_sync();
            let entries = ready.take_entries();
            self.committed.extend(ready.take_committed_entries());
            if let Some(hard_state) = ready.hs() {
                self.raft.mut_store().set_hard_state(hard_state.clone());
                self.hard_state_changed = true;
            }
            let to_persist = entries.iter().map(to_log_entry).collect();
            self.raft.mut_store().append(entries);
            self.raft.advance_append_async(ready);

            if must_persist {
                // A change to only the commit offset is deferred to the next write. If it is lost, the same entries
                // commit again after restart.
                let changed = mem::take(&mut self.hard_state_changed);
                let hard_state = changed.then(|| HardState::of(self.raft.store().hard_state()));
                self.unpersisted.push_back(number);
                self.readies.push_back(Ready { number, hard_state, entries: to_persist });
            } else if self.unpersisted.is_empty() {
                self.raft.on_persist_ready(number.0);
            }
        }
    }

    /// Decodes a committed entry and matches it to its proposal.
    fn decode_committed(&mut self, entry: &Entry) -> Committed {
        assert_eq!(entry.get_entry_type(), EntryType::EntryNormal, "membership changes are unsupported");
        let records = decode_payload(&entry.data).expect("entries are validated on propose or recovery");
        let mut proposal = None;
        while let Some(oldest) = self.proposals.front().filter(|oldest| oldest.offset <= entry.index) {
            if oldest.offset == entry.index && oldest.term == entry.term {
                proposal = Some(oldest.id);
            }
            self.proposals.pop_front();
        }
        Committed { offset: MetadataOffset(entry.index), term: entry.term, records, proposal }
    }
}

impl fmt::Debug for Quorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Quorum")
            .field("term", &self.term())
            .field("role", &self.raft.raft.state)
            .field("applied", &self.applied())
            .field("last", &self.raft.raft.raft_log.last_index())
            .field("unpersisted", &self.unpersisted)
            .finish_non_exhaustive()
    }
}

/// Raft's nodes are numbered from 1, Kafka's from 0.
fn raft_id(node_id: BrokerId) -> u64 {
    u64::try_from(node_id.0).expect("a node id is not negative") + 1
}

fn config(raft_id: u64, seed: u64, applied: u64) -> Config {
    // Raft picks the timeout from [min, max) with its own RNG. A one-value range keeps it deterministic.
    let spread = usize::try_from(seed % ELECTION_TICKS_MIN as u64).expect("jitter fits in usize");
    let election_ticks = ELECTION_TICKS_MIN + spread;
    Config {
        id: raft_id,
        applied,
        heartbeat_tick: HEARTBEAT_TICKS,
        election_tick: election_ticks,
        min_election_tick: election_ticks,
        max_election_tick: election_ticks + 1,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: limits::ENTRY_BYTES_MAX as u64,
        max_uncommitted_size: limits::UNCOMMITTED_BYTES_MAX as u64,
        max_committed_size_per_ready: COMMITTED_BYTES_PER_STEP,
        ..Config::default()
    }
}

fn to_log_entry(entry: &Entry) -> LogEntry {
    LogEntry { offset: MetadataOffset(entry.index), term: entry.term, payload: entry.data.clone() }
}

fn decode_payload(payload: &Bytes) -> Result<Vec<MetadataRecord>, DecodeError> {
    // Only a new leader's no-op entry has an empty payload.
    if payload.is_empty() { Ok(Vec::new()) } else { encoding::decode(payload) }
}

#[cfg(test)]
mod tests;
