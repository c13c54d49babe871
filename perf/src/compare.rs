//! The regression gate: judges a list of new runs against a list of base runs, and against absolute limits.
//!
//! The runs come from result files or from [`rounds::alternate`]. [`Runs::by_workload`] matches them up, and
//! [`judge`] returns a [`Summary`]. Missing or partial results never pass.

mod metric;
pub mod rounds;
mod runs;
mod statistics;
pub mod summary;
pub mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use clap::Args;

use crate::number;
use crate::run::Run;
use metric::Kind;
pub use runs::Runs;
use statistics::{Ratio, median};
use summary::{Check, Summary, Verdict};

/// Highest probability that noise alone makes any metric of any workload a regression.
const FALSE_ALARM_RATE: f64 = 0.02;

/// Highest probability that a metric passes although it is worse by its threshold. A comparison passes only if every
/// metric does, so this rate needs no correction for their number.
const FALSE_PASS_RATE: f64 = 0.05;

/// The conditions for passing.
#[derive(Clone, Debug, Args)]
pub struct Criteria {
    /// Largest acceptable change for the worse
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = percent)]
    threshold: f64,
    /// The same for latencies from p99 up, which vary more
    #[arg(long, value_name = "PERCENT", default_value = "25", value_parser = percent)]
    tail_threshold: f64,
    /// Metrics to compare with the base [default: throughput, p50 and p99 latencies, CPU cost]
    #[arg(long, value_name = "METRIC,...", value_delimiter = ',')]
    metrics: Vec<String>,
    /// Upper limit for every new run, such as ack-p99-ms=20; may be repeated
    #[arg(long, value_name = "METRIC=VALUE", value_parser = limit)]
    max: Vec<(String, f64)>,
    /// Lower limit for every new run, such as in-records-per-s=250000; may be repeated
    #[arg(long, value_name = "METRIC=VALUE", value_parser = limit)]
    min: Vec<(String, f64)>,
}

fn percent(text: &str) -> Result<f64, &'static str> {
    match text.trim_end_matches('%').parse::<f64>() {
        Ok(percent) if percent.is_finite() && percent > 0.0 => Ok(percent),
        _ => Err("expected a positive percentage"),
    }
}

fn limit(text: &str) -> Result<(String, f64), &'static str> {
    let (name, value) = text.split_once('=').unwrap_or_default();
    match value.parse::<f64>() {
        Ok(value) if value.is_finite() => Ok((name.to_owned(), value)),
        _ => Err("expected METRIC=NUMBER, such as ack-p99-ms=20"),
    }
}

/// Checks that the runs of each workload are complete, no worse than its base runs if it has any, and within the limits.
pub fn judge(workloads: &[Runs], criteria: &Criteria) -> Summary {
    // Bonferroni's correction, which holds however the metrics are correlated.
    let compared: usize = workloads.iter().map(|runs| criteria.compared_metrics(runs).len()).sum();
    let false_alarm_rate = FALSE_ALARM_RATE / compared.max(1) as f64;

    let mut checks = Vec::new();
    for runs in workloads {
        let mut add = |name: &str, result: Result<Check, String>| {
            let check = result.unwrap_or_else(|reason| Check::new(Verdict::Failed, reason));
            checks.push(Check { workload: runs.name.clone(), name: name.to_owned(), ..check });
        };

        if let Err(reason) = runs.require_complete() {
            add(summary::RUNS, Err(reason));
            continue;
        }
        let paired = if runs.is_paired() { ", paired" } else { "" };
        let mut detail = format!("{} base, {} new{paired}", runs.base.len(), runs.new.len());
        for warning in runs.base.iter().chain(&runs.new).flat_map(|run| &run.outcome.warnings).collect::<BTreeSet<_>>()
        {
            detail += &format!(". {}", warning.trim_end_matches('.'));
        }
        add(summary::RUNS, Ok(Check::new(Verdict::Passed, detail)));

        for name in criteria.compared_metrics(runs) {
            add(&name, criteria.check_change(runs, &name, false_alarm_rate));
        }
        for (name, max) in &criteria.max {
            add(&format!("{name} <= {max}"), check_limit(&runs.new, name, |value| value <= *max));
        }
        for (name, min) in &criteria.min {
            add(&format!("{name} >= {min}"), check_limit(&runs.new, name, |value| value >= *min));
        }
        if let Some(check) = check_required_rates(&runs.new) {
            add("required rates", Ok(check));
        }
    }
    Summary { checks }
}

impl Criteria {
    fn compared_metrics(&self, runs: &Runs) -> Vec<String> {
        if runs.base.is_empty() {
            return Vec::new();
        }
        if !self.metrics.is_empty() {
            return self.metrics.clone();
        }

        // A metric that any run has is required of all.
        let mut names = Vec::new();
        for metric in runs.base.iter().chain(&runs.new).flat_map(metric::all) {
            if metric.is_default && !names.contains(&metric.name) {
                names.push(metric.name);
            }
        }
        names
    }

    /// Compares a metric between the sides. An error is the reason why it cannot be compared.
    fn check_change(&self, runs: &Runs, name: &str, false_alarm_rate: f64) -> Result<Check, String> {
        let (base, _) = values("base", &runs.base, name)?;
        let (new, kind) = values("new", &runs.new, name)?;

        // Multiplying a change by `sign` makes it positive if it is for the worse.
        let (sign, threshold) = match kind {
            Kind::Rate if new.contains(&0.0) => return Err("0 in a new run".to_owned()),
            Kind::Rate => (-1.0, self.threshold),
            Kind::Cost => (1.0, self.threshold),
            Kind::TailLatency => (1.0, self.tail_threshold),
            Kind::Other => return Err("this metric can only be limited, with --min or --max".to_owned()),
        };
        let check = |verdict, change_percent, detail: &str| Check {
            base: Some(median(&base)),
            new: Some(median(&new)),
            change_percent,
            ..Check::new(verdict, detail.to_owned())
        };

        if base.iter().chain(&new).any(|value| *value <= 0.0) {
            return Ok(check(Verdict::Inconclusive, None, "too small to measure in some runs"));
        }
        if base.len() == 1 && new.len() == 1 {
            let change = (new[0] / base[0] - 1.0) * 100.0;
            return Ok(check(Verdict::Inconclusive, Some(change), "one run per side does not show the noise"));
        }

        let ratio = if runs.is_paired() { Ratio::paired(&base, &new) } else { Ratio::independent(&base, &new) };
        let change = ratio.percent(0.0);
        let best = ratio.percent(-sign * ratio.margin(false_alarm_rate));
        let worst = ratio.percent(sign * ratio.margin(FALSE_PASS_RATE));

        let verdict = if sign * worst <= threshold {
            Verdict::Passed
        } else if sign * change > threshold && sign * best > 0.0 {
            Verdict::Regressed
        } else {
            Verdict::Inconclusive
        };
        let detail = format!("at best {best:+.1}%, at worst {worst:+.1}%; threshold {:+}%", sign * threshold);
        Ok(check(verdict, Some(change), &detail))
    }
}

fn check_limit(new: &[Run], name: &str, is_within: impl Fn(f64) -> bool) -> Result<Check, String> {
    let (values, _) = values("new", new, name)?;
    let check = match values.iter().position(|value| !is_within(*value)) {
        Some(index) => Check::new(Verdict::Failed, format!("{} in new run {}", number::show(values[index]), index + 1)),
        None => Check::new(Verdict::Passed, "in every run".to_owned()),
    };
    Ok(Check { new: Some(median(&values)), ..check })
}

/// Checks the rates that the workload itself requires, if any. The first run that misses them is reported.
fn check_required_rates(new: &[Run]) -> Option<Check> {
    let worst = new.iter().filter_map(|run| crate::verdict::of(&run.outcome)).min_by_key(|result| result.is_passed)?;
    Some(Check::new(if worst.is_passed { Verdict::Passed } else { Verdict::Failed }, worst.text))
}

/// Returns a metric's value in each run, and its kind. An error names the first run without it.
fn values(side: &str, runs: &[Run], name: &str) -> Result<(Vec<f64>, Kind), String> {
    let mut values = Vec::new();
    let mut kind = Kind::Other;
    for (index, run) in runs.iter().enumerate() {
        let metrics = metric::all(run);
        let Some(metric) = metrics.iter().find(|metric| metric.name == name) else {
            let names: Vec<_> = metrics.iter().map(|metric| metric.name.as_str()).collect();
            return Err(format!("missing from {side} run {}, which has {}", index + 1, names.join(", ")));
        };
        values.push(metric.value);
        kind = metric.kind;
    }
    Ok((values, kind))
}
