//! Drain policy after the measurement window ends.
//!
//! In-flight Produce requests are awaited until they complete or time out. Unsent and undelivered records are abandoned
//! after a grace period. Verification continues while records keep arriving, so that a slow consumer is not reported as
//! data loss.

use super::interval_stats::GRACE_PERIOD;
use super::schedule::SECOND;
use crate::{Error, Result};

/// The run fails if a request takes longer than this.
const REQUEST_TIMEOUT: u64 = 60 * SECOND;

/// A Fetch pending for this long indicates a stalled broker rather than an empty partition.
const STALL_THRESHOLD: u64 = 5 * SECOND;

/// Outstanding work of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outstanding {
    /// Records scheduled within the window have not been sent.
    pub is_unsent: bool,
    /// Produce requests are in flight.
    pub is_in_flight: bool,
    /// Acknowledged records have not reached a tail consumer.
    pub is_undelivered: bool,
    /// Acknowledged records have not been verified.
    pub is_unverified: bool,
    /// Send time of the oldest in-flight request.
    pub oldest_request_at: Option<u64>,
    /// Time of the last acknowledgement or arrival.
    pub last_progress_at: u64,
}

impl Outstanding {
    /// Whether draining is finished, for a window that closed at `ends`.
    pub fn is_over(&self, ends: u64, now: u64) -> bool {
        assert!(now >= ends, "window is still open");
        let is_stalled = self.oldest_request_at.is_some_and(|since| now.saturating_sub(since) >= STALL_THRESHOLD);
        if self.is_in_flight || (self.is_unverified && is_stalled) {
            return false;
        }

        let grace_start = if self.is_unverified { ends.max(self.last_progress_at) } else { ends };
        let is_anything_left = self.is_unsent || self.is_undelivered || self.is_unverified;
        !is_anything_left || now >= grace_start + GRACE_PERIOD
    }
}

/// Fails with [`Error::Timeout`] if the oldest in-flight request has timed out.
pub fn check_timeout(oldest_request_at: Option<u64>, now: u64) -> Result<()> {
    match oldest_request_at {
        Some(since) if now.saturating_sub(since) > REQUEST_TIMEOUT => {
            Err(Error::Timeout(format!("no response from the broker for {} s", REQUEST_TIMEOUT / SECOND)))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDS: u64 = 100 * SECOND;

    /// Seconds until draining finishes, absent further progress.
    fn over_after(outstanding: Outstanding) -> Option<u64> {
        (0..1000).find(|seconds| outstanding.is_over(ENDS, ENDS + seconds * SECOND))
    }

    #[test]
    fn in_flight_requests_are_awaited_until_timeout() {
        let sent_at = ENDS - 2 * SECOND;
        let outstanding = Outstanding {
            is_unsent: true,
            is_in_flight: true,
            oldest_request_at: Some(sent_at),
            ..Outstanding::default()
        };
        assert_eq!(over_after(outstanding), None);
        check_timeout(outstanding.oldest_request_at, sent_at + REQUEST_TIMEOUT).unwrap();
        let failed = check_timeout(outstanding.oldest_request_at, sent_at + REQUEST_TIMEOUT + 1);
        assert_eq!(failed.unwrap_err().to_string(), "no response from the broker for 60 s");
        check_timeout(None, u64::MAX).unwrap();
    }

    #[test]
    fn unsent_and_undelivered_records_are_abandoned() {
        assert_eq!(over_after(Outstanding::default()), Some(0));
        assert_eq!(over_after(Outstanding { is_unsent: true, ..Outstanding::default() }), Some(10));
        assert_eq!(
            over_after(Outstanding {
                is_undelivered: true,
                last_progress_at: ENDS + 9 * SECOND,
                ..Outstanding::default()
            }),
            Some(10)
        );
    }

    #[test]
    fn verification_waits_for_slow_consumer() {
        let outstanding =
            Outstanding { is_unverified: true, last_progress_at: ENDS + 50 * SECOND, ..Outstanding::default() };
        assert_eq!(over_after(outstanding), Some(60), "the grace period starts at the last progress");
        // A stalled broker does not prove that records are missing.
        assert_eq!(over_after(Outstanding { oldest_request_at: Some(ENDS + 51 * SECOND), ..outstanding }), None);
    }
}
