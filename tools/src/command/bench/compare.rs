//! `corelog bench compare`: compares two brokers and prints a verdict per metric.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use corelog_client::security::Security;
pub(super) use corelog_perf::compare::Compare;
use corelog_perf::compare::verdict::Comparison;

use super::{log, save};
use crate::exit::Failure;
use crate::output::{Progress, Table, show};

/// Runs the comparison and fails if a metric regressed. Appends each broker's result to `results_file`.
pub(super) fn run(
    compare: &Compare,
    security: &Security,
    stop: &AtomicBool,
    is_json: bool,
    results_file: Option<&Path>,
) -> Result<(), Failure> {
    let mut line = Progress::new(true);
    let pairs = compare.run(security, stop, &mut |run| line.show(|_| run.to_owned()));
    line.clear();
    let pairs = pairs.map_err(Failure::new)?;

    // One output that fails must not lose the others.
    let shown = print(&pairs.comparison, is_json);
    let saved = save(results_file, &pairs.sides.each_ref().map(|side| side.outcome.clone()));
    let reported = compare.report(&pairs).map_err(Failure::new);
    shown.and(saved).and(reported)?;

    if let Some(reason) = pairs.interrupted {
        let count = pairs.comparison.pairs;
        return Err(Failure::new(format!("the comparison ended early: {reason}; {count} pairs completed")));
    }
    match pairs.comparison.worse() {
        None => Ok(()),
        Some(worse) => Err(Failure::new(format!("the new broker regressed: {worse}"))),
    }
}

fn print(comparison: &Comparison, is_json: bool) -> Result<(), Failure> {
    if is_json {
        let text = serde_json::to_string(comparison).map_err(|error| Failure::new(error.to_string()))?;
        show(|output| output.line(&text))
    } else {
        show(|output| {
            let mut table = Table::new(&["METRIC", "BASE", "NEW", "CHANGE", "P-VALUE", "VERDICT"]);
            for row in comparison.rows() {
                table.row(row);
            }
            output.table(&table)
        })?;
        log(&comparison.note());
        Ok(())
    }
}
