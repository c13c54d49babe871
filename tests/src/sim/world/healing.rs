//! Checks of demotion and of the balancer, and moves between shards.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_base::io::Mark;
use corelog_base::types::METADATA_SHARD;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{MetadataRecord, ShardMove, balancer};
use corelog_shard::node::Machine;

use super::super::plan::{Fault, SICK_FOR, SICK_FROM, Scenario};
use super::super::report::mark_label;
use super::{SimEvent, World};

/// The time in which a cluster must overcome a sick disk, and a broken link.
const DISK_RECOVERY: Duration = Duration::from_secs(5);
const LINK_RECOVERY: Duration = Duration::from_secs(10);
/// The bound on the latency of later records. It allows for the outliers of the simulated disks and network.
const LATENCY_MAX: Duration = Duration::from_millis(200);

/// Longer than the balancer waits for reports and for its brokers to settle.
const REST: Duration = Duration::from_secs(15);
const REST_TIMEOUT: Duration = Duration::from_secs(300);

impl World {
    /// Moves about half of a node's replicas to random shards, like its own balancing but more often.
    pub(super) fn move_shards(&mut self, node: usize) {
        let broker_id = BrokerId(self.nodes[node].config.node_id);
        let process = self.nodes[node].process.as_mut().expect("process is running");
        let shard_count = process.shards().count();
        let core = usize::from(METADATA_SHARD.0);
        let Machine::Shard(shard) = &mut process.cores[core].machine else { return };

        let mut moves = Vec::new();
        for topic in shard.metadata().image().topics().filter(|topic| !topic.name().starts_with("__")) {
            for partition in topic.partitions().iter().filter(|it| it.replicas.contains(&broker_id)) {
                if self.random.chance(50) {
                    self.history.queues.may_move(topic.name(), partition.index.0);
                    moves.push(ShardMove {
                        topic_id: topic.id(),
                        partition: partition.index,
                        leader_epoch: partition.leader_epoch,
                        shard: self.random.below(shard_count) as u16,
                    });
                }
            }
        }

        if process.is_ready
            && !moves.is_empty()
            && shard.propose(&[MetadataRecord::MoveToShards { broker_id, moves }]).is_ok()
        {
            self.wake(node, core, self.now_us);
        }
    }

    fn marks(&self, mark: Mark) -> u64 {
        self.report.counters.get(mark_label(mark)).copied().unwrap_or(0)
    }

    fn demotions(&self) -> u64 {
        self.marks(Mark::SlowBrokerDemoted) + self.marks(Mark::UnreachableBrokerDemoted)
    }

    /// Runs the fault phase of [`Scenario::SickNode`], and checks the clients' progress while the fault lasts.
    pub(super) fn run_beside_sick_node(&mut self) {
        let Some((.., fault)) = self.plan.faults.first() else { return };
        let recovery = if matches!(fault, Fault::Partition(..)) { LINK_RECOVERY } else { DISK_RECOVERY };
        let end_us = self.now_us + self.plan.length.min(SICK_FROM + SICK_FOR).as_micros() as u64;
        self.run_for(SICK_FROM);
        let earlier_demotions = self.demotions();
        self.run_for(recovery - LATENCY_MAX);

        let commits = |world: &Self| world.history.transactions.counters.get("transaction: committed").copied();
        let mut commits_before = commits(self);
        let mut commits_due_us = self.now_us + DISK_RECOVERY.as_micros() as u64;
        let mut first = 0;
        while self.now_us + (LATENCY_MAX.as_micros() as u64) < end_us && self.history.violation().is_none() {
            let end = self.history.next_record();
            self.run_for(LATENCY_MAX);
            if let Some(record) = self.history.first_unacknowledged(first..end) {
                return self.history.fail(format!("record {record} is not acknowledged after {LATENCY_MAX:?}"));
            }
            first = end;

            if self.now_us >= commits_due_us {
                self.history.check(commits(self) > commits_before, || "transactions make no progress".to_owned());
                commits_before = commits(self);
                commits_due_us = self.now_us + DISK_RECOVERY.as_micros() as u64;
            }
        }

        let demotions = self.demotions() - earlier_demotions;
        self.history.check(demotions <= 1, || format!("one fault has caused {demotions} demotions"));
    }

    /// Checks that no node of [`Scenario::AllSlow`] was taken for an outlier.
    pub(super) fn check_no_demotion(&mut self) {
        self.history.check(self.demotions() == 0, || "a node was demoted although all are slow".to_owned());
    }

    /// Checks that the balancer comes to rest. In its scenario, a broker is then lost and returns.
    pub(super) fn check_balancer(&mut self) {
        self.run_until_at_rest("the last fault");
        if self.plan.scenario != Some(Scenario::Balancer) || self.history.violation().is_some() {
            return;
        }
        self.check_balance();

        let node = self.nodes.len() - 1;
        self.nodes[node].is_enabled = false;
        self.request_stop(node);
        self.run_until_at_rest("the loss of a broker");
        self.history.check(!self.hosts_replica(node), || format!("lost broker {node} still has replicas"));
        self.check_balance();

        self.nodes[node].is_enabled = true;
        self.schedule_in(0, SimEvent::Start { node });
        self.run_until_at_rest("the return of a broker");
        self.check_balance();
    }

    fn run_until_at_rest(&mut self, since: &str) {
        let mut moves = self.marks(Mark::BalancerMove);
        let mut quiet_from_us = self.now_us;
        self.run_while_pending(REST_TIMEOUT, since, |world| {
            let image = &world.history.metadata;
            let mut partitions = image.topics().flat_map(|topic| topic.partitions());
            let is_moving = partitions.any(|partition| partition.is_reassigning());
            if is_moving || moves != world.marks(Mark::BalancerMove) || image.demotions().next().is_some() {
                moves = world.marks(Mark::BalancerMove);
                quiet_from_us = world.now_us;
            }

            let is_at_rest = world.now_us >= quiet_from_us + REST.as_micros() as u64;
            (!is_at_rest).then(|| format!("the balancer is not at rest after {moves} moves"))
        });
    }

    /// Checks that the running brokers of a rack have nearly equal numbers of replicas, and that the partitions span the racks.
    fn check_balance(&mut self) {
        let image = self.history.metadata.clone();
        assert!(balancer::pinned(&image).is_empty(), "the scenario has no operator");

        let mut racks: BTreeMap<Option<&str>, BTreeMap<BrokerId, usize>> = BTreeMap::new();
        for broker in image.brokers().values().filter(|broker| !broker.is_fenced) {
            racks.entry(broker.rack.as_deref()).or_default().insert(broker.id, 0);
        }

        for topic in image.topics() {
            for partition in topic.partitions() {
                let mut spanned = 0;
                for counts in racks.values_mut() {
                    let members = counts.iter_mut().filter(|(id, _)| partition.replicas.contains(id));
                    spanned += usize::from(members.map(|(_, count)| *count += 1).count() > 0);
                }
                self.history.check(spanned == racks.len().min(partition.replicas.len()), || {
                    format!("{}-{} spans {spanned} of {} racks", topic.name(), partition.index, racks.len())
                });
            }
        }

        let is_even = |counts: &BTreeMap<BrokerId, usize>| {
            counts.values().max() <= counts.values().min().map(|it| it + 1).as_ref()
        };
        self.history
            .check(racks.values().all(is_even), || format!("the balancer rests with these replica counts: {racks:?}"));
    }
}
