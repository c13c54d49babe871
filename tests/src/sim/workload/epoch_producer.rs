//! Idempotent producer workload that recovers from errors as librdkafka does.
//!
//! It pipelines batches to several partitions. After a sequence error that follows a refused batch, it waits for all
//! responses, raises its epoch, and renumbers every unacknowledged batch. The history then reports those that were written.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::WorkloadContext;
use super::batch::{Batch, parse_produce_response};

/// Batches in flight per partition.
const IN_FLIGHT_MAX: usize = 5;

/// Share of the acknowledgements that the producer ignores, as if they had been lost.
const LOST_PERCENT: u32 = 15;

/// Longest delay before a retry, in microseconds.
const BACKOFF_US_MAX: usize = 1_000_000;

/// The shape of the load.
#[derive(Clone, Debug)]
pub struct EpochProducerPlan {
    /// Target topic, which must not delete records.
    pub topic: String,
    /// Its partition count.
    pub partitions: i32,
    /// The mean time between two bursts to a partition.
    pub interval: Duration,
    /// Time after which a batch is no longer retried.
    pub delivery_timeout: Duration,
    /// Whether it takes a new producer id after one burst to each partition.
    pub is_short_lived: bool,
}

/// An unacknowledged batch.
struct Pending {
    batch: Batch,
    expires_at: Duration,
}

/// The producer's state for one partition.
#[derive(Default)]
struct Queue {
    pending: VecDeque<Pending>,
    /// The sequence of the first pending batch.
    sequence: i32,
    /// Calls for the pending batches, in order. They are sent together, so that they share a connection.
    calls: VecDeque<CallId>,
    /// The outcome of the last response of this burst that was not an acknowledgement.
    failure: Option<Failure>,
    /// A burst was created under the current producer id.
    has_written: bool,
    next_at: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The broker returned a retriable error.
    Refused,
    /// There was no response.
    Unknown,
}

/// What must happen once no request is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Recovery {
    None,
    /// Resend the pending batches from sequence 0 of the next epoch.
    RaiseEpoch,
    /// Drop the pending batches and take a new producer id.
    Restart,
}

/// Checks that retriable errors and lost acknowledgements cause no duplicates.
pub struct EpochProducer {
    plan: EpochProducerPlan,
    topic: Arc<str>,
    /// Sender id in the history. Changes when batches are dropped, because they may still be written.
    sender: u32,
    /// The producer's id and epoch.
    id: Option<(i64, i16)>,
    init: Option<CallId>,
    init_at: Duration,
    queues: Vec<Queue>,
    recovery: Recovery,
    is_finished: bool,
}

impl EpochProducer {
    /// Creates a producer with a unique `sender` id.
    pub fn new(plan: EpochProducerPlan, sender: u32) -> Self {
        Self {
            topic: plan.topic.as_str().into(),
            sender,
            id: None,
            init: None,
            init_at: Duration::ZERO,
            queues: (0..plan.partitions).map(|_| Queue::default()).collect(),
            recovery: Recovery::None,
            is_finished: false,
            plan,
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        if self.id.is_none() {
            return (self.init.is_none() && !self.is_finished).then_some(self.init_at);
        }
        self.queues.iter().filter(|queue| self.may_send(queue)).map(|queue| queue.next_at).min()
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        let pending = self.queues.iter().find_map(|queue| queue.pending.front())?;
        Some(format!("records {:?} are not acknowledged", pending.batch.records))
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        for partition in 0..self.queues.len() {
            self.take_responses(cx, partition);
        }
        let has_expired = |queue: &Queue| queue.pending.front().is_some_and(|first| first.expires_at <= cx.now);
        if self.queues.iter().any(has_expired) {
            self.recovery = Recovery::Restart;
        }
        if self.queues.iter().all(|queue| queue.calls.is_empty()) {
            self.recover(cx);
        }

        let Some(id) = self.id else { return self.init_producer_id(cx) };
        for partition in 0..self.queues.len() {
            let queue = &self.queues[partition];
            if self.may_send(queue) && queue.next_at <= cx.now {
                self.send(cx, partition, id);
            }
        }
    }

    fn may_send(&self, queue: &Queue) -> bool {
        let is_done = self.is_finished || self.plan.is_short_lived && queue.has_written;
        self.recovery == Recovery::None && queue.calls.is_empty() && !(is_done && queue.pending.is_empty())
    }

    fn init_producer_id(&mut self, cx: &mut WorkloadContext<'_>) {
        let Some(call) = self.init else {
            if !self.is_finished && self.init_at <= cx.now {
                let request = InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() };
                let call = Call::new(ApiKey::InitProducerId, move |header| encode_request(header, &request));
                self.init = Some(cx.client.call(cx.now, call));
            }
            return;
        };

        let Some(result) = cx.client.take_response(call) else { return };
        self.init = None;
        self.init_at = cx.now + self.plan.interval;
        if let Ok(response) = result
            && let Ok(response) = response.decode::<InitProducerIdResponse>()
            && response.error_code.is_none()
        {
            self.id = Some((response.producer_id, response.producer_epoch));
        }
    }

    /// Sends the pending batches of a partition, or else a new burst.
    fn send(&mut self, cx: &mut WorkloadContext<'_>, partition: usize, (id, epoch): (i64, i16)) {
        let queue = &mut self.queues[partition];
        if queue.pending.is_empty() {
            for _ in 0..1 + cx.random.below(IN_FLIGHT_MAX) {
                let count = 1 + cx.random.below(2);
                let batch = Batch::new(cx, self.sender, count, None);
                queue.pending.push_back(Pending { batch, expires_at: cx.now + self.plan.delivery_timeout });
            }
            queue.has_written = true;
        }

        queue.failure = None;
        let mut sequence = queue.sequence;
        for Pending { batch, .. } in &queue.pending {
            let call = batch.with_producer((id, epoch, sequence)).produce(&self.topic, partition as i32, false);
            queue.calls.push_back(cx.client.call(cx.now, call));
            sequence += batch.records.len() as i32;
        }
    }

    fn take_responses(&mut self, cx: &mut WorkloadContext<'_>, partition: usize) {
        while let Some(call) = self.queues[partition].calls.front() {
            let Some(result) = cx.client.take_response(*call) else { return };
            self.queues[partition].calls.pop_front();
            match result.map(|response| parse_produce_response(&response)) {
                Ok(Ok((error, first))) => self.handle_response(cx, partition, error, first),
                Ok(Err(error)) => cx.history.fail(format!("malformed Produce response: {error}")),
                Err(_) => self.queues[partition].failure = Some(Failure::Unknown),
            }

            let queue = &mut self.queues[partition];
            let interval_us = 2 * self.plan.interval.as_micros() as usize;
            let delay_us_max = if queue.failure.is_some() { BACKOFF_US_MAX } else { interval_us };
            queue.next_at = cx.now + Duration::from_micros(1 + cx.random.below(delay_us_max) as u64);
        }
    }

    fn handle_response(&mut self, cx: &mut WorkloadContext<'_>, partition: usize, error: ErrorCode, first: i64) {
        let queue = &mut self.queues[partition];
        match (error, queue.failure) {
            // An earlier batch must be retried, and this one with it. If it was overtaken, that retry fails.
            (ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER, Some(_)) => queue.failure = Some(Failure::Unknown),
            (ErrorCode::NONE, None) if cx.random.chance(LOST_PERCENT) => queue.failure = Some(Failure::Unknown),
            (ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER, None) => {
                let Pending { batch, .. } = queue.pending.pop_front().expect("each call has a batch");
                queue.sequence += batch.records.len() as i32;
                if error.is_none() {
                    cx.history.acknowledged(&self.topic, partition as i32, first, &batch.records);
                }
            }
            (ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, Some(Failure::Refused)) => {
                self.recovery = self.recovery.max(Recovery::RaiseEpoch);
            }
            // librdkafka would not have sent this batch on another connection.
            (ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, Some(Failure::Unknown)) => {}
            _ if error.is_retriable() => {
                queue.failure.get_or_insert(Failure::Refused);
            }
            _ => {
                cx.history.rejected(&self.topic, partition as i32, &format!("{error} for an in-sequence batch"));
                queue.failure = Some(Failure::Unknown);
                self.recovery = Recovery::Restart;
            }
        }
    }

    /// Raises the epoch or starts over. No request is in flight.
    fn recover(&mut self, cx: &mut WorkloadContext<'_>) {
        let is_complete = self.queues.iter().all(|queue| queue.has_written && queue.pending.is_empty());
        // The loss of committed records leaves a real gap, after which duplicates are not the broker's fault.
        let is_lossy = (0..self.plan.partitions).any(|partition| cx.history.is_lossy(&self.topic, partition));
        match (std::mem::replace(&mut self.recovery, Recovery::None), &mut self.id) {
            (Recovery::None, _) if !(self.plan.is_short_lived && is_complete) => {}
            (Recovery::RaiseEpoch, Some((_, epoch))) if !is_lossy => {
                *epoch += 1;
                self.queues.iter_mut().for_each(|queue| queue.sequence = 0);
            }
            (Recovery::None | Recovery::RaiseEpoch | Recovery::Restart, _) => {
                self.id = None;
                self.sender += SENDER_STRIDE;
                self.queues.iter_mut().for_each(|queue| *queue = Queue::default());
            }
        }
    }
}

/// Increment that yields a sender id no other workload uses.
const SENDER_STRIDE: u32 = 1 << 16;
