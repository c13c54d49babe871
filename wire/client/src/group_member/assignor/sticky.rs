//! The cooperative sticky assignor (KIP-429).
//!
//! Invariants:
//! - The result is balanced: no partition could move to a subscriber that has at least two fewer than its owner.
//! - A partition that another member still owns stays unassigned until the next rebalance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Member, PartitionCounts};
use crate::group_member::subscription::Partitions;

type TopicPartition = (Arc<str>, i32);

/// A class of members with identical subscriptions, as `(partition count, rank)`.
type ByLoad = BTreeSet<(usize, usize)>;

/// Partition counts per member, indexed by rank. Members with identical subscriptions form a class, so that finding the
/// least loaded subscriber of a topic does not visit every member.
struct Balance {
    loads: Vec<usize>,
    class_of: Vec<usize>,
    classes: Vec<ByLoad>,
    /// The classes subscribed to each topic.
    classes_of: BTreeMap<Arc<str>, Vec<usize>>,
}

impl Balance {
    fn new(subscriptions: &[BTreeSet<&Arc<str>>]) -> Self {
        let mut numbers: BTreeMap<&BTreeSet<&Arc<str>>, usize> = BTreeMap::new();
        let mut balance = Self {
            loads: vec![0; subscriptions.len()],
            class_of: Vec::new(),
            classes: Vec::new(),
            classes_of: BTreeMap::new(),
        };
        for (rank, topics) in subscriptions.iter().enumerate() {
            let class = *numbers.entry(topics).or_insert_with(|| {
                for topic in topics {
                    balance.classes_of.entry((*topic).clone()).or_default().push(balance.classes.len());
                }
                balance.classes.push(ByLoad::new());
                balance.classes.len() - 1
            });
            balance.class_of.push(class);
            balance.classes[class].insert((0, rank));
        }
        balance
    }

    /// Returns the subscriber of `topic` with the fewest partitions.
    fn least_loaded(&self, topic: &Arc<str>) -> Option<usize> {
        let classes = self.classes_of.get(topic)?;
        classes.iter().filter_map(|class| self.classes[*class].first()).min().map(|(_, rank)| *rank)
    }

    fn set(&mut self, rank: usize, load: usize) {
        let class = &mut self.classes[self.class_of[rank]];
        assert!(class.remove(&(self.loads[rank], rank)), "class and load are in sync");
        class.insert((load, rank));
        self.loads[rank] = load;
    }

    fn add(&mut self, rank: usize) {
        self.set(rank, self.loads[rank] + 1);
    }

    fn remove(&mut self, rank: usize) {
        self.set(rank, self.loads[rank] - 1);
    }
}

/// Computes this generation's assignment. `order` ranks the members to break ties.
pub(super) fn assign(members: &[Member], order: &[usize], counts: &PartitionCounts) -> Vec<Partitions> {
    let ranked: Vec<&Member> = order.iter().map(|index| &members[*index]).collect();
    let exists = |topic: &&Arc<str>| counts.contains_key(*topic);
    let subscriptions: Vec<BTreeSet<&Arc<str>>> =
        ranked.iter().map(|member| member.subscription.topics.iter().filter(exists).collect()).collect();
    let owners = balanced(&ranked, &subscriptions, counts);

    let mut held_by: BTreeMap<&TopicPartition, Vec<usize>> = BTreeMap::new();
    for (rank, member) in ranked.iter().enumerate() {
        for key in &member.subscription.owned {
            held_by.entry(key).or_default().push(rank);
        }
    }

    // A partition that moves is withheld until its holder has revoked it.
    let mut assigned = vec![Partitions::new(); members.len()];
    for (key, rank) in owners {
        if held_by.get(&key).is_none_or(|holders| holders.contains(&rank)) {
            assigned[order[rank]].insert(key);
        }
    }
    assigned
}

/// Computes the target owner of every partition.
fn balanced(
    ranked: &[&Member],
    subscriptions: &[BTreeSet<&Arc<str>>],
    counts: &PartitionCounts,
) -> BTreeMap<TopicPartition, usize> {
    let mut balance = Balance::new(subscriptions);
    let mut owners = holders(ranked, subscriptions, counts);
    for rank in owners.values() {
        balance.add(*rank);
    }

    // Assign the most constrained topics first.
    let mut topics: Vec<(&Arc<str>, i32)> = counts.iter().map(|(topic, count)| (topic, *count)).collect();
    let eligible = |topic: &Arc<str>| subscriptions.iter().filter(|topics| topics.contains(topic)).count();
    topics.sort_by_cached_key(|(topic, _)| eligible(topic));
    for (topic, count) in topics {
        for partition in 0..count {
            let key = (topic.clone(), partition);
            if !owners.contains_key(&key)
                && let Some(rank) = balance.least_loaded(topic)
            {
                balance.add(rank);
                owners.insert(key, rank);
            }
        }
    }

    // Terminates, since every move reduces the sum of squared loads.
    loop {
        let mut has_moved = false;
        for ((topic, _), owner) in owners.iter_mut().rev() {
            let least_loaded = balance.least_loaded(topic).expect("an owned partition has a subscriber");
            if balance.loads[*owner] >= balance.loads[least_loaded] + 2 {
                balance.remove(*owner);
                balance.add(least_loaded);
                *owner = least_loaded;
                has_moved = true;
            }
        }
        if !has_moved {
            return owners;
        }
    }
}

/// A member's claim to own a partition.
#[derive(Clone, Copy)]
struct Claim {
    generation: Option<i32>,
    /// `None` if several members claim the partition in this generation.
    rank: Option<usize>,
}

/// Returns the valid current owners. Conflicting claims go to the highest generation; a tie leaves the partition
/// unowned.
fn holders(
    ranked: &[&Member],
    subscriptions: &[BTreeSet<&Arc<str>>],
    counts: &PartitionCounts,
) -> BTreeMap<TopicPartition, usize> {
    let mut claims: BTreeMap<TopicPartition, Claim> = BTreeMap::new();
    for (rank, member) in ranked.iter().enumerate() {
        let own = Claim { generation: member.subscription.generation, rank: Some(rank) };
        for key in &member.subscription.owned {
            let (topic, partition) = key;
            if !subscriptions[rank].contains(topic) || *partition >= counts[topic] {
                continue;
            }

            let best = claims.entry(key.clone()).or_insert(own);
            if own.generation > best.generation {
                *best = own;
            } else if own.generation == best.generation && best.rank != own.rank {
                best.rank = None;
            }
        }
    }
    claims.into_iter().filter_map(|(key, claim)| Some((key, claim.rank?))).collect()
}
