//! Warnings about stalled deliveries, so that an unavailable broker does not look like a hang.

use crate::output::count;
use crate::stall::{Verdict, Vigil};
use std::time::Duration;

/// Time after Ctrl-C at which pending records are reported.
const ENDING_SILENCE_MAX: Duration = Duration::from_secs(1);

/// Detects that pending records make no progress. The caller supplies elapsed time.
#[derive(Debug)]
pub(super) struct Watch {
    vigil: Vigil,
    /// Completed records at the previous check.
    settled: u64,
    /// Time with pending records since Ctrl-C.
    ending: Option<Duration>,
    is_ending_told: bool,
}

impl Watch {
    pub(super) fn new() -> Self {
        Self { vigil: Vigil::new(None), settled: 0, ending: None, is_ending_told: false }
    }

    /// Returns a warning if one is due, given the time since the previous check and the current record counts.
    pub(super) fn look(
        &mut self,
        passed: Duration,
        (waiting, settled): (u64, u64),
        is_interrupted: bool,
        obstacle: impl FnOnce() -> Option<String>,
    ) -> Option<String> {
        self.vigil.pass(passed);
        let is_stuck = waiting > 0 && settled == self.settled;
        self.settled = settled;
        let verdict = self.vigil.look(is_stuck);
        if is_interrupted && waiting > 0 && !self.is_ending_told {
            let waited = self.ending.map_or(Duration::ZERO, |waited| waited + passed);
            self.ending = Some(waited);
            if waited >= ENDING_SILENCE_MAX {
                self.is_ending_told = true;
                let reason = obstacle().map(|reason| format!(" ({reason})")).unwrap_or_default();
                return Some(format!("waiting for {}{reason}; press Ctrl-C again to abort", count(waiting, "record")));
            }
        }
        (verdict == Verdict::Tell).then(|| {
            let reason = obstacle().unwrap_or_else(|| "the broker is not responding".to_owned());
            format!("{} pending: {reason}; still trying", count(waiting, "line"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one `(waiting, completed)` sample per second and collects the warnings.
    fn said<const N: usize>(watch: &mut Watch, lines: [(u64, u64); N], is_interrupted: bool) -> Vec<String> {
        let look = |lines| watch.look(Duration::from_secs(1), lines, is_interrupted, || Some("it is away".to_owned()));
        lines.into_iter().filter_map(look).collect()
    }

    #[test]
    fn warns_once_per_stall() {
        let mut watch = Watch::new();
        assert!(said(&mut watch, [(0, 0); 10], false).is_empty());
        assert!(said(&mut watch, [1, 2, 3, 4, 5, 6].map(|settled| (9, settled)), false).is_empty());
        assert_eq!(said(&mut watch, [(2, 6); 10], false), ["2 lines pending: it is away; still trying"]);
        assert!(said(&mut watch, [(1, 7), (1, 7), (0, 8)], false).is_empty());
        assert_eq!(said(&mut watch, [(1, 8); 10], false), ["1 line pending: it is away; still trying"]);
    }

    #[test]
    fn reports_pending_records_after_interrupt() {
        let mut watch = Watch::new();
        assert!(said(&mut watch, [(0, 3); 5], true).is_empty());
        let said = said(&mut watch, [(2, 3), (2, 3)], true);
        assert_eq!(said, ["waiting for 2 records (it is away); press Ctrl-C again to abort"]);
    }
}
