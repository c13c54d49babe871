//! The server-side assignors of partitions: `uniform` and `range` (KIP-848), and `simple` (KIP-932).
//!
//! They work on arrays indexed by member and by partition. If all members have the same subscription, the cost is
//! O(partitions * log(members)).

use alloc::collections::{BTreeMap, BinaryHeap};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;

use corelog_metadata::TopicImage;
use corelog_wire::ids::TopicId;

use super::GroupContext;
use super::partitions::TopicPartition;
use super::subscriptions::{Subscription, Subscriptions};

/// Passes over the pools that the uniform assignor makes at most. One suffices if there is a single pool.
const BALANCING_ROUNDS_MAX: usize = 10;

/// A member as the assignors see it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Assignee<'a> {
    /// The value shared through [`Subscriptions::add`].
    pub(crate) subscription: &'a Arc<Subscription>,
    pub(crate) instance_id: Option<&'a str>,
    /// The previous target, sorted.
    pub(crate) previous: &'a [TopicPartition],
}

/// The topics that have the same subscribers.
#[derive(Debug)]
struct Pool {
    topics: Vec<usize>,
    /// Sorted and not empty.
    members: Vec<usize>,
}

/// An assignment problem. Members and topics are identified by position, and partitions by *slot*: their position
/// among all partitions in topic id order.
#[derive(Debug)]
pub(crate) struct Problem<'a> {
    members: Vec<Assignee<'a>>,
    /// The id and slots of each topic.
    topics: Vec<(TopicId, Range<usize>)>,
    /// Those with the fewest members first.
    pools: Vec<Pool>,
    pool_of_topic: Vec<usize>,
}

impl<'a> Problem<'a> {
    /// Builds the problem for the existing topics and charges its size to the budget. `partitions` returns the number
    /// of a topic's assignable partitions. Returns `None` if there are more than `assigned` but no memory for them.
    pub(crate) fn of_group(
        gx: &mut GroupContext<'_>,
        subscriptions: &Subscriptions,
        members: Vec<Assignee<'a>>,
        assigned: usize,
        partitions: impl Fn(&TopicImage) -> usize,
    ) -> Option<Self> {
        let image = gx.cx.metadata.image();
        let existing = subscriptions.topic_names().filter_map(|name| image.topic_by_name(name));
        let mut topics: Vec<_> = existing.map(|topic| (topic.id(), topic.name(), partitions(topic))).collect();
        *gx.budget = gx.budget.saturating_sub(topics.len());
        if !gx.may_grow && topics.iter().map(|(.., count)| count).sum::<usize>() > assigned {
            return None;
        }
        topics.sort_unstable();
        let positions: BTreeMap<&str, usize> =
            topics.iter().enumerate().map(|(at, (_, name, _))| (*name, at)).collect();
        // Members with the same subscription form a class.
        let (mut class_of, mut classes) = (BTreeMap::new(), Vec::<(Vec<usize>, Vec<usize>)>::new());
        for (at, member) in members.iter().enumerate() {
            let class = *class_of.entry(Arc::as_ptr(member.subscription)).or_insert(classes.len());
            if class == classes.len() {
                let names = subscriptions.topics_of(member.subscription);
                classes.push((names.filter_map(|name| positions.get(&**name).copied()).collect(), Vec::new()));
            }
            classes[class].1.push(at);
        }
        let problem = Self::new(members, topics.iter().map(|(id, _, count)| (*id, *count)), &classes);
        let pairs =
            classes.iter().map(|(topics, _)| topics.len()).chain(problem.pools.iter().map(|it| it.members.len()));
        *gx.budget = gx.budget.saturating_sub(problem.slots() + problem.members.len() + pairs.sum::<usize>());
        Some(problem)
    }

    /// `topics` has ids and partition counts in id order. Each class has the topics and members of a subscription.
    fn new(
        members: Vec<Assignee<'a>>,
        topics: impl Iterator<Item = (TopicId, usize)>,
        classes: &[(Vec<usize>, Vec<usize>)],
    ) -> Self {
        let slots = |end: &mut usize, (id, count)| Some((id, core::mem::replace(end, *end + count)..*end));
        let topics: Vec<_> = topics.scan(0, slots).collect();
        let mut classes_of_topic = vec![Vec::new(); topics.len()];
        for (class, (topics, _)) in classes.iter().enumerate() {
            topics.iter().for_each(|topic| classes_of_topic[*topic].push(class));
        }
        let mut by_classes: BTreeMap<Vec<usize>, Vec<usize>> = BTreeMap::new();
        for (topic, mut subscribed) in classes_of_topic.into_iter().enumerate().filter(|(_, it)| !it.is_empty()) {
            subscribed.dedup();
            by_classes.entry(subscribed).or_default().push(topic);
        }
        let pool = |(subscribed, topics): (Vec<usize>, Vec<usize>)| Pool {
            topics,
            members: super::partitions::sorted(subscribed.iter().flat_map(|class| &classes[*class].1).copied()),
        };
        let mut pools: Vec<_> = by_classes.into_iter().map(pool).collect();
        pools.sort_by_key(|pool| pool.members.len());
        let mut pool_of_topic = vec![usize::MAX; topics.len()];
        for (at, pool) in pools.iter().enumerate() {
            pool.topics.iter().for_each(|topic| pool_of_topic[*topic] = at);
        }
        Self { members, topics, pools, pool_of_topic }
    }

    fn slots(&self) -> usize {
        self.topics.last().map_or(0, |(_, slots)| slots.end)
    }

    fn slots_of<'s>(&'s self, pool: &'s Pool) -> impl Iterator<Item = usize> + 's {
        pool.topics.iter().flat_map(|topic| self.topics[*topic].1.clone())
    }

    /// Iterates over the pool and slot of a member's previous partitions that it may keep.
    fn retainable(&self, member: usize) -> impl Iterator<Item = (usize, usize)> {
        let of_topic = move |partitions: &'a [TopicPartition]| {
            let topic = self.topics.binary_search_by_key(&partitions[0].topic, |(id, _)| *id).ok()?;
            let (pool, Range { start, end }) = (self.pool_of_topic[topic], self.topics[topic].1.clone());
            self.pools.get(pool)?.members.binary_search(&member).ok()?;
            let slots = partitions.iter().map(move |partition| start + partition.index.unsigned_abs() as usize);
            Some(slots.filter(move |slot| *slot < end).map(move |slot| (pool, slot)))
        };
        self.members[member].previous.chunk_by(|a, b| a.topic == b.topic).filter_map(of_topic).flatten()
    }

    fn partition(&self, slot: usize) -> TopicPartition {
        let (topic, slots) = &self.topics[self.topics.partition_point(|(_, slots)| slots.end <= slot)];
        TopicPartition { topic: *topic, index: (slot - slots.start) as i32 }
    }

    fn targets(&self, owners: &[Option<usize>]) -> Vec<Vec<TopicPartition>> {
        let mut targets = vec![Vec::new(); self.members.len()];
        for (topic, slots) in &self.topics {
            for (index, owner) in (0..).zip(&owners[slots.clone()]) {
                owner.iter().for_each(|member| targets[*member].push(TopicPartition { topic: *topic, index }));
            }
        }
        targets
    }

    /// Gives each subscriber a contiguous range of each topic. Static members come first, by instance id, so that
    /// their ranges survive restarts.
    pub(crate) fn range(&self) -> Vec<Vec<TopicPartition>> {
        let mut owners = vec![None; self.slots()];
        for pool in &self.pools {
            let mut members = pool.members.clone();
            members
                .sort_by_key(|member| (self.members[*member].instance_id.is_none(), self.members[*member].instance_id));
            for topic in &pool.topics {
                let owners = &mut owners[self.topics[*topic].1.clone()];
                let (quota, extra) = (owners.len() / members.len(), owners.len() % members.len());
                let ranges = members
                    .iter()
                    .enumerate()
                    .map(|(at, it)| core::iter::repeat_n(*it, quota + usize::from(at < extra)));
                owners.iter_mut().zip(ranges.flatten()).for_each(|(owner, member)| *owner = Some(member));
            }
        }
        self.targets(&owners)
    }

    /// Gives each partition to one subscriber, so that no other subscriber has two partitions fewer. Partitions move
    /// only to achieve that.
    pub(crate) fn uniform(&self) -> Vec<Vec<TopicPartition>> {
        self.targets(&self.uniform_owners())
    }

    fn uniform_owners(&self) -> Vec<Option<usize>> {
        let (mut owners, mut loads) = (vec![None; self.slots()], vec![0; self.members.len()]);
        for (member, load) in loads.iter_mut().enumerate() {
            for (_, slot) in self.retainable(member) {
                *load += usize::from(*owners[slot].get_or_insert(member) == member);
            }
        }
        for pool in &self.pools {
            let mut receivers = least_loaded(pool, &loads);
            for slot in self.slots_of(pool) {
                if owners[slot].is_none() {
                    let Reverse((load, member)) = &mut *receivers.peek_mut().expect("a pool has members");
                    *load += 1;
                    (owners[slot], loads[*member]) = (Some(*member), *load);
                }
            }
        }
        for _ in 0..BALANCING_ROUNDS_MAX {
            let moves: usize = self.pools.iter().map(|pool| self.balance(pool, &mut owners, &mut loads)).sum();
            if moves == 0 || self.pools.len() == 1 {
                break;
            }
        }
        owners
    }

    /// Moves partitions of a pool from its most to its least loaded members. Returns the number of moves.
    fn balance(&self, pool: &Pool, owners: &mut [Option<usize>], loads: &mut [usize]) -> usize {
        let mut receivers = least_loaded(pool, loads);
        let lowest = receivers.peek().map_or(0, |Reverse((load, _))| *load);
        let mut holdings: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for slot in self.slots_of(pool) {
            if let Some(owner) = owners[slot].filter(|owner| loads[*owner] > lowest + 1) {
                holdings.entry(owner).or_default().push(slot);
            }
        }
        // The maximum only falls and the minimum only rises, so a member's outdated entry in the other heap is unused.
        let mut donors: BinaryHeap<_> =
            holdings.into_iter().map(|(member, slots)| (loads[member], member, slots)).collect();
        let mut moves = 0;
        while let Some((load, donor, mut slots)) = donors.pop() {
            let Reverse((lowest, receiver)) = &mut *receivers.peek_mut().expect("a pool has members");
            if load <= *lowest + 1 {
                break;
            }
            let Some(slot) = slots.pop() else { continue };
            *lowest += 1;
            (owners[slot], loads[donor], loads[*receiver]) = (Some(*receiver), load - 1, *lowest);
            donors.push((load - 1, donor, slots));
            moves += 1;
        }
        moves
    }

    /// Like [`Self::uniform`], but a subscriber that would get nothing of a pool shares one of its partitions. The
    /// partitions of a pool differ by at most one in their number of members.
    pub(crate) fn simple(&self) -> Vec<Vec<TopicPartition>> {
        let owners = self.uniform_owners();
        let mut targets = self.targets(&owners);
        let mut sharers = vec![0; owners.len()];
        for (at, pool) in self.pools.iter().enumerate() {
            let holders = super::partitions::sorted(self.slots_of(pool).filter_map(|slot| owners[slot]));
            let mut idle: Vec<_> =
                pool.members.iter().copied().filter(|it| holders.binary_search(it).is_err()).collect();
            let slots: Vec<_> = self.slots_of(pool).collect();
            // Each round adds at most one member to each partition, preferring a previous one.
            for round in (0..).take_while(|_| !slots.is_empty()) {
                let mut share = |member: usize, slot: Option<usize>, sharers: &mut [usize]| {
                    slot.inspect(|slot| sharers[*slot] += 1)
                        .map(|slot| targets[member].push(self.partition(slot)))
                        .is_none()
                };
                idle.retain(|member| {
                    let previous = self.retainable(*member).find(|(pool, slot)| *pool == at && sharers[*slot] == round);
                    share(*member, previous.map(|(_, slot)| slot), &mut sharers)
                });
                let mut rest = slots.iter().copied();
                idle.retain(|member| share(*member, rest.find(|slot| sharers[*slot] == round), &mut sharers));
                if idle.is_empty() {
                    break;
                }
            }
        }
        targets.iter_mut().for_each(|target| target.sort_unstable());
        targets
    }
}

fn least_loaded(pool: &Pool, loads: &[usize]) -> BinaryHeap<Reverse<(usize, usize)>> {
    pool.members.iter().map(|member| Reverse((loads[*member], *member))).collect()
}

#[cfg(test)]
mod tests;
