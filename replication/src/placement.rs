//! Round-robin replica placement.
//!
//! Replica j of partition i is placed on broker (start + i + j) mod n, with brokers sorted by id. This spreads leaders
//! and replicas evenly and keeps a partition's replicas on distinct brokers.

use alloc::vec::Vec;

use crate::ids::BrokerId;

/// Returns the replicas of each partition, preferred leader first. `start` should vary between topics.
///
/// # Panics
/// If the replication factor is 0 or above the number of brokers.
#[must_use]
pub fn place(brokers: &[BrokerId], start: u64, partitions: usize, replication_factor: usize) -> Vec<Vec<BrokerId>> {
    assert!(replication_factor > 0, "replication factor must be positive");
    assert!(replication_factor <= brokers.len(), "replication factor exceeds broker count");
    let first = usize::try_from(start % brokers.len() as u64).expect("index fits in usize");
    let broker_at = |step: usize| brokers[(first + step) % brokers.len()];
    (0..partitions)
        .map(|partition| (0..replication_factor).map(|replica| broker_at(partition + replica)).collect())
        .collect()
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec;

    use super::*;

    #[test]
    fn places_round_robin() {
        let brokers = [BrokerId(1), BrokerId(4), BrokerId(7)];
        let placed = place(&brokers, 5, 3, 2);
        assert_eq!(
            placed,
            vec![vec![BrokerId(7), BrokerId(1)], vec![BrokerId(1), BrokerId(4)], vec![BrokerId(4), BrokerId(7)]]
        );
    }

    #[test]
    fn spreads_leaders_and_replicas_evenly() {
        let brokers: Vec<BrokerId> = (0..5).map(BrokerId).collect();
        let placed = place(&brokers, u64::MAX, 50, 3);
        let mut leaders = BTreeMap::new();
        let mut replicas = BTreeMap::new();
        for partition in &placed {
            *leaders.entry(partition[0]).or_insert(0) += 1;
            for (at, broker) in partition.iter().enumerate() {
                assert!(!partition[..at].contains(broker));
                *replicas.entry(*broker).or_insert(0) += 1;
            }
        }
        assert!(leaders.values().all(|count| *count == 10));
        assert!(replicas.values().all(|count| *count == 30));
    }
}
