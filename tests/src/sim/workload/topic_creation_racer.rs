//! Workload that uses topics as soon as they appear in Metadata, possibly before CreateTopics returns.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_client::admin;
use corelog_client::call::{CallId, Target};
use corelog_client::connection::Response;
use corelog_client::offsets::list_offsets;
use corelog_wire::api::list_offsets::{LATEST_TIMESTAMP, ListOffsetsResponse};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use super::WorkloadContext;

/// Interval between Metadata requests.
const PAUSE: Duration = Duration::from_micros(300);

/// Checks that a topic listed in Metadata is usable on all shards.
#[derive(Default)]
pub struct TopicCreationRacer {
    /// The request in flight: ListOffsets if it has a topic, otherwise Metadata.
    call: Option<(CallId, Option<String>)>,
    discovered: BTreeSet<String>,
    next_at: Option<Duration>,
}

impl TopicCreationRacer {
    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some((id, topic)) = self.call.take() {
            let Some(result) = cx.client.take_response(id) else { return self.call = Some((id, topic)) };
            let handled = result.map(|response| match &topic {
                Some(topic) => self.handle_list_offsets(topic, &response, cx),
                None => self.handle_metadata(&response, cx),
            });
            if let Ok(Err(error)) = handled {
                cx.history.fail(format!("malformed response for a new topic: {error}"));
            }
            self.next_at = Some(cx.now + PAUSE);
        }
        let new_topics: Vec<String> =
            cx.history.creating().filter(|name| !self.discovered.contains(*name)).cloned().collect();
        if new_topics.is_empty() {
            self.next_at = None;
        } else if self.call.is_none() && self.next_at.is_none_or(|at| at <= cx.now) {
            self.next_at = None;
            self.call = Some((cx.client.call(cx.now, admin::describe_topics(Some(new_topics))), None));
        }
    }

    /// Sends ListOffsets for the first topic that exists.
    fn handle_metadata(&mut self, response: &Response, cx: &mut WorkloadContext<'_>) -> Result<(), DecodeError> {
        let topics = admin::decode_describe_topics(response)?;
        if let Some(topic) = topics.into_iter().find(|topic| topic.error.is_none()) {
            let partitions = topic.partitions.iter().map(|partition| partition.index).collect();
            let call = list_offsets(0, &topic.name.as_str().into(), partitions, LATEST_TIMESTAMP, false);
            // Not retriable: another connection's shard may not know the topic yet.
            let call = call.to(Target::Any).mutating();
            self.discovered.insert(topic.name.clone());
            self.call = Some((cx.client.call(cx.now, call), Some(topic.name)));
        }
        Ok(())
    }

    fn handle_list_offsets(
        &mut self,
        topic: &str,
        response: &Response,
        cx: &mut WorkloadContext<'_>,
    ) -> Result<(), DecodeError> {
        let response: ListOffsetsResponse<'_> = response.decode()?;
        let mut partitions = response.topics.iter().flat_map(|topic| topic.partitions);
        let is_unknown = partitions.any(|partition| partition.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        if is_unknown && !cx.history.may_be_gone(topic) {
            cx.history.fail(format!("{topic} is listed in Metadata but unknown to ListOffsets"));
        }
        Ok(())
    }
}
