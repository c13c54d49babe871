//! Obtains the runs of a comparison by measuring its brokers in turn.

use super::runs::require_complete;
use crate::outcome::Outcome;
use crate::run::Run;
use crate::{Error, Result};

/// Calls `measure` `rounds` times for each of the named `sides`, with its index and the number of the round from 1. A side whose
/// run fails or is incomplete takes no further turn.
///
/// Returns the complete runs of each side, and the failures.
pub fn alternate(
    sides: &[&str],
    rounds: u32,
    mut measure: impl FnMut(usize, u32) -> Result<Vec<Outcome>>,
) -> (Vec<Vec<Run>>, Vec<Error>) {
    let mut runs = vec![Vec::new(); sides.len()];
    let mut failures = Vec::new();
    let mut order: Vec<_> = (0..sides.len()).collect();
    for round in 1..=rounds {
        for side in order.clone() {
            match measure(side, round).and_then(complete_runs) {
                Ok(measured) => runs[side].extend(measured),
                Err(error) => {
                    failures.push(Error::context(format!("{} run {round}", sides[side]), error));
                    order.retain(|other| *other != side);
                }
            }
        }
        // Reversing the order cancels a steady drift, and any advantage of running first.
        order.reverse();
    }
    (runs, failures)
}

fn complete_runs(outcomes: Vec<Outcome>) -> Result<Vec<Run>> {
    let mut runs = Vec::new();
    for outcome in outcomes {
        let run = Run::new(outcome)?;
        require_complete(&run).map_err(Error::Aborted)?;
        runs.push(run);
    }
    Ok(runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reverses_the_order_and_continues_without_a_failed_side() {
        let outcome = crate::test_data::outcome("a", 1.0);
        let mut order = Vec::new();
        let (runs, failures) = alternate(&["base", "new", "kafka"], 3, |side, _| {
            order.push(side);
            let interrupted = (order.len() == 4).then(|| "closed".to_owned());
            Ok(vec![Outcome { interrupted, ..outcome.clone() }])
        });
        assert_eq!(order, [0, 1, 2, 2, 1, 0, 0, 1]);
        assert_eq!(runs.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3, 1]);
        assert_eq!(failures[0].to_string(), "kafka run 2: ended early: closed");
    }
}
