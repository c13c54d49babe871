//! Supervision of broker and client processes.

use std::fs::{self, File};
use std::net::TcpStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

use crate::child::spawn;
use crate::{Error, Result};

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Short, because start-up times are measured.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Trailing log lines included in an error.
const LINES_MAX: usize = 5;

/// Builds a command that runs on `cores` (`taskset` syntax) and is killed if this process dies.
///
/// Each wrapper execs the next, so the child's pid becomes the program's.
pub fn command(program: &Path, cores: Option<&str>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]);
    if let Some(cores) = cores {
        command.args(["taskset", "-c", cores]);
    }
    command.arg(program).stdin(Stdio::null());
    command
}

/// Sleeps for `time`. Fails with [`Error::Interrupted`] once `stop` is set.
pub(crate) fn pause(time: Duration, stop: &AtomicBool) -> Result<()> {
    let start_time = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let Some(remaining) = time.checked_sub(start_time.elapsed()) else { return Ok(()) };
        sleep(remaining.min(5 * POLL_INTERVAL));
    }
    Err(Error::Interrupted)
}

/// A running broker or client. Dropping it stops its whole process group.
#[derive(Debug)]
pub struct Server {
    child: Child,
    log: PathBuf,
    /// Helper process, stopped after the broker.
    helper: Option<Box<Self>>,
}

impl Server {
    /// Starts a broker with its output redirected to `log`.
    pub fn start(command: &mut Command, log: &Path) -> Result<Self> {
        let stdout = File::create(log).map_err(Error::at_path(log))?;
        let stderr = stdout.try_clone().map_err(Error::at_path(log))?;

        let child = spawn(command.stdout(stdout).stderr(stderr).process_group(0));
        let child = child.map_err(|error| Error::context(format!("cannot start {command:?}"), error))?;
        Ok(Self { child, log: log.to_owned(), helper: None })
    }

    /// Ties a helper process to this broker's lifetime.
    pub fn with_helper(mut self, other: Self) -> Self {
        self.helper = Some(Box::new(other));
        self
    }

    /// Waits until `port` accepts connections. Fails on exit, timeout or interrupt.
    pub fn wait_for(&mut self, port: u16, stop: &AtomicBool) -> Result<()> {
        let start_time = Instant::now();
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            self.check()?;
            if start_time.elapsed() > START_TIMEOUT {
                return Err(Error::Timeout(format!("not listening after {START_TIMEOUT:?}: {}", self.log_tail())));
            }
            pause(POLL_INTERVAL, stop)?;
        }
        Ok(())
    }

    /// Fails with the exit status and log tail if the broker has exited.
    pub fn check(&mut self) -> Result<()> {
        let Some(status) = self.exit_status()? else { return Ok(()) };
        Err(Error::Process(format!("broker exited ({status}): {}", self.log_tail())))
    }

    /// Returns whether a process that should end by itself has done so. Fails with the log tail unless its status is 0.
    pub(crate) fn has_succeeded(&self) -> Result<bool> {
        match self.exit_status()? {
            Some(status) if !status.success() => Err(Error::Process(format!("{status}: {}", self.log_tail()))),
            status => Ok(status.is_some()),
        }
    }

    fn exit_status(&self) -> Result<Option<ExitStatus>> {
        // Do not reap the child, so that its pid cannot be reused before `drop`.
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG;
        Ok(match waitid(Id::Pid(Pid::from_raw(self.pid() as i32)), flags)? {
            WaitStatus::Exited(_, code) => Some(ExitStatus::from_raw(code << 8)),
            WaitStatus::Signaled(_, signal, _) => Some(ExitStatus::from_raw(signal as i32)),
            _ => None,
        })
    }

    /// Waits for the broker to exit after a [`Self::signal`]. Fails on timeout.
    pub fn wait_for_exit(mut self) -> Result<()> {
        let start_time = Instant::now();
        while self.check().is_ok() {
            if start_time.elapsed() > STOP_TIMEOUT {
                self.signal(Signal::SIGKILL);
                return Err(Error::Timeout(format!("the broker did not stop: {}", self.log_tail())));
            }
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the last lines of the output, separated by semicolons.
    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        match &lines[lines.len().saturating_sub(LINES_MAX)..] {
            [] => "no output".to_owned(),
            last => last.join("; "),
        }
    }

    /// Sends a signal to the broker's process group.
    pub fn signal(&self, signal: Signal) {
        // The group may be gone already.
        let _ = killpg(Pid::from_raw(self.child.id() as i32), signal);
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.signal(Signal::SIGTERM);
        let start_time = Instant::now();
        while self.check().is_ok() && start_time.elapsed() < STOP_TIMEOUT {
            sleep(POLL_INTERVAL);
        }

        // Also kills any remaining children.
        self.signal(Signal::SIGKILL);
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> (Server, tempfile::TempDir) {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start(Command::new("sh").args(["-c", script]), &dir.path().join("log")).unwrap();
        (server, dir)
    }

    #[test]
    fn exit_is_reported_with_log_tail() {
        let (mut server, _dir) = shell("echo 'no such port' >&2; exit 3");
        let error = server.wait_for(1, &AtomicBool::new(false)).unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.contains("no such port"), "{error}");
    }

    #[test]
    fn drop_kills_process_group() {
        let (server, dir) = shell("sleep 3600 & echo $!; wait");
        let log = dir.path().join("log");
        let child = loop {
            if let Ok(pid) = fs::read_to_string(&log).unwrap().trim().parse::<u32>() {
                break pid;
            }
            sleep(POLL_INTERVAL);
        };
        drop(server);
        // The child may still be a zombie.
        let deadline = Instant::now() + STOP_TIMEOUT;
        while fs::read_to_string(format!("/proc/{child}/stat")).is_ok_and(|state| !state.contains(" Z")) {
            assert!(Instant::now() < deadline, "process {child} survived");
            sleep(POLL_INTERVAL);
        }
    }

    #[test]
    fn interrupt_cancels_startup_wait() {
        let (mut server, _dir) = shell("sleep 3600");
        assert!(server.wait_for(1, &AtomicBool::new(true)).is_err());
    }
}
