//! Commands that share a log file and a line in the report, and their time limits.

use std::cell::Cell;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::failures::LogKind;
use super::outcome::Outcome;
use super::report::Cost;
use super::runner::Runner;
use crate::error::Result;
use crate::process::{CpuTime, Process};
use crate::workspace::read_log;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time between SIGTERM and SIGKILL for a command that exceeds its wall time.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The exit status of a command that exceeds its wall time, as with timeout(1).
const TIMED_OUT: u8 = 124;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Priority {
    Normal,
    Lowest,
}

#[derive(Clone, Copy)]
pub(super) enum Limit {
    None,
    WallTime(Duration),
    /// The CPU time of the command and its children in all. A blocked command is ended after as much wall time, which
    /// counts only while no other lane competes for the CPU.
    CpuTime(Duration),
}

pub(super) struct Job<'a> {
    runner: &'a Runner<'a>,
    name: String,
    priority: Priority,
    /// Applies to each command separately.
    pub(super) limit: Limit,
    log: File,
    log_path: PathBuf,
    started: Instant,
    /// The sum over the commands that have ended.
    cpu_time: Cell<Duration>,
}

impl<'a> Job<'a> {
    pub(super) fn start(runner: &'a Runner<'a>, name: &str, priority: Priority) -> Result<Self> {
        let log_path = runner.report.log_path(name);
        File::create(&log_path)?;
        let log = File::options().append(true).open(&log_path)?;

        Ok(Self {
            runner,
            name: name.to_owned(),
            priority,
            limit: Limit::None,
            log,
            log_path,
            started: Instant::now(),
            cpu_time: Cell::default(),
        })
    }

    /// Returns a command for [`Self::run`], with the job's priority and CPU limit.
    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        // A shell prepares the process, because `pre_exec` is unsafe. The command runs in a background process group, so
        // it would be stopped if it touched the terminal without ignoring SIGTTIN and SIGTTOU.
        let mut script = String::from("trap '' TTIN TTOU && ");
        if let Limit::CpuTime(limit) = self.limit {
            script += &format!("ulimit -t {} && ", limit.as_secs());
        }
        script += match self.priority {
            Priority::Normal => r#"exec "$@""#,
            Priority::Lowest => r#"exec nice -n 39 "$@""#,
        };

        let mut command = self.runner.command("bash");
        command.args(["-c", &script, "tests/run"]).arg(program);
        command
    }

    /// Runs a command with its output in the log, and returns its exit status. Processes that it leaves behind get SIGTERM.
    pub(super) fn run(&self, command: &mut Command) -> Result<u8> {
        command.stdout(self.log.try_clone()?).stderr(self.log.try_clone()?);
        let process = Process::spawn_group(command, Signal::SIGTERM)?;

        match self.limit {
            Limit::None => self.wait(process),
            Limit::WallTime(limit) => self.wait_within_wall_time(process, limit),
            Limit::CpuTime(limit) => self.wait_within_cpu_time(process, limit),
        }
    }

    /// Waits for a command, and adds its CPU time to the job's.
    fn wait(&self, process: Process) -> Result<u8> {
        // The time can only be read until the process is reaped.
        while process.is_running() {
            thread::sleep(POLL_INTERVAL);
        }
        let time = CpuTime::of(process.id())?;
        self.cpu_time.set(self.cpu_time.get() + time.own + time.children);
        process.wait()
    }

    fn wait_within_wall_time(&self, process: Process, limit: Duration) -> Result<u8> {
        if exits_within(&process, limit) {
            return self.wait(process);
        }

        process.signal(Signal::SIGTERM);
        if !exits_within(&process, GRACE_PERIOD) {
            process.signal(Signal::SIGKILL);
        }
        self.wait(process)?;
        self.log(&format!("timed out after {} s", limit.as_secs()))?;
        Ok(TIMED_OUT)
    }

    fn wait_within_cpu_time(&self, process: Process, limit: Duration) -> Result<u8> {
        let mut waited = Duration::ZERO;
        while process.is_running() {
            if waited > limit {
                process.signal(Signal::SIGKILL);
                self.wait(process)?;
                self.log(&format!("timed out after {} s", limit.as_secs()))?;
                return Ok(TIMED_OUT);
            }
            if !self.runner.has_competing_lanes() {
                waited += POLL_INTERVAL;
            }
            thread::sleep(POLL_INTERVAL);
        }

        // `ulimit` limits each process separately, so the sum is checked afterwards.
        let before = self.cpu_time.get();
        let status = self.wait(process)?;
        let used = (self.cpu_time.get() - before).as_secs();
        if used > limit.as_secs() {
            self.log(&format!("used {used} s of CPU time, and the limit is {} s", limit.as_secs()))?;
            return Ok(1);
        }
        Ok(status)
    }

    /// Appends a line to the log.
    pub(super) fn log(&self, line: &str) -> Result<()> {
        Ok(writeln!(&self.log, "{line}")?)
    }

    pub(super) fn read_log(&self) -> Result<String> {
        Ok(read_log(&self.log_path)?)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn finish(self, log_kind: LogKind, outcome: Outcome) {
        let cost = Cost { wall_time: self.started.elapsed(), cpu_time: self.cpu_time.get() };
        self.runner.report.record(&self.name, log_kind, cost, outcome);
    }
}

fn exits_within(process: &Process, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while process.is_running() {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
