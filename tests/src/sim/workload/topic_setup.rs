//! Workload that creates the plan's topics before the other clients start.

use corelog_client::admin::{self, NewTopic};
use corelog_client::call::CallId;
use corelog_wire::error_code::ErrorCode;

use super::super::history::TopicRules;
use super::WorkloadContext;

/// A topic to create.
#[derive(Clone, Debug)]
pub struct TopicSpec {
    /// The guarantees to check.
    pub rules: TopicRules,
    /// Partition count.
    pub partitions: i32,
    /// Replica count, or `None` for the default.
    pub replication_factor: Option<i16>,
    /// Topic configuration.
    pub configs: Vec<(String, String)>,
}

/// Creates topics one at a time.
pub struct TopicSetup {
    /// Remaining topics, created from the back.
    topics: Vec<TopicSpec>,
    call: Option<CallId>,
}

impl TopicSetup {
    /// Returns a workload that creates `topics`.
    pub fn new(topics: Vec<TopicSpec>) -> Self {
        Self { topics, call: None }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.and_then(|id| cx.client.take_response(id)) {
            self.call = None;
            let created = result.map_err(|error| error.to_string());
            let created =
                created.and_then(|response| admin::decode_create_topics(&response).map_err(|error| error.to_string()));
            match created.map(|all| all.into_iter().find_map(|one| one.result.err())) {
                Ok(None) => {
                    let topic = self.topics.pop().expect("a request was in flight");
                    cx.history.create(topic.rules, topic.partitions);
                }
                // The metadata log is full; retry.
                Ok(Some(rejected)) if rejected.error == ErrorCode::THROTTLING_QUOTA_EXCEEDED => {}
                failed => return cx.history.fail(format!("topic creation failed: {failed:?}")),
            }
        }
        if self.call.is_none()
            && let Some(topic) = self.topics.last()
        {
            let topic = NewTopic {
                name: topic.rules.name.clone(),
                partitions: Some(topic.partitions),
                replication_factor: topic.replication_factor,
                configs: topic.configs.clone(),
            };
            self.call = Some(cx.client.call(cx.now, admin::create_topics(vec![topic], false)));
        }
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.topics.first().map(|topic| format!("{} is not created", topic.rules.name))
    }
}
