//! Resettable timer that avoids queueing an event for every deadline change.
//!
//! Invariant: while a deadline is set, an event is scheduled at or before it. An early event schedules the next.

/// A timer in virtual microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Timer {
    deadline: Option<u64>,
    /// Times of the queued events, earliest last.
    scheduled: Vec<u64>,
}

impl Timer {
    /// Sets the deadline unless an earlier one is set. Returns the time of an event that the caller must schedule.
    #[must_use]
    pub(super) fn wake_at(&mut self, at: u64) -> Option<u64> {
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
        self.schedule()
    }

    fn schedule(&mut self) -> Option<u64> {
        let deadline = self.deadline?;
        let is_new = self.scheduled.last().is_none_or(|scheduled| deadline < *scheduled);
        is_new.then(|| {
            self.scheduled.push(deadline);
            deadline
        })
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.deadline
    }

    pub(super) fn cancel(&mut self) {
        self.deadline = None;
    }

    /// Handles a timer event. If the timer is not due, returns `Err` with the time of any event to schedule.
    pub(super) fn fire(&mut self, now: u64) -> Result<(), Option<u64>> {
        let scheduled = self.scheduled.pop();
        assert_eq!(scheduled, Some(now), "timer events must fire in order");
        match self.deadline {
            Some(deadline) if deadline <= now => {
                self.deadline = None;
                Ok(())
            }
            _ => Err(self.schedule()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalesces_events() {
        let mut timer = Timer::default();
        assert_eq!(timer.wake_at(100), Some(100));
        assert_eq!(timer.wake_at(50), Some(50));
        assert_eq!(timer.wake_at(70), None, "an earlier deadline is set");
        assert_eq!(timer.fire(50), Ok(()));
        assert_eq!(timer.wake_at(120), None, "the event at 100 reschedules");
        assert_eq!(timer.fire(100), Err(Some(120)));
        timer.cancel();
        assert_eq!(timer.fire(120), Err(None));
    }
}
