//! The Markdown table in which results are published.

use super::metric;
use super::runs::{Runs, distinct};
use super::statistics::median;
use crate::run::Run;
use crate::{Error, Result, number};

/// Tabulates the medians of the named `metrics`, or else of those that a comparison judges, with a column for each broker. The
/// warnings of the runs become notes.
///
/// # Errors
/// If a run has ended early, runs of one name differ in their options, or no run has one of the metrics.
pub fn markdown(runs: &[Run], metrics: &[String]) -> Result<String> {
    if let Some(run) = runs.iter().find(|run| run.outcome.interrupted.is_some()) {
        return Err(Error::Results(format!("a run of \"{}\" ended early", run.outcome.name)));
    }
    if let Some(name) =
        metrics.iter().find(|name| runs.iter().flat_map(metric::all).all(|metric| metric.name != **name))
    {
        return Err(Error::Results(format!("no run has the metric {name}")));
    }

    let brokers = distinct(runs.iter().map(|run| run.outcome.broker.as_str()));
    let notes = distinct(runs.iter().flat_map(|run| &run.outcome.warnings));
    let mut table = format!("| row | metric | {} |\n|---|---|{}\n", brokers.join(" | "), "--:|".repeat(brokers.len()));

    for row in Runs::by_workload(&[], runs)? {
        let mut title = format!("`{}`", row.name);
        let mut shown: Vec<_> = row.new.iter().flat_map(metric::all).collect();
        shown.retain(|metric| if metrics.is_empty() { metric.is_default } else { metrics.contains(&metric.name) });
        shown.sort_by_key(|metric| metrics.iter().position(|name| *name == metric.name));

        for label in distinct(shown.iter().map(|metric| metric.label.as_str())) {
            table += &format!("| {} | {label} |", std::mem::take(&mut title));
            for broker in &brokers {
                let runs: Vec<_> = row.new.iter().filter(|run| run.outcome.broker == *broker).collect();
                table += &format!(" {} |", cell(&runs, label, &notes));
            }
            table.push('\n');
        }
    }

    table.push('\n');
    for (number, note) in (1..).zip(notes) {
        table += &format!("{number}. {note}\n");
    }
    Ok(table)
}

fn cell(runs: &[&Run], label: &str, notes: &[&String]) -> String {
    let metrics = runs.iter().copied().flat_map(metric::all);
    let values: Vec<_> = metrics.filter(|metric| metric.label == label).map(|metric| metric.value).collect();
    if values.is_empty() {
        return String::new();
    }

    let value = number::short(median(&values));
    let applicable = (1..).zip(notes).filter(|(_, note)| runs.iter().any(|run| run.outcome.warnings.contains(**note)));
    let numbers: Vec<_> = applicable.map(|(number, _): (u32, _)| number.to_string()).collect();
    if numbers.is_empty() { value } else { format!("{value} <sup>({})</sup>", numbers.join(", ")) }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::outcome::Outcome;

    #[test]
    fn has_the_medians_and_warnings_of_each_broker() {
        let mut runs = [("A", 1.0), ("B", 7.0), ("A", 9.0), ("A", 2.0)].map(|(broker, value)| {
            let metrics = [("commits/s".to_owned(), value)].into();
            Run::new(Outcome { name: "x".to_owned(), broker: broker.to_owned(), metrics, ..Outcome::default() })
                .unwrap()
        });
        runs[2].outcome.warnings.insert("Noisy.".to_owned());

        let table = markdown(&runs, &[]).unwrap();
        assert!(table.ends_with("| `x` | commits/s | 2 <sup>(1)</sup> | 7 |\n\n1. Noisy.\n"), "{table}");
        assert!(markdown(&runs, &["misspelt".to_owned()]).is_err());
    }

    #[test]
    fn published_table_is_generated_from_the_result_files() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let readme = std::fs::read_to_string(root.join("README.md")).unwrap();
        let (command, published) =
            readme.split_once("<!-- corelog bench report ").unwrap().1.split_once(" -->\n\n").unwrap();
        let (files, metrics) = command.split_once(" --table=").unwrap();

        let runs = crate::run::read(&files.split(' ').map(|file| root.join(file)).collect::<Vec<_>>()).unwrap();
        let table = markdown(&runs, &metrics.split(',').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        assert!(published.starts_with(&table), "README.md should have:\n{table}");
    }
}
