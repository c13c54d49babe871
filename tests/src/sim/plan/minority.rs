//! The last fault of a random cluster plan, which affects one node and lasts until the clients have made progress.

use std::time::Duration;

use super::super::random::Random;
use super::super::workload::TopicSpec;
use super::cluster::{producer, topic};
use super::{ClientPlan, Direction, Plan, Scenario};

/// A lasting fault of one node.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum MinorityFault {
    /// Its disk is full.
    DiskFull,
    /// It is cut off from the other nodes, but not from the clients.
    Isolated(Direction),
    /// All nodes are killed. The others restart, but its host drops all packets.
    AbsentAfterOutage,
}

impl MinorityFault {
    /// Returns the time that clients may need to progress in every partition again, once the fault has taken effect.
    pub fn progress_timeout(self) -> Duration {
        Duration::from_secs(match self {
            // Most of this allows for the slow disks of some plans.
            Self::DiskFull => 4,
            Self::Isolated(_) => 13,
            Self::AbsentAfterOutage => 30,
        })
    }
}

/// A [`MinorityFault`] with the topic and the clients that must make progress during it.
#[derive(Clone, Debug)]
pub struct MinorityPlan {
    /// The fault.
    pub fault: MinorityFault,
    /// Whether it affects the active controller, instead of the leader of the topic's first partition.
    pub affects_controller: bool,
    /// A topic with three replicas.
    pub topic: TopicSpec,
    /// A producer that writes to all partitions.
    pub producer: ClientPlan,
}

impl MinorityPlan {
    fn new(fault: MinorityFault, min_isr: &str, random: &mut Random) -> Self {
        let topic = topic("progress", 3, &[("min.insync.replicas", min_isr)]);
        let mut producer = producer(&topic, 100, random.chance(50));
        if let ClientPlan::Producer(plan, _) = &mut producer {
            // Keys spread the records over all partitions, also over one that is stalled.
            plan.keys = 20;
        }
        Self { fault, affects_controller: false, topic, producer }
    }
}

impl Plan {
    /// Returns the minority fault of this plan. Half of the random cluster plans have one.
    pub fn minority(&self) -> Option<MinorityPlan> {
        let mut random = Random::for_stream(self.seed, 0x3150);
        if let Some(scenario @ (Scenario::DeafLeader | Scenario::DeafController)) = self.scenario {
            let plan = MinorityPlan::new(MinorityFault::Isolated(Direction::Inbound), "1", &mut random);
            return Some(MinorityPlan { affects_controller: scenario == Scenario::DeafController, ..plan });
        }
        if self.scenario.is_some() || self.latency_max.is_some() || !random.chance(50) {
            return None;
        }

        // At the producer limit, brokers rightly refuse the new producer whose progress would be measured.
        if self.limits_producers() {
            return None;
        }

        let direction = *random.one_of(&[Direction::Both, Direction::Both, Direction::Inbound, Direction::Outbound]);
        let faults = [MinorityFault::DiskFull, MinorityFault::Isolated(direction), MinorityFault::AbsentAfterOutage];
        let fault = *random.one_of(&faults);
        let min_isr = *random.one_of(&["1", "2"]);
        Some(MinorityPlan::new(fault, min_isr, &mut random))
    }
}
