//! Journal commit count and latency, from submission until durable.
//!
//! One latency sample covers all commits of an event loop iteration. A commit at durability `write` or `memory` is
//! timed until a later sync covers it.

use alloc::collections::VecDeque;

use super::Histogram;
use crate::types::Instant;

/// Journal commit statistics of one shard.
#[derive(Clone, Debug, Default)]
pub struct CommitStats {
    /// Last sequence and submission time of each iteration whose commits are not yet durable.
    in_flight: VecDeque<(u64, Instant)>,
    submitted: u64,
    count: u64,
    latency: Histogram,
}

impl CommitStats {
    /// Starts counting after `sequence`.
    pub fn new(sequence: u64) -> Self {
        Self { submitted: sequence, ..Self::default() }
    }

    /// Records that commits up to `sequence` were submitted.
    #[inline]
    pub fn submitted(&mut self, sequence: u64, now: Instant) {
        if sequence > self.submitted {
            self.count += sequence - self.submitted;
            self.submitted = sequence;
            self.in_flight.push_back((sequence, now));
        }
    }

    /// Records that commits up to `sequence` are durable.
    #[inline]
    pub fn durable(&mut self, sequence: u64, now: Instant) {
        while let Some((_, at)) = self.in_flight.pop_front_if(|(last, _)| *last <= sequence) {
            self.latency.record(now.saturating_duration_since(at).0);
        }
    }

    /// Returns the number of submitted commits.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the commit latency in microseconds.
    pub fn latency(&self) -> &Histogram {
        &self.latency
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_sampled_per_iteration() {
        let mut commits = CommitStats::new(7);
        commits.submitted(7, Instant(100));
        commits.submitted(9, Instant(100));
        commits.submitted(9, Instant(150));
        commits.submitted(10, Instant(200));
        commits.durable(8, Instant(300));
        assert_eq!((commits.count(), commits.latency().count()), (3, 0));
        commits.durable(10, Instant(500));
        assert_eq!((commits.latency().count(), commits.latency().sum_us()), (2, 700));
    }
}
