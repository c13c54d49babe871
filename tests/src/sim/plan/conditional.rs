//! Dense plans with conditional produce.

use corelog_wire::record_batch::conditional::CONDITIONAL_CONFIG;

use super::super::random::Random;
use super::super::workload::TopicSpec;
use super::cluster::{producer, topic};
use super::{ClientPlan, Plan};

impl Plan {
    /// Adds a topic on which conditional producers compete with each other and with an ordinary one.
    pub(super) fn configure_conditional(&mut self, random: &mut Random) -> Vec<ClientPlan> {
        let configs = [(CONDITIONAL_CONFIG, "true"), ("compression.type", *random.one_of(&["producer", "lz4"]))];
        let topic = TopicSpec { replication_factor: self.is_cluster().then_some(3), ..topic("plain", 1, &configs) };

        let mut clients = vec![producer(&topic, 300, true)];
        clients.extend((0..3).map(|_| ClientPlan::ConditionalProducer(topic.rules.name.clone())));
        self.topics.push(topic);
        clients
    }
}
