//! The phases of a run with a backlog: the consumers pause until it has built up, and then drain it. As in the OpenMessaging
//! Benchmark, the workload's duration follows after that.

use crate::outcome::Interval;

/// A backlog of this many records counts as drained. So does one of a tenth of an interval's records, which are on their way.
const DRAINED_RECORDS: u64 = 1000;

/// The consumers have failed if the backlog has grown to this multiple of its size, after this long.
const GROWTH_MAX: u64 = 2;
const DRAIN_SECONDS_MIN: f64 = 60.0;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Backlog {
    Building {
        /// Records that this process has yet to write.
        remaining: u64,
    },
    Draining {
        /// Seconds since the start of the measurement.
        since: f64,
        /// The backlog at that time, plus an allowance for the records on their way.
        size: u64,
    },
    Drained {
        /// The time that draining took.
        seconds: f64,
    },
    /// The consumers are slower than the producers.
    Growing,
}

impl Backlog {
    /// Returns the phase after a measured interval. `drain_ratio` is the fraction of the backlog that must be drained.
    pub(super) fn after(self, interval: &Interval, drain_ratio: f64) -> Self {
        let negligible = DRAINED_RECORDS.max(interval.records_in.max(interval.records_out) / 10);
        match self {
            Self::Building { remaining } if remaining > interval.records_in => {
                Self::Building { remaining: remaining - interval.records_in }
            }
            Self::Building { .. } => Self::Draining { since: interval.until, size: interval.backlog + negligible },
            Self::Draining { since, size } => {
                let allowed = negligible.max((size as f64 * (1.0 - drain_ratio)) as u64);
                let seconds = interval.until - since;
                if interval.backlog <= allowed || drain_ratio == 0.0 {
                    Self::Drained { seconds }
                } else if interval.backlog > size * GROWTH_MAX && seconds > DRAIN_SECONDS_MIN {
                    Self::Growing
                } else {
                    self
                }
            }
            Self::Drained { .. } | Self::Growing => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the last phase when 10,000 records are written per second, and `read_rate` are read after the pause.
    fn outcome(read_rate: u64, drain_ratio: f64) -> Backlog {
        let mut phase = Backlog::Building { remaining: 100_000 };
        let mut interval = Interval { records_in: 10_000, ..Interval::default() };
        for second in 1..1000 {
            let read = if matches!(phase, Backlog::Building { .. }) { 0 } else { read_rate };
            interval.until = f64::from(second);
            interval.backlog = (interval.backlog + interval.records_in).saturating_sub(read);
            phase = phase.after(&interval, drain_ratio);
        }
        phase
    }

    #[test]
    fn ends_when_drained_or_hopeless() {
        assert_eq!(outcome(20_000, 1.0), Backlog::Drained { seconds: 10.0 });
        assert_eq!(outcome(20_000, 0.5), Backlog::Drained { seconds: 5.0 });
        assert_eq!(outcome(9_000, 0.0), Backlog::Drained { seconds: 1.0 });
        assert_eq!(outcome(9_000, 1.0), Backlog::Growing);
    }
}
