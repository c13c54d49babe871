//! Buffered journal file reader and commit parser.
//!
//! Reads return slices of the read-ahead buffer. Unreadable blocks are recorded and replaced by zeros.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use corelog_base::io::{Disk, EIO, FileId, IoError, Step};

use super::compact_entry::{self, BATCH_FIELDS_LEN};
use super::format::{COMMIT_HEADER_LEN, CommitHeader, ENTRY_HEADER_LEN, EntryHeader, FormatError, next_entry};

const READ_AHEAD_BYTES: usize = 4 << 20;

/// The reason why a location holds no valid next commit.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommitError {
    #[error("file is missing")]
    MissingFile,
    #[error("next file is missing or has a corrupt header")]
    MissingNextFile,
    #[error("unreadable block")]
    Unreadable,
    #[error("commit header: {0}")]
    Header(FormatError),
    #[error("commit belongs to another data directory")]
    Foreign,
    #[error("stale commit of ordinal {0}")]
    Stale(u64),
    #[error("expected commit {expected}, found {found}")]
    Sequence { expected: u64, found: u64 },
    #[error("commit {0} does not chain to its predecessor")]
    Unchained(u64),
    #[error("commit extends past the end of the file")]
    Truncated,
    #[error("header of entry {0}: {1}")]
    EntryHeader(u32, FormatError),
    #[error("entry {0} belongs to another commit")]
    StaleEntry(u32),
    #[error("entries end at byte {entry_end}, but the commit ends at {end}")]
    Length { entry_end: usize, end: usize },
    #[error("entry headers checksum mismatch")]
    HeadersChecksum,
    #[error("payload checksum mismatch")]
    PayloadChecksum,
}

/// An open journal file.
pub(super) struct FileReader {
    file: FileId,
    block: usize,
    len: u64,
    buffer: Bytes,
    buffer_offset: u64,
    /// The offsets of blocks that the device could not read.
    pub(super) unreadable: Vec<u64>,
}

impl FileReader {
    pub(super) fn new(file: FileId, block: usize, len: u64) -> Self {
        Self { file, block, len, buffer: Bytes::new(), buffer_offset: 0, unreadable: Vec::new() }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Reads up to `len` bytes at `offset`, both block-aligned. `ahead` enables read-ahead.
    pub(super) fn read(&mut self, disk: &mut dyn Disk, offset: u64, len: usize, ahead: bool) -> Result<Bytes, IoError> {
        let len = (self.len.saturating_sub(offset)).min(len as u64) as usize;
        if len == 0 {
            return Ok(Bytes::new());
        }

        let buffered = self.buffer_offset..self.buffer_offset + self.buffer.len() as u64;
        if !(buffered.start <= offset && offset + len as u64 <= buffered.end) {
            let wanted = if ahead { len.max(READ_AHEAD_BYTES) } else { len };
            self.fetch(disk, offset, (self.len - offset).min(wanted as u64) as usize)?;
        }

        let start = (offset - self.buffer_offset) as usize;
        Ok(self.buffer.slice(start..(start + len).min(self.buffer.len())))
    }

    fn fetch(&mut self, disk: &mut dyn Disk, offset: u64, len: usize) -> Result<(), IoError> {
        // Direct reads are of whole blocks; the file may end inside one.
        let len = len.next_multiple_of(self.block);
        self.buffer = match disk.run(Step::Read { file: self.file, offset, len }) {
            Err(error) if error.errno == EIO => self.fetch_block_by_block(disk, offset, len)?,
            other => other?,
        };
        self.buffer_offset = offset;
        Ok(())
    }

    fn fetch_block_by_block(&mut self, disk: &mut dyn Disk, offset: u64, len: usize) -> Result<Bytes, IoError> {
        let mut bytes = Vec::with_capacity(len);
        for at in (offset..offset + len as u64).step_by(self.block) {
            match disk.run(Step::Read { file: self.file, offset: at, len: self.block }) {
                Ok(block) => bytes.extend_from_slice(&block),
                Err(error) if error.errno == EIO => {
                    if !self.unreadable.contains(&at) {
                        self.unreadable.push(at);
                    }
                    bytes.resize(bytes.len() + self.block, 0);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Bytes::from(bytes))
    }
}

/// An entry's header and position within its commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct ParsedEntry {
    pub(super) header: EntryHeader,
    /// Byte offset of the payload within the commit.
    payload_at: usize,
    pub(super) intact: bool,
}

impl ParsedEntry {
    /// Returns the payload's byte range within the commit.
    pub(super) fn payload(&self) -> Range<usize> {
        self.payload_at..self.payload_at + self.header.payload_len as usize
    }
}

/// Returns a commit's size on disk, or `None` on overflow.
pub(super) fn commit_len(header: &CommitHeader, block: usize) -> Option<u64> {
    header.body_len.checked_add(COMMIT_HEADER_LEN as u64)?.checked_next_multiple_of(block as u64)
}

/// Parses a commit's entries. A corrupt entry header is an error; a corrupt payload only clears `intact`.
pub(super) fn parse_entries(header: &CommitHeader, commit: &[u8]) -> Result<Vec<ParsedEntry>, CommitError> {
    let end = COMMIT_HEADER_LEN + header.body_len as usize;
    let commit = commit.get(..end).ok_or(CommitError::Truncated)?;

    // Bound the allocation by the input size.
    let mut found: Vec<ParsedEntry> = Vec::with_capacity((header.entries as usize).min(end / ENTRY_HEADER_LEN));
    let mut headers_crc = 0;
    let mut at = COMMIT_HEADER_LEN;
    let mut entry_end = COMMIT_HEADER_LEN;

    for number in 0..header.entries {
        let bytes = commit.get(at..).unwrap_or_default();
        let previous = found.last().map(|entry| &entry.header);
        let decoded =
            decode_header(bytes, header, previous).map_err(|error| CommitError::EntryHeader(number, error))?;
        if decoded.header.sequence != header.sequence || decoded.header.incarnation != header.incarnation {
            return Err(CommitError::StaleEntry(number));
        }
        headers_crc = crc32c::crc32c_append(headers_crc, &bytes[..decoded.checked_len]);

        let mut entry = ParsedEntry { header: decoded.header, payload_at: at + decoded.payload_at, intact: false };
        let range = entry.payload();
        let payload = commit.get(range.clone()).ok_or(CommitError::Length { entry_end: range.end, end })?;
        entry.intact = entry.header.matches_payload(payload);
        found.push(entry);
        entry_end = range.end;
        at = next_entry(entry_end);
    }

    if entry_end != end {
        return Err(CommitError::Length { entry_end, end });
    }
    if headers_crc != header.entry_headers_crc {
        return Err(CommitError::HeadersChecksum);
    }
    Ok(found)
}

/// An entry header of either form. Positions are relative to its start.
struct DecodedHeader {
    header: EntryHeader,
    /// The bytes that the commit's checksum of its entry headers covers.
    checked_len: usize,
    payload_at: usize,
}

/// Decodes the header with which `entry` starts. `previous` is the commit's preceding entry.
fn decode_header(
    entry: &[u8],
    commit: &CommitHeader,
    previous: Option<&EntryHeader>,
) -> Result<DecodedHeader, FormatError> {
    let Some(payload_at) = compact_entry::batch_position(entry) else {
        let header = EntryHeader::decode(entry)?;
        let payload_at = ENTRY_HEADER_LEN + header.gap as usize;
        return Ok(DecodedHeader { header, checked_len: ENTRY_HEADER_LEN, payload_at });
    };

    let (compact, batch) = entry.split_at_checked(payload_at).ok_or(FormatError::Field("batch length"))?;
    let header = compact_entry::decode(compact, batch, commit, previous)?;
    Ok(DecodedHeader { header, checked_len: payload_at + BATCH_FIELDS_LEN, payload_at })
}
