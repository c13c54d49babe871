//! Shutdown requests, from a [`StopHandle`] or from SIGTERM, SIGINT and SIGHUP.
//!
//! The signals are blocked in all threads and received by a dedicated one. This also works as PID 1 of a container,
//! where default signal actions do not apply.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::signal::{SigSet, Signal, raise};

use crate::metrics::Phase;
use crate::systemd;

/// Signals within this interval count as one. `timeout`, for example, signals both the process and its group.
pub const SIGNAL_DEBOUNCE: Duration = Duration::from_millis(100);

/// The receiving end of shutdown requests.
pub struct Stop {
    event: Arc<EventFd>,
    signals: Arc<Mutex<Signals>>,
}

/// State shared with the signal thread.
#[derive(Default)]
struct Signals {
    /// A signal terminates the process immediately.
    exit_immediately: bool,
    /// The signal that requested shutdown.
    first: Option<Signal>,
    /// Runs between that signal and the request.
    drain: Option<Box<dyn FnOnce() + Send>>,
}

/// Returns the shutdown signals. SIGINT and SIGHUP are omitted if inherited as ignored (`nohup`, background jobs),
/// because `sigwait` would still receive them.
pub fn signals() -> SigSet {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let others = [Signal::SIGINT, Signal::SIGHUP].into_iter().filter(|signal| !is_ignored(&status, *signal));
    SigSet::from_iter(others.chain([Signal::SIGTERM]))
}

/// Whether `/proc/PID/status` lists `signal` as ignored.
fn is_ignored(status: &str, signal: Signal) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal as i32 - 1) & 1 == 1)
}

/// Runs `work` with the shutdown signals blocked, so that threads it spawns inherit the mask. Needed for threads
/// started before [`Stop::on_signals`].
pub fn without_signals<T>(work: impl FnOnce() -> T) -> T {
    let set = signals();
    // These calls fail only for invalid arguments.
    let _ = set.thread_block();
    let done = work();
    let _ = set.thread_unblock();
    done
}

/// Requests shutdown from any thread.
#[derive(Clone)]
pub struct StopHandle(Arc<EventFd>);

impl StopHandle {
    /// Requests a graceful shutdown. Idempotent.
    pub fn stop(&self) {
        // Fails only if the counter is full, in which case a request is already pending.
        let _ = self.0.write(1);
    }
}

impl Stop {
    /// Creates a receiver that ignores signals.
    pub fn new() -> io::Result<Self> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Self { event: Arc::new(event), signals: Arc::default() })
    }

    /// Creates a receiver that also reacts to signals. Call before spawning threads, so that they inherit the mask.
    pub fn on_signals() -> io::Result<Self> {
        let stop = Self::new()?;
        let set = signals();
        set.thread_block()?;

        let handle = stop.handle();
        let shared = Arc::clone(&stop.signals);
        thread::Builder::new().name("signals".to_owned()).spawn(move || signal_loop(&set, &handle, &shared))?;
        Ok(stop)
    }

    /// Runs restartable work, such as recovery. A signal before or during it terminates the process immediately.
    pub(crate) fn run_interruptible<T>(&self, work: impl FnOnce() -> T) -> T {
        let pending = {
            let mut signals = lock(&self.signals);
            signals.exit_immediately = true;
            signals.first
        };
        if let Some(signal) = pending {
            terminate(signal);
        }
        let done = work();
        lock(&self.signals).exit_immediately = false;
        done
    }

    /// Has a signal run `drain` before it requests shutdown. Further signals wait meanwhile, so it must be brief.
    pub(crate) fn drain_on_signal(&self, drain: impl FnOnce() + Send + 'static) {
        lock(&self.signals).drain = Some(Box::new(drain));
    }

    /// Returns a handle for requesting shutdown.
    pub fn handle(&self) -> StopHandle {
        StopHandle(Arc::clone(&self.event))
    }

    /// Returns a function that tells whether a signal has requested shutdown.
    pub(crate) fn watch_signals(&self) -> impl Fn() -> bool + use<> {
        let signals = Arc::clone(&self.signals);
        move || lock(&signals).first.is_some()
    }

    /// The descriptor that becomes readable with the request.
    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }

    /// Consumes a pending request and returns its cause.
    pub(crate) fn take(&mut self) -> Option<&'static str> {
        self.event.read().ok()?;
        Some(lock(&self.signals).first.map_or("a request", Signal::as_str))
    }
}

fn lock(signals: &Mutex<Signals>) -> MutexGuard<'_, Signals> {
    signals.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Requests shutdown on the first signal and terminates the process on a second SIGINT.
fn signal_loop(set: &SigSet, stop: &StopHandle, shared: &Mutex<Signals>) {
    let mut interrupted: Option<Instant> = None;
    while let Ok(signal) = set.wait() {
        let mut signals = lock(shared);
        let is_repeat = signal == Signal::SIGINT && interrupted.is_some_and(|at| at.elapsed() >= SIGNAL_DEBOUNCE);
        if signals.exit_immediately || is_repeat {
            terminate(signal);
        }
        if signal == Signal::SIGINT {
            interrupted.get_or_insert_with(Instant::now);
        }
        if signals.first.is_none() {
            signals.first = Some(signal);
            systemd::report(Phase::Stopping);

            let drain = signals.drain.take();
            drop(signals);
            if let Some(drain) = drain {
                drain();
            }
            stop.stop();
        }
    }
}

/// Ends the process as the signal would have.
fn terminate(signal: Signal) -> ! {
    let _ = SigSet::from(signal).thread_unblock();
    let _ = raise(signal);
    // PID 1 survives the signal.
    std::process::exit(128 + signal as i32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_coalesce() {
        let mut stop = Stop::new().unwrap();
        assert_eq!(stop.take(), None);
        let handle = stop.handle();
        handle.stop();
        std::thread::spawn(move || handle.stop()).join().unwrap();
        assert_eq!(stop.take(), Some("a request"));
        assert_eq!(stop.take(), None);
    }

    #[test]
    fn parses_ignored_signals() {
        let status = |mask: &str| format!("Name:\tcorelog\nSigBlk:\t0000000000000001\nSigIgn:\t{mask}\nSigCgt:\t0\n");
        assert!(is_ignored(&status("0000000000001001"), Signal::SIGHUP));
        assert!(!is_ignored(&status("0000000000001000"), Signal::SIGHUP));
        assert!(!is_ignored("", Signal::SIGHUP));
    }
}
