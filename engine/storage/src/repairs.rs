//! The background tasks that find corrupt files and rebuild indexes.

use corelog_base::config::ScrubConfig;
use corelog_base::io::{IoResult, OpId};
use corelog_base::types::Instant;

use crate::aborted_repair::AbortedRepair;
use crate::index_repair::{IndexRepair, RepairContext};
use crate::scrub::Scrubber;

/// The tasks that share a [`RepairContext`]. None of them changes the records of a log.
pub(crate) struct Repairs {
    /// Rebuilds offset and time indexes.
    indexes: IndexRepair,
    /// Rebuilds transaction indexes.
    aborted: AbortedRepair,
    pub(crate) scrubber: Scrubber,
}

impl Repairs {
    pub(crate) fn new(scrub: ScrubConfig, seed: u64) -> Self {
        Self {
            indexes: IndexRepair::default(),
            aborted: AbortedRepair::default(),
            scrubber: Scrubber::new(scrub, seed),
        }
    }

    /// Returns whether the tasks can cause no further I/O.
    pub(crate) fn is_idle(&self) -> bool {
        !self.indexes.is_reading() && self.aborted.is_idle() && self.scrubber.is_idle()
    }

    #[inline]
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        Instant::earliest([self.scrubber.next_deadline(), self.indexes.next_deadline()])
    }

    /// Advances the index rebuilds and the scrubber.
    #[inline(always)]
    pub(crate) fn poll(&mut self, now: Instant, cx: &mut RepairContext<'_>) {
        self.indexes.poll(now, cx);
        if self.aborted.has_work() || !cx.reads.corrupt_aborted.is_empty() {
            self.aborted.poll(now, cx);
        }
        if self.scrubber.is_due(now) {
            self.scrubber.poll(now, cx);
        }
    }

    /// Handles the completion of an operation of either kind of index rebuild.
    pub(crate) fn handle_rebuild_completion(
        &mut self,
        now: Instant,
        op: OpId,
        result: IoResult,
        cx: &mut RepairContext<'_>,
    ) {
        if self.aborted.owns(op) {
            self.aborted.handle_completion(now, result, cx);
        } else {
            self.indexes.handle_completion(now, op, result, cx);
        }
    }
}
