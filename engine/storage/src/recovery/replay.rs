//! Journal replay: rebuilds partitions from the checkpoint and the journal entries.
//!
//! Entries are applied in offset order, not journal order, because a carried batch is older than the entries before it.
//! An offset gap is data loss unless it lies below the log start offset or precedes a sparse entry. A truncate, reset,
//! create or drop entry supersedes all earlier entries of its partition.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset, ShardTopology};
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{PartitionAssignment, TopicImage};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

use super::repair::Scope;
use super::{Recovery, RecoveryEvent, StartError, run_chain, start_error};
use crate::checkpoint::{Checkpoint, CheckpointError, PartitionCheckpoint};
use crate::compaction::Replacement;
use crate::journal::fragments::{Reassembly, WholeBatch};
use crate::journal::{EntryHeader, EntryKind, Extent, FileSet, ScannedEntry};
use crate::log::backlog::{Span, files_of};
use crate::log::partition_log::{JournalLocation, NewBatch, PartitionLog};
use crate::log::producer_state::LastWrite;
use crate::log::segment::can_span;
use crate::log::tail::ChunkPool;
use crate::{high_watermarks, truncation};

/// A journaled batch that has a valid checksum but cannot be appended.
#[derive(Debug, thiserror::Error)]
enum InvalidBatch {
    #[error("{0}")]
    Malformed(corelog_wire::record_batch::MalformedBatch),
    #[error("offsets differ from the entry header")]
    OffsetMismatch,
    #[error("leader epoch is lower than that of the previous batch")]
    EpochRegression,
    #[error("offsets are out of range for the segment")]
    OffsetOutOfRange,
}

/// A batch that awaits replay.
struct ReplayEntry {
    header: EntryHeader,
    payload: Bytes,
    /// The ordinal of its journal file.
    ordinal: u64,
    source: Source,
}

/// The place of a batch's bytes on disk.
enum Source {
    /// This position of the journal file.
    Position(u32),
    Fragments(Vec<Extent>),
}

/// Checkpoint state and journal entries, grouped by partition.
#[derive(Default)]
pub(super) struct Replay {
    records: BTreeMap<(TopicId, i32), BTreeMap<Offset, ReplayEntry>>,
    /// The partitions whose end a recovery of release 0.3.0 has discarded.
    shortened: BTreeSet<(TopicId, i32)>,
    log_starts: BTreeMap<(TopicId, i32), Offset>,
    high_watermarks: BTreeMap<(TopicId, i32), Offset>,
    /// Keyed by compaction number.
    replacements: BTreeMap<(TopicId, i32), BTreeMap<u64, Bytes>>,
    checkpointed: BTreeMap<(TopicId, i32), PartitionCheckpoint>,
    /// See [`Checkpoint::journal_end`].
    journal_end: (u64, u64),
    /// Partitions truncated since the checkpoint, with the result of decoding their new state.
    truncated: BTreeMap<(TopicId, i32), Result<(), CheckpointError>>,
    /// The partitions that this shard owns, and that another one holds.
    pub(super) awaited: BTreeSet<(TopicId, i32)>,
    /// The partitions that it owns, and that a shard in an offline log directory may hold.
    pub(super) undecided: BTreeSet<(TopicId, i32)>,
    fragments: Reassembly,
    /// The end of the batches that release 0.3.0 wrote only to their segment, and that 0.4.0 must have journaled again.
    referenced_ends: BTreeMap<(TopicId, i32), Offset>,
    /// Number of journal entries seen.
    pub(super) entries: u64,
}

impl Replay {
    pub(super) fn new(checkpoint: Checkpoint) -> Self {
        let checkpointed = checkpoint.partitions.into_iter().map(|p| ((TopicId(p.topic_id), p.index), p)).collect();
        Self { checkpointed, journal_end: checkpoint.journal_end, ..Self::default() }
    }

    /// Returns the checkpoint of the entry's partition.
    pub(super) fn checkpointed(&self, entry: &EntryHeader) -> Option<&PartitionCheckpoint> {
        self.checkpointed.get(&(TopicId(entry.topic_id), entry.partition))
    }

    pub(super) fn add_entry(&mut self, entry: ScannedEntry<'_>) {
        self.entries += 1;
        let ScannedEntry { header, payload, ordinal, position, .. } = entry;
        let key = (TopicId(header.topic_id), header.partition);

        match header.kind {
            EntryKind::SparseRecords | EntryKind::Records | EntryKind::CarriedRecords => {
                self.add_batch(ReplayEntry { header: *header, payload, ordinal, source: Source::Position(position) });
            }
            EntryKind::FirstFragment | EntryKind::FirstSparseFragment | EntryKind::NextFragment => {
                if let Some(WholeBatch { header, payload, ordinal, fragments }) =
                    self.fragments.add(header, payload, ordinal, position)
                {
                    self.add_batch(ReplayEntry { header, payload, ordinal, source: Source::Fragments(fragments) });
                }
            }
            EntryKind::Reference => {
                self.referenced_ends.insert(key, Offset(header.last_offset.0.saturating_add(1)));
            }
            EntryKind::LogEnd => {
                if let Some(records) = self.records.get_mut(&key) {
                    records.split_off(&header.base_offset);
                }
                self.shortened.insert(key);
                self.referenced_ends.entry(key).and_modify(|end| *end = header.base_offset.min(*end));
            }
            EntryKind::LogStart => {
                let log_start = self.log_starts.entry(key).or_insert(Offset(0));
                *log_start = (*log_start).max(header.base_offset);
            }
            EntryKind::HighWatermarks => {
                if (header.incarnation, header.sequence) > self.journal_end {
                    self.high_watermarks.extend(high_watermarks::decode(&payload));
                }
            }
            EntryKind::Replaced => {
                let number = header.last_offset.0.unsigned_abs();
                self.replacements.entry(key).or_default().insert(number, Bytes::copy_from_slice(&payload));
            }
            EntryKind::Truncate | EntryKind::Reset | EntryKind::Create | EntryKind::Drop => {
                self.records.remove(&key);
                self.referenced_ends.remove(&key);
                self.log_starts.remove(&key);
                self.high_watermarks.remove(&key);
                self.replacements.remove(&key);

                // Otherwise the checkpoint already contains this state or a later one.
                if (header.incarnation, header.sequence) > self.journal_end {
                    let decoded = match PartitionCheckpoint::decode(&payload) {
                        Ok(state) => {
                            self.checkpointed.insert(key, state);
                            Ok(())
                        }
                        Err(error) => Err(error),
                    };
                    self.truncated.insert(key, decoded);
                }
            }
            EntryKind::Extents | EntryKind::RaftEntries | EntryKind::RaftHardState => {}
        }
    }

    /// Adds a batch, which replaces an earlier copy of itself.
    fn add_batch(&mut self, mut entry: ReplayEntry) {
        // Skip flushed batches: the journal may be larger than memory.
        let header = entry.header;
        if self.checkpointed(&header).is_some_and(|checkpointed| header.base_offset < checkpointed.flushed_offset) {
            return;
        }

        // A slice would keep its whole read buffer, with the flushed batches, until the last partition is restored.
        entry.payload = Bytes::copy_from_slice(&entry.payload);
        self.records.entry((TopicId(header.topic_id), header.partition)).or_default().insert(header.base_offset, entry);
    }

    /// Returns the partitions of `topic` that need a log: this node's replicas, and any other that still has state. Only
    /// the running shard may drop one of those, by a journal entry, or a later replica could inherit its records.
    pub(super) fn local_partitions<'a>(
        &self,
        topic: &'a TopicImage,
        topology: ShardTopology,
        node: BrokerId,
    ) -> Vec<&'a PartitionAssignment> {
        let has_state = |key| {
            self.checkpointed.contains_key(&key) || self.records.contains_key(&key) || self.truncated.contains_key(&key)
        };
        let is_local = |p: &&PartitionAssignment| {
            let key = (topic.id(), p.index.0);
            let is_owned = p.replicas.contains(&node) && topology.owner(node, topic.id(), p) == topology.shard_id;
            has_state(key) || (is_owned && !self.awaited.contains(&key))
        };
        topic.partitions().iter().filter(is_local).collect()
    }

    /// Returns the partitions that have state, with repetitions, each with the identity of its replica.
    pub(super) fn identities(&self) -> impl Iterator<Item = ((TopicId, i32), u64)> {
        let keys = self.checkpointed.keys().chain(self.records.keys()).chain(self.truncated.keys());
        keys.map(|key| (*key, self.checkpointed.get(key).map_or(0, |state| state.assigned_at)))
    }

    /// Drops all state of a partition.
    pub(super) fn forget(&mut self, key: (TopicId, i32)) {
        self.checkpointed.remove(&key);
        self.records.remove(&key);
        self.referenced_ends.remove(&key);
        self.shortened.remove(&key);
        self.log_starts.remove(&key);
        self.high_watermarks.remove(&key);
        self.replacements.remove(&key);
        self.truncated.remove(&key);
    }

    /// Has the segments of a partition without state removed, as after a drop entry.
    pub(super) fn discard_files(&mut self, key: (TopicId, i32)) {
        self.truncated.insert(key, Ok(()));
    }

    /// Returns the topics that have state in the checkpoint or the journal, with repetitions.
    pub(super) fn topics(&self) -> impl Iterator<Item = TopicId> {
        self.checkpointed.keys().chain(self.records.keys()).map(|(topic, _)| *topic)
    }

    /// Returns whether a partition has records, producer snapshots or transaction indexes that are only in its directory.
    pub(super) fn needs_segments(&self, key: (TopicId, i32)) -> bool {
        let is_written = |state: &PartitionCheckpoint| {
            let written = state.written_point();
            written.position > 0
                || state.sealed.first().is_some_and(|first| first.base_offset < written.segment)
                || state.backlog.iter().any(Span::has_written_files)
                || !state.transactions.indexes.is_empty()
        };
        self.checkpointed.get(&key).is_some_and(is_written)
    }

    /// Returns the spans of a partition.
    pub(super) fn backlog(&self, key: (TopicId, i32)) -> &[Span] {
        self.checkpointed.get(&key).map_or(&[], |state| &state.backlog)
    }

    /// Returns the journal files that the spans of all partitions may need.
    pub(super) fn needed_files(&self) -> FileSet {
        files_of(self.checkpointed.values().flat_map(|state| &state.backlog))
    }

    /// Returns whether records remain. Once all partitions are restored, these belong to deleted topics.
    pub(super) fn has_unclaimed_records(&self) -> bool {
        !self.records.is_empty()
    }

    /// Restores a newly constructed partition.
    pub(super) fn restore(
        &mut self,
        partition: &mut PartitionLog,
        recovery: &mut Recovery<'_>,
    ) -> Result<(), StartError> {
        let key = (partition.topic_id(), partition.index());
        if let Some(checkpointed) = self.checkpointed.remove(&key) {
            checkpointed.restore(partition);
        }
        if let Some(offset) = self.high_watermarks.remove(&key) {
            partition.high_watermark_hint = partition.high_watermark_hint.max(offset);
        }

        let records = self.records.remove(&key).unwrap_or_default();

        if let Some(decoded) = self.truncated.remove(&key) {
            decoded.map_err(|error| start_error(format!("{}: invalid journal entry: {error}", partition.dir())))?;
            // A later compaction proves that the truncation was completed.
            if !self.replacements.contains_key(&key) {
                finish_truncation(partition, recovery)?;
            }
        }

        for (number, payload) in self.replacements.remove(&key).unwrap_or_default() {
            if number > partition.compaction().cleanings {
                recovery.report.events.insert(RecoveryEvent::Replacement);
                replay_replacement(partition, &payload, recovery)?;
            }
        }

        let log_start = self.log_starts.remove(&key).unwrap_or(Offset(0)).max(partition.log_start());
        if log_start > partition.log_start() {
            recovery.report.events.insert(RecoveryEvent::LogStart);
        }

        replay_records(partition, records, log_start, recovery)?;

        // Release 0.3.0 synced a log start offset without the records before it. It must not regress if they were lost.
        if self.shortened.contains(&key) && log_start > partition.log_end() {
            partition.restart_at(log_start, recovery.now_ms);
        }

        // The journal of a log directory that was offline under 0.4.0 is not upgraded.
        if let Some(end) = self.referenced_ends.remove(&key)
            && end > partition.log_end()
        {
            handle_gap(partition, end, recovery)?;
        }

        if partition.high_watermark_hint > partition.log_end() {
            recovery.repair.record_lost_end(key, partition.high_watermark_hint);
        }
        finish_replay(partition, log_start);
        Ok(())
    }
}

/// Appends the journaled batches that follow the partition's log end. A gap below `log_start` is not a loss.
fn replay_records(
    partition: &mut PartitionLog,
    records: BTreeMap<Offset, ReplayEntry>,
    log_start: Offset,
    recovery: &mut Recovery<'_>,
) -> Result<(), StartError> {
    let wall_ms = recovery.now_ms;
    // The time of the last append is unknown.
    partition.appended_ms = wall_ms;

    for (base_offset, entry) in records {
        if base_offset < partition.log_end() {
            continue;
        }

        if entry.header.kind == EntryKind::SparseRecords {
            // The leader's compaction explains a gap before this batch.
            let segment = entry.header.segment_base_offset.min(base_offset);
            if segment > partition.log_end() {
                partition.roll_at(segment, wall_ms);
            }
        } else if base_offset > partition.log_end() {
            if log_start < base_offset {
                handle_gap(partition, base_offset, recovery)?;
            }
            partition.restart_at(base_offset, wall_ms);
        }

        if let Err(error) = replay_batch(partition, &entry, wall_ms) {
            let topic = partition.topic();
            let index = partition.index();
            let message = format!("{topic}-{index} offset {base_offset}: invalid batch in the journal: {error}");
            // A lost truncate entry leaves the batches that it discarded.
            if !recovery.repair.is_replicated(Scope::Log(partition)) {
                return Err(start_error(message));
            }
            recovery.accept_replica_loss(Scope::Log(partition), message)?;
            break;
        }

        recovery.report.replayed_bytes += entry.payload.len() as u64;
        recovery.report.events.insert(match entry.header.kind {
            EntryKind::CarriedRecords => RecoveryEvent::CarriedRecords,
            _ => RecoveryEvent::Records,
        });
    }
    Ok(())
}

/// Ends the replay: all batches are durable, and the log starts at `log_start` unless it ends earlier.
fn finish_replay(log: &mut PartitionLog, log_start: Offset) {
    log.truncate_lost_batch();
    log.durable_end = log.log_end;
    log.log_start = log_start.min(log.log_end);
    log.high_watermark_hint = log.high_watermark_hint.clamp(log.log_start, log.log_end);
    log.epochs.drop_before(log.log_start);
}

/// Makes the directory match the state from a truncate, reset, create or drop entry.
fn finish_truncation(partition: &PartitionLog, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
    let entries = recovery.disk.list(&partition.dir()).map_err(start_error)?;
    // After metadata loss, the directory may belong to a lost topic with the same name.
    if entries.is_empty() || recovery.is_metadata_lost && !partition.has_dir() {
        return Ok(());
    }
    let steps = truncation::files::recovery_steps(partition, &entries, &mut recovery.ids);
    run_chain(recovery.disk, steps).map(drop).map_err(start_error)
}

/// Applies a segment replacement that is newer than the checkpoint.
fn replay_replacement(
    partition: &mut PartitionLog,
    payload: &[u8],
    recovery: &mut Recovery<'_>,
) -> Result<(), StartError> {
    let replaced = Replacement::decode(payload).and_then(|replacement| partition.replace_segments(&replacement));
    let Err(error) = replaced else { return Ok(()) };
    recovery.accept_replica_loss(Scope::Log(partition), format!("{}-{}: {error}", partition.topic(), partition.index()))
}

/// Handles missing acknowledged records before `base_offset`.
fn handle_gap(partition: &PartitionLog, base_offset: Offset, recovery: &mut Recovery<'_>) -> Result<(), StartError> {
    let lost =
        format!("{}-{}: offsets {} to {}", partition.topic(), partition.index(), partition.log_end(), base_offset - 1);
    recovery.accept_commit_loss(
        Scope::Log(partition),
        format!("acknowledged records are lost (missing from the journal): {lost}"),
    )
}

/// Validates a batch against its entry header and the log, and appends it in the segment that the entry names.
fn replay_batch(partition: &mut PartitionLog, entry: &ReplayEntry, now_ms: i64) -> Result<(), InvalidBatch> {
    let header = &entry.header;
    let (batch, rest) = RecordBatch::split_from(&entry.payload).map_err(InvalidBatch::Malformed)?;
    if !rest.is_empty()
        || Offset(batch.base_offset()) != header.base_offset
        || Offset(batch.last_offset()) != header.last_offset
    {
        return Err(InvalidBatch::OffsetMismatch);
    }

    if header.leader_epoch < partition.epochs().latest().unwrap_or(LeaderEpoch(0)) {
        return Err(InvalidBatch::EpochRegression);
    }

    if header.segment_base_offset > partition.active().base_offset && partition.active().len > 0 {
        partition.roll(now_ms);
    }

    if batch.last_offset_delta() < 0 || !can_span(partition.active().base_offset, Offset(batch.next_offset())) {
        return Err(InvalidBatch::OffsetOutOfRange);
    }

    if header.kind == EntryKind::SparseRecords {
        partition.skip_to(header.base_offset);
    }

    let new = NewBatch::of(&batch);
    let EntryHeader { sequence, level, leader_epoch, .. } = *header;
    let position = if let Source::Position(position) = entry.source { position } else { 0 };
    let location = JournalLocation {
        ordinal: entry.ordinal,
        position,
        sequence,
        level,
        leader_epoch,
        last_write: LastWrite::Unknown,
    };
    partition.append(&new, location, &[&entry.payload], now_ms, &mut ChunkPool::default());
    if let Source::Fragments(fragments) = &entry.source {
        partition.tail.set_last_fragments(sequence, fragments.clone());
    }
    Ok(())
}
