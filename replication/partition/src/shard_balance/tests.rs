use alloc::vec;

use corelog_base::types::ShardTopology;
use corelog_wire::ids::TopicId;

use super::*;

/// The replicas of one node: their keys, loads and shards.
struct Node {
    shards: usize,
    replicas: Vec<(Key, u64, usize)>,
    balancer: ShardBalancer,
    noise: u64,
}

impl Node {
    fn new(shards: usize, loads: impl Iterator<Item = (Key, u64)>) -> Self {
        let topology = ShardTopology { shard_count: shards as u32, ..ShardTopology::SINGLE };
        let place = |(key, load): (Key, u64)| (key, load, usize::from(topology.initial_owner(key.0, key.1).0));
        Self { shards, replicas: loads.map(place).collect(), balancer: ShardBalancer::default(), noise: 1 }
    }

    /// Runs a round whose measurements are off by up to 5%. Returns the number of moves.
    fn round(&mut self) -> usize {
        let mut reports = vec![ShardLoad { is_settled: true, ..ShardLoad::default() }; self.shards];
        for (key, load, shard) in &self.replicas {
            self.noise = self.noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let measured = load * (95 + (self.noise >> 33) % 11) / 100;
            reports[*shard].total += measured;
            reports[*shard].candidates.push((measured, *key));
        }
        for report in &mut reports {
            report.candidates.sort_unstable_by(|a, b| b.cmp(a));
        }

        let moves = self.balancer.end_round(reports);
        for (key, to) in &moves {
            self.replicas.iter_mut().find(|replica| replica.0 == *key).unwrap().2 = *to;
        }
        moves.len()
    }

    fn busiest(&self) -> u64 {
        let mut totals = vec![0; self.shards];
        for (_, load, shard) in &self.replicas {
            totals[*shard] += load;
        }
        totals.into_iter().max().unwrap()
    }

    /// Returns 1.25 times the mean, or more if the replicas do not allow that: a little above the result of placing them anew,
    /// busiest first.
    fn limit(&self) -> u64 {
        let mut loads: Vec<u64> = self.replicas.iter().map(|replica| replica.1).collect();
        loads.sort_unstable();
        let mut totals = vec![0; self.shards];
        for load in loads.iter().rev() {
            *totals.iter_mut().min().unwrap() += load;
        }

        let allowed = loads.iter().sum::<u64>() / self.shards as u64 * 5 / 4;
        let best = totals.into_iter().max().unwrap();
        if best <= allowed * 9 / 10 { allowed } else { allowed.max(best * 6 / 5) }
    }
}

/// Returns the load on node 0 of a topic whose leaders and followers are assigned to the nodes in turn.
fn assigned_in_turn(nodes: i32, partitions: i32, load: fn(u64) -> u64) -> impl Iterator<Item = (Key, u64)> {
    (0..partitions).filter_map(move |index| {
        let weight = match index % nodes {
            0 => 5,
            1 | 2 => 2,
            _ => return None,
        };
        Some(((TopicId([7; 16]), index), weight * load(index as u64)))
    })
}

#[test]
fn shards_are_balanced_and_come_to_rest() {
    let even: fn(u64) -> u64 = |_| 50_000_000;
    let skewed: fn(u64) -> u64 = |index| 2_000_000_000 / (1 + index * 7919 % 97);
    for nodes in 3..=12 {
        for shards in [2, 3, 4, 8, 16, 32] {
            for (partitions, load) in [(96, even), (96, skewed), (768, even), (768, skewed)] {
                let mut node = Node::new(shards, assigned_in_turn(nodes, partitions, load));
                let case = alloc::format!("{nodes} nodes, {shards} shards, {partitions} partitions, load {}", load(1));

                let moves: usize = (0..40).map(|_| node.round()).sum();
                assert!(node.busiest() <= node.limit(), "{case}: {} > {}", node.busiest(), node.limit());
                assert!(moves <= 2 * node.replicas.len(), "{case}: {moves} moves");
                let late: usize = (0..40).map(|_| node.round()).sum();
                assert!(late <= 2, "{case}: {late} moves after the first 40 rounds");
            }
        }
    }
}

#[test]
fn colliding_single_partition_topics_are_separated() {
    let mut node = Node::new(8, (0..8).map(|topic| ((TopicId([topic; 16]), 0), 100_000_000)));
    assert_eq!(node.busiest(), 800_000_000, "these ids have the same hash");
    let moves: usize = (0..10).map(|_| node.round()).sum();
    assert_eq!((node.busiest(), moves), (100_000_000, 7));
}

#[test]
fn light_load_causes_no_move() {
    let mut node = Node::new(2, (0..8).map(|index| ((TopicId([1; 16]), 2 * index), 1_000_000)));
    assert_eq!((0..10).map(|_| node.round()).sum::<usize>(), 0);
}
