//! Producer state of a partition: each producer's epoch, last five batches and open transaction (KIP-98, KIP-360).
//!
//! A partition keeps one instance at its log end, and one at the flushed offset for the checkpoint. A producer with
//! an open transaction is never removed from either.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use corelog_base::types::{Instant, Micros, Offset, ProducerEpoch};
use corelog_wire::record_batch::{ControlRecord, ControlType, NO_SEQUENCE, RecordBatch};

use crate::log::aborted::AbortedTransaction;
use crate::{AppendError, Marker};

/// Batches kept per producer for duplicate detection.
pub const BATCHES_KEPT: usize = 5;

/// The coordinator epoch of a producer without a marker.
pub const NO_COORDINATOR_EPOCH: i32 = -1;

/// The role of a batch in transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Records outside a transaction.
    Idempotent,
    /// Records that open or continue a transaction.
    Transactional,
    /// A marker that ends a transaction.
    Marker {
        /// Whether it commits or aborts.
        is_commit: bool,
        /// The epoch of the coordinator that wrote it.
        coordinator_epoch: i32,
    },
}

/// The producer fields of one batch. Sequences count records and wrap from `i32::MAX` to 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerBatch {
    /// The producer's id, not negative.
    pub producer_id: i64,
    /// The producer's epoch, not negative.
    pub producer_epoch: ProducerEpoch,
    /// Sequence of the first record, or -1 for a marker or a transactional offset commit.
    pub base_sequence: i32,
    /// Sequence of the last record, or -1 likewise.
    pub last_sequence: i32,
    /// Its role in transactions.
    pub kind: BatchKind,
}

impl ProducerBatch {
    /// The fields of a batch outside a transaction, or `None` when no idempotent producer wrote it.
    pub fn new(
        producer_id: i64,
        producer_epoch: ProducerEpoch,
        base_sequence: i32,
        last_offset_delta: i32,
    ) -> Option<Self> {
        if producer_id < 0 || base_sequence < 0 {
            return None;
        }
        Some(Self {
            producer_id,
            producer_epoch,
            base_sequence,
            last_sequence: add_to_sequence(base_sequence, last_offset_delta),
            kind: BatchKind::Idempotent,
        })
    }

    /// The fields of any batch, or `None` if it does not affect the producer state.
    #[inline]
    pub fn of(batch: &RecordBatch<'_>) -> Option<Self> {
        let producer_id = batch.producer_id();
        let producer_epoch = ProducerEpoch(batch.producer_epoch());
        let sequenced = Self::new(producer_id, producer_epoch, batch.base_sequence(), batch.last_offset_delta());
        if producer_id < 0 || !batch.attributes().is_transactional() {
            return sequenced;
        }

        // Offset commits and markers are transactional but have no sequence.
        let kind = BatchKind::Transactional;
        let unsequenced =
            Self { producer_id, producer_epoch, base_sequence: NO_SEQUENCE, last_sequence: NO_SEQUENCE, kind };
        if !batch.attributes().is_control() {
            return Some(Self { kind, ..sequenced.unwrap_or(unsequenced) });
        }

        // Compaction empties a marker only after removing its transaction.
        let record = batch.records(batch.payload()).next()?.ok()?;
        let control = ControlRecord::parse(&record)?;
        let is_commit = control.control_type == ControlType::Commit;
        let kind = BatchKind::Marker { is_commit, coordinator_epoch: control.coordinator_epoch? };
        Some(Self { kind, ..unsequenced })
    }
}

/// `sequence + n`, wrapping from `i32::MAX` to 0 as Kafka does.
pub fn add_to_sequence(sequence: i32, n: i32) -> i32 {
    ((i64::from(sequence) + i64::from(n)) % (i64::from(i32::MAX) + 1)) as i32
}

/// Returns the number of increments from sequence `from` to `to`.
fn sequence_distance(from: i32, to: i32) -> i32 {
    to.wrapping_sub(from) & i32::MAX
}

/// Returns whether sequence `a` is less than half of the sequence space before `b`.
pub fn precedes(a: i32, b: i32) -> bool {
    (1..=i32::MAX / 2).contains(&sequence_distance(a, b))
}

/// The time of a producer's last write by the broker's clock. Unlike record timestamps, clients cannot set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastWrite {
    /// The state was restored from disk.
    Unknown,
    /// No later than this time, at which the state was restored or copied.
    Before(Instant),
    /// This replica saw the write happen.
    At(Instant),
}

/// A batch that was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedBatch {
    /// Sequence of its first record.
    pub base_sequence: i32,
    /// Sequence of its last record.
    pub last_sequence: i32,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// Offset of its last record.
    pub last_offset: Offset,
    /// Its largest timestamp, in milliseconds.
    pub timestamp_ms: i64,
}

/// One producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Producer {
    /// Its current epoch.
    pub epoch: ProducerEpoch,
    /// Its last batches, oldest first, all of this epoch; empty after an epoch change without data.
    pub batches: VecDeque<AppendedBatch>,
    /// The number of sequences known to directly precede the first of `batches` in the log. Not persisted.
    pub earlier_sequences: i32,
    /// When it last wrote, in milliseconds: the largest timestamp of its last batch.
    pub last_timestamp_ms: i64,
    /// The start of its retry window. Not persisted.
    pub last_write: LastWrite,
    /// Coordinator epoch of its last marker, or [`NO_COORDINATOR_EPOCH`].
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub transaction_first_offset: Option<Offset>,
}

impl Producer {
    /// Returns the time of the last write, if that was at least `duration` ago.
    pub fn idle_since(&self, now: Instant, duration: Micros) -> Option<Instant> {
        match self.last_write {
            LastWrite::Unknown => None,
            LastWrite::Before(at) | LastWrite::At(at) => (at.saturating_add(duration) <= now).then_some(at),
        }
    }

    /// Drops the oldest batch, but remembers that its sequences are in the log.
    fn forget_oldest_batch(&mut self) {
        let Some(oldest) = self.batches.pop_front() else { return };
        let Some(next) = self.batches.front() else { return };

        if add_to_sequence(oldest.last_sequence, 1) == next.base_sequence {
            // Beyond half of the sequence space, an earlier batch cannot be told from a later one.
            let count = sequence_distance(oldest.base_sequence, next.base_sequence);
            self.earlier_sequences = self.earlier_sequences.saturating_add(count).min(i32::MAX / 2);
        } else {
            self.earlier_sequences = 0;
        }
    }

    /// Returns whether a marker or a transactional batch has determined this state.
    #[inline]
    pub fn is_transactional(&self) -> bool {
        self.transaction_first_offset.is_some()
            || self.coordinator_epoch != NO_COORDINATOR_EPOCH
            || self.batches.is_empty()
    }
}

/// The effect of a marker on an open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndedTransaction {
    /// First offset of the oldest transaction that was open just before the marker.
    pub first_unstable: Offset,
    /// The index entry, if it was aborted.
    pub aborted: Option<AbortedTransaction>,
}

/// The result of a successful sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SequenceCheck {
    /// The batch continues the producer's sequence.
    New,
    /// The partition has no state for the producer.
    UnknownProducer,
    /// The batch is a retry of this one.
    Duplicate(AppendedBatch),
}

/// All producers of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerState {
    producers: BTreeMap<i64, Producer>,
    /// First offset and producer id of each open transaction.
    open: BTreeSet<(Offset, i64)>,
    /// All transactional batches and markers, also of removed producers, are below this offset.
    pub(crate) transactional_end: Offset,
}

impl ProducerState {
    /// Validates a batch's epoch and sequence before it is appended.
    ///
    /// An unknown producer may start at any sequence, since retention may have deleted its records.
    ///
    /// # Errors
    /// The epoch is stale, the sequence is out of order, or the batch is outside the producer's open transaction.
    pub fn check(&self, batch: ProducerBatch) -> Result<SequenceCheck, AppendError> {
        let Some(producer) = self.producers.get(&batch.producer_id) else { return Ok(SequenceCheck::UnknownProducer) };
        if batch.producer_epoch < producer.epoch {
            return Err(AppendError::StaleEpoch(batch, producer.epoch));
        }
        if batch.base_sequence == NO_SEQUENCE {
            return Ok(SequenceCheck::New);
        }

        // A new epoch starts at sequence 0.
        let mut expected = 0;
        if batch.producer_epoch == producer.epoch {
            let is_same =
                |b: &&AppendedBatch| b.base_sequence == batch.base_sequence && b.last_sequence == batch.last_sequence;
            if let Some(original) = producer.batches.iter().find(is_same) {
                return Ok(SequenceCheck::Duplicate(*original));
            }
            expected = producer.batches.back().map_or(0, |last| add_to_sequence(last.last_sequence, 1));
        }

        if batch.base_sequence == expected {
            match (batch.kind, producer.transaction_first_offset) {
                (BatchKind::Idempotent, Some(_)) => Err(AppendError::OpenTransaction(batch.producer_id)),
                _ => Ok(SequenceCheck::New),
            }
        } else if batch.producer_epoch > producer.epoch {
            Err(AppendError::NewEpochSequence(batch))
        } else {
            Err(AppendError::OutOfOrderSequence(batch, expected))
        }
    }

    /// Returns whether a batch is in the log, but too old for its offset to be known.
    pub fn is_earlier_duplicate(&self, batch: ProducerBatch) -> bool {
        let Some(producer) = self.producers.get(&batch.producer_id) else { return false };
        let Some(oldest) = producer.batches.front() else { return false };

        let is_earlier =
            |sequence| (1..=producer.earlier_sequences).contains(&sequence_distance(sequence, oldest.base_sequence));
        producer.epoch == batch.producer_epoch && is_earlier(batch.base_sequence) && is_earlier(batch.last_sequence)
    }

    /// Validates a marker's epochs before it is appended.
    ///
    /// # Errors
    /// The producer's or the coordinator's epoch is stale.
    pub fn check_marker(&self, marker: Marker) -> Result<(), AppendError> {
        let Some(producer) = self.producers.get(&marker.producer_id) else { return Ok(()) };
        // From version 2 on, a marker with the epoch of the open transaction is a late retry for the previous one.
        let is_late = marker.transaction_version >= 2
            && producer.transaction_first_offset.is_some()
            && marker.producer_epoch == producer.epoch
            && marker.producer_epoch != ProducerEpoch(i16::MAX);

        if marker.producer_epoch < producer.epoch || is_late {
            return Err(AppendError::StaleMarker(marker, producer.epoch));
        }
        if marker.coordinator_epoch < producer.coordinator_epoch {
            return Err(AppendError::CoordinatorFenced(marker, producer.coordinator_epoch));
        }
        Ok(())
    }

    /// Records an appended or replayed batch, and returns the transaction that it ends. Batches already covered by the
    /// state are ignored.
    pub fn append(
        &mut self,
        batch: ProducerBatch,
        base_offset: Offset,
        last_offset: Offset,
        timestamp_ms: i64,
        last_write: LastWrite,
    ) -> Option<EndedTransaction> {
        let producer_id = batch.producer_id;
        let producer = self.producers.entry(producer_id).or_insert_with(|| Producer {
            epoch: batch.producer_epoch,
            batches: VecDeque::new(),
            earlier_sequences: 0,
            last_timestamp_ms: timestamp_ms,
            last_write,
            coordinator_epoch: NO_COORDINATOR_EPOCH,
            transaction_first_offset: None,
        });
        if producer.batches.back().is_some_and(|b| b.last_offset >= base_offset) {
            return None;
        }

        if producer.epoch != batch.producer_epoch {
            producer.epoch = batch.producer_epoch;
            producer.batches.clear();
            producer.earlier_sequences = 0;
        }
        producer.last_timestamp_ms = timestamp_ms;
        producer.last_write = last_write;

        let ProducerBatch { base_sequence, last_sequence, .. } = batch;
        if base_sequence != NO_SEQUENCE {
            if producer.batches.len() == BATCHES_KEPT {
                producer.forget_oldest_batch();
            }
            let appended = AppendedBatch { base_sequence, last_sequence, base_offset, last_offset, timestamp_ms };
            producer.batches.push_back(appended);
        }

        match batch.kind {
            BatchKind::Idempotent => None,
            BatchKind::Transactional => {
                self.transactional_end = last_offset + 1;
                if producer.transaction_first_offset.is_none() {
                    producer.transaction_first_offset = Some(base_offset);
                    self.open.insert((base_offset, producer_id));
                }
                None
            }
            BatchKind::Marker { is_commit, coordinator_epoch } => {
                self.transactional_end = last_offset + 1;
                producer.coordinator_epoch = coordinator_epoch;

                // A marker without an open transaction only updates the epochs.
                let first_offset = producer.transaction_first_offset.take()?;
                self.open.remove(&(first_offset, producer_id));

                let last_stable_offset = self.first_open_offset().unwrap_or(last_offset + 1);
                let aborted = AbortedTransaction { producer_id, first_offset, last_offset, last_stable_offset };
                let first_unstable = first_offset.min(last_stable_offset);
                Some(EndedTransaction { first_unstable, aborted: (!is_commit).then_some(aborted) })
            }
        }
    }

    /// Returns the first offset of the oldest open transaction.
    #[inline]
    pub fn first_open_offset(&self) -> Option<Offset> {
        self.open.first().map(|(first_offset, _)| *first_offset)
    }

    /// Returns the Unix time in milliseconds of the last write of the oldest open transaction.
    pub fn oldest_transaction_timestamp_ms(&self) -> Option<i64> {
        let (_, producer_id) = self.open.first()?;
        Some(self.producers.get(producer_id)?.last_timestamp_ms)
    }

    /// Returns the number of open transactions.
    #[inline]
    pub fn open_transactions(&self) -> usize {
        self.open.len()
    }

    /// Forgets the open transactions, but not their producers.
    pub(crate) fn clear_open_transactions(&mut self) {
        self.open.clear();
        for producer in self.producers.values_mut() {
            producer.transaction_first_offset = None;
        }
    }

    /// Retains only the producers that have an open transaction or are also in `at_end`.
    pub fn retain_known(&mut self, at_end: &Self) {
        self.producers.retain(|id, p| p.transaction_first_offset.is_some() || at_end.producers.contains_key(id));
    }

    /// Removes the producers that match `is_removed`, except those with an open transaction.
    pub fn remove(&mut self, is_removed: impl Fn(&Producer) -> bool) {
        self.producers.retain(|_, producer| producer.transaction_first_offset.is_some() || !is_removed(producer));
    }

    /// Removes the half of the producers with the oldest timestamps, except those with an open transaction. Returns
    /// whether it removed any.
    pub(crate) fn remove_older_half(&mut self) -> bool {
        let idle = self.producers.iter().filter(|(_, producer)| producer.transaction_first_offset.is_none());
        let mut idle: alloc::vec::Vec<_> = idle.map(|(id, producer)| (producer.last_timestamp_ms, *id)).collect();
        idle.sort_unstable();
        for (_, id) in &idle[..idle.len().div_ceil(2)] {
            self.producers.remove(id);
        }
        !idle.is_empty()
    }

    /// Starts the retry windows of the producers that were restored from disk.
    pub fn start_windows(&mut self, now: Instant) {
        for producer in self.producers.values_mut() {
            if producer.last_write == LastWrite::Unknown {
                producer.last_write = LastWrite::Before(now);
            }
        }
    }

    /// Returns the largest timestamp of any producer's last batch, in Unix milliseconds, or -1.
    pub fn newest_timestamp_ms(&self) -> i64 {
        self.producers.values().map(|producer| producer.last_timestamp_ms).max().unwrap_or(-1)
    }

    /// Returns whether this is its producer's last batch, whose header compaction must retain.
    pub fn is_last_batch(&self, batch: &RecordBatch<'_>) -> bool {
        self.producers.get(&batch.producer_id()).is_some_and(|producer| match producer.batches.back() {
            Some(last) => last.last_offset == Offset(batch.last_offset()),
            None => batch.attributes().is_control() && producer.epoch == ProducerEpoch(batch.producer_epoch()),
        })
    }

    /// Restores a producer from a checkpoint.
    pub fn restore(&mut self, producer_id: i64, producer: Producer) {
        assert!(producer.batches.len() <= BATCHES_KEPT, "a checkpoint holds at most five batches of a producer");
        let first_offset = producer.transaction_first_offset;
        let replaced = self.producers.insert(producer_id, producer);

        if let Some(replaced_first) = replaced.and_then(|replaced| replaced.transaction_first_offset) {
            self.open.remove(&(replaced_first, producer_id));
        }
        if let Some(first_offset) = first_offset {
            self.open.insert((first_offset, producer_id));
        }
    }

    /// All producers in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (i64, &Producer)> {
        self.producers.iter().map(|(id, p)| (*id, p))
    }

    /// Returns a producer's state.
    #[inline]
    pub fn get(&self, producer_id: i64) -> Option<&Producer> {
        self.producers.get(&producer_id)
    }

    /// Returns whether the producer is known.
    #[inline]
    pub fn contains(&self, producer_id: i64) -> bool {
        self.producers.contains_key(&producer_id)
    }

    /// Returns the number of producers.
    #[inline]
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Returns whether there are no producers.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(epoch: i16, base: i32, records: i32) -> ProducerBatch {
        ProducerBatch::new(7, ProducerEpoch(epoch), base, records - 1).unwrap()
    }

    fn append(state: &mut ProducerState, b: ProducerBatch, offset: i64) {
        assert!(matches!(state.check(b), Ok(SequenceCheck::New | SequenceCheck::UnknownProducer)));
        let count = i64::from(b.last_sequence.wrapping_sub(b.base_sequence));
        state.append(b, Offset(offset), Offset(offset + count.max(0)), 0, LastWrite::Unknown);
    }

    #[test]
    fn detects_duplicates_of_last_five_batches() {
        let mut state = ProducerState::default();
        for i in 0..7 {
            append(&mut state, batch(0, i * 10, 10), i64::from(i) * 10);
        }
        for i in 2..7 {
            match state.check(batch(0, i * 10, 10)) {
                Ok(SequenceCheck::Duplicate(original)) => assert_eq!(original.base_offset, Offset(i64::from(i) * 10)),
                other => panic!("batch {i}: {other:?}"),
            }
        }
        assert!(matches!(state.check(batch(0, 10, 10)), Err(AppendError::OutOfOrderSequence(_, 70))));
        assert!(matches!(state.check(batch(0, 80, 10)), Err(AppendError::OutOfOrderSequence(_, 70))));
        assert_eq!(state.check(batch(0, 70, 10)), Ok(SequenceCheck::New));
    }

    #[test]
    fn recognizes_earlier_batches_only_from_the_first_that_was_written() {
        let mut state = ProducerState::default();
        for i in 3..11 {
            append(&mut state, batch(0, i * 10, 10), i64::from(i) * 10);
        }
        let earlier: alloc::vec::Vec<_> =
            (0..13).filter(|i| state.is_earlier_duplicate(batch(0, i * 10, 10))).collect();
        assert_eq!(earlier, [3, 4, 5]);
        assert!(!state.is_earlier_duplicate(batch(0, 55, 10)), "it overlaps a later batch");
        assert!(!state.is_earlier_duplicate(batch(1, 30, 10)), "it has another epoch");
    }

    #[test]
    fn fences_old_epoch_and_resets_sequence_on_new() {
        let mut state = ProducerState::default();
        append(&mut state, batch(3, 0, 1), 0);
        assert!(matches!(state.check(batch(2, 1, 1)), Err(AppendError::StaleEpoch(_, ProducerEpoch(3)))));
        assert!(matches!(state.check(batch(4, 1, 1)), Err(AppendError::NewEpochSequence(_))));
        append(&mut state, batch(4, 0, 1), 1);
        assert_eq!(state.check(batch(4, 1, 1)), Ok(SequenceCheck::New));
    }

    #[test]
    fn sequences_wrap() {
        let mut state = ProducerState::default();
        append(&mut state, batch(0, i32::MAX - 1, 2), 0);
        assert_eq!(state.check(batch(0, 0, 1)), Ok(SequenceCheck::New));
        assert_eq!(add_to_sequence(i32::MAX - 1, 3), 1);
    }

    #[test]
    fn replay_is_idempotent() {
        let mut state = ProducerState::default();
        append(&mut state, batch(0, 0, 5), 0);
        append(&mut state, batch(0, 5, 5), 5);
        let before = state.clone();
        state.append(batch(0, 0, 5), Offset(0), Offset(4), 0, LastWrite::Unknown);
        assert_eq!(state, before);
    }
}
