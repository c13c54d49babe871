//! Mutation testing: checks that the simulator detects deliberate bugs in the broker.
//!
//! ```text
//! cargo run -p corelog-tests --bin mutants
//! ```
//!
//! All mutants are compiled into one binary behind runtime switches. The seed that catches one must pass with none enabled.
//! Exits with 0 if all mutants were caught, 1 if any survived, and 2 on other errors.

mod list;
mod run;
mod seeds;
mod source;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

use list::Mutant;
use run::{Simulator, Violation};
use seeds::Seeds;

/// Check that the simulator catches deliberate bugs in the broker
#[derive(Parser)]
#[command(name = "mutants", version)]
struct Options {
    /// Maximum number of seeds for a mutant that its recorded seed does not catch
    #[arg(long, value_name = "N", default_value_t = 200)]
    seeds: u64,
    /// Record the seeds that catch the mutants in seeds.txt
    #[arg(long)]
    record: bool,
    /// Run only these mutants
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// Run only the mutants that need a cluster
    #[arg(long)]
    cluster: bool,
    /// Number of parallel jobs [default: number of cores]
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Cargo profile to build the simulator with
    #[arg(long, value_name = "NAME", default_value = "release")]
    profile: String,
}

fn main() -> ExitCode {
    let options = Options::parse();
    match check(&options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(message) => {
            eprintln!("{message}");
            ExitCode::from(2)
        }
    }
}

/// Builds and runs the mutants and prints a report. Returns true if all were caught.
fn check(options: &Options) -> Result<bool, String> {
    let mutants = list::all();
    if let Some(unknown) = options.only.iter().find(|name| !mutants.iter().any(|mutant| mutant.name == **name)) {
        return Err(format!("unknown mutant: {unknown}"));
    }
    let jobs = options.jobs.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let mut recorded = Seeds::load()?;
    let began = Instant::now();
    let target = target()?;
    let copy = target.join("mutants");
    source::copy(&copy, &mutants)?;
    eprintln!("building the simulator with {} mutants in {}", mutants.len(), copy.display());
    let simulator = Simulator::build(&copy, &target, &options.profile)?;
    let is_chosen = |mutant: &Mutant| {
        (options.only.is_empty() || options.only.iter().any(|name| name == mutant.name))
            && (!options.cluster || mutant.needs_cluster())
    };
    let chosen: Vec<_> = (1..).zip(&mutants).filter(|(_, mutant)| is_chosen(mutant)).collect();
    let results = run::all(&simulator, chosen, &recorded, options.seeds, jobs)?;
    println!("| mutant | bug | seed | violation |\n|---|---|---|---|");
    for (mutant, found) in &results {
        println!("{}", row(mutant, found.as_ref(), options.seeds));
    }
    let missed = results.iter().filter(|(_, found)| found.is_none()).count();
    println!("\n{} of {} mutants caught in {} s", results.len() - missed, results.len(), began.elapsed().as_secs());

    if options.record {
        for (mutant, found) in &results {
            if let Some(found) = found {
                recorded.set(mutant.name, found.seed);
            }
        }
        recorded.save(&mutants)?;
    }
    Ok(missed == 0)
}

/// Returns Cargo's target directory.
fn target() -> Result<PathBuf, String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let target = program.ancestors().nth(2).ok_or("executable is not in a Cargo target directory")?;
    Ok(target.to_owned())
}

fn row(mutant: &Mutant, found: Option<&Violation>, seeds: u64) -> String {
    let (seed, message) = match found {
        Some(Violation { seed, message }) => (seed.to_string(), message.replace('|', "\\|")),
        None => (format!("**survived {seeds} seeds**"), String::new()),
    };
    format!("| `{}` | {} | {seed} | {message} |", mutant.name, mutant.breaks)
}
