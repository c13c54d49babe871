//! Checks that a partition never has two owners in a group, and that each has one in the end.
//!
//! An evicted member keeps its partitions until it learns of the eviction. So a member counts as an owner only while
//! its session cannot have expired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{History, OFFSETS_TOPIC};

/// The partitions that a member is using.
#[derive(Debug)]
pub struct Claim {
    /// Topics and partitions.
    pub partitions: BTreeSet<(Arc<str>, i32)>,
    /// The earliest time at which the member's session can expire.
    pub until: Duration,
}

/// The claims by group and member.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    claims: BTreeMap<String, BTreeMap<String, Claim>>,
    now: Duration,
}

impl History {
    /// Replaces a member's claim, and checks it against those of the other members.
    pub fn claim(&mut self, now: Duration, group: &str, member: &str, claim: Claim) {
        self.ownership.now = now;
        let claims = self.ownership.claims.entry(group.to_owned()).or_default();
        let others = claims.iter().filter(|(other, it)| *other != member && now < it.until.min(claim.until));
        let mut shared =
            others.filter_map(|(other, it)| Some((other, it.partitions.intersection(&claim.partitions).next()?)));
        let violation = shared.next().map(|(other, (topic, partition))| {
            format!("group {group}: {topic}-{partition} is owned by both {other} and {member}")
        });
        claims.insert(member.to_owned(), claim);
        if let Some(violation) = violation.filter(|_| !self.lossy.contains_key(OFFSETS_TOPIC)) {
            self.fail(violation);
        }
    }

    /// Returns a partition of `topic` that no live member of the group owns.
    pub fn unowned(&self, group: &str, topic: &str) -> Option<i32> {
        let claims = || self.ownership.claims.get(group).into_iter().flat_map(BTreeMap::values);
        let is_owned = |partition: &i32| {
            claims().any(|it| self.ownership.now < it.until && it.partitions.contains(&(topic.into(), *partition)))
        };
        (0..self.topics.get(topic)?.partitions.len() as i32).find(|partition| !is_owned(partition))
    }
}
