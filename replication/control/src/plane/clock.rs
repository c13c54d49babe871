//! The control plane's clock, which starts at zero and stands still while the process is paused.
//!
//! The control plane wakes up at every Raft tick, so a long gap between two events means that it was not running. Its
//! peers' messages are then still unread, and their sessions must not expire. Only an idle sole member skips its ticks.

use corelog_base::types::{Instant, Micros};

/// The longest gap between two events that counts as elapsed time.
const STEP_MAX: Micros = Micros::from_millis(200);

#[derive(Default)]
pub(super) struct Clock {
    now: Instant,
    /// The monotonic time that corresponds to `now`.
    monotonic: Option<Instant>,
    /// Whether the control plane has asked for no tick, so that the next gap is no sign of a pause.
    pub(super) is_sleeping: bool,
}

impl Clock {
    /// Advances the clock and returns its time.
    pub(super) fn advance(&mut self, monotonic: Instant) -> Instant {
        let before = self.monotonic.replace(monotonic).unwrap_or(monotonic);
        let gap = monotonic.saturating_duration_since(before);
        self.now += if self.is_sleeping { gap } else { gap.min(STEP_MAX) };
        self.now
    }

    /// Returns the time of the last event.
    pub(super) fn now(&self) -> Instant {
        self.now
    }

    /// Converts a deadline to the monotonic clock.
    pub(super) fn to_monotonic(&self, deadline: Instant) -> Instant {
        self.monotonic.map_or(Instant::ZERO, |monotonic| monotonic + deadline.saturating_duration_since(self.now))
    }
}
