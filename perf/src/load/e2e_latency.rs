//! End-to-end latency tracking by offset, which needs no timestamp in the record.
//!
//! Each batch is matched once per consumer, whether its acknowledgement or its arrival comes first. Batches from other
//! producers never match and are eventually evicted.

use std::collections::BTreeMap;

use super::schedule::Due;

/// Limit on batches that have arrived but are not acknowledged; they may be from other producers.
const EARLY_ARRIVALS_MAX: usize = 100_000;

/// Matches acknowledgements with arrivals in one partition.
#[derive(Debug, Default)]
pub struct LatencyTracker {
    readers: usize,
    /// By base offset: due times and number of consumers still to receive the batch. Never evicted, as that would drop
    /// the highest latencies.
    acknowledged: BTreeMap<i64, (Due, usize)>,
    /// By base offset: arrival times that preceded the acknowledgement.
    early_arrivals: BTreeMap<i64, Vec<u64>>,
}

impl LatencyTracker {
    /// Registers a consumer.
    pub fn add_reader(&mut self) {
        self.readers += 1;
    }

    /// Number of registered consumers.
    pub fn readers(&self) -> usize {
        self.readers
    }

    /// Records an acknowledgement and returns the times of any earlier arrivals.
    pub fn acknowledged(&mut self, base_offset: i64, due: Due) -> Vec<u64> {
        let early_arrivals = self.early_arrivals.remove(&base_offset).unwrap_or_default();
        if early_arrivals.len() < self.readers {
            self.acknowledged.insert(base_offset, (due, self.readers - early_arrivals.len()));
        }
        early_arrivals
    }

    /// Records an arrival and returns the batch's due times if it is already acknowledged.
    pub fn arrived(&mut self, base_offset: i64, now: u64) -> Option<Due> {
        if let Some((due, readers)) = self.acknowledged.get_mut(&base_offset) {
            let due = *due;
            *readers -= 1;
            if *readers == 0 {
                self.acknowledged.remove(&base_offset);
            }
            return Some(due);
        }

        match self.early_arrivals.get_mut(&base_offset) {
            Some(early_arrivals) => early_arrivals.push(now),
            None => {
                self.early_arrivals.insert(base_offset, vec![now]);
                if self.early_arrivals.len() > EARLY_ARRIVALS_MAX {
                    self.early_arrivals.pop_first();
                }
            }
        }
        None
    }

    /// Whether all acknowledged batches have reached all consumers.
    pub fn have_arrived(&self) -> bool {
        self.acknowledged.is_empty()
    }

    /// Drains the undelivered batches, once per consumer that has not received them.
    pub fn abandon(&mut self) -> impl Iterator<Item = Due> {
        std::mem::take(&mut self.acknowledged)
            .into_values()
            .flat_map(|(due, readers)| std::iter::repeat_n(due, readers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_readers(readers: usize) -> LatencyTracker {
        LatencyTracker { readers, ..LatencyTracker::default() }
    }

    #[test]
    fn batches_are_matched_in_either_order() {
        let mut tracker = with_readers(1);
        let one = Due::now(5, 10);
        let two = Due::now(6, 1);
        assert!(tracker.acknowledged(0, one).is_empty());
        assert_eq!(tracker.arrived(10, 40), None, "not yet acknowledged");
        assert!(!tracker.have_arrived());
        assert_eq!(tracker.arrived(0, 30), Some(one));
        assert_eq!(tracker.acknowledged(10, two), [40]);
        assert!(tracker.have_arrived());
        assert_eq!(tracker.arrived(0, 50), None, "once only");
    }

    #[test]
    fn matches_once_per_consumer() {
        let mut tracker = with_readers(3);
        let due = Due::now(5, 10);
        assert_eq!(tracker.arrived(0, 30), None);
        assert_eq!(tracker.acknowledged(0, due), [30]);
        assert_eq!(tracker.arrived(0, 31), Some(due));
        assert!(!tracker.have_arrived());
        assert_eq!(tracker.abandon().collect::<Vec<_>>(), [due]);
        assert!(tracker.have_arrived());
    }

    #[test]
    fn evicts_foreign_batches() {
        let mut tracker = with_readers(1);
        for offset in 0..EARLY_ARRIVALS_MAX as i64 + 5 {
            tracker.arrived(offset, 1);
        }
        assert!(tracker.acknowledged(4, Due::now(0, 1)).is_empty());
        assert_eq!(tracker.acknowledged(5, Due::now(0, 1)), [1]);
    }

    #[test]
    fn keeps_all_batches_for_lagging_consumer() {
        let mut tracker = with_readers(1);
        let batches = EARLY_ARRIVALS_MAX as i64 * 2;
        (0..batches).for_each(|offset| assert!(tracker.acknowledged(offset, Due::now(offset as u64, 1)).is_empty()));
        assert_eq!(tracker.arrived(0, 7_000_000), Some(Due::now(0, 1)), "oldest batch");
        assert_eq!(tracker.abandon().count() as i64, batches - 1);
    }
}
