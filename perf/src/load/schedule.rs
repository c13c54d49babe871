//! Open-loop send schedule.
//!
//! Record i is due at `begins + i / rate`, regardless of earlier records. Measuring latency from that time avoids
//! coordinated omission.

/// Nanoseconds in a second.
pub const SECOND: u64 = 1_000_000_000;

/// One client's part of a fixed-rate schedule. Times are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// Total records per second over all clients.
    pub rate: u64,
    /// Number of clients; records are assigned round-robin.
    pub clients: u64,
    /// Index of this client.
    pub client: u64,
    /// Due time of record 0.
    pub begins: u64,
    /// Maximum batching delay.
    pub linger: u64,
    /// Number of records this client has taken.
    pub taken: u64,
}

impl Schedule {
    /// Due time of the record `ahead` positions after the next one.
    pub fn due_at(&self, ahead: u64) -> u64 {
        let record = u128::from(self.taken + ahead) * u128::from(self.clients) + u128::from(self.client);
        self.begins + (record * u128::from(SECOND)).div_ceil(u128::from(self.rate)) as u64
    }

    /// Number of records that are due but not yet taken.
    pub fn waiting(&self, now: u64) -> u64 {
        let Some(elapsed) = now.checked_sub(self.begins) else { return 0 };
        let last = (u128::from(elapsed) * u128::from(self.rate) / u128::from(SECOND)) as u64;
        if last < self.client {
            return 0;
        }

        let due = (last - self.client) / self.clients + 1;
        due.saturating_sub(self.taken)
    }

    /// Time at which the next batch has `full` records or its linger expires.
    pub fn ready_at(&self, full: u64) -> u64 {
        assert!(full > 0, "empty batch");
        self.due_at(full - 1).min(self.due_at(0) + self.linger)
    }

    /// Takes the next `count` records.
    pub fn take(&mut self, count: u64) -> Due {
        assert!(count > 0, "empty batch");
        let due = Due { first: self.due_at(0), last: self.due_at(count - 1), count };
        self.taken += count;
        due
    }
}

/// Scheduled send times of a batch's records, evenly spaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due {
    /// Due time of the first record.
    pub first: u64,
    /// Due time of the last record.
    pub last: u64,
    /// Number of records.
    pub count: u64,
}

impl Due {
    /// Maximum latency samples per batch.
    const POINTS_MAX: u64 = 16;

    /// Records that are all due at `now`, as in a closed loop.
    pub fn now(now: u64, count: u64) -> Self {
        Self { first: now, last: now, count }
    }

    /// Returns the time of each record.
    pub fn times(self) -> impl Iterator<Item = u64> {
        let step = (self.last - self.first) as f64 / (self.count - 1).max(1) as f64;
        (0..self.count).map(move |index| self.first + (index as f64 * step) as u64)
    }

    /// Returns `(time, weight)` samples whose weights sum to `count`.
    pub fn points(self) -> impl Iterator<Item = (u64, u64)> {
        let points = if self.first == self.last { 1 } else { self.count.min(Self::POINTS_MAX) };
        (0..points).map(move |point| {
            let from = self.count * point / points;
            let to = self.count * (point + 1) / points;
            let steps = (self.count - 1).max(1) as u128 * 2;
            // Midpoint of records `from..to`.
            let elapsed = u128::from(self.last - self.first) * u128::from(from + to - 1) / steps;
            (self.first + elapsed as u64, to - from)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(rate: u64, clients: u64, client: u64, linger: u64) -> Schedule {
        Schedule { rate, clients, client, begins: 1000, linger, taken: 0 }
    }

    #[test]
    fn clients_sum_to_target_rate() {
        let mut all: Vec<u64> = Vec::new();
        for client in 0..3 {
            let mut plan = schedule(7, 3, client, 0);
            let count = plan.waiting(1000 + 2 * SECOND);
            all.extend((0..count).map(|ahead| plan.due_at(ahead)));
            let due = plan.take(count);
            assert_eq!((due.count, plan.waiting(1000 + 2 * SECOND)), (count, 0));
            assert!(plan.due_at(0) > 1000 + 2 * SECOND);
        }
        all.sort_unstable();
        let wanted: Vec<u64> = (0..15).map(|i: u64| 1000 + (i * SECOND).div_ceil(7)).collect();
        assert_eq!(all, wanted);
    }

    #[test]
    fn record_is_waiting_once_due() {
        for rate in [1, 3, 999, 1_000_000, 7_000_003] {
            let mut plan = schedule(rate, 2, 1, 0);
            for _ in 0..50 {
                let at = plan.due_at(0);
                assert_eq!((plan.waiting(at - 1), plan.waiting(at) > 0), (0, true), "{rate}");
                plan.take(1);
            }
        }
        assert_eq!(schedule(5, 1, 0, 0).waiting(0), 0, "before it begins");
    }

    #[test]
    fn batch_is_ready_when_full_or_linger_expires() {
        let plan = schedule(1000, 1, 0, 5_000_000);
        assert_eq!(plan.ready_at(3), 1000 + 2_000_000);
        assert_eq!(plan.ready_at(100), 1000 + 5_000_000);
    }

    #[test]
    fn stall_delays_every_scheduled_record() {
        let mut plan = schedule(1000, 1, 0, 0);
        plan.take(1);
        // Nothing could be sent for a second.
        let now = 1000 + SECOND;
        let due = plan.take(plan.waiting(now));
        assert_eq!(due.count, 1000);
        let waits: Vec<_> = due.points().map(|(at, count)| (now - at, count)).collect();
        assert_eq!(waits.iter().map(|(_, count)| count).sum::<u64>(), 1000);
        let mean = waits.iter().map(|(wait, count)| wait * count).sum::<u64>() / 1000;
        assert!((490_000_000..510_000_000).contains(&mean), "{mean}");
    }

    #[test]
    fn small_batches_have_exact_times() {
        let due = Due { first: 10, last: 40, count: 4 };
        assert_eq!(due.points().collect::<Vec<_>>(), [(10, 1), (20, 1), (30, 1), (40, 1)]);
        assert_eq!(Due::now(7, 300).points().collect::<Vec<_>>(), [(7, 300)]);
        assert_eq!(Due { first: 3, last: 3, count: 1 }.points().collect::<Vec<_>>(), [(3, 1)]);
    }
}
