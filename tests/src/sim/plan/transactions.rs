//! The transactional workload: an addition to random plans, and dense plans that have nothing else.

use std::time::Duration;

use corelog_base::types::Durability;

use super::super::history::{ShutdownKind, TopicRules};
use super::super::random::Random;
use super::super::workload::{Operation, PLAIN_TOPIC, TRIMMED_TOPIC, TopicSpec, TransactionPlan};
use super::cluster::{self, Roles};
use super::{ClientPlan, Direction, DiskPlan, Fault, Plan, Target, Trigger, fault, fault_rates};

/// The percentage of random plans that have transactions.
const PLANS_PERCENT: u32 = 35;

/// The transactional id whose coordinator is [`Target::TransactionCoordinator`].
pub const TARGET_TRANSACTIONAL_ID: &str = "txn-0";

/// Duration of the fault phase of a dense plan.
const DENSE_LENGTH: Duration = Duration::from_secs(6);

impl Plan {
    /// Adds transactions to some plans. They have a random stream of their own, so the rest of the plan is unaffected.
    pub(super) fn with_some_transactions(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 2);
        if random.chance(PLANS_PERCENT) {
            let interval_ms = if self.is_cluster() { 100 } else { 400 };
            let clients = self.configure_transactions(&mut random, Duration::from_millis(interval_ms));
            let first = self.clients.len() + self.faults.len();
            self.clients.extend((first..).zip(clients));
        }
        self
    }

    /// Returns a short plan with frequent transactions and faults.
    pub(super) fn dense_transactions(seed: u64, is_cluster: bool) -> Self {
        let configure =
            |plan: &mut Self, random: &mut Random| plan.configure_transactions(random, Duration::from_millis(20));
        Self::dense(seed, is_cluster, Target::TransactionCoordinator, configure)
    }

    /// Returns a short plan with frequent faults, many of which hit `coordinator`. `configure` adds the topics and settings,
    /// and returns the clients.
    pub(super) fn dense(
        seed: u64,
        is_cluster: bool,
        coordinator: Target,
        configure: fn(&mut Self, &mut Random) -> Vec<ClientPlan>,
    ) -> Self {
        let mut random = Random::for_stream(seed, 3);
        let mut plan = match is_cluster {
            true => {
                let roles = [[Roles::Both; 3].as_slice(), &[Roles::Broker; 2][..random.below(3)]].concat();
                Self::with_nodes(seed, &mut random, &roles)
            }
            false => Self { topics: Vec::new(), ..Self::without_transactions(seed) },
        };
        plan.disk =
            *random.one_of(&[DiskPlan::Healthy, DiskPlan::Healthy, DiskPlan::Healthy, DiskPlan::TransientErrors]);
        plan.fault_rates = fault_rates(&mut random, plan.disk);
        plan.length = DENSE_LENGTH;
        plan.is_probed = !is_cluster && plan.disk == DiskPlan::Healthy;
        plan.nodes.iter_mut().for_each(|node| node.config.groups.topic_segment_bytes = 4_096);
        let mut clients = configure(&mut plan, &mut random);
        if is_cluster {
            let operations = vec![Operation::ElectPreferred, Operation::Reassign];
            clients.push(ClientPlan::Operator(operations, None, Duration::from_millis(500)));
        }
        let faults = (0..if is_cluster { 6 } else { 4 }).map(|_| {
            let (target, fault) = match is_cluster {
                true => cluster::fault(&mut random, plan.nodes.len(), clients.len()),
                false => (Target::Node(0), fault(&mut random, clients.len())),
            };
            let target = if target == Target::Coordinator { coordinator } else { target };
            (Duration::from_micros(random.below(DENSE_LENGTH.as_micros() as usize) as u64), target, shortened(fault))
        });
        let mut faults: Vec<_> = faults.collect();
        // A leader or coordinator loses the end of its log.
        for _ in 0..2 {
            let at = Duration::from_micros(random.below(DENSE_LENGTH.as_micros() as usize) as u64);
            let stall = Duration::from_millis(random.within(&(20..400)) as u64);
            let downtime = Duration::from_millis(200);
            let mut target = Target::Node(0);
            if is_cluster {
                target = *random.one_of(&[Target::Leader, coordinator]);
                let others = *random.one_of(&[Target::Followers, Target::Controller, cluster::ALL]);
                faults.push((at, target, Fault::Partition(others, Direction::Outbound, stall + downtime)));
            }
            let trigger = if is_cluster { Trigger::Now } else { Trigger::AfterDiskStall(stall) };
            let shards = 1 + random.below(3) as u32;
            let restart =
                Fault::Restart { end: ShutdownKind::PowerCut, shards, downtime, recovery_power_cuts: 0, trigger };
            faults.push((if is_cluster { at + stall } else { at }, target, restart));
        }
        faults.retain(|(at, ..)| *at < DENSE_LENGTH);
        plan.set_workload(clients, faults);
        plan.with_some_healing()
    }

    /// Adds the topics and settings. Returns the clients, of which the first must not crash.
    pub(super) fn configure_transactions(&mut self, random: &mut Random, interval: Duration) -> Vec<ClientPlan> {
        // An expiration would write while the final shutdown of a cluster expects identical replicas.
        let id_expiration_ms = if self.is_cluster() { i32::MAX } else { *random.one_of(&[700, i32::MAX, i32::MAX]) };
        for node in &mut self.nodes {
            let config = &mut node.config.transactions;
            config.topic_partitions = 2;
            config.topic_segment_bytes = 4_096;
            config.id_expiration_ms = id_expiration_ms.into();
        }
        let compaction = [
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "0.01"),
            ("delete.retention.ms", *random.one_of(&["500", "86400000"])),
        ];
        let deleting = *random.one_of(&[(TRIMMED_TOPIC, &[][..]), ("txn-short", &[("retention.ms", "700")])]);
        let mut clients = vec![ClientPlan::TransactionObserver];
        for (partitions, (name, configs)) in
            [(2, (PLAIN_TOPIC, &[][..])), (1, ("txn-keyed", &compaction)), (1, deleting)]
        {
            let is_compacted = name == "txn-keyed";
            let has_retention = name == "txn-short";
            let rules = TopicRules { name: name.to_owned(), level: Durability::Fsync, is_compacted, has_retention };
            let configs = [("segment.bytes", "16384"), ("segment.ms", "400")].iter().chain(configs);
            let configs = configs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            self.topics.push(TopicSpec {
                rules,
                partitions,
                replication_factor: self.is_cluster().then_some(3),
                configs,
            });
            clients.extend(random.chance(50).then(|| ClientPlan::Reader(name.to_owned())));
        }
        // The last producer is a rival of one of the others, and takes over its id from time to time.
        for (id, is_v2, slowdown) in
            [(0, random.chance(50), 1), (1, false, 1), (2, true, 1), (random.below(3), random.chance(50), 10)]
        {
            clients.push(ClientPlan::TransactionalProducer(TransactionPlan {
                transactional_id: format!("txn-{id}").into(),
                is_v2,
                timeout_ms: *random.one_of(&[300, 1_500, 4_000]),
                interval: interval * slowdown,
                late_percent: *random.one_of(&[2, 10, 25]),
            }));
        }
        clients
    }
}

/// Limits a fault to a third of a dense plan, and spares the observer, which must deliver the late requests.
fn shortened(mut fault: Fault) -> Fault {
    match &mut fault {
        Fault::Restart { downtime: duration, .. }
        | Fault::SlowNetwork(_, duration)
        | Fault::StallCore(_, duration)
        | Fault::StallDisk(duration)
        | Fault::DiskFull(duration)
        | Fault::StallClient(_, duration) => *duration = (*duration / 2).min(DENSE_LENGTH / 3),
        Fault::ClientCrash(number) => *number = (*number).max(1),
        _ => {}
    }
    fault
}
