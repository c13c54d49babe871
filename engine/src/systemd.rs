//! Reports the node's lifecycle to systemd (`sd_notify(3)`). Does nothing unless `NOTIFY_SOCKET` is set.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use sd_notify::NotifyState::{self, ExtendTimeoutUsec, Ready, Status, Stopping};

use crate::metrics::Phase;

/// The time from each extension until systemd ends the start. The last one also covers joining the cluster.
const EXTENSION_US: u32 = 300_000_000;
const EXTENSION_INTERVAL: Duration = Duration::from_secs(10);

fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify the service manager at NOTIFY_SOCKET: {error}");
    }
}

/// Reports that the node has entered `phase`.
pub(crate) fn report(phase: Phase) {
    match phase {
        Phase::Discovering => notify(&[Status("Waiting for the seeds to respond")]),
        Phase::Recovering => notify(&[Status("Recovering the data directory")]),
        Phase::Joining => notify(&[Status("Waiting to register with the active controller")]),
        Phase::Serving => notify(&[Ready, Status("Serving")]),
        Phase::Stopping => notify(&[Stopping, Status("Shutting down")]),
    }
}

/// Runs `recovery` and extends the start timeout until it returns, because its duration depends on the amount of data.
pub(crate) fn during_recovery<T>(recovery: impl FnOnce() -> T) -> T {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return recovery();
    }
    report(Phase::Recovering);
    let (_running, ended) = mpsc::channel::<()>();
    let extend = || notify(&[ExtendTimeoutUsec(EXTENSION_US)]);
    extend();
    let spawned = thread::Builder::new().name("systemd".to_owned()).spawn(move || {
        while ended.recv_timeout(EXTENSION_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            extend();
        }
    });
    if let Err(error) = spawned {
        tracing::warn!("cannot keep extending the service's start timeout: {error}");
    }
    recovery()
}
