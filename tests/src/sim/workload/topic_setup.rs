//! Creates the topics that everybody uses, before anybody does.

use corelog_client::admin::{self, NewTopic};
use corelog_client::call::CallId;
use corelog_wire::error_code::ErrorCode;

use super::super::history::TopicRules;
use super::Scene;

/// A topic to be created: its rules, how many partitions it has, and its settings.
#[derive(Clone, Debug)]
pub struct FoundedTopic {
    /// What it promises.
    pub rules: TopicRules,
    /// How many partitions.
    pub partitions: i32,
    /// Its settings.
    pub configs: Vec<(String, String)>,
}

/// See the module's description.
pub struct Founder {
    /// What is still to be created, the next one last.
    topics: Vec<FoundedTopic>,
    call: Option<CallId>,
}

impl Founder {
    /// A client that is to create these, one after the other.
    pub fn new(topics: Vec<FoundedTopic>) -> Self {
        Self { topics, call: None }
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        if let Some(result) = self.call.and_then(|id| scene.client.take_answer(id)) {
            self.call = None;
            let created = result.map_err(|error| error.to_string());
            let created = created.and_then(|answer| admin::topics_created(&answer).map_err(|error| error.to_string()));
            match created.map(|all| all.into_iter().find_map(|one| one.result.err())) {
                Ok(None) => {
                    let topic = self.topics.pop().expect("it was asked for");
                    scene.history.create(topic.rules, topic.partitions);
                }
                // The metadata log has no room for the moment.
                Ok(Some(refused)) if refused.error == ErrorCode::THROTTLING_QUOTA_EXCEEDED => {}
                failed => return scene.history.fail(format!("a topic was not created: {failed:?}")),
            }
        }
        if self.call.is_none()
            && let Some(topic) = self.topics.last()
        {
            let topic = NewTopic {
                name: topic.rules.name.clone(),
                partitions: Some(topic.partitions),
                replication_factor: None,
                configs: topic.configs.clone(),
            };
            self.call = Some(scene.client.call(scene.now, admin::create_topics(vec![topic], false)));
        }
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.topics.first().map(|topic| format!("{} is not created", topic.rules.name))
    }
}
