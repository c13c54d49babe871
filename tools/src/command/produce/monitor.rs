//! Warnings about stalled deliveries, so that an unavailable broker does not look like a hang.

use std::time::Duration;

use crate::output::count;
use crate::stall::{StallAction, StallMonitor};

/// Time after Ctrl-C at which pending records are reported.
const SHUTDOWN_WARN_AFTER: Duration = Duration::from_secs(1);

/// Detects that pending records make no progress. The caller supplies elapsed time.
#[derive(Debug)]
pub(super) struct DeliveryMonitor {
    stall: StallMonitor,
    /// Completed records at the previous check.
    completed: u64,
    /// Time with pending records since Ctrl-C.
    since_interrupt: Option<Duration>,
    warned_on_shutdown: bool,
}

impl DeliveryMonitor {
    pub(super) fn new() -> Self {
        Self { stall: StallMonitor::new(None), completed: 0, since_interrupt: None, warned_on_shutdown: false }
    }

    /// Returns a warning if one is due, given the time since the previous check and the current record counts.
    pub(super) fn check(
        &mut self,
        elapsed: Duration,
        waiting: u64,
        completed: u64,
        is_interrupted: bool,
        stall_reason: impl FnOnce() -> Option<String>,
    ) -> Option<String> {
        self.stall.advance(elapsed);
        let is_stuck = waiting > 0 && completed == self.completed;
        self.completed = completed;
        let action = self.stall.check(is_stuck);

        if is_interrupted && waiting > 0 && !self.warned_on_shutdown {
            let waited = self.since_interrupt.map_or(Duration::ZERO, |waited| waited + elapsed);
            self.since_interrupt = Some(waited);
            if waited >= SHUTDOWN_WARN_AFTER {
                self.warned_on_shutdown = true;
                let reason = stall_reason().map(|reason| format!(" ({reason})")).unwrap_or_default();
                return Some(format!("waiting for {}{reason}; press Ctrl-C again to abort", count(waiting, "record")));
            }
        }

        if action != StallAction::Warn {
            return None;
        }
        let reason = stall_reason().unwrap_or_else(|| "the broker is not responding".to_owned());
        Some(format!("{} pending: {reason}; still trying", count(waiting, "line")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one `(waiting, completed)` sample per second and collects the warnings.
    fn warnings<const N: usize>(
        monitor: &mut DeliveryMonitor,
        lines: [(u64, u64); N],
        is_interrupted: bool,
    ) -> Vec<String> {
        let check = |(waiting, completed)| {
            monitor.check(Duration::from_secs(1), waiting, completed, is_interrupted, || {
                Some("broker unavailable".to_owned())
            })
        };
        lines.into_iter().filter_map(check).collect()
    }

    #[test]
    fn warns_once_per_stall() {
        let mut monitor = DeliveryMonitor::new();
        assert!(warnings(&mut monitor, [(0, 0); 10], false).is_empty());
        assert!(warnings(&mut monitor, [1, 2, 3, 4, 5, 6].map(|completed| (9, completed)), false).is_empty());
        assert_eq!(warnings(&mut monitor, [(2, 6); 10], false), ["2 lines pending: broker unavailable; still trying"]);
        assert!(warnings(&mut monitor, [(1, 7), (1, 7), (0, 8)], false).is_empty());
        assert_eq!(warnings(&mut monitor, [(1, 8); 10], false), ["1 line pending: broker unavailable; still trying"]);
    }

    #[test]
    fn reports_pending_records_after_interrupt() {
        let mut monitor = DeliveryMonitor::new();
        assert!(warnings(&mut monitor, [(0, 3); 5], true).is_empty());
        let warnings = warnings(&mut monitor, [(2, 3), (2, 3)], true);
        assert_eq!(warnings, ["waiting for 2 records (broker unavailable); press Ctrl-C again to abort"]);
    }
}
