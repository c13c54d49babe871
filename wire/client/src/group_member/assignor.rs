//! Partition assignors, run by the group leader. Compatible with those of other Kafka clients.
//!
//! Assignment is deterministic. Every partition of a subscribed topic gets exactly one owner, except while
//! [`Assignor::CooperativeSticky`] is moving it.

mod sticky;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use super::subscription::{Partitions, Subscription};

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Assigns a contiguous range of each topic's partitions.
    Range,
    /// Distributes the partitions of all topics in rotation.
    RoundRobin,
    /// Balances with minimal movement. A moved partition is revoked first and assigned in the next rebalance (KIP-429).
    CooperativeSticky,
}

/// Partition counts of the existing topics.
pub type PartitionCounts = BTreeMap<Arc<str>, i32>;

/// A group member, as listed in the leader's JoinGroup response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Member id.
    pub id: String,
    /// Instance id of a static member (KIP-345).
    pub instance_id: Option<String>,
    /// Subscribed topics and owned partitions.
    pub subscription: Subscription,
}

impl Assignor {
    /// All assignors.
    pub const ALL: [Self; 3] = [Self::Range, Self::RoundRobin, Self::CooperativeSticky];

    /// Returns the protocol name used in JoinGroup.
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::RoundRobin => "roundrobin",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Whether members may keep their partitions through a rebalance.
    pub fn is_cooperative(self) -> bool {
        self == Self::CooperativeSticky
    }

    /// Returns one assignment per member, in the order of `members`.
    pub fn assign(self, members: &[Member], counts: &PartitionCounts) -> Vec<Partitions> {
        let mut order: Vec<usize> = (0..members.len()).collect();
        order.sort_by(|a, b| compare_members(&members[*a], &members[*b]));
        let assigned = match self {
            Self::Range => range(members, &order, counts),
            Self::RoundRobin => round_robin(members, &order, counts),
            Self::CooperativeSticky => sticky::assign(members, &order, counts),
        };
        assert_eq!(assigned.len(), members.len(), "one assignment per member");
        assigned
    }
}

impl fmt::Display for Assignor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error returned when parsing an unknown [`Assignor`] name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected range, roundrobin or cooperative-sticky")]
pub struct ParseAssignorError;

impl FromStr for Assignor {
    type Err = ParseAssignorError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == text).ok_or(ParseAssignorError)
    }
}

/// Orders static members first, by instance id, so that their assignments survive restarts.
fn compare_members(a: &Member, b: &Member) -> Ordering {
    match (&a.instance_id, &b.instance_id) {
        (Some(one), Some(other)) => one.cmp(other),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (None, None) => a.id.cmp(&b.id),
    }
}

fn range(members: &[Member], order: &[usize], counts: &PartitionCounts) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::new(); members.len()];
    for (topic, count) in counts {
        let subscribers: Vec<usize> =
            order.iter().copied().filter(|member| members[*member].subscription.topics.contains(topic)).collect();
        if subscribers.is_empty() {
            continue;
        }
        let per_member = *count as usize / subscribers.len();
        let extra = *count as usize % subscribers.len();
        let mut next = 0;
        for (rank, subscriber) in subscribers.into_iter().enumerate() {
            let length = (per_member + usize::from(rank < extra)) as i32;
            assigned[subscriber].extend((next..next + length).map(|partition| (topic.clone(), partition)));
            next += length;
        }
    }
    assigned
}

fn round_robin(members: &[Member], order: &[usize], counts: &PartitionCounts) -> Vec<Partitions> {
    let mut assigned = vec![Partitions::new(); members.len()];
    let mut cursor = 0;
    for (topic, count) in counts {
        if !members.iter().any(|member| member.subscription.topics.contains(topic)) {
            continue;
        }
        for partition in 0..*count {
            while !members[order[cursor % order.len()]].subscription.topics.contains(topic) {
                cursor += 1;
            }
            assigned[order[cursor % order.len()]].insert((topic.clone(), partition));
            cursor += 1;
        }
    }
    assigned
}

#[cfg(test)]
mod tests;
