//! Keeps the backlog of a stuck or slow key out of the index, the window and the stored state.
//!
//! A *deferred* key keeps only its first runs. Its later records are archived in the window, where they join their finished
//! neighbours, and only the offset of the first one is stored. When the key runs short, a *rescan* reads the log from that
//! offset and makes the next of its records available again.
//!
//! Invariants:
//! - The indexed records of a deferred key are below its offset, so their order is that of the log.
//! - A rescan moves a key's offset only over records that it has read.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use corelog_base::io::Action;
use corelog_base::limits;
use corelog_base::types::Offset;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;

use super::{KeyIndex, OrderKey, Rest, SCAN_BYTES_MAX, ScanLimits, runs_of};
use crate::share::chunk::Chunk;
use crate::share::window::Window;

/// A deferred key with fewer runs needs a rescan.
const RUNS_MIN: usize = 2;
/// This many deferred keys fill half of an index.
const STUCK_KEYS: usize = 100;
/// The runs that a rescan finds for a key, at most. Each rescan rewrites the whole stored state.
const RESCAN_RUNS_MAX: usize = 500;
/// The spans up to which a rescan may grow the window. A new leader has spans that it has not indexed yet.
const SPANS_MAX: usize = limits::SHARE_STATE_BATCHES_MAX / 6 * 5;

/// Returns whether the record at `offset` belongs to the backlog of a deferred key.
pub(super) fn is_deferred(window: &Window, key: OrderKey, offset: Offset) -> bool {
    let OrderKey::Checksum(checksum) = key else { return false };
    window.deferred().get(&checksum).is_some_and(|from| offset >= *from)
}

/// Returns the number of runs that a key keeps when it is deferred.
fn kept_runs(limits: &ScanLimits) -> usize {
    (limits.runs_max / 2 / STUCK_KEYS).max(RUNS_MIN)
}

impl KeyIndex {
    fn count_runs(&self, checksum: u32) -> usize {
        self.runs.range(runs_of(OrderKey::Checksum(checksum))).count()
    }

    /// Returns the keys that have more runs than a deferred one keeps, as far as they may be deferred.
    pub(super) fn keys_to_defer(&self, window: &Window, limits: &ScanLimits) -> Vec<u32> {
        let mut keys = Vec::new();
        for key in self.heads.values() {
            if let OrderKey::Checksum(checksum) = *key
                && let runs = self.count_runs(checksum)
                && runs > kept_runs(limits)
            {
                keys.push((Reverse(runs), checksum));
            }
        }
        keys.sort_unstable();

        let deferred = window.deferred();
        let free = if limits.may_defer { limits::SHARE_DEFERRED_KEYS_MAX.saturating_sub(deferred.len()) } else { 0 };
        let (mut known, new): (Vec<_>, Vec<_>) =
            keys.into_iter().map(|(_, checksum)| checksum).partition(|checksum| deferred.contains_key(checksum));
        known.extend(new.into_iter().take(free));
        known
    }

    /// Makes room in the index by deferring the keys with many runs.
    pub(in crate::share) fn defer(&mut self, window: &mut Window, limits: &ScanLimits) {
        let mut dropped = Vec::new();
        for checksum in self.keys_to_defer(window, limits) {
            let key = OrderKey::Checksum(checksum);
            let (&first_dropped, &from) =
                self.runs.range(runs_of(key)).nth(kept_runs(limits)).expect("the key has more runs than it keeps");
            window.defer(checksum, from);

            let runs = self.runs.extract_if(first_dropped..(key, Offset::MAX), |_, _| true);
            dropped.extend(runs.map(|((_, end), first)| (first, end)));
        }

        dropped.sort_unstable();
        for (first, end) in dropped {
            window.skip_unnormalized(first, end);
        }
        window.normalize();
    }

    /// Returns the lowest offset of a deferred key that needs more records.
    pub(super) fn rescan_from(&self, window: &Window, limits: &ScanLimits) -> Option<Offset> {
        if window.span_count() >= SPANS_MAX {
            return None;
        }
        let end = self.scanned_end.min(limits.readable_end);
        let is_short = |checksum| self.runs.range(runs_of(OrderKey::Checksum(checksum))).nth(RUNS_MIN - 1).is_none();
        let short = window.deferred().iter().filter(|(checksum, from)| **from < end && is_short(**checksum));
        short.map(|(_, from)| *from).min()
    }

    /// Indexes deferred records of `chunk`, starting at the offset of [`super::IndexTask::Rescan`]. The read serves every
    /// key that is deferred from an offset within it.
    pub(in crate::share) fn rescan(
        &mut self,
        window: &mut Window,
        chunk: &Chunk,
        from: Offset,
        limits: &ScanLimits,
        actions: &mut Vec<Action>,
    ) {
        assert!(chunk.offsets.contains(&from), "the rescan has no hole");
        let mut end = chunk.offsets.end.min(self.scanned_end).min(limits.readable_end);

        // The runs that each key may still get, and those that all keys together may get.
        let share = (limits.runs_max / 2 / window.deferred().len()).clamp(kept_runs(limits), RESCAN_RUNS_MAX);
        let within = window.deferred().iter().filter(|(_, offset)| (from..end).contains(offset));
        let mut rooms: BTreeMap<u32, usize> =
            within.map(|(checksum, _)| (*checksum, share.saturating_sub(self.count_runs(*checksum)))).collect();
        let runs_max = limits.runs_max.min(self.runs.len() + (SPANS_MAX - window.span_count()).div_ceil(2));

        let mut found: Vec<Range<Offset>> = Vec::new();
        let mut scanned_bytes = 0;
        for batch in chunk.batches_from(from).iter().filter(|batch| batch.is_deliverable) {
            if batch.first >= end || scanned_bytes >= SCAN_BYTES_MAX || rooms.is_empty() {
                end = end.min(batch.first);
                break;
            }

            // The topic's limit may have been higher at the scan. That deferred no record which it could not decode.
            let bytes_max = DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
            let first = from.max(batch.first);
            let Some(keys) = self.decoder.decode(&chunk.contiguous(batch), first, bytes_max, actions) else {
                end = end.min(first);
                break;
            };
            if let Rest::From(next) = keys.rest {
                end = end.min(next);
            }

            for (offset, key) in keys.records {
                if offset >= end || self.runs.len() >= runs_max {
                    end = end.min(offset);
                    break;
                }
                if !is_deferred(window, key, offset) {
                    continue;
                }
                let OrderKey::Checksum(checksum) = key else { continue };
                let Some(room) = rooms.get_mut(&checksum) else { continue };
                if *room == 0 {
                    rooms.remove(&checksum);
                    window.defer(checksum, offset);
                    continue;
                }

                let runs = self.runs.len();
                self.insert(key, offset);
                *room -= self.runs.len() - runs;
                match found.last_mut() {
                    Some(last) if last.end == offset => last.end = offset + 1,
                    _ => found.push(offset..offset + 1),
                }
            }
            scanned_bytes += keys.bytes;
        }

        for offsets in found {
            window.reopen(offsets);
        }
        for checksum in rooms.into_keys() {
            window.defer(checksum, end.max(window.deferred()[&checksum]));
        }
        window.normalize();
    }
}
