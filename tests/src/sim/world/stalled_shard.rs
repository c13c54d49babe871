//! Checks that a stalled shard stops only the producers that use it.

use corelog_base::types::ShardId;

use super::super::plan::ClientPlan;
use super::super::process::Process;
use super::World;

/// Long enough for all producers to connect, and for each light one to send several requests.
const PHASE_US: u64 = 400_000;

impl World {
    /// Stalls the owner of the first topic until its producers have no credit left, and then requires progress of the others.
    pub(super) fn run_beside_stalled_shard(&mut self) {
        self.run_until(self.now_us + PHASE_US, |_| false);
        let stalled = self.owner_of(&self.plan.topics[0].rules.name);
        self.stall_core(0, usize::from(stalled.0), self.now_us + 3 * PHASE_US);
        self.run_until(self.now_us + 2 * PHASE_US, |_| false);

        let mut bystanders = Vec::new();
        let mut is_beside_blocked_producer = false;
        for (client, actor) in self.actors.iter().enumerate() {
            let Some(ClientPlan::Producer(plan, _)) = &actor.plan else { continue };
            let links = self.links.values().filter(|link| link.client == client);
            let origins: Vec<_> = links.map(|link| link.broker_connection.shard()).collect();
            if self.owner_of(&plan.topic) != stalled && !origins.contains(&stalled) {
                bystanders.push((plan.topic.clone(), self.history.visible(&plan.topic, 0)));
                is_beside_blocked_producer |=
                    self.links.values().any(|link| link.is_paused && origins.contains(&link.broker_connection.shard()));
            }
        }
        if !is_beside_blocked_producer {
            self.history.fail("no other producer shares a shard with a blocked one".to_owned());
        }

        self.run_until(self.now_us + PHASE_US / 2, |_| false);
        for (topic, before) in bystanders {
            if self.history.visible(&topic, 0) == before {
                self.history
                    .fail(format!("the producer of {topic} waits for shard {}, which it does not use", stalled.0));
            }
        }
    }

    /// Returns the shard that has the only partition of a topic.
    fn owner_of(&self, topic: &str) -> ShardId {
        let mut shards = self.nodes[0].process.iter().flat_map(Process::shards);
        let owner = shards.find(|shard| shard.logs().iter().any(|log| log.topic() == topic));
        owner.expect("the topic was created").topology().shard_id
    }
}
