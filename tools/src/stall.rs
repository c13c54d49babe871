//! Stall detection: decides when to warn or give up while a topic is unavailable.
//!
//! Each stall is reported once, and short stalls not at all. The caller supplies elapsed time.

use std::time::Duration;

/// Default warning threshold, long enough for a leader change or a quick broker restart.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// The action that the caller should take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StallAction {
    Continue,
    Warn,
    GiveUp,
}

/// Tracks the duration of the current stall.
#[derive(Debug)]
pub(crate) struct StallMonitor {
    warn_after: Duration,
    /// `None` waits forever.
    timeout: Option<Duration>,
    /// Duration of the current stall, if there is one.
    waited: Option<Duration>,
    warned: bool,
}

impl StallMonitor {
    pub(crate) fn new(timeout: Option<Duration>) -> Self {
        Self { warn_after: WARN_AFTER, timeout, waited: None, warned: false }
    }

    /// Creates a monitor with a custom warning threshold and no timeout.
    pub(crate) fn with_warn_after(warn_after: Duration) -> Self {
        Self { warn_after, ..Self::new(None) }
    }

    /// Adds time spent waiting for the broker. Callers exclude time blocked on output.
    pub(crate) fn advance(&mut self, time: Duration) {
        if let Some(waited) = &mut self.waited {
            *waited += time;
        }
    }

    /// Records whether the operation is stalled and returns the action to take.
    pub(crate) fn check(&mut self, is_stalled: bool) -> StallAction {
        if !is_stalled {
            self.waited = None;
            self.warned = false;
            return StallAction::Continue;
        }

        let waited = *self.waited.get_or_insert(Duration::ZERO);
        if self.timeout.is_some_and(|timeout| waited >= timeout) {
            return StallAction::GiveUp;
        }
        if self.warned || waited < self.warn_after {
            return StallAction::Continue;
        }

        self.warned = true;
        StallAction::Warn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample per second.
    fn actions<const N: usize>(monitor: &mut StallMonitor, is_stalled: [bool; N]) -> [StallAction; N] {
        is_stalled.map(|is_stalled| {
            let action = monitor.check(is_stalled);
            monitor.advance(Duration::from_secs(1));
            action
        })
    }

    #[test]
    fn warns_once_and_ignores_short_stalls() {
        let mut monitor = StallMonitor::new(None);
        assert_eq!(actions(&mut monitor, [false, true, true, true, false, false]), [StallAction::Continue; 6]);
        let warns = [
            StallAction::Continue,
            StallAction::Continue,
            StallAction::Continue,
            StallAction::Warn,
            StallAction::Continue,
        ];
        assert_eq!(actions(&mut monitor, [true; 5]), warns);
        assert_eq!(actions(&mut monitor, [true; 100]), [StallAction::Continue; 100]);
        monitor.check(false);
        assert_eq!(actions(&mut monitor, [true; 5]), warns, "a new stall warns again");
    }

    #[test]
    fn gives_up_after_timeout() {
        let mut monitor = StallMonitor::new(Some(Duration::from_secs(2)));
        assert_eq!(actions(&mut monitor, [true, true, false]), [StallAction::Continue; 3]);
        monitor.check(false);
        assert_eq!(
            actions(&mut monitor, [true; 3]),
            [StallAction::Continue, StallAction::Continue, StallAction::GiveUp]
        );
    }
}
