//! The timers of all groups on a shard.
//!
//! A group has at most one timer. Every heartbeat postpones a deadline, so moving the timer each time would be
//! costly. A timer is therefore only moved to an earlier time: after a postponement it fires early and is set again.

use alloc::collections::BTreeSet;
use alloc::sync::Arc;

use corelog_base::types::Instant;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Timer {
    at: Instant,
    /// The group's partition of `__consumer_offsets`.
    index: i32,
    group: Arc<str>,
}

/// Group timers, ordered by deadline.
#[derive(Debug, Default)]
pub(super) struct GroupTimers(BTreeSet<Timer>);

impl GroupTimers {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.first().map(|timer| timer.at)
    }

    /// Makes a group's timer fire at `at` or earlier. `scheduled` is the group's own record of its timer.
    pub(super) fn schedule(&mut self, index: i32, group: &Arc<str>, scheduled: &mut Option<Instant>, at: Instant) {
        if let Some(previous) = *scheduled {
            if previous <= at {
                return;
            }
            self.cancel(index, group, previous);
        }

        *scheduled = Some(at);
        self.0.insert(Timer { at, index, group: Arc::clone(group) });
    }

    /// Removes the timer that a group has at `at`.
    pub(super) fn cancel(&mut self, index: i32, group: &Arc<str>, at: Instant) {
        self.0.remove(&Timer { at, index, group: Arc::clone(group) });
    }

    pub(super) fn cancel_partition(&mut self, index: i32) {
        self.0.retain(|timer| timer.index != index);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Removes the earliest timer if it is due, and returns its partition and group.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(i32, Arc<str>)> {
        if self.0.first()?.at > now {
            return None;
        }
        let timer = self.0.pop_first()?;
        Some((timer.index, timer.group))
    }
}
