//! `corelog bench`: benchmarks a Kafka-compatible broker.
//!
//! Only the result goes to stdout. An interrupted run prints its partial result and exits with status 1. The output
//! file is checked before the run, and the result is printed even if writing that file fails.

mod compare;
mod machine;
mod report;

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::interrupt::on_interrupt;
use crate::output::{Progress, Table, show};
use clap::{Args, Subcommand};
use corelog_client::security::Properties;
use corelog_perf::file::check_writable;
use corelog_perf::load::worker_pool;
use corelog_perf::outcome::Outcome;
use corelog_perf::run::Run;
use corelog_perf::{terminal, verdict, workload};
use std::fs::OpenOptions;
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

const DEVELOPMENT_BUILD_WARNING: &str =
    "warning: this is a development build, which is not for measuring; `cargo build --release` makes the right one";

#[derive(Debug, Args)]
#[command(after_help = format!(
    "Examples:\n  \
       corelog bench run promise\n  \
       corelog bench produce --pin 1 --broker-pid $(pidof corelog)\n  \
       corelog bench produce --rate 100000 --linger 5 --duration 60\n  \
       corelog bench produce --verify --compression zstd --json\n\n\
     Pin the broker (taskset -c 0 corelog start) and the load generator (--pin 1) to different cores so that they do \
     not compete for CPU.\n\n{CLIENT_HELP}"
))]
pub(crate) struct Bench {
    #[command(subcommand)]
    verb: BenchCommand,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Also append the result to this file as JSON lines, for `corelog bench report`
    #[arg(long, short = 'o', value_name = "FILE", global = true)]
    output: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    #[command(flatten)]
    Load(Box<Workload>),
    /// Check saved results, or brokers under a workload or a suite, for regressions and against limits
    Compare(Box<compare::Compare>),
    /// Measure the machine's raw network and disk performance, without a broker
    Machine(machine::MachineLimits),
    /// Render saved results as an HTML report or a Markdown table
    Report(report::Report),
}

#[derive(Debug, Subcommand)]
enum Workload {
    /// Run a built-in workload, or a workload file of the OpenMessaging Benchmark
    Run(Box<workload::run::RunWorkload>),
    /// Produce records at a fixed --rate or at maximum throughput
    Produce(workload::produce::Produce),
    /// Consume a whole topic repeatedly, or only its --tail
    Consume(workload::consume::Consume),
    /// Measure end-to-end latency from producer to consumer
    EndToEnd(workload::produce::EndToEnd),
    /// Measure connect latency, resource usage and fairness with thousands of connections
    Connections(workload::connections::Connections),
    /// Measure consumer group rebalance time
    Groups(workload::groups::Groups),
    /// Measure offset commit throughput
    Commits(workload::commits::Commits),
    /// Measure how fast a share group acquires and accepts records
    Queue(workload::queue::Queue),
    /// Measure how late a schedule with many pending records delivers them
    Schedule(workload::schedule::Schedule),
    /// Measure look-ups by id in a schema registry
    Registry(workload::registry::Registry),
    /// Measure transaction throughput and commit latency
    Transactions(workload::transactions::Transactions),
    /// Measure how many records the HTTP gateway produces
    Gateway(workload::gateway::Gateway),
    /// Measure latency and the longest gap between acknowledgements while a broker fails or restarts
    Failover(workload::failover::Failover),
}

impl Bench {
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        // `bench report` measures nothing, and has its own `--output`.
        let measures = !matches!(self.verb, BenchCommand::Report(_));
        if measures && cfg!(debug_assertions) {
            log(DEVELOPMENT_BUILD_WARNING);
        }

        let output = if measures { self.output.as_deref() } else { None };
        if let Some(file) = output {
            check_writable(file).map_err(Failure::new)?;
        }
        match &self.verb {
            BenchCommand::Load(workload) => {
                let defaults =
                    if let Workload::Run(run) = &**workload { run.driver_properties() } else { Properties::new() };
                self.connect.complete_from_properties(defaults).map_err(Failure::new)?;
                workload.check_properties(&self.connect.properties())?;
            }
            BenchCommand::Machine(_) => self.connect.reject_command_config("bench machine")?,
            BenchCommand::Compare(_) | BenchCommand::Report(_) => {}
        }

        let stop = Arc::new(AtomicBool::new(false));
        let stopping = stop.clone();
        on_interrupt(move || stopping.store(true, Ordering::Relaxed))?;

        let mut outcomes = Vec::new();
        let result = match &self.verb {
            BenchCommand::Load(workload) => self.load(workload, &stop).map(|outcome| outcomes.push(outcome)),
            BenchCommand::Machine(limits) => {
                let announce = |name: &str| log(&format!("measuring: {name}"));
                limits.run(&stop, announce, &mut outcomes).map_err(Failure::new)
            }
            BenchCommand::Compare(compare) => {
                return compare::run(compare, &self.connect, &stop, self.json, output);
            }
            BenchCommand::Report(report) => return report.run(self.json),
        };

        let saved = save(output, &outcomes);
        let interrupted = outcomes.iter().find_map(|outcome| outcome.interrupted.clone());
        let verdict = outcomes.iter().find_map(verdict::of);
        let warnings: Vec<_> = outcomes.iter().flat_map(|outcome| outcome.warnings.clone()).collect();
        print(outcomes, self.json).and(saved)?;
        // In JSON, they are part of the result.
        if !self.json {
            for warning in warnings {
                log(&format!("warning: {warning}"));
            }
        }
        result?;
        if let Some(reason) = interrupted {
            return Err(Failure::new(format!("the run ended early: {reason}; the results are partial")));
        }

        match verdict {
            Some(verdict) if verdict.is_passed => log(&verdict.text),
            Some(verdict) => return Err(Failure::new(verdict.text)),
            None => {}
        }
        Ok(())
    }

    fn load(&self, workload: &Workload, stop: &AtomicBool) -> Result<Outcome, Failure> {
        let mut line = Progress::new(true);
        // A long run that writes to a log, as under ssh or Kubernetes, shows its progress in lines.
        let is_logged = matches!(workload, Workload::Run(_)) && !std::io::stderr().is_terminal();
        let mut logged_at = Instant::now();
        let mut progress = |progress: &worker_pool::Progress| {
            if !progress.interval.events.is_empty() || (is_logged && logged_at.elapsed() >= LOG_INTERVAL) {
                logged_at = Instant::now();
                line.suspend(|| log(&terminal::progress(progress)));
            }
            line.show(|_| terminal::progress(progress));
        };
        let driver = self.connect.connect()?;

        let bootstrap = self.connect.config().bootstrap;
        let mut bench = workload::Bench { driver, bootstrap, stop, progress: &mut progress };
        workload.run(&mut bench, &self.connect.properties()).map_err(Failure::new)
    }
}

impl Workload {
    /// Fails if the workload would not apply a client property. `run` checks those of the load itself.
    fn check_properties(&self, properties: &Properties) -> Result<(), Failure> {
        workload::properties::check_security(properties).map_err(Failure::new)?;
        match properties.keys().find(|key| !workload::properties::is_connection_property(key)) {
            Some(key) if !matches!(self, Self::Run(_)) => Err(Failure::new(format!(
                "{key}: only `bench run` takes more than the brokers, TLS and SASL from --command-config or a profile; remove it, and use this workload's options"
            ))),
            _ => Ok(()),
        }
    }

    fn run(&self, bench: &mut workload::Bench<'_>, properties: &Properties) -> corelog_perf::Result<Outcome> {
        match self {
            Self::Produce(workload) => workload.run(bench),
            Self::Consume(workload) => workload.run(bench),
            Self::EndToEnd(workload) => workload.run(bench),
            Self::Connections(workload) => workload.run(bench),
            Self::Groups(workload) => workload.run(bench),
            Self::Commits(workload) => workload.run(bench),
            Self::Queue(workload) => workload.run(bench),
            Self::Schedule(workload) => workload.run(bench),
            Self::Registry(workload) => workload.run(bench),
            Self::Transactions(workload) => workload.run(bench),
            Self::Gateway(workload) => workload.run(bench),
            Self::Failover(workload) => workload.run(bench),
            Self::Run(workload) => workload.run(bench, properties),
        }
    }
}

/// Prints a line to stderr. Unlike `eprintln!`, this does not end a run if stderr is closed.
fn log(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

fn json(outcome: &Outcome) -> Result<String, Failure> {
    serde_json::to_string(outcome).map_err(|error| Failure::new(format!("cannot serialize the result: {error}")))
}

/// Appends a line of JSON for each outcome to the file of `--output`, if there is one.
fn save(path: Option<&Path>, outcomes: &[Outcome]) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    let failed = |error| Failure::new(format!("cannot write the result to {}: {error}", path.display()));

    for outcome in outcomes {
        let line = json(outcome)? + "\n";
        let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(failed)?;
        file.write_all(line.as_bytes()).map_err(failed)?;
    }
    Ok(())
}

fn print(outcomes: Vec<Outcome>, is_json: bool) -> Result<(), Failure> {
    if is_json {
        let lines = outcomes.iter().map(json).collect::<Result<Vec<_>, _>>()?;
        return show(|output| lines.iter().try_for_each(|line| output.line(line)));
    }

    let runs = outcomes.into_iter().map(Run::new).collect::<Result<Vec<_>, _>>().map_err(Failure::new)?;
    if runs.is_empty() {
        return Ok(());
    }
    show(|output| {
        let mut table = Table::new(terminal::HEADINGS);
        for row in terminal::rows(&runs, output.is_terminal()) {
            table.row(row);
        }
        output.table(&table)
    })
}
