//! Finds the holes of a segment file: everything but its valid batches, wherever those are.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::io::{IoError, IoResult, OpenMode, Step, is_data_error};
use corelog_base::types::Offset;
use corelog_wire::record_batch::{HEADER_LEN, MalformedBatch, RecordBatch, declared_size};

use crate::log::partition_log::PartitionLog;
use crate::log::segment::{Hole, Segment};
use crate::read::check_batch;
use crate::submit::Io;

/// Size of one read or write.
pub(super) const CHUNK_BYTES: usize = 512 << 10;

/// The buffered part of a segment file. An unreadable block reads as zeros.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The position of `data`, a multiple of the block size.
    start: u64,
    data: Vec<u8>,
    /// The end of the file's batches.
    end: u64,
    /// Below this position, a larger read has failed, so blocks are read one at a time.
    failed_end: u64,
    /// The size of the read in flight.
    requested: usize,
}

/// The window lacks bytes of the batch at this position.
pub(crate) struct NeedsRead(pub(crate) u64);

impl Window {
    pub(crate) fn new(segment: &Segment) -> Self {
        Self { end: segment.len, ..Self::default() }
    }

    fn bytes_at(&self, position: u64) -> &[u8] {
        position.checked_sub(self.start).and_then(|at| self.data.get(at as usize..)).unwrap_or_default()
    }

    /// Returns the unverified batch at `position`, unless it is malformed.
    pub(crate) fn batch_at(&self, log: &PartitionLog, position: u64) -> Result<Option<RecordBatch<'_>>, NeedsRead> {
        let fits = |size: usize| position + size as u64 <= self.end && size <= log.config.stored_batch_bytes_max();
        let bytes = self.bytes_at(position);
        match RecordBatch::split_from(bytes) {
            Ok((batch, _)) if fits(batch.size()) => Ok(Some(batch)),
            Err(MalformedBatch::Incomplete(size)) if fits(size.max(HEADER_LEN)) => Err(NeedsRead(position)),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Drops the bytes before `position`, and returns the steps that read further ones.
    pub(crate) fn read_steps(
        &mut self,
        log: &PartitionLog,
        segment: Offset,
        position: u64,
        io: &mut Io<'_>,
    ) -> Vec<Step> {
        let start = position - position % io.block as u64;
        let kept = self.bytes_at(start).len();
        self.data.drain(..self.data.len() - kept);
        self.start = start;

        let offset = start + kept as u64;
        let wanted = if offset < self.failed_end { 1 } else { CHUNK_BYTES.min((self.end - offset) as usize) };
        self.requested = wanted.next_multiple_of(io.block);

        let file = io.ids.file();
        let open = Step::Open { file, path: log.segment_path(segment), mode: OpenMode::READ };
        vec![open, Step::Read { file, offset, len: self.requested }, Step::Close { file }]
    }

    /// # Errors
    /// The read has failed for a reason other than the file's contents.
    pub(crate) fn handle_read(&mut self, result: IoResult, block: usize) -> Result<(), IoError> {
        let offset = self.start + self.data.len() as u64;
        match result {
            Ok(mut read) => {
                let bytes = read.pop().unwrap_or_default();
                self.data.extend_from_slice(&bytes);
                if bytes.len() < self.requested {
                    self.end = self.end.min(offset + bytes.len() as u64);
                }
            }
            Err(error) if !is_data_error(&error) => return Err(error),
            // The file cannot be opened.
            Err(error) if error.step == 0 => self.end = offset,
            Err(_) if self.requested > block => self.failed_end = offset + self.requested as u64,
            Err(_) => self.data.resize(self.data.len() + block, 0),
        }
        Ok(())
    }
}

/// The end of a valid batch, or the start of the segment.
#[derive(Clone, Copy, Debug)]
struct Boundary {
    position: u64,
    offset: Offset,
}

/// A scan of one segment.
#[derive(Debug)]
pub(super) struct Survey {
    valid: Boundary,
    /// The boundary before the last valid batch, if offsets were skipped there. No checksum covers a base offset, so only the
    /// next batch confirms it.
    unconfirmed: Option<Boundary>,
    /// Whether the batch after `valid` has failed once, and is being read again.
    is_rereading: bool,
    /// Within a hole, the next position to try.
    search_at: Option<u64>,
    /// The end that the corrupt batch declares. It is tried first, because a record can contain a batch.
    declared_end: Option<u64>,
    pub(super) holes: Vec<Hole>,
}

impl Survey {
    pub(super) fn new(segment: &Segment) -> Self {
        let valid = Boundary { position: 0, offset: segment.base_offset };
        Self { valid, unconfirmed: None, is_rereading: false, search_at: None, declared_end: None, holes: Vec::new() }
    }

    pub(super) fn is_complete(&self, segment: &Segment) -> bool {
        self.valid.position == segment.len
    }

    /// Examines one position. Returns the number of bytes that this has covered.
    pub(super) fn step(
        &mut self,
        log: &PartitionLog,
        segment: &Segment,
        window: &mut Window,
    ) -> Result<usize, NeedsRead> {
        if let Some(position) = self.search_at {
            return self.search(log, segment, window, position);
        }

        let Boundary { position, offset } = self.valid;
        let batch = window.batch_at(log, position)?;
        let size = batch.as_ref().map_or(HEADER_LEN, RecordBatch::size);
        match batch {
            Some(batch) if check_batch(log, segment.base_offset, &batch, Some(offset), true).is_ok() => {
                self.accept(position, &batch)
            }
            _ if !self.is_rereading => {
                self.is_rereading = true;
                *window = Window::new(segment);
            }
            batch => {
                // Either of the two base offsets may be wrong.
                if batch.is_some_and(|it| it.has_valid_crc() && !segment.can_follow(offset, Offset(it.base_offset())))
                    && let Some(earlier) = self.unconfirmed
                {
                    self.holes.pop_if(|hole| hole.bytes.start == earlier.position);
                    self.valid = earlier;
                }
                self.search_at = Some(position + 1);
                self.declared_end = declared_size(window.bytes_at(position)).map(|size| position + size as u64);
            }
        }
        Ok(size)
    }

    /// Looks for the end of the current hole.
    fn search(
        &mut self,
        log: &PartitionLog,
        segment: &Segment,
        window: &Window,
        next: u64,
    ) -> Result<usize, NeedsRead> {
        if next + HEADER_LEN as u64 > window.end || self.declared_end == Some(segment.len) {
            let end = Boundary { position: segment.len, offset: segment.next_offset };
            self.end_hole(segment, end);
            self.valid = end;
            return Ok(0);
        }

        // Most positions are ruled out without reading the batch that they declare.
        let position = self.declared_end.unwrap_or(next);
        let base_offset = window.bytes_at(position).first_chunk().map(|field| Offset(i64::from_be_bytes(*field)));
        let is_plausible = base_offset.is_none_or(|base| self.valid.offset < base && base < segment.next_offset);
        let batch = if is_plausible { window.batch_at(log, position)? } else { None };

        if self.declared_end.take().is_none() {
            self.search_at = Some(next + 1);
        }
        let Some(batch) = batch else { return Ok(size_of::<i64>()) };
        if check_batch(log, segment.base_offset, &batch, None, true).is_ok() {
            self.end_hole(segment, Boundary { position, offset: Offset(batch.base_offset()) });
            self.accept(position, &batch);
        }
        Ok(batch.size())
    }

    fn end_hole(&mut self, segment: &Segment, end: Boundary) {
        let Boundary { position, offset } = self.valid;
        self.holes.push(Hole {
            segment: segment.base_offset,
            bytes: position..end.position,
            offsets: offset..end.offset,
        });
        self.search_at = None;
    }

    fn accept(&mut self, position: u64, batch: &RecordBatch<'_>) {
        self.unconfirmed = (Offset(batch.base_offset()) > self.valid.offset).then_some(self.valid);
        self.valid = Boundary { position: position + batch.size() as u64, offset: Offset(batch.next_offset()) };
        self.is_rereading = false;
    }
}
