//! The progress lines, the final summary and the exit status.

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::plan::Plan;
use crate::error::{Error, Result};
use crate::workspace::read_log;

/// The number of lines that the summary shows from the log of a failed job.
const LOG_EXCERPT_LINES: usize = 300;

/// The result of one job, or the sum of several.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub(super) passed: usize,
    pub(super) failed: usize,
    pub(super) skipped: usize,
    /// The names of skipped tests, with the reasons.
    pub(super) skip_notes: Vec<String>,
    /// Slow responses that a test has tolerated.
    pub(super) stalls: Vec<String>,
}

impl Outcome {
    fn verdict(&self) -> &'static str {
        if self.failed > 0 {
            "FAILED"
        } else if self.passed == 0 && self.skipped > 0 {
            "skipped"
        } else {
            "ok"
        }
    }
}

#[derive(Default)]
struct Totals {
    sum: Outcome,
    failed_jobs: Vec<String>,
}

pub(super) struct Report {
    pub(super) logs: PathBuf,
    started: Instant,
    totals: Mutex<Totals>,
}

impl Report {
    pub(super) fn new(logs: PathBuf) -> Self {
        Self { logs, started: Instant::now(), totals: Mutex::default() }
    }

    pub(super) fn log_path(&self, job: &str) -> PathBuf {
        self.logs.join(format!("{job}.log"))
    }

    pub(super) fn announce(&self, plan: &Plan) {
        self.print_progress(&format!("running the {} tier: {}", plan.tier.name(), plan.stages.join(" ")));
    }

    pub(super) fn record(&self, job: &str, duration: Duration, outcome: Outcome) {
        let line =
            format!("{:<7} {job:<36} {:>4} passed in {} s", outcome.verdict(), outcome.passed, duration.as_secs());

        let mut totals = self.totals();
        if outcome.failed > 0 {
            totals.failed_jobs.push(job.to_owned());
        }
        totals.sum.passed += outcome.passed;
        totals.sum.failed += outcome.failed;
        totals.sum.skipped += outcome.skipped;
        totals.sum.skip_notes.extend(outcome.skip_notes);
        totals.sum.stalls.extend(outcome.stalls);

        self.print_progress(&line);
    }

    pub(super) fn record_aborted_lane(&self, reason: &str) {
        self.record("runner", Duration::ZERO, Outcome { failed: 1, ..Outcome::default() });
        eprintln!("a lane aborted: {reason}");
    }

    /// Prints the summary, and fails if any test has failed.
    pub(super) fn finish(&self) -> Result<()> {
        let Totals { sum, failed_jobs } = &*self.totals();

        for job in failed_jobs {
            let path = self.log_path(job);
            println!("\n==== {job} failed ({})", path.display());
            // An aborted lane has no log.
            for line in excerpt(&read_log(&path).unwrap_or_default()) {
                println!("{line}");
            }
        }

        println!();
        for (label, lines) in [("skipped", &sum.skip_notes), ("stall", &sum.stalls), ("failed", failed_jobs)] {
            for line in lines {
                println!("{label}: {line}");
            }
        }
        println!("{} stalls", sum.stalls.len());
        println!("{} passed, {} failed, {} skipped", sum.passed, sum.failed, sum.skipped);

        if sum.failed > 0 { Err(Error::Status(1)) } else { Ok(()) }
    }

    fn print_progress(&self, line: &str) {
        println!("[{:>4} s] {line}", self.started.elapsed().as_secs());
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the last lines of a log, without those of passed tests.
fn excerpt(log: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = log.lines().filter(|line| !line.ends_with("... ok")).collect();
    lines.split_off(lines.len().saturating_sub(LOG_EXCERPT_LINES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdicts() {
        let verdict = |passed, failed, skipped| Outcome { passed, failed, skipped, ..Outcome::default() }.verdict();
        assert_eq!(verdict(0, 0, 0), "ok");
        assert_eq!(verdict(1, 0, 1), "ok");
        assert_eq!(verdict(0, 0, 1), "skipped");
        assert_eq!(verdict(0, 1, 1), "FAILED");
        assert_eq!(verdict(9, 1, 0), "FAILED");
    }

    #[test]
    fn excerpt_keeps_the_end() {
        let log = "noise\n".repeat(400) + "panicked\n" + &"test a ... ok\n".repeat(400);
        let lines = excerpt(&log);
        assert_eq!(lines.len(), LOG_EXCERPT_LINES);
        assert_eq!(lines.last(), Some(&"panicked"));
    }
}
