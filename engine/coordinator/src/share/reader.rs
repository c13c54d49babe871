//! Reads a share partition's records without making a request wait for the disk.
//!
//! Records in the tail cache are returned at once. Others are read ahead into one chunk, which serves the following
//! acquisitions of all members.

use alloc::sync::Arc;
use core::ops::Range;

use corelog_base::types::Offset;
use corelog_partition::{Fetched, PartitionId, Read, ReadId, ReadOwner, ReadRequest};
use corelog_wire::error_code::ErrorCode;

use super::chunk::Chunk;
use crate::context::Context;

/// The records to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    pub(crate) first: Offset,
    /// Batches that start at or after this offset are not needed yet.
    pub(crate) soft_end: Offset,
    pub(crate) readable_end: Offset,
    pub(crate) max_bytes: usize,
    /// The size of a disk read.
    pub(crate) read_ahead_bytes: usize,
    pub(crate) is_read_committed: bool,
    pub(crate) owner: ReadOwner,
}

/// The read-ahead state of one share partition.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    read_ahead: Option<Arc<Chunk>>,
    /// The disk read in flight, with the offsets that it requested.
    in_flight: Option<(ReadId, Range<Offset>)>,
    /// The failure of the last disk read, until it is reported.
    error: Option<ErrorCode>,
}

impl Reader {
    /// Returns a chunk that includes `wanted.first`, or `None` while a disk read is in flight.
    pub(crate) fn read(
        &mut self,
        cx: &mut Context<'_>,
        log: PartitionId,
        wanted: Wanted,
    ) -> Result<Option<Arc<Chunk>>, ErrorCode> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        if let Some(chunk) = self.read_ahead.as_ref().filter(|chunk| chunk.offsets.contains(&wanted.first)) {
            return Ok(Some(Arc::clone(chunk)));
        }
        if self.in_flight.is_some() {
            return Ok(None);
        }

        // From the cache, read only what this request needs. From disk, read ahead for the following ones.
        self.read_ahead = None;
        let (end, max_bytes) = match cx.partitions.replica(log).cached_batch_end(wanted.first, wanted.soft_end - 1) {
            Some(end) => (end.min(wanted.readable_end), wanted.max_bytes),
            None => (wanted.readable_end, wanted.read_ahead_bytes),
        };
        let from = wanted.first;
        let request = ReadRequest {
            from,
            end,
            max_bytes,
            min_one_batch: true,
            zero_copy: false,
            owner: wanted.owner,
            pool: None,
        };
        let (read, aborted) = if wanted.is_read_committed {
            cx.partitions.read_committed(log, request, cx.actions)
        } else {
            (cx.partitions.read(log, request, cx.actions), [].into())
        };

        match read {
            Read::Records { segments, .. } => {
                let chunk = Chunk::new(from..end, segments, &aborted).ok_or(ErrorCode::CORRUPT_MESSAGE)?;
                Ok(Some(Arc::new(chunk)))
            }
            Read::Pending(read) => {
                self.in_flight = Some((read, from..end));
                Ok(None)
            }
            Read::OutOfRange => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            Read::Failed(error) => Err(error),
        }
    }

    pub(crate) fn in_flight(&self) -> Option<ReadId> {
        self.in_flight.as_ref().map(|(read, _)| *read)
    }

    /// Handles a finished disk read. Ignores one that an earlier reader of the share partition started.
    pub(crate) fn handle_read(&mut self, read: ReadId, result: &Result<Fetched, ErrorCode>) {
        let Some((_, requested)) = self.in_flight.take_if(|(expected, _)| *expected == read) else { return };
        match result {
            Ok(fetched) => {
                self.read_ahead = Chunk::new(requested, fetched.slices().into(), fetched.aborted()).map(Arc::new);
                self.error = self.read_ahead.is_none().then_some(ErrorCode::CORRUPT_MESSAGE);
            }
            // The next read starts at the new log start offset.
            Err(ErrorCode::OFFSET_OUT_OF_RANGE) => {}
            Err(error) => self.error = Some(*error),
        }
    }

    /// Frees the chunk if it ends at or before `offset`.
    pub(crate) fn release_below(&mut self, offset: Offset) {
        self.read_ahead.take_if(|chunk| chunk.offsets.end <= offset);
    }

    pub(crate) fn memory(&self) -> usize {
        self.read_ahead.as_ref().map_or(0, |chunk| chunk.memory())
    }
}
