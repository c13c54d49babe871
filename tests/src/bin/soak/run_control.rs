//! Deadline and failure state common to all soak test threads.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Time that readers have to catch up after the load ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(600);

/// Ends the run at its deadline or on the first failure, waking paused threads.
pub(crate) struct RunControl {
    began: Instant,
    length: Duration,
    failure: Mutex<Option<String>>,
    failed: Condvar,
}

impl RunControl {
    pub(crate) fn new(length: Duration) -> Self {
        Self { began: Instant::now(), length, failure: Mutex::default(), failed: Condvar::new() }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns true if writers should stop.
    pub(crate) fn is_over(&self) -> bool {
        self.elapsed() >= self.length || self.has_failed()
    }

    /// Returns true if readers should stop without catching up.
    pub(crate) fn is_aborted(&self) -> bool {
        self.elapsed() >= self.length + DRAIN_TIMEOUT || self.has_failed()
    }

    /// Sleeps for `length` or until the run ends. Returns true if the run continues.
    pub(crate) fn pause(&self, length: Duration) -> bool {
        let left = length.min(self.length.saturating_sub(self.elapsed()));
        let failure = self.failure();
        let waited = self.failed.wait_timeout_while(failure, left, |failure| failure.is_none());
        drop(waited);
        !self.is_over()
    }

    /// Ends the run with a failure.
    pub(crate) fn fail(&self, reason: String) {
        self.failure().get_or_insert(reason);
        self.failed.notify_all();
    }

    /// Returns the first failure.
    pub(crate) fn into_failure(self) -> Option<String> {
        self.failure.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_failed(&self) -> bool {
        self.failure().is_some()
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
