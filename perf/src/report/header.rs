//! Report header: run list, machine and headline metrics.

use super::stroke::Stroke;
use crate::metrics::{cpu_per_gigabyte, percentiles_ms, rates};
use crate::number;
use crate::outcome::{NEVER, Outcome};
use crate::run::Run;

/// The part of the header that all pages have.
pub(super) struct Header {
    pub(super) title: String,
    pub(super) interruptions: Vec<Interruption>,
    pub(super) warnings: Vec<String>,
    /// The machine and the start time.
    pub(super) environment: String,
}

/// The warning about a run that ended early.
pub(super) struct Interruption {
    pub(super) seconds: String,
    pub(super) reason: String,
}

impl Header {
    pub(super) fn new(title: String, runs: &[Run]) -> Self {
        let mut interruptions = Vec::new();
        let mut warnings = Vec::new();
        for Run { outcome, .. } in runs {
            warnings.extend(outcome.warnings.iter().map(|warning| format!("{}: {warning}", outcome.name)));
            let Some(reason) = &outcome.interrupted else { continue };
            let reason = reason.trim_end_matches('.');
            let reason = if runs.len() > 1 { format!("{}: {reason}", outcome.name) } else { reason.to_owned() };
            interruptions.push(Interruption { seconds: number::short(outcome.seconds), reason });
        }

        let first = &runs[0].outcome;
        let is_one_machine = runs.iter().all(|run| run.outcome.machine == first.machine);
        let machine = if is_one_machine { machine(first) } else { "different machines, see below".to_owned() };
        Self { title, interruptions, warnings, environment: join_non_empty(&[&machine, &start_time(first)]) }
    }
}

/// Identifies a run in lists and column headings.
#[derive(Clone)]
pub(super) struct RunLabel {
    pub(super) name: String,
    /// Workload, broker and durability.
    pub(super) description: String,
    pub(super) stroke: Stroke,
    pub(super) is_interrupted: bool,
}

impl RunLabel {
    pub(super) fn new(index: usize, run: &Run) -> Self {
        let outcome = &run.outcome;
        let durability = match outcome.durability.as_str() {
            "" => String::new(),
            NEVER => "never acknowledged".to_owned(),
            durability => format!("acknowledged when {durability}"),
        };

        Self {
            name: outcome.name.clone(),
            description: join_non_empty(&[&outcome.workload, &outcome.broker, &durability]),
            stroke: Stroke::new(index),
            is_interrupted: outcome.interrupted.is_some(),
        }
    }
}

/// A headline metric.
pub(super) struct Tile {
    pub(super) value: String,
    pub(super) label: String,
}

pub(super) fn tiles(run: &Run) -> Vec<Tile> {
    let mut tiles = Vec::new();
    let mut add = |value: f64, label: &str| tiles.push(Tile { value: number::show(value), label: label.to_owned() });

    if let Some((records, bytes)) = rates(run.outcome.traffic(), run.outcome.seconds) {
        add(records, "records/s");
        add(bytes / 1e6, "MB/s");
    }
    if let Some((name, histogram)) = run.latencies.first() {
        let [p50, p99, ..] = percentiles_ms(histogram);
        add(p50, &format!("ms, p50 of {name}"));
        add(p99, &format!("ms, p99 of {name}"));
    }
    if let Some((process, _)) = cpu_per_gigabyte(&run.outcome) {
        add(process, "CPU seconds per GB");
    }
    tiles
}

/// Describes the machine of a run in one line, without the unknown values.
pub(super) fn machine(outcome: &Outcome) -> String {
    let machine = &outcome.machine;
    let mut parts = Vec::new();

    if !machine.processor.is_empty() {
        parts.push(machine.processor.clone());
    }
    match machine.cores {
        0 => {}
        1 => parts.push("1 core".to_owned()),
        cores => parts.push(format!("{cores} cores")),
    }
    if machine.memory > 0 {
        parts.push(format!("{} of memory", number::bytes(machine.memory)));
    }
    if !machine.kernel.is_empty() {
        parts.push(format!("Linux {}", machine.kernel));
    }
    parts.join(", ")
}

/// Formats the start time of a run. Empty if it is unknown.
pub(super) fn start_time(outcome: &Outcome) -> String {
    if outcome.started_ms > 0 { number::date(outcome.started_ms) } else { String::new() }
}

/// Joins the non-empty parts with commas.
pub(super) fn join_non_empty(parts: &[&str]) -> String {
    let mut parts = parts.to_vec();
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}
