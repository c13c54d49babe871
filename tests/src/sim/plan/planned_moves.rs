//! The plan of [`super::Scenario::PlannedMoves`].

use std::time::Duration;

use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::super::workload::{Operation, PlainProducerPlan};
use super::cluster::{ALL, topic};
use super::{ClientPlan, Fault, Plan, Target, Trigger};

const PARTITIONS: i32 = 3;

impl Plan {
    /// Returns a plan without failures. The seed selects the kind of change.
    pub(super) fn planned_moves(seed: u64) -> Self {
        let ms = Duration::from_millis;
        let mut random = Random::for_stream(seed, 0);
        let mut plan = Self::healthy_cluster(seed, &mut random, 4, 50);
        plan.length = ms(4_000);
        for node in &mut plan.nodes {
            node.shards = 2;
        }

        let mut clients = Vec::new();
        plan.topics.clear();
        for (name, acks) in [("plain", -1), ("leader-acks", 1)] {
            let may_retry = !seed.is_multiple_of(4);
            let producer = PlainProducerPlan { topic: name.to_owned(), partitions: PARTITIONS, acks, may_retry };
            clients.extend([ClientPlan::PlainProducer(producer), ClientPlan::SequentialReader(name.to_owned())]);
            plan.topics.push(topic(name, PARTITIONS, &[("min.insync.replicas", "1")]));
        }

        let mut faults = vec![(ms(0), ALL, Fault::SlowDisk(ms(*random.one_of(&[1, 4])), plan.length))];
        let shard_moves = (1..6).map(|round| (ms(700 * round), Target::Node(random.below(4)), Fault::MoveShards));
        match seed % 4 {
            0 => faults.extend(shard_moves),
            1 => {
                faults.extend(shard_moves);
                clients.push(ClientPlan::Operator(vec![Operation::Reassign, Operation::ElectPreferred], None, ms(150)));
            }
            2 => {
                let end = ShutdownKind::Stopped;
                let restart =
                    Fault::Restart { end, shards: 2, downtime: ms(200), recovery_power_cuts: 0, trigger: Trigger::Now };
                faults.push((ms(500), Target::Leader, restart.clone()));
                faults.push((ms(2_500), Target::Controller, restart));
                clients.push(ClientPlan::Operator(vec![Operation::ElectPreferred], None, ms(150)));
            }
            // The node is demoted.
            _ => faults = vec![(ms(0), Target::Leader, Fault::SlowDisk(ms(120), plan.length))],
        }
        plan.set_workload(clients, faults);
        plan
    }
}
