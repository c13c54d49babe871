//! Estimates the rates of a device from its throughput.
//!
//! Commit latency alone cannot find a limit, because CPU steal and other tenants delay commits at any load. So, as in BBR
//! (Cardwell et al., 2016), the *capacity* is the highest throughput that the device has recently delivered:
//!
//! 1. Until a limit is known, background work may write a little more than commits do. So write-back keeps up, evenly spaced.
//! 2. If background work starves, a *probe* offers more than the capacity, which then grows with the throughput.
//! 3. The device is *saturated* if commits stall throughout a sample, and it delivers less than was offered. If that happens twice at
//!    the same throughput, this is the limit. All I/O together then stays a little below it, and probes pause.
//! 4. Small commits alone can use up a device's operations. Stalls at a constant rate of operations mark that as a limit.

use core::ops::RangeInclusive;

use corelog_base::config::DiskLimits;
use corelog_base::types::{Instant, Micros};

use super::OPERATION_COST;
use super::load::{Load, OPERATION_BYTES_MAX};

/// The capacity of a device that has shown neither more nor a limit.
const INITIAL: Load = Load::writes(24_000_000, 500);
/// A device that hangs for a while is not taken to be slower than this.
const LOWEST: Load = Load::writes(1_000_000, 100);

/// The budget as a percentage of the capacity: for write-back from memory, for other work, and in a probe. The first is low
/// because the capacity may include a burst, and that work gains nothing from ending early.
const CAUTIOUS_PERCENT: u64 = 70;
pub(super) const USABLE_PERCENT: u64 = 90;
const PROBE_PERCENT: u64 = 130;
/// The least rate of background work while no limit is known, as a percentage of the bytes that commits write.
const WRITE_BACK_PERCENT: u64 = 115;
/// Rates within these percentages of each other count as equal, since a rate limit allows bursts.
const SAME_PERCENT: RangeInclusive<u64> = 90..=112;
/// The same for consecutive samples at a limit on operations, and the number of them that reveal it.
const CONSTANT_PERCENT: RangeInclusive<u64> = 93..=107;
const CONSTANT_SAMPLES_MIN: u64 = 3;
/// A quantity that is used to this percentage may be the one that limits the device.
const SUSPECT_PERCENT: u64 = 80;
/// Background work counts as reading if less than this percentage of its bytes is written.
const READING_PERCENT: u64 = 10;
/// An average moves towards each sample by their difference divided by this.
const AVERAGE_SAMPLES: u64 = 8;
/// Each sample leaves this percentage of the peak of the foreground.
const DECAY_PERCENT: u64 = 99;

/// The time without probes after the device was saturated, and after that has shown its limit.
const SHORT_PAUSE: Micros = Micros::from_secs(3);
const LONG_PAUSE: Micros = Micros::from_secs(120);
/// The longest pause once a sample puts the result of the probe in doubt.
const DOUBTED_PAUSE: Micros = Micros::from_secs(15);
/// Stalls below a limit suggest that it was noise, until it has been confirmed more often than this.
/// Many virtual disks stall at any load.
const DOUBTED_CONFIRMATIONS_MAX: u64 = 1;
/// A probe needs this many starved samples in a row, and more if the capacity is a measured limit. Shorter bursts of work can wait.
const STARVED_SAMPLES_MIN: u64 = 5;
const MEASURED_STARVED_SAMPLES_MIN: u64 = 16;
/// A limit on operations is raised by 1% per this time, so that commits test it again, and forgotten at [`PROBE_PERCENT`].
const RELEASE_STEP: Micros = Micros::from_secs(5);

/// The measurements of a few periods.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The completed I/O per second.
    pub(super) throughput: Load,
    /// The part of it that was not queued.
    pub(super) foreground: Load,
    /// The bytes per second to which commits were paced, or 0.
    pub(super) commit_bytes_max: u64,
    /// Commits stalled in nearly every period.
    pub(super) is_stalled: bool,
    /// Background work was pending nearly all of the time.
    pub(super) is_pending: bool,
    /// Some of it was other work than write-back from memory, which needs no more than the rate of the commits.
    pub(super) wants_more: bool,
}

/// A rate at which commits stalled.
#[derive(Clone, Copy, Debug)]
struct Limit {
    rate: u64,
    found_at: Instant,
}

impl Limit {
    fn age(self, now: Instant) -> Micros {
        now.saturating_duration_since(self.found_at)
    }

    fn released_percent(self, now: Instant) -> u64 {
        100 + self.age(now).0 / RELEASE_STEP.0
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Steady,
    Probing,
    /// The device was saturated. Unless it `had_reads`, that has not shown whether they share the limit.
    Paused {
        length: Micros,
        had_reads: bool,
    },
}

#[derive(Debug)]
pub(super) struct Estimator {
    /// The operator's values, which replace the estimates unless they are 0. Whether reads share them is still measured.
    stated: Load,
    capacity: Load,
    phase: Phase,
    starved_samples: u64,
    /// That of the last [`Sample`].
    wants_more: bool,
    /// The number of samples since background work last did little but read, or clients last read. A probe of the writes stalls
    /// commits, and would let the copier compete with those clients.
    writing_samples: u64,
    /// The recent peak of the foreground while commits stall. Background work must not inherit the rate that it displaces.
    stalled_foreground: Load,
    /// The throughput at which the device was last saturated, and the time.
    saturation: Load,
    saturated_at: Instant,
    /// The number of consecutive saturations that have repeated the one before.
    confirmations: u64,
    /// Until then the capacity is a measured limit, rather than a lower bound.
    measured_until: Instant,
    /// Until then, a probe offers no more of the bytes that saturated the device.
    settled_until: Instant,
    /// The throughput of the previous sample.
    previous: Load,
    /// The number of consecutive samples with stalls at a constant rate of write operations.
    constant_samples: u64,
    /// The rate of write operations over the last seconds. Unlike a sample, it cannot exceed a limit by much.
    average_operations: u64,
    operations_limit: Option<Limit>,
}

impl Estimator {
    pub(super) fn new(limits: DiskLimits) -> Self {
        let DiskLimits { bytes_per_second, operations_per_second } = limits;
        let initial = stated_or(Load::writes(bytes_per_second, operations_per_second), INITIAL);
        let stated = Load([bytes_per_second, operations_per_second, 0, 0]);
        Self {
            stated,
            capacity: initial,
            phase: Phase::Steady,
            starved_samples: 0,
            wants_more: true,
            writing_samples: 0,
            stalled_foreground: Load::default(),
            saturation: Load::default(),
            saturated_at: Instant::ZERO,
            confirmations: 0,
            measured_until: Instant::ZERO,
            settled_until: Instant::ZERO,
            previous: Load::default(),
            constant_samples: 0,
            average_operations: 0,
            operations_limit: None,
        }
    }

    pub(super) fn capacity(&self) -> Load {
        self.capacity
    }

    /// Returns the rate for background work, given that of the I/O that is not queued.
    pub(super) fn spare(&self, now: Instant, foreground: Load) -> Load {
        let mut budget = self.budget(now, foreground);
        if self.operations_limit.is_some() {
            let operations = self.known_limit(now).percent(USABLE_PERCENT).write_operations();
            budget = budget.zip(Load([u64::MAX, operations, u64::MAX, u64::MAX]), u64::min);
        }
        budget.zip(foreground.zip(self.stalled_foreground, u64::max), u64::saturating_sub)
    }

    /// Returns the rate for all I/O together.
    fn budget(&self, now: Instant, foreground: Load) -> Load {
        let mut budget = self.capacity.percent(USABLE_PERCENT);
        if self.phase == Phase::Probing {
            // A probe for reads that have their own limit never ends. Bursts of writes must not use it.
            let probe = self.capacity.percent(PROBE_PERCENT);
            let writes = if self.writing_samples >= STARVED_SAMPLES_MIN { probe } else { budget };

            // If the device was saturated with few writes, its limit is on reads and writes together.
            let is_settled = now < self.settled_until;
            let is_shared = self.saturation.written_bytes() < self.capacity.percent(SUSPECT_PERCENT).written_bytes();
            let written_bytes = if is_settled { budget } else { writes }.written_bytes();
            let bytes = if is_settled && is_shared { budget } else { probe }.bytes();
            budget = Load([written_bytes, writes.write_operations(), bytes, probe.operations()]);
        }

        let bytes = foreground.percent(WRITE_BACK_PERCENT).written_bytes();
        let operations = if self.operations_limit.is_some() { 0 } else { bytes / OPERATION_COST };
        let mut with_write_back = foreground;
        with_write_back += Load::writes(bytes, operations);

        if !self.wants_more {
            let enough = self.capacity.percent(CAUTIOUS_PERCENT).zip(with_write_back, u64::max).written_bytes();
            budget = budget.zip(Load([enough, u64::MAX, u64::MAX, u64::MAX]), u64::min);
        }
        if !self.is_measured(now) {
            budget = budget.zip(with_write_back, u64::max);
        }
        stated_or(self.stated.percent(USABLE_PERCENT), budget)
    }

    fn is_measured(&self, now: Instant) -> bool {
        now < self.measured_until
    }

    /// Returns the write rates beyond which commits are known to stall, with 0 for those that are unknown.
    pub(super) fn known_limit(&self, now: Instant) -> Load {
        let bytes = if self.is_measured(now) { self.capacity.written_bytes() } else { 0 };
        let operations = self.operations_limit.map_or(0, |limit| limit.rate * limit.released_percent(now) / 100);
        stated_or(self.stated, Load::writes(bytes, operations))
    }

    pub(super) fn handle_sample(&mut self, now: Instant, sample: Sample) {
        self.wants_more = sample.wants_more;
        let is_starved = sample.is_pending && (sample.wants_more || sample.is_stalled);
        self.starved_samples = if is_starved { self.starved_samples + 1 } else { 0 };
        let background = sample.throughput.zip(sample.foreground, u64::saturating_sub);
        let is_reading = background.written_bytes() < background.percent(READING_PERCENT).bytes();
        self.writing_samples = if is_reading || has_reads(sample.foreground) { 0 } else { self.writing_samples + 1 };

        let peak = self.stalled_foreground.percent(DECAY_PERCENT).zip(sample.foreground, u64::max);
        self.stalled_foreground = if sample.is_stalled { peak } else { Load::default() };

        // A checkpoint alone does not use the budget.
        let is_writing_back =
            sample.throughput.percent(SUSPECT_PERCENT).written_bytes() > sample.foreground.written_bytes();
        let has_demand = sample.is_pending && (sample.wants_more || is_writing_back);
        let offered = self.budget(now, self.stalled_foreground);

        // Commits that reach their paced rate were offered no more. A lower capacity would slow them again, without end.
        let is_paced =
            (1..=sample.foreground.percent(*SAME_PERCENT.end()).written_bytes()).contains(&sample.commit_bytes_max);
        let falls_short = has_demand && !is_paced && sample.throughput.percent_of(offered) < *SAME_PERCENT.start();
        let lacks_operations = self.update_operations_limit(now, sample);

        // A device that is beginning to stall has just allowed a burst.
        let previous = core::mem::replace(&mut self.previous, sample.throughput);
        let sustained = if sample.is_stalled { sample.throughput.zip(previous, u64::min) } else { sample.throughput };
        let has_grown = sustained.percent_of(self.capacity) > *SAME_PERCENT.end();

        match self.phase {
            Phase::Steady | Phase::Probing if sample.is_stalled && falls_short && !lacks_operations => {
                return self.handle_saturation(now, sample.throughput);
            }
            Phase::Paused { length, had_reads } => {
                let may_be_noise = sample.is_stalled && self.confirmations <= DOUBTED_CONFIRMATIONS_MAX;
                let is_doubted = has_grown || may_be_noise || (has_reads(sample.throughput) && !had_reads);
                let pause = if is_doubted { length.min(DOUBTED_PAUSE) } else { length };

                // No burst lasts for two samples, so these stalls had another cause, such as a lack of CPU time.
                let lasting = sample.throughput.zip(previous, u64::min);
                let is_disproved = lasting.written_bytes() > self.capacity.percent(*SAME_PERCENT.end()).written_bytes();
                if now < self.saturated_at + pause && !is_disproved {
                    return;
                }

                // More reads or operations are no reason to stall commits at the same bytes again.
                let is_settled = !is_disproved && !may_be_noise;
                self.settled_until = if is_settled { self.saturated_at + length } else { now };
            }
            Phase::Steady | Phase::Probing => {}
        }

        self.capacity = stated_or(self.stated, self.capacity.zip(sustained, u64::max));

        let samples_min = if self.is_measured(now) { MEASURED_STARVED_SAMPLES_MIN } else { STARVED_SAMPLES_MIN };
        self.phase = if self.starved_samples >= samples_min { Phase::Probing } else { Phase::Steady };
    }

    /// Returns whether the stalls may come from a limit that commits were not keeping to.
    fn update_operations_limit(&mut self, now: Instant, sample: Sample) -> bool {
        let rate = sample.throughput.write_operations();
        let average = (self.average_operations * (AVERAGE_SAMPLES - 1) + rate) / AVERAGE_SAMPLES;
        self.average_operations = average;

        // A limit that the device has exceeded for seconds was none.
        self.operations_limit
            .take_if(|limit| limit.released_percent(now).max(average * 100 / limit.rate) > PROBE_PERCENT);

        // Large commits also have a constant rate, whether the device's bytes or the CPU limit them.
        if sample.throughput.written_bytes() > rate * OPERATION_BYTES_MAX / 2 {
            self.constant_samples = 0;
            return false;
        }

        // Spaced commits use less than the limit. If stalls could lower it, noise would do so again and again.
        let known = self.operations_limit.map_or(0, |limit| limit.rate);
        let lasting = rate.min(self.previous.write_operations());
        let highest = lasting.max(if known > 0 { known } else { self.capacity.write_operations() });
        let is_constant = CONSTANT_PERCENT.contains(&(rate * 100 / self.previous.write_operations().max(1)));
        if !is_constant || !sample.is_stalled {
            self.constant_samples = 0;
        }
        self.constant_samples += u64::from(sample.is_stalled);

        let samples_min = if self.operations_limit.is_some() { 1 } else { CONSTANT_SAMPLES_MIN };

        // The capacity may include a burst, since Linux delays no writes of metadata.
        let percent_min = if self.operations_limit.is_some() { *SAME_PERCENT.start() } else { SUSPECT_PERCENT };
        if !sample.is_stalled || !(percent_min..=*SAME_PERCENT.end()).contains(&(rate * 100 / highest)) {
            return false;
        }
        if self.constant_samples < samples_min {
            return true;
        }

        let rate = if known > 0 { known.max(average) } else { lasting };
        let previous = self.operations_limit.replace(Limit { rate, found_at: now });
        previous.is_none_or(|limit| limit.age(now) > RELEASE_STEP)
    }

    fn handle_saturation(&mut self, now: Instant, throughput: Load) {
        let previous = core::mem::replace(&mut self.saturation, throughput);
        self.saturated_at = now;

        // A real limit repeats itself, and noise does not.
        let is_same = |rate: u64, previous: u64| SAME_PERCENT.contains(&(rate * 100 / previous.max(1)));
        let has_same_writes = is_same(throughput.written_bytes(), previous.written_bytes());
        let has_same_total = is_same(throughput.bytes(), previous.bytes());
        let is_confirmed = has_same_writes
            || has_same_total
            || (self.is_measured(now) && is_same(throughput.bytes(), self.capacity.bytes()));
        self.confirmations = if is_confirmed { self.confirmations + 1 } else { 0 };

        // The lower of two such rates includes less of a burst.
        let throughput =
            throughput.zip(previous, |rate, previous| if is_same(rate, previous) { rate.min(previous) } else { rate });

        // Only the quantities that were used the most can have caused the stalls.
        let suspect_percent = throughput.percent_of(self.capacity) * SUSPECT_PERCENT / 100;
        let mut measured = self.capacity.zip(throughput, |capacity, used| {
            if used * 100 >= capacity * suspect_percent { used } else { capacity.max(used) }
        });
        if has_same_writes && !has_same_total && is_same(throughput.written_bytes(), measured.written_bytes()) {
            // The reads made no difference, so they have a limit of their own.
            let writes = Load::writes(throughput.written_bytes(), measured.write_operations());
            measured = measured.zip(writes.with_reads(), u64::max);
        }
        let floor = if is_confirmed { LOWEST } else { self.capacity.percent(USABLE_PERCENT).zip(LOWEST, u64::max) };
        self.capacity = stated_or(self.stated, measured.zip(floor, u64::max));

        let length = if is_confirmed { LONG_PAUSE } else { SHORT_PAUSE };
        self.measured_until = self.measured_until.max(now + length + length);
        self.phase = Phase::Paused { length, had_reads: has_reads(throughput) };
    }
}

fn has_reads(throughput: Load) -> bool {
    throughput.percent(*SAME_PERCENT.start()).bytes() > throughput.written_bytes()
}

/// Replaces the zeros in `stated` with the values of `estimate`.
fn stated_or(stated: Load, estimate: Load) -> Load {
    stated.zip(estimate, |stated, estimate| if stated > 0 { stated } else { estimate })
}
