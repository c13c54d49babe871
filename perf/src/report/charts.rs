//! Builds the latency percentile, latency timeline and throughput charts.

use hdrhistogram::Histogram;

use super::axis::Axis;
use super::chart::{Chart, Line, XAxisKind};
use crate::metrics::PERCENTILES;
use crate::outcome::{Interval, NEVER};
use crate::run::Run;

/// Points per halving of the distance to 100%.
const POINTS_PER_HALVING: u32 = 8;
/// Maximum points per timeline.
const POINTS_MAX: usize = 450;

/// All charts for which there are measurements.
pub(super) fn of(runs: &[Run]) -> Vec<Chart> {
    let mut charts = Vec::new();
    let mut names: Vec<&str> = Vec::new();
    for (name, _) in runs.iter().flat_map(|run| &run.latencies) {
        if !names.contains(&name.as_str()) {
            names.push(name);
        }
    }
    charts.extend(names.iter().map(|name| by_percentile(runs, name)));
    charts.extend(names.iter().filter_map(|name| over_time(runs, name)));
    let are_acknowledged = runs.iter().all(|run| run.outcome.durability != NEVER);
    let input = if are_acknowledged { "Acknowledged records over time" } else { "Sent records over time" };
    charts.extend(throughput(runs, input, |interval| interval.records_in));
    charts.extend(throughput(runs, "Received records over time", |interval| interval.records_out));
    charts
}

fn line(runs: &[Run], run: usize, points: Vec<(f64, f64)>) -> Line {
    let outcome = &runs[run].outcome;
    Line { name: outcome.name.clone(), run, faintness: 0, interrupted: outcome.interrupted.is_some(), points }
}

fn values(lines: &[Line], which: fn(&(f64, f64)) -> f64) -> impl Iterator<Item = f64> + Clone {
    lines.iter().flat_map(|line| &line.points).map(which)
}

fn by_percentile(runs: &[Run], name: &str) -> Chart {
    let of_run = |(index, run): (usize, &Run)| Some(line(runs, index, curve(run.latency(name)?)));
    let lines: Vec<_> = runs.iter().enumerate().filter_map(of_run).collect();
    Chart {
        title: format!("Latency of {name} by percentile"),
        explanation: "Lower is better. The dot marks the maximum.",
        x: Axis::percentiles(values(&lines, |point| point.0)),
        y: Axis::fitting("ms", values(&lines, |point| point.1)),
        x_kind: XAxisKind::Percentile,
        lines,
    }
}

/// Returns `(log10(1 / (1 - percentile)), milliseconds)` points. The maximum is at log10 of the sample count.
fn curve(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    let end = (histogram.len() as f64).log10();
    let steps = histogram.iter_quantiles(POINTS_PER_HALVING);
    let mut points: Vec<_> = steps
        .map(|step| {
            let distance = 1.0 - step.quantile_iterated_to();
            let x = if distance > 0.0 { (-distance.log10()).min(end) } else { end };
            (x, step.value_iterated_to() as f64 / 1e6)
        })
        .collect();
    points.dedup();
    points
}

/// Latency timeline: all percentiles for a single run, otherwise each run's p99.
fn over_time(runs: &[Run], name: &str) -> Option<Chart> {
    let of_run = |index: usize, percentile: usize| {
        let intervals = runs[index].outcome.timeline.iter();
        let points = intervals.filter_map(|interval| {
            let nanoseconds = interval.latencies.get(name)?[percentile];
            Some((interval.until, nanoseconds as f64 / 1e6))
        });
        line(runs, index, downsample(points.collect(), f64::max))
    };
    let mut lines: Vec<_> = match runs {
        [_] => (0..PERCENTILES.len()).map(|percentile| of_run(0, percentile)).collect(),
        _ => (0..runs.len()).map(|index| of_run(index, 1)).collect(),
    };
    if let [_] = runs {
        for (faintness, line) in lines.iter_mut().enumerate() {
            line.faintness = faintness;
            line.name = PERCENTILES[faintness].0.to_owned();
        }
    }
    lines.retain(|line| !line.points.is_empty());
    if lines.is_empty() {
        return None;
    }
    Some(Chart {
        title: format!("Latency of {name} over time"),
        explanation: match runs {
            [_] => "Per interval; lower is better.",
            _ => "The 99th percentile of each interval; lower is better.",
        },
        x: Axis::time("seconds", values(&lines, |point| point.0)),
        y: Axis::fitting("ms", values(&lines, |point| point.1)),
        x_kind: XAxisKind::Time,
        lines,
    })
}

fn throughput(runs: &[Run], title: &str, records: fn(&Interval) -> u64) -> Option<Chart> {
    let of_run = |(index, run): (usize, &Run)| {
        let timeline = &run.outcome.timeline;
        let begins = std::iter::once(0.0).chain(timeline.iter().map(|interval| interval.until));
        let lasting = timeline.iter().zip(begins).filter(|(interval, begin)| interval.until > *begin);
        let points =
            lasting.map(|(interval, begin)| (interval.until, records(interval) as f64 / (interval.until - begin)));
        line(runs, index, downsample(points.collect(), f64::min))
    };
    let mut lines: Vec<_> = runs.iter().enumerate().map(of_run).collect();
    lines.retain(|line| line.points.iter().any(|(_, rate)| *rate > 0.0));
    (!lines.is_empty()).then(|| Chart {
        title: title.to_owned(),
        explanation: "Higher is better.",
        x: Axis::time("seconds", values(&lines, |point| point.0)),
        y: Axis::linear("records/s", values(&lines, |point| point.1)),
        x_kind: XAxisKind::Time,
        lines,
    })
}

/// Downsamples to the worst point of each chunk, which preserves spikes.
fn downsample(points: Vec<(f64, f64)>, worse: fn(f64, f64) -> f64) -> Vec<(f64, f64)> {
    let each = points.len().div_ceil(POINTS_MAX).max(1);
    let worst = |some: &[(f64, f64)]| {
        let end = some.last().expect("a chunk is never empty").0;
        (end, some.iter().map(|point| point.1).reduce(worse).expect("a chunk is never empty"))
    };
    points.chunks(each).map(worst).collect()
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
