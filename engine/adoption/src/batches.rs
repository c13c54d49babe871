//! Reads and rewrites the batches of a segment file. A message of an older format is read as the batch that it converts to.

mod legacy;

use bytes::{Buf, Bytes};
use corelog_base::io::{FileId, OpenMode, Step};
use corelog_base::types::Offset;
use corelog_storage::log::segment::can_span;
use corelog_wire::record_batch::{HEADER_LEN, LENGTH_OVERHEAD, MAGIC, RecordBatch};

use crate::files::parent;
use crate::{Error, Files};

/// The size of a read when a whole file is needed.
const CHUNK_BYTES: usize = 1 << 20;
/// Position of the leader epoch, which the checksum does not cover.
const EPOCH_AT: usize = 12;
/// Position of the magic byte, which is the same in all message formats.
const MAGIC_AT: usize = 16;

/// The fields of a batch header that describe its place in the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Header {
    pub(crate) position: u64,
    /// Its size in the file.
    pub(crate) size: u64,
    /// Its size in the current format.
    pub(crate) converted_size: u64,
    pub(crate) base_offset: Offset,
    pub(crate) next_offset: Offset,
    /// -1 if the records were first written in an older format.
    pub(crate) epoch: i32,
    /// -1 if compaction has removed all of its records.
    pub(crate) max_timestamp_ms: i64,
}

impl Header {
    pub(crate) fn end(self) -> u64 {
        self.position + self.size
    }

    fn parse(position: u64, bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_LEN)?;
        let base_offset = Offset((&bytes[0..]).get_i64());
        let size = u64::try_from((&bytes[8..]).get_i32()).ok()? + LENGTH_OVERHEAD as u64;
        let epoch = (&bytes[EPOCH_AT..]).get_i32();
        let last_offset_delta = (&bytes[23..]).get_i32();
        let next_offset = Offset(base_offset.0.checked_add(i64::from(last_offset_delta) + 1)?);
        let has_records = (&bytes[57..]).get_i32() > 0;
        let max_timestamp_ms = if has_records { (&bytes[35..]).get_i64() } else { -1 };

        let is_valid = bytes[MAGIC_AT] == MAGIC as u8 && size >= HEADER_LEN as u64 && last_offset_delta >= 0;
        let header = Self { position, size, converted_size: size, base_offset, next_offset, epoch, max_timestamp_ms };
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
pub(crate) struct Reader<'a, 'b> {
    files: &'a mut Files<'b>,
    file: FileId,
    path: &'a str,
    len: u64,
    /// The least size of a read.
    read_ahead: usize,
    /// The last bytes read, and their position.
    buffer: (u64, Bytes),
    /// The position of the last message that was converted, and the result.
    converted: Option<(u64, Bytes)>,
}

impl<'a, 'b> Reader<'a, 'b> {
    /// Returns a reader that reads no more than is requested.
    pub(crate) fn new(files: &'a mut Files<'b>, file: FileId, path: &'a str, len: u64) -> Self {
        Self { files, file, path, len, read_ahead: 0, buffer: (0, Bytes::new()), converted: None }
    }

    pub(crate) fn files(&mut self) -> &mut Files<'b> {
        self.files
    }

    pub(crate) fn read_sequentially(&mut self) {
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
    pub(crate) fn header(&mut self, position: u64) -> Result<Option<Header>, Error> {
        if position == self.len {
            return Ok(None);
        }

        let bytes = self.get(position, HEADER_LEN as u64)?;
        let header = match legacy::size(&bytes) {
            Some(size) if is_old_format(&bytes) && position + size <= self.len => {
                let batch = self.batch(position, size)?;
                Header::parse(position, &batch).map(|header| Header { size, ..header })
            }
            Some(_) | None => Header::parse(position, &bytes),
        };
        match header {
            Some(header) if header.end() <= self.len => Ok(Some(header)),
            Some(_) | None => Err(self.damaged(position)),
        }
    }

    /// Returns the batch that takes `size` bytes of the file.
    fn batch(&mut self, position: u64, size: u64) -> Result<Bytes, Error> {
        if let Some((_, batch)) = self.converted.as_ref().filter(|(at, _)| *at == position) {
            return Ok(batch.clone());
        }

        let mut bytes = self.get(position, size)?;
        if is_old_format(&bytes) {
            bytes = legacy::to_batch(&bytes).ok_or_else(|| self.damaged(position))?.into();
            self.converted = Some((position, bytes.clone()));
        }
        Ok(bytes)
    }

    /// Passes a batch to `visit` if its checksum is valid.
    pub(crate) fn with_batch<T>(
        &mut self,
        header: Header,
        visit: impl FnOnce(&RecordBatch<'_>) -> Result<T, Error>,
    ) -> Result<Option<T>, Error> {
        let bytes = self.batch(header.position, header.size)?;
        match RecordBatch::split_from(&bytes) {
            Ok((batch, _)) if batch.has_valid_crc() => visit(&batch).map(Some),
            Ok(_) | Err(_) => Ok(None),
        }
    }

    /// Visits all batches, and returns the position after the last.
    pub(crate) fn walk(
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

        // Kafka has not written an older format since it left ZooKeeper, so such a message is not torn.
        if is_old_format(&bytes) && bytes[MAGIC_AT..].iter().any(|byte| *byte != 0) {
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

/// Returns whether these are the first bytes of a message with magic 0 or 1.
fn is_old_format(bytes: &[u8]) -> bool {
    bytes.get(MAGIC_AT).is_some_and(|magic| *magic < MAGIC as u8)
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

/// Replaces a segment file atomically with one of `len` bytes in the current format. Each batch gets its leader epoch from `epochs`,
/// which has their start offsets. Anything after those bytes is a torn tail, and is left out.
///
/// Rewriting the result changes nothing, so this can be repeated.
pub(crate) fn rewrite(files: &mut Files<'_>, path: &str, epochs: &[(i32, i64)], len: u64) -> Result<(), Error> {
    let temporary = format!("{path}.tmp");
    let source_len = files.file_len(path)?;
    files.with_mode(&temporary, OpenMode::BUFFERED, |files, target| {
        files.with_file(path, |files, file| {
            copy(&mut Reader::new(files, file, path, source_len), target, epochs, len)
        })?;
        files.run(Step::SetLen { file: target, len })?;
        Ok::<_, Error>(files.run(Step::Sync { file: target })?)
    })?;

    files.run(Step::Rename { from: temporary, to: path.to_owned() })?;
    Ok(files.run(Step::SyncDir { path: parent(path).to_owned() })?)
}

fn copy(reader: &mut Reader<'_, '_>, file: FileId, epochs: &[(i32, i64)], len: u64) -> Result<(), Error> {
    let path = reader.path;
    let changed = || Error::blocked(format!("{path} or this program has changed since the adoption began"));
    reader.read_sequentially();

    let mut position = 0;
    let mut written = 0;
    let mut chunk = Vec::new();
    while written < len {
        let header = reader.header(position)?.ok_or_else(changed)?;
        let started = epochs.partition_point(|(_, start)| *start <= header.base_offset.0);
        let (epoch, _) = epochs[..started].last().ok_or_else(changed)?;
        let epoch_at = chunk.len() + EPOCH_AT;
        chunk.extend_from_slice(&reader.batch(position, header.size)?);
        chunk[epoch_at..epoch_at + 4].copy_from_slice(&epoch.to_be_bytes());
        position = header.end();

        let end = written + chunk.len() as u64;
        if chunk.len() >= CHUNK_BYTES || end >= len {
            let data = [Bytes::from(std::mem::take(&mut chunk))].into_iter().collect();
            reader.files.run(Step::Write { file, offset: written, data, durable: false })?;
            written = end;
        }
    }
    if written == len { Ok(()) } else { Err(changed()) }
}
