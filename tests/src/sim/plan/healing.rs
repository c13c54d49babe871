//! Plans for demotion, moves between shards and the balancer.

use std::time::Duration;

use corelog_base::config::{BalancerMode, BrokerConfig};

use super::super::disk::RateLimit;
use super::super::random::Random;
use super::cluster::{Roles, member, producer, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target};

/// The start of the fault of [`super::Scenario::SickNode`].
pub const SICK_FROM: Duration = Duration::from_secs(3);
/// Its duration, which covers a probation.
pub const SICK_FOR: Duration = Duration::from_secs(25);

/// The time after which the balancer replaces a broker.
const NODE_TIMEOUT_MS: &str = "8000";

impl Plan {
    /// Adds moves between shards to most plans, and lasting faults and the balancer to some. They have a random stream of their own.
    pub(super) fn with_some_healing(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 0x5ea1);
        let length_us = self.length.as_micros() as usize;
        let mut faults = Vec::new();

        for _ in 0..*random.one_of(&[0, 2, 6, 20]) {
            let at = Duration::from_micros(random.below(length_us) as u64);
            faults.push((at, Target::Node(random.below(self.nodes.len())), Fault::MoveShards));
        }

        if self.is_cluster() && random.chance(30) {
            let at = Duration::from_micros(random.below(length_us / 2) as u64);
            let duration = self.length - at;
            let any = Target::Node(random.below(self.nodes.len()));
            let direction = *random.one_of(&[Direction::Both, Direction::Inbound, Direction::Outbound]);
            let fault = match random.below(3) {
                0 => Fault::SlowDisk(Duration::from_millis(*random.one_of(&[150, 400, 1_000])), duration),
                1 => Fault::StallDisk(duration),
                _ => Fault::Partition(Target::Follower(0), direction, duration),
            };
            faults.push((at, *random.one_of(&[any, Target::Leader, Target::Controller]), fault));
        }

        // The checks of a corrupt segment expect its replica to stay.
        let has_corruption = self.faults.iter().any(|(.., fault)| *fault == Fault::Corrupt);
        if self.is_cluster() && !has_corruption && random.chance(20) {
            self.enable_balancer();
        }

        let numbers =
            self.clients.iter().map(|(number, _)| *number).chain(self.faults.iter().map(|(number, ..)| *number));
        let first = numbers.max().map_or(0, |last| last + 1);
        self.faults.extend((first..).zip(faults).map(|(number, (at, target, fault))| (number, at, target, fault)));
        self
    }

    fn enable_balancer(&mut self) {
        for node in &mut self.nodes {
            node.config.set(BalancerMode::KEY, "on").expect("the mode is valid");
            node.config.set("corelog.balancer.node.timeout.ms", NODE_TIMEOUT_MS).expect("the timeout is valid");
        }
    }

    /// Returns whether the controller moves replicas by itself.
    pub fn has_balancer(&self) -> bool {
        self.nodes[0].config.replication.balancer_mode == BalancerMode::On
    }

    /// Returns `nodes` healthy nodes with the default timeouts, and a topic with an idempotent producer and a reader.
    pub(super) fn healthy_cluster(seed: u64, random: &mut Random, nodes: usize, interval_ms: u64) -> Self {
        let mut plan = Self::with_nodes(seed, random, &vec![Roles::Both; nodes]);
        for node in &mut plan.nodes {
            node.disk_slowdown = ("", 1);
            node.config.replication = BrokerConfig::default().replication;
        }
        plan.message_delay_us = 40;
        plan.poll_delay_us = 60;
        plan.request_timeout = Duration::from_secs(30);

        let topic = topic("plain", 6, &[("min.insync.replicas", *random.one_of(&["1", "2"]))]);
        let mut producer = producer(&topic, interval_ms, true);
        if let ClientPlan::Producer(plan, _) = &mut producer {
            // Keys spread the records over all partitions.
            plan.keys = 50;
        }
        plan.clients = vec![(0, producer), (1, ClientPlan::SequentialReader("plain".to_owned()))];
        plan.topics = vec![topic];
        plan
    }

    /// Returns the plan of [`super::Scenario::SickNode`].
    pub(super) fn sick_node(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let nodes = *random.one_of(&[3, 3, 3, 4, 5]);
        let mut plan = Self::healthy_cluster(seed, &mut random, nodes, 50);

        let mut clients: Vec<_> = plan.clients.drain(..).map(|(_, client)| client).collect();
        clients.push(member());
        clients.extend(plan.configure_transactions(&mut random, Duration::from_millis(200)));

        let target =
            *random.one_of(&[Target::Leader, Target::Follower(0), Target::Controller, Target::TransactionCoordinator]);
        let (target, fault) = match seed % 3 {
            0 => (target, Fault::SlowDisk(Duration::from_secs(1), SICK_FOR)),
            1 => (target, Fault::StallDisk(SICK_FOR)),
            _ => {
                let first = random.below(nodes);
                let second = (first + 1 + random.below(nodes - 1)) % nodes;
                let direction = *random.one_of(&[Direction::Both, Direction::Inbound, Direction::Outbound]);
                (Target::Node(first), Fault::Partition(Target::Node(second), direction, SICK_FOR))
            }
        };
        plan.length = SICK_FROM + SICK_FOR;
        let mut faults = vec![(SICK_FROM, target, fault)];
        match seed % 12 {
            // The disk works for a moment each second.
            1 => {
                let node = Target::Node(random.below(nodes));
                let stall = |second| {
                    (SICK_FROM + Duration::from_secs(second), node, Fault::StallDisk(Duration::from_millis(970)))
                };
                faults = (0..SICK_FOR.as_secs()).map(stall).collect();
            }
            // The broken link may separate the only two replicas.
            2 | 8 => {
                plan.topics[0] = topic("plain", 6, &[("min.insync.replicas", "1")]);
                plan.topics[0].replication_factor = Some(2);
            }
            // Another node has just recovered, and is still demoted.
            7 => {
                faults[0].1 = Target::Node(1);
                faults.push((
                    Duration::ZERO,
                    Target::Node(2),
                    Fault::StallDisk(SICK_FROM - Duration::from_millis(500)),
                ));
            }
            _ => {}
        }
        plan.set_workload(clients, faults);
        plan
    }

    /// Returns the plan of [`super::Scenario::AllSlow`].
    pub(super) fn all_slow(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let mut plan = Self::healthy_cluster(seed, &mut random, 3, 20);
        plan.length = Duration::from_secs(600);

        if seed.is_multiple_of(2) {
            for node in 0..plan.nodes.len() {
                let delay = Duration::from_millis(random.within(&(300..1_000)) as u64);
                plan.faults.push((2 + node, Duration::ZERO, Target::Node(node), Fault::SlowDisk(delay, plan.length)));
            }
        } else {
            // The producer offers far more.
            let limit = RateLimit::shared(60_000, 15, 500_000);
            plan.faults.push((2, Duration::ZERO, super::cluster::ALL, Fault::LimitDisk(limit)));
        }
        plan
    }

    /// Returns the plan of [`super::Scenario::Balancer`].
    pub(super) fn balancer(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let roles = [[Roles::Both; 3].as_slice(), &[Roles::Broker; 2][..1 + random.below(2)]].concat();
        let mut plan = Self::with_nodes(seed, &mut random, &roles);
        plan.enable_balancer();
        plan.length = Duration::from_secs(20);

        let topic = topic("plain", 8, &[]);
        let clients = vec![ClientPlan::Observer, producer(&topic, 200, true), member()];
        plan.topics = vec![topic];

        let mut faults = Vec::new();
        for (index, node) in plan.nodes.iter_mut().enumerate().skip(3) {
            node.is_initial = false;
            faults.push((Duration::from_millis(random.below(2_000) as u64), Target::Node(index), Fault::Join));
        }
        for _ in 0..random.below(5) {
            let (target, fault) = super::cluster::fault(&mut random, roles.len(), clients.len());
            faults.push((Duration::from_millis(random.within(&(6_000..20_000)) as u64), target, fault));
        }
        plan.set_workload(clients, faults);
        plan.with_some_healing()
    }
}
