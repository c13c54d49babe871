//! Idempotent producer workload that sends duplicates and sequence gaps.

use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_client::connection::Response;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::WorkloadContext;
use super::batch::{Batch, parse_produce_response};

/// The mean time between two batches.
const INTERVAL_US: usize = 150_000;

/// Sequence numbers skipped by a gap.
const GAP: i32 = 5;

/// A request in flight.
#[derive(Clone, Debug)]
enum Operation {
    InitProducerId,
    Write(Batch),
    /// Must be rejected.
    WriteAfterGap,
}

/// Checks that the broker deduplicates batches and rejects gaps.
pub struct DuplicateProducer {
    topic: Arc<str>,
    sender: u32,
    /// The producer's id and epoch.
    id: Option<(i64, i16)>,
    sequence: i32,
    /// The broker has state for this producer, so it can detect gaps.
    is_known: bool,
    call: Option<(CallId, Operation)>,
    /// A batch with an unknown outcome, to be resent.
    retry: Option<Batch>,
    next_at: Option<Duration>,
}

impl DuplicateProducer {
    /// Creates a producer for partition 0 of `topic`.
    pub fn new(topic: &str, sender: u32) -> Self {
        Self {
            topic: topic.into(),
            sender,
            id: None,
            sequence: 0,
            is_known: false,
            call: None,
            retry: None,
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
        if let Some((id, operation)) = self.call.take() {
            match cx.client.take_response(id) {
                None => return self.call = Some((id, operation)),
                Some(Ok(response)) => {
                    if let Err(error) = self.handle_response(operation, &response, cx) {
                        cx.history.fail(format!("malformed response to a producer: {error}"));
                    }
                }
                Some(Err(_)) => {
                    if let Operation::Write(batch) = operation {
                        self.retry = Some(batch);
                    }
                }
            }
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            let (call, operation) = self.next_request(cx);
            self.call = Some((cx.client.call(cx.now, call), operation));
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64));
        }
    }

    fn next_request(&mut self, cx: &mut WorkloadContext<'_>) -> (Call, Operation) {
        let Some((id, epoch)) = self.id else {
            let call = Call::new(ApiKey::InitProducerId, |header| {
                encode_request(header, &InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() })
            });
            return (call, Operation::InitProducerId);
        };
        if let Some(batch) = self.retry.take() {
            return (batch.produce(&self.topic, 0, false), Operation::Write(batch));
        }
        let count = 1 + cx.random.below(3);
        if self.is_known && cx.random.chance(20) {
            let batch = Batch::new(cx, self.sender, count, Some((id, epoch, self.sequence + GAP)));
            return (batch.produce(&self.topic, 0, false), Operation::WriteAfterGap);
        }
        let batch = Batch::new(cx, self.sender, count, Some((id, epoch, self.sequence)));
        (batch.produce(&self.topic, 0, cx.random.chance(50)), Operation::Write(batch))
    }

    fn handle_response(
        &mut self,
        operation: Operation,
        raw_response: &Response,
        cx: &mut WorkloadContext<'_>,
    ) -> Result<(), DecodeError> {
        match operation {
            Operation::InitProducerId => {
                let response: InitProducerIdResponse = raw_response.decode()?;
                self.id = response.error_code.is_none().then_some((response.producer_id, response.producer_epoch));
            }
            Operation::Write(batch) => match parse_produce_response(raw_response)? {
                (ErrorCode::NONE, first) => {
                    cx.history.acknowledged(&self.topic, 0, first, &batch.records);
                    self.sequence += batch.records.len() as i32;
                    self.is_known = true;
                }
                (error, _) if error.is_retriable() && error != ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => {
                    self.retry = Some(batch);
                }
                (error, _) => {
                    cx.history.rejected(&self.topic, 0, &format!("{error} for an in-sequence batch"));
                    // Silent disk corruption may have destroyed the producer state.
                    self.id = None;
                    self.sequence = 0;
                    self.is_known = false;
                }
            },
            Operation::WriteAfterGap => {
                let (error, first) = parse_produce_response(raw_response)?;
                if error.is_none() {
                    let message = format!("{}-0: batch accepted at offset {first}", self.topic);
                    cx.history.fail(format!("{message} despite a sequence gap of {GAP}"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        self.call.as_ref().map(|(_, operation)| format!("no response to {operation:?}"))
    }
}
