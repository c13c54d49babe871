//! Signal handling for commands that shut down gracefully.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use corelog_client::driver::Waker;
use corelog_engine::runtime::stop::{SIGNAL_DEBOUNCE, signals};
use nix::sys::signal::Signal;

use crate::exit::Failure;

/// Conventional exit status after SIGINT.
pub(crate) const INTERRUPTED: i32 = 130;

/// Calls `first` on a background thread at the first SIGINT, SIGTERM or SIGHUP. A second signal exits immediately.
///
/// Must be called before other threads are spawned, so that they inherit the signal mask.
pub(crate) fn on_interrupt(first: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let signals = signals();
    signals.thread_block().map_err(|error| Failure::new(format!("cannot set up signal handling: {error}")))?;

    std::thread::spawn(move || {
        if signals.wait().is_err() {
            return;
        }
        let received_at = Instant::now();
        first();

        while let Ok(signal) = signals.wait() {
            // Closing a terminal sends SIGHUP more than once: from the shell and from the kernel.
            if signal != Signal::SIGHUP && received_at.elapsed() >= SIGNAL_DEBOUNCE {
                break;
            }
        }
        std::process::exit(INTERRUPTED);
    });
    Ok(())
}

/// A flag that the first shutdown signal sets.
#[derive(Clone)]
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Handles signals as [`on_interrupt`] does. `waker` ends the poll that is in progress when the flag is set.
    pub(crate) fn watch(waker: Option<Waker>) -> Result<Self, Failure> {
        let flag = Arc::new(AtomicBool::new(false));
        let interrupt = Self(Arc::clone(&flag));
        on_interrupt(move || {
            flag.store(true, Ordering::Release);
            if let Some(waker) = waker {
                waker.wake();
            }
        })?;
        Ok(interrupt)
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
