//! The broker-wide limits on the rates of uploads and downloads (KIP-956).
//!
//! Each shard has a token bucket that fills at the whole rate, and pays for the transfers of all shards. One busy shard can
//! therefore use all of the limit. Shards that start transfers at the same time may overshoot, and make up for it afterwards.

use corelog_base::config::{RemoteConfig, RemoteQuota};
use corelog_base::token_bucket::{Ticket, TokenBucket};
use corelog_base::types::{Instant, Micros};

/// A throttled transfer is examined at least this often, since the limit may have been raised.
const WAIT_MAX: Micros = Micros::from_secs(1);

/// The bytes that a shard has transferred under a limit since its previous report.
#[derive(Clone, Copy, Debug)]
pub struct RemoteUsage {
    copied: u64,
    fetched: u64,
}

/// A shard's view of one limit.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    is_limited: bool,
    refilled_at: Instant,
    bucket: TokenBucket,
    /// The unpaid bytes of other shards. They delay only the transfer after the next, so that no shard starves.
    deferred: u64,
    /// Bytes that other shards have reported since the last refill.
    reported: u64,
    /// Bytes that this shard has yet to report.
    unreported: u64,
}

impl Quota {
    fn refill(&mut self, now: Instant, config: RemoteQuota) {
        let Some(rate) = config.bytes_per_second else {
            self.bucket.reset();
            *self = Self { bucket: core::mem::take(&mut self.bucket), ..Self::default() };
            return;
        };
        self.is_limited = true;
        self.refilled_at = now;

        self.bucket.refill(now, rate, self.deferred + rate.saturating_mul(config.burst().0) / 1_000_000);
        self.deferred += core::mem::take(&mut self.reported);

        let paid = self.bucket.available().min(self.deferred);
        self.bucket.charge(paid.cast_signed());
        self.deferred -= paid;
    }

    /// Returns whether `bytes` can be transferred without delaying a later transfer.
    pub(crate) fn covers(&self, bytes: usize) -> bool {
        !self.is_limited || self.bucket.available() >= bytes as u64
    }

    /// Returns the place after all transfers that were charged so far.
    pub(crate) fn next_ticket(&self) -> Ticket {
        self.bucket.next_ticket()
    }

    /// Charges a transfer, and returns its place.
    pub(crate) fn charge(&mut self, bytes: usize) -> Ticket {
        let ticket = self.next_ticket();
        if self.is_limited {
            self.bucket.charge((bytes as u64 + core::mem::take(&mut self.deferred)).cast_signed());
            self.unreported += bytes as u64;
        }
        ticket
    }

    /// Returns when to ask again, or `None` if the transfer may start.
    pub(crate) fn wait_until(&self, ticket: Ticket) -> Option<Instant> {
        Some(self.bucket.ticket_due(ticket, self.refilled_at)?.min(self.refilled_at + WAIT_MAX))
    }
}

/// Both quotas of a shard.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    pub(crate) copy: Quota,
    pub(crate) fetch: Quota,
}

impl Quotas {
    pub(crate) fn refill(&mut self, now: Instant, config: &RemoteConfig) {
        self.copy.refill(now, config.copy_quota);
        self.fetch.refill(now, config.fetch_quota);
    }

    pub(crate) fn handle_usage(&mut self, usage: RemoteUsage) {
        self.copy.reported += usage.copied;
        self.fetch.reported += usage.fetched;
    }

    pub(crate) fn poll_usage(&mut self) -> Option<RemoteUsage> {
        let copied = core::mem::take(&mut self.copy.unreported);
        let fetched = core::mem::take(&mut self.fetch.unreported);
        (copied > 0 || fetched > 0).then_some(RemoteUsage { copied, fetched })
    }
}
