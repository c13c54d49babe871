//! The bound on the memory of delayed requests.
//!
//! A request is charged on the shard of its connection, also for its sub-requests. The largest holders give way:
//!
//! | total weight | effect |
//! |---|---|
//! | above the limit | their long polls end early, and they cannot pipeline requests |
//! | above twice the limit | their connections are closed |
//!
//! The heaviest connection does not count, so that any valid request can wait. Usage by principal is computed only above the
//! limit, which keeps it out of the Produce and Fetch paths.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;

use corelog_base::types::{ConnectionId, Principal};

use super::connections::Connections;
use crate::handlers::Delayed;
use crate::purgatory::Purgatory;

/// The holders are ranked whenever requests of 1/N of the limit have been delayed. That visits every operation.
const RANKING_DIVISOR: usize = 8;

#[derive(Debug, Default)]
pub(super) struct DelayedMemory {
    /// In bytes.
    pub(super) limit: usize,
    /// The weight that was added since the last ranking.
    pub(super) added_bytes: usize,
}

impl DelayedMemory {
    /// Returns true if the holders must be ranked now. `used` is the total weight.
    #[inline]
    pub(super) fn poll_ranking(&mut self, used: usize) -> bool {
        let is_due = used > self.limit && self.added_bytes > self.limit / RANKING_DIVISOR;
        if is_due {
            self.added_bytes = 0;
        }
        is_due
    }
}

/// Returns the connections that must give way for the others to fit into `limit` bytes: the heaviest ones of the principals
/// that hold the most.
pub(super) fn excess(purgatory: &Purgatory<Delayed>, connections: &mut Connections, limit: usize) -> Vec<ConnectionId> {
    let mut weights = BTreeMap::<ConnectionId, usize>::new();
    for (id, weight) in purgatory.weights() {
        *weights.entry(id.connection).or_default() += weight;
    }
    let mut weights: Vec<_> = weights.into_iter().collect();
    weights.sort_by_key(|(_, weight)| *weight);
    weights.pop();

    // The rank of a connection is what its principal still holds once the heavier connections are gone.
    let mut held = BTreeMap::<Principal, usize>::new();
    let mut ranked = Vec::new();
    for (id, weight) in weights {
        let Some(connection) = connections.get_open(id) else { continue };
        let held = held.entry(connection.session().principal.clone()).or_default();
        *held += weight;
        ranked.push(Ranked { id, weight, rank: *held });
    }
    ranked.sort_by_key(|it| Reverse(it.rank));

    let mut used: usize = held.values().sum();
    let mut excess = Vec::new();
    for Ranked { id, weight, .. } in ranked {
        if used <= limit {
            break;
        }
        used -= weight;
        excess.push(id);
    }
    excess
}

struct Ranked {
    id: ConnectionId,
    weight: usize,
    rank: usize,
}
