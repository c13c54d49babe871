//! Signal handling for commands that shut down gracefully.

use crate::exit::Failure;
use corelog_engine::runtime::stop::{SIGNAL_DEBOUNCE, signals};
use nix::sys::signal::Signal;
use std::time::Instant;

/// Conventional exit status after SIGINT.
pub(crate) const INTERRUPTED: i32 = 130;

/// Calls `first` on a background thread at the first SIGINT, SIGTERM or SIGHUP. A second signal exits immediately.
///
/// Must be called before other threads are spawned, so that they inherit the signal mask.
pub(crate) fn on_interrupt(first: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let signals = signals();
    signals.thread_block().map_err(|error| Failure::new(format!("cannot set up signal handling: {error}")))?;
    std::thread::spawn(move || {
        if signals.wait().is_ok() {
            let received_at = Instant::now();
            first();
            // Closing a terminal sends SIGHUP more than once: from the shell and from the kernel.
            while signals.wait().is_ok_and(|signal| signal == Signal::SIGHUP || received_at.elapsed() < SIGNAL_DEBOUNCE)
            {
            }
            std::process::exit(INTERRUPTED);
        }
    });
    Ok(())
}
