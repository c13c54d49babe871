//! Resettable timer that avoids queueing an event for every deadline change.
//!
//! Invariant: while a deadline is set, an event is scheduled at or before it. An early event schedules the next.

/// A timer in virtual microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Alarm {
    wanted: Option<u64>,
    /// Times of the queued events, earliest last.
    planned: Vec<u64>,
}

impl Alarm {
    /// Sets the deadline unless an earlier one is set. Returns the time of an event that the caller must schedule.
    #[must_use]
    pub(super) fn wake_at(&mut self, at: u64) -> Option<u64> {
        self.wanted = Some(self.wanted.map_or(at, |wanted| wanted.min(at)));
        self.plan()
    }

    fn plan(&mut self) -> Option<u64> {
        let wanted = self.wanted?;
        let is_new = self.planned.last().is_none_or(|planned| wanted < *planned);
        is_new.then(|| {
            self.planned.push(wanted);
            wanted
        })
    }

    pub(super) fn wanted(&self) -> Option<u64> {
        self.wanted
    }

    pub(super) fn silence(&mut self) {
        self.wanted = None;
    }

    /// Handles a timer event. If the timer is not due, returns `Err` with the time of any event to schedule.
    pub(super) fn rings(&mut self, now: u64) -> Result<(), Option<u64>> {
        let planned = self.planned.pop();
        assert_eq!(planned, Some(now), "timer events must fire in order");
        match self.wanted {
            Some(wanted) if wanted <= now => {
                self.wanted = None;
                Ok(())
            }
            _ => Err(self.plan()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalesces_events() {
        let mut alarm = Alarm::default();
        assert_eq!(alarm.wake_at(100), Some(100));
        assert_eq!(alarm.wake_at(50), Some(50));
        assert_eq!(alarm.wake_at(70), None, "an earlier deadline is set");
        assert_eq!(alarm.rings(50), Ok(()));
        assert_eq!(alarm.wake_at(120), None, "the event at 100 reschedules");
        assert_eq!(alarm.rings(100), Err(Some(120)));
        alarm.silence();
        assert_eq!(alarm.rings(120), Err(None));
    }
}
