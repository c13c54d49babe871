//! Estimates the rates of a device from its throughput.
//!
//! Commit latency alone cannot find a limit, because CPU steal and other tenants delay commits at any load. So, as in BBR
//! (Cardwell et al., 2016), the *capacity* is the highest throughput that the device has recently delivered:
//!
//! 1. All I/O together stays a little below the capacity, where it delays no commit.
//! 2. If that starves background work, a *probe* offers more than the capacity, which then grows with the throughput.
//! 3. A probe *fails* if commits stall throughout it and the throughput does not grow. The capacity is then that throughput,
//!    and probes pause.
//! 4. Small commits use up a device's operations without any probe. Stalls at the highest rate of operations mark that as a limit.

use core::ops::RangeInclusive;

use corelog_base::config::DiskLimits;
use corelog_base::types::{Instant, Micros};

use super::load::Load;

/// The capacity of a device that has shown neither more nor a limit.
const INITIAL: Load = Load::writes(32_000_000, 1_000);
/// A device that hangs for a while is not taken to be slower than this.
const LOWEST: Load = Load::writes(1_000_000, 100);

/// The budget as a percentage of the capacity, usually and in a probe.
const USABLE_PERCENT: u64 = 90;
const PROBE_PERCENT: u64 = 130;
/// Rates within these percentages of each other count as equal, since a rate limit allows bursts.
const SAME_PERCENT: RangeInclusive<u64> = 90..=112;
/// A quantity that is used to this percentage may be the one that limits the device.
const SUSPECT_PERCENT: u64 = 80;
/// Each sample leaves this percentage of an unused capacity, since devices get slower too.
const DECAY_PERCENT: u64 = 99;

/// The time without probes after one has failed, and after two have failed at the same throughput.
const SHORT_PAUSE: Micros = Micros::from_secs(5);
const LONG_PAUSE: Micros = Micros::from_secs(120);
/// The longest pause once a sample puts the result of the probe in doubt.
const DOUBTED_PAUSE: Micros = Micros::from_secs(15);
/// A probe needs this many starved samples in a row, and more if the capacity is a measured limit. Shorter bursts of work can wait.
const STARVED_SAMPLES_MIN: u64 = 3;
const MEASURED_STARVED_SAMPLES_MIN: u64 = 10;
/// A limit on operations is raised by 1% per this time, so that commits test it again, and forgotten at [`PROBE_PERCENT`].
const RELEASE_STEP: Micros = Micros::from_secs(5);

/// The measurements of about a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The completed I/O per second.
    pub(super) throughput: Load,
    /// The part of it that was not queued.
    pub(super) foreground: Load,
    /// Commits stalled in nearly every period.
    pub(super) is_stalled: bool,
    /// Background work was pending nearly all of the time.
    pub(super) is_starved: bool,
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
    /// A probe has failed. Unless it `had_reads`, it has not shown whether they share the limit.
    Paused {
        length: Micros,
        had_reads: bool,
    },
}

#[derive(Debug)]
pub(super) struct Estimator {
    /// The operator's values, which replace the estimates unless they are 0. Whether reads share them is still measured.
    stated: Load,
    /// The capacity at startup, to which an unused one decays.
    initial: Load,
    capacity: Load,
    phase: Phase,
    starved_samples: u64,
    /// The recent peak of the foreground while commits stall. Background work must not inherit the rate that it displaces.
    stalled_foreground: Load,
    /// The bytes per second of the last failed probe.
    failed_probe: Option<Limit>,
    operations_limit: Option<Limit>,
}

impl Estimator {
    pub(super) fn new(limits: DiskLimits) -> Self {
        let DiskLimits { bytes_per_second, operations_per_second } = limits;
        let initial = stated_or(Load::writes(bytes_per_second, operations_per_second), INITIAL);
        let stated = Load([bytes_per_second, operations_per_second, 0, 0]);
        Self {
            stated,
            initial,
            capacity: initial,
            phase: Phase::Steady,
            starved_samples: 0,
            stalled_foreground: Load::default(),
            failed_probe: None,
            operations_limit: None,
        }
    }

    pub(super) fn capacity(&self) -> Load {
        self.capacity
    }

    /// Returns the rate for background work, given that of the I/O that is not queued.
    pub(super) fn spare(&self, now: Instant, foreground: Load) -> Load {
        let usable = self.capacity.percent(USABLE_PERCENT);
        let budget = match self.phase {
            Phase::Probing => self.capacity.percent(PROBE_PERCENT),
            // On a fast device, the capacity only reflects the load, and is no reason to stop background work.
            Phase::Steady if !self.is_measured(now) => usable.zip(foreground.percent(PROBE_PERCENT), u64::max),
            Phase::Steady | Phase::Paused { .. } => usable,
        };
        let budget = stated_or(self.stated.percent(USABLE_PERCENT), budget);
        budget.zip(foreground.zip(self.stalled_foreground, u64::max), u64::saturating_sub)
    }

    /// Returns whether the capacity is a recently measured limit, rather than a lower bound.
    fn is_measured(&self, now: Instant) -> bool {
        self.failed_probe.is_some_and(|limit| limit.age(now).0 < 2 * LONG_PAUSE.0)
    }

    /// Returns the write rates beyond which commits are known to stall, with 0 for those that are unknown.
    pub(super) fn known_limit(&self, now: Instant) -> Load {
        let bytes = if self.is_measured(now) { self.capacity.written_bytes() } else { 0 };
        let operations = self.operations_limit.map_or(0, |limit| limit.rate * limit.released_percent(now) / 100);
        stated_or(self.stated, Load::writes(bytes, operations))
    }

    pub(super) fn handle_sample(&mut self, now: Instant, sample: Sample) {
        self.starved_samples = if sample.is_starved { self.starved_samples + 1 } else { 0 };
        let peak = self.stalled_foreground.percent(DECAY_PERCENT).zip(sample.foreground, u64::max);
        self.stalled_foreground = if sample.is_stalled { peak } else { Load::default() };

        let lacks_operations = self.update_operations_limit(now, sample);
        let has_grown = sample.throughput.percent_of(self.capacity) > *SAME_PERCENT.end();

        match self.phase {
            Phase::Probing if sample.is_starved && sample.is_stalled && !has_grown && !lacks_operations => {
                return self.handle_failed_probe(now, sample.throughput);
            }
            Phase::Paused { length, had_reads } => {
                let is_doubted = has_grown || sample.is_stalled || (has_reads(sample.throughput) && !had_reads);
                let length = if is_doubted { length.min(DOUBTED_PAUSE) } else { length };
                if self.failed_probe.is_some_and(|limit| limit.age(now) < length) {
                    return;
                }
            }
            Phase::Steady | Phase::Probing => {}
        }

        let kept = if self.is_measured(now) { self.capacity } else { self.capacity.percent(DECAY_PERCENT) };
        let floor = self.capacity.zip(self.initial, u64::min).zip(sample.throughput, u64::max);
        self.capacity = stated_or(self.stated, kept.zip(floor, u64::max));

        let samples_min = if self.is_measured(now) { MEASURED_STARVED_SAMPLES_MIN } else { STARVED_SAMPLES_MIN };
        self.phase = if self.starved_samples >= samples_min { Phase::Probing } else { Phase::Steady };
    }

    /// Returns whether the sample has revealed a limit that commits were not keeping to.
    fn update_operations_limit(&mut self, now: Instant, sample: Sample) -> bool {
        self.operations_limit.take_if(|limit| limit.released_percent(now) > PROBE_PERCENT);

        // Spaced commits use less than the limit. If stalls could lower it, noise would do so again and again.
        let known = self.operations_limit.map_or(0, |limit| limit.rate);
        let rate = sample.throughput.write_operations();
        let highest = self.capacity.write_operations().max(known);
        if !sample.is_stalled || !SAME_PERCENT.contains(&(rate * 100 / highest)) {
            return false;
        }

        let previous = self.operations_limit.replace(Limit { rate: rate.max(known), found_at: now });
        previous.is_none_or(|limit| limit.age(now) > RELEASE_STEP)
    }

    fn handle_failed_probe(&mut self, now: Instant, throughput: Load) {
        // Only the quantities that were used the most can have caused the stalls.
        let suspect_percent = throughput.percent_of(self.capacity) * SUSPECT_PERCENT / 100;
        let measured = self
            .capacity
            .zip(throughput, |capacity, used| if used * 100 >= capacity * suspect_percent { used } else { capacity });
        self.capacity = stated_or(self.stated, measured.zip(LOWEST, u64::max));

        // A real limit repeats itself, and noise does not.
        let rate = throughput.bytes().max(1);
        let previous = self.failed_probe.replace(Limit { rate, found_at: now });
        let is_confirmed = previous.is_some_and(|limit| SAME_PERCENT.contains(&(rate * 100 / limit.rate)));
        let length = if is_confirmed { LONG_PAUSE } else { SHORT_PAUSE };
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
