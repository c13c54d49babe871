//! A bounded summary of the partition changes in one metadata entry, for the log messages and metrics of the control plane.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::ids::BrokerId;
use corelog_metadata::{MetadataChange, MetadataDelta, PartitionAssignment};

/// Changes per entry that are described individually.
pub(crate) const DESCRIBED_MAX: usize = 20;
/// The higher limit for unclean elections, whose partitions the operator must be able to find.
const UNCLEAN_DESCRIBED_MAX: usize = 1_000;

/// Numbers of partition changes, by effect. One change can have several effects.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Effects {
    pub(crate) changes: u64,
    pub(crate) elected: u64,
    pub(crate) from_elr: u64,
    pub(crate) unclean: u64,
    pub(crate) offline: u64,
    pub(crate) shrunk: u64,
    pub(crate) expanded: u64,
    pub(crate) reassigned: u64,
}

impl Effects {
    fn of(old: &PartitionAssignment, new: &PartitionAssignment) -> Self {
        let has_extra = |isr: &[BrokerId], other: &[BrokerId]| isr.iter().any(|id| !other.contains(id));
        Self {
            changes: 1,
            elected: (new.leader.is_some() && new.leader != old.leader).into(),
            from_elr: new.leader.is_some_and(|leader| old.elr.contains(&leader)).into(),
            unclean: is_unclean_election(old, new).into(),
            offline: (new.leader.is_none() && old.leader.is_some()).into(),
            shrunk: has_extra(&old.isr, &new.isr).into(),
            expanded: has_extra(&new.isr, &old.isr).into(),
            reassigned: (old.replicas != new.replicas).into(),
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.changes += other.changes;
        self.elected += other.elected;
        self.from_elr += other.from_elr;
        self.unclean += other.unclean;
        self.offline += other.offline;
        self.shrunk += other.shrunk;
        self.expanded += other.expanded;
        self.reassigned += other.reassigned;
    }
}

/// The changes of leaders, ISRs and replicas in an entry.
#[derive(Debug, Default)]
pub(crate) struct PartitionChanges {
    /// The first changes, each with a description.
    pub(crate) described: Vec<(Effects, String)>,
    pub(crate) others: Effects,
}

impl PartitionChanges {
    pub(super) fn of(delta: &MetadataDelta) -> Self {
        let mut changes = Self::default();
        for change in &delta.changes {
            let MetadataChange::PartitionsChanged { topic, previous, .. } = change else { continue };
            for old in previous {
                let Some(new) = topic.partition(old.index) else { continue };
                if old.leader == new.leader && old.isr == new.isr && old.replicas == new.replicas {
                    continue;
                }

                let effects = Effects::of(old, new);
                let limit = if effects.unclean > 0 { UNCLEAN_DESCRIBED_MAX } else { DESCRIBED_MAX };
                if changes.described.len() < limit {
                    changes.described.push((effects, describe(topic.name(), old, new)));
                } else {
                    changes.others.add(&effects);
                }
            }
        }
        changes
    }
}

/// A partition without a leader has an empty ISR, so only a member of its ELR is a clean choice.
fn is_unclean_election(old: &PartitionAssignment, new: &PartitionAssignment) -> bool {
    let has_replaced_leader = new.recovery.unclean_epoch > old.recovery.unclean_epoch;
    has_replaced_leader || (old.leader.is_none() && new.leader.is_some_and(|leader| !old.elr.contains(&leader)))
}

fn describe(topic: &str, old: &PartitionAssignment, new: &PartitionAssignment) -> String {
    let change = |old: String, new: String| if old == new { new } else { format!("{old} -> {new}") };
    let leader = |leader: Option<BrokerId>| leader.map_or("none".into(), |id| id.to_string());
    let list = |ids: &[BrokerId]| format!("{:?}", ids.iter().map(|id| id.0).collect::<Vec<_>>());
    format!(
        "partition {topic}-{}: leader {} in epoch {}, ISR {}, replicas {}{}",
        new.index,
        change(leader(old.leader), leader(new.leader)),
        new.leader_epoch.0,
        change(list(&old.isr), list(&new.isr)),
        change(list(&old.replicas), list(&new.replicas)),
        if is_unclean_election(old, new) { "; unclean election, committed records may be lost" } else { "" }
    )
}
