//! Runs the crash test matrix: `cargo run -p corelog-tests --bin crash -- --cycles 1000`.
//!
//! Builds the broker with crash points first, unless `CORELOG_BIN` is set.

use std::panic;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use clap::Parser;
use corelog_tests::crash::matrix::{Fault, RunConfig};

/// Inject faults into a broker process and check that no acknowledged data is lost
#[derive(Parser)]
#[command(name = "crash")]
struct Options {
    /// Total number of cycles, divided among the faults
    #[arg(long, value_name = "N", default_value_t = 1000)]
    cycles: usize,
    /// Random seed
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Duration of the pause fault
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    pause: u64,
    /// Faults to inject
    #[arg(value_parser = parse_fault, default_values = Fault::ALL.map(Fault::name))]
    faults: Vec<Fault>,
}

fn parse_fault(name: &str) -> Result<Fault, &'static str> {
    Fault::ALL.into_iter().find(|fault| fault.name() == name).ok_or("unknown fault")
}

/// Builds the broker with the development profile, which has the crash points.
fn build() -> bool {
    if std::env::var_os("CORELOG_BIN").is_some() {
        return true;
    }
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["build", "--locked"]);
    cargo.status().is_ok_and(|status| status.success())
}

fn main() -> ExitCode {
    let Options { cycles, seed, pause, faults } = Options::parse();
    let config = RunConfig { cycles: 0, seed, pause: Duration::from_secs(pause), progress_interval: 25 };
    if !cfg!(debug_assertions) {
        eprintln!("crash: a release build has no crash points; run this program without --release");
        return ExitCode::FAILURE;
    }
    if !build() {
        eprintln!("crash: failed to build the broker");
        return ExitCode::FAILURE;
    }
    let total_weight: usize = faults.iter().map(|fault| fault.weight()).sum();
    let mut table = vec![format!("{:<12} {:>7} {:>14} {:>9}  outcome", "fault", "cycles", "acknowledged", "seconds")];
    let mut failed = false;
    for fault in faults {
        let begun = Instant::now();
        let config = RunConfig { cycles: (cycles * fault.weight()).div_ceil(total_weight), ..config };
        // The panic hook prints the message.
        let outcome = panic::catch_unwind(|| fault.run(config));
        let (stats, outcome) = match outcome {
            Ok(Ok(stats)) => (stats, "ok".to_owned()),
            Ok(Err(reason)) => (Default::default(), format!("skipped: {reason}")),
            Err(_) => {
                failed = true;
                (Default::default(), format!("FAILED, see above; seed {}", config.seed))
            }
        };
        let name = fault.name();
        let seconds = begun.elapsed().as_secs_f64();
        table.push(format!("{name:<12} {:>7} {:>14} {seconds:>9.0}  {outcome}", stats.cycles, stats.acknowledged));
    }
    println!("\n{}", table.join("\n"));
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
