//! Child processes and temporary directories that are removed when the task ends, whether it returns, panics or receives a signal.

use std::io::Read;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use signal_hook::iterator::Signals;

use crate::error::{Error, Result, require_success};

/// The work that destructors would do, for the case that a signal ends the task and they do not run.
struct CleanUp {
    processes: Vec<StopRequest>,
    directories: Vec<PathBuf>,
}

static CLEAN_UP: Mutex<CleanUp> = Mutex::new(CleanUp { processes: Vec::new(), directories: Vec::new() });

fn lock_clean_up() -> MutexGuard<'static, CleanUp> {
    CLEAN_UP.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone, Copy, PartialEq)]
struct StopRequest {
    /// A process id, or the negated id of a process group, as in kill(2).
    recipient: Pid,
    signal: Signal,
}

impl StopRequest {
    fn send(self) {
        // This fails if all recipients have already exited.
        let _ = kill(self.recipient, self.signal);
    }
}

/// Starts a thread that cleans up on SIGINT, SIGTERM or SIGHUP, and then ends the task by that signal.
///
/// A task that a script starts in the background inherits an ignored SIGINT, but several tests interrupt their child
/// processes. The handler solves that too, because `exec` resets a handled signal to its default action.
pub(crate) fn clean_up_on_signals() -> Result<()> {
    let mut handled = vec![Signal::SIGINT as i32, Signal::SIGTERM as i32];
    // Under nohup, the task must survive a hangup.
    if !is_ignored(Signal::SIGHUP)? {
        handled.push(Signal::SIGHUP as i32);
    }
    let mut signals = Signals::new(handled)?;

    thread::spawn(move || {
        let Some(signal) = signals.forever().next() else { return };

        // The lock is never released, so other threads can neither start a process nor report a stopped one as failed.
        let clean_up = lock_clean_up();
        for request in &clean_up.processes {
            request.send();
        }
        for directory in &clean_up.directories {
            remove_directory(directory);
        }

        let _ = signal_hook::low_level::emulate_default_handler(signal);
        std::process::exit(128 + signal);
    });
    Ok(())
}

fn is_ignored(signal: Signal) -> Result<bool> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap_or_default();
    let mask = u64::from_str_radix(mask.trim(), 16).unwrap_or(0);
    Ok(mask & (1 << (signal as i32 - 1)) != 0)
}

/// A child process. Dropping it stops the process and, if it leads a process group, the other members.
pub(crate) struct Process {
    child: Child,
    stop: StopRequest,
}

impl Process {
    /// Starts a process in a new process group, which is stopped with `signal`.
    pub(crate) fn spawn_group(command: &mut Command, signal: Signal) -> Result<Self> {
        command.process_group(0).stdin(Stdio::null());
        Self::spawn(command, |id| StopRequest { recipient: Pid::from_raw(-id), signal })
    }

    /// Starts a process in the task's own process group, where it can use the terminal.
    pub(crate) fn spawn_foreground(command: &mut Command) -> Result<Self> {
        Self::spawn(command, |id| StopRequest { recipient: Pid::from_raw(id), signal: Signal::SIGTERM })
    }

    fn spawn(command: &mut Command, stop_request: impl FnOnce(i32) -> StopRequest) -> Result<Self> {
        // Locking first ensures that the signal thread sees every process that exists.
        let mut clean_up = lock_clean_up();
        let child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return Err(Error::Message(format!("cannot run {:?}: {error}", command.get_program()))),
        };

        let stop = stop_request(child.id().cast_signed());
        clean_up.processes.push(stop);
        Ok(Self { child, stop })
    }

    pub(crate) fn id(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Does not reap the process.
    pub(crate) fn is_running(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(self.id()), flags) == Ok(WaitStatus::StillAlive)
    }

    /// Waits for the process. Returns its exit status as a shell does: 128 + N if signal N ended it.
    pub(crate) fn wait(mut self) -> Result<u8> {
        let status = self.child.wait()?;
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        Ok(u8::try_from(code).unwrap_or(u8::MAX))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let mut clean_up = lock_clean_up();
        clean_up.processes.retain(|request| *request != self.stop);

        // The members of a group can outlive its leader.
        let is_group = self.stop.recipient != self.id();
        if is_group || self.is_running() {
            self.stop.send();
        }
        drop(clean_up);

        // A process can ignore any other signal, so waiting could block forever.
        if self.stop.signal == Signal::SIGKILL {
            let _ = self.child.wait();
        }
    }
}

/// A directory that is removed, with its contents, when this is dropped.
pub(crate) struct TemporaryDirectory {
    path: PathBuf,
}

impl TemporaryDirectory {
    pub(crate) fn create(path: PathBuf) -> Result<Self> {
        let mut clean_up = lock_clean_up();
        fs::create_dir(&path)?;
        clean_up.directories.push(path.clone());
        Ok(Self { path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryDirectory {
    fn drop(&mut self) {
        let mut clean_up = lock_clean_up();
        remove_directory(&self.path);
        clean_up.directories.retain(|path| *path != self.path);
    }
}

fn remove_directory(path: &Path) {
    // A process that has just been killed can still create a file, which makes the removal fail.
    for _ in 0..10 {
        if fs::remove_dir_all(path).is_ok() || !path.exists() {
            return;
        }
        thread::sleep(Duration::from_millis(100));
    }
    eprintln!("cannot remove {}", path.display());
}

/// Runs a command in the foreground, and fails with its exit status unless that is zero.
pub(crate) fn run(command: &mut Command) -> Result<()> {
    require_success(Process::spawn_foreground(command)?.wait()?)
}

/// Like [`run`], but returns the standard output.
pub(crate) fn output(command: &mut Command) -> Result<String> {
    let mut process = Process::spawn_foreground(command.stdout(Stdio::piped()))?;
    let mut bytes = Vec::new();
    if let Some(mut stdout) = process.child.stdout.take() {
        stdout.read_to_end(&mut bytes)?;
    }

    require_success(process.wait()?)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Runs a command without output, and returns whether it succeeded.
pub(crate) fn succeeds(command: &mut Command) -> bool {
    run(command.stdout(Stdio::null()).stderr(Stdio::null())).is_ok()
}
