//! Producer workload without idempotence that pipelines and retries as librdkafka does.
//!
//! It is the only writer of its topic, so the offset of each batch is known in advance. An acknowledgement with another
//! offset shows that a record was lost, repeated or reordered. Only plans without failures can require that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{CallId, Target};
use corelog_client::connection::Response;
use corelog_wire::api::produce::ProduceResponse;

use super::super::history::History;
use super::WorkloadContext;
use super::batch::Batch;

/// The time between two batches of a partition.
const LINGER: Duration = Duration::from_millis(5);
/// librdkafka's `retry.backoff.ms`.
const BACKOFF: Duration = Duration::from_millis(100);

/// The settings of a [`PlainProducer`].
#[derive(Clone, Debug)]
pub struct PlainProducerPlan {
    /// A topic that no other client writes to.
    pub topic: String,
    /// Its number of partitions.
    pub partitions: i32,
    /// 1 or -1.
    pub acks: i16,
    /// Whether errors are allowed. With `acks=0` or `retries=0`, each would lose a batch.
    pub may_retry: bool,
}

/// The unacknowledged batches of a partition.
#[derive(Default)]
struct Queue {
    /// The offset of the next new batch.
    end: i64,
    /// By offset, each with the end of its back-off.
    unsent: BTreeMap<i64, (Batch, Duration)>,
    /// By offset.
    sent: BTreeMap<i64, (Batch, CallId)>,
    /// The highest known leader epoch, and its leader.
    leader: Option<(i32, i32)>,
    /// Limits the batches in flight to one. Unlike librdkafka, the client cannot take back a call that awaits its connection.
    is_reconnecting: bool,
}

impl Queue {
    fn update_leader(&mut self, leader: i32, epoch: i32) {
        if leader >= 0 {
            self.leader = self.leader.max(Some((epoch, leader)));
        }
    }
}

/// Checks that every record is stored once and in order.
pub struct PlainProducer {
    plan: PlainProducerPlan,
    topic: Arc<str>,
    sender: u32,
    queues: Vec<Queue>,
    next_at: Duration,
    is_finished: bool,
}

impl PlainProducer {
    /// Creates a producer with a unique `sender` id.
    pub fn new(plan: PlainProducerPlan, sender: u32) -> Self {
        let queues = (0..plan.partitions).map(|_| Queue::default()).collect();
        Self { topic: plan.topic.as_str().into(), plan, sender, queues, next_at: Duration::ZERO, is_finished: false }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        let has_work = !self.is_finished || self.queues.iter().any(|queue| !queue.unsent.is_empty());
        has_work.then_some(self.next_at)
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    pub(super) fn pending_work(&self, history: &History) -> Option<String> {
        let is_pending = |(index, queue): &(i32, &Queue)| {
            !queue.sent.is_empty() || !queue.unsent.is_empty() || history.visible(&self.topic, *index) < queue.end
        };
        let (index, queue) = (0..).zip(&self.queues).find(is_pending)?;
        Some(format!("{}-{index} is not acknowledged and read up to {}", self.topic, queue.end))
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        self.is_finished |= cx.history.is_healed;
        for index in 0..self.queues.len() {
            self.take_responses(cx, index);
        }

        if self.next_at <= cx.now {
            self.next_at = cx.now + LINGER;
            cx.client.track_topic(&self.topic);
            for index in 0..self.queues.len() {
                self.send(cx, index);
            }
        }
    }

    /// Adds a batch, and sends those that are due without waiting for responses, even from a previous leader.
    fn send(&mut self, cx: &mut WorkloadContext<'_>, index: usize) {
        let queue = &mut self.queues[index];
        if let Some((leader, epoch)) = cx.client.metadata().leader(&self.topic, index as i32) {
            queue.update_leader(leader, epoch);
        }
        let Some((_, leader)) = queue.leader else { return cx.client.refresh_metadata() };

        if !self.is_finished && queue.unsent.is_empty() {
            queue.unsent.insert(queue.end, (Batch::new(cx, self.sender, 1, None), cx.now));
            queue.end += 1;
        }

        while let Some(first) = queue.unsent.first_entry()
            && first.get().1 <= cx.now
            && (!queue.is_reconnecting || queue.sent.is_empty())
        {
            let (offset, (batch, _)) = first.remove_entry();
            let call = batch.produce_with_acks(&self.topic, index as i32, self.plan.acks, false);
            queue.sent.insert(offset, (batch, cx.client.call(cx.now, call.to(Target::Broker(leader)))));
        }
    }

    fn take_responses(&mut self, cx: &mut WorkloadContext<'_>, index: usize) {
        let sent = self.queues[index].sent.iter();
        let results: Vec<_> =
            sent.filter_map(|(offset, (_, call))| Some((*offset, cx.client.take_response(*call)?))).collect();

        for (offset, result) in results {
            let (batch, _) = self.queues[index].sent.remove(&offset).expect("the batch was sent");
            let result = match result {
                Ok(response) => self.handle_response(index, &response),
                Err(error) => {
                    self.queues.iter_mut().for_each(|queue| queue.is_reconnecting = true);
                    Err(error.to_string())
                }
            };

            let topic = &self.topic;
            match result {
                Ok(stored) => cx.history.check(stored == offset, || {
                    format!("{topic}-{index}: batch {offset} of the only producer was stored at offset {stored}")
                }),
                Err(error) => {
                    cx.history
                        .check(self.plan.may_retry, || format!("{topic}-{index}: batch {offset} failed: {error}"));
                    cx.client.refresh_metadata();
                    self.queues[index].unsent.insert(offset, (batch, cx.now + BACKOFF));
                }
            }
        }
    }

    /// Returns the offset of the batch, or describes its error.
    fn handle_response(&mut self, index: usize, response: &Response) -> Result<i64, String> {
        let response: ProduceResponse<'_> = response.decode().expect("the response is well-formed");
        let mut results = response.responses.iter().flat_map(|topic| topic.partition_responses);
        let result = results.next().expect("the response has the partition");

        let queue = &mut self.queues[index];
        if !result.error_code.is_none() {
            queue.update_leader(result.current_leader.leader_id, result.current_leader.leader_epoch);
            return Err(result.error_code.to_string());
        }
        queue.is_reconnecting = false;
        Ok(result.base_offset)
    }
}
