//! The metrics that a comparison can check, under names that need no quoting in a shell.

use crate::metrics::{cpu_per_gigabyte, percentiles_ms, rates};
use crate::outcome::{Outcome, STEP};
use crate::run::Run;
use crate::workload::LONGEST_GAP_MS;

const SUSTAINABLE_RATE: &str = "sustainable records/s";

/// The entries of [`crate::outcome::Outcome::metrics`] that are a main result of their workload.
const MAIN_RESULTS: [(&str, Kind); 12] = [
    (SUSTAINABLE_RATE, Kind::Rate),
    ("MB/s within the disk limit", Kind::Rate),
    ("commits/s", Kind::Rate),
    ("connections opened/s", Kind::Rate),
    ("look-ups/s", Kind::Rate),
    ("look-ups per CPU second", Kind::Rate),
    ("records scheduled per s", Kind::Rate),
    ("transactions/s", Kind::Rate),
    ("all members join at once, s", Kind::Cost),
    ("backlog drained in, s", Kind::Cost),
    ("CPU us per commit, process", Kind::Cost),
    ("CPU us per transaction, process", Kind::Cost),
];

/// Determines the direction and the threshold of a regression.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// Lower is worse.
    Rate,
    /// Time or memory: higher is worse.
    Cost,
    /// A cost with a threshold of its own.
    TailLatency,
    /// The direction is unknown, so only limits apply.
    Other,
}

#[derive(Debug)]
pub(super) struct Metric {
    pub(super) label: String,
    /// The label as an option takes it.
    pub(super) name: String,
    /// Always finite.
    pub(super) value: f64,
    pub(super) kind: Kind,
    /// Whether it is compared if `--metrics` is not given.
    pub(super) is_default: bool,
}

/// Returns the metrics that were measured in `run`.
pub(super) fn all(run: &Run) -> Vec<Metric> {
    let outcome = &run.outcome;
    let mut metrics = Vec::new();
    let mut add = |label: &str, value: f64, kind, is_main: bool| {
        // Each search ends at another rate, so a faster broker may well have the higher latency there.
        let is_default = if outcome.trials.is_empty() { is_main } else { label == SUSTAINABLE_RATE };
        if value.is_finite() {
            metrics.push(Metric { label: label.to_owned(), name: name(label), value, kind, is_default });
        }
    };

    for (direction, traffic) in [("in", outcome.input), ("out", outcome.output)] {
        if let Some((records, bytes)) = rates(traffic, outcome.seconds) {
            add(&format!("{direction} records/s"), records, Kind::Rate, true);
            if bytes > 0.0 {
                add(&format!("{direction} MB/s"), bytes / 1e6, Kind::Rate, false);
            }
        }
    }

    for (latency, histogram) in &run.latencies {
        let [p50, p99, p999, max] = percentiles_ms(histogram);
        add(&format!("{latency} p50, ms"), p50, Kind::Cost, true);
        add(&format!("{latency} p99, ms"), p99, Kind::TailLatency, true);
        add(&format!("{latency} p99.9, ms"), p999, Kind::TailLatency, false);
        add(&format!("{latency} max, ms"), max, Kind::TailLatency, false);
    }

    if let Some((process, _)) = cpu_per_gigabyte(outcome) {
        add("CPU-s/GB", process, Kind::Cost, true);
    }
    if let Some(cost) = outcome.cost {
        add("peak memory, MB", cost.resident_peak as f64 / 1e6, Kind::Cost, false);
    }

    for (label, value) in &outcome.metrics {
        match MAIN_RESULTS.iter().find(|(known, _)| known == label) {
            Some((_, kind)) => add(label, *value, *kind, true),
            None if label == LONGEST_GAP_MS => add(label, *value, Kind::TailLatency, outcome.workload == "failover"),
            None => match step_cost(label, outcome) {
                Some(is_main) => add(label, *value, Kind::Cost, is_main),
                None => add(label, *value, Kind::Other, false),
            },
        }
    }
    metrics
}

/// If `label` is a cost that a suite observes around a step, returns whether it is a main result of that step.
fn step_cost(label: &str, outcome: &Outcome) -> Option<bool> {
    match label {
        "step duration, s" | "node memory, MB" => Some(outcome.workload == STEP),
        "nodes CPU %" => Some(outcome.options.get(STEP).is_some_and(|step| step.contains(" sleep "))),
        "nodes CPU us per record" | "nodes CPU-s/GB" => Some(outcome.cost.is_none()),
        "disk bytes per record byte" => Some(outcome.options.contains_key("volume")),
        "background CPU us per record" => Some(outcome.workload == STEP),
        _ if label.ends_with(" per record") => Some(true),
        _ => label.starts_with("disk ").then_some(false),
    }
}

/// Turns a label such as `CPU-s/GB` into `cpu-s-per-gb`.
fn name(label: &str) -> String {
    let words = label.to_lowercase().replace('/', " per ").replace('%', " percent ").replace(',', " ");
    words.split_whitespace().collect::<Vec<_>>().join("-")
}
