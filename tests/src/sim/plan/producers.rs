//! Producers that raise their epoch, and small limits on producer state.

use std::time::Duration;

use super::super::random::Random;
use super::super::workload::{EpochProducerPlan, TopicSpec};
use super::scenarios::ms;
use super::steady::topic;
use super::{ClientPlan, DiskPlan, Fault, LONG_TIMEOUT, Plan, Target};

/// Share of the plans with a producer that raises its epoch.
const PLANS_PERCENT: u32 = 50;

/// Share of those in which short-lived producers exceed the limit on producer state.
const LIMITED_PERCENT: u32 = 30;

impl Plan {
    /// Adds the producers to some plans. They have a random stream of their own, and no fault targets them.
    pub(super) fn with_some_epoch_producers(mut self) -> Self {
        let mut random = Random::for_stream(self.seed, 0xe90c);
        if self.disk == DiskPlan::SilentCorruption || !random.chance(PLANS_PERCENT) {
            return self;
        }

        // The first topic never deletes records.
        let plan = EpochProducerPlan {
            topic: self.topics[0].rules.name.clone(),
            partitions: self.topics[0].partitions,
            interval: Duration::from_millis(if self.is_cluster() { 100 } else { 300 }),
            delivery_timeout: 4 * self.request_timeout,
            is_short_lived: false,
        };
        let mut added = vec![plan.clone()];

        let partitions: i32 = self.topics.iter().map(|topic| topic.partitions).sum();
        if random.chance(LIMITED_PERCENT) && self.request_timeout < LONG_TIMEOUT && partitions < 20 {
            self.limit_producers(*random.one_of(&[16, 32, 64]), plan.delivery_timeout);
            let short_lived = EpochProducerPlan { interval: plan.interval / 10, is_short_lived: true, ..plan };
            added.extend([short_lived.clone(), short_lived]);
        }

        let first = self.clients.len() + self.faults.len();
        self.clients.extend((first..).zip(added.into_iter().map(ClientPlan::EpochProducer)));
        self
    }

    /// Returns the plan of [`super::Scenario::RefusedMoves`].
    ///
    /// The shards are near their limit on producer state, so one refuses a new producer that another would accept. With many
    /// producers and moves, some move begins between two batches that are pipelined.
    pub(super) fn refused_moves(seed: u64) -> Self {
        const PARTITIONS: i32 = 4;
        const PRODUCERS: usize = 16;

        let mut random = Random::for_stream(seed, 0);
        let mut plan = Self::steady(seed);
        plan.nodes[0].shards = 3;
        plan.topics = vec![TopicSpec { partitions: PARTITIONS, ..topic("plain", ("cleanup.policy", "delete")) }];
        plan.request_timeout = ms(1_000);
        plan.length = ms(20_000);

        let producer = EpochProducerPlan {
            topic: "plain".to_owned(),
            partitions: PARTITIONS,
            interval: ms(30),
            delivery_timeout: 2 * plan.request_timeout,
            is_short_lived: true,
        };
        plan.limit_producers(*random.one_of(&[16, 32, 64]), producer.delivery_timeout);

        let mut faults = Vec::new();
        let mut at = Duration::ZERO;
        while at < plan.length {
            faults.push((at, Target::Node(0), Fault::MoveShards));
            at += ms(random.within(&(20..150)) as u64);
        }

        plan.set_workload(vec![ClientPlan::EpochProducer(producer); PRODUCERS], faults);
        plan
    }

    /// Limits each shard to `states_max` producers, and keeps their state for as long as they may retry.
    fn limit_producers(&mut self, states_max: usize, delivery_timeout: Duration) {
        // The last retry may be sent at the delivery timeout, and then be delayed.
        let window = delivery_timeout + 2 * self.request_timeout;
        for node in &mut self.nodes {
            node.config.producers.states_max = Some(states_max);
            node.config.producers.expiration_min_ms = window.as_millis() as u64;
        }
    }

    /// Returns true if the brokers may refuse new producers and evict idle ones.
    pub fn limits_producers(&self) -> bool {
        self.nodes.iter().any(|node| node.config.producers.states_max.is_some())
    }
}
