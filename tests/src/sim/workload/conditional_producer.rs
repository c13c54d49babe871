//! Conditional produce: producers that compete for the next offset of one partition.
//!
//! - A record is stored only at the offset that it expects.
//! - A refusal names a log end offset that differs from the expected one, and that is committed.
//! - An idempotent batch that is refused because its offset is taken is never stored, although copies of it are still in
//!   the network or were sent to another leader.

use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::CallId;
use corelog_client::connection::Response;
use corelog_wire::api::produce::ProduceResponse;
use corelog_wire::error_code::ErrorCode;

use super::WorkloadContext;
use super::batch::{Batch, ProducerSequence};

/// The mean time between two requests.
const INTERVAL_US: usize = 15_000;

/// Sends one batch at a time to partition 0, and repeats it until its outcome is known.
pub struct ConditionalProducer {
    topic: Arc<str>,
    sender: u32,
    /// The producer fields of the next batch.
    next: ProducerSequence,
    /// The highest log end offset that a response has shown.
    log_end: i64,
    /// The batch with an unknown outcome, and the offset that it expects.
    batch: Option<(Batch, i64)>,
    call: Option<CallId>,
    next_at: Option<Duration>,
}

impl ConditionalProducer {
    /// Creates a producer with a unique `sender` id.
    pub fn new(topic: &str, sender: u32) -> Self {
        Self {
            topic: topic.into(),
            sender,
            // Brokers do not check that they have allocated a producer id.
            next: (1_000_000_000 + i64::from(sender), 0, 0),
            log_end: 0,
            batch: None,
            call: None,
            next_at: Some(Duration::ZERO),
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.call.is_none() { self.next_at } else { None }
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        if let Some(result) = self.call.and_then(|id| cx.client.take_response(id)) {
            self.call = None;
            if let Ok(response) = result
                && self.handle_response(cx, &response).is_none()
            {
                cx.history.fail(format!("{}-0: malformed response to a conditional batch", self.topic));
            }
        }

        if self.next_at().is_some_and(|at| at <= cx.now) {
            let (batch, _) = self.batch.get_or_insert_with(|| {
                let expected = self.log_end + i64::from(cx.random.chance(10));
                let count = 1 + cx.random.below(3);
                (Batch::new(cx, self.sender, count, Some(self.next)).expecting(expected), expected)
            });
            let is_sent_twice = cx.random.chance(5);
            self.call = Some(cx.client.call(cx.now, batch.produce(&self.topic, 0, is_sent_twice)));
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64));
        }
    }

    /// Returns `None` if the response is malformed.
    fn handle_response(&mut self, cx: &mut WorkloadContext<'_>, raw_response: &Response) -> Option<()> {
        let response: ProduceResponse<'_> = raw_response.decode().ok()?;
        let result = response.responses.first()?.partition_responses.first()?;
        if result.error_code.is_retriable() && result.error_code != ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER {
            return Some(());
        }

        let topic = &self.topic;
        let (batch, expected) = self.batch.take().expect("a call has a batch");
        let (id, epoch, sequence) = self.next;
        let count = batch.records.len() as i32;
        if result.error_code.is_none() {
            let offset = result.base_offset;
            cx.history.check(offset == expected, || format!("{topic}-0: a batch for {expected} got offset {offset}"));
            cx.history.acknowledged(topic, 0, offset, &batch.records);
            self.next = (id, epoch, sequence + count);
            self.log_end = self.log_end.max(offset + i64::from(count));
            return Some(());
        }

        // As in Java and librdkafka.
        self.next = (id, epoch + 1, 0);
        if result.error_code != ErrorCode::INVALID_RECORD {
            cx.history.rejected(topic, 0, &format!("{} for a conditional batch", result.error_code));
            return Some(());
        }

        let log_end: i64 = result.error_message?.rsplit(' ').next()?.parse().ok()?;
        cx.history.check(log_end != expected, || format!("{topic}-0: a batch for the log end {log_end} was refused"));
        cx.history.check_committed(topic, 0, log_end, "the reason for a refusal");
        if log_end > expected && !cx.history.is_lossy(topic, 0) {
            cx.history.denied_records.extend(batch.records.iter().map(|record| *record as u32));
        }
        self.log_end = if cx.history.may_lose_committed() { log_end } else { self.log_end.max(log_end) };
        Some(())
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.call.map(|_| "no response to a conditional batch".to_owned())
    }
}
