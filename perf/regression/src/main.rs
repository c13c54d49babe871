//! Checks gungraun's output on standard input against a baseline file, or updates the file with `--accept`.
//!
//! Called by `perf/regression/run`. Exits with status 1 if any count is outside its tolerance.

use std::process::ExitCode;

use corelog_regression::baseline::Baseline;
use corelog_regression::counts;
use corelog_regression::{Error, Result};

/// Unlike a change of the baseline, exceeding this cannot be accepted.
const ACL_OVERHEAD_PERCENT_MAX: u64 = 3;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [file] => compare(file, false),
        [file, "--accept"] => compare(file, true),
        _ => {
            eprintln!("usage: corelog-regression BASELINE [--accept] <COUNTS");
            return ExitCode::FAILURE;
        }
    };
    result.inspect_err(|error| eprintln!("{error}")).unwrap_or(ExitCode::FAILURE)
}

fn compare(file: &str, accept: bool) -> Result<ExitCode> {
    let output = std::io::read_to_string(std::io::stdin()).map_err(|error| Error::Io("stdin".to_owned(), error))?;
    let now = Baseline(counts::read(&output)?.into_iter().collect());
    if now.0.is_empty() {
        return Err(Error::Missing("benchmarks".to_owned()));
    }
    if let (Some(without), Some(with)) = (now.0.get("produce"), now.0.get("produce_with_acls"))
        && with.instructions * 100 > without.instructions * (100 + ACL_OVERHEAD_PERCENT_MAX)
    {
        eprintln!("{now}\nACLs cost produce more than {ACL_OVERHEAD_PERCENT_MAX}% of its instructions.");
        return Ok(ExitCode::FAILURE);
    }
    let io_error = |error| Error::Io(file.to_owned(), error);
    if accept {
        std::fs::write(file, now.to_string()).map_err(io_error)?;
        println!("updated {file}:\n{now}");
        return Ok(ExitCode::SUCCESS);
    }
    let changes = Baseline::parse(&std::fs::read_to_string(file).map_err(io_error)?)?.changes(&now);
    print!("{now}");
    if changes.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("\nCounts differ from {file}:");
    changes.iter().for_each(|change| eprintln!("  {change}"));
    eprintln!("If this is intended, run `perf/regression/run counts --accept` and commit the file.");
    Ok(ExitCode::FAILURE)
}
