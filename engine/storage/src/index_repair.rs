//! Background rebuild of missing or corrupt index files of sealed segments.
//!
//! The read path reports suspect indexes, and scans the segment until they are rebuilt. One segment is read at a time,
//! in chunks, and every batch is verified. Indexes are derivable, so errors here are never fatal. A failed rebuild is
//! retried, and the rebuilds of a segment back off exponentially, whatever their outcome.
//!
//! An incomplete index does not imply damage. A truncation leaves out the final time entry if the batch with the largest
//! timestamp is no longer in memory, because finding it would keep the replica waiting for a scan of the segment.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{FileId, IoResult, LogLevel, OpId, Step, StorageTask};
use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::job_slots::JobSlots;
use crate::journal::Journal;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::index_files;
use crate::log::index_files::NewEntries;
use crate::log::segment::{AppendedToSegment, Segment};
use crate::log_table::LogTable;
use crate::read::Reads;
use crate::removal::Removals;
use crate::submit::{Io, opened_files};
use crate::writeback::WriteBack;
use crate::{LogEvents, PartitionId};

/// Size of one read, unless a batch is larger.
pub(crate) const CHUNK_BYTES: u64 = 1 << 20;
/// Queue limit. Dropped segments are reported again by their next read.
pub(crate) const WAITING_MAX: usize = 1_024;
/// Bounds on the time between two rebuilds of a segment, each of which may read all of it.
const BACKOFF_MIN: Micros = Micros::from_secs(1);
const BACKOFF_MAX: Micros = Micros::from_secs(3_600);

/// The repair queue and the rebuild in progress.
#[derive(Debug, Default)]
pub(crate) struct IndexRepair {
    /// Start time, partition and base offset of each queued segment.
    waiting: BTreeSet<(Instant, PartitionId, Offset)>,
    job: Option<IndexRebuild>,
    /// Index writes in flight.
    writes: BTreeMap<OpId, IndexWrite>,
}

/// The write of one segment's rebuilt index files.
#[derive(Debug)]
struct IndexWrite {
    lock: LockToken,
    base_offset: Offset,
    opened: Vec<FileId>,
}

/// The parts of the store that index repair borrows.
pub(crate) struct RepairContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) journal: &'a Journal,
    pub(crate) slots: &'a mut JobSlots,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
    pub(crate) write_back: &'a mut WriteBack,
    pub(crate) events: &'a mut LogEvents,
}

#[derive(Debug)]
struct IndexRebuild {
    id: PartitionId,
    /// The partition's file generation when the last read started.
    file_generation: u64,
    /// The scanned prefix of the segment, with its new index.
    rebuilt: Segment,
    stage: RebuildStage,
}

#[derive(Debug)]
enum RebuildStage {
    /// Reading the `len` bytes that follow `rebuilt`.
    Reading { file: FileId, len: u64 },
    /// Waiting for a job slot to write the index files.
    Complete,
}

/// The result of scanning one chunk.
#[derive(Debug, PartialEq, Eq)]
enum ChunkResult {
    /// Read this many more bytes.
    Read(u64),
    Complete,
    Corrupt(String),
}

impl IndexRepair {
    pub(crate) fn is_reading(&self) -> bool {
        self.job.as_ref().is_some_and(|job| matches!(job.stage, RebuildStage::Reading { .. }))
    }

    /// Returns the start time of the next rebuild. While one is running, a completion triggers the next poll.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.job.is_some() {
            return None;
        }
        self.waiting.first().map(|(start_at, ..)| *start_at)
    }

    /// Queues newly reported segments, writes a finished index and starts the next rebuild.
    #[inline]
    pub(crate) fn poll(&mut self, now: Instant, cx: &mut RepairContext<'_>) {
        for (id, base_offset) in cx.reads.take_suspects() {
            if self.waiting.len() < WAITING_MAX && !self.is_rebuilding(id, base_offset) {
                self.enqueue(id, base_offset, cx.partitions);
            }
        }
        if cx.slots.is_stopping {
            self.waiting.clear();
            return;
        }

        if let Some(job) = self.job.take_if(|job| matches!(job.stage, RebuildStage::Complete)) {
            self.write(now, job, cx);
        }
        while self.next_deadline().is_some_and(|start_at| start_at <= now) {
            let (_, id, base_offset) = self.waiting.pop_first().expect("the deadline is that of a queued segment");
            let Some(p) = cx.partitions.get_mut(id).filter(|p| p.sealed(base_offset).is_some()) else { continue };
            let at = p.segment_of(base_offset);
            p.segments[at].index_rebuilds = p.segments[at].index_rebuilds.saturating_add(1);
            self.read_for_repair(id, Segment::new(base_offset, 0), CHUNK_BYTES, cx);
        }
    }

    fn is_rebuilding(&self, id: PartitionId, base_offset: Offset) -> bool {
        self.job.as_ref().is_some_and(|job| job.id == id && job.rebuilt.base_offset == base_offset)
            || self.writes.values().any(|write| write.lock.partition() == id && write.base_offset == base_offset)
    }

    /// Queues a segment if it is sealed. Repeated calls have no effect, since the start time is the segment's.
    fn enqueue(&mut self, id: PartitionId, base_offset: Offset, partitions: &LogTable) {
        if let Some(segment) = partitions.get(id).and_then(|p| p.sealed(base_offset)) {
            self.waiting.insert((segment.index_rebuild_at, id, base_offset));
        }
    }

    /// Starts the backoff after a rebuild has ended. Returns its length.
    fn back_off(now: Instant, id: PartitionId, base_offset: Offset, partitions: &mut LogTable) -> Micros {
        let Some(p) = partitions.get_mut(id).filter(|p| p.sealed(base_offset).is_some()) else { return BACKOFF_MIN };
        let at = p.segment_of(base_offset);
        let segment = &mut p.segments[at];

        let factor = 2_u64.saturating_pow(segment.index_rebuilds.saturating_sub(1).into());
        let backoff = Micros(BACKOFF_MIN.0.saturating_mul(factor)).min(BACKOFF_MAX);
        segment.index_rebuild_at = now.saturating_add(backoff);
        backoff
    }

    /// Queues a segment again after its backoff, since reads may have cached its index and not report it again.
    fn retry(&mut self, now: Instant, id: PartitionId, base_offset: Offset, partitions: &mut LogTable) -> Micros {
        let backoff = Self::back_off(now, id, base_offset, partitions);
        self.enqueue(id, base_offset, partitions);
        backoff
    }

    fn fail(&mut self, now: Instant, id: PartitionId, base_offset: Offset, reason: &str, cx: &mut RepairContext<'_>) {
        let seconds = self.retry(now, id, base_offset, cx.partitions).as_millis() / 1_000;
        let path = cx.partitions[id].segment_path(base_offset);
        let message = format!("cannot rebuild the corrupt index files of {path}: {reason}; retrying in {seconds} s");
        cx.io.log(LogLevel::Warn, message);
    }

    /// Returns whether the segment's file is still the one that was read. Otherwise retries if the segment still exists,
    /// because the generation also changes when another segment is compacted.
    fn check_current(&mut self, now: Instant, job: &IndexRebuild, partitions: &mut LogTable) -> bool {
        let Some(p) = partitions.get(job.id).filter(|p| p.sealed(job.rebuilt.base_offset).is_some()) else {
            return false;
        };
        let is_current = p.compaction.file_generation == job.file_generation;
        if !is_current {
            self.retry(now, job.id, job.rebuilt.base_offset, partitions);
        }
        is_current
    }

    fn write(&mut self, now: Instant, job: IndexRebuild, cx: &mut RepairContext<'_>) {
        if !self.check_current(now, &job, cx.partitions) {
            return;
        }
        let p = &mut cx.partitions[job.id];
        if !p.lock.admits(Holder::IndexRepair) || cx.slots.is_full() {
            self.job = Some(job);
            return;
        }

        let lock = cx.slots.acquire(p, Holder::IndexRepair);
        let steps = rewrite_steps(&p.dir(), &job.rebuilt, cx.io.ids);
        let write = IndexWrite { lock, base_offset: job.rebuilt.base_offset, opened: opened_files(&steps) };
        self.writes.insert(cx.io.submit(StorageTask::IndexRepair, steps), write);
    }

    fn read_for_repair(&mut self, id: PartitionId, rebuilt: Segment, len: u64, cx: &mut RepairContext<'_>) {
        let p = &cx.partitions[id];
        let end = (rebuilt.len + len).min(p.sealed(rebuilt.base_offset).expect("the segment exists").len);
        let file = cx.io.read(StorageTask::IndexRepair, p.segment_path(rebuilt.base_offset), rebuilt.len, end);
        self.job = Some(IndexRebuild {
            id,
            file_generation: p.compaction.file_generation,
            rebuilt,
            stage: RebuildStage::Reading { file, len },
        });
    }

    pub(crate) fn handle_completion(&mut self, now: Instant, op: OpId, result: IoResult, cx: &mut RepairContext<'_>) {
        let Some(IndexWrite { lock, base_offset, opened }) = self.writes.remove(&op) else {
            return self.handle_read(now, result, cx);
        };
        if result.is_err() {
            cx.io.close(opened);
        }
        let id = lock.partition();
        cx.slots.release(lock, cx.partitions, cx.removals);
        let Some(path) = cx.partitions.get(id).map(|p| p.segment_path(base_offset)) else { return };

        match result {
            Ok(_) => {
                // Reads may find the new index corrupt too, which must not cause a loop.
                Self::back_off(now, id, base_offset, cx.partitions);
                cx.io.log(LogLevel::Info, format!("rebuilt the incomplete index files of {path}"));
            }
            Err(error) => self.fail(now, id, base_offset, &format!("{error}"), cx),
        }
        cx.reads.index_written(id, base_offset);
    }

    fn handle_read(&mut self, now: Instant, result: IoResult, cx: &mut RepairContext<'_>) {
        let Some(job @ IndexRebuild { stage: RebuildStage::Reading { file, len }, .. }) = self.job.take() else {
            unreachable!("the only other operation is the job's read")
        };
        if result.is_err() {
            cx.io.close([file]);
        }
        if cx.slots.is_stopping || !self.check_current(now, &job, cx.partitions) {
            return;
        }

        let IndexRebuild { id, file_generation, mut rebuilt, .. } = job;
        let block = cx.io.block as u64;
        let p = &cx.partitions[id];
        let target = p.sealed(rebuilt.base_offset).expect("the job is current");
        let next = match result {
            Ok(read) => {
                let data = read.into_iter().next().unwrap_or_default();
                let skipped = (rebuilt.len % block).min(data.len() as u64) as usize;
                let limits = Limits {
                    interval_bytes: p.config.index_interval_bytes,
                    index_bytes: p.config.segment_index_bytes,
                    batch_bytes: p.config.stored_batch_bytes_max(),
                };
                index_chunk(&mut rebuilt, target, &data[skipped..], len, limits)
            }
            Err(error) => ChunkResult::Corrupt(format!("{error}")),
        };

        match next {
            ChunkResult::Read(len) => self.read_for_repair(id, rebuilt, len, cx),
            ChunkResult::Complete => {
                self.job = Some(IndexRebuild { id, file_generation, rebuilt, stage: RebuildStage::Complete })
            }
            ChunkResult::Corrupt(reason) => self.fail(now, id, rebuilt.base_offset, &reason, cx),
        }
    }
}

/// Returns the steps that overwrite a segment's index files.
fn rewrite_steps(dir: &str, rebuilt: &Segment, ids: &mut Ids) -> Vec<Step> {
    let index = &rebuilt.index;
    let count = (index.offsets_from(0).len(), index.times_from(0).len());
    let mut steps = Vec::new();
    let new = NewEntries { index, count, existing: (0, 0) };
    index_files::write_steps(dir, rebuilt.base_offset, new, true, ids, &mut steps);
    steps.push(Step::SyncDir { path: String::from(dir) });
    steps
}

/// Topic settings that apply to a rebuild.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// `index.interval.bytes`.
    interval_bytes: u64,
    /// `segment.index.bytes`.
    index_bytes: u64,
    /// Largest valid batch size.
    batch_bytes: usize,
}

/// Verifies and indexes `data`, the result of reading `requested` bytes after the `rebuilt` prefix.
fn index_chunk(rebuilt: &mut Segment, target: &Segment, data: &[u8], requested: u64, limits: Limits) -> ChunkResult {
    let mut left = data;
    let begin = rebuilt.len;
    while rebuilt.len < target.len {
        let batch = match RecordBatch::split_from(left) {
            Ok((batch, _)) => batch,
            Err(MalformedBatch::Incomplete(needed))
                if rebuilt.len + needed as u64 <= target.len && needed <= limits.batch_bytes =>
            {
                if rebuilt.len == begin && requested >= needed as u64 {
                    return ChunkResult::Corrupt(format!("the segment ends within the batch at byte {begin}"));
                }
                return ChunkResult::Read(CHUNK_BYTES.max(needed as u64));
            }
            Err(error) => return ChunkResult::Corrupt(format!("the batch at byte {}: {error}", rebuilt.len)),
        };

        let follows = target.can_follow(rebuilt.next_offset, Offset(batch.base_offset()))
            && batch.last_offset_delta() >= 0
            && Offset(batch.next_offset()) <= target.next_offset;
        if !follows || rebuilt.len + batch.size() as u64 > target.len || !batch.has_valid_crc() {
            return ChunkResult::Corrupt(format!(
                "the batch at byte {} has an invalid offset, length or checksum",
                rebuilt.len
            ));
        }

        let is_index_full = rebuilt.is_index_full(limits.index_bytes);
        let appended = AppendedToSegment {
            base_offset: Offset(batch.base_offset()),
            last_offset: Offset(batch.last_offset()),
            size: batch.size() as u64,
            // An emptied batch retains the timestamp of its removed records.
            max_timestamp_ms: if batch.record_count() == 0 { -1 } else { batch.max_timestamp() },
            offset_of_max_timestamp: Offset(batch.last_offset()),
        };
        rebuilt.append(appended, if is_index_full { u64::MAX } else { limits.interval_bytes });
        left = &left[batch.size()..];
    }

    if !target.can_follow(rebuilt.next_offset, target.next_offset) {
        return ChunkResult::Corrupt(format!("the segment ends early, at offset {}", rebuilt.next_offset));
    }
    rebuilt.complete();
    ChunkResult::Complete
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;

    const LIMITS: Limits = Limits { interval_bytes: 4_096, index_bytes: 1 << 20, batch_bytes: 1 << 20 };

    /// Builds a segment of batches with 1 to 3 records each, and its file contents.
    fn segment(batches: usize) -> (Segment, Vec<u8>) {
        let mut segment = Segment::new(Offset(500), 0);
        let mut bytes = Vec::new();
        for number in 0..batches {
            let mut builder = BatchBuilder::new().base_offset(segment.next_offset.0);
            let timestamp = 1_000 + (number as i64 * 7) % 900;
            for _ in 0..=number % 3 {
                let value = vec![7; 100 + number % 900];
                builder.append(&NewRecord { timestamp, value: Some(&value), ..Default::default() });
            }
            let built = builder.build();
            let (batch, _) = RecordBatch::split_from(&built).unwrap();
            segment.append(
                AppendedToSegment {
                    base_offset: Offset(batch.base_offset()),
                    last_offset: Offset(batch.last_offset()),
                    size: built.len() as u64,
                    max_timestamp_ms: timestamp,
                    offset_of_max_timestamp: Offset(batch.base_offset()),
                },
                LIMITS.interval_bytes,
            );
            bytes.extend_from_slice(&built);
        }
        segment.complete();
        (segment, bytes)
    }

    /// Rebuilds with reads of `read_bytes`, doubled for larger batches. Also returns the read count.
    fn rebuild(target: &Segment, bytes: &[u8], read_bytes: usize) -> (Segment, ChunkResult, usize) {
        let mut rebuilt = Segment::new(target.base_offset, 0);
        let mut requested = read_bytes as u64;
        let mut reads = 0;
        loop {
            let begin = rebuilt.len as usize;
            let end = bytes.len().min(begin + requested as usize);
            match index_chunk(&mut rebuilt, target, &bytes[begin..end], requested, LIMITS) {
                ChunkResult::Read(_) => {
                    requested = if rebuilt.len as usize == begin { requested * 2 } else { read_bytes as u64 }
                }
                next => return (rebuilt, next, reads),
            }
            reads += 1;
        }
    }

    #[test]
    fn rebuild_is_independent_of_read_size() {
        let (target, bytes) = segment(400);
        assert!(target.index.offsets_from(0).len() > 50 && target.index.times_from(0).len() > 2);
        for read_bytes in [100, 1_000, 5_000, 1 << 20] {
            let (rebuilt, next, reads) = rebuild(&target, &bytes, read_bytes);
            assert_eq!((next, &rebuilt.index), (ChunkResult::Complete, &target.index), "{read_bytes} bytes a read");
            assert!(reads >= bytes.len() / read_bytes.max(5_000), "{reads} reads");
        }
    }

    #[test]
    fn oversized_batch_is_corruption() {
        let (target, bytes) = segment(2);
        let read = |batch_bytes| {
            let limits = Limits { batch_bytes, ..LIMITS };
            index_chunk(&mut Segment::new(target.base_offset, 0), &target, &bytes[..100], 100, limits)
        };
        assert!(matches!(read(1_000), ChunkResult::Read(_)));
        assert!(matches!(read(101), ChunkResult::Corrupt(_)));
    }

    #[test]
    fn corrupt_segment_is_not_indexed() {
        let (target, bytes) = segment(20);
        let is_corrupt = |bytes: &[u8]| matches!(rebuild(&target, bytes, 1 << 20).1, ChunkResult::Corrupt(_));
        assert!(!is_corrupt(&bytes));
        assert!(is_corrupt(&bytes[..bytes.len() - 1]), "the file is short");
        for at in [0, 8, 16, 17, 23, 70] {
            let mut bad = bytes.clone();
            bad[at] ^= 1;
            assert!(is_corrupt(&bad), "byte {at}");
        }
        let mut other = target.clone();
        other.next_offset.0 += 1;
        assert!(
            matches!(rebuild(&other, &bytes, 1 << 20).1, ChunkResult::Corrupt(_)),
            "an offset is missing at its end"
        );
    }
}
