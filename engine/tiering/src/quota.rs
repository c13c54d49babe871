//! The broker-wide limits on the rates of uploads and downloads (KIP-956).
//!
//! Each shard has a token bucket that fills at the whole rate, and pays for the transfers of all shards. One busy shard can
//! therefore use all of the limit. Shards that start transfers at the same time may overshoot, and make up for it afterwards.

use corelog_base::config::{RemoteConfig, RemoteQuota};
use corelog_base::types::{Instant, Micros};

/// A throttled transfer is examined at least this often, since the limit may have been raised.
const WAIT_MAX: Micros = Micros::from_secs(1);
/// One byte in the unit of the balances, which is that of bytes per second times microseconds.
const BYTE: i128 = 1_000_000;

/// The bytes that a shard has transferred under a limit since its previous report.
#[derive(Clone, Copy, Debug)]
pub struct RemoteUsage {
    copied: u64,
    fetched: u64,
}

/// The place of a transfer in the queue of a [`Quota`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket(i128);

/// A token bucket that may be overdrawn, so that a transfer of any size makes progress.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    bytes_per_second: Option<u64>,
    refilled_at: Instant,
    balance: i128,
    /// The sum of all refills.
    earned: i128,
    /// The unpaid transfers of other shards. They delay only the transfer after the next, so that no shard starves.
    deferred: i128,
    /// Bytes that other shards have reported since the last refill.
    reported: u64,
    /// Bytes that this shard has yet to report.
    unreported: u64,
}

impl Quota {
    fn refill(&mut self, now: Instant, config: RemoteQuota) {
        let earnings = |rate: Option<u64>, time: Micros| i128::from(rate.unwrap_or(0)) * i128::from(time.0);
        let earned = earnings(self.bytes_per_second, now.saturating_duration_since(self.refilled_at));
        self.refilled_at = now;
        self.bytes_per_second = config.bytes_per_second;
        if self.bytes_per_second.is_none() {
            *self = Self { earned: self.next_ticket().0, ..Self::default() };
            return;
        }

        self.earned += earned;
        self.balance = (self.balance + earned).min(self.deferred + earnings(self.bytes_per_second, config.burst()));
        self.deferred += i128::from(core::mem::take(&mut self.reported)) * BYTE;

        let paid = self.balance.clamp(0, self.deferred);
        self.balance -= paid;
        self.deferred -= paid;
    }

    /// Returns whether `bytes` can be transferred without delaying a later transfer.
    pub(crate) fn covers(&self, bytes: usize) -> bool {
        self.bytes_per_second.is_none() || self.balance >= bytes as i128 * BYTE
    }

    /// Returns the place after all transfers that were charged so far.
    pub(crate) fn next_ticket(&self) -> Ticket {
        Ticket(self.earned - self.balance.min(0))
    }

    /// Charges a transfer, and returns its place.
    pub(crate) fn charge(&mut self, bytes: usize) -> Ticket {
        let ticket = self.next_ticket();
        if self.bytes_per_second.is_some() {
            self.balance -= bytes as i128 * BYTE + core::mem::take(&mut self.deferred);
            self.unreported += bytes as u64;
        }
        ticket
    }

    /// Returns when to ask again, or `None` if the transfer may start.
    pub(crate) fn wait_until(&self, ticket: Ticket) -> Option<Instant> {
        let rate = self.bytes_per_second?;
        if ticket.0 <= self.earned {
            return None;
        }
        let wait = ticket.0.abs_diff(self.earned).div_ceil(rate.into());
        Some(self.refilled_at + Micros(wait.min(WAIT_MAX.0.into()) as u64))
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
