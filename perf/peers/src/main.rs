//! Benchmarks Corelog against other message brokers on one machine; see `README.md`.

mod environment;
mod install;
mod load;
mod native;
mod peer;
mod phase;
mod progress;
mod rounds;
mod run;
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::Parser;
use corelog_perf::outcome::Outcome;
use corelog_perf::report;
use corelog_perf::run::Run;
use corelog_perf::{Error, Result};
use signal_hook::consts::{SIGINT, SIGTERM};

use environment::Environment;
use load::Plan;
use phase::Phase;
use run::Results;

/// Benchmark Corelog against other brokers and write a table and HTML reports
#[derive(Debug, Parser)]
#[command(name = "perf/peers/run")]
struct Options {
    /// Brokers to run: corelog, kafka, ... [default: all]
    #[arg(long, value_name = "BROKERS", value_delimiter = ',')]
    only: Vec<String>,
    /// Measured seconds per phase and round
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Warm-up seconds before each phase
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(0..=3600))]
    warm_up: u64,
    /// Number of runs per broker
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Records per second in the latency phase
    #[arg(long, value_name = "RECORDS", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Directory for temporary broker data [default: data/ under --installed]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Directory for the table and reports
    #[arg(long, short = 'o', value_name = "DIR", default_value = "target/peers/report")]
    output: PathBuf,
    /// Directory to install the other brokers in
    #[arg(long, value_name = "DIR", default_value = "target/peers")]
    installed: PathBuf,
    /// Path of the corelog binary
    #[arg(long, value_name = "FILE", default_value = "target/release/corelog")]
    corelog: PathBuf,
}

fn main() -> ExitCode {
    match Options::parse().run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            progress::step(&format!("error: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Returns a flag that SIGINT and SIGTERM set.
fn stop_on_signal() -> Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    let failed = |error: std::io::Error| Error::context("cannot install signal handlers", error);
    for signal in [SIGINT, SIGTERM] {
        // A second signal exits immediately; the kernel then kills the brokers.
        signal_hook::flag::register_conditional_shutdown(signal, 1, stop.clone()).map_err(failed)?;
        signal_hook::flag::register(signal, stop.clone()).map_err(failed)?;
    }
    Ok(stop)
}

impl Options {
    /// Returns whether all requested measurements completed.
    fn run(&self) -> Result<bool> {
        let stop = stop_on_signal()?;
        let peers = self.peers()?;
        let environment = self.environment()?;
        let plan = self.plan();

        let started = corelog_perf::machine::unix_time().as_millis() as i64;
        let results = run::run(&environment, &plan, self.rounds, &peers, self.only.is_empty(), &stop)?;

        let text = table::markdown(&results, &plan, self.rounds, started)?;
        self.write(&results, &text)?;
        print!("{text}");
        Ok(!results.is_partial && results.rows.iter().all(|row| row.failure.is_none()))
    }

    fn peers(&self) -> Result<Vec<Box<dyn peer::Peer>>> {
        let mut peers = peer::all();
        let known: BTreeSet<_> = peers.iter().map(|peer| peer.broker()).collect();
        if let Some(unknown) = self.only.iter().find(|name| !known.contains(name.as_str())) {
            let known = Vec::from_iter(known).join(", ");
            return Err(Error::Options(format!("--only {unknown}: expected one of {known}")));
        }

        peers.retain(|peer| self.only.is_empty() || self.only.iter().any(|name| name == peer.broker()));
        Ok(peers)
    }

    /// Creates the directories. Paths are absolute, because each broker runs in a directory of its own.
    fn environment(&self) -> Result<Environment> {
        fs::create_dir_all(&self.installed).map_err(Error::at_path(&self.installed))?;
        let installed = self.installed.canonicalize().map_err(Error::at_path(&self.installed))?;
        let data = self.data.clone().unwrap_or_else(|| installed.join("data"));
        fs::create_dir_all(&data).map_err(Error::at_path(&data))?;

        Ok(Environment {
            repository: Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."),
            data: data.canonicalize().map_err(Error::at_path(&data))?,
            corelog: self.corelog.canonicalize().map_err(Error::at_path(&self.corelog))?,
            installed,
        })
    }

    fn plan(&self) -> Plan {
        let cores = corelog_perf::machine::cores();
        if cores.len() < 2 {
            progress::step("only one core for both broker and load generator: compare CPU time, not throughput");
        }

        let broker_core = cores.first().copied().unwrap_or(0);
        Plan {
            warm_up: Duration::from_secs(self.warm_up),
            duration: Duration::from_secs(self.seconds),
            rate: self.rate,
            broker_cores: broker_core.to_string(),
            load_core: cores.get(1).copied().unwrap_or(broker_core),
        }
    }

    fn write(&self, results: &Results, table: &str) -> Result<()> {
        fs::create_dir_all(&self.output).map_err(Error::at_path(&self.output))?;
        let write = |name: String, text: &str| {
            let file = self.output.join(name);
            fs::write(&file, text).map_err(Error::at_path(&file))
        };
        write("table.md".to_owned(), table)?;

        for phase in Phase::ALL {
            let rows = results.rows.iter().flat_map(|row| &row.outcomes).filter(|(of, _)| *of == phase);
            let outcomes: Vec<&Outcome> = rows.map(|(_, outcome)| outcome).chain(&results.machine).collect();
            let lines: Result<Vec<_>, _> = outcomes.iter().map(serde_json::to_string).collect();
            let lines = lines.map_err(|error| Error::context("cannot serialize a result", error))?;
            write(format!("{}.json", phase.name()), &(lines.join("\n") + "\n"))?;

            let runs = outcomes.into_iter().cloned().map(Run::new).collect::<Result<Vec<_>, _>>()?;
            if !runs.is_empty() {
                write(format!("{}.html", phase.name()), &report::html(&runs))?;
            }
        }
        progress::step(&format!("table and reports are in {}", self.output.display()));
        Ok(())
    }
}
