//! Reads the batches of a segment file.

use bytes::{Buf, Bytes};
use corelog_base::io::FileId;
use corelog_base::types::Offset;
use corelog_storage::log::segment::can_span;
use corelog_wire::record_batch::{HEADER_LEN, LENGTH_OVERHEAD, MAGIC, RecordBatch};

use crate::{Error, Files};

/// The size of a read when a whole file is needed.
const CHUNK_BYTES: usize = 1 << 20;
/// Position of the magic byte, which is the same in all message formats.
const MAGIC_AT: usize = 16;

/// The fields of a batch header that describe its place in the log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) position: u64,
    pub(super) size: u64,
    pub(super) base_offset: Offset,
    pub(super) next_offset: Offset,
    pub(super) epoch: i32,
    /// -1 if compaction has removed all of its records.
    pub(super) max_timestamp_ms: i64,
}

impl Header {
    pub(super) fn end(self) -> u64 {
        self.position + self.size
    }

    fn parse(position: u64, bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_LEN)?;
        let base_offset = Offset((&bytes[0..]).get_i64());
        let size = u64::try_from((&bytes[8..]).get_i32()).ok()? + LENGTH_OVERHEAD as u64;
        let epoch = (&bytes[12..]).get_i32();
        let last_offset_delta = (&bytes[23..]).get_i32();
        let next_offset = Offset(base_offset.0.checked_add(i64::from(last_offset_delta) + 1)?);
        let has_records = (&bytes[57..]).get_i32() > 0;
        let max_timestamp_ms = if has_records { (&bytes[35..]).get_i64() } else { -1 };

        let is_valid = bytes[MAGIC_AT] == MAGIC as u8 && size >= HEADER_LEN as u64 && last_offset_delta >= 0;
        let header = Self { position, size, base_offset, next_offset, epoch, max_timestamp_ms };
        (is_valid && can_span(base_offset, next_offset)).then_some(header)
    }
}

/// The checks of [`walk_file`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Every byte must belong to a valid batch.
    Verified,
    /// The file may also end as a crash leaves it: in a part of a batch, or in the zeros of its preallocation.
    Recovered,
}

/// An open segment file.
pub(super) struct Reader<'a, 'b> {
    files: &'a mut Files<'b>,
    file: FileId,
    path: &'a str,
    len: u64,
    /// The least size of a read.
    read_ahead: usize,
    /// The last bytes read, and their position.
    buffer: (u64, Bytes),
}

impl<'a, 'b> Reader<'a, 'b> {
    /// Returns a reader that reads no more than is requested.
    pub(super) fn new(files: &'a mut Files<'b>, file: FileId, path: &'a str, len: u64) -> Self {
        Self { files, file, path, len, read_ahead: 0, buffer: (0, Bytes::new()) }
    }

    pub(super) fn files(&mut self) -> &mut Files<'b> {
        self.files
    }

    pub(super) fn read_sequentially(&mut self) {
        self.read_ahead = CHUNK_BYTES;
    }

    /// Returns fewer bytes at the end of the file.
    fn get(&mut self, position: u64, len: u64) -> Result<Bytes, Error> {
        let available = self.len.saturating_sub(position);
        let len = len.min(available) as usize;
        let (start, bytes) = &self.buffer;
        if position < *start || position + len as u64 > start + bytes.len() as u64 {
            let wanted = len.max(self.read_ahead).min(available as usize);
            self.buffer = (position, self.files.read_at(self.file, position, wanted)?);
        }

        let (start, bytes) = &self.buffer;
        let from = (position - start) as usize;
        Ok(bytes.slice(from..bytes.len().min(from + len)))
    }

    fn damaged(&self, position: u64) -> Error {
        Error::damaged(self.path, format_args!("there is no valid batch at byte {position}"))
    }

    /// Returns the header of the batch at `position`, or `None` at the end of the file.
    pub(super) fn header(&mut self, position: u64) -> Result<Option<Header>, Error> {
        if position == self.len {
            return Ok(None);
        }

        let bytes = self.get(position, HEADER_LEN as u64)?;
        match Header::parse(position, &bytes) {
            Some(header) if header.end() <= self.len => Ok(Some(header)),
            _ if is_old_format(&bytes) => Err(Error::blocked(format!(
                "{} has messages in a format from before Kafka 0.11; let retention remove them, or copy the topic",
                self.path
            ))),
            Some(_) | None => Err(self.damaged(position)),
        }
    }

    /// Passes a batch to `visit` if its checksum is valid.
    pub(super) fn with_batch<T>(
        &mut self,
        header: Header,
        visit: impl FnOnce(&RecordBatch<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let bytes = self.get(header.position, header.size)?;
        match RecordBatch::split_from(&bytes) {
            Ok((batch, _)) if batch.has_valid_crc() => visit(&batch).map(Some),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Visits all batches, and returns the position after the last.
    pub(super) fn walk(
        &mut self,
        reading: Reading,
        mut visit: impl FnMut(Header, &RecordBatch<'_>) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        self.read_sequentially();
        let mut position = 0;
        loop {
            let header = match self.header(position) {
                Ok(Some(header)) => header,
                Ok(None) => return Ok(position),
                Err(Error::Blocked(_)) if reading == Reading::Recovered && self.is_torn_at(position)? => {
                    return Ok(position);
                }
                Err(error) => return Err(error),
            };
            match self.with_batch(header, |batch| visit(header, batch))? {
                Some(()) => position = header.end(),
                None if reading == Reading::Recovered && self.is_torn_at(position)? => return Ok(position),
                None => return Err(self.damaged(position)),
            }
        }
    }

    /// Returns whether the file has nothing but zeros after the invalid batch at `position`. Otherwise it may have further records.
    fn is_torn_at(&mut self, position: u64) -> Result<bool, Error> {
        let bytes = self.get(position, HEADER_LEN as u64)?;
        if is_old_format(&bytes) {
            return Ok(false);
        }

        let mut position = Header::parse(position, &bytes).map_or(position + HEADER_LEN as u64, Header::end);
        while position < self.len {
            if self.get(position, CHUNK_BYTES as u64)?.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            position += CHUNK_BYTES as u64;
        }
        Ok(true)
    }
}

/// Returns whether these are the first bytes of a message with magic 0 or 1. Its checksum is where a batch has its epoch.
fn is_old_format(bytes: &[u8]) -> bool {
    bytes.len() > MAGIC_AT + 1 && bytes[MAGIC_AT] < MAGIC as u8 && bytes[MAGIC_AT + 1..].iter().any(|byte| *byte != 0)
}

/// Visits the batches of the file at `path`, which has `len` bytes. Returns the position after the last.
pub(crate) fn walk_file(
    files: &mut Files<'_>,
    path: &str,
    len: u64,
    reading: Reading,
    mut visit: impl FnMut(&RecordBatch<'_>) -> Result<(), Error>,
) -> Result<u64, Error> {
    files.with_file(path, |files, file| Reader::new(files, file, path, len).walk(reading, |_, batch| visit(batch)))
}
