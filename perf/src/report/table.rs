//! Table of metrics and settings, with one column per run.

use std::collections::BTreeSet;

use super::header;
use crate::metrics::{metrics, utilization};
use crate::number;
use crate::outcome::Outcome;
use crate::run::Run;

/// Rows under a common heading.
pub(super) struct Group {
    pub(super) title: String,
    /// Unlike numbers, the cells of a text row are merged if they are all equal.
    pub(super) is_text: bool,
    pub(super) rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) cells: Vec<String>,
}

impl Row {
    pub(super) fn is_uniform(&self) -> bool {
        self.cells.iter().all(|cell| *cell == self.cells[0])
    }
}

/// Returns the metrics in order of first appearance, and then the setup. A cell is empty if its run lacks the value.
pub(super) fn groups(runs: &[Run]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for (column, run) in runs.iter().enumerate() {
        for metric in metrics(run).into_iter().chain(utilization(run, runs)) {
            let group = groups.iter().position(|group| group.title == metric.group).unwrap_or(groups.len());
            if group == groups.len() {
                groups.push(Group { title: metric.group, is_text: false, rows: Vec::new() });
            }

            let rows = &mut groups[group].rows;
            let row = rows.iter().position(|row| row.name == metric.name).unwrap_or(rows.len());
            if row == rows.len() {
                rows.push(Row { name: metric.name, cells: vec![String::new(); runs.len()] });
            }
            rows[row].cells[column] = number::show(metric.value);
        }
    }

    groups.push(setup(runs));
    groups
}

fn setup(runs: &[Run]) -> Group {
    let row = |name: &str, cell: &dyn Fn(&Outcome) -> String| Row {
        name: name.to_owned(),
        cells: runs.iter().map(|run| cell(&run.outcome)).collect(),
    };
    let mut rows = vec![
        row("workload", &|outcome| outcome.workload.clone()),
        row("broker", &|outcome| outcome.broker.clone()),
        row("I/O backend", &|outcome| outcome.io_backend.clone()),
        row("acknowledged when", &|outcome| outcome.durability.clone()),
        row("machine", &header::machine),
        row("started", &header::start_time),
        row("seconds", &|outcome| number::short(outcome.seconds)),
    ];

    let options: BTreeSet<_> = runs.iter().flat_map(|run| run.outcome.options.keys()).collect();
    for option in options {
        rows.push(row(&format!("--{option}"), &|outcome| outcome.options.get(option).cloned().unwrap_or_default()));
    }

    rows.retain(|row| row.cells.iter().any(|cell| !cell.is_empty()));
    Group { title: "Setup".to_owned(), is_text: true, rows }
}
