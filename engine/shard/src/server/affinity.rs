//! Detects the shard on which a connection is cheapest to serve.
//!
//! A connection moves to a shard that owns all partitions of three quarters of its Produce requests. Invariants:
//! - Only producers move. Any other request may create state on the connection's shard, such as a fetch or share session.
//! - Each move doubles the number of requests that the next decision needs, so a connection moves only a few times.

use corelog_base::types::ShardId;
use corelog_wire::api_key::ApiKey;

/// The distribution of a connection's recent Produce requests.
#[derive(Debug, Default)]
pub(super) struct Affinity {
    /// Produce requests in the current window.
    requests: u64,
    /// The candidate of a majority vote among the forwarded ones, and its lead.
    candidate: Option<(ShardId, u64)>,
    /// The number of moves so far.
    pub(super) moves: u32,
    /// Whether the connection has sent a request that ties it to this shard.
    pub(super) is_pinned: bool,
}

impl Affinity {
    /// Starts tracking a connection that has moved `moves` times.
    pub(super) fn after(moves: u32) -> Self {
        Self { moves, ..Self::default() }
    }

    #[inline]
    pub(super) fn record_request(&mut self, api: ApiKey) {
        use ApiKey::{
            AddOffsetsToTxn, AddPartitionsToTxn, ApiVersions, EndTxn, FindCoordinator, GetTelemetrySubscriptions,
            InitProducerId, Metadata, Produce, PushTelemetry, TxnOffsetCommit,
        };
        match api {
            Produce => self.requests += 1,
            ApiVersions | Metadata | FindCoordinator | GetTelemetrySubscriptions | PushTelemetry => {}
            InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | TxnOffsetCommit | EndTxn => {}
            _ => self.is_pinned = true,
        }
    }

    /// Records that all partitions of the last request belong to `owner`. Returns whether the connection should move there.
    /// `window` is the number of requests of the first decision; 0 disables moves.
    pub(super) fn record_forwarded(&mut self, owner: ShardId, window: u64) -> bool {
        // Boyer-Moore majority vote.
        self.candidate = match self.candidate {
            Some((shard, lead)) if shard == owner => Some((shard, lead + 1)),
            Some((shard, lead)) if lead > 1 => Some((shard, lead - 1)),
            Some(_) => None,
            None => Some((owner, 1)),
        };

        if window == 0 || self.requests < window.saturating_mul(2_u64.saturating_pow(self.moves)) {
            return false;
        }

        let requests = core::mem::take(&mut self.requests);
        let candidate = self.candidate.take();
        !self.is_pinned && candidate.is_some_and(|(shard, lead)| shard == owner && 4 * lead >= 3 * requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of requests until a move, for a repeating pattern of owners in which 0 is the local shard.
    fn requests_until_move(mut affinity: Affinity, window: u64, owners: &[u16]) -> Option<usize> {
        let mut requests = owners.iter().cycle().take(1_000);
        let position = requests.position(|&owner| {
            affinity.record_request(ApiKey::Produce);
            owner != 0 && affinity.record_forwarded(ShardId(owner), window)
        });
        position.map(|position| position + 1)
    }

    #[test]
    fn only_a_dominant_shard_attracts_a_connection() {
        let until_move = |owners| requests_until_move(Affinity::default(), 16, owners);
        assert_eq!(until_move(&[1]), Some(16));
        assert_eq!(until_move(&[0, 1, 1, 1]), Some(16));
        assert_eq!(until_move(&[2, 1, 1, 1, 1, 1, 1, 1]), Some(16));
        assert_eq!([&[0, 1][..], &[1, 2], &[0, 1, 1], &[0]].map(until_move), [None; 4]);
    }

    #[test]
    fn moves_back_off_and_can_be_prevented() {
        assert_eq!(requests_until_move(Affinity::after(3), 16, &[1]), Some(128));
        assert_eq!(requests_until_move(Affinity::after(100), 16, &[1]), None);
        assert_eq!(requests_until_move(Affinity::default(), 0, &[1]), None);
        for api in [ApiKey::Fetch, ApiKey::ShareFetch, ApiKey::JoinGroup] {
            let mut affinity = Affinity::default();
            affinity.record_request(api);
            assert_eq!(requests_until_move(affinity, 16, &[1]), None);
        }
    }
}
