//! Lists the entries of journal files while the store runs, one read at a time.
//!
//! Unlike the [scan](super::scan), it does not follow the chain of commits. It skips whatever is unreadable, and may return
//! entries that were never acknowledged.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Range;

use super::extent::{Content, batch_checksum};
use super::format::{BATCH_PREFIX_LEN, CommitHeader};
use super::reader::{commit_len, parse_entries};
use super::tag::HeaderFilter;
use super::{EntryHeader, Extent, Geometry, JournalFile};

/// The size of a read, unless a commit is larger or a read has failed.
const READ_BYTES: u64 = 2 << 20;

/// An entry, whose payload may be corrupt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundEntry {
    pub(crate) header: EntryHeader,
    /// The location of the payload. Anything but a whole batch counts as a fragment.
    pub(crate) extent: Extent,
}

/// A search of some journal files, in the order of their ordinals.
#[derive(Debug)]
pub(crate) struct EntrySearch {
    block: u64,
    geometry: Geometry,
    filter: HeaderFilter,
    /// The files that remain, starting with the current one.
    files: BTreeSet<JournalFile>,
    /// The offset of the next block that may start a commit, and the bytes that must be read there.
    offset: u64,
    needed: u64,
    /// The end of the last large read that has failed. Reads below it take only the needed bytes.
    failed_end: u64,
}

impl EntrySearch {
    pub(crate) fn new(geometry: &Geometry, files: BTreeSet<JournalFile>) -> Self {
        let block = geometry.block as u64;
        let filter = HeaderFilter::default();
        Self { block, geometry: geometry.clone(), filter, files, offset: block, needed: block, failed_end: 0 }
    }

    /// Returns the file and the bytes to read next, or `None` at the end.
    pub(crate) fn next_read(&self) -> Option<(JournalFile, Range<u64>)> {
        let len = if self.offset < self.failed_end { self.needed } else { self.needed.max(READ_BYTES) };
        Some((*self.files.first()?, self.offset..self.geometry.file_len.min(self.offset + len)))
    }

    /// Continues with the next file.
    pub(crate) fn skip_file(&mut self) {
        self.files.pop_first();
        self.filter = HeaderFilter::default();
        self.offset = self.block;
        self.needed = self.block;
        self.failed_end = 0;
    }

    /// Takes the bytes of [`Self::next_read`], or `None` if that has failed. Returns the entries of their whole commits.
    pub(crate) fn handle_read(&mut self, data: Option<&[u8]>) -> Vec<FoundEntry> {
        let ((_, ordinal), range) = self.next_read().expect("a read was requested");
        let mut found = Vec::new();
        match data.filter(|data| data.len() as u64 == range.end - range.start) {
            Some(data) => self.parse(ordinal, data, &mut found),
            None if self.offset >= self.failed_end => self.failed_end = range.end,
            None => {
                self.offset += self.block;
                self.needed = self.block;
            }
        }

        if self.offset >= self.geometry.file_len {
            self.skip_file();
        }
        found
    }

    /// Advances over `data`, up to the first commit that it does not have whole.
    fn parse(&mut self, ordinal: u64, mut data: &[u8], found: &mut Vec<FoundEntry>) {
        self.needed = self.block;
        while !data.is_empty() {
            let mut skipped = self.block;
            let filter = self.filter;
            if let Some((header, len)) = self.commit_at(ordinal, data) {
                let Some(commit) = data.get(..len as usize) else {
                    // The next read starts with this block again.
                    self.filter = filter;
                    self.needed = len;
                    return;
                };

                skipped = len;
                for entry in parse_entries(&header, commit).unwrap_or_default() {
                    let position = (self.offset + entry.payload().start as u64) as u32;
                    let extent = extent_of(&entry.header, &commit[entry.payload()], ordinal, position);
                    found.push(FoundEntry { header: entry.header, extent });
                }
            }

            self.offset += skipped;
            data = &data[skipped as usize..];
        }
    }

    /// Returns the header and the length of the commit with which `data` starts, unless that is stale or there is none.
    fn commit_at(&mut self, ordinal: u64, data: &[u8]) -> Option<(CommitHeader, u64)> {
        let header = self.filter.handle_block(&self.geometry, self.offset, data)?;
        let len = commit_len(&header, self.block as usize)?;
        let is_current = header.ordinal == ordinal;
        (is_current && len <= self.geometry.file_len - self.offset).then_some((header, len))
    }
}

fn extent_of(header: &EntryHeader, payload: &[u8], ordinal: u64, position: u32) -> Extent {
    let fragment =
        Extent { ordinal, position, len: header.payload_len, checksum: header.payload_crc, content: Content::Fragment };
    if header.kind.is_records() && payload.len() > BATCH_PREFIX_LEN {
        Extent { checksum: batch_checksum(payload, header.payload_crc), content: Content::Batch, ..fragment }
    } else {
        fragment
    }
}
