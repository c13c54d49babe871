//! Reports the duplicates that an idempotent producer can cause by raising its epoch.
//!
//! After any final error, such as a conditional refusal, librdkafka renumbers the unacknowledged batches of all partitions.
//! A broker cannot drop such a retry: it may be identical to a new batch with equal records and timestamps. See
//! `docs/coordination.md`.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Instant, Micros};
use corelog_partition::{PartitionId, Partitions};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;

/// The time in which a producer is looked up once, and the number of lookups in it. Each visits all replicas of the node.
const LOOKUP_INTERVAL: Micros = Micros::from_secs(60);
const LOOKUPS_MAX: usize = 64;

/// An idempotent producer, and the partition that has refused its conditional batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RefusedProducer {
    pub(crate) id: i64,
    pub(crate) topic_id: TopicId,
    pub(crate) index: i32,
}

impl RefusedProducer {
    /// Warns if the producer has also written to another replica of this shard, whether leader or follower.
    pub(crate) fn report_mixed_use(self, partitions: &mut Partitions<'_>, actions: &mut Vec<Action>) {
        let refusing = partitions.find(self.topic_id, self.index);
        let other = partitions.iter().find(|it| Some(it.id()) != refusing && it.producer(self.id).is_some());
        let Some(other) = other else { return };

        let message = format!(
            "producer {} had a conditional record refused, and also writes to {}-{}. If it uses librdkafka, its \
             unacknowledged records there can be stored twice; use a separate producer for conditional records",
            self.id,
            other.topic(),
            other.index(),
        );
        actions.push(Action::Log { level: LogLevel::Warn, message });
        partitions.epoch_bump_counts().mixed_producers += 1;
    }
}

/// The producers that every shard of the node has yet to look up.
#[derive(Debug, Default)]
pub(crate) struct RefusedProducers {
    queued: Vec<RefusedProducer>,
    /// Those that were queued in the current interval.
    recent: BTreeSet<i64>,
    interval_end: Option<Instant>,
}

impl RefusedProducers {
    pub(crate) fn handle_refusal(&mut self, now: Instant, producer: RefusedProducer) {
        if self.interval_end.is_none_or(|end| end <= now) {
            self.interval_end = Some(now + LOOKUP_INTERVAL);
            self.recent.clear();
        }
        if self.recent.len() < LOOKUPS_MAX && self.recent.insert(producer.id) {
            self.queued.push(producer);
        }
    }

    #[inline]
    pub(crate) fn poll(&mut self) -> Option<RefusedProducer> {
        self.queued.pop()
    }
}

/// Warns if the first batch of a new epoch has the record count and timestamp of a recent batch of the previous one.
#[cold]
pub(crate) fn report_duplicate(
    partitions: &mut Partitions<'_>,
    id: PartitionId,
    batch: &RecordBatch<'_>,
    actions: &mut Vec<Action>,
) {
    let replica = partitions.replica(id);
    let Some(producer) = replica.producer(batch.producer_id()) else { return };
    if producer.epoch.0 >= batch.producer_epoch() {
        return;
    }

    let original = producer.batches.iter().find(|stored| {
        let count = stored.last_offset.0 - stored.base_offset.0 + 1;
        stored.timestamp_ms == batch.max_timestamp() && count == i64::from(batch.record_count())
    });
    let Some(original) = original else { return };

    let message = format!(
        "{}-{}: offset {} probably repeats offset {}, because producer {} raised its epoch before a retry. librdkafka \
         does so after a record of any topic has failed; use a separate producer for conditional records",
        replica.topic(),
        replica.index(),
        replica.offsets().log_end.0,
        original.base_offset.0,
        batch.producer_id(),
    );
    actions.push(Action::Log { level: LogLevel::Warn, message });
    partitions.epoch_bump_counts().suspected_duplicates += 1;
}
