//! The usage and throttling of the clients to which a quota applies.

use alloc::string::String;
use alloc::vec::Vec;

/// Limit on the [`QuotaStats`] of each kind that a shard or a node reports.
pub const QUOTA_STATS_MAX: usize = 500;

/// Quota type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaKind {
    /// Produce request bytes per second.
    Produce,
    /// Fetch response bytes per second.
    Fetch,
    /// Request handling time, in percent of one core.
    Request,
    /// Partitions created or deleted per second.
    Mutation,
}

impl QuotaKind {
    /// Indexed by discriminant.
    pub const ALL: [Self; 4] = [Self::Produce, Self::Fetch, Self::Request, Self::Mutation];
}

/// The state of one quota for a user, a client id or a pair of them.
#[derive(Clone, Debug, PartialEq)]
pub struct QuotaStats<Name = String> {
    /// Empty if the usage of all users is summed.
    pub user: Name,
    /// Empty if the usage of all client ids is summed.
    pub client_id: Name,
    /// The usage on all shards of the node, in the unit of the quota.
    pub rate: f64,
    /// The mean of the recent throttle times in milliseconds, or 0 if there were none.
    pub throttle_ms: f64,
}

impl<Name> QuotaStats<Name> {
    /// Keeps [`QUOTA_STATS_MAX`] entries: the most throttled, and then the busiest. Returns the number of the others.
    pub fn limit(all: &mut Vec<Self>) -> usize {
        let omitted = all.len().saturating_sub(QUOTA_STATS_MAX);
        if omitted > 0 {
            all.select_nth_unstable_by(QUOTA_STATS_MAX, |a, b| {
                b.throttle_ms.total_cmp(&a.throttle_ms).then(b.rate.total_cmp(&a.rate))
            });
            all.truncate(QUOTA_STATS_MAX);
        }
        omitted
    }
}
