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
use hdrhistogram::Histogram;

use crate::file::check_writable;
use crate::histogram;
use crate::outcome::{Latency, Outcome};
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
        self.report.as_deref().map_or(Ok(()), check_writable)?;
        let mut rounds: [Vec<Round>; 2] = [Vec::new(), Vec::new()];
        let result = self.measure(security, stop, on_start, &mut rounds);
        let pairs = rounds[0].len().min(rounds[1].len());
        let interrupted = match result {
            Err(error) if pairs == 0 => return Err(error),
            result => result.err().map(|error| error.to_string()),
        };
        rounds.iter_mut().for_each(|of_side| of_side.truncate(pairs));
        let comparison = Comparison::of(&rounds.each_ref().map(|of_side| of_side.iter().map(|it| it.values).collect()));
        let [base, new] = [("base", 0), ("new", 1)].map(|(name, side)| merged(name, &rounds[side], &comparison, side));
        Ok(Pairs { sides: [base?, new?], comparison, interrupted })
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
        let cores = crate::machine::cores();
        // Separate cores keep the load generator from competing with the broker.
        let (broker_core, load_core) = if cores.len() > 1 { (Some(cores[0]), Some(cores[1])) } else { (None, None) };
        let dir = std::path::absolute(&self.dir).map_err(Error::other)?;
        let placement = Placement { dir, core: broker_core };
        let load = Load { seconds: self.seconds, rate: self.rate, core: load_core };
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
fn merged(name: &str, rounds: &[Round], comparison: &Comparison, side: usize) -> Result<Run> {
    let mut merged: Outcome = rounds[0].at_rate.clone();
    name.clone_into(&mut merged.name);
    merged.workload = "compare".to_owned();
    let mut times: Vec<(String, Histogram<u64>)> = Run::new(merged.clone())?.latencies;
    for round in &rounds[1..] {
        let run = Run::new(round.at_rate.clone())?;
        for (name, all) in &mut times {
            if let Some(more) = run.latency(name) {
                all.add(more).map_err(Error::other)?;
            }
        }
        let began = merged.seconds;
        merged.timeline.extend(run.outcome.timeline.iter().cloned().map(|mut interval| {
            interval.until += began;
            interval
        }));
        merged.seconds += run.outcome.seconds;
        merged.input.records += run.outcome.input.records;
        merged.input.bytes += run.outcome.input.bytes;
        if let (Some(cost), Some(more)) = (&mut merged.cost, run.outcome.cost) {
            cost.cpu_process += more.cpu_process;
            cost.cpu_machine += more.cpu_machine;
            cost.context_switches += more.context_switches;
            cost.io_calls = cost.io_calls.zip(more.io_calls).map(|(calls, more)| calls + more);
            cost.resident_peak = cost.resident_peak.max(more.resident_peak);
        }
    }
    let latencies = times.iter();
    merged.latencies =
        latencies.map(|(name, times)| Latency { name: name.clone(), histogram: histogram::encode(times) }).collect();
    merged.metrics = comparison.metrics.iter().map(|it| (format!("median {}", it.name), it.medians[side])).collect();
    Run::new(merged)
}
