//! Metrics derived from a run, in display order.
//!
//! Unmeasured metrics are omitted. Costs are normalized by [`Outcome::traffic`].

use hdrhistogram::Histogram;

use crate::machine;
use crate::outcome::{NEVER, Outcome, Traffic};
use crate::run::Run;

/// Reported latency percentiles.
pub const PERCENTILES: [(&str, f64); 4] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

/// A named result value.
#[derive(Clone, Debug, PartialEq)]
pub struct Metric {
    /// Group and unit, e.g. `Latency of ack, ms`.
    pub group: String,
    /// Name within the group, e.g. `p99`.
    pub name: String,
    /// Measured value.
    pub value: f64,
}

impl Metric {
    fn new(group: &str, name: &str, value: f64) -> Self {
        Self { group: group.to_owned(), name: name.to_owned(), value }
    }
}

/// The latencies of [`PERCENTILES`], in milliseconds.
pub fn percentiles_ms(histogram: &Histogram<u64>) -> [f64; 4] {
    PERCENTILES.map(|(_, quantile)| histogram.value_at_quantile(quantile) as f64 / 1e6)
}

/// Returns CPU seconds per gigabyte, for the broker process and for the machine.
pub fn cpu_per_gigabyte(outcome: &Outcome) -> Option<(f64, f64)> {
    let cost = outcome.cost?;
    if outcome.traffic().bytes == 0 {
        return None;
    }
    let gigabytes = outcome.traffic().bytes as f64 / 1e9;
    Some((cost.cpu_process / gigabytes, cost.cpu_machine / gigabytes))
}

/// Returns records and bytes per second, or `None` if there was no traffic.
pub fn rates(traffic: Traffic, seconds: f64) -> Option<(f64, f64)> {
    if traffic.records > 0 && seconds > 0.0 {
        Some((traffic.records as f64 / seconds, traffic.bytes as f64 / seconds))
    } else {
        None
    }
}

/// Returns all metrics of a run.
pub fn metrics(run: &Run) -> Vec<Metric> {
    let outcome = &run.outcome;
    let mut metrics = Vec::new();
    let mut add = |group: &str, name: &str, value: f64| metrics.push(Metric::new(group, name, value));

    let input = if outcome.durability == NEVER { "Sent" } else { "Acknowledged" };
    for (group, traffic) in [(input, outcome.input), ("Received", outcome.output)] {
        if let Some((records, bytes)) = rates(traffic, outcome.seconds) {
            add(group, "records/s", records);
            add(group, "MB/s", bytes / 1e6);
        }
    }

    for (name, histogram) in &run.latencies {
        let group = format!("Latency of {name}, ms");
        for ((percentile, _), ms) in PERCENTILES.iter().zip(percentiles_ms(histogram)) {
            add(&group, percentile, ms);
        }
    }

    if let Some((process, machine)) = cpu_per_gigabyte(outcome) {
        add("CPU seconds per GB", "process", process);
        add("CPU seconds per GB", "machine minus generator", machine);
    }
    if let Some(cost) = outcome.cost {
        let records = outcome.traffic().records;
        if records > 0 {
            let millions = records as f64 / 1e6;
            add("CPU seconds per million records", "process", cost.cpu_process / millions);
            add("CPU seconds per million records", "machine minus generator", cost.cpu_machine / millions);
            add("Per million records", "context switches", cost.context_switches as f64 / millions);
            if let Some(calls) = cost.io_calls {
                add("Per million records", "read/write syscalls", calls as f64 / millions);
            }
        }
        if cost.resident_peak > 0 {
            add("Resident memory, MB", "peak", cost.resident_peak as f64 / 1e6);
            add("Resident memory, MB", "final", cost.resident as f64 / 1e6);
        }
    }

    for (name, value) in &outcome.metrics {
        add("Other", name, *value);
    }
    metrics
}

/// Returns throughput as a percentage of the machine limits in `runs`; empty if there are none.
pub fn utilization(run: &Run, runs: &[Run]) -> Vec<Metric> {
    let outcome = &run.outcome;
    if outcome.workload == machine::WORKLOAD {
        return Vec::new();
    }

    let directions = [
        ("acknowledged / raw receive", outcome.input, "receive"),
        ("acknowledged / raw synced write", outcome.input, "write"),
        ("received / raw send", outcome.output, "send"),
    ];
    let mut metrics = Vec::new();
    for (name, traffic, bare_loop) in directions {
        if let Some((_, bytes)) = rates(traffic, outcome.seconds)
            && let Some(limit) = machine_limit(runs, bare_loop)
        {
            metrics.push(Metric::new("Throughput relative to machine limit, %", name, 100.0 * bytes / limit));
        }
    }
    metrics
}

/// Returns the highest rate, in bytes per second, that `corelog bench machine` measured for a kind of loop.
fn machine_limit(runs: &[Run], bare_loop: &str) -> Option<f64> {
    let mut limit = None;
    for Run { outcome, .. } in runs {
        if outcome.workload == machine::WORKLOAD
            && outcome.options.get(machine::LOOP).is_some_and(|name| name == bare_loop)
            && let Some((_, bytes)) = rates(outcome.traffic(), outcome.seconds)
        {
            limit = Some(bytes.max(limit.unwrap_or(0.0)));
        }
    }
    limit
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_data::outcome;

    fn value(metrics: &[Metric], group: &str, name: &str) -> Option<f64> {
        metrics.iter().find(|metric| metric.group == group && metric.name == name).map(|metric| metric.value)
    }

    #[test]
    fn normalizes_by_time_bytes_and_records() {
        let mut outcome = outcome("a", 1.0);
        outcome.seconds = 10.0;
        outcome.input = Traffic { records: 5_000_000, bytes: 1_000_000_000 };
        let cost = outcome.cost.as_mut().unwrap();
        cost.cpu_process = 0.5;
        cost.cpu_machine = 0.75;
        cost.context_switches = 100;
        let metrics = metrics(&Run::new(outcome).unwrap());
        assert_eq!(value(&metrics, "Acknowledged", "records/s"), Some(500_000.0));
        assert_eq!(value(&metrics, "Acknowledged", "MB/s"), Some(100.0));
        assert_eq!(value(&metrics, "CPU seconds per GB", "machine minus generator"), Some(0.75));
        assert_eq!(value(&metrics, "CPU seconds per million records", "process"), Some(0.1));
        assert_eq!(value(&metrics, "Per million records", "context switches"), Some(20.0));
        assert!(value(&metrics, "Latency of ack, ms", "p99.9").is_some());
    }

    #[test]
    fn unacknowledged_records_are_labelled_sent() {
        let outcome = Outcome { durability: NEVER.to_owned(), ..outcome("a", 1.0) };
        let metrics = metrics(&Run::new(outcome).unwrap());
        assert!(value(&metrics, "Sent", "records/s").is_some());
        assert_eq!(value(&metrics, "Acknowledged", "records/s"), None);
    }

    #[test]
    fn utilization_is_relative_to_fastest_loop() {
        let gigabytes = |bytes: u64| Traffic { records: 1, bytes: bytes * 1_000_000_000 };
        let limit = |name: &str, bare_loop: &str, input| {
            let options = [(machine::LOOP.to_owned(), bare_loop.to_owned())].into();
            let workload = machine::WORKLOAD.to_owned();
            Outcome { name: name.to_owned(), workload, seconds: 1.0, input, options, ..Outcome::default() }
        };
        let broker = Outcome { name: "b".to_owned(), seconds: 2.0, input: gigabytes(1), ..Outcome::default() };
        let outcomes = [
            limit("slow", "write", gigabytes(1)),
            limit("fast", "write", gigabytes(2)),
            broker,
            limit("r", "receive", gigabytes(5)),
        ];
        let runs = outcomes.map(|outcome| Run::new(outcome).unwrap());
        let utilization = |run| utilization(run, &runs).into_iter().map(|metric| metric.value).collect::<Vec<_>>();
        assert_eq!(utilization(&runs[2]), [10.0, 25.0]);
        assert_eq!(utilization(&runs[0]), [0.0; 0]);
    }

    #[test]
    fn unmeasured_metrics_are_omitted() {
        let bare = Outcome { name: "bare".to_owned(), ..Outcome::default() };
        assert_eq!(metrics(&Run::new(bare).unwrap()), []);
    }
}
