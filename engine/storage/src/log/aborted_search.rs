//! Finds the aborted transactions that overlap an offset range, in a log's `.txnindex` files and in its tail.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::ids::Ids;
use corelog_base::io::{OpenMode, Step};
use corelog_base::types::Offset;

use crate::log::aborted::{AbortedSummary, AbortedTransaction, EXTENSION};
use crate::log::partition_log::PartitionLog;
use crate::paths;

/// The durable part of one file at some point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AbortedFile {
    /// Base offset of the segment.
    pub(crate) segment: Offset,
    pub(crate) summary: AbortedSummary,
    /// It has the segment's entries for all markers below this offset.
    end: Offset,
}

impl AbortedFile {
    /// Describes the file of the segment at `index`.
    pub(crate) fn of(log: &PartitionLog, index: usize) -> Self {
        let segment = &log.segments[index];
        Self {
            segment: segment.base_offset,
            summary: segment.aborted,
            end: segment.next_offset.min(log.flushed.offset),
        }
    }

    pub(crate) fn path(&self, log: &PartitionLog) -> String {
        paths::file(&log.dir(), self.segment, EXTENSION)
    }

    /// Returns the steps that read the input of [`AbortedSummary::verify`].
    pub(crate) fn read_steps(&self, log: &PartitionLog, ids: &mut Ids) -> Vec<Step> {
        let file = ids.file();
        let open = Step::Open { file, path: self.path(log), mode: OpenMode::READ_BUFFERED };
        vec![open, Step::Read { file, offset: 0, len: self.summary.bytes() }, Step::Close { file }]
    }
}

/// An incremental search for the aborted transactions that overlap an offset range.
#[derive(Debug)]
pub(crate) struct AbortedSearch {
    /// Markers below this offset have been searched.
    from: Offset,
    to: Offset,
    /// The results so far, ordered by marker offset.
    pub(crate) found: Vec<AbortedTransaction>,
}

impl AbortedSearch {
    /// Starts a search of `from..to`. Every transaction that begins below `to` must have ended.
    pub(crate) fn new(from: Offset, to: Offset) -> Self {
        Self { from, to, found: Vec::new() }
    }

    /// Returns the file to pass to [`Self::add`] next, or completes the search from the tail and returns `None`.
    pub(crate) fn advance(&mut self, log: &PartitionLog) -> Option<AbortedFile> {
        let cached_from = log.cached_from().unwrap_or(log.flushed.offset);
        if self.from < cached_from {
            for index in log.segment_of(self.from)..log.segments.len() {
                let file = AbortedFile::of(log, index);
                if file.segment >= cached_from {
                    break;
                }
                // A file is skipped unread if all of its transactions begin after the range.
                if self.from < file.end && file.summary.first_offset < self.to {
                    return Some(file);
                }
            }
        }

        self.collect(log.tail.aborted_from(self.from));
        self.from = Offset::MAX;
        None
    }

    /// Searches the verified `entries` of a file.
    pub(crate) fn add(&mut self, file: AbortedFile, entries: &[AbortedTransaction]) {
        self.collect(&entries[entries.partition_point(|entry| entry.last_offset < self.from)..]);
        self.from = self.from.max(file.end);
    }

    fn collect<'a>(&mut self, entries: impl IntoIterator<Item = &'a AbortedTransaction>) {
        for entry in entries {
            if entry.first_offset < self.to {
                self.found.push(*entry);
            }
            // No transaction that ends later can begin within the range.
            if entry.last_stable_offset >= self.to {
                break;
            }
        }
    }
}
