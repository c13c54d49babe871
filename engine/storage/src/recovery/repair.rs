//! Accepting data loss at startup, by the operator's choice or because other replicas have the data.
//!
//! In a cluster, a loss is recorded in the [`crate::repair_marker`] before anything is discarded. The affected replicas keep
//! their other records and fetch the lost ones. If it is unknown which are affected, also after a restart
//! before the loss was reported, all replicas of this broker are. Lost metadata is never accepted automatically.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::types::{Offset, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::ids::TopicId;

use crate::log::partition_log::PartitionLog;
use crate::repair_marker::LostEnds;

/// The partitions that a loss may affect.
#[derive(Clone, Copy)]
pub(super) enum Scope<'a> {
    Partitions(&'a [(TopicId, i32)]),
    Log(&'a PartitionLog),
    /// Any partition of a shard.
    Shard(ShardTopology),
}

/// Decides which losses other replicas can repair.
#[derive(Default)]
pub(super) struct RepairPolicy {
    pub(super) is_cluster: bool,
    /// The partitions that exist only on this node. `None` until the metadata is recovered, and without peers.
    sole_replicas: Option<BTreeSet<(TopicId, i32)>>,
    /// Whether any of them has ever moved, and so may be on any shard.
    has_moved_sole_replica: bool,
    /// The replicas known to have lost data.
    lost: BTreeSet<(TopicId, i32)>,
    /// Whether any replica may have lost data.
    is_loss_unbounded: bool,
    /// Whether more is lost than commits within a journal: files, or the end of a journal.
    pub(super) has_lost_files: bool,
    pub(super) lost_ends: LostEnds,
    /// The extent of the losses that earlier starts have found, if it is known.
    pub(super) earlier_ends: Option<LostEnds>,
    /// Whether no registration has reported one of those.
    pub(super) has_unreported_loss: bool,
}

/// The most replicas that a registration lists as lost.
const LOST_REPLICAS_MAX: usize = 10_000;

impl RepairPolicy {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self { is_cluster: config.cluster.is_some(), ..Self::default() }
    }

    /// Learns which partitions exist only on `node`.
    pub(super) fn set_image(&mut self, image: &MetadataImage, node: BrokerId) {
        if !self.is_cluster {
            return;
        }

        let mut sole = BTreeSet::new();
        for topic in image.topics() {
            for partition in topic.partitions() {
                if partition.replicas[..] == [node] {
                    sole.insert((topic.id(), partition.index.0));
                    self.has_moved_sole_replica |= partition.shard_assignment(node).is_some();
                }
            }
        }
        self.sole_replicas = Some(sole);
    }

    /// Records a loss in `scope`, or in any replica.
    pub(super) fn record(&mut self, scope: Option<Scope<'_>>) {
        match scope {
            Some(Scope::Partitions(partitions)) => self.lost.extend(partitions),
            Some(Scope::Log(log)) => self.lost.extend([(log.topic_id(), log.index())]),
            Some(Scope::Shard(_)) | None => self.is_loss_unbounded = true,
        }
    }

    /// Records that a partition had batches up to `end`.
    pub(super) fn record_lost_end(&mut self, partition: (TopicId, i32), end: Offset) {
        let known = self.lost_ends.entry(partition).or_default();
        *known = end.max(*known);
    }

    /// Returns [`PartitionLog::former_end`]. That includes an earlier loss if the metadata still lists the replica as corrupt.
    pub(super) fn former_end(&mut self, log: &PartitionLog, is_listed: bool) -> Option<Offset> {
        let key = (log.topic_id(), log.index());
        let earlier_end = self.earlier_ends.as_ref().map_or(Some(Offset::MAX), |ends| ends.get(&key).copied());
        if let Some(end) = earlier_end
            && (is_listed || self.has_unreported_loss)
        {
            self.record_lost_end(key, end);
        }

        let lost_end = self.lost_ends.get(&key).copied().unwrap_or_default();
        (!self.has_lost_files && lost_end < Offset::MAX).then_some(lost_end.max(log.high_watermark_hint))
    }

    /// Returns whether this is a cluster node whose metadata is recovered.
    pub(super) fn knows_replicas(&self) -> bool {
        self.sole_replicas.is_some()
    }

    /// Returns the replicas that lost data, or `None` if any may have.
    pub(super) fn lost_replicas(&self) -> Option<Vec<(TopicId, PartitionIndex)>> {
        if self.is_loss_unbounded || self.lost.len() > LOST_REPLICAS_MAX {
            return None;
        }
        Some(self.lost.iter().map(|(topic, index)| (*topic, PartitionIndex(*index))).collect())
    }

    /// Returns whether every partition in `scope` has other replicas.
    pub(super) fn is_replicated(&self, scope: Scope<'_>) -> bool {
        let Some(sole) = &self.sole_replicas else { return false };
        match scope {
            Scope::Partitions(partitions) => !partitions.iter().any(|key| sole.contains(key)),
            Scope::Log(log) => !sole.contains(&(log.topic_id(), log.index())),
            Scope::Shard(topology) => {
                !self.has_moved_sole_replica
                    && !sole.iter().any(|(topic, index)| topology.initially_owns(*topic, *index))
            }
        }
    }
}
