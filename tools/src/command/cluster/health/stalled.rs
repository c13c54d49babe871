//! Finds reassignments that cannot end, or do not approach their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corelog_client::cluster_admin::TopicPartition;

use crate::command::cluster::admin::{Admin, Sizes};
use crate::command::cluster::survey::Survey;
use crate::exit::Failure;

/// The time in which a new replica must reduce its lag.
const OBSERVATION_TIME: Duration = Duration::from_secs(3);

/// A replica that must catch up before its reassignment ends.
struct AwaitedReplica<'a> {
    partition: &'a TopicPartition,
    leader: i32,
    follower: i32,
}

impl AwaitedReplica<'_> {
    fn lag_bytes(&self, sizes: &Sizes) -> u64 {
        let size = |id| sizes.get(self.partition).and_then(|by_broker| by_broker.get(&id)).copied().unwrap_or(0);
        size(self.leader).saturating_sub(size(self.follower))
    }
}

/// Returns the cause for each stalled reassignment. Takes [`OBSERVATION_TIME`] if any is copying.
pub(super) fn find(admin: &mut Admin, survey: &Survey) -> Result<BTreeMap<TopicPartition, String>, Failure> {
    let mut causes = BTreeMap::new();
    let mut copying = Vec::new();
    for (partition, change) in &survey.reassignments {
        let Some(state) = survey.partitions.get(partition) else { continue };
        let Some(leader) = state.leader else {
            causes.insert(partition.clone(), "it has no leader".to_owned());
            continue;
        };

        // A reassignment that lowers the replication factor waits for its whole target.
        let awaited = if change.removing.len() > change.adding.len() { change.target() } else { change.adding.clone() };
        for follower in awaited.into_iter().filter(|id| !state.isr.contains(id)) {
            if let Some(cause) = node_fault(survey, follower).or_else(|| node_fault(survey, leader)) {
                causes.insert(partition.clone(), cause);
            } else {
                copying.push(AwaitedReplica { partition, leader, follower });
            }
        }
    }
    if copying.is_empty() {
        return Ok(causes);
    }

    let brokers: BTreeSet<i32> = copying.iter().flat_map(|it| [it.leader, it.follower]).collect();
    let before = admin.sizes(brokers.clone())?;
    admin.sleep(OBSERVATION_TIME);
    let after = admin.sizes(brokers)?;
    let partitions = admin.partitions()?;

    for replica in copying {
        let id = replica.follower;
        let is_awaited =
            partitions.get(replica.partition).is_some_and(|it| it.replicas.contains(&id) && !it.isr.contains(&id));
        if is_awaited && replica.lag_bytes(&after) >= replica.lag_bytes(&before) {
            let cause = format!("the lag of node {id} did not fall in {OBSERVATION_TIME:?}; check the throttle");
            causes.entry(replica.partition.clone()).or_insert(cause);
        }
    }
    Ok(causes)
}

fn node_fault(survey: &Survey, id: i32) -> Option<String> {
    let node = survey.nodes.get(&id)?;
    let fault = if node.demotion.is_some() { "demoted" } else { node.fault()? };
    Some(format!("node {id} is {fault}"))
}
