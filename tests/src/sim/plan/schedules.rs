//! Dense plans with scheduled delivery.

use std::time::Duration;

use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::super::workload::TopicSpec;
use super::cluster::{producer, topic};
use super::{ClientPlan, Fault, Plan, Target, Trigger};

/// The largest step of a wall clock, in milliseconds. A record may wait for as long as a clock was set back.
const CLOCK_STEP_MS_MAX: i64 = 1_500;

impl Plan {
    /// Returns a short plan with a schedule, whose leader crashes and whose clock is stepped.
    pub(super) fn dense_schedules(seed: u64, is_cluster: bool) -> Self {
        let mut plan = Self::dense(seed, is_cluster, Target::ScheduleLeader, Self::configure_schedules);
        let mut random = Random::for_stream(seed, 4);
        let leader = if is_cluster { Target::ScheduleLeader } else { Target::Node(0) };
        for _ in 0..2 {
            let end = *random.one_of(&[ShutdownKind::Killed, ShutdownKind::PowerCut]);
            let downtime = Duration::from_millis(100);
            let restart = Fault::Restart { end, shards: 2, downtime, recovery_power_cuts: 0, trigger: Trigger::Now };
            for fault in [restart, Fault::Clock(random.below(3_000_000) as i64 - 1_500_000)] {
                let at = Duration::from_micros(random.below(plan.length.as_micros() as usize) as u64);
                plan.faults.push((plan.clients.len() + plan.faults.len(), at, leader, fault));
            }
        }

        for (.., fault) in &mut plan.faults {
            if let Fault::Clock(skew_ms) = fault {
                *skew_ms %= CLOCK_STEP_MS_MAX;
            }
        }
        plan
    }

    fn configure_schedules(&mut self, random: &mut Random) -> Vec<ClientPlan> {
        // With memory for one record, each delivery reads the whole log. The backlog of a cluster that heals slowly, or a very
        // slow disk, would then outlast the run.
        let least = if self.is_cluster() { 3_000 } else { 1 };
        for node in &mut self.nodes {
            // From one record to all of them.
            node.config.schedule_memory_bytes = *random.one_of(&[Some(least), Some(3_000), Some(12_000), None]);
            node.config.transactions.topic_partitions = 2;
            if node.config.schedule_memory_bytes == Some(1) {
                node.disk_slowdown.1 = node.disk_slowdown.1.min(10);
            }
        }
        let topic = TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic("plain", 1, &[]) };
        let clients = vec![
            ClientPlan::ScheduleAdmin,
            ClientPlan::ScheduleProducer(None),
            ClientPlan::ScheduleProducer(None),
            ClientPlan::ScheduleProducer(Some("scheduler".into())),
            producer(&topic, 100, true),
        ];
        self.topics.push(topic);
        clients
    }
}
