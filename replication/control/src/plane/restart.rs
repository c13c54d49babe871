//! Whether this node has caught up after a restart, and whether the cluster can do without it.
//!
//! Only conditions that can improve with time count against a restart. Otherwise one topic with a single replica, or a
//! quorum of one voter, would block every rolling restart.

use alloc::vec::Vec;

use corelog_base::metrics::RestartStats;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::BrokerId;

/// Evaluates the metadata for node `local`.
///
/// `voters` lists each voter with whether `local` is connected to it. `is_down` tells whether a broker's process is known
/// to be gone, which the ISRs show only after its fencing.
pub(super) fn stats(
    image: &MetadataImage,
    local: BrokerId,
    voters: &[(BrokerId, bool)],
    is_down: impl Fn(BrokerId) -> bool,
) -> RestartStats {
    let is_fenced = image.brokers().get(&local).is_some_and(|broker| broker.is_fenced);
    let mut stats = RestartStats { is_fenced, ..RestartStats::default() };
    let down: Vec<_> = image.brokers().keys().copied().filter(|id| is_down(*id)).collect();

    for topic in image.topics() {
        for partition in topic.partitions().iter().filter(|partition| partition.replicas.contains(&local)) {
            if !partition.isr.contains(&local) {
                // Without a leader there is nothing to catch up with, and a new replica was never in sync.
                stats.lagging_replicas += u64::from(partition.leader.is_some() && !partition.adding.contains(&local));
                continue;
            }

            let others = partition.isr.iter().filter(|id| **id != local && !down.contains(id)).count();
            match need(others, image.min_isr(topic, partition), partition.replication_factor()) {
                Need::None => {}
                Need::UntilOthersReturn => stats.dependent_partitions += 1,
                Need::Always => stats.partitions_without_spare += 1,
            }
        }
    }

    if voters.iter().any(|(id, _)| *id == local) {
        let others = voters.iter().filter(|(id, is_connected)| *id != local && *is_connected).count();
        match need(others, voters.len() / 2 + 1, voters.len()) {
            Need::None => {}
            Need::UntilOthersReturn => stats.is_quorum_dependent = true,
            Need::Always => stats.is_quorum_without_spare = true,
        }
    }
    stats
}

/// How much a replica set or quorum needs one of its members.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    None,
    UntilOthersReturn,
    Always,
}

/// Returns the need of a set with `total` members, of which `required` must work and `others` would.
fn need(others: usize, required: usize, total: usize) -> Need {
    if others >= required {
        Need::None
    } else if others + 1 < total {
        Need::UntilOthersReturn
    } else {
        Need::Always
    }
}
