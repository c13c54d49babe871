//! Plans in which a fault meets a second one, or meets maintenance.

use super::super::history::ShutdownKind::{PowerCut, Stopped};
use super::super::random::Random;
use super::super::workload::Operation;
use super::cluster::{self, ALL, Roles, producer, topic};
use super::scenarios::{ms, restart};
use super::{ClientPlan, DiskChange, Fault, Plan, Target};

const MONTH_MS: i64 = 30 * 86_400_000;

impl Plan {
    /// Returns the plan of [`super::Scenario::OverlappingFaults`]. Consecutive seeds have different cases.
    pub(super) fn overlapping_faults(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let mut plan = Self::healthy_cluster(seed, &mut random, 3, 50);
        for node in &mut plan.nodes {
            node.config.set("log.retention.check.interval.ms", "500").expect("the interval is valid");
        }

        let mut min_isr = *random.one_of(&["1", "2"]);
        let mut replicas = 3;
        let unnoticed_loss = *random.one_of(&[DiskChange::FlipBit(0), DiskChange::Restore]);
        let downtime = ms(random.within(&(10..900)) as u64);

        // A fault for all nodes skips those that are already down.
        let faults = match seed % 8 {
            // The leader returns with fewer records before it is fenced, during maintenance.
            1 => vec![
                (1_000, Target::Follower(0), restart(Stopped, 8_000, 0)),
                (2_500, Target::Leader, Fault::SnapshotDisk),
                (3_500, Target::Leader, Fault::ChangeDisk(unnoticed_loss, downtime)),
            ],
            // The same after an outage of all nodes.
            2 => vec![
                (1_000, Target::Leader, Fault::SnapshotDisk),
                (2_000, Target::Leader, Fault::ChangeDisk(unnoticed_loss, downtime)),
                (2_001, Target::Follower(0), restart(PowerCut, *random.one_of(&[500, 1_500, 12_000]), 0)),
                (2_002, ALL, restart(PowerCut, 500, 0)),
            ],
            // A corrupt replica starts long before the only other one.
            3 => {
                replicas = 2;
                vec![
                    (2_000, Target::Leader, Fault::ChangeDisk(DiskChange::FlipBit(3), downtime)),
                    (2_001, Target::Followers, restart(PowerCut, 9_000, 0)),
                    (2_002, ALL, restart(PowerCut, 500, 0)),
                ]
            }
            // A node starts once without its disk.
            4 => {
                replicas = *random.one_of(&[1, 1, 3]);
                let node = Target::Node(random.below(3));
                vec![
                    (2_000, node, Fault::ChangeDisk(DiskChange::Unmount, downtime)),
                    (random.within(&(4_000..10_000)) as u64, node, Fault::ChangeDisk(DiskChange::Mount, downtime)),
                ]
            }
            // A follower has had a wrong clock since before its first record.
            5 if seed % 16 == 13 => vec![
                (0, Target::Follower(0), Fault::Clock(MONTH_MS)),
                (1, Target::Follower(0), Fault::Wipe(ms(100))),
                (8_000, ALL, Fault::Clock(0)),
                (9_000, Target::Leader, restart(Stopped, 100, 0)),
            ],
            // A follower starts with a clock that is a month ahead, the clock of the leader jumps, and the follower takes over.
            5 => {
                vec![
                    (2_000, Target::Follower(0), Fault::Clock(MONTH_MS)),
                    (2_001, Target::Follower(0), restart(Stopped, 100, 0)),
                    (4_000, Target::Leader, Fault::Clock(MONTH_MS)),
                    (5_000, Target::Leader, restart(Stopped, 100, 0)),
                    (6_000, ALL, Fault::Clock(0)),
                    (7_000, Target::Leader, restart(Stopped, 100, 0)),
                ]
            }
            // One node is demoted, and then the disk of another one fills up.
            case => {
                min_isr = if case == 0 { "1" } else { "2" };
                replicas = if case == 0 { 2 } else { 3 };
                let full = if case == 6 { Target::Follower(1) } else { Target::Leader };
                let mut faults = vec![
                    (1_000, Target::Follower(0), Fault::SlowDisk(ms(200), ms(22_000))),
                    (7_000, full, Fault::DiskFull(ms(16_000))),
                ];
                faults.extend([12_000, 14_000, 16_000, 18_000].map(|at| (at, ALL, Fault::ExpectCommits(ms(2_000)))));
                faults
            }
        };

        let mut topic = topic("plain", if replicas == 1 { 3 } else { 1 }, &[("min.insync.replicas", min_isr)]);
        topic.replication_factor = Some(replicas);
        let operator = ClientPlan::Operator(Vec::new(), None, ms(1_000));
        let clients = vec![producer(&topic, 100, true), operator, ClientPlan::SequentialReader("plain".to_owned())];
        plan.topics = vec![topic];
        plan.request_timeout = ms(2_000);
        plan.length = ms(faults.last().expect("each case has faults").0 + 4_000);
        plan.set_workload(clients, faults.into_iter().map(|(at, target, fault)| (ms(at), target, fault)).collect());
        plan
    }

    /// Returns the plan of [`super::Scenario::CorruptJournals`].
    pub(super) fn corrupt_journals(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let mut plan = Self::with_nodes(seed, &mut random, &[Roles::Both; 3]);
        for node in &mut plan.nodes {
            node.disk_slowdown = ("", 1);
        }
        plan.length = ms(7_000);

        let topic = topic("plain", 2, &[]);
        plan.topics = vec![topic.clone()];
        let mut clients = plan.configure_transactions(&mut random, ms(60));
        clients.push(producer(&topic, 50, true));
        clients.push(ClientPlan::Operator(vec![Operation::ElectPreferred], None, ms(1_000)));

        let at = ms(random.within(&(1_500..3_000)) as u64);
        let mut faults = Vec::new();
        for node in 0..[1, 3, 2, 3][seed as usize % 4] {
            let downtime = ms(random.within(&(10..900)) as u64);
            faults.push((at, Target::Node(node), Fault::ChangeDisk(DiskChange::FlipBits, downtime)));
        }
        let target = *random.one_of(&[Target::Controller, Target::Leader]);
        faults.push((ms(6_500), target, Fault::ChangeDisk(DiskChange::CorruptMetadata, ms(100))));
        plan.set_workload(clients, faults);
        plan
    }

    /// Returns the plan of [`super::Scenario::LossyDisks`].
    pub(super) fn lossy_disks(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0);
        let roles = [[Roles::Controller; 3], [Roles::Broker; 3]].concat();
        let mut plan = Self::with_nodes(seed, &mut random, &roles);
        plan.length = ms(8_000);

        let topic = topic("plain", 2, &[]);
        let operator = ClientPlan::Operator(vec![Operation::ElectPreferred], None, ms(1_000));
        let clients = vec![producer(&topic, 50, true), producer(&topic, 100, false), operator];
        plan.topics = vec![topic];

        let mut faults = Vec::new();
        for _ in 0..random.below(6) {
            let (target, fault) = cluster::fault(&mut random, roles.len(), clients.len());
            faults.push((ms(random.below(8_000) as u64), target, fault));
        }

        // The disks fail in one outage, or one after another.
        let spacing_ms = *random.one_of(&[0, 300, 2_000]);
        for index in 0..*random.one_of(&[1, 2, 3]) {
            let node = Target::Node(3 + index);
            let at = ms(2_500 + index as u64 * spacing_ms);
            let change = *random.one_of(&[DiskChange::FlipBit(0), DiskChange::FlipBit(2 + index), DiskChange::Restore]);
            faults.push((at - ms(500), node, Fault::SnapshotDisk));
            faults.push((at, node, Fault::ChangeDisk(change, ms(random.within(&(10..1_500)) as u64))));
        }
        plan.set_workload(clients, faults);
        plan
    }
}
