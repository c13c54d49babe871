//! The operator's procedure after a lost quorum (docs/cluster.md), and its checks.
//!
//! - A node with newer metadata than the forced quorum keeps its committed records until the operator accepts their loss.
//! - No other node refuses the forced quorum.
//! - If no node ever had newer metadata, the usual rules for losing records apply.

use std::collections::BTreeMap;

use corelog_base::types::Offset;
use corelog_control::plane::DIVERGED_MESSAGE;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, start_node};
use corelog_shard::shard::Shard;
use corelog_wire::ids::TopicId;

use super::super::history::ShutdownKind;
use super::super::trace;
use super::{World, new_disk};

/// Maximum time until the operator starts a node again.
const DOWNTIME_US_MAX: usize = 1_000_000;

/// The state of a run since its quorum was forced.
pub(super) struct ForcedQuorum {
    /// The term and offset of the last entry that the new quorum has kept.
    kept: (u64, u64),
    /// The first image of the new quorum.
    image: MetadataImage,
    /// The nodes that have applied later entries, each with the logs that it must keep.
    newer: BTreeMap<usize, Vec<ProtectedLog>>,
}

struct ProtectedLog {
    name: String,
    topic_id: TopicId,
    index: i32,
    assigned_at: u64,
    committed: Offset,
}

fn position(image: &MetadataImage) -> (u64, u64) {
    (image.term(), image.offset().0)
}

impl World {
    /// Stops all nodes, replaces the disks of the `lost` ones, and forces a new quorum on `survivor`.
    pub(super) fn force_quorum(&mut self, survivor: usize, lost: &[usize]) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_some() {
                self.nodes[node].downtime_us = 1 + self.random.below(DOWNTIME_US_MAX) as u64;
                self.end(node, ShutdownKind::Killed);
            }
        }
        let Some(image) = self.recover_forced(survivor) else {
            return self.report.increment("forced quorum: survivor unusable");
        };

        for &node in lost {
            self.nodes[node].wipes += 1;
            self.nodes[node].disk = Some(new_disk(&self.plan.nodes[node], self.random.next_u64()));
            let id = BrokerId(node as i32);
            self.checker.end_process(self.now_us, id, ShutdownKind::Killed, true, &mut self.history);
        }

        let point = image.branch_points().pop().expect("a forced quorum has a branch point");
        let kept = (point.term, point.offset.0);
        trace::record(self.now_us, || format!("node {survivor} forces a quorum after {kept:?}"));
        if position(&self.history.metadata) > kept {
            self.report.increment("forced quorum: metadata lost");
            self.checker.rewind(self.now_us, &image, &mut self.history);
            self.rewind_store();
        }
        self.forced_quorum = Some(ForcedQuorum { kept, image, newer: BTreeMap::new() });
    }

    /// Runs the recovery that forces the quorum, and kills the process. Has no effect if the disk fails or if the node lacks
    /// a topic of the workload.
    fn recover_forced(&mut self, node: usize) -> Option<MetadataImage> {
        let seed = self.random.next_u64();
        let options = StartOptions { force_new_quorum: true, ..self.start_options(node, seed) };
        let mut disk = self.nodes[node].disk.clone().expect("node has a disk");
        let machines = match start_node(&mut disk, self.nodes[node].config.clone(), &options) {
            Ok((machines, _)) => machines,
            Err(_) if self.has_disk_faults() || self.now_us < self.nodes[node].full_until => return None,
            Err(error) => {
                self.history.fail(format!("node {node} cannot force a quorum: {}", error.message));
                return None;
            }
        };

        let image = machines.iter().find_map(Machine::as_shard).expect("a node has a shard").metadata().image();
        if self.plan.topics.iter().any(|topic| image.topic_by_name(&topic.rules.name).is_none()) {
            return None;
        }
        self.nodes[node].disk = Some(disk.kill(seed));
        self.nodes[node].last_shutdown = ShutdownKind::Killed.max(self.nodes[node].last_shutdown);
        Some(image.clone())
    }

    /// Notes the committed records of a node that has just recovered newer metadata than the forced quorum has.
    pub(super) fn protect_newer_logs(&mut self, node: usize) {
        let (Some(forced), Some(process)) = (&mut self.forced_quorum, &self.nodes[node].process) else { return };
        let image = process.control().image();
        let has_lost_entries = forced.kept < position(image) && image.offset() < forced.image.offset();
        if !has_lost_entries || self.nodes[node].accepts_loss {
            return;
        }

        let mut logs = Vec::new();
        for log in process.shards().flat_map(|shard| shard.logs().iter()) {
            let is_assigned =
                image.has_replica(BrokerId(node as i32), (log.topic_id(), log.index()), log.assigned_at());
            if is_assigned && log.log_end() > log.log_start() {
                let committed = self.checker.committed_end(log).max(Shard::high_watermark(log));
                logs.push(ProtectedLog {
                    name: format!("{}-{}", log.topic(), log.index()),
                    topic_id: log.topic_id(),
                    index: log.index(),
                    assigned_at: log.assigned_at(),
                    committed,
                });
            }
        }
        forced.newer.insert(node, logs);
    }

    /// Checks that a node has discarded nothing only because the forced quorum does not know it.
    pub(super) fn check_protected_logs(&mut self, node: usize) {
        let (Some(forced), Some(process)) = (&self.forced_quorum, &self.nodes[node].process) else { return };
        for protected in forced.newer.get(&node).into_iter().flatten() {
            let mut logs = process.shards().flat_map(|shard| shard.logs().iter());
            let log = logs.find(|log| log.topic_id() == protected.topic_id && log.index() == protected.index);
            let assignment = forced.image.partition(protected.topic_id, PartitionIndex(protected.index));
            let is_known = assignment.is_some_and(|it| it.replicas.contains(&BrokerId(node as i32)));

            let action = match log.filter(|log| log.assigned_at() == protected.assigned_at) {
                None if !is_known => "deleted",
                Some(log) if log.log_end() < protected.committed => "truncated committed records of",
                None | Some(_) => continue,
            };
            self.history.fail(format!("node {node} {action} {} for a quorum with older metadata", protected.name));
        }
    }

    /// Restarts a node with `--accept-loss` if it has rightly refused the forced quorum. Returns whether it has.
    pub(super) fn handle_refusal(&mut self, node: usize, message: &str) -> bool {
        let Some(forced) = &mut self.forced_quorum else { return false };
        if !message.starts_with(DIVERGED_MESSAGE) || forced.newer.remove(&node).is_none() {
            return false;
        }

        trace::record(self.now_us, || format!("node {node}: {message}"));
        self.report.increment("forced quorum: refused by a newer node");
        self.nodes[node].accepts_loss = true;
        self.nodes[node].downtime_us = self.random.below(DOWNTIME_US_MAX) as u64;
        self.end(node, ShutdownKind::Killed);
        true
    }
}
