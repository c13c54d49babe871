//! Rebuilds unreadable extent lists from the entries of the journal files, so that their intact batches are not lost.
//!
//! Invariant: a list is used only if it has the checksum of the lost one, so no stale or foreign entry can enter a log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::Offset;

use crate::journal::extent::Content;
use crate::journal::search::{EntrySearch, FoundEntry};
use crate::journal::{EntryKind, Extent, Geometry};
use crate::log::backlog::{Span, files_of};

/// More batches than any span has. The later ones of a log are not kept.
const BATCHES_MAX: usize = 32 << 10;

/// The topic id and the partition index, by which journal entries name a log.
pub(crate) type LogName = ([u8; 16], i32);

/// A span whose list is unreadable.
#[derive(Debug)]
pub(super) struct LostList {
    /// The index of the span's request in its round, and of the span in that request.
    pub(super) request: usize,
    pub(super) index: usize,
    span: Span,
    /// The extents of each batch that may belong to the span, by base offset.
    batches: BTreeMap<Offset, Vec<Extent>>,
}

impl LostList {
    pub(super) fn new(request: usize, index: usize, span: Span) -> Self {
        Self { request, index, span, batches: BTreeMap::new() }
    }

    /// Takes the next entry of the span's log.
    fn add(&mut self, entry: &FoundEntry) {
        let FoundEntry { header, extent } = *entry;
        if (extent.ordinal, extent.position) >= (self.span.list.ordinal, self.span.list.position) {
            return;
        }
        if header.kind.is_state() {
            return self.batches.clear();
        }
        if header.segment_base_offset != self.span.segment || header.base_offset < self.span.offset {
            return;
        }

        // Offsets are assigned again after a crash has torn the journal's tail.
        if matches!(header.kind, EntryKind::Records | EntryKind::FirstFragment) {
            self.batches.split_off(&header.base_offset);
        }

        // The list has the last copy of a carried batch.
        let is_first_fragment = matches!(header.kind, EntryKind::FirstFragment | EntryKind::FirstSparseFragment);
        if header.kind.is_records() || is_first_fragment {
            self.batches.insert(header.base_offset, [extent].into());
        } else if header.kind == EntryKind::NextFragment {
            self.batches.entry(header.base_offset).or_default().push(extent);
        }

        if self.batches.len() > BATCHES_MAX {
            self.batches.pop_last();
        }
    }

    /// Returns the list, unless any of its batches was not found.
    pub(super) fn finish(self) -> Option<Vec<Extent>> {
        let mut list = Vec::new();
        for mut extents in self.batches.into_values() {
            if let Some(last) = extents.last_mut().filter(|last| last.content == Content::Fragment) {
                last.content = Content::LastFragment;
            }
            list.append(&mut extents);
        }

        // The length of the list tells its last batch, since a truncation may have shortened the span.
        let mut list = Extent::encode_list(&list);
        list.truncate(self.span.list.len as usize);
        if self.span.list.matches(&list) { Extent::decode_list(&list) } else { None }
    }
}

/// One search of the journal for the batches of any number of spans.
#[derive(Debug)]
pub(super) struct Rebuild {
    pub(super) search: EntrySearch,
    lists: BTreeMap<LogName, Vec<LostList>>,
}

impl Rebuild {
    pub(super) fn new(geometry: &Geometry, lists: BTreeMap<LogName, Vec<LostList>>) -> Self {
        let files = files_of(lists.values().flatten().map(|list| &list.span));
        Self { search: EntrySearch::new(geometry, files.files().collect()), lists }
    }

    /// Handles the result of the search's read, which is `None` if that has failed.
    pub(super) fn handle_read(&mut self, data: Option<&[u8]>) {
        let ((journal, _), _) = self.search.next_read().expect("a read was requested");
        for entry in self.search.handle_read(data) {
            for list in self.lists.get_mut(&(entry.header.topic_id, entry.header.partition)).into_iter().flatten() {
                if list.span.journal == journal {
                    list.add(&entry);
                }
            }
        }
    }

    pub(super) fn into_lists(self) -> impl Iterator<Item = LostList> {
        self.lists.into_values().flatten()
    }
}
