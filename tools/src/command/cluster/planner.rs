//! Computes replica assignments for `corelog cluster balance` and `drain`. Pure and deterministic.
//!
//! In order of priority, a plan keeps each replication factor, vacates the brokers that take no replicas, spreads each
//! partition over as many racks as possible, and evens out first the replica counts and then the preferred leaders.
//! Counts are evened out along shortest augmenting paths, which finds the most even distribution that the racks allow.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A broker that may appear in the planned assignments.
#[derive(Clone, Debug)]
pub(super) struct Broker {
    pub(super) id: i32,
    pub(super) rack: Option<String>,
    /// A fenced broker keeps its replicas but gets no new ones.
    pub(super) is_fenced: bool,
}

/// A partition's current assignment.
#[derive(Clone, Debug)]
pub(super) struct Partition {
    /// Equal for the partitions of one topic.
    pub(super) topic: usize,
    /// Broker ids, the preferred leader first.
    pub(super) replicas: Vec<i32>,
    pub(super) bytes: u64,
}

/// The replicas that a plan may move.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// Any replica.
    Balance,
    /// Only in partitions of this broker, and only from brokers that must be vacated.
    Drain(i32),
}

/// The partition at this index has more replicas than there are brokers to hold them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooFewBrokers(pub(super) usize);

/// Returns the target replicas of each partition. Replicas on brokers missing from `brokers` are moved.
pub(super) fn plan(brokers: &[Broker], partitions: &[Partition], goal: Goal) -> Result<Vec<Vec<i32>>, TooFewBrokers> {
    let mut planner = Planner::new(brokers, partitions, goal);
    for index in 0..partitions.len() {
        if planner.is_selected(index) {
            planner.vacate(index)?;
            planner.spread_over_racks(index);
        }
    }
    planner.level(Resource::Replicas);
    planner.restore_order();
    planner.level(Resource::Leaders);
    Ok(planner.targets)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Replicas,
    Leaders,
}

/// The planned load of a broker.
#[derive(Default)]
struct Load {
    partitions: BTreeSet<usize>,
    leaders: BTreeSet<usize>,
    /// Replica counts by topic.
    topics: BTreeMap<usize, i64>,
}

struct Planner<'a> {
    partitions: &'a [Partition],
    goal: Goal,
    /// A number per broker id that is equal within a rack. A broker without a rack is a rack of its own.
    racks: BTreeMap<i32, usize>,
    /// Brokers that accept new replicas.
    loads: BTreeMap<i32, Load>,
    targets: Vec<Vec<i32>>,
}

impl<'a> Planner<'a> {
    fn new(brokers: &[Broker], partitions: &'a [Partition], goal: Goal) -> Self {
        let rack = |(index, broker): (usize, &Broker)| {
            let first = brokers.iter().position(|other| other.rack.is_some() && other.rack == broker.rack);
            (broker.id, first.unwrap_or(index))
        };
        let unfenced = brokers.iter().filter(|broker| !broker.is_fenced);
        let mut planner = Self {
            partitions,
            goal,
            racks: brokers.iter().enumerate().map(rack).collect(),
            loads: unfenced.map(|broker| (broker.id, Load::default())).collect(),
            targets: vec![Vec::new(); partitions.len()],
        };
        for (index, partition) in partitions.iter().enumerate() {
            planner.assign(index, partition.replicas.clone());
        }
        planner
    }

    fn is_selected(&self, index: usize) -> bool {
        match self.goal {
            Goal::Balance => true,
            Goal::Drain(broker) => self.partitions[index].replicas.contains(&broker),
        }
    }

    /// Returns whether the broker already has the partition's data.
    fn has_data(&self, index: usize, broker: i32) -> bool {
        self.partitions[index].replicas.contains(&broker)
    }

    fn is_movable(&self, index: usize, broker: i32) -> bool {
        matches!(self.goal, Goal::Balance) || !self.has_data(index, broker)
    }

    /// Replaces a partition's target and updates the loads.
    fn assign(&mut self, index: usize, replicas: Vec<i32>) {
        let topic = self.partitions[index].topic;
        for broker in &self.targets[index] {
            if let Some(load) = self.loads.get_mut(broker) {
                load.partitions.remove(&index);
                load.leaders.remove(&index);
                *load.topics.entry(topic).or_default() -= 1;
            }
        }
        for (position, broker) in replicas.iter().enumerate() {
            if let Some(load) = self.loads.get_mut(broker) {
                load.partitions.insert(index);
                load.leaders.extend((position == 0).then_some(index));
                *load.topics.entry(topic).or_default() += 1;
            }
        }
        self.targets[index] = replicas;
    }

    /// Moves a replica or the preferred leadership between two brokers.
    fn transfer(&mut self, index: usize, from: i32, to: i32) {
        let exchange = |broker: &i32| match *broker {
            broker if broker == from => to,
            broker if broker == to => from,
            broker => broker,
        };
        self.assign(index, self.targets[index].iter().map(exchange).collect());
    }

    /// Returns whether `broker` is in the same rack as a replica other than `except`.
    fn shares_rack(&self, index: usize, broker: i32, except: i32) -> bool {
        let rack = self.racks.get(&broker);
        self.targets[index].iter().any(|other| *other != except && self.racks.get(other) == rack)
    }

    fn topic_count(&self, index: usize, broker: i32) -> i64 {
        self.loads[&broker].topics.get(&self.partitions[index].topic).copied().unwrap_or(0)
    }

    /// Returns the best broker to replace `from`.
    fn replacement(&self, index: usize, from: i32) -> Option<i32> {
        let candidates = self.loads.iter().filter(|(id, _)| !self.targets[index].contains(id));
        let best = candidates.min_by_key(|(id, load)| {
            (self.shares_rack(index, **id, from), load.partitions.len(), self.topic_count(index, **id))
        });
        best.map(|(id, _)| *id)
    }

    fn vacate(&mut self, index: usize) -> Result<(), TooFewBrokers> {
        while let Some(from) = self.targets[index].iter().copied().find(|id| !self.racks.contains_key(id)) {
            let to = self.replacement(index, from).ok_or(TooFewBrokers(index))?;
            self.transfer(index, from, to);
        }
        Ok(())
    }

    /// Moves replicas that share a rack to racks that have none.
    fn spread_over_racks(&mut self, index: usize) {
        loop {
            let replicas = self.targets[index].iter().copied();
            let redundant = replicas.filter(|id| self.is_movable(index, *id) && self.shares_rack(index, *id, *id));
            let load = |id: &i32| self.loads.get(id).map_or(0, |load| load.partitions.len());
            let Some(from) = redundant.max_by_key(load) else { return };
            match self.replacement(index, from) {
                Some(to) if !self.shares_rack(index, to, from) => self.transfer(index, from, to),
                _ => return,
            }
        }
    }

    /// Keeps the relative order of retained replicas, so that a partition whose replicas all stay is unchanged.
    fn restore_order(&mut self) {
        for index in 0..self.targets.len() {
            let original = &self.partitions[index].replicas;
            let target = &self.targets[index];
            let mut added = target.iter().filter(|id| !original.contains(id));
            let ordered = original.iter().filter_map(|id| if target.contains(id) { Some(id) } else { added.next() });
            self.assign(index, ordered.copied().collect());
        }
    }

    fn held(&self, resource: Resource, broker: i32) -> &BTreeSet<usize> {
        match resource {
            Resource::Replicas => &self.loads[&broker].partitions,
            Resource::Leaders => &self.loads[&broker].leaders,
        }
    }

    /// Returns the partitions whose replica or leadership may pass from one broker to another.
    fn transferable(&self, resource: Resource, from: i32, to: i32) -> impl Iterator<Item = usize> {
        self.held(resource, from).iter().copied().filter(move |index| match resource {
            Resource::Replicas => {
                self.is_movable(*index, from)
                    && !self.targets[*index].contains(&to)
                    && (!self.shares_rack(*index, to, from) || self.shares_rack(*index, from, from))
            }
            Resource::Leaders => self.is_selected(*index) && self.targets[*index].contains(&to),
        })
    }

    /// Ranks transfers, lowest first: fewest additional changes, most even topic, least data.
    fn cost(&self, resource: Resource, index: usize, from: i32, to: i32) -> (i8, i64, u64) {
        let partition = &self.partitions[index];
        match resource {
            Resource::Replicas => (
                i8::from(self.has_data(index, from)) - i8::from(self.has_data(index, to)),
                (self.topic_count(index, to) - self.topic_count(index, from)).max(-2),
                partition.bytes,
            ),
            Resource::Leaders => (i8::from(self.targets[index] == partition.replicas), 0, 0),
        }
    }

    /// Transfers from the most loaded brokers until no broker can reach one that holds at least two fewer.
    fn level(&mut self, resource: Resource) {
        let mut sources: BTreeSet<i32> = self.loads.keys().copied().collect();
        while let Some(source) = sources.iter().copied().max_by_key(|id| self.held(resource, *id).len()) {
            let Some(path) = self.shortest_path(resource, source) else {
                sources.remove(&source);
                continue;
            };
            // Choose all steps before applying any: they are valid together because the path has no shortcut.
            let step = |pair: &[i32]| {
                let from = pair[0];
                let to = pair[1];
                let best =
                    self.transferable(resource, from, to).min_by_key(|index| self.cost(resource, *index, from, to));
                (best.expect("each step of a path has a transferable partition"), from, to)
            };
            for (index, from, to) in path.windows(2).map(step).collect::<Vec<_>>() {
                self.transfer(index, from, to);
            }
        }
    }

    /// Finds the shortest chain of transfers to the least loaded reachable broker, if that evens out the load.
    fn shortest_path(&self, resource: Resource, source: i32) -> Option<Vec<i32>> {
        let count = |id: &i32| self.held(resource, *id).len();
        let mut brokers: Vec<i32> = self.loads.keys().copied().collect();
        brokers.sort_by_key(count);
        let lowest = brokers.first().map(count).filter(|lowest| lowest + 2 <= count(&source))?;
        let mut previous = BTreeMap::new();
        let mut queue = VecDeque::from([source]);
        let mut best = source;
        'search: while let Some(from) = queue.pop_front() {
            for to in brokers.iter().copied().filter(|to| *to != source) {
                if !previous.contains_key(&to) && self.transferable(resource, from, to).next().is_some() {
                    previous.insert(to, from);
                    queue.push_back(to);
                    best = std::cmp::min_by_key(best, to, count);
                    if count(&best) == lowest {
                        break 'search;
                    }
                }
            }
        }
        let mut path: Vec<i32> = std::iter::successors(Some(best), |id| previous.get(id).copied()).collect();
        path.reverse();
        (count(&best) + 2 <= count(&source)).then_some(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fastrand::Rng;

    const SEEDS: u64 = 1_000;

    fn brokers(racks: &[Option<u8>]) -> Vec<Broker> {
        let broker =
            |(id, rack): (i32, &Option<u8>)| Broker { id, rack: rack.map(|r| r.to_string()), is_fenced: false };
        (0..).zip(racks).map(broker).collect()
    }

    /// Generates up to 7 brokers and partitions that are placed at random on some of them.
    fn random_cluster(seed: u64, has_racks: bool, partitions_max: usize) -> (Vec<Broker>, Vec<Partition>) {
        let mut rng = Rng::with_seed(seed);
        let racks: Vec<_> = (0..rng.usize(1..=7)).map(|_| has_racks.then(|| rng.u8(0..3))).collect();
        let mut used: Vec<i32> = (0..rng.usize(1..=racks.len()) as i32).collect();
        let partitions = (0..rng.usize(0..=partitions_max)).map(|_| {
            rng.shuffle(&mut used);
            let replicas = used[..rng.usize(1..=used.len().min(4))].to_vec();
            Partition { topic: rng.usize(0..3), replicas, bytes: rng.u64(0..1000) }
        });
        (brokers(&racks), partitions.collect())
    }

    fn counts(brokers: &[Broker], targets: &[Vec<i32>], is_held: impl Fn(&[i32], i32) -> bool) -> Vec<usize> {
        brokers.iter().map(|broker| targets.iter().filter(|target| is_held(target, broker.id)).count()).collect()
    }

    fn replica_counts(brokers: &[Broker], targets: &[Vec<i32>]) -> Vec<usize> {
        counts(brokers, targets, |target, id| target.contains(&id))
    }

    fn leader_counts(brokers: &[Broker], targets: &[Vec<i32>]) -> Vec<usize> {
        counts(brokers, targets, |target, id| target[0] == id)
    }

    fn current(partitions: &[Partition]) -> Vec<Vec<i32>> {
        partitions.iter().map(|partition| partition.replicas.clone()).collect()
    }

    fn moves(partitions: &[Partition], targets: &[Vec<i32>]) -> usize {
        let added = |(old, new): (&Partition, &Vec<i32>)| new.iter().filter(|id| !old.replicas.contains(id)).count();
        partitions.iter().zip(targets).map(added).sum()
    }

    fn rack_count(brokers: &[Broker], replicas: &[i32]) -> usize {
        let holders = brokers.iter().filter(|broker| replicas.contains(&broker.id));
        holders.map(|broker| &broker.rack).collect::<BTreeSet<_>>().len()
    }

    /// Returns the lowest sum of squared counts over all ways to pick one option per partition.
    fn most_even(options: &[Vec<Vec<i32>>], broker_count: usize) -> usize {
        let mut reachable = BTreeSet::from([vec![0; broker_count]]);
        for choices in options {
            let extend = |(counts, choice): (&Vec<usize>, &Vec<i32>)| {
                let mut counts = counts.clone();
                choice.iter().for_each(|id| counts[*id as usize] += 1);
                counts
            };
            let pairs = reachable.iter().flat_map(|counts| choices.iter().map(move |choice| (counts, choice)));
            reachable = pairs.map(extend).collect();
        }
        reachable.iter().map(|counts| squares(counts)).min().unwrap()
    }

    fn squares(counts: &[usize]) -> usize {
        counts.iter().map(|count| count * count).sum()
    }

    #[test]
    fn balance_without_racks_is_even_with_fewest_moves() {
        for seed in 0..SEEDS {
            let (brokers, partitions) = random_cluster(seed, false, 40);
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            let mut before = replica_counts(&brokers, &current(&partitions));
            let after = replica_counts(&brokers, &targets);
            assert!(after.iter().max().unwrap() - after.iter().min().unwrap() <= 1, "seed {seed}: {after:?}");
            // The fullest brokers keep the remainder.
            before.sort_unstable_by(|a, b| b.cmp(a));
            let total: usize = before.iter().sum();
            let quota = |rank: usize| total / before.len() + usize::from(rank < total % before.len());
            let surplus: usize = before.iter().enumerate().map(|(rank, count)| count.saturating_sub(quota(rank))).sum();
            assert_eq!(moves(&partitions, &targets), surplus, "seed {seed}");
        }
    }

    #[test]
    fn balance_keeps_factors_spreads_racks_and_is_idempotent() {
        for seed in 0..SEEDS {
            let (brokers, mut partitions) = random_cluster(seed, true, 40);
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            let racks = rack_count(&brokers, &[0, 1, 2, 3, 4, 5, 6]);
            for (partition, target) in partitions.iter_mut().zip(&targets) {
                assert_eq!(target.len(), partition.replicas.len(), "seed {seed}");
                assert_eq!(target.iter().collect::<BTreeSet<_>>().len(), target.len(), "seed {seed}");
                assert_eq!(rack_count(&brokers, target), racks.min(target.len()), "seed {seed}");
                partition.replicas.clone_from(target);
            }
            assert_eq!(plan(&brokers, &partitions, Goal::Balance).unwrap(), targets, "seed {seed}");
        }
    }

    #[test]
    fn balance_is_as_even_as_exhaustive_search() {
        for seed in 0..SEEDS / 4 {
            let (brokers, partitions) = random_cluster(seed, true, 5);
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            let alternatives = |target: &Vec<i32>| {
                let subset = |bits: u32| (0..7).filter(|id| bits & (1 << id) != 0).collect::<Vec<i32>>();
                let is_valid = |other: &Vec<i32>| {
                    other.len() == target.len() && rack_count(&brokers, other) == rack_count(&brokers, target)
                };
                (0..1 << brokers.len()).map(subset).filter(is_valid).collect()
            };
            let placements: Vec<_> = targets.iter().map(alternatives).collect();
            assert_eq!(squares(&replica_counts(&brokers, &targets)), most_even(&placements, 7), "seed {seed}");
            let leaders: Vec<_> = targets.iter().map(|target| target.iter().map(|id| vec![*id]).collect()).collect();
            assert_eq!(squares(&leader_counts(&brokers, &targets)), most_even(&leaders, 7), "seed {seed}");
        }
    }

    #[test]
    fn drain_moves_only_the_drained_replicas() {
        for seed in 0..SEEDS {
            let (mut brokers, partitions) = random_cluster(seed, seed % 2 == 0, 40);
            brokers.remove(0);
            let is_stuck = |partition: &Partition| partition.replicas.len() > brokers.len();
            let targets = match plan(&brokers, &partitions, Goal::Drain(0)) {
                Ok(targets) => targets,
                Err(TooFewBrokers(index)) => {
                    assert!(is_stuck(&partitions[index]), "seed {seed}");
                    continue;
                }
            };
            for (partition, target) in partitions.iter().zip(&targets) {
                let kept: Vec<i32> = partition.replicas.iter().copied().filter(|id| *id != 0).collect();
                if kept == partition.replicas {
                    assert_eq!(*target, kept, "seed {seed}");
                    continue;
                }
                assert!(!target.contains(&0) && kept.iter().all(|id| target.contains(id)), "seed {seed}");
                assert_eq!(target.iter().collect::<BTreeSet<_>>().len(), kept.len() + 1, "seed {seed}");
                let best = brokers.iter().map(|broker| rack_count(&brokers, &[&kept[..], &[broker.id]].concat())).max();
                assert_eq!(Some(rack_count(&brokers, target)), best, "seed {seed}");
            }
        }
    }

    #[test]
    fn fenced_broker_keeps_replicas_but_gets_none() {
        let mut brokers = brokers(&[None; 3]);
        brokers[0].is_fenced = true;
        let partitions = [vec![9, 0], vec![9, 1]].map(|replicas| Partition { topic: 0, replicas, bytes: 0 });
        let targets = plan(&brokers, &partitions, Goal::Drain(9)).unwrap();
        assert!(targets[0].contains(&0) && targets[1].contains(&2), "{targets:?}");
        assert_eq!(plan(&brokers[..2], &partitions, Goal::Drain(9)), Err(TooFewBrokers(1)));
    }

    #[test]
    fn new_broker_gets_the_smallest_partitions_of_every_topic() {
        let partition = |(topic, bytes)| Partition { topic, replicas: vec![0], bytes };
        let partitions = [(0, 2), (0, 1), (1, 100), (1, 200)].map(partition);
        assert_eq!(plan(&brokers(&[None; 2]), &partitions, Goal::Balance).unwrap(), [[0], [1], [1], [0]]);
    }
}
