//! Shard-wide memory limit on idempotent producer state.
//!
//! Above the limit, the least recently active producers are evicted as if `producer.id.expiration.ms` had elapsed. They
//! may resume at any sequence, so their retries can be duplicated.

use crate::io::{Action, LogLevel};
use crate::limits::{KNOWN_PRODUCERS_ALWAYS, KNOWN_PRODUCERS_MEMORY_SHARE, PRODUCER_STATE_BYTES};
use crate::storage::partitions::Partitions;
use crate::types::{Instant, Micros, Now};
use alloc::format;
use alloc::vec::Vec;

/// Minimum interval between eviction warnings.
const WARNING_INTERVAL: Micros = Micros::from_secs(60);

/// Counts producers across partitions and evicts the excess.
#[derive(Debug)]
pub(super) struct KnownProducers {
    pub(super) most: usize,
    /// Upper bound on the number of producers; recounted only when it exceeds the limit.
    count: usize,
    next_warning: Instant,
}

impl KnownProducers {
    /// Derives the limit from the tail cache size, which is half of the shard's memory.
    pub(super) fn new(tail_bytes: usize) -> Self {
        let most = 2 * tail_bytes / KNOWN_PRODUCERS_MEMORY_SHARE / PRODUCER_STATE_BYTES;
        Self { most: most.max(KNOWN_PRODUCERS_ALWAYS), count: 0, next_warning: Instant::ZERO }
    }

    pub(super) fn add(&mut self, producers: usize) {
        self.count += producers;
    }

    /// Evicts producers if the limit is exceeded.
    #[inline]
    pub(super) fn poll(&mut self, now: Now, partitions: &mut Partitions, actions: &mut Vec<Action>) {
        let most = self.most;
        if self.count <= most {
            return;
        }
        let count: usize = partitions.iter().map(|p| p.producers.len()).sum();
        self.count = count;
        if count <= most {
            return;
        }
        // Evict an extra eighth to amortize the scan.
        let surplus = count - (most - most / 8);
        let mut heard: Vec<(u64, i64)> =
            partitions.iter().flat_map(|p| p.producers.iter().map(|(_, producer)| producer.last_heard())).collect();
        let (_, newest_surplus, _) = heard.select_nth_unstable(surplus - 1);
        let last_heard = *newest_surplus;
        let mut left = 0;
        for p in partitions.iter_mut() {
            p.forget_producers(last_heard);
            left += p.producers.len();
        }
        self.count = left;
        if now.monotonic >= self.next_warning {
            self.next_warning = now.monotonic.saturating_add(WARNING_INTERVAL);
            let message = format!(
                "{count} idempotent producers exceed the limit of {most}: evicted the {} least recently \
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
    use crate::server::testing::Host;
    use alloc::string::String;
    use alloc::vec::Vec;
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    const PARTITIONS: i32 = 2;
    const BASE_MS: i64 = 1_700_000_000_000;

    /// Writes one record to each partition, with a timestamp that increases with the producer id.
    fn write(host: &mut Host, producer: i64, sequence: i32) {
        let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
        builder.append(&NewRecord { timestamp: BASE_MS + producer, value: Some(b"v"), ..Default::default() });
        host.produce("t", PARTITIONS, &builder.build());
    }

    fn known(host: &mut Host) -> Vec<Vec<i64>> {
        host.logs().iter().map(|p| p.producers.iter().map(|(id, _)| id).collect()).collect()
    }

    #[test]
    fn evicts_least_recently_active_producers() {
        let mut host = Host::new();
        host.create_topic("t", PARTITIONS, &[]);
        host.logs().known_producers.most = 16;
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
