//! Minimizes a failing run by removing clients and faults and shortening it.
//!
//! The minimized run may fail with a different violation.

use std::process::ExitCode;
use std::time::Duration;

use super::workers::{Job, run_one};

/// Shrinks a failing run and prints the command that replays it.
pub(crate) fn shrink(job: Job) -> ExitCode {
    let Some(mut violation) = run_one(&job).violation else {
        println!("nothing to shrink: the run passes");
        return ExitCode::SUCCESS;
    };
    let plan = job.plan();
    let mut numbers: Vec<usize> =
        plan.clients.iter().map(|(number, _)| *number).chain(plan.faults.iter().map(|(number, ..)| *number)).collect();
    let mut job = Job { length: Some(plan.length), ..job };
    let mut tries = 0;
    let mut fails = |smaller: Job, job: &mut Job, violation: &mut String| {
        tries += 1;
        let Some(message) = run_one(&smaller).violation else { return false };
        eprintln!("still fails: {}", smaller.command());
        *job = smaller;
        *violation = message;
        true
    };
    let mut chunk_size = numbers.len().div_ceil(2);
    while chunk_size > 0 {
        for chunk in numbers.clone().chunks(chunk_size) {
            let mut smaller = job.clone();
            smaller.without.extend(chunk);
            if fails(smaller, &mut job, &mut violation) {
                numbers.retain(|number| !chunk.contains(number));
            }
        }
        chunk_size /= 2;
    }
    let mut step = job.length.unwrap_or_default() / 2;
    while step > Duration::from_millis(100) {
        let length = job.length.map(|length| length.saturating_sub(step));
        fails(Job { length, ..job.clone() }, &mut job, &mut violation);
        step /= 2;
    }
    println!("{violation}");
    println!("after {tries} tries, with {} clients and faults left: {}", numbers.len(), job.command());
    ExitCode::FAILURE
}
