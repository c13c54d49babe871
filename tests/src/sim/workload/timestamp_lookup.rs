//! ListOffsets-by-timestamp workload.

use std::time::Duration;

use corelog_client::call::{CallId, Target};
use corelog_client::connection::Answer;
use corelog_client::offsets::list_offsets;
use corelog_wire::api::list_offsets::{ListOffsetsResponse, MAX_TIMESTAMP};

use super::Scene;

/// Mean interval between lookups.
const INTERVAL_US: usize = 500_000;
/// Half of the lookups target this many records at the log end.
const NEWEST: usize = 100;

/// A request in flight.
struct Question {
    id: CallId,
    partition: i32,
    /// Target timestamp; `None` for `MAX_TIMESTAMP`.
    at_ms: Option<i64>,
    /// The known high watermark when the request was sent.
    visible: i64,
}

/// Looks up timestamps, favouring recent records that are only partly written back.
pub struct TimeSeeker {
    topic: String,
    partitions: i32,
    question: Option<Question>,
    next_at: Option<Duration>,
}

impl TimeSeeker {
    /// Creates a workload for `topic`.
    pub fn new(topic: String, partitions: i32) -> Self {
        Self { topic, partitions, question: None, next_at: Some(Duration::ZERO) }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at.filter(|_| self.question.is_none())
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        if let Some(question) = self.question.take() {
            match scene.client.take_answer(question.id) {
                Some(Ok(answer)) => self.answered(&question, &answer, scene),
                Some(Err(_)) => {}
                None => self.question = Some(question),
            }
        }
        if self.question.is_none() && self.next_at.is_some_and(|at| at <= scene.now) {
            self.ask(scene);
            self.next_at = Some(scene.now + Duration::from_micros(1 + scene.random.below(2 * INTERVAL_US) as u64));
        }
    }

    fn ask(&mut self, scene: &mut Scene<'_>) {
        let partition = scene.random.below(self.partitions as usize) as i32;
        let visible = scene.history.visible(&self.topic, partition);
        let back = if scene.random.chance(50) { NEWEST } else { usize::MAX };
        let offset = visible - 1 - scene.random.below(back.min(visible as usize + 1)) as i64;
        let near = scene.random.below(3) as i64 - 1;
        let time = scene.history.timestamp_ms(&self.topic, partition, offset).map(|at_ms| at_ms + near);
        let Some(at_ms) = time else { return };
        let at_ms = (!scene.random.chance(10)).then_some(at_ms);
        let call = list_offsets(0, &self.topic.as_str().into(), vec![partition], at_ms.unwrap_or(MAX_TIMESTAMP), false);
        let id = scene.client.call(scene.now, call.to(Target::Any));
        self.question = Some(Question { id, partition, at_ms, visible });
    }

    fn answered(&self, question: &Question, answer: &Answer, scene: &mut Scene<'_>) {
        let Ok(response) = answer.decode::<ListOffsetsResponse<'_>>() else {
            return scene.history.fail(format!("malformed ListOffsets response for {}", self.topic));
        };
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        // An error response is not a violation.
        let Some(found) = found.filter(|found| found.error_code.is_none()) else { return };
        let record = (found.offset >= 0).then_some((found.offset, found.timestamp));
        let Question { partition, at_ms, visible, .. } = *question;
        scene.history.found_by_time(&self.topic, partition, at_ms, visible, record);
    }
}
