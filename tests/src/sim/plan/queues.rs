//! Dense plans with share groups.

use std::time::Duration;

use super::super::history::QueueRules;
use super::super::random::Random;
use super::super::workload::TopicSpec;
use super::cluster::{producer, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target};

impl Plan {
    /// Returns a short plan with an unordered and an ordered share group.
    pub(super) fn dense_queues(seed: u64, is_cluster: bool) -> Self {
        let mut plan = Self::dense(seed, is_cluster, Target::ShareCoordinator, Self::configure_queues);
        if is_cluster {
            // Members still reach the leader after it has been replaced.
            let isolation = Fault::Partition(super::cluster::ALL, Direction::Both, Duration::from_millis(2_500));
            let at = Duration::from_millis(1_000 + Random::for_stream(seed, 4).below(2_500) as u64);
            plan.faults.push((plan.clients.len() + plan.faults.len(), at, Target::Leader, isolation));
        }
        plan
    }

    fn configure_queues(&mut self, random: &mut Random) -> Vec<ClientPlan> {
        let settings = [
            ("group.share.min.record.lock.duration.ms", "1000"),
            ("group.share.assignment.interval.ms", "0"),
            ("group.share.min.heartbeat.interval.ms", "200"),
            ("group.share.heartbeat.interval.ms", "200"),
            ("group.share.min.session.timeout.ms", "2000"),
            ("group.share.session.timeout.ms", "2000"),
            ("share.coordinator.state.topic.num.partitions", "2"),
            ("share.coordinator.state.topic.segment.bytes", "4096"),
            ("share.coordinator.snapshot.update.records.per.snapshot", *random.one_of(&["0", "5", "500"])),
            // A cluster must have finished pruning when its replicas are compared.
            ("share.coordinator.state.topic.prune.interval.ms", *random.one_of(&["300", "300000"])),
        ];
        for (node, (key, value)) in (0..self.nodes.len()).flat_map(|node| settings.map(|setting| (node, setting))) {
            self.nodes[node].config.set(key, value).unwrap_or_else(|error| panic!("{error}"));
        }
        let mut queues = Vec::new();
        let mut clients = Vec::new();
        for (name, partitions, interval_ms, members) in [("jobs", 2, 50, 4), ("steps", 1, 300, 2)] {
            let backoff_ms = *random.one_of(&[0, 0, 30, 300]);
            let rules = QueueRules { name: name.to_owned(), is_ordered: name == "steps", backoff_ms };
            let topic =
                TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic(name, partitions, &[]) };
            clients.push(producer(&topic, interval_ms, true));
            clients.extend((0..members).map(|_| ClientPlan::QueueMember(rules.clone())));
            self.topics.push(topic);
            queues.push(rules);
        }
        clients.insert(0, ClientPlan::QueueObserver(queues));
        clients
    }
}
