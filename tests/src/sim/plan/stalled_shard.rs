//! A node with several shards, of which the busiest one stops running for a while.

use std::time::Duration;

use super::super::workload::TopicSpec;
use super::overload::producer;
use super::steady::topic;
use super::{LONG_TIMEOUT, NodePlan, Plan, small_config};

const JOURNAL_FILE_BYTES: u64 = 512 << 10;
const SHARDS: u32 = 4;
/// Enough to have producers of both kinds on every shard.
const PRODUCERS: u32 = 3 * SHARDS;

impl Plan {
    /// Returns the plan of [`super::Scenario::StalledShard`]. Every topic has one partition. The first topic has many heavy
    /// producers, and each of the others has a light one.
    pub(super) fn stalled_shard(seed: u64) -> Self {
        // The heavy producers would otherwise move to the shard of their partition.
        let config = small_config(JOURNAL_FILE_BYTES, &[("corelog.connection.move.requests", "0")]);
        let single = |name: &str| TopicSpec { partitions: 1, ..topic(name, ("cleanup.policy", "delete")) };

        let mut plan = Self::steady(seed);
        plan.nodes = vec![NodePlan::single(config, SHARDS, ("", 1))];
        plan.topics = vec![single("plain")];
        plan.request_timeout = LONG_TIMEOUT;
        plan.length = Duration::from_secs(2);

        let mut clients = vec![producer("plain", 100, 60..100); PRODUCERS as usize];
        for number in 0..PRODUCERS {
            let name = format!("light-{number}");
            plan.topics.push(single(&name));
            clients.push(producer(&name, 30, 1..3));
        }
        plan.set_workload(clients, Vec::new());
        plan
    }
}
