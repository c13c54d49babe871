//! Simulator command line: runs many seeds in parallel or replays one.
//!
//! ```text
//! cargo run --release -p corelog-tests --bin sim -- --seeds 1000
//! cargo run --release -p corelog-tests --bin sim -- --seed 17
//! cargo run --release -p corelog-tests --bin sim -- --cluster --seed 17 --trace
//! ```
//!
//! Exits with 0 on success, 1 on a violation, 2 on a usage error and 3 if a fault or path that this many seeds must
//! reach never occurred. The last line has the seed count, the violation count and a hash of all events, which is
//! independent of the machine and the number of jobs.

mod shrink;
mod workers;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use corelog_tests::sim::plan::{Nodes, Scenario};
use corelog_tests::sim::report::Report;
use corelog_tests::sim::trace::{self, Level};
use corelog_tests::sim::world::World;
use indicatif::{ProgressBar, ProgressStyle};

use workers::{Job, Outcome};

/// Allocation accounts for a fifth of the run time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit status of a run that has a coverage gap and no violation.
const COVERAGE_GAP: u8 = 3;

/// Run the broker in a deterministic simulation with fault injection
#[derive(Parser)]
#[command(name = "sim", version)]
struct Options {
    /// Number of seeds to run
    #[arg(long, value_name = "N", default_value_t = 100, conflicts_with = "seed")]
    seeds: u64,
    /// First seed
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    from: u64,
    /// Stop after this many failing seeds
    #[arg(long, value_name = "N", default_value_t = 10, conflicts_with = "seed")]
    violations: usize,
    /// Stop at the first seed that has this counter of the report, and fail if none has it
    #[arg(long, value_name = "LABEL", conflicts_with = "seed")]
    until: Option<String>,
    /// Run one seed and print a trace if it fails
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Exclude these clients and faults from the plan
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', requires = "seed")]
    without: Vec<usize>,
    /// Limit the simulated duration of the fault phase
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    length: Option<Duration>,
    /// Run the fixed benchmark plan (about 200 requests/s, no faults)
    #[arg(long)]
    steady: bool,
    /// Simulate a cluster of three to seven nodes
    #[arg(long, conflicts_with = "steady")]
    cluster: bool,
    /// Require SASL, and let some connections misbehave
    #[arg(long)]
    sasl: bool,
    /// Remove the faults, and bound the latency of requests
    #[arg(long, conflicts_with_all = ["sasl", "scenario"])]
    fault_free: bool,
    /// Run a directed scenario
    #[arg(long, value_name = "NAME", conflicts_with = "steady")]
    scenario: Option<Scenario>,
    /// Number of nodes in the scenario [default: several, if it allows that]
    #[arg(long, value_name = "COUNT", requires = "scenario", conflicts_with = "cluster")]
    nodes: Option<Nodes>,
    /// Print a trace of the whole run
    #[arg(long, value_name = "LEVEL", requires = "seed", num_args = 0..=1, default_missing_value = "summary")]
    trace: Option<Level>,
    /// Print the seed's plan without running it
    #[arg(long, requires = "seed")]
    plan: bool,
    /// Minimize a failing run
    #[arg(long, requires = "seed")]
    shrink: bool,
    /// Number of worker processes [default: number of cores]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Run jobs from standard input
    #[arg(long, hide = true)]
    worker: bool,
}

impl Options {
    fn job(&self, seed: u64) -> Job {
        Job {
            seed,
            is_steady: self.steady,
            is_cluster: self.cluster,
            is_sasl: self.sasl,
            is_fault_free: self.fault_free,
            scenario: self.scenario,
            nodes: self.nodes,
            without: self.without.iter().copied().collect(),
            length: self.length,
        }
    }
}

/// Parses a duration such as `2m`. A bare number means seconds.
fn seconds(text: &str) -> Result<Duration, humantime::DurationError> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.map_or_else(|| humantime::parse_duration(text), Ok)
}

fn main() -> ExitCode {
    let options = Options::parse();
    if let Some((scenario, nodes)) = options.scenario.zip(options.nodes)
        && !scenario.node_counts().contains(&nodes)
    {
        Options::command().error(ErrorKind::ArgumentConflict, "the scenario has another number of nodes").exit();
    }
    if options.worker {
        workers::work(run);
        return ExitCode::SUCCESS;
    }
    let Some(seed) = options.seed else { return run_many(&options) };
    let job = options.job(seed);
    if options.plan {
        println!("{:#?}", job.plan());
        return ExitCode::SUCCESS;
    }
    if options.shrink {
        return shrink::shrink(job);
    }
    let on_failure = if job.plan().is_cluster() { Level::Summary } else { Level::Events };
    trace::enable(options.trace.unwrap_or(on_failure), options.trace.is_some());
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprint!("{}", trace::last());
        hook(panic);
    }));
    let outcome = run(&job);
    if let Some(violation) = &outcome.violation {
        eprint!("{}", trace::last());
        println!("{violation}");
    }
    print!("{}", outcome.report);
    println!("{}", summary(1, usize::from(outcome.violation.is_some()), &outcome.report));
    ExitCode::from(u8::from(outcome.violation.is_some()))
}

/// Runs one plan.
fn run(job: &Job) -> Outcome {
    let mut world = World::new(job.plan());
    world.run();
    Outcome { violation: world.history.violation().map(str::to_owned), report: world.report }
}

fn run_many(options: &Options) -> ExitCode {
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let began = Instant::now();
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let mut all = Report::default();
    let mut failed = 0;
    let mut run = 0;
    let mut unreached = options.until.clone();
    let style = ProgressStyle::with_template("{wide_bar} {pos}/{len} seeds, {msg}").expect("valid template");
    let progress = ProgressBar::new(options.seeds).with_style(style);
    workers::run_all(seeds, jobs, &|seed| options.job(seed), |seed, outcome| {
        run += 1;
        all.add(&outcome.report);
        if let Some(violation) = outcome.violation {
            failed += 1;
            let command = options.job(seed).command();
            progress.suspend(|| {
                println!("seed {seed} at commit {}: {violation}", commit());
                println!("    replay: {command}\n    shrink: {command} --shrink");
            });
        }
        progress.set_message(format!("{failed} violations"));
        progress.inc(1);

        if let Some(label) = unreached.take_if(|label| all.counters.contains_key(label)) {
            progress.suspend(|| println!("seed {seed} reaches {label:?}"));
            return false;
        }
        failed < options.violations
    });
    progress.finish_and_clear();
    let elapsed = began.elapsed().as_secs_f64();
    print!("{all}");

    // Fixed, fault-free, directed and shortened plans are not meant to reach every path.
    let is_random = !options.steady && !options.fault_free && options.scenario.is_none() && options.length.is_none();
    let gaps = if is_random && options.until.is_none() {
        all.missing(options.cluster, run)
    } else {
        Vec::from_iter(unreached)
    };
    for label in &gaps {
        println!("coverage gap: {label:?} never occurred in {run} seeds");
    }

    let simulated = all.simulated_us as f64 / 1e6;
    println!(
        "{:.1} simulated hours in {elapsed:.0} s ({:.0}x real time); {:.0} requests and {:.0} events per \
         simulated second; {:.0} events per second",
        simulated / 3_600.0,
        simulated / elapsed,
        all.requests as f64 / simulated,
        all.events as f64 / simulated,
        all.events as f64 / elapsed
    );
    println!("{}", summary(run, failed, &all));
    if failed > 0 {
        return ExitCode::FAILURE;
    }
    if gaps.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(COVERAGE_GAP) }
}

fn summary(seeds: u64, violations: usize, report: &Report) -> String {
    format!("{seeds} seeds, {violations} violations, state {:016x}", report.hash)
}

/// Returns the abbreviated hash of the checked-out commit.
fn commit() -> String {
    let output = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let known = output.ok().filter(|output| output.status.success());
    known.map_or_else(|| "unknown".to_owned(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
