//! `corelog bench`: loads any broker of Kafka's protocol and says how fast it is and what it costs.
//!
//! Invariants: standard output carries the result alone, a table or one line of JSON. A run that ended early shows what was
//! measured until then, says why it ended, and has status 1. Where a result is to go is looked at before the run, and what was
//! measured is printed whether or not it can be written there.

mod compare;
mod report;

use crate::connect::Connect;
use crate::exit::{CLIENT_HELP, Failure};
use crate::interrupt::on_interrupt;
use crate::output::{Progress, Table, show};
use clap::{Args, Subcommand};
use corelog_client::driver::Driver;
use corelog_perf::file::check_writable;
use corelog_perf::limits::MachineLimits;
use corelog_perf::load::worker_pool;
use corelog_perf::outcome::Outcome;
use corelog_perf::run::Run;
use corelog_perf::{terminal, workload};
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The command line of `corelog bench`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "Examples:\n  \
       corelog bench produce --pin 1 --broker-pid $(pidof corelog)\n  \
       corelog bench produce --rate 100000 --linger 5 --duration 60\n  \
       corelog bench produce --verify --compression zstd --json\n\n\
     With the broker on cores of its own (taskset -c 0 corelog start) and the load on another (--pin 1), neither takes the \
     other's time.\n\n{CLIENT_HELP}"
))]
pub(crate) struct Bench {
    #[command(subcommand)]
    verb: Verb,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    /// Append the result as a line of JSON to this file, too, for `corelog bench report`; of compare, a line for each side
    #[arg(long, short = 'o', value_name = "FILE", global = true)]
    output: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, Subcommand)]
enum Verb {
    #[command(flatten)]
    Load(Box<Workload>),
    /// Two brokers against each other: which one is slower, beyond chance
    Compare(compare::Compare),
    /// What the machine itself gives, without a broker: bare loops that receive, send, and write as a journal does
    Machine(MachineLimits),
    /// One HTML file that shows kept results, laid over each other
    Report(report::Report),
}

#[derive(Debug, Subcommand)]
enum Workload {
    /// Records in, at a --rate or as many as the broker takes
    Produce(workload::produce::Produce),
    /// Records out: a whole topic again and again, or its --tail
    Consume(workload::consume::Consume),
    /// Records in and out, and how long each takes from one end to the other
    EndToEnd(workload::produce::EndToEnd),
    /// Producers, consumers at the tail, and consumers that read from the beginning, at once
    Mixed(workload::produce::Mixed),
    /// Thousands of connections: how fast they open, what they cost, how evenly they are served
    Connections(workload::connections::Connections),
    /// The same traffic over more and more partitions
    Partitions(workload::partitions::Partitions),
    /// How long groups of consumers take until every member has its partitions
    Groups(workload::groups::Groups),
    /// Offsets that groups commit
    Commits(workload::commits::Commits),
    /// How long nobody gets an acknowledgement when the broker is restarted
    Recovery(workload::recovery::Recovery),
    /// The load itself, without a broker: how many records it can send
    Generator(workload::generator::Generator),
}

impl Bench {
    pub(crate) fn run(self) -> Result<(), Failure> {
        // A report has an option of that name for itself.
        let output = self.output.as_deref().filter(|_| !matches!(self.verb, Verb::Report(_)));
        output.map_or(Ok(()), check_writable).map_err(Failure::new)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = stop.clone();
        on_interrupt(move || stopping.store(true, Ordering::Relaxed))?;
        let mut outcomes = Vec::new();
        let result = match &self.verb {
            Verb::Load(workload) => self.load(workload, &stop, &mut outcomes),
            Verb::Machine(limits) => {
                let say = |name: &str| drop(writeln!(std::io::stderr(), "measuring: {name}"));
                limits.run(&stop, say, &mut outcomes).map_err(Failure::new)
            }
            Verb::Compare(compare) => return compare::run(compare, &stop, self.json, output),
            Verb::Report(report) => return report.run(self.json),
        };
        let kept = output.map_or(Ok(()), |file| outcomes.iter().try_for_each(|outcome| append(file, outcome)));
        let interrupted = outcomes.iter().find_map(|outcome| outcome.interrupted.clone());
        print(outcomes, self.json).and(kept)?;
        result?;
        match interrupted {
            None => Ok(()),
            Some(reason) => Err(Failure::new(format!("the run ended early: {reason}; its figures count up to there"))),
        }
    }

    /// Runs a workload. What it came to is in `outcomes`, also where it failed later.
    fn load(&self, workload: &Workload, stop: &AtomicBool, outcomes: &mut Vec<Outcome>) -> Result<(), Failure> {
        let mut line = Progress::new(true);
        let mut progress = |progress: &worker_pool::Progress| line.show(|_| terminal::progress(progress));
        let driver = match workload {
            Workload::Generator(_) => Driver::new(self.connect.config()),
            _ => self.connect.connect()?,
        };
        let bootstrap = self.connect.config().bootstrap;
        let mut bench = workload::Bench { driver, bootstrap, stop, progress: &mut progress };
        let done = match workload {
            Workload::Partitions(workload) => workload.run(&mut bench, outcomes),
            workload => workload.run_once(&mut bench).map(|outcome| outcomes.push(outcome)),
        };
        done.map_err(Failure::new)
    }
}

impl Workload {
    /// Runs a workload that has one outcome.
    fn run_once(&self, bench: &mut workload::Bench<'_>) -> corelog_perf::Result<Outcome> {
        match self {
            Self::Produce(workload) => workload.run(bench),
            Self::Consume(workload) => workload.run(bench),
            Self::EndToEnd(workload) => workload.run(bench),
            Self::Mixed(workload) => workload.run(bench),
            Self::Connections(workload) => workload.run(bench),
            Self::Groups(workload) => workload.run(bench),
            Self::Commits(workload) => workload.run(bench),
            Self::Recovery(workload) => workload.run(bench),
            Self::Generator(workload) => workload.run(bench),
            Self::Partitions(_) => unreachable!("it has several outcomes"),
        }
    }
}

fn json(outcome: &Outcome) -> Result<String, Failure> {
    serde_json::to_string(outcome).map_err(|error| Failure::new(format!("the result cannot be written: {error}")))
}

fn append(file: &Path, outcome: &Outcome) -> Result<(), Failure> {
    let line = json(outcome)? + "\n";
    let written = OpenOptions::new().create(true).append(true).open(file);
    let written = written.and_then(|mut file| file.write_all(line.as_bytes()));
    written.map_err(|error| Failure::new(format!("cannot write the result to {}: {error}", file.display())))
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
        terminal::rows(&runs, output.is_terminal()).into_iter().for_each(|row| table.row(row));
        output.table(&table)
    })
}
