//! Checks that clients make progress while one node is still faulty.
//!
//! The other checks of liveness begin once all faults have ended, so they miss a cluster that waits for a faulty node.

use std::time::Duration;

use corelog_base::types::Offset;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::quorum::Role;

use super::super::history::ShutdownKind;
use super::super::plan::{ClientPlan, MinorityFault, MinorityPlan, Target};
use super::super::trace;
use super::{SimEvent, World};

/// Time after which a fault has taken effect: requests in flight have ended, and free space has been measured.
const ONSET: Duration = Duration::from_millis(1_500);

/// Time after its session timeout by which an isolated node has noticed that its followers are silent.
const ISOLATION_DELAY: Duration = Duration::from_secs(3);

/// Time within which an isolated node closes a connection on which it has no records to send.
const DISCONNECT_DELAY: Duration = Duration::from_secs(6);

/// The duration of the fault, unless it is ended earlier.
const FAULT_US_MAX: u64 = 60_000_000;

impl World {
    /// Replaces the clients with those of `plan`, injects its fault, checks their progress and ends the fault.
    pub(super) fn run_minority_fault(&mut self, plan: MinorityPlan) {
        if self.history.violation().is_some() {
            return;
        }
        let topic = plan.topic.rules.name.clone();
        self.stop_clients();
        self.create_topic(plan.topic);
        self.spawn_unnumbered(&plan.producer);
        let reader = self.spawn_unnumbered(&ClientPlan::SequentialReader(topic.clone()));
        self.expect_progress(reader, &topic, Duration::from_secs(60), "the start of the clients");
        if self.history.violation().is_some() {
            return;
        }

        let partitions = self.history.metadata.topic_by_name(&topic).expect("the topic was created").partitions();
        let controller = self.controller().map(|node| BrokerId(node as i32));
        let node = if plan.affects_controller { controller } else { partitions[0].leader };
        let Some(node) = node.filter(|node| self.has_quorum_without(*node)) else { return };
        let node = node.0 as usize;
        trace::record(self.now_us, || format!("MINORITY FAULT: {:?} on node {node}", plan.fault));
        self.begin_minority_fault(plan.fault, node);

        let began_us = self.now_us;
        self.run_for(ONSET);
        let since = format!("{ONSET:?} into {:?} on node {node}", plan.fault);
        self.expect_progress(reader, &topic, plan.fault.progress_timeout(), &since);
        if let MinorityFault::Isolated(_) = plan.fault {
            self.expect_no_appends(node, &topic, began_us);
            self.expect_disconnects(node);
        }

        self.end_minority_fault(node);
        self.finish_clients();
    }

    fn has_quorum_without(&self, node: BrokerId) -> bool {
        let control = self.nodes[node.0 as usize].process.as_ref().map(|process| process.control());
        let voters: Vec<_> = control.iter().flat_map(|it| it.membership().with_role(Role::Voter)).collect();
        let running = voters.iter().filter(|id| **id != node && self.nodes[id.0 as usize].is_enabled);
        2 * running.count() > voters.len()
    }

    fn begin_minority_fault(&mut self, fault: MinorityFault, node: usize) {
        let until_us = self.now_us + FAULT_US_MAX;
        match fault {
            MinorityFault::DiskFull => self.fill_disk(node, until_us),
            MinorityFault::Isolated(direction) => self.partition(&[node], Target::Nodes(u8::MAX), direction, until_us),
            MinorityFault::AbsentAfterOutage => {
                for other in 0..self.nodes.len() {
                    if other != node && self.nodes[other].process.is_some() {
                        self.nodes[other].downtime_us = 1 + self.random.below(1_000_000) as u64;
                        self.end(other, ShutdownKind::Killed);
                    }
                }
                self.nodes[node].downtime_us = FAULT_US_MAX;
                self.end(node, ShutdownKind::PowerCut);
            }
        }
    }

    fn end_minority_fault(&mut self, node: usize) {
        trace::record(self.now_us, || "the minority fault ends".to_owned());
        self.peers.heal();

        let machine = &mut self.nodes[node];
        machine.full_until = machine.full_until.min(self.now_us);
        machine.powered_off_until = 0;
        self.restore_disk_space(node);
        self.schedule_in(0, SimEvent::Start { node });
    }

    /// Checks that `reader` gets a record of every partition that is not committed yet.
    fn expect_progress(&mut self, reader: usize, topic: &str, timeout: Duration, since: &str) {
        let partitions = self.history.metadata.topic_by_name(topic).map_or(0, |it| it.partitions().len() as i32);
        let ends: Vec<_> = (0..partitions).map(|partition| self.history.committed_end(topic, partition)).collect();
        self.run_while_pending(timeout, since, |world| {
            let (partition, end) =
                (0..).zip(&ends).find(|(index, end)| world.read_position(reader, *index) <= **end)?;
            Some(format!("no record of {topic}-{partition} at or after offset {end} was produced and consumed"))
        });
    }

    /// Checks that an isolated node has stopped accepting records, which it could only lose.
    fn expect_no_appends(&mut self, node: usize, topic: &str, isolated_at_us: u64) {
        let session = Duration::from_millis(self.nodes[node].config.replication.session_timeout_ms);
        let noticed_at_us = isolated_at_us + (session + ISOLATION_DELAY).as_micros() as u64;
        self.run_until(noticed_at_us.max(self.now_us), |_| false);

        // The running producer has moved on, so a new one starts with the stale metadata of that node.
        let before = self.log_ends(node, topic);
        self.spawn_misdirected_producer(node, topic);
        self.run_for(Duration::from_millis(1_500));
        let after = self.log_ends(node, topic);
        self.history.check(before == after, || {
            format!("isolated node {node} accepted records for {topic}: its logs ended at {before:?}, now at {after:?}")
        });
    }

    /// Checks that an isolated node closes its connections. The simulated clients leave it by their short timeouts, but
    /// real ones with default settings would stay for minutes.
    fn expect_disconnects(&mut self, node: usize) {
        // A node that still receives metadata sends its clients away by errors.
        if !self.is_isolated(node) {
            return;
        }

        let links = self.links_to(node);
        self.run_while_pending(DISCONNECT_DELAY, "the isolation was noticed", |world| {
            let link = links.iter().find(|link| world.links.contains_key(link))?;
            Some(format!("isolated node {node} keeps connection {link} open"))
        });
    }

    fn is_isolated(&self, node: usize) -> bool {
        let control = self.nodes[node].process.as_ref().map(|process| process.control());
        control.and_then(|control| control.metrics().control).is_some_and(|metrics| metrics.is_isolated)
    }

    /// Returns the log end offsets of the partitions that `node` leads according to its own metadata.
    fn log_ends(&self, node: usize, topic: &str) -> Vec<Offset> {
        let mut ends = Vec::new();
        for shard in self.nodes[node].process.iter().flat_map(|process| process.shards()) {
            for log in shard.logs().iter().filter(|log| log.topic() == topic) {
                let assignment = shard.metadata().image().partition(log.topic_id(), PartitionIndex(log.index()));
                if assignment.is_some_and(|it| it.leader == Some(BrokerId(node as i32))) {
                    ends.push(log.log_end());
                }
            }
        }
        ends
    }
}
