//! Replica placement: round-robin over brokers and their shards, rack-aware (KIP-36), without cordoned brokers
//! (KIP-1066).
//!
//! The unfenced brokers form a ring in which racks alternate. Consecutive partitions are led by consecutive brokers.
//! Consecutive partitions also begin on consecutive shards, so the two cycles would stay in phase: with four
//! brokers of four shards, all leaders of a broker would share one shard. The ring therefore advances by an extra step
//! every `lcm(brokers, shards)` partitions, which uses each shard of each broker once in `brokers * shards` partitions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::ids::{BrokerId, TopicId};
use crate::{BrokerList, MetadataImage};

#[derive(Clone, Copy, Debug)]
struct Candidate {
    id: BrokerId,
    /// Brokers without a rack count as one rack.
    rack: usize,
}

/// The brokers that may receive new replicas.
#[derive(Clone, Debug)]
pub struct Placement {
    ring: Vec<Candidate>,
    /// Used as followers only, if a rack has no other broker or the ring is too short.
    fenced: Vec<Candidate>,
    /// The racks of all registered brokers.
    racks: BTreeMap<BrokerId, usize>,
    /// The largest shard count. Shards are balanced exactly if all brokers have the same count.
    shards: usize,
}

impl Placement {
    /// Collects the registered brokers that are not cordoned.
    #[must_use]
    pub fn new(image: &MetadataImage) -> Self {
        let mut by_rack: BTreeMap<Option<&str>, Vec<BrokerId>> = BTreeMap::new();
        for broker in image.brokers().values() {
            by_rack.entry(broker.rack.as_deref()).or_default().push(broker.id);
        }

        let mut ring = Vec::new();
        let mut fenced = Vec::new();
        let mut racks = BTreeMap::new();
        for (rack, ids) in by_rack.into_values().enumerate() {
            racks.extend(ids.iter().map(|id| (*id, rack)));
            let usable = ids.into_iter().filter(|id| !image.is_cordoned(*id)).map(|id| Candidate { id, rack });
            let (up, down): (Vec<_>, Vec<_>) = usable.partition(|broker| image.is_unfenced(broker.id));
            // Spread each rack evenly over the ring, whatever its size.
            let position = |at: usize| ((2 * at as u64 + 1) << 32) / up.len() as u64;
            ring.extend(up.iter().enumerate().map(|(at, broker)| (position(at), *broker)));
            fenced.extend(down);
        }

        ring.sort_by_key(|(position, _)| *position);
        let shards = ring.iter().map(|(_, broker)| image.brokers()[&broker.id].shard_count as usize).max();
        let ring = ring.into_iter().map(|(_, broker)| broker).collect();
        Self { ring, fenced, racks, shards: shards.unwrap_or(0).max(1) }
    }

    /// Returns the highest replication factor that can be placed. It is 0 if no broker could lead.
    #[must_use]
    pub fn capacity(&self) -> usize {
        if self.ring.is_empty() { 0 } else { self.ring.len() + self.fenced.len() }
    }

    /// Returns the replicas of a partition, preferred leader first.
    ///
    /// # Panics
    /// If `factor` is 0 or exceeds [`Self::capacity`].
    #[must_use]
    pub fn place(&self, topic: TopicId, partition: usize, factor: usize) -> BrokerList {
        assert!((1..=self.capacity()).contains(&factor), "the replication factor cannot be placed");

        let brokers = self.ring.len();
        let (start, distance) = seeds(topic);
        let leader = (start + partition + partition / lcm(brokers, self.shards)) % brokers;

        // The distance to the followers changes only when all shards have been used equally.
        let distance = distance + partition / (brokers * self.shards);
        let others = (0..brokers - 1).map(|step| (leader + 1 + (distance + step) % (brokers - 1)) % brokers);
        let fenced = rotated(&self.fenced, start + partition);

        let mut replicas = BrokerList::from([self.ring[leader].id]);
        self.fill(&mut replicas, factor, others.map(|at| self.ring[at]).chain(fenced));

        // In between, vary the first follower, so that the leaders of a failed broker do not all move to the same one.
        replicas[1..].rotate_left(partition / brokers % self.shards % (factor - 1).max(1));

        // Fenced brokers go last. The sort is stable.
        replicas.sort_by_key(|id| self.fenced.iter().any(|broker| broker.id == *id));
        replicas
    }

    /// Adds unfenced brokers to a partition's `replicas` until there are `factor` or none is left.
    pub fn grow(&self, partition: usize, replicas: &mut BrokerList, factor: usize) {
        let mut others = self.ring.clone();
        others.retain(|broker| !replicas.contains(&broker.id));
        self.fill(replicas, factor, rotated(&others, partition));
    }

    /// Repeatedly adds the first candidate of the least used racks.
    fn fill(&self, replicas: &mut BrokerList, factor: usize, candidates: impl Iterator<Item = Candidate> + Clone) {
        let mut racks: Vec<usize> = replicas.iter().filter_map(|id| self.racks.get(id).copied()).collect();
        while replicas.len() < factor {
            let unused = candidates.clone().filter(|broker| !replicas.contains(&broker.id));
            let best = unused.min_by_key(|broker| racks.iter().filter(|rack| **rack == broker.rack).count());
            let Some(best) = best else { return };
            replicas.push(best.id);
            racks.push(best.rack);
        }
    }
}

/// Derives the first leader and the distance to the followers from the random topic id.
fn seeds(topic: TopicId) -> (usize, usize) {
    let [.., a, b, c, d] = topic.0;
    (u16::from_le_bytes([c, d]).into(), u16::from_le_bytes([a, b]).into())
}

fn rotated(brokers: &[Candidate], steps: usize) -> impl Iterator<Item = Candidate> + Clone {
    let (head, tail) = brokers.split_at(steps.checked_rem(brokers.len()).unwrap_or(0));
    tail.iter().chain(head).copied()
}

fn lcm(a: usize, b: usize) -> usize {
    let mut divisor = a;
    let mut rest = b;
    while rest != 0 {
        let remainder = divisor % rest;
        divisor = rest;
        rest = remainder;
    }
    a / divisor * b
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;
    use crate::testing::Cluster;

    fn place(cluster: &Cluster, seed: u8, partitions: usize, factor: usize) -> Vec<BrokerList> {
        let placement = Placement::new(&cluster.image);
        (0..partitions).map(|partition| placement.place(TopicId([seed; 16]), partition, factor)).collect()
    }

    /// Returns how many distinct keys there are, and how often the rarest and the most frequent one occur.
    fn spread<K: Ord>(keys: impl Iterator<Item = K>) -> (usize, usize, usize) {
        let mut counts = BTreeMap::new();
        keys.for_each(|key| *counts.entry(key).or_insert(0) += 1);
        (counts.len(), *counts.values().min().unwrap(), *counts.values().max().unwrap())
    }

    #[test]
    fn balances_leaders_and_replicas_over_brokers_and_shards() {
        for (brokers, shards, racks) in [(1, 4, 1), (3, 1, 1), (3, 3, 3), (4, 4, 1), (4, 6, 2), (6, 8, 3), (5, 2, 1)] {
            let names: Vec<_> = (0..brokers).map(|at| ["a", "b", "c"][at % racks]).collect();
            let cluster = Cluster::with_racks(&names, shards as u32);
            let cores = brokers * shards;
            let factor = brokers.min(3);
            for (seed, cycles) in [(1, 1), (2, 1), (3, 2), (4, 5)] {
                let placed = place(&cluster, seed, cycles * cores, factor);
                let on_shards = |count: usize| {
                    let rows = placed.iter().enumerate();
                    spread(
                        rows.flat_map(|(partition, ids)| ids[..count].iter().map(move |id| (id, partition % shards))),
                    )
                };
                assert_eq!(on_shards(1), (cores, cycles, cycles), "{brokers} brokers of {shards} shards");
                assert_eq!(on_shards(factor), (cores, cycles * factor, cycles * factor));
                assert_eq!(spread(placed[..brokers].iter().map(|ids| ids[0])), (brokers, 1, 1));
            }
        }
    }

    #[test]
    fn leaders_of_a_broker_fail_over_to_several_brokers() {
        for (racks, shards) in [["a"; 3], ["a", "b", "c"]].into_iter().flat_map(|it| (1..=4).map(move |n| (it, n))) {
            let placed = place(&Cluster::with_racks(&racks, shards), 1, 12, 3);
            assert_eq!(spread(placed.iter().map(|ids| (ids[0], ids[1]))), (6, 2, 2), "{racks:?}, {shards} shards");
        }
    }

    #[test]
    fn uses_as_many_racks_as_possible() {
        let racks = ["a", "a", "a", "a", "b", "b", "c"];
        let cluster = Cluster::with_racks(&racks, 2);
        for factor in 1..=racks.len() {
            for ids in place(&cluster, 9, 70, factor) {
                assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), factor);
                assert_eq!(spread(ids.iter().map(|id| racks[id.0 as usize - 1])).0, factor.min(3), "{ids:?}");
            }
        }
    }

    #[test]
    fn uses_a_fenced_broker_last_and_only_if_needed() {
        for (racks, factor, expected) in [(["a"; 4], 3, 0), (["a"; 4], 4, 24), (["a", "b", "b", "c"], 3, 24)] {
            let mut cluster = Cluster::with_racks(&racks, 2);
            cluster.fence(&[1]);
            let placed = place(&cluster, 1, 24, factor);
            assert!(placed.iter().all(|ids| !ids[..factor - 1].contains(&BrokerId(1))));
            assert_eq!(placed.iter().filter(|ids| ids.contains(&BrokerId(1))).count(), expected, "{racks:?}");
        }
    }

    #[test]
    fn never_uses_a_cordoned_broker() {
        let mut cluster = Cluster::with_racks(&["a", "b", "c"], 1);
        cluster.cordon(2);
        assert_eq!(Placement::new(&cluster.image).capacity(), 2);
        assert!(place(&cluster, 1, 12, 2).iter().all(|ids| !ids.contains(&BrokerId(2))));
        cluster.fence(&[1, 3]);
        assert_eq!(Placement::new(&cluster.image).capacity(), 0);
    }
}
