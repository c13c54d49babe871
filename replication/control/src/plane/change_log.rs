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
    summary_at: Instant,
}

impl ChangeLog {
    pub(super) fn handle_changes(&mut self, now: Instant, changes: PartitionChanges, actions: &mut Vec<Action>) {
        self.unreported.add(&changes.others);
        for (effects, message) in changes.described {
            if now >= self.window_end {
                self.window_end = now + DETAIL_WINDOW;
                self.lines = 0;
            }

            self.lines += 1;
            if self.lines <= DESCRIBED_MAX || effects.unclean > 0 {
                actions.push(Action::Log { level: level(&effects), message });
            } else {
                self.unreported.add(&effects);
            }
        }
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
        let Effects { changes, elected, unclean, offline, shrunk, expanded, reassigned, .. } = effects;
        if changes > 0 {
            let message = format!(
                "{changes} more partition changes: {elected} new leaders ({unclean} unclean), {offline} without a leader, \
                 {shrunk} ISR shrinks, {expanded} ISR expansions, {reassigned} replica changes"
            );
            actions.push(Action::Log { level: level(&effects), message });
        }
    }
}

fn level(effects: &Effects) -> LogLevel {
    if effects.unclean + effects.offline > 0 { LogLevel::Warn } else { LogLevel::Info }
}
