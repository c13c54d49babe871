//! Logs changes of partition leaders, ISRs and replicas.
//!
//! The output does not grow with the number of partitions: [`DESCRIBED_MAX`] changes per [`DETAIL_WINDOW`] get a line each,
//! as do unclean elections, and the others one summary per [`SUMMARY_INTERVAL`].

use alloc::format;
use alloc::vec::Vec;

use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{Instant, Micros};

use crate::metadata::partition_changes::{DESCRIBED_MAX, Effects, PartitionChanges};

const DETAIL_WINDOW: Micros = Micros::from_secs(10);
const SUMMARY_INTERVAL: Micros = Micros::from_secs(1);

/// The rate limit and the pending summary.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    window_end: Instant,
    /// The number of described changes in the current window.
    lines: usize,
    unreported: Effects,
    /// Whether the summary is a warning.
    is_alarming: bool,
    summary_at: Instant,
}

impl ChangeLog {
    /// `is_starting` means that this node does not accept clients yet. Partitions without a leader are then no warning,
    /// because every start of a whole cluster has them.
    pub(super) fn handle_changes(
        &mut self,
        now: Instant,
        changes: PartitionChanges,
        is_starting: bool,
        actions: &mut Vec<Action>,
    ) {
        let is_alarming = |effects: &Effects| effects.unclean > 0 || (effects.offline > 0 && !is_starting);
        self.unreported.add(&changes.others);
        self.is_alarming |= is_alarming(&changes.others);

        for (effects, message) in changes.described {
            if now >= self.window_end {
                self.window_end = now + DETAIL_WINDOW;
                self.lines = 0;
            }

            self.lines += 1;
            if self.lines <= DESCRIBED_MAX || effects.unclean > 0 {
                actions.push(Action::Log { level: level(is_alarming(&effects)), message });
            } else {
                self.unreported.add(&effects);
                self.is_alarming |= is_alarming(&effects);
            }
        }
    }

    /// Returns whether no change waits for the summary.
    pub(super) fn is_empty(&self) -> bool {
        self.unreported.changes == 0
    }

    /// Logs the summary if it is due.
    pub(super) fn poll(&mut self, now: Instant, actions: &mut Vec<Action>) {
        if now >= self.summary_at && self.unreported.changes > 0 {
            self.summary_at = now + SUMMARY_INTERVAL;
            self.flush(actions);
        }
    }

    /// Logs the summary, unless it is empty.
    pub(super) fn flush(&mut self, actions: &mut Vec<Action>) {
        let effects = core::mem::take(&mut self.unreported);
        let is_alarming = core::mem::take(&mut self.is_alarming);
        let Effects { changes, elected, unclean, offline, shrunk, expanded, reassigned, .. } = effects;
        if changes > 0 {
            let message = format!(
                "{changes} more partition changes: {elected} new leaders ({unclean} unclean), {offline} without a leader, \
                 {shrunk} ISR shrinks, {expanded} ISR expansions, {reassigned} replica changes"
            );
            actions.push(Action::Log { level: level(is_alarming), message });
        }
    }
}

fn level(is_alarming: bool) -> LogLevel {
    if is_alarming { LogLevel::Warn } else { LogLevel::Info }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starting_node_warns_only_of_unclean_elections() {
        let offline = || Effects { changes: 1, offline: 1, ..Effects::default() };
        let unclean = || Effects { changes: 1, unclean: 1, ..Effects::default() };
        let cases: [(fn() -> Effects, _, _); 3] =
            [(offline, true, LogLevel::Info), (offline, false, LogLevel::Warn), (unclean, true, LogLevel::Warn)];
        for (effects, is_starting, expected) in cases {
            let mut log = ChangeLog::default();
            let mut actions = Vec::new();
            let changes = PartitionChanges { described: [(effects(), "a line".into())].into(), others: effects() };
            log.handle_changes(Instant::ZERO, changes, is_starting, &mut actions);
            log.flush(&mut actions);

            assert_eq!(actions.len(), 2);
            assert!(actions.iter().all(|action| matches!(action, Action::Log { level, .. } if *level == expected)));
        }
    }
}
