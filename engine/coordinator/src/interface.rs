//! The interface through which a shard drives its coordinators.

use corelog_base::types::Instant;
use corelog_partition::{LogEvents, PartitionId};

use crate::context::Context;

/// The points in a shard's iteration at which the coordinators run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Calls to other partitions that are made here leave in the same iteration.
    BeforeCalls,
    /// Writes that are appended here get log capacity ahead of producers.
    BeforeRequests,
    /// For the work that the iteration's requests have caused.
    AfterRequests,
}

/// A component that keeps state for the partitions that its shard leads.
pub trait Coordinator {
    /// Loads or unloads a partition after this shard gained or lost leadership of a log. Call before truncating it.
    fn handle_leadership_change(&mut self, cx: &mut Context<'_>, id: PartitionId);

    /// Handles new records, commits and finished reads. Call before any client is told about them.
    fn handle_log_events(&mut self, cx: &mut Context<'_>, events: &LogEvents);

    /// Does a bounded amount of the work that belongs to `stage`.
    fn poll(&mut self, cx: &mut Context<'_>, stage: Stage);

    /// Returns the time by which the next iteration must run, or [`Instant::ZERO`] if work is pending.
    fn next_deadline(&self) -> Option<Instant>;
}
