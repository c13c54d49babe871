//! The node's metadata log: persists the Raft quorum in its own journal and maintains the metadata image.
//!
//! Entries are written with `fsync` durability and are committed and applied only once durable. Snapshots of the image
//! allow journal files to be recycled.

use crate::ids::Ids;
use crate::io::{Action, FileId, IoError, LogLevel, OpId, OpOwner, Step, is_transient};
use crate::storage::ab_file::{Kind, Slot};
use crate::storage::journal::{Durability, EntryKind, Journal, JournalError, NewEntry};
use crate::types::{Instant, LeaderEpoch, Micros, Now, Offset, ShardId};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;
use corelog_replication::ids::{BrokerId, MetadataOffset};
use corelog_replication::metadata::encoding::{self, EncodeError};
use corelog_replication::metadata::{ApplyError, MetadataDelta, MetadataImage, MetadataRecord, snapshot};
use corelog_replication::quorum::{
    Committed, HardState, LogEntry, PersistedError, ProposalId, ProposeError, Quorum, ReadyNumber, RecoverError,
    Recovered, SnapshotMeta,
};

/// The snapshot file's magic and format version.
pub const SNAPSHOT: Kind = Kind { magic: *b"CLMS", version: 1, oldest: 1, name: "snapshot" };

/// Bytes preallocated for each snapshot slot.
pub const SNAPSHOT_RESERVED_BYTES: u64 = 1 << 20;

/// Directory of the metadata log.
pub const DIR: &str = crate::storage::paths::METADATA;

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
    #[error(transparent)]
    Inconsistent(#[from] RecoverError),
    #[error("cannot write the metadata snapshot: {0}")]
    SnapshotWrite(IoError),
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// An entry of the metadata log that was applied to the image.
#[derive(Debug)]
pub struct Applied {
    /// The resulting changes. A rejected entry changes nothing.
    pub delta: Result<MetadataDelta, ApplyError>,
    /// The entry.
    pub entry: Committed,
}

/// Raft state collected from the journal scan.
#[derive(Debug, Default)]
pub struct RecoveredLog {
    hard_state: Option<HardState>,
    entries: Vec<LogEntry>,
}

impl RecoveredLog {
    /// Adds the next journal entry.
    ///
    /// # Errors
    /// Fails if it is not a valid Raft entry or hard state.
    pub fn add_entry(&mut self, kind: EntryKind, payload: &[u8]) -> Result<(), MetadataError> {
        match kind {
            EntryKind::RaftHardState => self.hard_state = Some(HardState::from_bytes(payload)?),
            EntryKind::RaftEntries => {
                let entry = LogEntry::from_bytes(payload)?;
                // An entry replaces the log suffix starting at its offset.
                let keep = self.entries.partition_point(|e| e.offset < entry.offset);
                self.entries.truncate(keep);
                self.entries.push(entry);
            }
            other => return Err(MetadataError::UnexpectedEntry(other)),
        }
        Ok(())
    }

    /// For `--accept-loss`: drops the entries after the first gap and adjusts the hard state. Returns a warning if
    /// anything changed.
    fn truncate_at_gap(&mut self, snapshot: Option<SnapshotMeta>) -> Option<String> {
        let snapshot_offset = snapshot.map_or(MetadataOffset(0), |s| s.offset);
        let first = self.entries.first().map_or(snapshot_offset, |e| e.offset).min(snapshot_offset.next());
        let contiguous = (first.0..).zip(&self.entries).take_while(|(offset, entry)| entry.offset.0 == *offset).count();
        let discarded = self.entries.split_off(contiguous).len();
        let last = self.entries.last().map_or(snapshot_offset, |e| e.offset.max(snapshot_offset));
        let term = self.entries.last().map_or(0, |e| e.term).max(snapshot.map_or(0, |s| s.term));
        let before = self.hard_state;
        self.hard_state = match before {
            Some(known) => {
                Some(HardState { term: known.term.max(term), committed: known.committed.min(last), ..known })
            }
            None if term > 0 => Some(HardState { term, vote: 0, committed: last }),
            None => None,
        };
        (discarded > 0 || self.hard_state != before)
            .then(|| format!("metadata log truncated at offset {last}; discarded {discarded} entries after a gap"))
    }
}

/// A snapshot being written.
#[derive(Debug)]
struct SnapshotInFlight {
    stage: SnapshotStage,
    slot: Slot,
    meta: SnapshotMeta,
    first_ordinal: u64,
}

#[derive(Debug)]
enum SnapshotStage {
    /// Waiting for the hard state to be durable in a retained journal file. The snapshot is unusable without it.
    HardState {
        sequence: u64,
    },
    Writing {
        op: OpId,
        file: Option<FileId>,
    },
    /// Waiting to retry the same slot, since the other holds the only valid snapshot. The next poll sets the deadline.
    Backoff {
        until: Option<Instant>,
    },
}

/// A shard's view of the cluster metadata.
pub enum Metadata {
    /// The metadata shard owns the log.
    Log(Box<MetadataLog>),
    /// Other shards apply the entries that it forwards.
    Follower(Box<MetadataImage>),
}

impl Metadata {
    /// Restores the log from a snapshot and journal entries. Also returns the image with every entry applied, since a
    /// single-node quorum commits its whole log.
    ///
    /// With `loss`, unusable entries are discarded and described there. Call [`Self::poll`] until
    /// [`Self::is_caught_up`].
    ///
    /// # Errors
    /// Fails if the snapshot or log is invalid, or if they are inconsistent.
    #[expect(clippy::too_many_arguments, reason = "combines all recovered state")]
    pub fn recover(
        node: BrokerId,
        seed: u64,
        slot: Option<Slot>,
        log: RecoveredLog,
        journal: Journal,
        incarnation: u64,
        block: usize,
        loss: Option<&mut Vec<String>>,
    ) -> Result<(Self, MetadataImage), MetadataError> {
        let (log, image) = MetadataLog::recover(node, seed, slot, log, journal, incarnation, block, loss)?;
        Ok((Self::Log(Box::new(log)), image))
    }

    /// Creates the view for a shard that does not own the log.
    pub fn follower(image: MetadataImage) -> Self {
        Self::Follower(Box::new(image))
    }

    /// Returns the image of all applied entries.
    pub fn image(&self) -> &MetadataImage {
        match self {
            Self::Log(log) => &log.image,
            Self::Follower(image) => image,
        }
    }

    /// Returns the epoch of this process's broker registration.
    pub fn broker_epoch(&self) -> Option<corelog_replication::ids::BrokerEpoch> {
        self.image().brokers().values().next().map(|broker| broker.epoch)
    }

    /// Applies the next entry forwarded by the metadata shard.
    pub(crate) fn apply_committed(&mut self, entry: &Committed) -> Result<MetadataDelta, ApplyError> {
        let Self::Follower(image) = self else { panic!("the metadata shard is not a follower") };
        image.apply(entry.offset, entry.term, &entry.records)
    }

    /// Returns the last assigned offset, or on a follower the last applied one.
    pub(crate) fn log_end(&self) -> MetadataOffset {
        self.log().map_or(self.image().offset(), |log| log.quorum.last())
    }

    fn log(&self) -> Option<&MetadataLog> {
        match self {
            Self::Log(log) => Some(log),
            Self::Follower(_) => None,
        }
    }

    fn log_mut(&mut self) -> Option<&mut MetadataLog> {
        match self {
            Self::Log(log) => Some(log),
            Self::Follower(_) => None,
        }
    }

    /// Returns the journal's file count, or 0 on a follower.
    pub fn journal_files(&self) -> u32 {
        self.log().map_or(0, |log| log.journal.files())
    }

    /// Returns whether the image contains all committed entries.
    pub fn is_caught_up(&self) -> bool {
        self.log().is_none_or(|log| log.quorum.caught_up())
    }

    /// Proposes records to apply atomically; [`Self::take_applied`] reports the outcome. Panics on a follower.
    ///
    /// # Errors
    /// Fails without effect if the records cannot be encoded, or the quorum or journal is overloaded.
    pub fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        self.log_mut().expect("only the metadata shard proposes").propose(records)
    }

    /// Returns the entries applied since the last call, in order.
    pub fn take_applied(&mut self) -> Vec<Applied> {
        self.log_mut().map(|log| core::mem::take(&mut log.applied)).unwrap_or_default()
    }

    /// Returns whether [`Self::take_applied`] would return entries.
    pub fn has_applied(&self) -> bool {
        self.log().is_some_and(|log| !log.applied.is_empty())
    }

    /// Returns whether proposals are waiting for [`Self::poll`].
    pub fn has_proposed(&self) -> bool {
        self.log().is_some_and(|log| log.proposed.count > 0)
    }

    /// Persists, commits and applies pending entries. Call at the end of each iteration and after completions.
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        if let Some(log) = self.log_mut() {
            log.poll(now, actions);
        }
    }

    /// Handles an I/O completion and returns whether it belonged to the metadata log.
    ///
    /// # Errors
    /// All errors are fatal.
    pub fn completed(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        actions: &mut Vec<Action>,
    ) -> Result<bool, MetadataError> {
        self.log_mut().map_or(Ok(false), |log| log.completed(op, result, actions))
    }

    /// Returns whether all proposals are applied and no I/O is in flight. Ignores a snapshot waiting for disk space,
    /// whose contents are still in the journal.
    pub fn is_idle(&self) -> bool {
        self.log().is_none_or(MetadataLog::is_idle)
    }

    /// Closes the journal for a clean shutdown. Call repeatedly until it returns true.
    pub fn close(&mut self, now: Now, actions: &mut Vec<Action>) -> bool {
        self.log_mut().is_none_or(|log| log.close(now, actions))
    }

    /// Returns the next timer deadline.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.log().and_then(MetadataLog::next_deadline)
    }
}

/// The quorum, journal and image owned by the metadata shard. Accessed through [`Metadata`].
pub struct MetadataLog {
    quorum: Quorum,
    image: MetadataImage,
    journal: Journal,
    ids: Ids,
    block: usize,
    incarnation: u64,
    generation: u64,
    hard_state: Option<HardState>,
    persisting: VecDeque<(ReadyNumber, u64)>,
    snapshot: Option<SnapshotInFlight>,
    /// Closes the file of a snapshot that failed.
    closing: Option<OpId>,
    applied: Vec<Applied>,
    proposed: Proposed,
}

/// Size of the proposals not yet appended to the journal.
#[derive(Clone, Copy, Debug, Default)]
struct Proposed {
    count: usize,
    bytes: usize,
    largest: usize,
}

/// Delay before retrying a failed snapshot.
const SNAPSHOT_RETRY: Micros = Micros::from_secs(1);

/// Upper bound on an entry's framing, in bytes.
const ENTRY_OVERHEAD: usize = 64;

impl MetadataLog {
    #[expect(clippy::too_many_arguments, reason = "combines all recovered state")]
    fn recover(
        node: BrokerId,
        seed: u64,
        slot: Option<Slot>,
        mut log: RecoveredLog,
        mut journal: Journal,
        incarnation: u64,
        block: usize,
        loss: Option<&mut Vec<String>>,
    ) -> Result<(Self, MetadataImage), MetadataError> {
        let generation = slot.as_ref().map_or(0, |c| c.generation);
        journal.set_checkpoint_generation(generation);
        let image = match slot {
            Some(slot) => snapshot::from_bytes(&slot.content)?,
            None => MetadataImage::default(),
        };
        let meta = (generation > 0).then(|| SnapshotMeta { offset: image.offset(), term: image.term() });
        if let Some(loss) = loss {
            loss.extend(log.truncate_at_gap(meta));
        }
        let hard_state = log.hard_state;
        let recovered = Recovered { hard_state, entries: log.entries.clone(), snapshot: meta };
        let quorum = Quorum::new(node, seed, recovered)?;
        let mut complete = image.clone();
        for entry in log.entries.iter().filter(|entry| entry.offset > image.offset()) {
            let records = entry.records()?;
            // A rejected entry had no effect originally either.
            let _ = complete.apply(entry.offset, entry.term, &records);
        }
        let log = Self {
            quorum,
            image,
            journal,
            block,
            incarnation,
            generation,
            hard_state,
            persisting: VecDeque::new(),
            snapshot: None,
            closing: None,
            ids: Ids::owned_by(ShardId(0), OpOwner::Metadata),
            applied: Vec::new(),
            proposed: Proposed::default(),
        };
        Ok((log, complete))
    }

    fn propose(&mut self, records: &[MetadataRecord]) -> Result<ProposalId, ProposeError> {
        let len = encoding::encode(records).map_err(ProposeError::Unencodable)?.len() + ENTRY_OVERHEAD;
        if len > self.journal.geometry().payload_max() {
            return Err(ProposeError::Unencodable(EncodeError::TooLarge));
        }
        let Proposed { count, bytes, largest } = self.proposed;
        let proposed = Proposed { count: count + 1, bytes: bytes + len, largest: largest.max(len) };
        if !self.journal.has_capacity_for(proposed.count, proposed.bytes, proposed.largest) {
            return Err(ProposeError::Overloaded);
        }
        let id = self.quorum.propose(records)?;
        self.proposed = proposed;
        Ok(id)
    }

    fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        loop {
            while let Some(ready) = self.quorum.poll_ready() {
                self.persist(ready.number, ready.hard_state, &ready.entries);
            }
            self.proposed = Proposed::default();
            self.journal.submit_pending(now.monotonic, self.image.offset().0, &mut self.ids, actions);
            let durable = self.journal.durable_sequence();
            while let Some((number, _)) = self.persisting.pop_front_if(|(_, sequence)| *sequence <= durable) {
                self.quorum.persisted(number);
            }
            let committed = self.quorum.take_committed();
            if committed.is_empty() {
                break;
            }
            for entry in committed {
                let delta = self.image.apply(entry.offset, entry.term, &entry.records);
                self.applied.push(Applied { delta, entry });
            }
        }
        self.poll_snapshot(now, actions);
        // Submit a snapshot's hard state now: nothing else would trigger another poll.
        self.journal.submit_pending(now.monotonic, self.image.offset().0, &mut self.ids, actions);
        self.journal.close_if_idle(now.monotonic, self.image.offset().0, &mut self.ids, actions);
    }

    fn persist(&mut self, number: ReadyNumber, hard_state: Option<HardState>, entries: &[LogEntry]) {
        let mut sequence = 0;
        if let Some(hard_state) = hard_state {
            sequence = self.append(EntryKind::RaftHardState, &hard_state.to_bytes());
            self.hard_state = Some(hard_state);
        }
        for entry in entries {
            sequence = self.append(EntryKind::RaftEntries, &entry.to_bytes());
        }
        self.persisting.push_back((number, sequence));
    }

    fn append(&mut self, kind: EntryKind, payload: &[u8]) -> u64 {
        let entry = NewEntry {
            kind,
            level: Durability::Fsync,
            topic_id: [0; 16],
            partition: 0,
            leader_epoch: LeaderEpoch(0),
            base_offset: Offset(0),
            last_offset: Offset(0),
            segment_base_offset: Offset(0),
            payload_crc: crc32c::crc32c(payload),
        };
        self.journal.append(entry, &[payload]).sequence
    }

    fn poll_snapshot(&mut self, now: Now, actions: &mut Vec<Action>) {
        if let Some(snapshot) = &mut self.snapshot {
            let is_ready = match &mut snapshot.stage {
                SnapshotStage::HardState { sequence } => *sequence <= self.journal.durable_sequence(),
                SnapshotStage::Backoff { until } => {
                    now.monotonic >= *until.get_or_insert(now.monotonic + SNAPSHOT_RETRY)
                }
                SnapshotStage::Writing { .. } => false,
            };
            if is_ready {
                let op = self.ids.op();
                let steps = SNAPSHOT.write(DIR, &snapshot.slot, self.block, &mut self.ids);
                let file = steps.iter().find_map(|s| if let Step::Open { file, .. } = s { Some(*file) } else { None });
                actions.push(Action::Io { op, steps: steps.into() });
                snapshot.stage = SnapshotStage::Writing { op, file };
            }
            return;
        }
        let is_half_full =
            self.journal.files_in_use() >= 2 && self.journal.files_in_use() * 2 > self.journal.geometry().files_max;
        let idle =
            self.persisting.is_empty() && self.quorum.caught_up() && self.image.offset() == self.quorum.applied();
        let due = idle && (is_half_full || self.quorum.snapshot_due()) && self.journal.has_reserve(HardState::BYTES);
        let Some(hard_state) = self.hard_state.filter(|_| due) else { return };
        let first_ordinal = self.journal.newest_ordinal().unwrap_or(0);
        let meta = SnapshotMeta { offset: self.image.offset(), term: self.image.term() };
        // Rewrite the hard state into a file that the snapshot does not release.
        let committed = HardState { committed: meta.offset, ..hard_state };
        let sequence = self.append(EntryKind::RaftHardState, &committed.to_bytes());
        self.hard_state = Some(committed);
        self.generation += 1;
        let content = Bytes::from(snapshot::to_bytes(&self.image));
        let (version, generation, incarnation) = (SNAPSHOT.version, self.generation, self.incarnation);
        let slot = Slot { version, generation, first_ordinal, incarnation, content };
        self.snapshot =
            Some(SnapshotInFlight { stage: SnapshotStage::HardState { sequence }, slot, meta, first_ordinal });
    }

    fn completed(
        &mut self,
        op: OpId,
        result: &Result<Vec<Bytes>, IoError>,
        actions: &mut Vec<Action>,
    ) -> Result<bool, MetadataError> {
        let is_snapshot =
            |s: &mut SnapshotInFlight| matches!(s.stage, SnapshotStage::Writing { op: writing, .. } if writing == op);
        if self.closing.take_if(|closing| *closing == op).is_some() {
            return Ok(true);
        }
        if let Some(snapshot) = self.snapshot.take_if(is_snapshot) {
            return match result {
                Ok(_) => {
                    self.journal.set_checkpoint_generation(self.generation);
                    self.journal.release(snapshot.first_ordinal);
                    self.quorum.compact(snapshot.meta);
                    Ok(true)
                }
                Err(error) if is_transient(error) => {
                    let message = format!("cannot write the metadata snapshot (disk full?): {error}; retrying");
                    actions.push(Action::Log { level: LogLevel::Error, message });
                    if let SnapshotStage::Writing { file: Some(file), .. } = snapshot.stage
                        && error.step > 0
                    {
                        let op = self.ids.op();
                        actions.push(Action::Io { op, steps: vec![Step::Close { file }].into() });
                        self.closing = Some(op);
                    }
                    let stage = SnapshotStage::Backoff { until: None };
                    self.snapshot = Some(SnapshotInFlight { stage, ..snapshot });
                    Ok(true)
                }
                Err(error) => Err(MetadataError::SnapshotWrite(error.clone())),
            };
        }
        Ok(self.journal.completed(op, result, &mut self.ids, actions)?)
    }

    fn is_idle(&self) -> bool {
        let no_snapshot_io = self.snapshot.as_ref().is_none_or(|s| matches!(s.stage, SnapshotStage::Backoff { .. }));
        self.persisting.is_empty() && no_snapshot_io && self.closing.is_none() && self.journal.is_idle()
    }

    fn close(&mut self, now: Now, actions: &mut Vec<Action>) -> bool {
        self.is_idle() && self.journal.close(now.monotonic, self.image.offset().0, &mut self.ids, actions)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let retry = self.snapshot.as_ref().and_then(|snapshot| match snapshot.stage {
            SnapshotStage::Backoff { until } => Some(until.unwrap_or(Instant::ZERO)),
            _ => None,
        });
        [self.journal.next_deadline(), retry].into_iter().flatten().min()
    }
}
