//! The batches of the open commit that may be written to their segments instead of the journal.
//!
//! A *run* is a sequence of adjacent batches of one segment in one commit. Once it has [`SegmentFile::run_bytes_min`] bytes,
//! it is *placed*: the commit writes it to the segment, and journals a reference. The batches of a run that stays smaller
//! become ordinary entries when the commit is sealed.
//!
//! Invariant: a run never needs more journal space than its batches would as ordinary entries, so the usual capacity
//! checks cover it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::io::{Buffers, FileId, Step};
use corelog_base::types::Micros;
use corelog_wire::record_batch::{HEADER_LEN, crc_of};
use smallvec::SmallVec;

use super::format::{ENTRY_HEADER_LEN, next_entry};
use super::reference::{self, RUN_BYTES_MAX};
use super::segment_io::SegmentIo;
use super::{Durability, EntryKind, Geometry, NewEntry, UNWRITTEN_BYTES_MAX};
use crate::Slices;
use crate::log::placed::PlacementMode;

/// A buffered run needs no sync and journals no partial block, so it may be smaller than a direct one by this factor.
const BUFFERED_RUN_DIVISOR: usize = 16;

impl Geometry {
    /// Returns the size from which a run is placed. Below it, the extra operations cost more than a second write.
    pub(crate) fn run_bytes_min(&self, mode: PlacementMode) -> usize {
        let direct = self.zero_copy_bytes.max(2 * self.block);
        match mode {
            PlacementMode::Direct => direct,
            PlacementMode::Buffered => (direct / BUFFERED_RUN_DIVISOR).max(2 * HEADER_LEN),
        }
    }

    /// Returns the size from which a direct run is placed if operations are to spare: 12 KiB, which admits one batch of
    /// the Java producer's default size.
    pub(crate) fn short_run_bytes_min(&self) -> usize {
        (self.zero_copy_bytes / 8 * 3).max(2 * self.block)
    }

    /// Returns the most journal space that a batch of `size` bytes adds to its run.
    pub(super) fn staged_len(&self, size: usize, target: SegmentFile) -> usize {
        if size >= target.run_bytes_min { self.reference_len(1, target.mode) } else { ENTRY_HEADER_LEN + size }
    }

    fn reference_len(&self, batches: usize, mode: PlacementMode) -> usize {
        ENTRY_HEADER_LEN + reference::payload_len_max(batches, mode, self.block)
    }
}

/// The minimum times between commits with small runs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RunIntervals {
    /// For a commit with any run for [`PlacementMode::Direct`].
    pub(crate) direct: Micros,
    pub(crate) buffered: Micros,
}

/// An open segment file that has disk space allocated for the batches that are staged for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentFile {
    pub(crate) file: FileId,
    pub(crate) mode: PlacementMode,
    /// The size from which a run is placed. It may differ between the batches of a run.
    pub(crate) run_bytes_min: usize,
}

/// A batch of a run.
pub(crate) struct StagedBatch {
    pub(crate) entry: NewEntry,
    pub(crate) header: [u8; HEADER_LEN],
    /// Its position in the segment.
    pub(crate) range: Range<u64>,
    /// The segment's bytes from the start of the batch's first block to the batch's end, split at block boundaries.
    pub(crate) blocks: Slices,
}

struct Run {
    target: SegmentFile,
    /// Position of the batches in the segment.
    range: Range<u64>,
    batches: Vec<StagedBatch>,
    is_placed: bool,
    /// Upper bound on the journal space of its entries.
    journal_len: usize,
}

/// The runs of the open commit.
#[derive(Default)]
pub(super) struct Runs {
    runs: Vec<Run>,
    /// The index of each file's newest run.
    newest: BTreeMap<FileId, usize>,
    /// Total size of the batches.
    pub(super) bytes: usize,
    /// Upper bound on the journal space of all runs, a multiple of the entry alignment.
    pub(super) journal_len: usize,
    /// Whether any run is for [`PlacementMode::Direct`].
    pub(super) has_direct: bool,
}

impl Runs {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns whether the runs are so large that waiting for more batches would save little.
    pub(super) fn are_large(&self, geometry: &Geometry) -> bool {
        self.bytes >= (2 * geometry.batch_bytes * self.runs.len()).min(UNWRITTEN_BYTES_MAX / geometry.depth)
    }

    /// Returns the time that must separate this commit from the last one with runs.
    pub(super) fn interval(&self, intervals: RunIntervals) -> Micros {
        if self.has_direct { intervals.direct } else { intervals.buffered }
    }

    /// Adds a batch. If its run is now placed, returns the bytes of the segment that the commit will write.
    pub(super) fn stage(&mut self, target: SegmentFile, batch: StagedBatch, geometry: &Geometry) -> Option<Range<u64>> {
        let size = (batch.range.end - batch.range.start) as usize;
        let index = self.run_for(target, &batch.range);
        let run = &mut self.runs[index];
        run.range.end = batch.range.end;
        run.batches.push(batch);
        run.is_placed |= run.range.end - run.range.start >= target.run_bytes_min as u64;

        let journal_len = if run.is_placed {
            next_entry(geometry.reference_len(run.batches.len(), target.mode))
        } else {
            run.journal_len + next_entry(ENTRY_HEADER_LEN + size)
        };
        let reserved = next_entry(geometry.staged_len(size, target));
        assert!(journal_len <= run.journal_len + reserved, "a run stays within its reserved space");
        self.journal_len = self.journal_len - run.journal_len + journal_len;
        self.bytes += size;
        run.journal_len = journal_len;

        run.is_placed.then(|| target.mode.written_range(run.range.clone(), geometry.block))
    }

    /// Returns the index of the run that a batch at `range` continues, which may be a new one.
    fn run_for(&mut self, target: SegmentFile, range: &Range<u64>) -> usize {
        if let Some(&index) = self.newest.get(&target.file) {
            let run = &self.runs[index];
            if run.range.end == range.start && range.end - run.range.start <= RUN_BYTES_MAX as u64 {
                return index;
            }
        }

        let index = self.runs.len();
        let range = range.start..range.start;
        self.runs.push(Run { target, range, batches: Vec::new(), is_placed: false, journal_len: 0 });
        self.newest.insert(target.file, index);
        self.has_direct |= target.mode == PlacementMode::Direct;
        index
    }

    /// Passes the journal entries of all runs to `push`, and adds their segment writes to `io`. Returns the size of the
    /// placed batches.
    pub(super) fn seal(self, block: usize, io: &mut SegmentIo, mut push: impl FnMut(&NewEntry, &[&[u8]])) -> u64 {
        // Each sync of new blocks commits the file system's log. Syncs that follow all of the writes share one such commit.
        let is_single = self.runs.iter().filter(|run| run.is_placed).count() == 1;

        let mut placed_bytes = 0;
        for run in self.runs {
            if run.is_placed {
                placed_bytes += run.range.end - run.range.start;
                let (entry, payload) = run.reference(block);
                push(&entry, &[&payload]);
                run.write(block, is_single, io);
                continue;
            }

            for batch in &run.batches {
                let mut pieces: SmallVec<[&[u8]; 2]> = batch.blocks.iter().map(|piece| &piece[..]).collect();
                pieces[0] = &pieces[0][batch.range.start as usize % block..];
                push(&batch.entry, &pieces);
            }
        }
        placed_bytes
    }
}

impl Run {
    /// Returns the reference entry and its payload.
    fn reference(&self, block: usize) -> (NewEntry, Vec<u8>) {
        let first = self.batches.first().expect("a run has a batch");
        let last = self.batches.last().expect("a run has a batch");
        let written = self.target.mode.written_range(self.range.clone(), block);

        let head = &first.blocks[0][..(self.range.start - written.start) as usize];
        let last_piece = last.blocks.last().expect("a batch is not empty");
        let remainder = &last_piece[last_piece.len() - (self.range.end - written.end) as usize..];
        let headers = self.batches.iter().map(|batch| &batch.header);
        let payload = reference::encode(self.target.mode, self.range.start, head, headers, remainder);

        let has_fsync_batch = self.batches.iter().any(|batch| batch.entry.level == Durability::Fsync);
        let entry = NewEntry {
            kind: EntryKind::Reference,
            level: if has_fsync_batch { Durability::Fsync } else { last.entry.level },
            base_offset: first.entry.base_offset,
            payload_crc: crc_of(&payload),
            ..last.entry
        };
        (entry, payload)
    }

    /// Adds the write of the run to `io`, and its sync. The only run of a commit needs no separate operation for that.
    fn write(self, block: usize, is_single: bool, io: &mut SegmentIo) {
        let SegmentFile { file, mode, .. } = self.target;
        let written = mode.written_range(self.range, block);

        let mut data = Buffers::new();
        for batch in self.batches {
            // A partial block is repeated at the start of the next batch, or else is the remainder.
            let keeps_partial_block = batch.range.end == written.end;
            for mut piece in batch.blocks {
                if !keeps_partial_block {
                    piece.truncate(piece.len() - piece.len() % block);
                }
                if !piece.is_empty() {
                    data.push(piece);
                }
            }
        }

        let len: usize = data.iter().map(|piece| piece.len()).sum();
        assert!(len as u64 == written.end - written.start, "the pieces cover the written range");
        io.bytes += len;

        let needs_sync = mode == PlacementMode::Direct;
        io.writes.push(Step::Write { file, offset: written.start, data, durable: needs_sync && is_single });
        if needs_sync && !is_single && !io.syncs.contains(&file) {
            io.syncs.push(file);
        }
    }
}
