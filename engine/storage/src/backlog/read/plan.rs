//! Chooses the batches of a round, and merges them into reads.
//!
//! Batches are taken in the journal's order, in a fetch until one exceeds a limit. The logs of one reader thus advance together,
//! whatever their rates, and the reader passes through the journal only once. A round may have 100,000 batches, so this
//! takes several steps, between which the shard serves its producers.

use alloc::collections::{BTreeMap, BinaryHeap, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{Location, MergedRead, Mode, Progress, Wanted, push_merged};
use crate::journal::extent::Content;

/// A step handles about this many extents.
const STEP_EXTENTS: usize = 1024;

/// The extents that one request may get, in log order.
#[derive(Debug)]
struct Candidates {
    extents: Vec<Wanted>,
    /// For each extent, the oldest location from there on. A carried batch lies after its successors.
    ages: Vec<Location>,
    /// The number of chosen extents.
    chosen: usize,
}

impl Candidates {
    fn new(extents: Vec<Wanted>) -> Self {
        let mut ages: Vec<_> = extents.iter().map(Wanted::location).collect();
        for index in (1..ages.len()).rev() {
            ages[index - 1] = ages[index - 1].min(ages[index]);
        }
        Self { extents, ages, chosen: 0 }
    }

    /// Returns the extents of the first batch that is not chosen.
    fn next_batch(&self) -> &[Wanted] {
        let rest = &self.extents[self.chosen..];
        let fragments = rest.iter().take_while(|it| it.extent.content == Content::Fragment).count();
        &rest[..rest.len().min(fragments + 1)]
    }
}

/// The choice of a round's batches, in progress.
#[derive(Debug)]
pub(super) struct Plan {
    mode: Mode,
    block: u64,
    /// Indexed by request.
    candidates: Vec<Candidates>,
    /// The age of each request's next batch.
    next: BinaryHeap<Reverse<(Location, usize)>>,
    /// The size of the chosen batches, the length of their stretch, and the end of the last one in its file.
    bytes: u64,
    len: u64,
    previous_end: u64,
    /// Chosen extents that lie beyond their age, by location and request. They join the reads when their place is reached.
    later: BTreeMap<(Location, usize), Wanted>,
    reads: VecDeque<MergedRead>,
}

impl Plan {
    pub(super) fn new(mode: Mode, block: u64) -> Self {
        Self {
            mode,
            block,
            candidates: Vec::new(),
            next: BinaryHeap::new(),
            bytes: 0,
            len: 0,
            previous_end: 0,
            later: BTreeMap::new(),
            reads: VecDeque::new(),
        }
    }

    /// Takes one step. Returns whether the plan is complete.
    pub(super) fn advance(&mut self, requests: &mut [Progress]) -> bool {
        let mut extents = 0;
        while extents < STEP_EXTENTS {
            extents += 1;
            if let Some(progress) = requests.get_mut(self.candidates.len()) {
                extents += self.add_request(progress);
            } else if let Some(Reverse((age, index))) = self.next.pop() {
                if self.admit(index, requests[index].request.range.end) {
                    self.choose(age, index);
                }
            } else {
                return true;
            }
        }
        false
    }

    /// Sets the length of each result, and returns the reads.
    pub(super) fn finish(mut self, requests: &mut [Progress]) -> VecDeque<MergedRead> {
        for wanted in core::mem::take(&mut self.later).into_values() {
            self.push(wanted);
        }

        for (progress, Candidates { extents, chosen, .. }) in requests.iter_mut().zip(self.candidates) {
            let range = &progress.request.range;
            let start = range.start - range.start % self.block;
            let end = match (self.mode, extents[..chosen].last()) {
                (Mode::Copy, _) => range.end.next_multiple_of(self.block),
                (Mode::Fetch(_), Some(last)) => last.at + u64::from(last.extent.len),
                // If the list is lost, zeros make the caller find an invalid batch, as in a corrupt segment.
                (Mode::Fetch(_), None) if extents.is_empty() && !progress.is_intact => range.start + self.block,
                (Mode::Fetch(_), None) => continue,
            };
            progress.len = Some((end - start) as usize);
        }
        self.reads
    }

    /// Returns whether the request with this index gets a batch, whatever its size and place.
    fn needs_batch(&self, index: usize) -> bool {
        index == 0 && matches!(self.mode, Mode::Fetch(stretch) if stretch.min_one_batch)
    }

    /// Adds the next request, and returns the number of its extents.
    fn add_request(&mut self, progress: &mut Progress) -> usize {
        let index = self.candidates.len();
        self.candidates.push(Candidates::new(progress.extents(index, self.mode)));

        let ages = &self.candidates[index].ages;
        if let Some(&age) = ages.first() {
            self.next.push(Reverse((if self.needs_batch(index) { Location::default() } else { age }, index)));
        }
        ages.len()
    }

    /// Counts the next batch of a request whose range ends at `range_end`, and returns true, if it is within the limits.
    fn admit(&mut self, index: usize, range_end: u64) -> bool {
        let Mode::Fetch(stretch) = self.mode else { return true };
        let candidates = &self.candidates[index];
        let batch = candidates.next_batch();
        let size: u64 = batch.iter().map(|it| u64::from(it.extent.len)).sum();

        let fits = self.bytes + size <= stretch.bytes_max && batch[0].at + size <= range_end;
        if self.len >= stretch.len_max || (!fits && candidates.chosen > 0) {
            self.next.clear();
            return false;
        }
        // A log that cannot advance at all must not stop the others.
        if !fits && !self.needs_batch(index) {
            return false;
        }

        self.bytes += size;
        self.len += size;

        // A carried batch lies outside the stretch. If the way there and back counted, a few of them would end it.
        if batch[0].location() == candidates.ages[candidates.chosen] {
            self.len += stretch.gap(self.previous_end, batch[0].extent);
            self.previous_end = batch[0].extent.end();
        }
        true
    }

    /// Chooses the next batch of a request. No other candidate lies before `age`.
    fn choose(&mut self, age: Location, index: usize) {
        while let Some(entry) = self.later.first_entry().filter(|entry| entry.key().0 <= age) {
            let wanted = entry.remove();
            self.push(wanted);
        }

        let candidates = &mut self.candidates[index];
        let batch = candidates.chosen..candidates.chosen + candidates.next_batch().len();
        candidates.chosen = batch.end;
        if let Some(&next_age) = candidates.ages.get(batch.end) {
            self.next.push(Reverse((next_age, index)));
        }

        for at in batch {
            let wanted = self.candidates[index].extents[at];
            if wanted.location() == age {
                self.push(wanted);
            } else {
                self.later.insert((wanted.location(), index), wanted);
            }
        }
    }

    fn push(&mut self, wanted: Wanted) {
        push_merged(&mut self.reads, wanted, self.mode, self.block);
    }
}
