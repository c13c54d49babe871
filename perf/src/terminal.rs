//! Terminal output: progress line and results table.

use crate::load::worker_pool::Progress;
use crate::metrics::{PERCENTILES, metrics};
use crate::number;
use crate::run::Run;

/// The headings of [`rows`].
pub const HEADINGS: &[&str] = &["RUN", "GROUP", "METRIC", "VALUE"];

/// Formats a progress line with fixed-width fields.
pub fn progress(progress: &Progress) -> String {
    let interval = &progress.interval;
    let mut line = if progress.is_measured { format!("{:>8.0} s", interval.until) } else { "warming up".to_owned() };

    for (records, direction) in [(interval.records_in, "in"), (interval.records_out, "out")] {
        if records > 0 && progress.seconds > 0.0 {
            line += &format!("  {direction} {:>9}/s", number::show((records as f64 / progress.seconds).round()));
        }
    }

    for (name, nanoseconds) in &interval.latencies {
        line += &format!("  {name}");
        for ((percentile, _), nanoseconds) in PERCENTILES.iter().zip(nanoseconds) {
            line += &format!(" {percentile} {:<5}", number::show(*nanoseconds as f64 / 1e6));
        }
        line += " ms";
    }

    // Some records are always on their way.
    if interval.backlog > interval.records_out {
        line += &format!("  backlog {}", number::show(interval.backlog as f64));
    }
    for event in &interval.events {
        line += &format!("  [{event}]");
    }
    line
}

/// Returns one row per metric. With `human_readable`, numbers are rounded, repeated labels are left blank
/// and a last row names the I/O backend.
pub fn rows(runs: &[Run], human_readable: bool) -> Vec<[String; 4]> {
    let mut rows = Vec::new();
    for run in runs {
        let mut name = run.outcome.name.clone();
        let mut group = String::new();
        for metric in metrics(run) {
            if human_readable {
                let label = if metric.group == group { String::new() } else { metric.group.clone() };
                rows.push([std::mem::take(&mut name), label, metric.name, number::show(metric.value)]);
                group = metric.group;
            } else {
                rows.push([name.clone(), metric.group, metric.name, metric.value.to_string()]);
            }
        }

        if human_readable && !run.outcome.io_backend.is_empty() {
            rows.push([name, "Broker".to_owned(), "I/O backend".to_owned(), run.outcome.io_backend.clone()]);
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Interval;
    use crate::test_data::outcome;

    #[test]
    fn progress_is_one_line() {
        let mut interval = Interval { until: 12.0, records_in: 1_200_000, ..Interval::default() };
        interval.latencies.insert("ack".to_owned(), [210_000, 600_000, 1_800_000, 12_000_000]);
        let mut now = Progress { is_measured: true, seconds: 2.0, interval };
        let line = progress(&now);
        assert_eq!(line, "      12 s  in   600,000/s  ack p50 0.210 p99 0.600 p99.9 1.80  max 12.0  ms");
        now.is_measured = false;
        assert!(progress(&now).starts_with("warming up  in   600,000/s"));
    }

    #[test]
    fn only_human_output_omits_repeated_labels() {
        let runs = ["a", "b"].map(|name| Run::new(outcome(name, 1.0)).unwrap());
        let people = rows(&runs, true);
        let programs = rows(&runs, false);
        assert_eq!((programs.len(), people.len()), (2 * metrics(&runs[0]).len(), programs.len() + 2));
        assert_eq!(people[people.len() - 1][2..], ["I/O backend", "io_uring"]);
        assert_eq!(people.iter().filter(|row| row[0] == "b").count(), 1);
        assert_eq!(people.iter().filter(|row| row[1] == "Latency of ack, ms").count(), 2);
        assert!(programs.iter().all(|row| row.iter().all(|cell| !cell.is_empty())));
        assert!(programs.iter().all(|row| row[3].parse::<f64>().is_ok()), "{programs:?}");
    }
}
