//! Idempotent producer workload that sends duplicates and sequence gaps.

use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId};
use corelog_client::connection::Answer;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::Scene;
use super::batch::{Batch, produced};

/// The mean time between two batches.
const INTERVAL_US: usize = 150_000;

/// Sequence numbers skipped by a gap.
const GAP: i32 = 5;

/// A request in flight.
#[derive(Clone, Debug)]
enum Wish {
    Id,
    Write(Batch),
    /// Must be rejected.
    WriteBehindGap,
}

/// Checks that the broker deduplicates batches and rejects gaps.
pub struct Repeater {
    topic: Arc<str>,
    sender: u32,
    /// The producer's id and epoch.
    id: Option<(i64, i16)>,
    sequence: i32,
    /// The broker has state for this producer, so it can detect gaps.
    is_known: bool,
    call: Option<(CallId, Wish)>,
    /// A batch with an unknown outcome, to be resent.
    unanswered: Option<Batch>,
    next_at: Option<Duration>,
}

impl Repeater {
    /// Creates a producer for partition 0 of `topic`.
    pub fn new(topic: &str, sender: u32) -> Self {
        Self {
            topic: topic.into(),
            sender,
            id: None,
            sequence: 0,
            is_known: false,
            call: None,
            unanswered: None,
            next_at: Some(Duration::ZERO),
        }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at.filter(|_| self.call.is_none())
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        if let Some((id, wish)) = self.call.take() {
            match scene.client.take_answer(id) {
                None => return self.call = Some((id, wish)),
                Some(Ok(answer)) => {
                    if let Err(error) = self.answered(wish, &answer, scene) {
                        scene.history.fail(format!("malformed response to a producer: {error}"));
                    }
                }
                Some(Err(_)) => {
                    if let Wish::Write(batch) = wish {
                        self.unanswered = Some(batch);
                    }
                }
            }
        }
        if self.next_at.is_some_and(|at| at <= scene.now) {
            let (call, wish) = self.next_request(scene);
            self.call = Some((scene.client.call(scene.now, call), wish));
            self.next_at = Some(scene.now + Duration::from_micros(1 + scene.random.below(2 * INTERVAL_US) as u64));
        }
    }

    fn next_request(&mut self, scene: &mut Scene<'_>) -> (Call, Wish) {
        let Some((id, epoch)) = self.id else {
            let call = Call::new(ApiKey::InitProducerId, |header| {
                encode_request(header, &InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() })
            });
            return (call, Wish::Id);
        };
        if let Some(batch) = self.unanswered.take() {
            return (batch.produce(&self.topic, 0, false), Wish::Write(batch));
        }
        let count = 1 + scene.random.below(3);
        if self.is_known && scene.random.chance(20) {
            let batch = Batch::new(scene, self.sender, count, Some((id, epoch, self.sequence + GAP)));
            return (batch.produce(&self.topic, 0, false), Wish::WriteBehindGap);
        }
        let batch = Batch::new(scene, self.sender, count, Some((id, epoch, self.sequence)));
        (batch.produce(&self.topic, 0, scene.random.chance(50)), Wish::Write(batch))
    }

    fn answered(&mut self, wish: Wish, answer: &Answer, scene: &mut Scene<'_>) -> Result<(), DecodeError> {
        match wish {
            Wish::Id => {
                let response: InitProducerIdResponse = answer.decode()?;
                self.id = response.error_code.is_none().then_some((response.producer_id, response.producer_epoch));
            }
            Wish::Write(batch) => match produced(answer)? {
                (ErrorCode::NONE, first) => {
                    scene.history.acknowledged(&self.topic, 0, first, &batch.records);
                    self.sequence += batch.records.len() as i32;
                    self.is_known = true;
                }
                (error, _) if error.is_retriable() && error != ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER => {
                    self.unanswered = Some(batch);
                }
                (error, _) => {
                    scene.history.refused(&self.topic, 0, &format!("{error} for an in-sequence batch"));
                    // Silent disk corruption may have destroyed the producer state.
                    (self.id, self.sequence, self.is_known) = (None, 0, false);
                }
            },
            Wish::WriteBehindGap => {
                let (error, first) = produced(answer)?;
                if error.is_none() {
                    let what = format!("{}-0: batch accepted at offset {first}", self.topic);
                    scene.history.fail(format!("{what} despite a sequence gap of {GAP}"));
                }
            }
        }
        Ok(())
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.call.as_ref().map(|(_, wish)| format!("no response to {wish:?}"))
    }
}
