//! Batches of idempotent producers that were refused with a retriable error.
//!
//! The batches that are pipelined after a refused one get a retriable error too, until it is sent again. Either alternative
//! makes librdkafka break its guarantees silently:
//!
//! - After `OUT_OF_ORDER_SEQUENCE_NUMBER` it raises its epoch and renumbers the unacknowledged batches of *all* partitions,
//!   so those that were already written are stored twice.
//! - After a success, which an unknown producer gets at any sequence, it reports the refused batch as written.
//!
//! A new leader does not know which batches have failed at its predecessor, and librdkafka can send their successors first
//! (`findings/librdkafka-gap-after-leader-change.sh`). So a batch that is missing just after a leader change counts as refused.
//! A move between shards is a leader change too, also with a single replica.

use alloc::collections::BTreeMap;

use corelog_base::types::{Instant, Micros, ProducerEpoch};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::AppendError;
use crate::log::partition_log::PartitionLog;
use crate::log::producer_state::{BATCHES_KEPT, ProducerBatch, add_to_sequence, precedes};

/// Age at which a generation of refusals is replaced. A refusal is kept for one to two such periods.
const GENERATION_AGE_MAX: Micros = Micros::from_secs(300);

/// Time for which every gap in a topic is retriable after one of its refusals was forgotten for lack of memory.
const OVERFLOW_PERIOD: Micros = Micros::from_secs(60);

/// Time after a leader change within which the requests to the previous leader fail: librdkafka's `socket.timeout.ms`.
const LEADER_CHANGE_PERIOD: Micros = Micros::from_secs(60);

/// Successors that can be in flight: those of the current connection and of its predecessor. A producer that sends more
/// without repeating the refused batch has dropped it, and needs the sequence error to recover.
const SUCCESSORS_MAX: usize = 2 * BATCHES_KEPT;

/// The topic of a refused batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RefusedTopic {
    /// The topic's id.
    Id(TopicId),
    /// The checksum of a name that the shard's metadata does not have yet.
    Name(u32),
}

impl RefusedTopic {
    /// Identifies a topic whose id is unknown.
    pub fn named(name: &str) -> Self {
        Self::Name(crc32c::crc32c(name.as_bytes()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: RefusedTopic,
    index: i32,
    producer_id: i64,
}

impl Key {
    /// Returns both keys under which a producer's refusal in `log` may be recorded.
    fn both(log: &PartitionLog, producer_id: i64) -> [Self; 2] {
        let topics = [RefusedTopic::Id(log.topic_id()), RefusedTopic::named(log.topic())];
        topics.map(|topic| Self { topic, index: log.index(), producer_id })
    }
}

/// The refused batches of one producer in one partition.
#[derive(Clone, Copy, Debug)]
struct Refusal {
    epoch: ProducerEpoch,
    /// Base sequence of the earliest batch.
    first: i32,
    /// Base sequence of the latest batch.
    last: i32,
    /// Batches that were refused only for following these, since the last other refusal.
    successors: usize,
    is_disk_full: bool,
}

impl Refusal {
    fn include(&mut self, sequence: i32) {
        if precedes(sequence, self.first) {
            self.first = sequence;
        }
        if precedes(self.last, sequence) {
            self.last = sequence;
        }
    }
}

/// The recent refusals of a shard, in two generations of bounded size.
#[derive(Debug)]
pub(crate) struct Refusals {
    current: BTreeMap<Key, Refusal>,
    previous: BTreeMap<Key, Refusal>,
    generation_len_max: usize,
    /// The time at which `current` replaced `previous`.
    rotated_at: Instant,
    /// Until then, a gap in the topic may follow a refusal that was forgotten.
    overflows: BTreeMap<RefusedTopic, Instant>,
    /// Likewise for all topics, after `overflows` was full.
    overflow_until: Instant,
    /// Until then, an unknown producer may have sent its first batch to another leader.
    leader_change_until: Instant,
}

impl Refusals {
    pub(crate) fn new(generation_len_max: usize) -> Self {
        Self {
            current: BTreeMap::new(),
            previous: BTreeMap::new(),
            generation_len_max,
            rotated_at: Instant::ZERO,
            overflows: BTreeMap::new(),
            overflow_until: Instant::ZERO,
            leader_change_until: Instant::ZERO,
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.current.is_empty() && self.previous.is_empty()
    }

    /// Records that `batch` was refused with the retriable error `code`.
    pub(crate) fn record(
        &mut self,
        now: Instant,
        topic: RefusedTopic,
        index: i32,
        batch: ProducerBatch,
        code: ErrorCode,
    ) {
        if self.is_empty() || self.current.len() >= self.generation_len_max {
            self.rotate(now);
        }

        let key = Key { topic, index, producer_id: batch.producer_id };
        let mut refusal = Refusal {
            epoch: batch.producer_epoch,
            first: batch.base_sequence,
            last: batch.base_sequence,
            successors: 0,
            is_disk_full: code == ErrorCode::KAFKA_STORAGE_ERROR,
        };
        match self.current.remove(&key).or_else(|| self.previous.remove(&key)) {
            Some(known) if known.epoch > refusal.epoch => refusal = known,
            Some(known) if known.epoch == refusal.epoch => {
                refusal.include(known.first);
                refusal.include(known.last);
            }
            Some(_) | None => {}
        }
        self.current.insert(key, refusal);
    }

    /// Records the batch that is missing before `batch` as refused, if it may have been sent to an earlier leader.
    #[cold]
    pub(crate) fn handle_gap(&mut self, now: Instant, log: &PartitionLog, batch: ProducerBatch, expected: i32) {
        if !precedes(expected, batch.base_sequence) || !spans_leader_change(log, batch.producer_id) {
            return;
        }

        // Recording it again would restart the count of successors.
        let [key, _] = Key::both(log, batch.producer_id);
        match self.get_mut(&key) {
            Some(refusal) if refusal.epoch == batch.producer_epoch => refusal.include(expected),
            Some(_) | None => {
                let missing = ProducerBatch { base_sequence: expected, ..batch };
                self.record(now, key.topic, key.index, missing, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
        }
    }

    pub(crate) fn handle_leader_change(&mut self, now: Instant) {
        self.leader_change_until = now + LEADER_CHANGE_PERIOD;
    }

    /// Checks the batch of an unknown producer. A sequence above 0 means that its state has expired, or that the batch has overtaken
    /// another in a leader change. One retry decides, because the producer retries in order.
    ///
    /// # Errors
    /// The producer must retry.
    #[cold]
    pub(crate) fn check_first_batch(
        &mut self,
        now: Instant,
        log: &PartitionLog,
        batch: ProducerBatch,
    ) -> Result<(), AppendError> {
        if batch.base_sequence == 0 || !may_have_predecessor(log) || now >= self.leader_change_until {
            return Ok(());
        }
        let [key, _] = Key::both(log, batch.producer_id);
        if self.get_mut(&key).is_some() {
            return Ok(());
        }

        self.record(now, key.topic, key.index, batch, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        Err(AppendError::FollowsRefusal { is_disk_full: false })
    }

    /// Checks a batch that does not continue a known sequence: it leaves a gap, or its producer is unknown.
    ///
    /// # Errors
    /// It follows a refused batch. The error is retriable unless the producer has evidently dropped that batch.
    #[cold]
    pub(crate) fn check(&mut self, now: Instant, log: &PartitionLog, batch: ProducerBatch) -> Result<(), AppendError> {
        let mut has_overflowed = now < self.overflow_until;
        for key in Key::both(log, batch.producer_id) {
            has_overflowed |= self.overflows.get(&key.topic).is_some_and(|until| now < *until);
            let Some(refusal) = self.get_mut(&key) else { continue };
            if refusal.epoch != batch.producer_epoch || !precedes(refusal.first, batch.base_sequence) {
                continue;
            }
            if refusal.successors == SUCCESSORS_MAX {
                return Err(AppendError::OutOfOrderSequence(batch, refusal.first));
            }

            refusal.successors += 1;
            refusal.include(batch.base_sequence);
            return Err(AppendError::FollowsRefusal { is_disk_full: refusal.is_disk_full });
        }

        if has_overflowed && batch.base_sequence > 0 {
            return Err(AppendError::FollowsRefusal { is_disk_full: false });
        }
        Ok(())
    }

    /// Forgets the refusals that an appended batch resolves. Another leader may have accepted it.
    #[cold]
    pub(crate) fn handle_append(&mut self, log: &PartitionLog, batch: ProducerBatch) {
        for key in Key::both(log, batch.producer_id) {
            let Some(refusal) = self.get_mut(&key) else { continue };
            let is_same_epoch = refusal.epoch == batch.producer_epoch;
            if refusal.epoch > batch.producer_epoch || is_same_epoch && batch.base_sequence < 0 {
                continue;
            }

            if is_same_epoch && precedes(batch.last_sequence, refusal.last) {
                refusal.first = add_to_sequence(batch.last_sequence, 1);
                refusal.successors = 0;
            } else {
                self.current.remove(&key);
                self.previous.remove(&key);
            }
        }
    }

    /// Forgets the refusals of a log that skips records, among which the refused ones may be.
    pub(crate) fn clear(&mut self, log: &PartitionLog) {
        for first in Key::both(log, 0) {
            let range = first..=Key { producer_id: i64::MAX, ..first };
            for generation in [&mut self.current, &mut self.previous] {
                generation.extract_if(range.clone(), |_, _| true).for_each(drop);
            }
        }
    }

    /// Drops the refusals that are too old to have a successor in flight.
    #[inline]
    pub(crate) fn poll(&mut self, now: Instant) {
        if !self.is_empty() && self.rotated_at + GENERATION_AGE_MAX <= now {
            self.rotate(now);
        }
    }

    fn rotate(&mut self, now: Instant) {
        let until = self.rotated_at + OVERFLOW_PERIOD;
        self.overflows.extend(self.previous.keys().map(|key| (key.topic, until)));
        self.overflows.retain(|_, until| now < *until);
        if self.overflows.len() > self.generation_len_max {
            self.overflows.clear();
            self.overflow_until = until;
        }

        self.previous = core::mem::take(&mut self.current);
        self.rotated_at = now;
    }

    fn get_mut(&mut self, key: &Key) -> Option<&mut Refusal> {
        self.current.get_mut(key).or_else(|| self.previous.get_mut(key))
    }
}

/// Returns whether another node or shard may have led the partition, and refused batches.
fn may_have_predecessor(log: &PartitionLog) -> bool {
    log.is_replicated || log.is_taken_over
}

/// Returns whether a producer has written fewer batches in the current leader epoch than it can have in flight.
fn spans_leader_change(log: &PartitionLog, producer_id: i64) -> bool {
    let Some(oldest) = log.producers.get(producer_id).and_then(|producer| producer.batches.front()) else {
        return false;
    };
    let epochs = log.all_epochs();
    let current = epochs.starts().last().filter(|start| start.epoch == log.leader_epoch());
    may_have_predecessor(log) && current.is_none_or(|start| oldest.base_offset < start.start_offset)
}

#[cfg(test)]
mod tests {
    use corelog_base::config::TopicConfig;

    use super::*;
    use crate::PartitionId;

    const NOW: Instant = Instant(1);
    const TOPIC: RefusedTopic = RefusedTopic::Id(TopicId([1; 16]));
    const RETRY: Result<(), AppendError> = Err(AppendError::FollowsRefusal { is_disk_full: false });

    fn log() -> PartitionLog {
        PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default())
    }

    fn batch(epoch: i16, sequence: i32) -> ProducerBatch {
        ProducerBatch::new(7, ProducerEpoch(epoch), sequence, 0).unwrap()
    }

    fn refused(topic: RefusedTopic, sequences: &[i32]) -> Refusals {
        let mut refusals = Refusals::new(4);
        for sequence in sequences {
            refusals.record(NOW, topic, 0, batch(0, *sequence), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        refusals
    }

    #[test]
    fn only_successors_are_refused() {
        for topic in [TOPIC, RefusedTopic::named("t")] {
            let mut refusals = refused(topic, &[4, 3]);
            assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), RETRY);
            assert_eq!(refusals.check(NOW, &log(), batch(0, 3)), Ok(()), "the retry");
            assert_eq!(refusals.check(NOW, &log(), batch(1, 5)), Ok(()), "a new epoch");
            refusals.clear(&log());
            assert!(refusals.is_empty());
        }
        assert_eq!(refused(TOPIC, &[i32::MAX]).check(NOW, &log(), batch(0, 0)), RETRY, "sequences wrap");
    }

    #[test]
    fn unknown_producer_with_a_gap_retries_once_after_a_leader_change() {
        let mut log = log();
        log.is_replicated = true;
        let mut refusals = refused(TOPIC, &[]);
        refusals.handle_leader_change(NOW);
        let mut send = |now, sequence| {
            refusals.check_first_batch(now, &log, batch(0, sequence))?;
            refusals.check(now, &log, batch(0, sequence))
        };

        assert_eq!(send(NOW + LEADER_CHANGE_PERIOD, 3), Ok(()), "as in Kafka");
        assert_eq!([send(NOW, 3), send(NOW, 4)], [RETRY; 2]);
        assert_eq!(send(NOW, 0), Ok(()), "the batch that was overtaken");
        assert_eq!(send(NOW, 3), Ok(()), "the retry of an expired producer");
    }

    #[test]
    fn refusal_lasts_until_its_last_batch_is_appended() {
        let mut refusals = refused(TOPIC, &[3, 4]);
        refusals.handle_append(&log(), batch(0, 3));
        assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), Ok(()));
        assert_eq!(refusals.check(NOW, &log(), batch(0, 5)), RETRY);
        refusals.handle_append(&log(), batch(0, 5));
        assert!(refusals.is_empty());
    }

    #[test]
    fn producer_that_dropped_the_batch_gets_the_sequence_error() {
        let mut refusals = refused(TOPIC, &[]);
        for _ in 0..2 {
            refusals.record(NOW, TOPIC, 0, batch(0, 3), ErrorCode::NOT_ENOUGH_REPLICAS);
            for _ in 0..SUCCESSORS_MAX {
                assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), RETRY);
            }
        }
        assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), Err(AppendError::OutOfOrderSequence(batch(0, 4), 3)));
    }

    #[test]
    fn overflow_affects_other_topics_only_if_there_are_too_many_to_list() {
        for (topics, expected) in [(2, Ok(())), (100, RETRY)] {
            let mut refusals = refused(TOPIC, &[]);
            for index in 0..100 {
                let topic = RefusedTopic::Name(index as u32 % topics);
                refusals.record(NOW, topic, index, batch(0, 0), ErrorCode::NOT_ENOUGH_REPLICAS);
            }
            assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), expected);
        }
    }

    #[test]
    fn overflow_makes_every_gap_retriable_for_a_while() {
        let mut refusals = refused(TOPIC, &[3]);
        for index in 1..100 {
            refusals.record(NOW, TOPIC, index, batch(0, 0), ErrorCode::NOT_ENOUGH_REPLICAS);
            assert!(refusals.current.len() + refusals.previous.len() <= 8);
        }
        assert_eq!(refusals.check(NOW, &log(), batch(0, 4)), RETRY);
        assert_eq!(refusals.check(NOW, &log(), batch(0, 0)), Ok(()));
        assert_eq!(refusals.check(NOW + OVERFLOW_PERIOD, &log(), batch(0, 4)), Ok(()));

        refusals.poll(NOW + GENERATION_AGE_MAX);
        refusals.poll(NOW + GENERATION_AGE_MAX + GENERATION_AGE_MAX);
        assert!(refusals.is_empty());
    }
}
