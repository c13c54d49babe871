//! Checks gungraun's output on standard input against a baseline file, or updates the file with `--accept`.
//!
//! Called by `perf/regression/run`. Exits with status 1 if any count is outside its tolerance, or has risen too far
//! above that of the last release, whose baseline is in the file with the suffix `.release`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::process::ExitCode;

use corelog_regression::baseline::{Baseline, Measured};
use corelog_regression::counts::{self, Counts};
use corelog_regression::{Error, Result};

/// Unlike a change of the baseline, exceeding this cannot be accepted.
const ACL_OVERHEAD_PERCENT_MAX: u64 = 3;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match &arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [file] => compare(file, None),
        [file, "--accept", reasons @ ..] => {
            compare(file, Some(reasons.iter().map(|reason| reason.split_once('=').unwrap_or((reason, ""))).collect()))
        }
        _ => {
            eprintln!("usage: corelog-regression BASELINE [--accept PATH=REASON...] <COUNTS");
            return ExitCode::FAILURE;
        }
    };
    result.inspect_err(|error| eprintln!("{error}")).unwrap_or(ExitCode::FAILURE)
}

/// Reads a baseline. A new architecture has none yet.
fn read_baseline(file: &str) -> Result<Baseline> {
    match std::fs::read_to_string(file) {
        Ok(text) => Baseline::parse(&text),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Baseline::default()),
        Err(error) => Err(Error::Io(file.to_owned(), error)),
    }
}

/// Checks the counts, after accepting those in `reasons`.
fn compare(file: &str, reasons: Option<BTreeMap<&str, &str>>) -> Result<ExitCode> {
    let output = std::io::read_to_string(std::io::stdin()).map_err(|error| Error::Io("stdin".to_owned(), error))?;
    let now: Measured = counts::read(&output)?.into_iter().collect();
    if now.is_empty() {
        return Err(Error::Missing("benchmarks".to_owned()));
    }
    for (path, Counts { instructions, allocations, allocated_bytes }) in &now {
        println!("{path:<18} {instructions:>9} instructions {allocations:>6} allocations {allocated_bytes:>9} bytes");
    }

    if let (Some(without), Some(with)) = (now.get("produce"), now.get("produce_with_acls"))
        && with.instructions * 100 > without.instructions * (100 + ACL_OVERHEAD_PERCENT_MAX)
    {
        eprintln!("\nACLs cost produce more than {ACL_OVERHEAD_PERCENT_MAX}% of its instructions.");
        return Ok(ExitCode::FAILURE);
    }
    if !compare_with_release(file, &now)? {
        return Ok(ExitCode::FAILURE);
    }

    let mut baseline = read_baseline(file)?;
    if let Some(reasons) = reasons {
        baseline.accept(&now, &reasons)?;
        std::fs::write(file, baseline.to_string()).map_err(|error| Error::Io(file.to_owned(), error))?;
        println!("\nupdated {file}");
    }

    let changes = baseline.changes(&now);
    if changes.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    eprintln!("\nCounts differ from {file}:");
    for change in &changes {
        eprintln!("  {change}");
    }
    eprintln!("If this is intended, run `perf/regression/run counts --accept PATH=REASON...` and commit the file.");
    Ok(ExitCode::FAILURE)
}

/// Prints the changes since the last release, and returns whether all are within the limit.
fn compare_with_release(file: &str, now: &Measured) -> Result<bool> {
    let changes = read_baseline(&format!("{file}.release"))?.since_release(now);
    println!("\nSince the last release:");
    for (change, is_excessive) in &changes {
        println!("  {change}{}", if *is_excessive { ", which cannot be accepted" } else { "" });
    }
    Ok(changes.iter().all(|(_, is_excessive)| !is_excessive))
}
