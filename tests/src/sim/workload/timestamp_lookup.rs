//! ListOffsets-by-timestamp workload.

use std::time::Duration;

use corelog_client::call::{CallId, Target};
use corelog_client::connection::Response;
use corelog_client::offsets::list_offsets;
use corelog_wire::api::list_offsets::{ListOffsetsResponse, MAX_TIMESTAMP};

use super::WorkloadContext;

/// Mean interval between lookups.
const INTERVAL_US: usize = 500_000;
/// Half of the lookups target this many records at the log end.
const NEWEST: usize = 100;

/// A request in flight.
struct Lookup {
    id: CallId,
    partition: i32,
    /// Target timestamp; `None` for `MAX_TIMESTAMP`.
    at_ms: Option<i64>,
    /// The known high watermark when the request was sent.
    visible: i64,
}

/// Looks up timestamps, favouring recent records that are only partly written back.
pub struct TimestampLookup {
    topic: String,
    partitions: i32,
    lookup: Option<Lookup>,
    next_at: Option<Duration>,
}

impl TimestampLookup {
    /// Creates a workload for `topic`.
    pub fn new(topic: String, partitions: i32) -> Self {
        Self { topic, partitions, lookup: None, next_at: Some(Duration::ZERO) }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.lookup.is_none() { self.next_at } else { None }
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(lookup) = self.lookup.take() {
            match cx.client.take_response(lookup.id) {
                Some(Ok(response)) => self.handle_response(&lookup, &response, cx),
                Some(Err(_)) => {}
                None => self.lookup = Some(lookup),
            }
        }
        if self.lookup.is_none() && self.next_at.is_some_and(|at| at <= cx.now) {
            self.send(cx);
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64));
        }
    }

    fn send(&mut self, cx: &mut WorkloadContext<'_>) {
        let partition = cx.random.below(self.partitions as usize) as i32;
        let visible = cx.history.visible(&self.topic, partition);
        let back = if cx.random.chance(50) { NEWEST } else { usize::MAX };
        let offset = visible - 1 - cx.random.below(back.min(visible as usize + 1)) as i64;
        let jitter_ms = cx.random.below(3) as i64 - 1;
        let time = cx.history.timestamp_ms(&self.topic, partition, offset).map(|at_ms| at_ms + jitter_ms);
        let Some(at_ms) = time else { return };
        let at_ms = (!cx.random.chance(10)).then_some(at_ms);
        let call = list_offsets(0, &self.topic.as_str().into(), vec![partition], at_ms.unwrap_or(MAX_TIMESTAMP), false);
        let id = cx.client.call(cx.now, call.to(Target::Any));
        self.lookup = Some(Lookup { id, partition, at_ms, visible });
    }

    fn handle_response(&self, lookup: &Lookup, raw_response: &Response, cx: &mut WorkloadContext<'_>) {
        let Ok(response) = raw_response.decode::<ListOffsetsResponse<'_>>() else {
            return cx.history.fail(format!("malformed ListOffsets response for {}", self.topic));
        };
        let found = response.topics.first().and_then(|topic| topic.partitions.first());
        // An error response is not a violation.
        let Some(found) = found.filter(|found| found.error_code.is_none()) else { return };
        let record = (found.offset >= 0).then_some((found.offset, found.timestamp));
        let Lookup { partition, at_ms, visible, .. } = *lookup;
        cx.history.check_timestamp_lookup(&self.topic, partition, at_ms, visible, record);
    }
}
