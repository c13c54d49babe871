//! Decides when Kafka's warm-up ends.

use std::time::Duration;

/// The highest ratio between the costs of two consecutive runs that counts as steady.
const COST_RATIO_MAX: f64 = 1.1;

/// While the JIT compiler takes all spare time of the broker's core, the cost at a fixed rate is constant but not final.
const COMPILER_SHARE_MAX: f64 = 0.05;

/// One short run of a row's load.
#[derive(Clone, Copy)]
pub(super) struct WarmUpRun {
    /// The broker's CPU time per record, in any unit that is the same for all runs.
    pub(super) cost: f64,
    /// The fraction of the broker's CPU time that its JIT compiler used.
    pub(super) compiler_share: f64,
}

#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    Continue,
    Steady,
    TimedOut,
}

/// `runs` are all runs so far, which have taken `elapsed`.
pub(super) fn decide(runs: &[WarmUpRun], elapsed: Duration, limit: Duration) -> Decision {
    if let [.., previous, last] = runs
        && last.cost < previous.cost * COST_RATIO_MAX
        && previous.cost < last.cost * COST_RATIO_MAX
        && last.compiler_share < COMPILER_SHARE_MAX
    {
        return Decision::Steady;
    }
    if elapsed < limit { Decision::Continue } else { Decision::TimedOut }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit allows four runs.
    fn after(costs: &[f64], compiler_share: f64) -> Decision {
        let runs: Vec<_> = costs.iter().map(|&cost| WarmUpRun { cost, compiler_share }).collect();
        decide(&runs, Duration::from_secs(runs.len() as u64), Duration::from_secs(4))
    }

    #[test]
    fn ends_when_the_last_two_costs_agree() {
        assert_eq!(after(&[9.0, 4.2, 4.0], 0.01), Decision::Steady);
        for costs in [&[][..], &[4.0], &[4.5, 4.0], &[4.0, 4.0, 4.5], &[0.0, 0.0], &[f64::INFINITY; 2]] {
            assert_eq!(after(costs, 0.01), Decision::Continue, "{costs:?}");
        }
    }

    #[test]
    fn continues_while_the_compiler_is_busy() {
        assert_eq!(after(&[4.0, 4.0], 0.3), Decision::Continue);
    }

    #[test]
    fn times_out_unless_the_last_run_is_steady() {
        assert_eq!(after(&[9.0, 4.0, 9.0, 4.0], 0.01), Decision::TimedOut);
        assert_eq!(after(&[9.0, 6.0, 4.0, 4.0], 0.01), Decision::Steady);
    }
}
