//! How long the load goes on, and what ended it before its time.
//!
//! Invariants: whoever waits here wakes when the time is up or somebody failed; the first failure is the one that is told.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long readers have for the rest, once nothing more is written.
const READ_OUT_MAX: Duration = Duration::from_secs(600);

/// See the module's description.
pub(crate) struct Course {
    began: Instant,
    length: Duration,
    failure: Mutex<Option<String>>,
    failed: Condvar,
}

impl Course {
    /// Begins now.
    pub(crate) fn new(length: Duration) -> Self {
        Self { began: Instant::now(), length, failure: Mutex::default(), failed: Condvar::new() }
    }

    /// Since it began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Whether no more is to be written.
    pub(crate) fn is_over(&self) -> bool {
        self.elapsed() >= self.length || self.has_failed()
    }

    /// Whether there is no point in reading what is left.
    pub(crate) fn is_given_up(&self) -> bool {
        self.elapsed() >= self.length + READ_OUT_MAX || self.has_failed()
    }

    /// Waits so long, and says whether it goes on then.
    pub(crate) fn pause(&self, length: Duration) -> bool {
        let left = length.min(self.length.saturating_sub(self.elapsed()));
        let failure = self.failure();
        let waited = self.failed.wait_timeout_while(failure, left, |failure| failure.is_none());
        drop(waited);
        !self.is_over()
    }

    /// Ends it.
    pub(crate) fn fail(&self, reason: String) {
        self.failure().get_or_insert(reason);
        self.failed.notify_all();
    }

    /// Why it ended before its time.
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
