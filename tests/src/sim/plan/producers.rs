//! Producers that raise their epoch, and small limits on producer state.

use std::time::Duration;

use super::super::random::Random;
use super::super::workload::EpochProducerPlan;
use super::{ClientPlan, DiskPlan, LONG_TIMEOUT, Plan};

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
            let limit = *random.one_of(&[16, 32, 64]);
            // The last retry may be sent at the delivery timeout, and then be delayed.
            let window = plan.delivery_timeout + 2 * self.request_timeout;
            for node in &mut self.nodes {
                node.config.producers.states_max = Some(limit);
                node.config.producers.expiration_min_ms = window.as_millis() as u64;
            }
            let short_lived = EpochProducerPlan { interval: plan.interval / 10, is_short_lived: true, ..plan };
            added.extend([short_lived.clone(), short_lived]);
        }

        let first = self.clients.len() + self.faults.len();
        self.clients.extend((first..).zip(added.into_iter().map(ClientPlan::EpochProducer)));
        self
    }

    /// Returns true if the brokers may refuse new producers and evict idle ones.
    pub fn limits_producers(&self) -> bool {
        self.nodes.iter().any(|node| node.config.producers.states_max.is_some())
    }
}
