//! Shard-wide memory limit on idempotent producer state.
//!
//! Above the limit, the least recently active producers are evicted as if `producer.id.expiration.ms` had elapsed. They
//! may resume at any sequence, so their retries can be duplicated. Producers with an open transaction are never evicted;
//! instead, a leader refuses to open transactions beyond half of the limit.

use crate::io::{Action, LogLevel};
use crate::limits::{PRODUCER_STATE_BYTES, PRODUCER_STATE_LIMIT_MIN, PRODUCER_STATE_MEMORY_DIVISOR};
use crate::storage::partitions::Partitions;
use crate::types::{Instant, Micros, Now};
use alloc::format;
use alloc::vec::Vec;

/// Minimum interval between eviction warnings.
const WARNING_INTERVAL: Micros = Micros::from_secs(60);

/// Counts producers across partitions and evicts the excess.
#[derive(Debug)]
pub(super) struct ProducerLimit {
    pub(super) limit: usize,
    /// Upper bound on the number of producers; recounted only when it exceeds the limit.
    count: usize,
    /// Likewise for open transactions.
    open: usize,
    next_warning: Instant,
}

impl ProducerLimit {
    /// Derives the limit from the tail cache size, which is half of the shard's memory.
    pub(super) fn new(tail_bytes: usize) -> Self {
        let limit = 2 * tail_bytes / PRODUCER_STATE_MEMORY_DIVISOR / PRODUCER_STATE_BYTES;
        Self { limit: limit.max(PRODUCER_STATE_LIMIT_MIN), count: 0, open: 0, next_warning: Instant::ZERO }
    }

    pub(super) fn add(&mut self, producers: usize) {
        self.count += producers;
    }

    pub(super) fn add_open(&mut self, transactions: usize) {
        self.open += transactions;
    }

    /// Returns whether another transaction may be opened.
    pub(super) fn can_open(&mut self, partitions: &Partitions) -> bool {
        if self.open >= self.limit / 2 {
            self.count_open(partitions);
        }
        self.open < self.limit / 2
    }

    /// Returns the number of open transactions, counting each partition.
    pub(super) fn count_open(&mut self, partitions: &Partitions) -> usize {
        if self.open > 0 {
            self.open = partitions.iter().map(|p| p.producers.open_transactions()).sum();
        }
        self.open
    }

    /// Evicts producers if the limit is exceeded.
    #[inline]
    pub(super) fn poll(&mut self, now: Now, partitions: &mut Partitions, actions: &mut Vec<Action>) {
        let limit = self.limit;
        if self.count <= limit {
            return;
        }
        let count: usize = partitions.iter().map(|p| p.producers.len()).sum();
        self.count = count;
        if count <= limit {
            return;
        }
        // Evict an extra eighth to amortize the scan.
        let target = limit - limit / 8;
        let mut activity: Vec<(u64, i64)> =
            partitions.iter().flat_map(|p| p.producers.iter().filter_map(|(_, p)| p.last_activity())).collect();
        // A follower cannot refuse transactions, so they alone may exceed the limit.
        self.count = target;
        let Some(last_surplus) = (count - target).min(activity.len()).checked_sub(1) else { return };
        let cutoff = *activity.select_nth_unstable(last_surplus).1;
        let mut left = 0;
        for p in partitions.iter_mut() {
            p.evict_producers(cutoff);
            left += p.producers.len();
        }
        self.count = left.min(target);
        if now.monotonic >= self.next_warning {
            self.next_warning = now.monotonic.saturating_add(WARNING_INTERVAL);
            let message = format!(
                "{count} idempotent producers exceed the limit of {limit}: evicted the {} least recently \
                 active, whose retries may be duplicated; increase --memory to raise the limit",
                count - left
            );
            actions.push(Action::Log { level: LogLevel::Warn, message });
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::io::LogLevel;
    use crate::server::testing::TestBroker;
    use alloc::string::String;
    use alloc::vec::Vec;
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    const PARTITIONS: i32 = 2;
    const BASE_MS: i64 = 1_700_000_000_000;

    /// Writes one record to each partition, with a timestamp that increases with the producer id.
    fn write(host: &mut TestBroker, producer: i64, sequence: i32) {
        let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
        builder.append(&NewRecord { timestamp: BASE_MS + producer, value: Some(b"v"), ..Default::default() });
        host.produce("t", PARTITIONS, &builder.build());
    }

    fn known(host: &mut TestBroker) -> Vec<Vec<i64>> {
        host.logs().iter().map(|p| p.producers.iter().map(|(id, _)| id).collect()).collect()
    }

    #[test]
    fn evicts_least_recently_active_producers() {
        let mut host = TestBroker::new();
        host.create_topic("t", PARTITIONS, &[]);
        host.logs().set_producer_limit(16);
        for producer in 0..40 {
            write(&mut host, producer, 0);
            assert!(known(&mut host).iter().map(Vec::len).sum::<usize>() <= 16);
        }
        let left = known(&mut host);
        assert!(left.iter().all(|ids| ids.len() >= 6 && ids.last() == Some(&39)), "{left:?}");
        let is_warning = |(level, text): &&(LogLevel, String)| *level == LogLevel::Warn && text.contains("evicted");
        assert_eq!(host.messages.iter().filter(is_warning).count(), 1, "{:?}", host.messages);
        // An evicted producer can continue its sequence.
        let end = host.logs().iter().map(|p| p.log_end).max();
        write(&mut host, 3, 1);
        assert_eq!(host.logs().iter().map(|p| p.log_end).min(), end.map(|end| end + 1));
    }
}
