//! Background rebuild of a missing or corrupt `.txnindex`. Reads that need the file fail until it is rebuilt.
//!
//! The entries follow from the segment and the producer snapshot at its base offset. They are written only if they match
//! the checkpointed summary, so a rebuild cannot expose aborted records. If that fails, the replica is reported as corrupt.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use bytes::Bytes;
use corelog_base::io::{Action, FileId, IoResult, LogLevel, Mark, OpId, OpenMode, Step, StorageTask};
use corelog_base::types::{Instant, Micros, Offset};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{MalformedBatch, RecordBatch};

use crate::index_repair::{CHUNK_BYTES, RepairContext, WAITING_MAX};
use crate::log::aborted::{AbortedSummary, AbortedTransaction};
use crate::log::aborted_search::AbortedFile;
use crate::log::directory_lock::{Holder, LockToken};
use crate::log::partition_log::PartitionLog;
use crate::log::producer_snapshot;
use crate::log::producer_state::{LastWrite, ProducerBatch, ProducerState};
use crate::read::ReadContext;
use crate::submit::{Io, opened_files};
use crate::{PartitionId, paths};

/// The time before a failed rebuild is attempted again.
const RETRY_DELAY: Micros = Micros::from_secs(30);

/// A partition and the base offset of a segment.
type Key = (PartitionId, Offset);

/// The repair queue and the rebuild in progress.
#[derive(Debug, Default)]
pub(crate) struct AbortedRepair {
    waiting: BTreeSet<Key>,
    /// The time at which each failed rebuild may be repeated.
    failed: BTreeMap<Key, Instant>,
    job: Option<AbortedRebuild>,
    /// The job's operation in flight, with the files that it opens.
    pending: Option<(OpId, Vec<FileId>)>,
    /// Held, with a job slot, while that operation is a write.
    lock: Option<LockToken>,
}

#[derive(Debug)]
struct AbortedRebuild {
    id: PartitionId,
    file: AbortedFile,
    file_generation: u64,
    /// The open transactions at the position of the scan.
    producers: ProducerState,
    entries: Vec<AbortedTransaction>,
    stage: RebuildStage,
}

#[derive(Clone, Copy, Debug)]
enum RebuildStage {
    /// Reading the producer snapshot at the segment's base offset.
    Snapshot,
    /// Reading `len` bytes of the segment, from the batch at `position`.
    Batches { position: u64, len: u64 },
    /// Writing the rebuilt file, with a job slot.
    Write,
}

impl AbortedRepair {
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }

    pub(crate) fn owns(&self, op: OpId) -> bool {
        self.pending.as_ref().is_some_and(|(pending, _)| *pending == op)
    }

    /// Returns whether [`Self::poll`] has work, apart from new reports.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.job.is_some() || !self.waiting.is_empty()
    }

    /// Queues newly reported files and starts the next operation.
    pub(crate) fn poll(&mut self, now: Instant, cx: &mut RepairContext<'_>) {
        self.failed.retain(|_, retry_at| *retry_at > now);
        for key in core::mem::take(&mut cx.reads.corrupt_aborted) {
            let is_running = self.job.as_ref().is_some_and(|job| (job.id, job.file.segment) == key);
            if !is_running && !self.failed.contains_key(&key) && self.waiting.len() < WAITING_MAX {
                self.waiting.insert(key);
            }
        }
        if self.pending.is_some() || cx.slots.is_stopping {
            return;
        }

        self.job.take_if(|job| !cx.partitions.get(job.id).is_some_and(|log| job.is_current(log)));
        while self.job.is_none() {
            let Some(key) = self.waiting.pop_first() else { return };
            self.job = AbortedRebuild::begin(key, cx);
        }

        let job = self.job.as_ref().expect("set above");
        let log = &mut cx.partitions[job.id];
        if matches!(job.stage, RebuildStage::Write) {
            if !log.lock.admits(Holder::IndexRepair) || cx.slots.is_full() {
                return;
            }
            self.lock = Some(cx.slots.acquire(log, Holder::IndexRepair));
        }

        let steps = job.steps(log, &mut cx.io);
        let opened = opened_files(&steps);
        self.pending = Some((cx.io.submit(StorageTask::IndexRepair, steps), opened));
    }

    pub(crate) fn handle_completion(&mut self, now: Instant, result: IoResult, cx: &mut RepairContext<'_>) {
        let (_, opened) = self.pending.take().expect("an operation is in flight");
        let mut job = self.job.take().expect("a job outlives its I/O");
        if result.is_err() {
            cx.io.close(opened);
        }
        if let Some(lock) = self.lock.take() {
            cx.slots.release(lock, cx.partitions, cx.removals);
        }

        let Some(log) = cx.partitions.get(job.id).filter(|log| job.is_current(log)) else { return };
        let data = result.map(|read| read.into_iter().next().unwrap_or_default()).map_err(|error| error.to_string());
        let next = match job.stage {
            // Without a snapshot, the result is still right if no transaction was open.
            RebuildStage::Snapshot => {
                let snapshot = data.ok().and_then(|data| producer_snapshot::restore(&data, job.file.segment));
                job.producers = snapshot.unwrap_or_default();
                Ok(RebuildStage::Batches { position: 0, len: CHUNK_BYTES })
            }
            RebuildStage::Batches { position, len } => data.and_then(|data| {
                let skipped = (position % cx.io.block as u64) as usize;
                job.scan(log, position, len, data.get(skipped..).unwrap_or_default())
            }),
            RebuildStage::Write => match data {
                Ok(_) => {
                    cx.io.actions.push(Action::Mark(Mark::TransactionIndexRebuilt));
                    return cx.io.log(LogLevel::Info, format!("rebuilt {}", job.file.path(log)));
                }
                Err(reason) => Err(reason),
            },
        };

        match next {
            Ok(stage) => self.job = Some(AbortedRebuild { stage, ..job }),
            Err(reason) => {
                cx.io.log(LogLevel::Error, format!("cannot rebuild {}: {reason}", job.file.path(log)));
                cx.events.corrupt.push(crate::CorruptSegment {
                    id: job.id,
                    segment: job.file.segment,
                    has_failed_task: true,
                });
                self.failed.insert((job.id, job.file.segment), now + RETRY_DELAY);
            }
        }
    }
}

impl AbortedRebuild {
    /// Returns `None` if there is nothing to rebuild.
    fn begin((id, segment): Key, cx: &mut RepairContext<'_>) -> Option<Self> {
        let log = cx.partitions.get_mut(id).filter(|log| !log.is_truncating() && !log.compaction.is_swapping)?;
        let at = log.segment_of(segment);
        let file = AbortedFile::of(log, at);
        if file.segment != segment || file.summary.count == 0 {
            return None;
        }

        // The rebuild reads the segment file. The next read that needs the index reports it again.
        if cx.write_back.request_files(log, segment + 1) {
            return None;
        }

        // A repair also replaces a segment, but keeps its aborted records and leaves it dirty.
        if log.segments[at].cleaned > 0 && log.compaction.first_dirty > segment {
            // The entries cannot be derived, but compaction has removed their records. Only reads in flight can have them.
            log.segments[at].aborted = AbortedSummary::EMPTY;
            cx.io.log(LogLevel::Info, format!("ignoring {}: its transactions have no records left", file.path(log)));
            let reads_cx = &mut ReadContext { io: cx.io.reborrow(), events: cx.events };
            cx.reads.remove_partition(id, ErrorCode::KAFKA_STORAGE_ERROR, reads_cx);
            return None;
        }

        let file_generation = log.compaction.file_generation;
        let producers = ProducerState::default();
        Some(Self { id, file, file_generation, producers, entries: Vec::new(), stage: RebuildStage::Snapshot })
    }

    /// Returns false if the segment was deleted, compacted or truncated.
    fn is_current(&self, log: &PartitionLog) -> bool {
        log.compaction.file_generation == self.file_generation
            && !log.is_truncating()
            && log.segments[log.segment_of(self.file.segment)].base_offset == self.file.segment
    }

    fn steps(&self, log: &PartitionLog, io: &mut Io<'_>) -> Vec<Step> {
        let file = io.ids.file();
        let block = io.block as u64;
        let read = |extension, mode, offset, len: u64| {
            let path = paths::file(&log.dir(), self.file.segment, extension);
            vec![Step::Open { file, path, mode }, Step::Read { file, offset, len: len as usize }, Step::Close { file }]
        };
        match self.stage {
            RebuildStage::Snapshot => read("snapshot", OpenMode::READ_BUFFERED, 0, CHUNK_BYTES),
            RebuildStage::Batches { position, len } => {
                let offset = position - position % block;
                let end = log.file_len(self.file.segment).min(position + len);
                read("log", OpenMode::READ, offset, end.next_multiple_of(block) - offset)
            }
            // Write-back may have appended entries since the job began, so the length stays.
            RebuildStage::Write => {
                let content: Vec<u8> = self.entries.iter().flat_map(AbortedTransaction::encode).collect();
                vec![
                    Step::Open { file, path: self.file.path(log), mode: OpenMode::BUFFERED },
                    Step::Write { file, offset: 0, data: [Bytes::from(content)].into(), durable: false },
                    Step::Sync { file },
                    Step::Close { file },
                    Step::SyncDir { path: log.dir() },
                ]
            }
        }
    }

    /// Applies the batches in `data`, the result of reading `len` bytes at `start`. Returns the next stage.
    fn scan(&mut self, log: &PartitionLog, start: u64, len: u64, mut data: &[u8]) -> Result<RebuildStage, String> {
        let mut position = start;
        let end = log.file_len(self.file.segment);
        let offsets = self.file.segment.0..log.flushed.offset.0;
        while position < end && self.entries.len() < self.file.summary.count as usize {
            let batch = match RecordBatch::split_from(data) {
                Ok((batch, _)) if batch.has_valid_crc() && offsets.contains(&batch.base_offset()) => batch,
                Err(MalformedBatch::Incomplete(needed))
                    if needed <= log.config.stored_batch_bytes_max() && (position > start || needed as u64 > len) =>
                {
                    // Only the producers with open transactions matter.
                    self.producers.remove(|_| true);
                    return Ok(RebuildStage::Batches { position, len: CHUNK_BYTES.max(needed as u64) });
                }
                _ => return Err(format!("the batch at byte {position} of its segment is corrupt")),
            };

            if let Some(producer) = ProducerBatch::of(&batch) {
                let ended = self.producers.append(
                    producer,
                    Offset(batch.base_offset()),
                    Offset(batch.last_offset()),
                    0,
                    LastWrite::Unknown,
                );
                self.entries.extend(ended.and_then(|ended| ended.aborted));
            }
            position += batch.size() as u64;
            data = &data[batch.size()..];
        }

        if AbortedSummary::EMPTY.extended(&self.entries) != self.file.summary {
            return Err("its segment and producer snapshot do not yield the same entries".into());
        }
        Ok(RebuildStage::Write)
    }
}
