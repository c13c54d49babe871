//! Adaptive batching of wake-ups around group commits.
//!
//! Waking the reactor costs more than a small Produce request, and such a request cannot proceed before the commit in
//! flight completes. So under load the reactor sleeps through arriving requests until then.
//!
//! Invariants:
//! - Nothing is delayed unless requests have recently overlapped with a commit.
//! - Nothing is delayed for a while after a request that did not depend on a commit.
//! - No completion waits longer than [`WAIT_MAX_US`].

use corelog_base::io::CommitPhase;

/// The number of completions that ends a batched wait.
const COMPLETIONS: usize = 32;
/// The longest batched wait, for slow disks.
const WAIT_MAX_US: u64 = 1_000;
/// How long batching lasts after requests overlapped with a commit.
const LOAD_US: u64 = 10_000;
/// How long batching is suspended after urgent work.
const SUSPEND_US: u64 = 2_000;

/// A sleep until there are enough completions, or until a monotonic time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    pub(super) completions: usize,
    pub(super) until_us: u64,
}

/// The batching policy of one reactor. All times are monotonic.
#[derive(Default)]
pub(super) struct Batching {
    /// Whether small requests arrived, and whether there was urgent work, since these were last evaluated.
    has_input: bool,
    is_urgent: bool,
    /// Whether a commit was in flight when this iteration began, and whether it has completed since.
    is_writing: bool,
    has_committed: bool,
    loaded_until_us: u64,
    suspended_until_us: u64,
    wait_until_us: u64,
}

impl Batching {
    /// Records small requests from a socket or another shard.
    pub(super) fn record_input(&mut self) {
        self.has_input = true;
    }

    /// Records output or bulk input. It suspends batching, unless it is the result of a commit.
    pub(super) fn record_urgent(&mut self) {
        self.is_urgent = true;
    }

    /// Evaluates the events of an iteration. Returns the number of completions that its commit should count as.
    pub(super) fn before_poll(&mut self, phase: CommitPhase, now_us: u64) -> usize {
        let has_input = std::mem::take(&mut self.has_input);
        if has_input && self.is_writing {
            self.loaded_until_us = now_us + LOAD_US;
        }
        if std::mem::take(&mut self.is_urgent) {
            self.suspended_until_us = now_us + SUSPEND_US;
        }
        if has_input || phase == CommitPhase::Open {
            self.wait_until_us = now_us + WAIT_MAX_US;
        }
        self.has_committed = self.is_writing && phase != CommitPhase::Writing;
        if self.is_active(now_us) { COMPLETIONS } else { 1 }
    }

    /// Evaluates the poll of an iteration.
    pub(super) fn after_poll(&mut self, phase: CommitPhase, now_us: u64) {
        if std::mem::take(&mut self.is_urgent) && !self.has_committed {
            self.suspended_until_us = now_us + SUSPEND_US;
        }
        self.is_writing = phase == CommitPhase::Writing;
    }

    /// Returns the wait that follows an iteration, or `None` to wake for any completion.
    pub(super) fn wait(&self, now_us: u64) -> Option<Wait> {
        let is_batched = self.is_writing && now_us < self.wait_until_us && self.is_active(now_us);
        is_batched.then_some(Wait { completions: COMPLETIONS, until_us: self.wait_until_us })
    }

    fn is_active(&self, now_us: u64) -> bool {
        (self.suspended_until_us..self.loaded_until_us).contains(&now_us) && !self.is_urgent
    }
}

#[cfg(test)]
mod tests {
    use super::CommitPhase::{Open, Other, Writing};
    use super::*;

    /// Runs an iteration with one request and these phases around its poll. Returns the end of its batched wait.
    fn request(batching: &mut Batching, now_us: u64, [before, after]: [CommitPhase; 2]) -> Option<u64> {
        batching.record_input();
        batching.before_poll(before, now_us);
        batching.after_poll(after, now_us);
        batching.wait(now_us).map(|wait| wait.until_us)
    }

    /// Runs an iteration that acknowledges the commit in flight.
    fn commit(batching: &mut Batching, now_us: u64) {
        batching.before_poll(Other, now_us);
        batching.record_urgent();
        batching.after_poll(Other, now_us);
        assert_eq!(batching.wait(now_us), None);
    }

    fn loaded() -> Batching {
        let mut batching = Batching::default();
        request(&mut batching, 0, [Open, Writing]);
        assert_eq!(request(&mut batching, 10, [Writing; 2]), Some(10 + WAIT_MAX_US));
        batching
    }

    #[test]
    fn sequential_requests_are_never_delayed() {
        let mut batching = Batching::default();
        for now_us in (0..10_000).step_by(200) {
            assert_eq!(request(&mut batching, now_us, [Open, Writing]), None);
            commit(&mut batching, now_us + 150);
        }
    }

    #[test]
    fn batching_ends_with_the_load_and_on_a_slow_disk() {
        let mut batching = loaded();
        assert_eq!(batching.wait(10 + WAIT_MAX_US), None);
        commit(&mut batching, 5_000);
        assert_eq!(request(&mut batching, 10 + LOAD_US, [Open, Writing]), None);
    }

    #[test]
    fn independent_requests_suspend_batching() {
        let mut batching = loaded();
        batching.record_urgent();
        assert_eq!(request(&mut batching, 20, [Writing; 2]), None);
        assert_eq!(request(&mut batching, 19 + SUSPEND_US, [Writing; 2]), None);
        assert!(request(&mut batching, 20 + SUSPEND_US, [Writing; 2]).is_some());
    }
}
