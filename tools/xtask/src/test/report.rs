//! The progress lines, the final summary and the exit status.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::failures::{self, LogKind};
use super::outcome::Outcome;
use super::plan::Plan;
use crate::error::{Error, Result};
use crate::workspace::read_log;

/// Files next to the logs that grow as jobs end, so that they also describe a run that is unfinished or was killed.
const PROGRESS_FILES: [&str; 4] = ["totals", "failed", "skipped", "stalls"];

/// The time that a job took.
#[derive(Clone, Copy, Default)]
pub(super) struct Cost {
    pub(super) wall_time: Duration,
    /// Includes the descendants that were waited for.
    pub(super) cpu_time: Duration,
}

struct FailedJob {
    name: String,
    log_kind: LogKind,
}

#[derive(Default)]
struct Totals {
    sum: Outcome,
    failed_jobs: Vec<FailedJob>,
}

pub(super) struct Report {
    pub(super) logs: PathBuf,
    started: Instant,
    totals: Mutex<Totals>,
}

impl Report {
    pub(super) fn new(logs: PathBuf) -> Result<Self> {
        for name in PROGRESS_FILES {
            File::create(logs.join(name))?;
        }
        Ok(Self { logs, started: Instant::now(), totals: Mutex::default() })
    }

    pub(super) fn log_path(&self, job: &str) -> PathBuf {
        self.logs.join(format!("{job}.log"))
    }

    pub(super) fn announce(&self, plan: &Plan) {
        self.print_progress(&format!("running the {} tier: {}", plan.tier.name(), plan.stages.join(" ")));
    }

    pub(super) fn record(&self, job: &str, log_kind: LogKind, cost: Cost, outcome: Outcome) {
        let line = format!(
            "{:<7} {job:<44} {:>4} passed in {} s, {} CPU-s",
            outcome.verdict(),
            outcome.passed,
            cost.wall_time.as_secs(),
            cost.cpu_time.as_secs()
        );

        let mut totals = self.totals();
        if outcome.failed > 0 {
            totals.failed_jobs.push(FailedJob { name: job.to_owned(), log_kind });
            self.append("failed", &[job]);
        }
        self.append("totals", &[format!("{} {} {}", outcome.passed, outcome.failed, outcome.skipped)]);
        self.append("skipped", &outcome.skips);
        self.append("stalls", &outcome.stalls);

        totals.sum.passed += outcome.passed;
        totals.sum.failed += outcome.failed;
        totals.sum.skipped += outcome.skipped;
        totals.sum.skips.extend(outcome.skips);
        totals.sum.stalls.extend(outcome.stalls);

        self.print_progress(&line);
    }

    pub(super) fn record_aborted_lane(&self, reason: &str) {
        self.record("runner", LogKind::Script, Cost::default(), Outcome { failed: 1, ..Outcome::default() });
        eprintln!("a lane aborted: {reason}");
    }

    /// Prints the summary, and fails if any test has failed.
    pub(super) fn finish(&self) -> Result<()> {
        let Totals { sum, failed_jobs } = &mut *self.totals();
        failed_jobs.sort_by_key(|job| job.log_kind);

        let mut panic_messages = String::new();
        for job in failed_jobs.iter() {
            // An aborted lane has no log.
            let path = self.log_path(&job.name);
            let log = read_log(&path).unwrap_or_default();

            println!("\n==== {} failed ({})", job.name, path.display());
            print!("{}", failures::excerpt(job.log_kind, &log));
            if job.log_kind == LogKind::TestHarness {
                panic_messages += &failures::panic_messages(&job.name, &log);
            }
        }

        println!();
        // A slow machine can explain a failure. Otherwise the stalls are only of interest in their file.
        if sum.failed > 0 {
            for stall in &sum.stalls {
                println!("stall: {stall}");
            }
        }
        for job in failed_jobs.iter() {
            println!("failed: {}", job.name);
        }
        print!("{panic_messages}");
        println!("logs and the names of skipped tests: {}", self.logs.display());
        println!("{}", sum.summary());

        if sum.failed > 0 { Err(Error::Status(1)) } else { Ok(()) }
    }

    /// Appends to one of the [`PROGRESS_FILES`]. Errors are ignored, because the summary does not depend on these files.
    fn append(&self, name: &str, lines: &[impl Display]) {
        let Ok(mut file) = File::options().append(true).open(self.logs.join(name)) else { return };
        for line in lines {
            let _ = writeln!(file, "{line}");
        }
    }

    fn print_progress(&self, line: &str) {
        println!("[{:>4} s] {line}", self.started.elapsed().as_secs());
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
