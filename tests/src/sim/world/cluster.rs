//! The phases of a cluster simulation, and the faults that only a cluster has.

use std::time::Duration;

use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::quorum::Role;

use super::super::history::schedules::SCHEDULE_TOPIC;
use super::super::history::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, ShutdownKind, TRANSACTION_STATE_TOPIC};
use super::super::plan::{Direction, SEGMENT_PATH, Scenario, TARGET_TRANSACTIONAL_ID, Target};
use super::super::trace;
use super::super::workload::{OBSERVED_GROUP, TOMBSTONE_TOPIC};
use super::{SimEvent, World};

/// Time that the cluster has for each phase without faults.
const PHASE_TIMEOUT: Duration = Duration::from_secs(120);

/// Interval between checks whether a retiring node is drained.
const RETIRE_CHECK_US: u64 = 200_000;

/// The topic whose first partition is corrupted or expected to commit.
pub(super) const TARGET_TOPIC: &str = "plain";

impl World {
    /// Runs a cluster plan.
    pub(super) fn run_cluster(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_enabled {
                // The first node founds the cluster.
                let us = if node == 0 { 0 } else { 1 + self.random.below(50_000) as u64 };
                self.schedule_in(us, SimEvent::Start { node });
            }
        }
        self.run_phase("forming the cluster", |world| world.pending_membership().or_else(|| world.pending_voters()));
        self.create_topics();
        self.run_faults();
        if self.run_with_newer_store() {
            return;
        }
        self.end_slow_segment_io();
        self.run_phase("healing", |world| world.pending_membership().or_else(|| world.pending_replication(false)));
        self.finish_clients();
        self.run_phase("finishing the clients", |world| world.pending_work());
        self.run_phase("completing admin requests", |world| {
            world.pending_membership().or_else(|| world.pending_replication(false)).or_else(|| world.pending_voters())
        });
        if self.plan.has_balancer() && self.history.violation().is_none() {
            self.check_balancer();
        }
        self.spawn_final_producer();
        self.run_phase("the final write", |world| world.pending_work());
        self.spawn_auditors();
        self.run_phase("the final read", |world| world.pending_work());
        self.audit();
        if let Some(plan) = self.plan.minority() {
            self.run_minority_fault(plan);
            self.run_phase("the end of the minority fault", |world| {
                world.pending_membership().or_else(|| world.pending_replication(false)).or_else(|| world.pending_work())
            });
        }
        self.disconnect_clients(Duration::from_secs(1));
        self.check_store();
        self.run_phase("converging", |world| {
            let pending = world.pending_replication(true).or_else(|| world.stray_replica());
            pending.or_else(|| world.request_state()).or_else(|| world.unrepaired_replica())
        });
        let must_be_lossless =
            self.plan.scenario.is_some_and(|it| it != Scenario::LossyDisks) && self.forced_quorum.is_none();
        if must_be_lossless && (0..3).any(|partition| self.history.is_lossy(TARGET_TOPIC, partition)) {
            self.history.fail("the scenario left a partition without an intact, eligible replica".to_owned());
        }
        for topic in self.history.metadata.topics() {
            let is_lossy = |index: i32| self.history.is_lossy(topic.name(), index);
            for lossy in topic.partitions().iter().map(|it| is_lossy(it.index.0)) {
                self.report.increment(if lossy {
                    "partitions allowed to lose records"
                } else {
                    "partitions checked for loss"
                });
            }
        }
        self.stop_and_compare();
    }

    /// Gives slow segment I/O its normal speed. Each small segment costs several syncs, so the clients can write faster than
    /// such a disk creates segments. Its follower is then rightly out of sync for as long as they run.
    fn end_slow_segment_io(&mut self) {
        for (plan, node) in self.plan.nodes.iter_mut().zip(&mut self.nodes) {
            if plan.disk_slowdown.0 == SEGMENT_PATH {
                plan.disk_slowdown.1 = 1;
                if let Some(disk) = &mut node.disk {
                    disk.set_slowdown(SEGMENT_PATH, 1);
                }
            }
        }
    }

    /// Runs until `pending` reports no work. A timeout is a liveness violation.
    fn run_phase(&mut self, name: &str, pending: impl FnMut(&mut Self) -> Option<String>) {
        if self.history.violation().is_none() {
            trace::record(self.now_us, || format!("phase: {name}"));
            self.run_while_pending(PHASE_TIMEOUT, &format!("the start of {name}"), pending);
        }
    }

    /// Describes a node that should be running but is not a registered, unfenced member with current metadata.
    fn pending_membership(&self) -> Option<String> {
        let image = &self.history.metadata;
        self.nodes.iter().enumerate().filter(|(_, node)| node.is_enabled).find_map(|(index, node)| {
            let is_broker = node.config.cluster.as_ref().is_some_and(|cluster| cluster.is_broker);
            let broker = image.brokers().get(&BrokerId(index as i32));
            let state = match &node.process {
                None => "is not running",
                Some(_) if node.is_stopping => "is still stopping",
                Some(process) if !process.is_ready => "is not ready",
                Some(_) if is_broker && broker.is_none_or(|broker| broker.is_fenced) => "is fenced",
                Some(process) if process.shards().any(|it| it.metadata().image().offset() < image.offset()) => {
                    "has old metadata"
                }
                Some(_) => return None,
            };
            Some(format!("node {index} {state}"))
        })
    }

    /// Describes a node that is missing from the quorum, or a lack of voters.
    fn pending_voters(&self) -> Option<String> {
        let Some(controller) = self.controller() else { return Some("there is no active controller".to_owned()) };
        let control = self.nodes[controller].process.as_ref()?.control();
        let mut eligible = 0;
        let mut voters = 0;
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].is_enabled) {
            let id = BrokerId(node as i32);
            let directory = self.directory_id(node);
            let member = control.image().nodes().get(&id).filter(|it| it.directory_id.0 == directory);
            let (Some(member), Some(role)) = (member, control.membership().role(id)) else {
                return Some(format!("node {node} is not a member of the quorum"));
            };
            eligible += usize::from(member.is_controller && !member.is_voter_excluded);
            voters += usize::from(role == Role::Voter);
        }
        // Automatic promotion stops at an odd number.
        (voters + 1 < eligible + eligible % 2 && voters < 5)
            .then(|| format!("only {voters} of {eligible} nodes are voters"))
    }

    fn pending_replication(&self, is_idle: bool) -> Option<String> {
        self.checker.pending_work(&self.history.metadata, is_idle)
    }

    /// Describes a log that its node should have dropped.
    fn stray_replica(&self) -> Option<String> {
        self.nodes.iter().zip(0..).find_map(|(node, id)| {
            let mut logs = node.process.as_ref()?.shards().flat_map(|shard| shard.logs().iter());
            let stray = logs.find(|log| {
                let assignment = self.history.metadata.partition(log.topic_id(), PartitionIndex(log.index()));
                assignment.is_none_or(|it| !it.replicas.contains(&BrokerId(id)))
            })?;
            Some(format!("node {id} still has {}-{}", stray.topic(), stray.index()))
        })
    }

    /// Stops all nodes at once and compares their files.
    fn stop_and_compare(&mut self) {
        let image = self.history.metadata.clone();
        let ends = self.checker.replicated_ends(&image);
        for node in 0..self.nodes.len() {
            self.nodes[node].is_enabled = false;
            self.request_stop(node);
        }
        self.run_phase("the final shutdown", |world| {
            world.nodes.iter().position(|node| node.process.is_some()).map(|node| format!("node {node} is running"))
        });
        let files = |id: BrokerId| {
            let node = &self.nodes[id.0 as usize];
            (node.disk.as_ref().expect("a stopped node has a disk"), &node.backlogs)
        };
        if self.history.violation().is_none()
            && let Err(message) = self.checker.compare_files(&image, &ends, files, &self.history.corrupt_segments)
        {
            self.history.fail(message);
        }
    }

    /// Returns the running node that leads the metadata quorum in the highest term.
    pub(super) fn controller(&self) -> Option<usize> {
        let term = |node: usize| {
            let control = self.nodes[node].process.as_ref()?.control();
            control.is_active_controller().then(|| (control.image().term(), node))
        };
        (0..self.nodes.len()).filter_map(term).max().map(|(_, node)| node)
    }

    pub(super) fn hosts_replica(&self, node: usize) -> bool {
        let mut partitions = self.history.metadata.topics().flat_map(|topic| topic.partitions());
        partitions.any(|it| it.replicas.contains(&BrokerId(node as i32)))
    }

    /// Returns the nodes that `target` currently refers to.
    pub(super) fn resolve(&self, target: Target) -> Vec<usize> {
        let topic = self.history.metadata.topic_by_name(&self.plan.topics[0].rules.name);
        let assignment = topic.and_then(|topic| topic.partitions().first());
        let leader = assignment.and_then(|it| it.leader).map(|id| id.0 as usize);
        let replicas = assignment.into_iter().flat_map(|it| it.replicas.iter()).map(|id| id.0 as usize);
        let followers: Vec<usize> = replicas.filter(|node| Some(*node) != leader).collect();
        match target {
            Target::Node(node) => vec![node],
            Target::Leader => leader.into_iter().collect(),
            Target::Follower(index) => followers.iter().copied().cycle().nth(index).into_iter().collect(),
            Target::Followers => followers,
            Target::AllButOneFollower => leader.into_iter().chain(followers.into_iter().skip(1)).collect(),
            Target::Coordinator => {
                let leader = self.history.offsets_partition(OBSERVED_GROUP).and_then(|it| it.leader);
                leader.map(|id| id.0 as usize).into_iter().collect()
            }
            Target::ShareCoordinator => {
                let partition = self.history.coordinator_partition(SHARE_STATE_TOPIC, "");
                partition.and_then(|it| it.leader).map(|id| id.0 as usize).into_iter().collect()
            }
            Target::TransactionCoordinator => {
                let partition = self.history.coordinator_partition(TRANSACTION_STATE_TOPIC, TARGET_TRANSACTIONAL_ID);
                partition.and_then(|it| it.leader).map(|id| id.0 as usize).into_iter().collect()
            }
            Target::TombstoneLeader | Target::ScheduleLeader => {
                let name = if target == Target::ScheduleLeader { SCHEDULE_TOPIC } else { TOMBSTONE_TOPIC };
                let topic = self.history.metadata.topic_by_name(name);
                topic.and_then(|it| it.partitions()[0].leader).map(|id| id.0 as usize).into_iter().collect()
            }
            Target::Controller => self.controller().into_iter().collect(),
            Target::Nodes(mask) => (0..self.nodes.len()).filter(|node| mask >> node & 1 == 1).collect(),
        }
    }

    /// Cuts the network between `side` and the nodes in `others`.
    pub(super) fn partition(&mut self, side: &[usize], others: Target, direction: Direction, until_us: u64) {
        for other in self.resolve(others).into_iter().filter(|other| !side.contains(other)) {
            for node in side {
                if direction != Direction::Inbound {
                    self.peers.cut(*node, other, until_us);
                }
                if direction != Direction::Outbound {
                    self.peers.cut(other, *node, until_us);
                }
            }
        }
    }

    /// Schedules a check that the target partition commits records within `duration`.
    pub(super) fn expect_commits(&mut self, duration: Duration) {
        let offset = self.history.committed_end(TARGET_TOPIC, 0);
        self.schedule_in(duration.as_micros() as u64, SimEvent::ExpectCommits { offset });
    }

    pub(super) fn check_commits(&mut self, offset: i64) {
        if self.history.committed_end(TARGET_TOPIC, 0) <= offset {
            self.history
                .fail(format!("{TARGET_TOPIC}-0 should be available, but its high watermark stays at {offset}"));
        }
    }

    /// Checks the committed offsets of the groups that a node currently coordinates.
    pub(super) fn check_coordinated_groups(&mut self, node: usize) {
        for shard in self.nodes[node].process.iter().flat_map(|process| process.shards()) {
            for group in shard.groups().filter(|group| group.group() != OBSERVED_GROUP) {
                let Some(assignment) = self.history.offsets_partition(group.group()) else { continue };
                let is_current = shard.metadata().image().offset() == self.history.metadata.offset();
                if is_current && !self.history.is_lossy(OFFSETS_TOPIC, assignment.index.0) {
                    for offset in group.offsets() {
                        self.history.committed(group.group(), offset.topic, offset.partition, offset.offset.0);
                    }
                }
            }
        }
    }

    /// Starts a node that is not part of the cluster.
    pub(super) fn join(&mut self, node: usize) {
        if !std::mem::replace(&mut self.nodes[node].is_enabled, true) {
            self.schedule_in(0, SimEvent::Start { node });
        }
    }

    /// Stops a retiring node for good once the operator has moved its replicas away.
    pub(super) fn retire_if_drained(&mut self, node: usize) {
        if self.history.is_healed {
            self.history.retiring = None;
        } else if self.hosts_replica(node) || self.nodes[node].process.is_none() {
            self.schedule_in(RETIRE_CHECK_US, SimEvent::Retire { node });
        } else {
            trace::record(self.now_us, || format!("node {node} is drained and stops for good"));
            self.report.increment("node retired");
            self.history.has_retired = true;
            self.nodes[node].is_enabled = false;
            self.request_stop(node);
        }
    }

    /// Kills a node and replaces its disk with an empty one.
    pub(super) fn wipe(&mut self, node: usize, downtime: Duration) {
        let machine = &mut self.nodes[node];
        machine.downtime_us = downtime.as_micros() as u64;
        machine.is_wiped = true;
        self.end(node, ShutdownKind::Killed);
    }
}
