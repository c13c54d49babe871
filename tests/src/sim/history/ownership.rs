//! Checks that a partition never has two owners in a group.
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
pub(super) type Claims = BTreeMap<String, BTreeMap<String, Claim>>;

impl History {
    /// Replaces a member's claim, and checks it against those of the other members.
    pub fn claim(&mut self, now: Duration, group: &str, member: &str, claim: Claim) {
        let claims = self.claims.entry(group.to_owned()).or_default();
        let others = claims.iter().filter(|(other, it)| *other != member && now < it.until.min(claim.until));
        let mut shared =
            others.filter_map(|(other, it)| Some((other, it.partitions.intersection(&claim.partitions).next()?)));
        let violation = shared.next().map(|(other, (topic, partition))| {
            format!("group {group}: {topic}-{partition} is owned by both {other} and {member}")
        });
        claims.insert(member.to_owned(), claim);
        if let Some(violation) = violation
            && !self.lossy.contains_key(OFFSETS_TOPIC)
        {
            self.fail(violation);
        }
    }
}
