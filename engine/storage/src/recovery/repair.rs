//! Accepting data loss at startup, by the operator's choice or because other replicas have the data.
//!
//! In a cluster, a loss is recorded in the [`repair_marker`] before anything is discarded. The controller then empties
//! the affected replicas, and they fetch their logs again. If it is unknown which are affected, also after a restart
//! before the loss was reported, all replicas of this broker are. Lost metadata is never accepted automatically.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::types::ShardTopology;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::repair_marker;
use corelog_wire::ids::TopicId;

use super::advice::CLUSTER_ADVICE;
use super::{Recovery, StartError, StartErrorKind, data_loss, start_error};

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
    is_cluster: bool,
    /// The partitions that exist only on this node. `None` until the metadata is recovered, and when standalone.
    sole_replicas: Option<BTreeSet<(TopicId, i32)>>,
    /// The replicas known to have lost data.
    lost: BTreeSet<(TopicId, i32)>,
    /// Whether any replica may have lost data.
    is_loss_unbounded: bool,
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
                }
            }
        }
        self.sole_replicas = Some(sole);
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
            Scope::Shard(topology) => !sole.iter().any(|(topic, index)| topology.owns(*topic, *index)),
        }
    }
}

impl Recovery<'_> {
    /// Reports a loss that an earlier start accepted and no registration has made known.
    pub(super) fn read_repair_marker(&mut self) -> Result<(), StartError> {
        if self.repair.is_cluster && repair_marker::exists(self.disk).map_err(start_error)? {
            // The process that created it may have died before syncing it.
            self.record_loss(None)?;
        }
        Ok(())
    }

    /// Fails with `message`, or logs it if the operator accepts data loss.
    pub(super) fn accept_loss(&mut self, message: String) -> Result<(), StartError> {
        self.require_consent(message)?;
        self.record_loss(None)
    }

    /// Like [`Self::accept_loss`], but needs no consent if every partition in `scope` has other replicas.
    pub(super) fn accept_replica_loss(&mut self, scope: Scope<'_>, message: String) -> Result<(), StartError> {
        if self.repair.is_replicated(scope) {
            self.report.warn(format!("{message}; repairing from other replicas"));
        } else {
            self.require_consent(message)?;
        }
        self.record_loss(Some(scope))
    }

    fn require_consent(&mut self, message: String) -> Result<(), StartError> {
        if self.options.accept_loss {
            self.report.warn(message);
            return Ok(());
        }
        if self.repair.sole_replicas.is_none() {
            return Err(data_loss(message));
        }

        // This cluster node's metadata is intact, and an empty directory would lose all of its sole replicas.
        let message = format!("{message}; discard only the lost data with --accept-loss, or {CLUSTER_ADVICE}");
        Err(StartError { message, kind: StartErrorKind::Corrupt })
    }

    /// An accepted loss makes the start unclean: lost offsets may be assigned again, which needs a new leader epoch.
    fn record_loss(&mut self, scope: Option<Scope<'_>>) -> Result<(), StartError> {
        match scope {
            Some(Scope::Partitions(partitions)) => self.repair.lost.extend(partitions),
            Some(Scope::Log(log)) => self.repair.lost.extend([(log.topic_id(), log.index())]),
            Some(Scope::Shard(_)) | None => self.repair.is_loss_unbounded = true,
        }

        self.report.was_clean = false;
        if self.repair.is_cluster && !self.report.needs_repair {
            repair_marker::write(self.disk, &mut self.ids).map_err(start_error)?;
            self.report.needs_repair = true;
        }
        Ok(())
    }
}
