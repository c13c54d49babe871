//! Runs the simulator: over many seeds, in as many processes as there are cores, or one seed again.
//!
//! ```text
//! cargo run --release -p corelog-tests --bin sim -- --seeds 1000
//! cargo run --release -p corelog-tests --bin sim -- --seed 17
//! ```
//!
//! Exit status 0 if no promise was broken, 1 if one was, 2 if the arguments make no sense. The last line says how many seeds
//! were run, how many of them broke a promise, and one number over all that happened: the same for the same seeds and the
//! same program, on any machine and with any number of processes.

mod shrink;
mod workers;

use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use corelog_tests::sim::report::Report;
use corelog_tests::sim::trace;
use corelog_tests::sim::world::World;

use workers::{Order, Outcome};

/// A fifth of a run is allocating.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// From so many seeds on, everything that can happen should have.
const SEEDS_FOR_EVERYTHING: u64 = 200;

/// Runs a whole broker with its disk, its network and its clients on a simulated clock, with faults, and checks every
/// promise.
#[derive(Parser)]
#[command(name = "sim", version)]
struct Options {
    /// How many seeds to run.
    #[arg(long, value_name = "N", default_value_t = 100, conflicts_with = "seed")]
    seeds: u64,
    /// The first of them.
    #[arg(long, value_name = "SEED", default_value_t = 1)]
    from: u64,
    /// Stop after so many that broke a promise.
    #[arg(long, value_name = "N", default_value_t = 10, conflicts_with = "seed")]
    violations: usize,
    /// Run this seed alone, and say what happened last if it fails.
    #[arg(long, value_name = "SEED")]
    seed: Option<u64>,
    /// Leave out these clients and faults of its plan.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', requires = "seed")]
    without: Vec<usize>,
    /// End the faults after so many simulated seconds.
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    length: Option<Duration>,
    /// Run the plan by which speed is stated: always the same mixed workload of some 200 requests a second, and no faults.
    #[arg(long)]
    steady: bool,
    /// Show what the plan of the seed is, and do not run it.
    #[arg(long, requires = "seed")]
    plan: bool,
    /// Look for a smaller run that fails, too.
    #[arg(long, requires = "seed")]
    shrink: bool,
    /// How many processes run seeds; by default as many as there are cores.
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Run what comes in on standard input, as the other processes do.
    #[arg(long, hide = true)]
    worker: bool,
}

impl Options {
    fn order(&self, seed: u64) -> Order {
        Order { seed, is_steady: self.steady, without: self.without.iter().copied().collect(), length: self.length }
    }
}

/// Parses a duration such as `2m`. A bare number means seconds.
fn seconds(text: &str) -> Result<Duration, humantime::DurationError> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    seconds.map_or_else(|| humantime::parse_duration(text), Ok)
}

fn main() -> ExitCode {
    let options = Options::parse();
    if options.worker {
        workers::work(run);
        return ExitCode::SUCCESS;
    }
    let Some(seed) = options.seed else { return run_many(&options) };
    let order = options.order(seed);
    if options.plan {
        println!("{:#?}", order.plan());
        return ExitCode::SUCCESS;
    }
    if options.shrink {
        return shrink::shrink(order);
    }
    trace::switch_on();
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        eprint!("{}", trace::last());
        hook(panic);
    }));
    let outcome = run(&order);
    if let Some(violation) = &outcome.violation {
        eprint!("{}", trace::last());
        println!("{violation}");
    }
    print!("{}", outcome.report);
    println!("{}", last_line(1, usize::from(outcome.violation.is_some()), &outcome.report));
    ExitCode::from(u8::from(outcome.violation.is_some()))
}

/// Runs one plan.
fn run(order: &Order) -> Outcome {
    let mut world = World::new(order.plan());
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
    workers::run_all(seeds, jobs, &|seed| options.order(seed), |seed, outcome| {
        show_progress("");
        run += 1;
        all.add(&outcome.report);
        if let Some(violation) = outcome.violation {
            failed += 1;
            println!("seed {seed} at commit {}: {violation}", commit());
            println!("    again:   {}", options.order(seed).command());
            println!("    smaller: {} --shrink", options.order(seed).command());
        }
        show_progress(&format!("{run} of {} seeds, {failed} violations", options.seeds));
        failed < options.violations
    });
    show_progress("");
    let took = began.elapsed().as_secs_f64();
    print!("{all}");
    if options.seeds >= SEEDS_FOR_EVERYTHING && !options.steady {
        for what in all.missing() {
            println!("{:>12}  {what}", "never");
        }
    }
    let simulated = all.simulated_us as f64 / 1e6;
    println!(
        "{:.1} simulated hours in {took:.0} s, {:.0} times as fast as life; {:.0} requests and {:.0} events in a simulated \
         second; {:.0} events per second",
        simulated / 3_600.0,
        simulated / took,
        all.requests as f64 / simulated,
        all.events as f64 / simulated,
        all.events as f64 / took
    );
    println!("{}", last_line(run, failed, &all));
    ExitCode::from(u8::from(failed > 0))
}

/// Writes over the last line of a terminal.
fn show_progress(line: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{line}");
    }
}

fn last_line(seeds: u64, violations: usize, report: &Report) -> String {
    format!("{seeds} seeds, {violations} violations, state {:016x}", report.hash)
}

/// The commit that is checked out, as far as git knows it.
fn commit() -> String {
    let output = std::process::Command::new("git").args(["rev-parse", "--short", "HEAD"]).output();
    let known = output.ok().filter(|output| output.status.success());
    known.map_or_else(|| "unknown".to_owned(), |output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
