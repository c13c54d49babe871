//! Paired A/B benchmark of two brokers on one machine.
//!
//! Machine performance drifts, so only ratios within a pair are used, and the order alternates between pairs. A change
//! is reported if it exceeds [`verdict::RATIO_MIN`] and passes the [`significance`] test. Completed pairs are kept if a
//! later one fails. No broker outlives [`Compare::run`].

pub mod round;
pub mod side;
pub mod significance;
pub mod verdict;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::Args;
use corelog_client::security::Security;

use crate::file::check_writable;
use crate::histogram;
use crate::outcome::Latency;
use crate::report;
use crate::run::Run;
use crate::workload::Bench;
use crate::{Error, Result};
use round::{Load, Round};
use side::{Placement, Side};
use significance::PAIRS_MAX;
use verdict::Comparison;

/// Options of `corelog bench compare`.
#[derive(Clone, Debug, Args)]
pub struct Compare {
    /// Baseline broker: a corelog binary, or a command with {port} and {data} that execs any Kafka-compatible broker
    #[arg(long, value_name = "BROKER")]
    base: String,
    /// Candidate broker, in the same form as --base
    #[arg(long, value_name = "BROKER")]
    new: String,
    /// Number of paired runs; at least 6 are needed to detect a change
    #[arg(long, value_name = "N", default_value = "8", value_parser = clap::value_parser!(u64).range(1..=PAIRS_MAX as u64))]
    pairs: u64,
    /// Duration of each phase (produce, consume, fixed rate)
    #[arg(long, value_name = "SECONDS", default_value = "3")]
    seconds: f64,
    /// Records per second in the fixed-rate phase
    #[arg(long, value_name = "RECORDS", default_value = "20000", value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Directory for temporary broker data
    #[arg(long, alias = "folder", value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Write a report with histograms to this file
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
}

/// Result of all paired runs.
#[derive(Clone, Debug)]
pub struct Pairs {
    /// Per-metric comparison.
    pub comparison: Comparison,
    /// Merged fixed-rate runs: base, then new.
    pub sides: [Run; 2],
    /// Reason for ending early, if any.
    pub interrupted: Option<String>,
}

impl Compare {
    /// Runs all pairs, calling `on_start` before each run. Fails only if no pair completed.
    pub fn run(&self, security: &Security, stop: &AtomicBool, on_start: &mut dyn FnMut(&str)) -> Result<Pairs> {
        if let Some(file) = &self.report {
            check_writable(file)?;
        }

        let mut rounds = [Vec::new(), Vec::new()];
        let result = self.measure(security, stop, on_start, &mut rounds);
        let [mut base, mut new] = rounds;

        // A failure may have left half of a pair.
        let pairs = base.len().min(new.len());
        base.truncate(pairs);
        new.truncate(pairs);
        let interrupted = match result {
            Ok(()) => None,
            Err(error) if pairs == 0 => return Err(error),
            Err(error) => Some(error.to_string()),
        };

        let values = |rounds: &[Round]| rounds.iter().map(|round| round.values).collect();
        let comparison = Comparison::of(&[values(&base), values(&new)]);
        let sides = [merge("base", &base, &comparison, 0)?, merge("new", &new, &comparison, 1)?];
        Ok(Pairs { comparison, sides, interrupted })
    }

    /// Writes the HTML report, if one was requested.
    pub fn report(&self, pairs: &Pairs) -> Result<()> {
        let Some(file) = &self.report else { return Ok(()) };
        let written = std::fs::write(file, report::html(&pairs.sides));
        written.map_err(|error| Error::context(format!("cannot write to {}", file.display()), error))
    }

    fn measure(
        &self,
        security: &Security,
        stop: &AtomicBool,
        on_start: &mut dyn FnMut(&str),
        rounds: &mut [Vec<Round>; 2],
    ) -> Result<()> {
        let sides =
            [Side { name: "base", command: self.base.clone() }, Side { name: "new", command: self.new.clone() }];
        let mut placement = Placement { dir: std::path::absolute(&self.dir).map_err(Error::other)?, core: None };
        let mut load = Load { seconds: self.seconds, rate: self.rate, core: None };

        // Separate cores keep the load generator from competing with the broker.
        if let [first, second, ..] = crate::machine::cores()[..] {
            placement.core = Some(first);
            load.core = Some(second);
        }

        for pair in 0..self.pairs as usize {
            for side in [pair % 2, 1 - pair % 2] {
                on_start(&format!("pair {} of {}: {}", pair + 1, self.pairs, sides[side].name));
                let (broker, driver) = sides[side].start(&placement, security)?;
                let bootstrap = vec![broker.address.clone()];
                let mut bench = Bench { driver, bootstrap, stop, progress: &mut |_| {} };
                rounds[side].push(load.run(&broker, &mut bench)?);
                if stop.load(Ordering::Relaxed) {
                    return Err(Error::Interrupted);
                }
            }
        }
        Ok(())
    }
}

/// Merges one side's fixed-rate runs and attaches the medians of the compared metrics.
fn merge(name: &str, rounds: &[Round], comparison: &Comparison, side: usize) -> Result<Run> {
    let mut merged = Run::new(rounds[0].at_rate.clone())?;
    for round in &rounds[1..] {
        append(&mut merged, Run::new(round.at_rate.clone())?)?;
    }

    let outcome = &mut merged.outcome;
    outcome.name = name.to_owned();
    outcome.workload = "compare".to_owned();

    outcome.latencies.clear();
    for (name, times) in &merged.latencies {
        outcome.latencies.push(Latency { name: name.clone(), histogram: histogram::encode(times) });
    }

    outcome.metrics.clear();
    for metric in &comparison.metrics {
        outcome.set_metric(&format!("median {}", metric.name), metric.medians[side]);
    }
    Ok(merged)
}

/// Adds `next` as if it had directly followed `merged`. Of the histograms, only the decoded ones are updated.
fn append(merged: &mut Run, next: Run) -> Result<()> {
    for (name, times) in &mut merged.latencies {
        if let Some(more) = next.latency(name) {
            times.add(more).map_err(Error::other)?;
        }
    }

    let outcome = &mut merged.outcome;
    for mut interval in next.outcome.timeline {
        interval.until += outcome.seconds;
        outcome.timeline.push(interval);
    }

    outcome.seconds += next.outcome.seconds;
    outcome.input += next.outcome.input;
    if let (Some(cost), Some(more)) = (&mut outcome.cost, &next.outcome.cost) {
        cost.add(more);
    }
    Ok(())
}
