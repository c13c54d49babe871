//! Throttled replication (KIP-73).

use corelog_base::token_bucket::TokenBucket;
use corelog_base::types::{Instant, Micros};

use crate::context::ReplicaContext;

/// The bytes per second and node by which paced moves outrun the appends of a shard.
const MOVE_RATE: u64 = 16 << 20;
/// The time over which the rate of those appends is measured.
const INPUT_WINDOW: Micros = Micros::from_secs(1);

/// Unused allowance is kept for this long.
const BURST: Micros = Micros::from_millis(200);

/// A byte allowance that may be overdrawn by one transfer.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    bucket: TokenBucket,
    /// The start of the current measurement of appends, and the shard's appended bytes at that time.
    input_since: (Instant, u64),
    /// The result of the last one, in bytes per second.
    input_rate: u64,
}

impl Throttle {
    /// Returns the bytes that may be sent now at `rate` bytes per second.
    pub(crate) fn available(&mut self, now: Instant, rate: u64) -> usize {
        // Even the lowest rate must be able to save up one byte.
        self.bucket.refill(now, rate, (rate.saturating_mul(BURST.0) / 1_000_000).max(1));
        self.bucket.available() as usize
    }

    /// Returns the rate for moves that pace themselves, or `None` while the shard has no appends that they could delay. It exceeds
    /// the rate of the appends, so every move ends.
    pub(crate) fn move_rate(&mut self, cx: &ReplicaContext<'_>) -> Option<u64> {
        let (since, bytes) = self.input_since;
        let elapsed = cx.now.monotonic.saturating_duration_since(since);
        if elapsed >= INPUT_WINDOW {
            self.input_rate = (cx.logs.appended_bytes() - bytes).saturating_mul(1000).div_ceil(elapsed.as_millis());
            self.input_since = (cx.now.monotonic, cx.logs.appended_bytes());
        }
        (self.input_rate > 0).then(|| self.input_rate + cx.per_shard(MOVE_RATE))
    }

    /// Charges a transfer, or refunds it if `bytes` is negative.
    pub(crate) fn charge(&mut self, bytes: i64) {
        self.bucket.charge(bytes);
    }
}
