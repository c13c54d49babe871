//! The interface between a reactor and the logic that it drives.

use corelog_base::io::{Action, CommitPhase, Event};
use corelog_base::metrics::MetricsSnapshot;
use corelog_base::types::Now;

/// The sans-I/O logic that a reactor drives: a shard or a test double.
pub trait StateMachine {
    /// Message type exchanged between the shards of a node.
    type Message: Send + 'static;
    /// Removes the payload of the next [`Action::Send`] or [`Action::Move`]. Required only if those are emitted.
    fn take_message(&mut self) -> Self::Message {
        panic!("Action::Send without an outbox")
    }
    /// Handles one event and appends the resulting actions.
    fn handle(&mut self, now: Now, event: Event<Self::Message>, actions: &mut Vec<Action>);
    /// Called once per iteration, after all pending events.
    fn poll(&mut self, now: Now, actions: &mut Vec<Action>);
    /// Monotonic time at which the next [`Event::Tick`] is due.
    fn next_deadline_us(&self) -> Option<u64>;
    /// The progress of the group commit, by which the reactor batches its work.
    fn commit_phase(&self) -> CommitPhase {
        CommitPhase::Other
    }
    /// Bytes of memory that unsent responses withhold from other clients.
    fn unsent_bytes(&self) -> usize {
        0
    }
    /// Whether the reactor should time each call, for request quotas.
    fn measures_time(&self) -> bool {
        false
    }
    /// Reports the duration of the preceding call.
    fn record_elapsed(&mut self, _now: Now, _elapsed_us: u64) {}
    /// Starts asynchronous work that the next snapshot needs.
    fn prepare_snapshot(&mut self, _now: Now, _includes_lag: bool) {}
    /// Whether that work is in progress. It ends in [`Self::poll`].
    fn is_preparing_snapshot(&self) -> bool {
        false
    }
    /// Returns a metrics snapshot without per-partition metrics.
    fn snapshot(&self) -> MetricsSnapshot {
        MetricsSnapshot::default()
    }
    /// Adds the next slice of partition metrics and returns the position to resume from, if any. The limit applies to
    /// the individually listed partitions of the whole node.
    fn snapshot_partitions(
        &self,
        _from: usize,
        _partitions_max: usize,
        _snapshot: &mut MetricsSnapshot,
    ) -> Option<usize> {
        None
    }
}
