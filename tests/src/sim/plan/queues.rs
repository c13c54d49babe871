//! Dense plans with share groups.

use std::time::Duration;

use corelog_base::config::ShareOrder;
use corelog_wire::compression::Compression;

use super::super::history::QueueRules;
use super::super::random::Random;
use super::super::workload::TopicSpec;
use super::cluster::{producer, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target};

/// A group's name and order, the partitions of its topic, the milliseconds between bursts of records, and its members.
type QueuePlan = (&'static str, ShareOrder, i32, u64, usize);

impl Plan {
    /// Returns a short plan with an unordered and an ordered share group.
    pub(super) fn dense_queues(seed: u64, is_cluster: bool) -> Self {
        Self::dense_share_groups(seed, is_cluster, |plan, random| {
            let groups = [("jobs", ShareOrder::None, 2, 50, 4), ("steps", ShareOrder::Partition, 1, 300, 2)];
            plan.configure_queues(random, &groups)
        })
    }

    /// Returns a short plan with a share group that is ordered by key.
    pub(super) fn dense_key_order(seed: u64, is_cluster: bool) -> Self {
        Self::dense_share_groups(seed, is_cluster, |plan, random| {
            plan.configure_queues(random, &[("orders", ShareOrder::Key, 1, 100, 4)])
        })
    }

    fn dense_share_groups(
        seed: u64,
        is_cluster: bool,
        configure: fn(&mut Self, &mut Random) -> Vec<ClientPlan>,
    ) -> Self {
        let mut plan = Self::dense(seed, is_cluster, Target::ShareCoordinator, configure);
        if is_cluster {
            // Members still reach the leader after it has been replaced.
            let isolation = Fault::Partition(super::cluster::ALL, Direction::Both, Duration::from_millis(2_500));
            let at = Duration::from_millis(1_000 + Random::for_stream(seed, 4).below(2_500) as u64);
            plan.faults.push((plan.clients.len() + plan.faults.len(), at, Target::Leader, isolation));
        }
        plan
    }

    fn configure_queues(&mut self, random: &mut Random, groups: &[QueuePlan]) -> Vec<ClientPlan> {
        // A snapshot must fit into a segment. That of a group ordered by key has a range for almost every record.
        let is_by_key = groups.iter().any(|(_, order, ..)| *order == ShareOrder::Key);
        let settings = [
            ("group.share.min.record.lock.duration.ms", "1000"),
            ("group.share.assignment.interval.ms", "0"),
            ("group.share.min.heartbeat.interval.ms", "200"),
            ("group.share.heartbeat.interval.ms", "200"),
            ("group.share.min.session.timeout.ms", "2000"),
            ("group.share.session.timeout.ms", "2000"),
            ("share.coordinator.state.topic.num.partitions", "2"),
            ("share.coordinator.state.topic.segment.bytes", if is_by_key { "32768" } else { "4096" }),
            ("share.coordinator.snapshot.update.records.per.snapshot", *random.one_of(&["0", "5", "500"])),
            // A cluster must have finished pruning when its replicas are compared.
            ("share.coordinator.state.topic.prune.interval.ms", *random.one_of(&["300", "300000"])),
        ];
        for (node, (key, value)) in (0..self.nodes.len()).flat_map(|node| settings.map(|setting| (node, setting))) {
            self.nodes[node].config.set(key, value).unwrap_or_else(|error| panic!("{error}"));
        }
        let mut queues = Vec::new();
        let mut clients = Vec::new();
        for &(name, order, partitions, interval_ms, members) in groups {
            let backoff_ms = *random.one_of(&[0, 0, 30, 300]);
            let rules = QueueRules { name: name.to_owned(), order, backoff_ms };
            let topic =
                TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic(name, partitions, &[]) };
            clients.push(producer(&topic, interval_ms, true));
            if order == ShareOrder::Key {
                let ClientPlan::Producer(mut plan, mut config) = producer(&topic, interval_ms, true) else {
                    unreachable!("the plan is that of a producer")
                };
                plan.keys = *random.one_of(&[3, 8, 30]);
                // With many keys, the backlog exceeds the index, so that keys are deferred. Each record of a key takes a
                // commit, so the backlog that can be finished in time is smaller for a cluster and for few keys.
                plan.burst = match (plan.keys, self.is_cluster()) {
                    (3, _) => 1..4,
                    (8, true) => 2..6,
                    (_, true) => 5..15,
                    (_, false) => 15..35,
                };
                config.compression = *random.one_of(&[Compression::None, Compression::Lz4]);
                clients.push(ClientPlan::Producer(plan, config));
            }
            clients.extend((0..members).map(|_| ClientPlan::QueueMember(rules.clone())));
            self.topics.push(topic);
            queues.push(rules);
        }
        clients.insert(0, ClientPlan::QueueObserver(queues));
        clients
    }
}
