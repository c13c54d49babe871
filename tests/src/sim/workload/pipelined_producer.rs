//! Workload that pipelines Produce requests without retries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::CallId;

use super::WorkloadContext;
use super::batch::{Batch, parse_produce_response};

/// Checks that batches sent on one connection are appended once and in order.
pub struct PipelinedProducer {
    topic: Arc<str>,
    partition: i32,
    /// Sender id in the history. Changes after a connection failure, because ordering is per connection.
    sender: u32,
    /// The mean time between two batches.
    interval: Duration,
    /// Maximum requests in flight.
    requests_max: usize,
    calls: VecDeque<(CallId, Batch)>,
    next_at: Option<Duration>,
}

impl PipelinedProducer {
    /// Creates a producer for one partition.
    pub fn new(topic: &str, partition: i32, interval: Duration, requests_max: usize, sender: u32) -> Self {
        let calls = VecDeque::new();
        let next_at = Some(Duration::ZERO);
        Self { topic: topic.into(), partition, sender, interval, requests_max, calls, next_at }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.calls.len() < self.requests_max { self.next_at } else { None }
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        while let Some((id, _)) = self.calls.front() {
            let Some(result) = cx.client.take_response(*id) else { break };
            let (_, batch) = self.calls.pop_front().expect("checked above");
            match result.map(|response| parse_produce_response(&response)) {
                Ok(Ok((error, first))) if error.is_none() => {
                    cx.history.acknowledged(&self.topic, self.partition, first, &batch.records);
                }
                Ok(Ok((error, _))) if error.is_retriable() => {}
                Ok(Ok((error, _))) => cx.history.rejected(&self.topic, self.partition, &error.to_string()),
                Ok(Err(error)) => {
                    cx.history.fail(format!("malformed Produce response: {error}"));
                }
                Err(_) => self.sender += SENDER_STRIDE,
            }
        }
        if self.next_at().is_some_and(|at| at <= cx.now) {
            let count = 1 + cx.random.below(8);
            let batch = Batch::new(cx, self.sender, count, None);
            let delay_max_us = 2 * self.interval.as_micros() as usize;
            let call = batch.produce(&self.topic, self.partition, false);
            self.calls.push_back((cx.client.call(cx.now, call), batch));
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(delay_max_us) as u64));
        }
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.calls.front().map(|(_, batch)| format!("no response for records {:?}", batch.records))
    }
}

/// Increment that yields a sender id no other workload uses.
const SENDER_STRIDE: u32 = 1 << 16;
