//! Computes replica assignments for `corelog cluster balance`, `drain` and `replicate`, and for the controller's balancer.
//!
//! In order of priority, a plan:
//! 1. gives each partition its replication factor, and vacates the brokers that take no replicas;
//! 2. spreads each partition over as many racks as possible;
//! 3. evens out the replica counts of each topic, then those of all topics together, and then the bytes;
//! 4. evens out the preferred leaders of each topic, and then those of all topics together.
//!
//! Counts are evened out along shortest augmenting paths, which finds the most even distribution of a topic that the
//! racks allow.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// Differences in size between two brokers up to this many bytes, or up to a tenth of the mean, are left alone.
const BYTES_TOLERANCE: u64 = 64 << 20;

/// An exchange of replicas must shift at least one in this many of the bytes that it copies.
const COPIED_PER_SHIFTED_MAX: u64 = 10;

const NO_BROKER: i32 = -1;

/// A broker that may appear in the planned assignments.
#[derive(Clone, Debug)]
pub struct Broker {
    /// The broker id.
    pub id: i32,
    /// `broker.rack`.
    pub rack: Option<String>,
    /// A fenced broker keeps its replicas but gets no new ones.
    pub is_fenced: bool,
    /// A full broker gets no new replicas either, but may lose some.
    pub is_full: bool,
}

/// A partition's current assignment.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Equal for the partitions of one topic.
    pub topic: usize,
    /// Broker ids, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The number of replicas that it shall have.
    pub factor: usize,
    /// The size of its largest replica.
    pub bytes: u64,
    /// Whether its replicas and preferred leader must stay, except on brokers that are vacated.
    pub is_pinned: bool,
}

/// The replicas that a plan may move.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// Any replica.
    Balance,
    /// Any replica, but not for the sake of sizes, which keep changing. The plan evens out the counts by about this many
    /// transfers, and a later one continues.
    Counts(usize),
    /// Only in partitions of this broker, and only from brokers that must be vacated.
    Drain(i32),
    /// Likewise, in the partitions whose replication factor changes.
    Resize,
}

/// The partition at this index has more replicas than there are brokers to hold them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooFewBrokers(pub usize);

/// Returns the target replicas of each partition. Replicas on brokers missing from `brokers` are moved.
///
/// # Errors
/// A partition has more replicas than there are brokers to hold them.
pub fn plan(brokers: &[Broker], partitions: &[Partition], goal: Goal) -> Result<Vec<Vec<i32>>, TooFewBrokers> {
    let mut planner = Planner::new(brokers, partitions, goal);
    for index in 0..partitions.len() {
        if planner.is_selected(index) {
            planner.resize(index)?;
            planner.vacate(index)?;
            planner.spread_over_racks(index);
        }
    }

    // Each step lowers a sum of squares without raising those of the steps before it, so the loops end.
    loop {
        let has_leveled_counts = planner.level_counts(Resource::Replicas);
        let has_leveled_bytes = !matches!(goal, Goal::Counts(_)) && planner.level_bytes();
        if !has_leveled_counts && !has_leveled_bytes {
            break;
        }
    }
    planner.restore_order();
    while planner.level_counts(Resource::Leaders) {}
    Ok(planner.targets)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Replicas,
    Leaders,
}

/// The partitions whose counts are being evened out.
#[derive(Clone, Copy)]
enum Scope {
    Topic(usize),
    /// All, without making any topic less even.
    Cluster,
}

/// The partitions of which a broker has a replica, or is the preferred leader.
#[derive(Default)]
struct Holdings {
    by_topic: BTreeMap<usize, BTreeSet<usize>>,
    total: usize,
}

impl Holdings {
    fn insert(&mut self, topic: usize, index: usize) {
        if self.by_topic.entry(topic).or_default().insert(index) {
            self.total += 1;
        }
    }

    fn remove(&mut self, topic: usize, index: usize) {
        if self.by_topic.entry(topic).or_default().remove(&index) {
            self.total -= 1;
        }
    }

    fn count(&self, scope: Scope) -> usize {
        match scope {
            Scope::Topic(topic) => self.by_topic.get(&topic).map_or(0, BTreeSet::len),
            Scope::Cluster => self.total,
        }
    }
}

/// The planned load of a broker.
#[derive(Default)]
struct Load {
    replicas: Holdings,
    leaders: Holdings,
    bytes: u64,
}

struct Planner<'a> {
    partitions: &'a [Partition],
    goal: Goal,
    /// A number per broker id that is equal within a rack. A broker without a rack is a rack of its own.
    racks: BTreeMap<i32, usize>,
    /// The brokers that are not fenced.
    loads: BTreeMap<i32, Load>,
    full: BTreeSet<i32>,
    targets: Vec<Vec<i32>>,
    /// The transfers that evening out the counts may still make.
    transfers_left: usize,
}

impl<'a> Planner<'a> {
    fn new(brokers: &[Broker], partitions: &'a [Partition], goal: Goal) -> Self {
        let mut racks = BTreeMap::new();
        let mut loads = BTreeMap::new();
        for (index, broker) in brokers.iter().enumerate() {
            let first = brokers.iter().position(|other| other.rack.is_some() && other.rack == broker.rack);
            racks.insert(broker.id, first.unwrap_or(index));
            if !broker.is_fenced {
                loads.insert(broker.id, Load::default());
            }
        }

        let transfers_left = if let Goal::Counts(transfers) = goal { transfers } else { usize::MAX };
        let targets = vec![Vec::new(); partitions.len()];
        let full = brokers.iter().filter(|broker| broker.is_full).map(|broker| broker.id).collect();
        let mut planner = Self { partitions, goal, racks, loads, full, targets, transfers_left };
        for (index, partition) in partitions.iter().enumerate() {
            planner.assign(index, partition.replicas.clone());
        }
        planner
    }

    fn is_selected(&self, index: usize) -> bool {
        match self.goal {
            Goal::Balance | Goal::Counts(_) => true,
            Goal::Drain(broker) => self.partitions[index].replicas.contains(&broker),
            Goal::Resize => self.partitions[index].replicas.len() != self.partitions[index].factor,
        }
    }

    /// Returns whether the broker already has the partition's data.
    fn has_data(&self, index: usize, broker: i32) -> bool {
        self.partitions[index].replicas.contains(&broker)
    }

    fn is_movable(&self, index: usize, broker: i32) -> bool {
        let may_move_data = matches!(self.goal, Goal::Balance | Goal::Counts(_)) && !self.partitions[index].is_pinned;
        may_move_data || !self.has_data(index, broker)
    }

    /// Replaces a partition's target and updates the loads.
    fn assign(&mut self, index: usize, replicas: Vec<i32>) {
        let Partition { topic, bytes, .. } = self.partitions[index];
        for broker in &self.targets[index] {
            if let Some(load) = self.loads.get_mut(broker) {
                load.replicas.remove(topic, index);
                load.leaders.remove(topic, index);
                load.bytes -= bytes;
            }
        }

        for (position, broker) in replicas.iter().enumerate() {
            if let Some(load) = self.loads.get_mut(broker) {
                load.replicas.insert(topic, index);
                load.bytes += bytes;
                if position == 0 {
                    load.leaders.insert(topic, index);
                }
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

    /// Ranks a broker by its replicas of the partition's topic, and then by all its replicas.
    fn fullness(&self, index: usize, broker: i32) -> (usize, usize) {
        let scope = Scope::Topic(self.partitions[index].topic);
        self.loads.get(&broker).map_or((0, 0), |load| (load.replicas.count(scope), load.replicas.total))
    }

    /// Returns the best broker to replace `from`, or to add if that is [`NO_BROKER`].
    fn replacement(&self, index: usize, from: i32) -> Option<i32> {
        let candidates =
            self.loads.keys().copied().filter(|id| !self.targets[index].contains(id) && !self.full.contains(id));
        candidates.min_by_key(|id| (self.shares_rack(index, *id, from), self.fullness(index, *id)))
    }

    /// Adds or removes replicas. A removal prefers brokers that take no replicas, and spares the preferred leader.
    fn resize(&mut self, index: usize) -> Result<(), TooFewBrokers> {
        while self.targets[index].len() != self.partitions[index].factor {
            let mut replicas = self.targets[index].clone();
            if replicas.len() < self.partitions[index].factor {
                replicas.push(self.replacement(index, NO_BROKER).ok_or(TooFewBrokers(index))?);
            } else {
                let dispensability = |id: &i32| {
                    let is_unusable = !self.loads.contains_key(id);
                    (is_unusable, *id != replicas[0], self.shares_rack(index, *id, *id), self.fullness(index, *id))
                };
                let removed = replicas.iter().copied().max_by_key(dispensability);
                replicas.retain(|id| Some(*id) != removed);
            }
            self.assign(index, replicas);
        }
        Ok(())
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
            let Some(from) = redundant.max_by_key(|id| self.fullness(index, *id)) else { return };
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

            // A new replica takes the position of one that leaves.
            let mut ordered = Vec::new();
            for id in original {
                if target.contains(id) {
                    ordered.push(*id);
                } else if let Some(replacement) = added.next() {
                    ordered.push(*replacement);
                }
            }
            ordered.extend(added);
            self.assign(index, ordered);
        }
    }

    fn held(&self, resource: Resource, broker: i32) -> &Holdings {
        match resource {
            Resource::Replicas => &self.loads[&broker].replicas,
            Resource::Leaders => &self.loads[&broker].leaders,
        }
    }

    /// Returns whether a partition's replica or leadership may pass from the broker that has it to another.
    fn may_transfer(&self, resource: Resource, index: usize, from: i32, to: i32) -> bool {
        match resource {
            Resource::Replicas => {
                self.is_movable(index, from)
                    && !self.full.contains(&to)
                    && !self.targets[index].contains(&to)
                    && (!self.shares_rack(index, to, from) || self.shares_rack(index, from, from))
            }
            Resource::Leaders => {
                self.is_selected(index) && !self.partitions[index].is_pinned && self.targets[index].contains(&to)
            }
        }
    }

    /// Returns whether a transfer would leave a topic at least as even as it is.
    fn has_surplus(&self, resource: Resource, topic: usize, from: i32, to: i32) -> bool {
        self.held(resource, from).count(Scope::Topic(topic)) > self.held(resource, to).count(Scope::Topic(topic))
    }

    /// Returns the partitions of a scope that may be transferred.
    fn transferable(&self, resource: Resource, scope: Scope, from: i32, to: i32) -> impl Iterator<Item = usize> {
        let by_topic = &self.held(resource, from).by_topic;
        let topics = match scope {
            Scope::Topic(topic) => by_topic.range(topic..=topic),
            Scope::Cluster => by_topic.range(..),
        };
        topics
            .filter(move |(topic, _)| matches!(scope, Scope::Topic(_)) || self.has_surplus(resource, **topic, from, to))
            .flat_map(|(_, partitions)| partitions.iter().copied())
            .filter(move |index| self.may_transfer(resource, *index, from, to))
    }

    /// Ranks transfers, lowest first: fewest additional changes, least data.
    fn cost(&self, resource: Resource, index: usize, from: i32, to: i32) -> (i8, u64) {
        let partition = &self.partitions[index];
        match resource {
            Resource::Replicas => {
                (i8::from(self.has_data(index, from)) - i8::from(self.has_data(index, to)), partition.bytes)
            }
            Resource::Leaders => (i8::from(self.targets[index] == partition.replicas), 0),
        }
    }

    /// Evens out each topic and then the totals. Returns whether anything has changed.
    fn level_counts(&mut self, resource: Resource) -> bool {
        let topics: BTreeSet<usize> = self.partitions.iter().map(|partition| partition.topic).collect();
        let mut has_changed = false;
        for scope in topics.into_iter().map(Scope::Topic).chain([Scope::Cluster]) {
            has_changed |= self.level(resource, scope);
        }
        has_changed
    }

    /// Transfers from the most loaded brokers until no broker can reach one that holds at least two fewer. Returns
    /// whether it has transferred anything.
    fn level(&mut self, resource: Resource, scope: Scope) -> bool {
        let mut sources: BTreeSet<i32> = self.loads.keys().copied().collect();
        let mut has_changed = false;
        while self.transfers_left > 0
            && let Some(source) = sources.iter().copied().max_by_key(|id| self.rank(resource, scope, *id))
        {
            let Some(path) = self.shortest_path(resource, scope, source) else {
                sources.remove(&source);
                continue;
            };

            // Choose all steps before applying any: they are valid together because the path has no shortcut.
            let mut partitions = Vec::new();
            for pair in path.windows(2) {
                let from = pair[0];
                let to = pair[1];
                let candidates = self.transferable(resource, scope, from, to);
                let best = candidates.min_by_key(|index| self.cost(resource, *index, from, to));
                partitions.push(best.expect("each step of a path has a transferable partition"));
            }
            for (index, pair) in partitions.into_iter().zip(path.windows(2)) {
                self.transfer(index, pair[0], pair[1]);
                self.transfers_left = self.transfers_left.saturating_sub(1);
            }
            has_changed = true;
        }
        has_changed
    }

    /// Orders brokers by their load. The total breaks ties within a topic, which saves transfers later.
    fn rank(&self, resource: Resource, scope: Scope, broker: i32) -> (usize, usize) {
        let held = self.held(resource, broker);
        (held.count(scope), held.total)
    }

    /// Finds the shortest chain of transfers to the least loaded reachable broker, if that evens out the load.
    fn shortest_path(&self, resource: Resource, scope: Scope, source: i32) -> Option<Vec<i32>> {
        let count = |id: &i32| self.held(resource, *id).count(scope);
        let mut brokers: Vec<i32> = self.loads.keys().copied().collect();
        brokers.sort_by_key(|id| self.rank(resource, scope, *id));

        // A transfer between brokers that differ by one would only exchange their loads.
        let lowest = count(brokers.first()?);
        if lowest + 2 > count(&source) {
            return None;
        }

        // Breadth-first search, which ends early at a broker with the lowest load.
        let mut previous = BTreeMap::new();
        let mut queue = VecDeque::from([source]);
        let mut best = source;
        'search: while let Some(from) = queue.pop_front() {
            for to in brokers.iter().copied().filter(|to| *to != source) {
                if !previous.contains_key(&to) && self.transferable(resource, scope, from, to).next().is_some() {
                    previous.insert(to, from);
                    queue.push_back(to);
                    best = core::cmp::min_by_key(best, to, count);
                    if count(&best) == lowest {
                        break 'search;
                    }
                }
            }
        }

        let mut path: Vec<i32> = core::iter::successors(Some(best), |id| previous.get(id).copied()).collect();
        path.reverse();
        (count(&best) + 2 <= count(&source)).then_some(path)
    }

    /// Exchanges large replicas of full brokers for small ones of emptier brokers. Returns whether it has found any.
    fn level_bytes(&mut self) -> bool {
        let total: u64 = self.loads.values().map(|load| load.bytes).sum();
        let tolerance = BYTES_TOLERANCE.max(total / self.loads.len().max(1) as u64 / 10);
        let brokers = || self.loads.keys().copied();
        let mut pairs: BTreeSet<(i32, i32)> = brokers().flat_map(|from| brokers().map(move |to| (from, to))).collect();

        let mut has_changed = false;
        loop {
            let gap = |(from, to): &(i32, i32)| self.loads[from].bytes.saturating_sub(self.loads[to].bytes);
            let Some((from, to)) = pairs.iter().copied().filter(|pair| gap(pair) > tolerance).max_by_key(gap) else {
                return has_changed;
            };
            let Some((large, small)) = self.best_exchange(from, to) else {
                pairs.remove(&(from, to));
                continue;
            };

            self.transfer(large, from, to);
            if let Some(small) = small {
                self.transfer(small, to, from);
            }
            has_changed = true;
        }
    }

    /// Returns the replica to move to the emptier broker, and the one to move back if the counts require it, that best
    /// close the gap in bytes. No count becomes less even.
    fn best_exchange(&self, from: i32, to: i32) -> Option<(usize, Option<usize>)> {
        let gap = self.loads[&from].bytes - self.loads[&to].bytes;
        let movable = |from: i32, to: i32| {
            let all = self.loads[&from].replicas.by_topic.values().flatten().copied();
            all.filter(move |index| self.may_transfer(Resource::Replicas, *index, from, to))
        };

        // The replicas that may move back, by size: for one of the same topic, or for one of any topic with a surplus.
        let mut for_topic: BTreeMap<usize, BTreeMap<u64, Option<usize>>> = BTreeMap::new();
        let mut for_surplus = BTreeMap::new();
        for index in movable(to, from) {
            let Partition { topic, bytes, .. } = self.partitions[index];
            for_topic.entry(topic).or_default().insert(bytes, Some(index));
            if self.has_surplus(Resource::Replicas, topic, to, from) {
                for_surplus.insert(bytes, Some(index));
            }
        }
        if self.loads[&from].replicas.total > self.loads[&to].replicas.total {
            for_surplus.insert(0, None);
        }

        let mut best = None;
        let mut best_gain = 0;
        for large in movable(from, to) {
            let Partition { topic, bytes, .. } = self.partitions[large];
            let ideal = bytes.saturating_sub(gap / 2);
            let has_surplus = self.has_surplus(Resource::Replicas, topic, from, to);
            for partners in for_topic.get(&topic).into_iter().chain(has_surplus.then_some(&for_surplus)) {
                let nearest = partners.range(..ideal).next_back().into_iter().chain(partners.range(ideal..).next());
                for (small_bytes, small) in nearest {
                    // Shifting more than half of the gap opens it in the other direction.
                    let shifted = bytes.saturating_sub(*small_bytes);
                    let gain = shifted.min(gap.saturating_sub(shifted));
                    if gain > best_gain && gain >= (bytes + small_bytes) / COPIED_PER_SHIFTED_MAX {
                        best_gain = gain;
                        best = Some((large, *small));
                    }
                }
            }
        }
        best
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use fastrand::Rng;

    use super::*;

    const SEEDS: u64 = 1_000;

    fn brokers(racks: &[Option<u8>]) -> Vec<Broker> {
        let broker = |(id, rack): (i32, &Option<u8>)| Broker {
            id,
            rack: rack.map(|r| r.to_string()),
            is_fenced: false,
            is_full: false,
        };
        (0..).zip(racks).map(broker).collect()
    }

    fn partition(topic: usize, replicas: Vec<i32>, bytes: u64) -> Partition {
        Partition { topic, factor: replicas.len(), replicas, bytes, is_pinned: false }
    }

    /// Returns the targets of each topic.
    fn by_topic(partitions: &[Partition], targets: &[Vec<i32>]) -> [Vec<Vec<i32>>; 3] {
        let of_topic = |topic| partitions.iter().zip(targets).filter(move |(partition, _)| partition.topic == topic);
        [0, 1, 2].map(|topic| of_topic(topic).map(|(_, target)| target.clone()).collect())
    }

    fn spread(counts: &[usize]) -> usize {
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    /// Generates up to 7 brokers and partitions that are placed at random on some of them.
    fn random_cluster(seed: u64, has_racks: bool, partitions_max: usize) -> (Vec<Broker>, Vec<Partition>) {
        let mut rng = Rng::with_seed(seed);
        let racks: Vec<_> = (0..rng.usize(1..=7)).map(|_| has_racks.then(|| rng.u8(0..3))).collect();
        // Sizes matter in every other cluster.
        let size_shift = if rng.bool() { 30 } else { 0 };
        let mut used: Vec<i32> = (0..rng.usize(1..=racks.len()) as i32).collect();
        let partitions = (0..rng.usize(0..=partitions_max)).map(|_| {
            rng.shuffle(&mut used);
            let replicas = used[..rng.usize(1..=used.len().min(4))].to_vec();
            partition(rng.usize(0..3), replicas, rng.u64(0..1000) << size_shift)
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
    fn balance_without_racks_is_even_in_each_topic_and_in_total() {
        for seed in 0..SEEDS {
            let (brokers, partitions) = random_cluster(seed, false, 40);
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            for targets in by_topic(&partitions, &targets).iter().chain([&targets]) {
                assert!(spread(&replica_counts(&brokers, targets)) <= 1, "seed {seed}: {targets:?}");
            }
        }
    }

    #[test]
    fn leaders_of_fully_replicated_topics_are_even_in_each_topic_and_in_total() {
        for seed in 0..SEEDS {
            let (brokers, mut partitions) = random_cluster(seed, false, 40);
            for it in &mut partitions {
                *it = partition(it.topic, (0..brokers.len() as i32).collect(), it.bytes);
            }
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            for targets in by_topic(&partitions, &targets).iter().chain([&targets]) {
                assert!(spread(&leader_counts(&brokers, targets)) <= 1, "seed {seed}: {targets:?}");
            }
        }
    }

    #[test]
    fn large_replicas_are_spread_although_the_counts_are_even() {
        let gib = |topic, broker, size: u64| partition(topic, vec![broker], size << 30);
        for topics in [[0, 0, 0, 0], [0, 1, 2, 3]] {
            let partitions =
                [gib(topics[0], 0, 100), gib(topics[1], 0, 90), gib(topics[2], 1, 1), gib(topics[3], 1, 2)];
            let targets = plan(&brokers(&[None; 2]), &partitions, Goal::Balance).unwrap();
            assert!(targets[0] != targets[1] && targets[2] != targets[3], "{targets:?}");
        }

        // Copying 190 GiB would close a gap of 20.
        let partitions = [gib(0, 0, 100), gib(0, 0, 100), gib(0, 1, 90), gib(0, 1, 90)];
        assert_eq!(plan(&brokers(&[None; 2]), &partitions, Goal::Balance).unwrap(), current(&partitions));
    }

    #[test]
    fn resize_changes_only_its_topic_and_copies_only_new_replicas() {
        for seed in 0..SEEDS {
            let (brokers, mut partitions) = random_cluster(seed, seed % 2 == 0, 40);
            let factor = 1 + seed as usize % 5;
            partitions.iter_mut().filter(|it| it.topic == 0).for_each(|it| it.factor = factor);
            let Ok(targets) = plan(&brokers, &partitions, Goal::Resize) else {
                assert!(factor > brokers.len(), "seed {seed}");
                continue;
            };
            for (partition, target) in partitions.iter().zip(&targets) {
                assert_eq!(target.iter().collect::<BTreeSet<_>>().len(), partition.factor, "seed {seed}");
                assert!(partition.factor != partition.replicas.len() || *target == partition.replicas, "seed {seed}");
            }
            let added: usize = partitions.iter().map(|it| it.factor.saturating_sub(it.replicas.len())).sum();
            assert_eq!(moves(&partitions, &targets), added, "seed {seed}");
        }
    }

    #[test]
    fn balance_of_a_small_topic_without_racks_needs_the_fewest_moves() {
        for seed in 0..SEEDS {
            let (brokers, partitions) = random_cluster(seed, false, 40);
            let partitions: Vec<_> =
                partitions.into_iter().map(|it| partition(0, it.replicas, it.bytes % 999)).collect();
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            let mut before = replica_counts(&brokers, &current(&partitions));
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
    fn each_topic_is_as_even_as_exhaustive_search() {
        for seed in 0..SEEDS / 4 {
            let (brokers, partitions) = random_cluster(seed, true, 9);
            let targets = plan(&brokers, &partitions, Goal::Balance).unwrap();
            let alternatives = |target: &Vec<i32>| {
                let subset = |bits: u32| (0..7).filter(|id| bits & (1 << id) != 0).collect::<Vec<i32>>();
                let is_valid = |other: &Vec<i32>| {
                    other.len() == target.len() && rack_count(&brokers, other) == rack_count(&brokers, target)
                };
                (0..1 << brokers.len()).map(subset).filter(is_valid).collect()
            };
            for targets in by_topic(&partitions, &targets) {
                let placements: Vec<_> = targets.iter().map(alternatives).collect();
                assert_eq!(squares(&replica_counts(&brokers, &targets)), most_even(&placements, 7), "seed {seed}");
                let leaders: Vec<_> =
                    targets.iter().map(|target| target.iter().map(|id| vec![*id]).collect()).collect();
                assert_eq!(squares(&leader_counts(&brokers, &targets)), most_even(&leaders, 7), "seed {seed}");
            }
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
        let partitions = [vec![9, 0], vec![9, 1]].map(|replicas| partition(0, replicas, 0));
        let targets = plan(&brokers, &partitions, Goal::Drain(9)).unwrap();
        assert!(targets[0].contains(&0) && targets[1].contains(&2), "{targets:?}");
        assert_eq!(plan(&brokers[..2], &partitions, Goal::Drain(9)), Err(TooFewBrokers(1)));
    }

    #[test]
    fn new_broker_gets_the_smallest_partitions_of_every_topic() {
        let partitions = [(0, 2), (0, 1), (1, 100), (1, 200)].map(|(topic, bytes)| partition(topic, vec![0], bytes));
        assert_eq!(plan(&brokers(&[None; 2]), &partitions, Goal::Balance).unwrap(), [[0], [1], [1], [0]]);
    }
}
