//! Finds the last checkpoint of a partition, by reading ever longer ranges backwards from the end of its log.

use alloc::format;
use alloc::string::{String, ToString};
use core::ops::Range;

use corelog_base::io::LogLevel;
use corelog_base::types::{Instant, Micros, Offset};
use corelog_partition::{Fetched, PartitionId, ReadId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::schedule::CheckpointValue;

use super::checkpoint::Checkpoint;
use super::{Shared, scanner};
use crate::context::Context;
use crate::share::reader::Reader;

const READ_BYTES: usize = 256 << 10;
/// The offsets of the first range.
const FIRST_RANGE_OFFSETS: i64 = 16;
const RETRY_INTERVAL: Micros = Micros::from_secs(1);

/// The search in one partition.
#[derive(Debug)]
pub(super) struct Loader {
    log: PartitionId,
    reader: Reader,
    /// The log end offset at the start of the leadership.
    log_end: Offset,
    /// The unread part of the current range.
    unread: Range<Offset>,
    /// The start of the current range, which is the end of the next one.
    searched_from: Offset,
    /// The last checkpoint in the current range so far.
    found: Option<Checkpoint>,
    has_warned: bool,
}

impl Loader {
    pub(super) fn new(cx: &Context<'_>, log: PartitionId) -> Self {
        let log_end = cx.partitions.replica(log).offsets().log_end;
        let reader = Reader::default();
        Self { log, reader, log_end, unread: log_end..log_end, searched_from: log_end, found: None, has_warned: false }
    }

    pub(super) fn handle_read(&mut self, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        self.reader.handle_read(read, result);
    }

    /// Makes at most one read. Returns the checkpoint, or else the time at which to continue.
    pub(super) fn advance(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Result<Checkpoint, Instant> {
        let later = cx.now.monotonic + RETRY_INTERVAL;

        // The previous leader's last checkpoint counts, so it must be committed before its round is repeated.
        let offsets = cx.partitions.replica(self.log).offsets();
        if offsets.high_watermark < self.log_end {
            return Err(later);
        }

        self.unread.start = self.unread.start.max(offsets.log_start);
        if self.unread.is_empty() {
            if self.found.is_some() || self.searched_from <= offsets.log_start {
                return Ok(self.found.take().unwrap_or_default());
            }
            let length = (self.log_end - self.searched_from).max(FIRST_RANGE_OFFSETS);
            self.unread = (self.searched_from - length).max(offsets.log_start)..self.searched_from;
            self.searched_from = self.unread.start;
        }

        match self.read(cx, shared) {
            Ok(true) => Err(cx.now.monotonic),
            Ok(false) => Err(later),
            Err(reason) => {
                if !core::mem::replace(&mut self.has_warned, true) {
                    let replica = cx.partitions.replica(self.log);
                    let message = format!("cannot load schedule {}-{}: {reason}", replica.topic(), replica.index());
                    cx.log(LogLevel::Warn, message);
                }
                Err(later)
            }
        }
    }

    /// Continues in the current range. Returns whether it advanced, or the reason why it cannot.
    fn read(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Result<bool, String> {
        // A checkpoint may follow an open transaction, so this reads beyond the last stable offset.
        let chunk = scanner::read(cx, shared, (self.log, &mut self.reader), self.unread.clone(), READ_BYTES, false);
        let Some(chunk) = chunk.map_err(|code| code.to_string())? else { return Ok(false) };
        self.reader.release_below(Offset::MAX);

        for batch in chunk.batches_from(self.unread.start) {
            // The next range then ends between two batches.
            self.searched_from = self.searched_from.min(batch.first);
            shared.stats.scanned_bytes += batch.bytes.len() as u64;
            if batch.is_deliverable {
                continue;
            }

            let contents = chunk.contiguous(batch);
            let (parsed, _) = RecordBatch::split_from(&contents).expect("the chunk has read the header");
            if let Some(value) = CheckpointValue::from_batch(&parsed) {
                let checkpoint = value.ok().as_ref().and_then(Checkpoint::from_value);
                let invalid = || format!("the checkpoint at offset {} has an unknown format", batch.first);
                self.found = Some(checkpoint.ok_or_else(invalid)?);
            }
        }
        self.unread.start = chunk.offsets.end;
        Ok(true)
    }
}
