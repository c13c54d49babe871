//! Finds the pending records of a partition in the order of delivery, in bounded memory.
//!
//! The *window* has copies of the records that are due first, as many as the budget allows. The others stay in the log,
//! which is divided into *blocks*. For each block, the index has only the earliest position of the records left there.
//!
//! Two scans feed the window. The *tail* scan reads each new record once. When the window is half empty, a *refill* reads
//! the blocks that may add to it, in log order. Records that are scattered over the log thus cost one sequential pass per
//! half window, and not one read each. Records that are in order are read only twice.
//!
//! Invariants:
//! - The window has exactly the pending records below `complete`, among the offsets below `scanned`.
//! - Its records from `complete` on belong to the running refill, which may yet find that they were replaced.
//! - Every other pending record is counted in its block, unless the refill has yet to reach it in its current block.

mod window;

use alloc::collections::VecDeque;
use core::ops::Range;

use corelog_base::types::Offset;
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::{MalformedHeader, ScheduleHeaders};

use self::window::Window;
use super::checkpoint::{Delivered, Position};
use super::entry::{Entry, Identity};

/// The number of blocks at which neighbours are merged.
const BLOCKS_MAX: usize = 4_096;
/// Bounds on the initial size of a block, which is also the size of a read.
const BLOCK_BYTES_MIN: usize = 512;
const BLOCK_BYTES_MAX: usize = 256 << 10;

/// One of the two scans of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scan {
    Tail,
    Refill,
}

/// A summary of pending records that are not in the window. It may include some that were replaced.
#[derive(Clone, Copy, Debug)]
struct Omitted {
    count: u64,
    first_position: Position,
    first_offset: Offset,
}

impl Omitted {
    const NONE: Self = Self { count: 0, first_position: Position::MAX, first_offset: Offset::MAX };

    fn one(position: Position) -> Self {
        Self { count: 1, first_position: position, first_offset: position.offset }
    }

    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first_position = self.first_position.min(other.first_position);
        self.first_offset = self.first_offset.min(other.first_offset);
    }
}

/// The offsets from `first` to the next block.
#[derive(Clone, Copy, Debug)]
struct Block {
    first: Offset,
    omitted: Omitted,
    /// Whether any of its records, pending or not, may replace an earlier one.
    has_ids: bool,
}

impl Block {
    fn new(first: Offset) -> Self {
        Self { first, omitted: Omitted::NONE, has_ids: false }
    }
}

/// The pending records of a partition.
#[derive(Debug)]
pub(super) struct Index {
    /// The topic's delay, on which the positions depend.
    delay_ms: i64,
    /// The memory of the window in bytes. It may be exceeded by one record.
    budget: usize,
    window: Window,
    /// Never empty. The last one grows with the tail scan.
    blocks: VecDeque<Block>,
    last_block_bytes: usize,
    /// How often the blocks were merged, which doubles their size.
    merges: u32,
    /// The next offset of the tail scan.
    scanned: Offset,
    complete: Position,
    /// The window takes no record from here on. Equals `complete` unless a refill is running.
    limit: Position,
    /// The unread part of the running refill's current block.
    refill: Option<Range<Offset>>,
}

impl Index {
    /// Creates the index of a log whose records below `start` are finished.
    pub(super) fn new(start: Offset, delay_ms: i64) -> Self {
        Self {
            delay_ms,
            budget: usize::MAX,
            window: Window::default(),
            blocks: [Block::new(start)].into(),
            last_block_bytes: 0,
            merges: 0,
            scanned: start,
            complete: Position::MAX,
            limit: Position::MAX,
            refill: None,
        }
    }

    pub(super) fn delay_ms(&self) -> i64 {
        self.delay_ms
    }

    pub(super) fn scanned(&self) -> Offset {
        self.scanned
    }

    /// Returns the position below which the window has every pending record.
    pub(super) fn complete(&self) -> Position {
        self.complete
    }

    pub(super) fn memory(&self) -> usize {
        self.window.memory() + self.blocks.capacity() * size_of::<Block>()
    }

    /// Returns the number of pending records. Those outside the window are counted even if they were replaced.
    pub(super) fn pending(&self) -> u64 {
        self.window.len() as u64 + self.blocks.iter().map(|block| block.omitted.count).sum::<u64>()
    }

    /// Returns whether it is certain that no record is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.window.len() == 0 && self.complete == Position::MAX
    }

    /// Returns the size in which the log should be read.
    pub(super) fn read_bytes(&self) -> usize {
        self.budget.clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX)
    }

    pub(super) fn set_budget(&mut self, bytes: usize) {
        assert!(bytes > 0, "the window holds at least one record");
        self.budget = bytes;
        self.evict();
    }

    /// Iterates over the records that are certain to be the next ones, in the order of delivery.
    pub(super) fn next_records(&self) -> impl Iterator<Item = (Position, &Entry)> {
        self.window.iter().take_while(|(position, _)| *position < self.complete)
    }

    /// Removes and returns the next record, unless it follows `last`.
    pub(super) fn take_until(&mut self, last: Position) -> Option<Entry> {
        assert!(last < self.complete, "no record is skipped");
        let (position, _) = self.window.iter().next().filter(|(position, _)| *position <= last)?;
        Some(self.window.remove(position))
    }

    /// Returns an offset below which no record is pending, and forgets the log before it.
    pub(super) fn trim(&mut self) -> Offset {
        let mut start = self.window.first_offset().unwrap_or(self.scanned);
        if let Some(unread) = &self.refill {
            start = start.min(unread.start);
        }
        let mut blocks = self.blocks.iter().take_while(|block| block.first < start);
        if let Some(block) = blocks.find(|block| block.omitted.count > 0) {
            start = start.min(block.omitted.first_offset);
        }

        while self.blocks.get(1).is_some_and(|second| second.first <= start) {
            self.blocks.pop_front();
        }
        // No refill may read below `start`, since the delivered ranges that end there are forgotten.
        self.blocks[0].first = start;
        start
    }

    /// Returns whether the log has pending records for which the window has room again.
    pub(super) fn is_half_empty(&self) -> bool {
        self.complete < Position::MAX && self.window.memory() <= self.budget / 2
    }

    /// Starts a refill, unless one is running. It raises [`Self::complete`] if the window is below its budget.
    pub(super) fn start_refill(&mut self) {
        if self.refill.is_none() {
            self.limit = Position::MAX;
            self.enter_block(0);
        }
    }

    /// Returns the offsets that the running refill reads next.
    pub(super) fn refill_range(&self) -> Option<Range<Offset>> {
        self.refill.clone()
    }

    /// Continues the refill with the first block from index `from` on that it needs, or ends it.
    fn enter_block(&mut self, from: usize) {
        // Any later record with an id may replace one in the window, whatever its own due time.
        let needs_ids = self.window.has_identities();
        let is_needed = |block: &Block| block.omitted.first_position < self.limit || (needs_ids && block.has_ids);
        let Some(index) = (from..self.blocks.len()).find(|index| is_needed(&self.blocks[*index])) else {
            self.refill = None;
            self.complete = self.limit;
            return;
        };

        // The refill counts the block's records anew, so the tail scan must not add to it.
        if index + 1 == self.blocks.len() {
            self.start_block();
        }
        self.blocks[index].omitted = Omitted::NONE;
        self.refill = Some(self.blocks[index].first..self.blocks[index + 1].first);
    }

    /// Handles the next committed record of a scan.
    ///
    /// # Errors
    /// The record can never be delivered, and is ignored.
    pub(super) fn handle_record(
        &mut self,
        scan: Scan,
        record: &Record<'_>,
        delivered: &Delivered,
    ) -> Result<(), MalformedHeader> {
        let headers = ScheduleHeaders::parse(record.headers)?;
        let position = Position::of(record, &headers, self.delay_ms);

        let identity = headers.id.map(|id| Identity::new(record.key, id));
        if let Some(identity) = &identity {
            self.block_of(position.offset).has_ids = true;
            match self.window.find(identity) {
                Some(other) if other.offset < position.offset => drop(self.window.remove(other)),
                // A refill has found this record again, or one that it replaces.
                Some(_) => return Ok(()),
                None => {}
            }
        }

        if headers.is_cancellation(record) || delivered.contains(record, &headers) {
            return Ok(());
        }

        // The tail scan leaves the records from `complete` on to the refill, which must see all that follow them.
        let limit = match scan {
            Scan::Tail => self.complete,
            Scan::Refill if position < self.complete => return Ok(()),
            Scan::Refill => self.limit,
        };
        if position < limit {
            self.window.insert(position, Entry::new(record, &headers, position.due_ms), identity);
            self.evict();
        } else {
            self.block_of(position.offset).omitted.add(Omitted::one(position));
        }
        Ok(())
    }

    /// Moves a scan to `end`, after it has handled the records before that, which take `bytes`.
    pub(super) fn handle_scanned(&mut self, scan: Scan, end: Offset, bytes: usize) {
        match scan {
            Scan::Tail => {
                assert!(end > self.scanned, "a scan advances");
                self.scanned = end;
                self.last_block_bytes += bytes;
                if self.last_block_bytes >= self.read_bytes() << self.merges {
                    self.start_block();
                }
                if self.blocks.len() > BLOCKS_MAX && self.refill.is_none() {
                    self.merge_blocks();
                }
            }
            Scan::Refill => {
                let unread = self.refill.as_mut().expect("a refill is running");
                assert!(unread.start < end && end <= unread.end, "a refill advances within its block");
                unread.start = end;
                if unread.is_empty() {
                    self.enter_block(self.blocks.partition_point(|block| block.first < end));
                }
            }
        }
    }

    /// Leaves the last records of the window to the log, while the others fill the budget.
    fn evict(&mut self) {
        while self.window.memory() > self.budget {
            let (position, entry) = self.window.iter().next_back().expect("the window uses memory");
            if self.window.memory() - entry.memory() < self.budget {
                break;
            }

            self.window.remove(position);
            self.block_of(position.offset).omitted.add(Omitted::one(position));
            self.limit = position;
            self.complete = self.complete.min(position);
        }
    }

    fn block_of(&mut self, offset: Offset) -> &mut Block {
        let last = self.blocks.len() - 1;
        let is_in_last = self.blocks[last].first <= offset;
        let index = if is_in_last { last } else { self.blocks.partition_point(|block| block.first <= offset) - 1 };
        &mut self.blocks[index]
    }

    fn start_block(&mut self) {
        self.blocks.push_back(Block::new(self.scanned));
        self.last_block_bytes = 0;
    }

    fn merge_blocks(&mut self) {
        let mut unmerged = core::mem::take(&mut self.blocks);
        while let Some(mut block) = unmerged.pop_front() {
            if let Some(next) = unmerged.pop_front() {
                block.omitted.add(next.omitted);
                block.has_ids |= next.has_ids;
            }
            self.blocks.push_back(block);
        }
        self.merges += 1;
    }
}

#[cfg(test)]
mod tests;
