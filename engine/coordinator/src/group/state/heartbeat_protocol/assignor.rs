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
use super::partitions::{TopicPartition, sorted};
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

/// The members that have the same subscription, and its topics. Both are positions in a [`Problem`].
#[derive(Debug)]
struct SubscriptionClass {
    topics: Vec<usize>,
    members: Vec<usize>,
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
    /// The position in `pools` of each topic, or `usize::MAX` if it has no subscribers.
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
        if topics.iter().map(|(.., count)| count).sum::<usize>() > assigned + gx.room_in_units() {
            return None;
        }

        topics.sort_unstable();
        let positions: BTreeMap<&str, usize> =
            topics.iter().enumerate().map(|(at, (_, name, _))| (*name, at)).collect();

        // Equal subscriptions share one value, so its address identifies the class.
        let mut class_of = BTreeMap::new();
        let mut classes = Vec::new();
        for (at, member) in members.iter().enumerate() {
            let class = *class_of.entry(Arc::as_ptr(member.subscription)).or_insert(classes.len());
            if class == classes.len() {
                let names = subscriptions.topics_of(member.subscription);
                let topics = names.filter_map(|name| positions.get(&**name).copied()).collect();
                classes.push(SubscriptionClass { topics, members: Vec::new() });
            }
            classes[class].members.push(at);
        }
        let problem = Self::new(members, topics.iter().map(|(id, _, count)| (*id, *count)), &classes);

        let class_topics: usize = classes.iter().map(|class| class.topics.len()).sum();
        let pool_members: usize = problem.pools.iter().map(|pool| pool.members.len()).sum();
        *gx.budget = gx.budget.saturating_sub(problem.slots() + problem.members.len() + class_topics + pool_members);
        Some(problem)
    }

    /// `counts` has the id and partition count of each topic, in id order.
    fn new(
        members: Vec<Assignee<'a>>,
        counts: impl Iterator<Item = (TopicId, usize)>,
        classes: &[SubscriptionClass],
    ) -> Self {
        let mut topics = Vec::new();
        let mut start = 0;
        for (id, count) in counts {
            topics.push((id, start..start + count));
            start += count;
        }

        // Topics with the same classes have the same subscribers, so they form a pool.
        let mut classes_of_topic = vec![Vec::new(); topics.len()];
        for (at, class) in classes.iter().enumerate() {
            for topic in &class.topics {
                classes_of_topic[*topic].push(at);
            }
        }
        let mut by_classes: BTreeMap<Vec<usize>, Vec<usize>> = BTreeMap::new();
        for (topic, mut subscribed) in classes_of_topic.into_iter().enumerate().filter(|(_, it)| !it.is_empty()) {
            // A subscription can have a topic both by name and by regular expression.
            subscribed.dedup();
            by_classes.entry(subscribed).or_default().push(topic);
        }

        let pool = |(subscribed, topics): (Vec<usize>, Vec<usize>)| Pool {
            topics,
            members: sorted(subscribed.iter().flat_map(|class| &classes[*class].members).copied()),
        };
        let mut pools: Vec<_> = by_classes.into_iter().map(pool).collect();
        pools.sort_by_key(|pool| pool.members.len());

        let mut pool_of_topic = vec![usize::MAX; topics.len()];
        for (at, pool) in pools.iter().enumerate() {
            for topic in &pool.topics {
                pool_of_topic[*topic] = at;
            }
        }
        Self { members, topics, pools, pool_of_topic }
    }

    /// Returns the number of partitions.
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
            let pool = self.pool_of_topic[topic];
            let Range { start, end } = self.topics[topic].1;
            if self.pools.get(pool)?.members.binary_search(&member).is_err() {
                return None;
            }

            let slots = partitions.iter().map(move |partition| start + partition.index.unsigned_abs() as usize);
            Some(slots.filter(move |slot| *slot < end).map(move |slot| (pool, slot)))
        };
        self.members[member].previous.chunk_by(|a, b| a.topic == b.topic).filter_map(of_topic).flatten()
    }

    fn partition(&self, slot: usize) -> TopicPartition {
        let (topic, slots) = &self.topics[self.topics.partition_point(|(_, slots)| slots.end <= slot)];
        TopicPartition { topic: *topic, index: (slot - slots.start) as i32 }
    }

    /// Converts the owner of each slot to the sorted partitions of each member.
    fn targets(&self, owners: &[Option<usize>]) -> Vec<Vec<TopicPartition>> {
        let mut targets = vec![Vec::new(); self.members.len()];
        for (topic, slots) in &self.topics {
            for (index, owner) in (0..).zip(&owners[slots.clone()]) {
                if let Some(member) = owner {
                    targets[*member].push(TopicPartition { topic: *topic, index });
                }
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
            members.sort_by_key(|member| {
                let instance_id = self.members[*member].instance_id;
                (instance_id.is_none(), instance_id)
            });

            for topic in &pool.topics {
                let slots = &self.topics[*topic].1;
                let quota = slots.len() / members.len();
                let extra = slots.len() % members.len();
                let mut start = slots.start;
                for (at, member) in members.iter().enumerate() {
                    let end = start + quota + usize::from(at < extra);
                    owners[start..end].fill(Some(*member));
                    start = end;
                }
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
        let mut owners = vec![None; self.slots()];
        let mut loads = vec![0; self.members.len()];

        // Members keep their partitions. Of several members that had the same one, the first keeps it.
        for (member, load) in loads.iter_mut().enumerate() {
            for (_, slot) in self.retainable(member) {
                if *owners[slot].get_or_insert(member) == member {
                    *load += 1;
                }
            }
        }

        // The other partitions go to the least loaded subscribers, first those that the fewest members can take.
        for pool in &self.pools {
            let mut receivers = least_loaded(pool, &loads);
            for slot in self.slots_of(pool) {
                if owners[slot].is_none() {
                    let Reverse((load, member)) = &mut *receivers.peek_mut().expect("a pool has members");
                    *load += 1;
                    owners[slot] = Some(*member);
                    loads[*member] = *load;
                }
            }
        }

        // Moves in one pool can unbalance another one that has some of the same members.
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
            owners[slot] = Some(*receiver);
            loads[donor] = load - 1;
            loads[*receiver] = *lowest;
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
        for at in 0..self.pools.len() {
            for (member, slot) in self.share_pool(at, &owners, &mut sharers) {
                targets[member].push(self.partition(slot));
            }
        }

        for target in &mut targets {
            target.sort_unstable();
        }
        targets
    }

    /// Returns a slot for each subscriber of pool `at` that owns none. `sharers` counts those subscribers by slot.
    fn share_pool(&self, at: usize, owners: &[Option<usize>], sharers: &mut [usize]) -> Vec<(usize, usize)> {
        let pool = &self.pools[at];
        let slots: Vec<_> = self.slots_of(pool).collect();
        let holders = sorted(slots.iter().filter_map(|slot| owners[*slot]));
        let mut idle: Vec<_> = pool.members.iter().copied().filter(|it| holders.binary_search(it).is_err()).collect();

        // Each round adds at most one member to each partition, preferring a previous one.
        let mut shares = Vec::new();
        let mut round = 0;
        while !idle.is_empty() && !slots.is_empty() {
            let mut unplaced = Vec::new();
            for member in core::mem::take(&mut idle) {
                let previous = self.retainable(member).find(|(pool, slot)| *pool == at && sharers[*slot] == round);
                let Some((_, slot)) = previous else {
                    unplaced.push(member);
                    continue;
                };
                sharers[slot] += 1;
                shares.push((member, slot));
            }

            let mut rest = slots.iter().copied();
            for member in unplaced {
                let Some(slot) = rest.find(|slot| sharers[*slot] == round) else {
                    idle.push(member);
                    continue;
                };
                sharers[slot] += 1;
                shares.push((member, slot));
            }
            round += 1;
        }
        shares
    }
}

/// Returns a min-heap of the load and position of a pool's members.
fn least_loaded(pool: &Pool, loads: &[usize]) -> BinaryHeap<Reverse<(usize, usize)>> {
    pool.members.iter().map(|member| Reverse((loads[*member], *member))).collect()
}

#[cfg(test)]
mod tests;
