//! Block-by-block listing of one journal file, for `corelog dump`.
//!
//! Telling a torn tail from corruption needs the durability marks of the whole ring, so chain breaks are reported
//! without classifying them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use super::format::{
    COMMIT_HEADER_LEN, COMMIT_MAGIC, CommitHeader, EntryHeader, EntryKind, FileHeader, FormatError, RetiredHeader,
};
use super::reader::{commit_len, parse_entries};

/// A region of a journal file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The file header.
    File(FileHeader),
    /// The header of a retired file, which has no other parts.
    Retired(RetiredHeader),
    /// A commit that continues the chain, with its offset in bytes.
    Commit(u64, CommitHeader),
    /// An entry of the preceding commit, with the offset of its payload in bytes.
    Entry(u64, EntryHeader),
    /// A current commit header located after a break in the chain.
    Unchained(u64, CommitHeader),
    /// Blocks written before the file was recycled.
    Stale(Range<u64>),
    /// Blocks of zeros.
    Blank(Range<u64>),
    /// Unrecognized blocks: remains of a torn or stale commit.
    Other(Range<u64>),
    /// A corrupt range or chain break, with the reason.
    Corrupt(Range<u64>, String),
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(header) => write!(
                f,
                "file: {:?} journal, shard {}, slot {} of {}, ordinal {}, incarnation {}, first commit {}, earlier \
                 incarnations end at {}, durable up to {}, needed from ordinal {}, {} bytes in blocks of {}",
                header.kind,
                header.shard,
                header.slot,
                header.slots,
                header.ordinal,
                header.incarnation,
                header.first_sequence,
                header.previous_end,
                header.durable_sequence,
                header.first_needed,
                header.file_len,
                header.block
            ),
            Self::Retired(header) => write!(
                f,
                "retired file: {:?} journal, shard {}, slot {}, released by checkpoint {}",
                header.kind, header.shard, header.slot, header.checkpoint_generation
            ),
            Self::Commit(offset, header) => write!(f, "{offset}: {}", DisplayCommit(header)),
            Self::Unchained(offset, header) => write!(f, "{offset}: after chain break: {}", DisplayCommit(header)),
            Self::Entry(offset, header) if header.kind == EntryKind::Replaced => write!(
                f,
                "{offset}:   Replaced {:?} topic {} partition {} segments from {}, replacement {}",
                header.level,
                hex(&header.topic_id),
                header.partition,
                header.base_offset,
                header.last_offset
            ),
            Self::Entry(offset, header) if header.kind.is_state() => write!(
                f,
                "{offset}:   {:?} topic {} partition {} log end {}, assigned at metadata offset {}",
                header.kind,
                hex(&header.topic_id),
                header.partition,
                header.base_offset,
                header.last_offset
            ),
            Self::Entry(offset, header) => write!(
                f,
                "{offset}:   {:?} {:?} topic {} partition {} offsets {} to {} epoch {} segment {} payload {} bytes",
                header.kind,
                header.level,
                hex(&header.topic_id),
                header.partition,
                header.base_offset,
                header.last_offset,
                header.leader_epoch,
                header.segment_base_offset,
                header.payload_len
            ),
            Self::Stale(range) => write!(f, "{} to {}: stale commits", range.start, range.end),
            Self::Blank(range) => write!(f, "{} to {}: blank", range.start, range.end),
            Self::Other(range) => write!(f, "{} to {}: unrecognized data", range.start, range.end),
            Self::Corrupt(range, reason) => write!(f, "{} to {}: CORRUPT: {reason}", range.start, range.end),
        }
    }
}

struct DisplayCommit<'a>(&'a CommitHeader);

impl fmt::Display for DisplayCommit<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let header = self.0;
        write!(
            f,
            "commit {} of incarnation {}, {}{} entries in {} bytes, durable up to {}, metadata offset {}",
            header.sequence,
            header.incarnation,
            if header.flags == 0 { "" } else { "closing, " },
            header.entries,
            header.body_len,
            header.durable_sequence,
            header.metadata_offset
        )
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Lists the regions of a complete journal file. `block` is the block size to assume if the header is corrupt.
pub fn inspect(file: &[u8], block: usize) -> Vec<Part> {
    if let Some(header) = RetiredHeader::decode(file) {
        return Vec::from([Part::Retired(header)]);
    }

    let mut parts = Parts(Vec::new());
    let header = match FileHeader::decode(file) {
        Ok(header) => {
            parts.0.push(Part::File(header));
            if (file.len() as u64) < header.file_len {
                let reason = format!("file is truncated, expected {} bytes", header.file_len);
                parts.0.push(Part::Corrupt(file.len() as u64..header.file_len, reason));
            }
            Some(header)
        }
        Err(error) => {
            if file.iter().all(|&byte| byte == 0) {
                return Vec::from([Part::Blank(0..file.len() as u64)]);
            }
            let reason = match error {
                FormatError::BadMagic => String::from("missing file header"),
                error => format!("file header: {error}"),
            };
            parts.0.push(Part::Corrupt(0..block.min(file.len()) as u64, reason));
            None
        }
    };

    let block = header.map_or(block, |header| header.block as usize).max(512);
    let mut chain = header.map(|header| (header.first_sequence, header.predecessor));
    let mut at = block;
    while at < file.len() {
        at += match commit_at(file, at, block, header.as_ref(), chain, &mut parts) {
            Some((len, next)) => {
                chain = next;
                len
            }
            None => {
                let end = (at + block).min(file.len());
                parts.block(at as u64..end as u64, &file[at..end]);
                block
            }
        };
    }
    parts.0
}

/// Expected sequence and predecessor checksum of the next commit; `None` after a break.
type Chain = Option<(u64, u32)>;

/// Lists the commit at `at`, unless it is absent or stale. Returns the bytes consumed and the new chain state.
fn commit_at(
    file: &[u8],
    at: usize,
    block: usize,
    file_header: Option<&FileHeader>,
    chain: Chain,
    parts: &mut Parts,
) -> Option<(usize, Chain)> {
    let bytes = &file[at..];
    if !bytes.starts_with(&COMMIT_MAGIC) {
        return None;
    }

    // A payload may imitate a header, except for the tag with which that ends.
    if let Ok((first, _)) = CommitHeader::decode(&file[block..])
        && bytes.get(..COMMIT_HEADER_LEN).is_some_and(|header| !header.ends_with(&first.tag.to_le_bytes()))
    {
        return None;
    }

    let here = at as u64..(at + block).min(file.len()) as u64;
    let (header, crc) = match CommitHeader::decode(bytes) {
        Ok(decoded) => decoded,
        Err(error) => {
            parts.0.push(Part::Corrupt(here, format!("commit header: {error}")));
            return Some((block, None));
        }
    };
    if let Some(file_header) = file_header
        && (file_header.ordinal != header.ordinal || file_header.incarnation != header.incarnation)
    {
        return None;
    }

    let follows = chain == Some((header.sequence, header.predecessor));
    let len = match commit_len(&header, block) {
        Some(len) if follows && len <= bytes.len() as u64 => len as usize,
        _ => {
            if chain.is_some() {
                let reason = if follows { "commit extends past the end of the file" } else { "broken commit chain" };
                parts.0.push(Part::Corrupt(here, reason.to_string()));
            }
            parts.0.push(Part::Unchained(at as u64, header));
            return Some((block, None));
        }
    };

    parts.0.push(Part::Commit(at as u64, header));
    let offset = |entry: usize| (at + entry) as u64;
    match parse_entries(&header, &bytes[..len]) {
        Ok(found) => {
            for entry in found {
                parts.0.push(Part::Entry(offset(entry.payload().start), entry.header));
                if !entry.intact {
                    let payload = offset(entry.payload().start)..offset(entry.payload().end);
                    parts.0.push(Part::Corrupt(payload, String::from("payload checksum mismatch")));
                }
            }
            Some((len, Some((header.sequence + 1, crc))))
        }
        Err(error) => {
            parts.0.push(Part::Corrupt(offset(COMMIT_HEADER_LEN)..offset(len), error.to_string()));
            Some((block, None))
        }
    }
}

struct Parts(Vec<Part>);

impl Parts {
    /// Adds a block that starts no current commit, merging adjacent ranges of the same kind.
    fn block(&mut self, range: Range<u64>, bytes: &[u8]) {
        let fresh = if bytes.iter().all(|&byte| byte == 0) {
            Part::Blank(range.clone())
        } else if CommitHeader::decode(bytes).is_ok() {
            Part::Stale(range.clone())
        } else {
            Part::Other(range.clone())
        };
        match (self.0.last_mut(), &fresh) {
            (Some(Part::Blank(last)), Part::Blank(_)) | (Some(Part::Other(last)), Part::Other(_)) => {
                last.end = range.end;
            }
            // The body of a stale commit.
            (Some(Part::Stale(last)), Part::Stale(_) | Part::Other(_)) => last.end = range.end,
            _ => self.0.push(fresh),
        }
    }
}
