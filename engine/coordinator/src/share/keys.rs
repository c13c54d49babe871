//! The keys of a share partition's unfinished records, for `corelog.share.ordered=key`.
//!
//! The *head* of a key is its first unfinished record. Only heads are acquired, and a record without a key is its own
//! head. The index is not stored: a new leader builds it again from the window and the log.
//!
//! If a few keys fill the index, their backlogs are [deferred](deferral), so that the scan can reach the other keys.
//!
//! Invariants:
//! - Every unfinished offset below `scanned_end` is in exactly one run, unless it is deferred.
//! - Keys are compared by checksum. A collision orders two keys together, which costs only parallelism.
//! - The number of runs is limited, which also limits the spans of the window and the size of the stored state.

mod decoder;
mod deferral;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::io::Action;
use corelog_base::limits;
use corelog_base::types::Offset;

use self::decoder::{KeyDecoder, Rest};
use super::ShareMember;
use super::chunk::{Batch, Chunk};
use super::window::{Run, Window};

/// The bytes of records after which a scan lets other requests run.
const SCAN_BYTES_MAX: usize = 1 << 20;
/// The runs that an index may have for each record that may be locked.
const RUNS_PER_LOCK: usize = 5;

/// The records that must be processed one after another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrderKey {
    /// Those whose key has this checksum.
    Checksum(u32),
    /// Only the one at this offset.
    Unordered(Offset),
}

/// The limits of one scan.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScanLimits {
    pub(super) readable_end: Offset,
    /// The number of runs that the index may have.
    pub(super) runs_max: usize,
    /// `share.partition.max.record.locks`. Further keys are of no use while this many heads are available or locked.
    pub(super) locks_max: i64,
    pub(super) decompressed_bytes_max: usize,
    /// False while a group that is no longer ordered by key finishes its deferred records.
    pub(super) may_defer: bool,
}

/// The work that gives an index more heads.
#[derive(Clone, Copy, Debug)]
pub(super) enum IndexTask {
    /// [`KeyIndex::scan`] from this offset.
    Scan(Offset),
    /// [`KeyIndex::rescan`] from this offset.
    Rescan(Offset),
    /// [`KeyIndex::defer`].
    Defer,
}

/// The numbers of heads by state. The others wait for a back-off or the dead-letter topic.
#[derive(Clone, Copy, Debug, Default)]
struct HeadCounts {
    available: i64,
    locked: i64,
}

/// The unfinished records of one share partition, by key.
#[derive(Debug)]
pub(super) struct KeyIndex {
    /// *Runs* of consecutive offsets with one key: the first offset, by key and end offset.
    runs: BTreeMap<(OrderKey, Offset), Offset>,
    /// The first offset of the first run of each key.
    heads: BTreeMap<Offset, OrderKey>,
    scanned_end: Offset,
    /// The end of the last batch whose keys are unknown. Each of its records is in flight alone.
    undecodable_end: Offset,
    /// The version of the window that the heads reflect.
    version: u64,
    decoder: KeyDecoder,
}

impl Default for KeyIndex {
    fn default() -> Self {
        Self {
            runs: BTreeMap::new(),
            heads: BTreeMap::new(),
            scanned_end: Offset(0),
            undecodable_end: Offset::MIN,
            version: 0,
            decoder: KeyDecoder::default(),
        }
    }
}

impl KeyIndex {
    /// Returns whether a scan waits for the worker thread, as of the last [`Self::poll_decoder`].
    pub(super) fn is_decoding(&self) -> bool {
        self.decoder.job.as_ref().is_some_and(|(_, job)| !job.is_finished())
    }

    pub(super) fn poll_decoder(&mut self) {
        if let Some((_, job)) = &mut self.decoder.job {
            job.poll();
        }
    }

    pub(super) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// Returns the number of scanned records that wait for an earlier one with their key.
    pub(super) fn blocked_records(&self) -> i64 {
        self.runs.iter().map(|((_, end), first)| *end - *first).sum::<i64>() - self.heads.len() as i64
    }

    /// Replaces each finished head with the next unfinished record of its key.
    pub(super) fn update(&mut self, window: &Window) {
        if !self.awaits_undecodable(window) {
            self.scanned_end = window.next_unfinished(self.scanned_end);
        }
        if self.version == window.version() {
            return;
        }
        self.version = window.version();

        let finished: Vec<_> = self.heads.extract_if(.., |offset, _| window.is_finished(*offset)).collect();
        for (_, key) in finished {
            while let Some((&(_, end), first)) = self.runs.range_mut(runs_of(key)).next() {
                *first = window.next_unfinished(*first);
                if *first < end {
                    self.heads.insert(*first, key);
                    break;
                }
                self.runs.remove(&(key, end));
            }
        }
    }

    /// Returns the lowest available head in `offsets`.
    pub(super) fn next_run(&self, window: &Window, offsets: Range<Offset>, delivery_limit: i16) -> Option<Run> {
        let mut heads = self.heads.range(offsets.start..).take_while(|(offset, _)| **offset < offsets.end);
        heads.find_map(|(offset, _)| window.single_run(*offset, delivery_limit))
    }

    /// Returns whether fewer than `locks_max` heads are locked.
    pub(super) fn may_lock(&self, window: &Window, locks_max: i64) -> bool {
        (self.heads.len() as i64) < locks_max || self.count_heads(window).locked < locks_max
    }

    /// Returns the number of heads that one request of `member` may acquire, while `waiters` others wait for records.
    ///
    /// A member processes its records one by one, so a few large fetches would lock all keys and leave the other members
    /// idle. With several members, about half of the heads stay available for the next one that fetches.
    pub(super) fn quota(&self, window: &Window, member: &ShareMember, waiters: usize, locks_max: i64) -> i64 {
        let holders = self.heads.keys().filter_map(|offset| window.holder(*offset));
        let others: BTreeSet<&str> = holders.filter(|it| !it.is_same_member(member)).map(|it| &*it.member).collect();
        let parts = 1 + 2 * (others.len() + waiters) as i64;

        let HeadCounts { available, locked } = self.count_heads(window);
        let usable = (available + locked).min(locks_max);
        (usable / parts).max(1).min(locks_max - locked)
    }

    fn count_heads(&self, window: &Window) -> HeadCounts {
        let mut counts = HeadCounts::default();
        for offset in self.heads.keys() {
            counts.available += i64::from(window.is_available(*offset));
            counts.locked += i64::from(window.holder(*offset).is_some());
        }
        counts
    }

    /// Returns whether the scan is in a batch with unknown keys, and waits for all earlier records.
    fn awaits_undecodable(&self, window: &Window) -> bool {
        self.scanned_end <= self.undecodable_end && window.start() < self.scanned_end
    }

    /// Returns the next task, if more heads are needed and can be found.
    pub(super) fn next_task(&self, window: &Window, limits: &ScanLimits) -> Option<IndexTask> {
        let rescan_from = self.rescan_from(window, limits);
        let scan_from = window.next_unfinished(self.scanned_end);
        if rescan_from.is_none() && (scan_from >= limits.readable_end || self.awaits_undecodable(window)) {
            return None;
        }

        // Without the margin, a full index would decode the same batch again for every finished record.
        if self.runs.len() > limits.runs_max - limits.runs_max / 10 {
            let is_starved = !self.heads.keys().any(|offset| window.is_available(*offset));
            return (is_starved && !self.keys_to_defer(window, limits).is_empty()).then_some(IndexTask::Defer);
        }
        if let Some(from) = rescan_from {
            return Some(IndexTask::Rescan(from));
        }

        let HeadCounts { available, locked } = self.count_heads(window);
        (available + locked < limits.locks_max).then_some(IndexTask::Scan(scan_from))
    }

    /// Indexes records of `chunk`, which includes the offset of [`IndexTask::Scan`]. Offsets without deliverable records
    /// are archived.
    pub(super) fn scan(&mut self, window: &mut Window, chunk: &Chunk, limits: &ScanLimits, actions: &mut Vec<Action>) {
        self.scanned_end = window.next_unfinished(self.scanned_end);
        assert!(chunk.offsets.contains(&self.scanned_end), "the scan has no hole");

        let batches = chunk.batches_from(self.scanned_end);
        if batches.is_empty() {
            self.skip_to(window, chunk.offsets.end);
        }

        let heads_max = self.heads.len() + limits.locks_max as usize;
        let mut scanned_bytes = 0;
        for batch in batches {
            self.skip_to(window, batch.first);
            if !batch.is_deliverable {
                self.skip_to(window, batch.end);
            } else if window.next_unfinished(self.scanned_end) >= batch.end {
                self.scanned_end = batch.end;
            } else {
                scanned_bytes += self.scan_batch(window, chunk, batch, limits, actions);
            }

            let is_interrupted = self.scanned_end < batch.end || self.scanned_end <= self.undecodable_end;
            if is_interrupted || scanned_bytes >= SCAN_BYTES_MAX || self.heads.len() >= heads_max {
                break;
            }
        }
        window.normalize();
    }

    /// Indexes the records of `batch` until the index is full. Returns the bytes that were decoded.
    fn scan_batch(
        &mut self,
        window: &mut Window,
        chunk: &Chunk,
        batch: &Batch,
        limits: &ScanLimits,
        actions: &mut Vec<Action>,
    ) -> usize {
        if batch.end > self.undecodable_end {
            let bytes = chunk.contiguous(batch);
            let Some(keys) = self.decoder.decode(&bytes, self.scanned_end, limits.decompressed_bytes_max, actions)
            else {
                return 0;
            };
            for (offset, key) in keys.records {
                if self.runs.len() >= limits.runs_max {
                    return keys.bytes;
                }

                // Offsets that compaction removed are passed together with the next record.
                self.skip_to(window, offset);
                if deferral::is_deferred(window, key, offset) {
                    window.skip_unnormalized(offset, offset + 1);
                    self.scanned_end = offset + 1;
                } else {
                    self.push(window, key);
                }
            }
            match keys.rest {
                Rest::Empty => {
                    self.skip_to(window, batch.end);
                    return keys.bytes;
                }
                Rest::From(_) => return keys.bytes,
                Rest::Undecodable => self.undecodable_end = batch.end,
            }
        }

        // The record may have any key, so all earlier ones must be finished, and later ones wait for it.
        if window.next_unfinished(window.start()).min(window.deferred_from()) >= self.scanned_end {
            self.push(window, OrderKey::Unordered(self.scanned_end));
        }
        0
    }

    /// Passes the offsets below `end`, which have no record to deliver.
    fn skip_to(&mut self, window: &mut Window, end: Offset) {
        if end <= self.scanned_end {
            return;
        }
        window.skip_unnormalized(self.scanned_end, end);

        // Offsets that are still locked or dead-lettered need a head, in case that they become available again.
        loop {
            self.scanned_end = window.next_unfinished(self.scanned_end).min(end);
            if self.scanned_end == end {
                break;
            }
            self.push(window, OrderKey::Unordered(self.scanned_end));
        }
    }

    /// Passes the record at `scanned_end`, and adds it unless it is finished.
    fn push(&mut self, window: &Window, key: OrderKey) {
        let offset = self.scanned_end;
        self.scanned_end = offset + 1;
        if !window.is_finished(offset) {
            self.insert(key, offset);
        }
    }

    /// Adds a record that follows all indexed ones with its key.
    fn insert(&mut self, key: OrderKey, offset: Offset) {
        if self.runs.range(runs_of(key)).next().is_none() {
            self.heads.insert(offset, key);
        }
        let first = self.runs.remove(&(key, offset)).unwrap_or(offset);
        self.runs.insert((key, offset + 1), first);
    }
}

/// Returns the number of runs that an index with `run_count` may have, if its shard has memory for `free_runs` more.
pub(super) fn runs_max(run_count: usize, free_runs: usize, locks_max: i64) -> usize {
    (run_count + free_runs)
        .min(locks_max as usize * RUNS_PER_LOCK)
        .clamp(limits::SHARE_KEY_RUNS_MIN, limits::SHARE_KEY_RUNS_MAX)
}

fn runs_of(key: OrderKey) -> Range<(OrderKey, Offset)> {
    (key, Offset::MIN)..(key, Offset::MAX)
}
