//! How many idempotent producers the partitions of a shard remember together: no more than memory allows.
//!
//! Beyond that, those are forgotten who were silent for longest, as if `producer.id.expiration.ms` were over: they go on
//! at any sequence, and what they send again after a lost answer may be stored twice.

use crate::io::{Action, LogLevel};
use crate::limits::{KNOWN_PRODUCERS_ALWAYS, KNOWN_PRODUCERS_MEMORY_SHARE, PRODUCER_STATE_BYTES};
use crate::types::Now;
use crate::storage::store::Logs;
use alloc::format;
use alloc::vec::Vec;

/// The operator is told once in this time, at most.
const TELL_US: u64 = 60_000_000;

/// See the module's description.
#[derive(Debug)]
pub(super) struct KnownProducers {
    /// So many are remembered.
    most: usize,
    /// Not fewer than there are: who was forgotten for another reason is counted until it matters.
    count: usize,
    quiet_until_us: u64,
}

impl KnownProducers {
    /// `tail_bytes` is the half of the shard's memory that holds what was written recently.
    pub(super) fn new(tail_bytes: usize) -> Self {
        let most = 2 * tail_bytes / KNOWN_PRODUCERS_MEMORY_SHARE / PRODUCER_STATE_BYTES;
        Self { most: most.max(KNOWN_PRODUCERS_ALWAYS), count: 0, quiet_until_us: 0 }
    }

    /// A partition remembers so many more.
    pub(super) fn add(&mut self, producers: usize) {
        self.count += producers;
    }
}

impl Logs {
    /// Forgets producers when there are too many. Part of every end of turn.
    pub(super) fn bound_producers(&mut self, now: Now, actions: &mut Vec<Action>) {
        let most = self.known_producers.most;
        if self.known_producers.count <= most {
            return;
        }
        let count: usize = self.iter().map(|p| p.producers.len()).sum();
        self.known_producers.count = count;
        if count <= most {
            return;
        }
        // Some more than have to go, so that not every new one makes this necessary.
        let surplus = count - (most - most / 8);
        let mut heard: Vec<(u64, i64)> =
            self.iter().flat_map(|p| p.producers.iter().map(|(_, producer)| producer.last_heard())).collect();
        let (_, newest_surplus, _) = heard.select_nth_unstable(surplus - 1);
        let last_heard = *newest_surplus;
        let mut left = 0;
        for p in self.partitions.iter_mut().flatten() {
            p.forget_producers(last_heard);
            left += p.producers.len();
        }
        self.known_producers.count = left;
        if now.monotonic_us >= self.known_producers.quiet_until_us {
            self.known_producers.quiet_until_us = now.monotonic_us.saturating_add(TELL_US);
            let message = format!(
                "{count} idempotent producers are remembered, and there is memory for {most}: the {} that have been silent for \
                 longest are forgotten, and what they repeat may be stored twice; more memory (--memory) remembers more",
                count - left
            );
            Self::log(actions, LogLevel::Warn, message);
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

    /// A producer writes one record to each partition, a millisecond after the one before it.
    fn write(host: &mut Host, producer: i64, sequence: i32) {
        let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
        builder.append(&NewRecord { timestamp: BASE_MS + producer, value: Some(b"v"), ..Default::default() });
        host.produce("t", PARTITIONS, &builder.build());
    }

    fn known(host: &mut Host) -> Vec<Vec<i64>> {
        host.logs().iter().map(|p| p.producers.iter().map(|(id, _)| id).collect()).collect()
    }

    #[test]
    fn the_producers_that_were_silent_longest_are_forgotten_when_there_are_too_many() {
        let mut host = Host::new();
        host.create_topic("t", PARTITIONS, &[]);
        host.logs().known_producers.most = 16;
        for producer in 0..40 {
            write(&mut host, producer, 0);
            assert!(known(&mut host).iter().map(Vec::len).sum::<usize>() <= 16);
        }
        let left = known(&mut host);
        assert!(left.iter().all(|ids| ids.len() >= 6 && ids.last() == Some(&39)), "{left:?}");
        let is_warning = |(level, text): &&(LogLevel, String)| *level == LogLevel::Warn && text.contains("forgotten");
        assert_eq!(host.messages.iter().filter(is_warning).count(), 1, "{:?}", host.messages);
        // One that was forgotten goes on where it is.
        let end = host.logs().iter().map(|p| p.log_end).max();
        write(&mut host, 3, 1);
        assert_eq!(host.logs().iter().map(|p| p.log_end).min(), end.map(|end| end + 1));
    }
}
