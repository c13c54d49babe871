//! Advancing the log start offset (retention and DeleteRecords), segment deletion and producer expiration.
//!
//! Invariant: a log start offset is durable in the journal before it takes effect, and takes effect before segments are
//! deleted. It therefore never moves backwards across a crash.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros, Now, Offset};

use crate::journal::{EntryKind, Journal, NewEntry};
use crate::log::partition_log::PartitionLog;
use crate::log_table::LogTable;
use crate::read::Reads;
use crate::removal::Removals;
use crate::submit::Io;
use crate::tail_cache::TailCache;
use crate::{AckPoint, Durability, PartitionId};

/// The parts of the store that segment deletion borrows.
pub(crate) struct RetentionContext<'a> {
    pub(crate) io: Io<'a>,
    pub(crate) partitions: &'a mut LogTable,
    pub(crate) tails: &'a mut TailCache,
    pub(crate) removals: &'a mut Removals,
    pub(crate) reads: &'a mut Reads,
}

/// The wall clock without its recent forward steps. A deletion cannot be undone when a wrong clock is corrected.
#[derive(Debug, Default)]
pub(crate) struct ExpiryClock {
    /// The last reading that was trusted.
    trusted: Option<Now>,
    /// The first of the consecutive readings that were ahead of it.
    ahead_since: Option<Instant>,
}

impl ExpiryClock {
    /// The largest step that takes effect at once, in milliseconds.
    const STEP_MAX_MS: i64 = 60_000;
    /// The time after which a larger one does.
    const STEP_DELAY: Micros = Micros::from_secs(900);

    /// The longest time since the newest record that a start takes on trust, in milliseconds.
    const DOWNTIME_MAX_MS: i64 = 3_600_000;

    /// Returns the Unix time in milliseconds.
    #[inline]
    pub(crate) fn read(&self, now: Now) -> i64 {
        let Some(trusted) = self.trusted else { return now.wall_ms };
        let elapsed_ms = now.monotonic.saturating_duration_since(trusted.monotonic).as_millis();
        let expected_ms = trusted.wall_ms.saturating_add_unsigned(elapsed_ms);
        if now.wall_ms.saturating_sub(expected_ms) > Self::STEP_MAX_MS { expected_ms } else { now.wall_ms }
    }

    /// Takes the first reading. A server can boot with a wrong clock, and would then delete the other replicas' records too. So a
    /// time long after the newest replicated record counts as a step.
    #[cold]
    fn start(&mut self, now: Now, partitions: &LogTable) {
        let segments = partitions.iter().filter(|log| log.is_replicated).flat_map(|log| log.segments.iter());
        let newest_ms =
            segments.map(|segment| segment.max_timestamp_ms).filter(|ms| (0..=now.wall_ms).contains(ms)).max();
        let wall_ms = newest_ms.map_or(now.wall_ms, |ms| now.wall_ms.min(ms.saturating_add(Self::DOWNTIME_MAX_MS)));
        self.trusted = Some(Now { wall_ms, ..now });
    }

    fn update(&mut self, now: Now) {
        let is_ahead = self.read(now) < now.wall_ms;
        if !is_ahead || now.monotonic >= *self.ahead_since.get_or_insert(now.monotonic) + Self::STEP_DELAY {
            self.trusted = Some(now);
            self.ahead_since = None;
        }
    }
}

/// The periodic retention check, and the log start offsets and deletions in progress.
#[derive(Debug)]
pub(crate) struct Retention {
    check_interval_ms: u64,
    pub(crate) producer_expiration_ms: u64,
    retry_window: Micros,
    next_check: Instant,
    pub(crate) clock: ExpiryClock,
    /// Log start offsets that are not yet durable: commit sequence, partition, offset.
    pending: VecDeque<(u64, PartitionId, Offset)>,
    /// Partitions whose segments are deleted once their running job ends.
    deferred: Vec<PartitionId>,
}

impl Retention {
    pub(crate) fn new(check_interval_ms: u64, producer_expiration_ms: u64, retry_window: Micros) -> Self {
        Self {
            check_interval_ms,
            producer_expiration_ms,
            retry_window,
            next_check: Instant::ZERO,
            clock: ExpiryClock::default(),
            pending: VecDeque::new(),
            deferred: Vec::new(),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Some(self.next_check)
    }

    /// Cancels further checks, so that no deletion starts after the final write-back pass.
    pub(crate) fn stop(&mut self) {
        self.next_check = Instant::MAX;
    }

    /// Runs the periodic check if it is due. Only offsets below `bound` are deleted.
    #[inline]
    pub(crate) fn poll(&mut self, now: Now, partitions: &mut LogTable, journal: &mut Journal) {
        if now.monotonic < self.next_check {
            return;
        }
        self.next_check = now.monotonic.saturating_add(Micros::from_millis(self.check_interval_ms));
        if self.clock.trusted.is_none() {
            self.clock.start(now, partitions);
        }
        self.clock.update(now);
        let now_ms = self.clock.read(now);

        let expired_ms = now_ms.saturating_sub_unsigned(self.producer_expiration_ms);
        // Timestamps alone would expire an active producer that writes old ones, and its retry would be stored twice.
        let idle_min = self.retry_window.min(Micros(self.producer_expiration_ms.saturating_mul(1_000)));
        for log in partitions.iter_mut().filter(|log| !log.is_truncating()) {
            log.producers.start_windows(now.monotonic);
            log.remove_producers(|producer| {
                producer.last_timestamp_ms <= expired_ms && producer.idle_since(now.monotonic, idle_min).is_some()
            });
            log.unstable_markers.drop_before(log.committed_end());
            // If the journal is full, the next check retries.
            if let Some(target) = log.retention_target(now_ms, log.committed_end())
                && journal.has_reserve(0)
            {
                self.begin_log_start(log, target, journal);
            }
        }
    }

    /// Journals a new log start offset, unless the current or a pending one already covers it.
    pub(crate) fn begin_log_start(
        &mut self,
        log: &mut PartitionLog,
        offset: Offset,
        journal: &mut Journal,
    ) -> AckPoint {
        assert!(!log.is_truncating(), "the log start does not move during a truncation");
        assert!(offset <= log.durable_end, "the log start does not exceed the durable end");

        if offset <= log.log_start {
            return AckPoint::NOW;
        }
        if let Some((_, ack)) = log.log_start_pending.filter(|(pending, _)| offset <= *pending) {
            return ack;
        }

        let placed = journal.append(log_start_entry(log, offset), &[]);
        self.pending.push_back((placed.sequence, log.id(), offset));
        let ack = AckPoint::of(placed.sequence, Durability::Fsync);
        log.log_start_pending = Some((offset, ack));
        ack
    }

    /// Applies the log start offsets of commits up to sequence `durable`, and adds their partitions to `advanced`.
    #[inline]
    pub(crate) fn handle_durable(
        &mut self,
        now: Now,
        durable: u64,
        advanced: &mut Vec<PartitionId>,
        cx: &mut RetentionContext<'_>,
    ) {
        while let Some((_, id, offset)) = self.pending.pop_front_if(|(sequence, ..)| *sequence <= durable) {
            let Some(log) = cx.partitions.get_mut(id) else { continue };
            log.log_start = log.log_start.max(offset);
            log.log_start_pending.take_if(|(pending, _)| *pending == offset);
            advanced.push(id);
            self.trim(now, id, cx);
        }
    }

    /// Retries the deletions that a running job blocked.
    #[inline]
    pub(crate) fn trim_deferred(&mut self, now: Now, cx: &mut RetentionContext<'_>) {
        for id in core::mem::take(&mut self.deferred) {
            self.trim(now, id, cx);
        }
    }

    /// Deletes the segments below the log start offset, in memory and on disk.
    fn trim(&mut self, now: Now, id: PartitionId, cx: &mut RetentionContext<'_>) {
        let Some(log) = cx.partitions.get_mut(id) else { return };
        if log.lock.has_writer() {
            return self.deferred.push(id);
        }

        let deleted = cx.tails.update(log, |log, pool| log.advance_log_start(log.log_start, now.wall_ms, pool));
        if !deleted.is_empty() && log.may_have_files() {
            cx.removals.remove_expired(log, &deleted, &mut cx.io);
        }
        cx.partitions.has_deleted_records |= !deleted.is_empty();
        for segment in &deleted {
            cx.reads.segment_removed(id, segment.base_offset);
        }
    }

    /// Schedules the deletions that a crash interrupted. An affected active segment is rolled first, because its file may
    /// already be gone.
    pub(crate) fn resume_trims(&mut self, partitions: &mut LogTable, tails: &mut TailCache) {
        for log in partitions.iter_mut() {
            if log.log_start <= Offset(0) || log.segments[0].next_offset > log.log_start {
                continue;
            }

            if log.active().len > 0 && log.active().next_offset <= log.log_start {
                tails.update(log, |log, _| log.roll(0));
            }
            self.deferred.push(log.id());
        }
    }
}

/// Returns the journal entry that makes `offset` a partition's log start offset.
pub(crate) fn log_start_entry(partition: &PartitionLog, offset: Offset) -> NewEntry {
    NewEntry {
        kind: EntryKind::LogStart,
        level: Durability::Fsync,
        topic_id: partition.topic_id().0,
        partition: partition.index(),
        leader_epoch: partition.leader_epoch(),
        base_offset: offset,
        last_offset: offset,
        segment_base_offset: partition.active().base_offset,
        payload_crc: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forward_step_of_the_clock_counts_once_it_has_lasted() {
        const MONTH: i64 = 30 * 86_400;
        let mut clock = ExpiryClock::default();

        // The monotonic time, the wall time and the result, in seconds.
        for (monotonic, wall, expected) in [
            (0, 1_000, 1_000),
            (10, 1_040, 1_040),
            (20, MONTH, 1_050),
            (30, 1_060, 1_060),
            (1_000, MONTH, 2_030),
            (1_899, MONTH + 899, 2_929),
            (1_900, MONTH + 900, MONTH + 900),
            (1_910, 500, 500),
        ] {
            let now = Now { monotonic: Instant::ZERO + Micros::from_secs(monotonic), wall_ms: wall * 1_000 };
            clock.update(now);
            assert_eq!(clock.read(now), expected * 1_000, "at {monotonic} s");
        }
    }
}
