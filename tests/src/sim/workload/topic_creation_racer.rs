//! Workload that uses topics as soon as they appear in Metadata, possibly before CreateTopics returns.

use std::collections::BTreeSet;
use std::time::Duration;

use corelog_client::admin;
use corelog_client::call::{CallId, Target};
use corelog_client::connection::Answer;
use corelog_client::offsets::list_offsets;
use corelog_wire::api::list_offsets::{LATEST_TIMESTAMP, ListOffsetsResponse};
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;

use super::Scene;

/// Interval between Metadata requests.
const PAUSE: Duration = Duration::from_micros(300);

/// Checks that a topic listed in Metadata is usable on all shards.
#[derive(Default)]
pub struct Scout {
    /// The request in flight: ListOffsets if it has a topic, otherwise Metadata.
    call: Option<(CallId, Option<String>)>,
    shown: BTreeSet<String>,
    next_at: Option<Duration>,
}

impl Scout {
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at.filter(|_| self.call.is_none())
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        if let Some((id, topic)) = self.call.take() {
            let Some(result) = scene.client.take_answer(id) else { return self.call = Some((id, topic)) };
            let taken = result.map(|answer| match &topic {
                Some(topic) => self.used(topic, &answer, scene),
                None => self.looked(&answer, scene),
            });
            if let Ok(Err(error)) = taken {
                scene.history.fail(format!("malformed response for a new topic: {error}"));
            }
            self.next_at = Some(scene.now + PAUSE);
        }
        let news: Vec<String> = scene.history.creating().filter(|name| !self.shown.contains(*name)).cloned().collect();
        if news.is_empty() {
            self.next_at = None;
        } else if self.call.is_none() && self.next_at.is_none_or(|at| at <= scene.now) {
            self.next_at = None;
            self.call = Some((scene.client.call(scene.now, admin::describe_topics(Some(news))), None));
        }
    }

    /// Sends ListOffsets for the first topic that exists.
    fn looked(&mut self, answer: &Answer, scene: &mut Scene<'_>) -> Result<(), DecodeError> {
        let topics = admin::topics_described(answer)?;
        if let Some(topic) = topics.into_iter().find(|topic| topic.error.is_none()) {
            let partitions = topic.partitions.iter().map(|partition| partition.index).collect();
            let call = list_offsets(0, &topic.name.as_str().into(), partitions, LATEST_TIMESTAMP, false);
            // Not retriable: another connection's shard may not know the topic yet.
            let call = call.to(Target::Any).changing();
            self.shown.insert(topic.name.clone());
            self.call = Some((scene.client.call(scene.now, call), Some(topic.name)));
        }
        Ok(())
    }

    fn used(&mut self, topic: &str, answer: &Answer, scene: &mut Scene<'_>) -> Result<(), DecodeError> {
        let response: ListOffsetsResponse<'_> = answer.decode()?;
        let mut partitions = response.topics.iter().flat_map(|topic| topic.partitions);
        let is_unknown = partitions.any(|partition| partition.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        if is_unknown && !scene.history.may_be_gone(topic) {
            scene.history.fail(format!("{topic} is listed in Metadata but unknown to ListOffsets"));
        }
        Ok(())
    }
}
