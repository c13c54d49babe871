//! The metrics that a comparison can check, under names that need no quoting in a shell.

use crate::metrics::{cpu_per_gigabyte, percentiles_ms, rates};
use crate::run::Run;
use crate::workload::LONGEST_GAP_MS;

const SUSTAINABLE_RATE: &str = "sustainable records/s";

/// The entries of [`crate::outcome::Outcome::metrics`] that are a main result of their workload.
const MAIN_RESULTS: [(&str, Kind); 11] = [
    (SUSTAINABLE_RATE, Kind::Rate),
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
            metrics.push(Metric { name: name(label), value, kind, is_default });
        }
    };

    for (label, traffic) in [("in records/s", outcome.input), ("out records/s", outcome.output)] {
        if let Some((records, _)) = rates(traffic, outcome.seconds) {
            add(label, records, Kind::Rate, true);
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
            None => add(label, *value, Kind::Other, false),
        }
    }
    metrics
}

/// Turns a label such as `CPU-s/GB` into `cpu-s-per-gb`.
fn name(label: &str) -> String {
    let words = label.to_lowercase().replace('/', " per ").replace('%', " percent ").replace(',', " ");
    words.split_whitespace().collect::<Vec<_>>().join("-")
}
