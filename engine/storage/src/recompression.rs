//! The limit on the compression work in one iteration of a shard's event loop.

use corelog_base::limits::REENCODED_BYTES_PER_ITERATION;

/// The bytes that produce requests have recompressed in this iteration. Other requests wait meanwhile.
#[derive(Debug, Default)]
pub struct RecompressionBudget {
    used: usize,
}

impl RecompressionBudget {
    /// Returns the bytes that may still be recompressed in this iteration.
    #[inline]
    pub fn remaining(&self) -> usize {
        REENCODED_BYTES_PER_ITERATION.saturating_sub(self.used)
    }

    /// Counts `bytes` as recompressed.
    #[inline]
    pub fn charge(&mut self, bytes: usize) {
        self.used += bytes;
    }

    /// Begins the next iteration. Returns whether the budget was exhausted, in which case requests may be waiting.
    #[inline]
    pub fn reset(&mut self) -> bool {
        core::mem::take(&mut self.used) >= REENCODED_BYTES_PER_ITERATION
    }
}
