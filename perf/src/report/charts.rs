//! Builds the charts of latency by throughput and by percentile, and the timelines.

use std::collections::BTreeSet;

use hdrhistogram::Histogram;

use super::axis::Axis;
use super::chart::{Chart, Line, XAxisKind, x_values, y_values};
use super::events;
use super::stroke::Stroke;
use crate::metrics::PERCENTILES;
use crate::outcome::{Interval, NEVER, Outcome};
use crate::run::Run;

/// Points per halving of the distance to 100%.
const POINTS_PER_HALVING: u32 = 8;
/// Maximum points per timeline.
const POINTS_MAX: usize = 450;
/// Index of the 99th percentile in [`PERCENTILES`].
const P99: usize = 1;
/// A backlog is plotted if it ever exceeds this many seconds of traffic. Some records are always on their way to the consumers.
const NOTABLE_BACKLOG_SECONDS: f64 = 0.5;

/// All charts for which there are measurements.
pub(super) fn of(runs: &[Run]) -> Vec<Chart> {
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in runs.iter().flat_map(|run| &run.latencies) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }

    // An interrupted search may have trials, but no histograms.
    let trials = runs.iter().flat_map(|run| &run.outcome.trials);
    let trial_names: BTreeSet<_> = trials.flat_map(|trial| trial.latencies.keys()).collect();

    let mut charts = Vec::new();
    charts.extend(trial_names.iter().map(|name| by_throughput(runs, name)));
    charts.extend(names.iter().map(|name| by_percentile(runs, name)));
    charts.extend(names.iter().filter_map(|name| over_time(runs, name)));

    let are_acknowledged = runs.iter().all(|run| run.outcome.durability != NEVER);
    let input = if are_acknowledged { "Acknowledged records over time" } else { "Sent records over time" };
    charts.extend(throughput(runs, input, |interval| interval.records_in));
    charts.extend(throughput(runs, "Received records over time", |interval| interval.records_out));
    charts.extend(backlog(runs));
    charts
}

fn line(runs: &[Run], run: usize, points: Vec<(f64, f64)>) -> Line {
    let outcome = &runs[run].outcome;
    Line {
        name: outcome.name.clone(),
        stroke: Stroke::new(run),
        is_interrupted: outcome.interrupted.is_some(),
        points,
        rings: Vec::new(),
    }
}

/// The p99 of each trial against its acknowledged rate.
fn by_throughput(runs: &[Run], name: &str) -> Chart {
    let mut lines = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let mut line = line(runs, index, Vec::new());
        for trial in &run.outcome.trials {
            let Some(nanoseconds) = trial.latencies.get(name) else { continue };
            let point = (trial.achieved, nanoseconds[P99] as f64 / 1e6);
            if trial.is_sustained {
                line.points.push(point);
            } else {
                line.rings.push(point);
            }
        }

        // A search tries rates in both directions.
        line.points.sort_by(|one, other| one.0.total_cmp(&other.0));
        if !line.points.is_empty() || !line.rings.is_empty() {
            lines.push(line);
        }
    }

    Chart {
        title: format!("Latency of {name} by throughput"),
        explanation: "The 99th percentile of each trial; lower and further right is better. Rings are trials that were not sustained.",
        x: Axis::linear("achieved records/s", x_values(&lines)),
        y: Axis::fitting("ms", y_values(&lines)),
        x_kind: XAxisKind::Setting,
        lines,
        marks: Vec::new(),
    }
}

fn by_percentile(runs: &[Run], name: &str) -> Chart {
    let mut lines = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        if let Some(histogram) = run.latency(name) {
            lines.push(line(runs, index, curve(histogram)));
        }
    }

    Chart {
        title: format!("Latency of {name} by percentile"),
        explanation: "Lower is better. The dot marks the maximum.",
        x: Axis::percentiles(x_values(&lines)),
        y: Axis::fitting("ms", y_values(&lines)),
        x_kind: XAxisKind::Percentile,
        lines,
        marks: Vec::new(),
    }
}

/// Returns `(log10(1 / (1 - percentile)), milliseconds)` points. The maximum is at log10 of the sample count.
fn curve(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    let end = (histogram.len() as f64).log10();
    let mut points = Vec::new();
    for step in histogram.iter_quantiles(POINTS_PER_HALVING) {
        let distance = 1.0 - step.quantile_iterated_to();
        let x = if distance > 0.0 { (-distance.log10()).min(end) } else { end };
        points.push((x, step.value_iterated_to() as f64 / 1e6));
    }
    points.dedup();
    points
}

/// Latency timeline: all percentiles for a single run, otherwise each run's p99.
fn over_time(runs: &[Run], name: &str) -> Option<Chart> {
    let mut lines = Vec::new();
    if let [run] = runs {
        for (percentile, (label, _)) in PERCENTILES.into_iter().enumerate() {
            let mut line = line(runs, 0, latency_points(run, name, percentile));
            line.name = label.to_owned();
            line.stroke.faintness = percentile;
            lines.push(line);
        }
    } else {
        for (index, run) in runs.iter().enumerate() {
            lines.push(line(runs, index, latency_points(run, name, P99)));
        }
    }

    lines.retain(|line| !line.points.is_empty());
    if lines.is_empty() {
        return None;
    }

    let explanation = match runs {
        [_] => "Per interval; lower is better.",
        _ => "The 99th percentile of each interval; lower is better.",
    };
    let y = Axis::fitting("ms", y_values(&lines));
    Some(timeline(runs, &format!("Latency of {name} over time"), explanation, y, lines))
}

fn timeline(runs: &[Run], title: &str, explanation: &'static str, y: Axis, lines: Vec<Line>) -> Chart {
    Chart {
        title: title.to_owned(),
        explanation,
        x: Axis::time(events::time_span(runs)),
        y,
        x_kind: XAxisKind::Time,
        lines,
        marks: events::marks(runs),
    }
}

/// Returns `(seconds, milliseconds)` points for an index into [`PERCENTILES`].
fn latency_points(run: &Run, name: &str, percentile: usize) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    for interval in &run.outcome.timeline {
        if let Some(nanoseconds) = interval.latencies.get(name) {
            points.push((interval.until, nanoseconds[percentile] as f64 / 1e6));
        }
    }
    downsample(points, f64::max)
}

/// Returns `(seconds, records per second)` points.
fn rate_points(run: &Run, records: fn(&Interval) -> u64) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    let mut start = 0.0;
    for interval in &run.outcome.timeline {
        if interval.until > start {
            points.push((interval.until, records(interval) as f64 / (interval.until - start)));
        }
        start = interval.until;
    }
    downsample(points, f64::min)
}

fn throughput(runs: &[Run], title: &str, records: fn(&Interval) -> u64) -> Option<Chart> {
    let mut lines = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let points = rate_points(run, records);
        if points.iter().any(|(_, rate)| *rate > 0.0) {
            lines.push(line(runs, index, points));
        }
    }
    if lines.is_empty() {
        return None;
    }

    let y = Axis::linear("records/s", y_values(&lines));
    Some(timeline(runs, title, "Higher is better.", y, lines))
}

fn backlog(runs: &[Run]) -> Option<Chart> {
    if !runs.iter().any(|run| has_notable_backlog(&run.outcome)) {
        return None;
    }

    let mut lines = Vec::new();
    for (index, run) in runs.iter().enumerate() {
        let intervals = &run.outcome.timeline;
        if intervals.iter().any(|interval| interval.backlog > 0) {
            let points = intervals.iter().map(|interval| (interval.until, interval.backlog as f64)).collect();
            lines.push(line(runs, index, downsample(points, f64::max)));
        }
    }

    let explanation = "Records that are acknowledged but not yet received, summed over the subscriptions.";
    let y = Axis::linear("records", y_values(&lines));
    Some(timeline(runs, "Backlog over time", explanation, y, lines))
}

fn has_notable_backlog(outcome: &Outcome) -> bool {
    let rate = outcome.input.records.max(outcome.output.records) as f64 / outcome.seconds;
    outcome.timeline.iter().any(|interval| interval.backlog as f64 > rate * NOTABLE_BACKLOG_SECONDS)
}

/// Downsamples to the worst point of each chunk, which preserves spikes.
fn downsample(points: Vec<(f64, f64)>, worse: fn(f64, f64) -> f64) -> Vec<(f64, f64)> {
    let chunk_size = points.len().div_ceil(POINTS_MAX).max(1);
    let worst = |chunk: &[(f64, f64)]| {
        let end = chunk.last().expect("a chunk is never empty").0;
        (end, chunk.iter().map(|point| point.1).reduce(worse).expect("a chunk is never empty"))
    };
    points.chunks(chunk_size).map(worst).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curve_ends_at_max() {
        let mut histogram = Histogram::new_with_bounds(1, 1_000_000_000, 3).unwrap();
        histogram.record_n(1_000_000, 999).unwrap();
        histogram.record(7_000_000).unwrap();
        let points = curve(&histogram);
        let (x, ms) = *points.last().unwrap();
        assert!((x - 3.0).abs() < 1e-9 && (ms - 7.0).abs() < 0.01, "{points:?}");
        assert!(points.is_sorted_by(|a, b| a.0 <= b.0 && a.1 <= b.1), "{points:?}");
    }

    #[test]
    fn downsampling_preserves_spikes() {
        let mut points: Vec<_> = (0..4_500).map(|second| (f64::from(second), 1.0)).collect();
        points[1234].1 = 9.0;
        let thin = downsample(points, f64::max);
        assert_eq!(thin.len(), POINTS_MAX);
        assert_eq!(thin.iter().filter(|(_, ms)| *ms == 9.0).count(), 1);
        assert_eq!(thin.last().unwrap().0, 4_499.0);
    }
}
