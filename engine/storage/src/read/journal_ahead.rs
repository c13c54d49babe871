//! Read-ahead of the journal into the page cache, where its readers together need most of it.
//!
//! The journal is divided into *regions* of 32 cells. Skipping a cell saves about as much as another operation costs, so a
//! region is *dense*, and cheapest to read whole, once reads have touched most of its cells. They may be of different readers,
//! such as the consumers of a group. After a run of dense regions, about as many more are read ahead.
//!
//! The last regions also stay in memory. Otherwise the kernel would copy nearly all of a region for each consumer of a group.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;

use bytes::Bytes;
use corelog_base::io::{FileId, IoResult, OpId, OpenMode, Step, StorageTask};
use corelog_base::types::{Instant, Micros};

use crate::backlog::read::{MergedRead, REGION_BYTES};
use crate::journal::{Journal, JournalId};
use crate::submit::Io;

const REGION_CELLS: u64 = u32::BITS as u64;
const CELL_BYTES: u64 = REGION_BYTES / REGION_CELLS;
/// Randomly placed batches touch this many cells if they are one cell apart on average.
const DENSE_CELLS: u32 = 20;
/// Regions in flight. Twice as many may be while readers wait for them.
const IN_FLIGHT_MAX: usize = 2;
/// A region is forgotten after this long, since its pages may be evicted. All are if there are too many.
const LIFETIME: Micros = Micros::from_secs(10);
const REGIONS_MAX: usize = 16 << 10;

#[derive(Debug, Default)]
struct Region {
    /// A bit for each cell that a read has touched.
    cells: u32,
    /// Whether it was ever queued.
    is_requested: bool,
    expires_at: Instant,
}

impl Region {
    fn is_dense(&self) -> bool {
        self.cells.count_ones() >= DENSE_CELLS
    }

    fn is_unused(&self) -> bool {
        self.is_requested && self.cells == 0
    }
}

/// A journal and one of its regions, which are numbered consecutively across its files.
type RegionId = (JournalId, u64);

/// The regions that a shard has read recently.
#[derive(Debug, Default)]
pub(super) struct JournalReadAhead {
    regions: BTreeMap<RegionId, Region>,
    /// The last regions that became dense. Earlier ones are forgotten, so that readers far behind get their own read-ahead.
    dense: VecDeque<RegionId>,
    queued: VecDeque<RegionId>,
    in_flight: BTreeMap<OpId, (RegionId, FileId)>,
    /// The bytes of the regions that were read last, oldest first. Like cached pages, they may be stale.
    buffers: VecDeque<(RegionId, Bytes)>,
    /// The most regions ahead of one run.
    window: u64,
    /// The requested regions that no reader has reached.
    unused: usize,
    /// The regions that the page cache is assumed to hold, of both the dense and the unused ones.
    cached_max: usize,
}

fn regions_per_file(journal: &Journal) -> u64 {
    journal.geometry().file_len.div_ceil(REGION_BYTES)
}

impl JournalReadAhead {
    /// Reads up to `window_bytes` ahead of each reader, and `total_bytes` ahead of all.
    pub(super) fn new(window_bytes: u64, total_bytes: usize) -> Self {
        Self { window: window_bytes / REGION_BYTES, cached_max: total_bytes / REGION_BYTES as usize, ..Self::default() }
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.queued.is_empty() && self.in_flight.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        (self.in_flight.len() + self.buffers.len()) * REGION_BYTES as usize
    }

    /// Returns the bytes of `read`, if they are in memory.
    pub(super) fn find(&self, read: &MergedRead, journal: &Journal) -> Option<Bytes> {
        let number = (read.file.0, read.file.1 * regions_per_file(journal) + read.range.start / REGION_BYTES);
        let (_, buffer) = self.buffers.iter().find(|(region, _)| *region == number)?;

        let start = (read.range.start % REGION_BYTES) as usize;
        let end = start + read.len() as usize;
        (end <= buffer.len()).then(|| buffer.slice(start..end))
    }

    /// Records a read that is about to start.
    pub(super) fn handle_read(&mut self, now: Instant, read: &MergedRead, journal: &Journal, io: &mut Io<'_>) {
        if self.regions.len() >= REGIONS_MAX {
            self.expire(Instant::MAX);
        }

        for cell in read.range.start / CELL_BYTES..read.range.end.div_ceil(CELL_BYTES) {
            let number = (read.file.0, read.file.1 * regions_per_file(journal) + cell / REGION_CELLS);
            let region = self.regions.entry(number).or_default();
            let was_dense = region.is_dense();
            self.unused -= usize::from(region.is_unused());
            region.cells |= 1 << (cell % REGION_CELLS);
            if !was_dense {
                region.expires_at = now + LIFETIME;
            }
            if region.is_dense() && !was_dense {
                self.handle_dense(now, number, read.len() < CELL_BYTES);
            }

            // Otherwise the reader would get the region in many small operations.
            if self.in_flight.len() < 2 * IN_FLIGHT_MAX
                && let Some(at) = self.queued.iter().position(|queued| *queued == number)
            {
                self.queued.remove(at);
                self.start(number, journal, io);
            }
        }
    }

    /// Queues the regions after the run that ends with region `last`, and that one too if it `has_small_reads`.
    fn handle_dense(&mut self, now: Instant, (id, last): RegionId, has_small_reads: bool) {
        if self.dense.len() > self.cached_max
            && let Some(oldest) = self.dense.pop_front().and_then(|number| self.regions.remove(&number))
        {
            self.unused -= usize::from(oldest.is_unused());
        }
        self.dense.push_back((id, last));

        let is_dense = |number: &u64| self.regions.get(&(id, *number)).is_some_and(Region::is_dense);
        let run = (last.saturating_sub(self.window)..last).rev().take_while(is_dense).count() as u64;

        let first = if has_small_reads { last } else { last + 1 };
        for number in (first..=last + run).map(|number| (id, number)) {
            let region = self.regions.entry(number).or_default();
            if !region.is_requested && self.unused.max(self.queued.len()) < self.cached_max {
                region.is_requested = true;
                region.expires_at = now + LIFETIME;
                self.unused += usize::from(region.is_unused());
                self.queued.push_back(number);
            }
        }
    }

    pub(super) fn poll(&mut self, journal: &Journal, io: &mut Io<'_>) {
        while self.in_flight.len() < IN_FLIGHT_MAX
            && let Some(number) = self.queued.pop_front()
        {
            self.start(number, journal, io);
        }
    }

    fn start(&mut self, (id, number): RegionId, journal: &Journal, io: &mut Io<'_>) {
        let ordinal = number / regions_per_file(journal);
        if journal.is_file_complete((id, ordinal))
            && let Some(path) = journal.path_of((id, ordinal))
        {
            let file = io.ids.file();
            let offset = number % regions_per_file(journal) * REGION_BYTES;
            let open = Step::Open { file, path, mode: OpenMode::READ_BUFFERED };
            let read = Step::Read { file, offset, len: REGION_BYTES as usize };
            let op = io.submit(StorageTask::Read, vec![open, read, Step::Close { file }]);
            self.in_flight.insert(op, ((id, number), file));
        }
    }

    pub(super) fn owns(&self, op: OpId) -> bool {
        self.in_flight.contains_key(&op)
    }

    pub(super) fn handle_completion(&mut self, op: OpId, result: IoResult, io: &mut Io<'_>) {
        let (number, file) = self.in_flight.remove(&op).expect("the region is in flight");
        match result {
            Ok(mut reads) => self.buffers.push_back((number, reads.pop().unwrap_or_default())),
            // The error is left to the reader that needs those bytes.
            Err(_) => io.close([file]),
        }

        // One window is ahead of a group, and its members are spread over up to two more.
        if self.buffers.len() > (3 * self.window as usize).min(self.cached_max / 2) {
            self.buffers.pop_front();
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.regions.retain(|_, region| now < region.expires_at);
        self.buffers.retain(|(number, _)| self.regions.contains_key(number));
        self.unused = self.regions.values().filter(|region| region.is_unused()).count();
    }
}
