//! What the journal of a shard holds of its partitions, and how they get it back.
//!
//! Invariant: the entries of a partition are taken by offset, not in the order in which they stand: a carried batch is
//! older than what stands before it. A gap is damage unless the log begins behind it.

use super::{Finding, Run, StartError, damaged, refuse};
use crate::storage::checkpoint::{Checkpoint, PartitionCheckpoint};
use crate::storage::cleaner::Replacement;
use crate::storage::journal::{EntryHeader, EntryKind};
use crate::storage::partition::{NewBatch, Partition, Place};
use crate::storage::producer_state::ProducerBatch;
use crate::storage::segment::can_span;
use crate::storage::tail::ChunkPool;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use bytes::Bytes;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{RecordBatch, find_max_timestamp};

/// How far a recovered batch is unfolded to find its largest timestamp.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

struct ReplayEntry {
    header: EntryHeader,
    payload: Bytes,
    ordinal: u64,
}

/// What the journal holds of each partition, by offset, and what the checkpoint says of it.
#[derive(Default)]
pub(super) struct Replay {
    records: BTreeMap<(TopicId, i32), BTreeMap<i64, ReplayEntry>>,
    log_starts: BTreeMap<(TopicId, i32), i64>,
    /// By their numbers.
    replacements: BTreeMap<(TopicId, i32), BTreeMap<u64, Bytes>>,
    saved: BTreeMap<(TopicId, i32), PartitionCheckpoint>,
    /// Entries that the journal delivered.
    pub(super) entries: u64,
}

impl Replay {
    /// Nothing but what the checkpoint says.
    pub(super) fn new(checkpoint: Checkpoint) -> Self {
        let saved = checkpoint.partitions.into_iter().map(|p| ((TopicId(p.topic_id), p.index), p)).collect();
        Self { saved, ..Self::default() }
    }

    /// What the checkpoint says of the partition of an entry.
    pub(super) fn saved(&self, entry: &EntryHeader) -> Option<&PartitionCheckpoint> {
        self.saved.get(&(TopicId(entry.topic_id), entry.partition))
    }

    pub(super) fn take(&mut self, header: &EntryHeader, payload: Bytes, ordinal: u64) {
        self.entries += 1;
        let key = (TopicId(header.topic_id), header.partition);
        match header.kind {
            EntryKind::Records | EntryKind::CarriedRecords => {
                // What is in segments is not kept in memory: it may be most of a journal that is larger.
                if self.saved(header).is_some_and(|saved| header.base_offset < saved.flushed_offset) {
                    return;
                }
                let entry = ReplayEntry { header: *header, payload, ordinal };
                self.records.entry(key).or_default().insert(header.base_offset, entry);
            }
            EntryKind::LogStart => {
                let log_start = self.log_starts.entry(key).or_insert(0);
                *log_start = (*log_start).max(header.base_offset);
            }
            EntryKind::Replaced => {
                let number = header.last_offset.unsigned_abs();
                self.replacements.entry(key).or_default().insert(number, payload);
            }
            EntryKind::RaftEntries | EntryKind::RaftHardState => {}
        }
    }

    /// Whether something is left when every partition is restored.
    pub(super) fn has_more(&self) -> bool {
        !self.records.is_empty()
    }

    /// Brings a new partition to where it was.
    pub(super) fn restore(&mut self, partition: &mut Partition, run: &mut Run<'_>) -> Result<(), StartError> {
        let key = (partition.topic_id, partition.index);
        if let Some(saved) = self.saved.remove(&key) {
            saved.restore(partition);
        }
        for (number, payload) in self.replacements.remove(&key).unwrap_or_default() {
            if number > partition.cleaning.cleanings {
                run.report.findings.insert(Finding::Replacement);
                replay_replacement(partition, &payload, run)?;
            }
        }
        let log_start = self.log_starts.remove(&key).unwrap_or(0).max(partition.log_start);
        if log_start > partition.log_start {
            run.report.findings.insert(Finding::LogStart);
        }
        let wall_ms = run.options.now.wall_ms;
        partition.appended_ms = wall_ms;
        for (base_offset, entry) in self.records.remove(&key).unwrap_or_default() {
            if base_offset < partition.log_end {
                continue;
            }
            if base_offset > partition.log_end {
                if log_start < base_offset {
                    note_gap(partition, base_offset, run)?;
                }
                partition.restart_at(base_offset, wall_ms);
            }
            replay_batch(partition, &entry, wall_ms).map_err(|what| {
                refuse(format!(
                    "{}-{} offset {base_offset}: the journal holds no valid batch: {what}",
                    partition.topic, partition.index
                ))
            })?;
            run.report.replayed_bytes += entry.payload.len() as u64;
            run.report.findings.insert(match entry.header.kind {
                EntryKind::CarriedRecords => Finding::CarriedRecords,
                _ => Finding::Records,
            });
        }
        partition.cut_lost();
        partition.high_watermark = partition.log_end;
        partition.log_start = log_start.min(partition.log_end);
        partition.epochs.drop_before(partition.log_start);
        Ok(())
    }
}

/// Segments were replaced after the checkpoint was made.
fn replay_replacement(partition: &mut Partition, payload: &[u8], run: &mut Run<'_>) -> Result<(), StartError> {
    let replaced = Replacement::decode(payload).and_then(|replacement| partition.replace_segments(&replacement));
    let Err(what) = replaced else { return Ok(()) };
    let line = format!("{}-{}: {what}", partition.topic, partition.index);
    if !run.options.accept_loss {
        return Err(damaged(format!(
            "{line}; restore the data directory from a copy, or go on without what was in them: --accept-loss"
        )));
    }
    run.report.warn(line);
    Ok(())
}

/// Records before `base_offset` that were acknowledged are nowhere.
fn note_gap(partition: &Partition, base_offset: i64, run: &mut Run<'_>) -> Result<(), StartError> {
    let lost = format!("{}-{}: offsets {} to {}", partition.topic, partition.index, partition.log_end, base_offset - 1);
    if !run.options.accept_loss {
        return Err(damaged(format!(
            "acknowledged records are missing in the journal, {lost}; restore the data directory from a copy, or go on \
             without them: --accept-loss"
        )));
    }
    run.report.warn(format!("acknowledged records are lost, {lost}"));
    Ok(())
}

fn replay_batch(partition: &mut Partition, entry: &ReplayEntry, now_ms: i64) -> Result<(), String> {
    let header = &entry.header;
    let (batch, rest) = RecordBatch::split_from(&entry.payload).map_err(|e| e.to_string())?;
    if !rest.is_empty() || batch.base_offset() != header.base_offset || batch.last_offset() != header.last_offset {
        return Err(String::from("its offsets differ from its entry's"));
    }
    if header.leader_epoch < partition.epochs.latest().unwrap_or(0) {
        return Err(String::from("its leader epoch is below that of the records before it"));
    }
    if header.segment_base_offset != partition.active().base_offset && partition.active().len > 0 {
        partition.roll(now_ms);
    }
    if batch.last_offset_delta() < 0 || !can_span(partition.active().base_offset, batch.next_offset()) {
        return Err(String::from("its segment cannot hold its offsets"));
    }
    let largest = find_max_timestamp(&batch, batch.base_offset(), DECOMPRESSED_BYTES_MAX).ok().flatten();
    let delta = largest.map_or(batch.last_offset_delta(), |(offset, _)| (offset - batch.base_offset()) as i32);
    let (id, epoch, sequence) = (batch.producer_id(), batch.producer_epoch(), batch.base_sequence());
    let new = NewBatch {
        size: batch.size() as u32,
        last_offset_delta: batch.last_offset_delta(),
        max_timestamp_ms: batch.max_timestamp(),
        max_timestamp_delta: delta,
        crc: batch.crc(),
        producer: ProducerBatch::new(id, epoch, sequence, batch.last_offset_delta()),
    };
    let EntryHeader { sequence, level, leader_epoch, .. } = *header;
    let place = Place { ordinal: entry.ordinal, sequence, level, leader_epoch };
    partition.append(&new, place, &[&entry.payload], now_ms, &mut ChunkPool::default());
    Ok(())
}
