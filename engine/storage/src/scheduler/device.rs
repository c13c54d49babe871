//! The budget of one device, which all shards share.
//!
//! Each rate has a [`Clock`]: the time until which it is used up. A shard that starts I/O advances the clock by the time
//! that this I/O takes at the rate, and starts no more until then. So busy shards take turns, and idle ones reserve nothing.

use alloc::sync::Arc;

use corelog_base::config::DiskLimits;
use corelog_base::io::WriteCounter;
use corelog_base::types::{Instant, Micros};

use super::calibration::Calibration;
use super::estimator::{Estimator, Sample, USABLE_PERCENT};
use super::load::{Clock, Load, OPERATION_BYTES_MAX};
use super::{CATCH_UP, Class, OPERATION_COST};
use crate::journal::CommitTimes;

/// The interval between updates of the rates. Linux enforces I/O limits in slices of up to 100 ms, so a device at its limit
/// stalls commits in every period. With the wait for the next report, a sample has about a whole number of those slices.
pub(super) const PERIOD: Micros = Micros::from_millis(114);
/// A sample must be shorter than a pass, and than the reading and the writing of a round of the copier.
const PERIODS_PER_SAMPLE: u64 = 5;
/// The time constant of the average rates.
const SMOOTHING: Micros = Micros::from_millis(500);
/// A device counts as busy for this long after a commit, since producers may only be waiting for a stalled replica.
const BUSY_TIME: Micros = Micros::from_millis(300);
/// The spare rate counts only from this percentage of the capacity, so that no piece reserves it for long.
const SPARE_PERCENT_MIN: u64 = 3;
/// The percentage of a known limit that commits leave beyond the background's present use, so that this can grow.
const HEADROOM_PERCENT: u64 = 15;
/// A measured capacity can be too low by this percentage, which must not come out of the commits' share.
const ERROR_PERCENT: u64 = 5;
/// If this percentage of the foreground's bytes is queued while commits stall, producers are limited by the device. There is then no
/// spare rate, whatever the estimate says.
const OVERLOAD_PERCENT: u64 = 70;
/// Checkpoints wait for small writes of indexes, so they get this many times their share of the operations.
const CHECKPOINT_OPERATION_SHARES: u64 = 4;
/// The most that a shard reserves in order to get a turn.
const TURN: Load = Load::writes(OPERATION_BYTES_MAX, 1);

/// The use of a device over some time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// Commits, and other I/O that is not queued.
    pub(super) foreground: Load,
    pub(super) background: Load,
    /// The bytes of the commits that waited behind others.
    pub(super) queued_bytes: u64,
    /// The time for which background work was pending.
    pub(super) pending: Micros,
    /// See [`Sample::wants_more`].
    pub(super) wants_more: bool,
    pub(super) has_commits: bool,
    pub(super) has_stalls: bool,
    /// The share of the device that required copying has claimed.
    pub(super) copy_percent: u64,
}

impl Usage {
    fn add(&mut self, other: Self) {
        self.foreground += other.foreground;
        self.background += other.background;
        self.queued_bytes += other.queued_bytes;
        self.pending.0 += other.pending.0;
        self.wants_more |= other.wants_more;
        self.has_commits |= other.has_commits;
        self.has_stalls |= other.has_stalls;
        self.copy_percent = self.copy_percent.max(other.copy_percent);
    }
}

/// The rates of the current period. Each shard has a copy. Only the capacity counts operations as the device does.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    pub(super) capacity: Load,
    /// The part of the budget that the foreground leaves, if any.
    pub(super) spare: Option<Load>,
    /// The limit on all commits together, with 0 for none.
    pub(super) commits: Load,
    pub(super) busy_until: Instant,
}

/// The rate from which a piece of background work is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Spare,
    /// The guaranteed percentage of a class.
    Share(Class, u64),
}

#[derive(Debug)]
pub(super) struct Device {
    estimator: Estimator,
    calibration: Calibration,
    rates: Rates,
    /// Average rates.
    foreground: Load,
    background: Load,
    queued_bytes: u64,
    period: Usage,
    period_start: Instant,
    /// The time up to which pending work is counted.
    pending_until: Instant,
    sample: PartialSample,
    spare_clock: Clock,
    /// Indexed by [`Class`].
    share_clocks: [Clock; Class::ALL.len()],
    commit_clock: Clock,
    round: Round,
}

/// Spaced commits of all shards start together, in *rounds*. A request that spans shards then waits half a round on average. If the
/// shards took turns, it would always wait for the one that has just committed. The file system can also merge their syncs.
#[derive(Debug, Default)]
struct Round {
    end: Instant,
    /// The operations of the commits after the first.
    later_operations: u64,
}

/// The periods since the last [`Sample`].
#[derive(Debug, Default)]
struct PartialSample {
    foreground: Load,
    total: Load,
    length: Micros,
    pending: Micros,
    stalled: Micros,
    wants_more: bool,
}

impl Device {
    pub(super) fn new(limits: DiskLimits, counter: Option<Arc<dyn WriteCounter>>) -> Self {
        let mut device = Self {
            estimator: Estimator::new(limits),
            calibration: Calibration::new(counter),
            rates: Rates::default(),
            foreground: Load::default(),
            background: Load::default(),
            queued_bytes: 0,
            period: Usage::default(),
            period_start: Instant::ZERO,
            pending_until: Instant::ZERO,
            sample: PartialSample::default(),
            spare_clock: Clock::default(),
            share_clocks: Default::default(),
            commit_clock: Clock::default(),
            round: Round::default(),
        };
        device.divide_budget(Instant::ZERO, 0);
        device
    }

    /// Takes a shard's usage since its last report, and returns the current rates.
    pub(super) fn report(&mut self, now: Instant, mut usage: Usage) -> Rates {
        // The times of several shards overlap.
        if usage.pending > Micros::ZERO {
            usage.pending = usage.pending.min(now.saturating_duration_since(self.pending_until));
            self.pending_until = self.pending_until.max(now);
        }
        self.period.add(usage);
        if usage.has_commits {
            self.rates.busy_until = now + BUSY_TIME;
        }

        let length = now.saturating_duration_since(self.period_start);
        if length >= PERIOD {
            let period = core::mem::take(&mut self.period);
            self.period_start = now;
            self.measure(now, period, length);
            self.divide_budget(now, period.copy_percent);
        }
        self.rates
    }

    fn measure(&mut self, now: Instant, mut period: Usage, length: Micros) {
        let percent =
            self.calibration.end_period(period.foreground.write_operations() + period.background.write_operations());
        period.foreground = period.foreground.scale_write_operations(percent);
        period.background = period.background.scale_write_operations(percent);

        let weight = length.min(SMOOTHING).0;
        let average = |old: u64, new: u64| (old * (SMOOTHING.0 - weight) + new * weight) / SMOOTHING.0;
        self.foreground = self.foreground.zip(period.foreground.per_second(length), average);
        self.background = self.background.zip(period.background.per_second(length), average);
        let queued_bytes = if period.has_stalls { period.queued_bytes } else { 0 };
        self.queued_bytes = average(self.queued_bytes, queued_bytes * 1_000_000 / length.0);

        self.sample.foreground += period.foreground;
        self.sample.total += period.foreground;
        self.sample.total += period.background;
        self.sample.length.0 += length.0;
        self.sample.pending.0 += period.pending.min(length).0;
        self.sample.wants_more |= period.wants_more;
        if period.has_stalls {
            self.sample.stalled.0 += length.0;
        }

        if self.sample.length.0 >= PERIODS_PER_SAMPLE * PERIOD.0 {
            let PartialSample { foreground, total, length, pending, stalled, wants_more } =
                core::mem::take(&mut self.sample);
            let nearly_all = Micros(length.0 / 6 * 5);
            let throughput = total.per_second(length);
            let foreground = foreground.per_second(length);
            let sample = Sample {
                throughput,
                foreground,
                commit_bytes_max: self.rates.commits.written_bytes(),
                is_stalled: stalled >= nearly_all,
                is_pending: pending >= nearly_all,
                wants_more,
            };
            self.estimator.handle_sample(now, sample);
        }
    }

    fn divide_budget(&mut self, now: Instant, copy_percent: u64) {
        let capacity = self.estimator.capacity();
        self.rates.capacity = capacity;

        // Fewer commits carry the same records, so commits yield operations to any work, but bytes only to required copying.
        let limit = self.estimator.known_limit(now);
        let unused = limit.percent(100 - HEADROOM_PERCENT).zip(self.background, u64::saturating_sub);
        let operations = unused.write_operations().max(limit.write_operations() / 3);
        let bytes = unused.written_bytes().max(limit.percent(100 + ERROR_PERCENT - copy_percent).written_bytes());
        self.rates.commits =
            self.calibration.estimate(Load::writes(if copy_percent > 0 { bytes } else { 0 }, operations));

        let yielded = (limit.percent(USABLE_PERCENT).write_operations() - operations)
            .max(capacity.percent(HEADROOM_PERCENT).write_operations());
        let spare = self.estimator.spare(now, self.foreground).zip(Load::writes(0, yielded), u64::max);
        let is_overloaded = self.queued_bytes > self.foreground.percent(OVERLOAD_PERCENT).written_bytes();
        let has_spare = !is_overloaded && capacity.percent(SPARE_PERCENT_MIN).percent_of(spare) <= 100;
        self.rates.spare = has_spare.then_some(self.calibration.estimate(spare));
    }

    /// Returns the clock of `source`, and its rate.
    fn clock(&mut self, source: Source) -> (&mut Clock, Load) {
        match source {
            Source::Spare => (&mut self.spare_clock, self.rates.spare.unwrap_or_default()),
            Source::Share(class, percent) => {
                let mut rate = self.calibration.estimate(self.rates.capacity);
                if class == Class::Copy {
                    // Large commits show few of a device's operations. The share is that of the writes, each of which needs a read.
                    rate = rate.zip(Load::writes(0, rate.written_bytes() / OPERATION_COST), u64::max).with_reads();
                } else if class == Class::Checkpoint {
                    rate = rate.scale_write_operations(100 * CHECKPOINT_OPERATION_SHARES);
                }
                (&mut self.share_clocks[class as usize], rate.percent(percent))
            }
        }
    }

    /// Returns when a shard that was idle may start `load`. If the rate is in use, it takes a turn after the other shards.
    pub(super) fn join(&mut self, now: Instant, load: Load, source: Source) -> Clock {
        let (clock, rate) = self.clock(source);
        let turn = if clock.due(load) > now { load.zip(TURN, u64::min) } else { Load::default() };
        clock.advance(now, turn, rate)
    }

    /// Charges a piece that was due at `from`. Returns when the shard's next one is due.
    pub(super) fn charge(&mut self, from: Instant, load: Load, source: Source) -> Clock {
        // A share comes out of the spare rate as far as that goes, and only then at the expense of commits.
        if source != Source::Spare && self.spare_clock.due(load) < from + SMOOTHING {
            self.charge(from, load, Source::Spare);
        }
        let (clock, rate) = self.clock(source);
        clock.advance(from, load, rate)
    }

    /// Charges commits, and returns when the shard's next one is due.
    pub(super) fn charge_commits(&mut self, now: Instant, load: Load) -> CommitTimes {
        let from = Instant(now.0.saturating_sub(CATCH_UP.0));
        let mut clock = self.commit_clock.advance(from, load, self.rates.commits);

        if now < self.round.end {
            self.round.later_operations += load.write_operations();
        } else {
            // The other shards are expected to commit as in the last round. The next one makes up for a difference.
            let expected = Load::writes(0, self.round.later_operations);
            let end = clock.advance(from, expected, self.rates.commits).due(Load::writes(0, 1));
            self.round = Round { end, later_operations: 0 };
        }

        let unless_past = |at: Instant| if at > now { at } else { Instant::ZERO };
        CommitTimes { small: unless_past(self.round.end), any: unless_past(clock.due(Load::writes(1, 0))) }
    }
}
