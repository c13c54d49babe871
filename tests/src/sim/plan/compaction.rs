//! Compaction during reassignment: an addition to random cluster plans, and a scenario.
//!
//! Tombstones and markers expire within a fraction of the time that a throttled copy takes. Leaders fail with records that
//! no other replica has, and stay away for long enough that the partition is compacted and copied meanwhile.

use std::time::Duration;

use super::super::history::ShutdownKind;
use super::super::random::Random;
use super::super::workload::Operation;
use super::cluster::{ALL, Roles, topic};
use super::{ClientPlan, Direction, Fault, Plan, Target, Trigger};

/// The percentage of random cluster plans that move compacted partitions.
const PLANS_PERCENT: u32 = 25;

/// The shortest fault phase. It allows for several rounds of compaction.
const LENGTH_MIN: Duration = Duration::from_secs(10);

/// How long a leader is cut off before it is killed. This is below every session timeout, so that it still leads then.
const ISOLATION: Duration = Duration::from_millis(300);

impl Plan {
    /// Adds the moves to some plans. They have a random stream of their own, so the rest of the plan is unaffected.
    pub(super) fn with_some_compacted_moves(self) -> Self {
        let mut random = Random::for_stream(self.seed, 0xc0c);
        if random.chance(PLANS_PERCENT) { self.with_compacted_moves(&mut random) } else { self }
    }

    /// Returns a plan that has only the moves, and in which one node never compacts.
    pub(super) fn compacted_moves(seed: u64) -> Self {
        let mut random = Random::for_stream(seed, 0xc0c);
        let mut plan = Self::with_nodes(seed, &mut random, &[Roles::Both; 3]).with_compacted_moves(&mut random);
        plan.topics.push(topic("plain", 1, &[]));

        let uncompacted = random.below(plan.nodes.len());
        for (index, node) in plan.nodes.iter_mut().enumerate() {
            node.disk_slowdown = ("", 1);
            node.config.replication.session_timeout_ms = 1_000;
            node.config.cleaner.backoff_ms = if index == uncompacted { 3_600_000 } else { 200 };
        }
        plan
    }

    fn with_compacted_moves(mut self, random: &mut Random) -> Self {
        self.length = self.length.max(LENGTH_MIN);
        for node in &mut self.nodes {
            // A node that compacts rarely still has the log as it was copied when it starts to lead.
            node.config.cleaner.backoff_ms = *random.one_of(&[200, 200, 5_000]);
        }

        let interval = Duration::from_millis(*random.one_of(&[200, 500]));
        for client in [ClientPlan::KeyDeleter, ClientPlan::Operator(vec![Operation::MoveCompacted], None, interval)] {
            self.clients.push((self.clients.len() + self.faults.len(), client));
        }

        if random.chance(80) {
            let at = Duration::from_millis(random.within(&(1_000..3_000)) as u64);
            let restart = Fault::Restart {
                end: ShutdownKind::Killed,
                shards: 1,
                downtime: Duration::from_millis(random.within(&(4_500..7_000)) as u64),
                recovery_power_cuts: 0,
                trigger: Trigger::Now,
            };
            for (at, fault) in
                [(at, Fault::Partition(ALL, Direction::Outbound, 2 * ISOLATION)), (at + ISOLATION, restart)]
            {
                self.faults.push((self.clients.len() + self.faults.len(), at, Target::TombstoneLeader, fault));
            }
            self.faults.sort_by_key(|(_, at, ..)| *at);
        }
        self
    }
}
