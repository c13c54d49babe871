//! The throttle times of a quota for its metrics, and the rate limits of the log lines about them.

use alloc::collections::VecDeque;
use alloc::string::String;

use corelog_base::metrics::Window;
use corelog_base::types::{Instant, Micros};

/// A quota gets one line in this time.
const LOG_INTERVAL: Micros = Micros::from_secs(60);
/// Limit on the lines of a shard per [`LOG_INTERVAL`], since clients can choose any number of ids.
pub(super) const LOG_LINES_MAX: usize = 10;

/// The recent throttle times of one quota.
#[derive(Debug, Default)]
pub(super) struct Throttles {
    recent_ms: Window,
    latest_ms: u32,
    latest_end: Instant,
    next_line_at: Instant,
}

impl Throttles {
    pub(super) fn record(&mut self, now: Instant, throttle_ms: u32) {
        self.recent_ms.record(now, throttle_ms.into());
        self.latest_ms = throttle_ms;
        self.latest_end = now.saturating_add(Micros::from_millis(throttle_ms.into()));
    }

    /// Returns the mean of the recent throttle times, or 0. One that outlasts the window counts until it ends.
    pub(super) fn mean_ms(&self, now: Instant) -> f64 {
        let ongoing_ms = if now < self.latest_end { self.latest_ms } else { 0 };
        self.recent_ms.stats(now).mean.unwrap_or(ongoing_ms.into())
    }
}

/// The lines that a shard has yet to write.
#[derive(Debug, Default)]
pub(super) struct ThrottleLog {
    pub(super) lines: VecDeque<String>,
    interval_end: Instant,
    admitted: usize,
}

impl ThrottleLog {
    /// Returns whether a line about a quota is within the rate limits, and counts it if so.
    pub(super) fn admit(&mut self, now: Instant, quota: &mut Throttles) -> bool {
        if now >= self.interval_end {
            self.interval_end = now + LOG_INTERVAL;
            self.admitted = 0;
        }
        if now < quota.next_line_at || self.admitted == LOG_LINES_MAX {
            return false;
        }

        quota.next_line_at = now + LOG_INTERVAL;
        self.admitted += 1;
        true
    }
}
