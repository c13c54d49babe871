//! The bound on the state that describing requests copy into their responses.
//!
//! A request of a few bytes can ask for megabytes. Until its results are part of a response, which may be on another shard,
//! the read memory does not count them. So all requests of an event loop iteration share one [fair limit](fair_limit).

use corelog_base::{fair_limit, limits};

use crate::context::Context;

/// The bytes that were described in this iteration.
#[derive(Debug, Default)]
pub(crate) struct DescribedBytes(usize);

impl DescribedBytes {
    /// Returns the bytes that the next request may describe.
    pub(crate) fn room(&self, cx: &Context<'_>) -> usize {
        let limit = cx.memory_part(limits::DESCRIBED_MEMORY_DIVISOR).min(limits::DESCRIBED_BYTES_MAX);
        fair_limit::room(limit, self.0, 0).max(limits::SMALL_RESPONSE_BYTES)
    }

    /// Charges a request that has left `remaining` of its [`Self::room`], and returns the bytes that it has used.
    pub(crate) fn charge(&mut self, cx: &Context<'_>, remaining: usize) -> usize {
        let used = self.room(cx) - remaining;
        self.0 += used;
        used
    }

    /// Begins an iteration.
    pub(crate) fn reset(&mut self) {
        self.0 = 0;
    }
}
