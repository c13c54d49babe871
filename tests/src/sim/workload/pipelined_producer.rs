//! A producer by hand that waits for no answer before it sends more, and sends nothing twice: what it writes over one
//! connection stands in the log once, and in its order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::CallId;

use super::Scene;
use super::batch::{Batch, produced};

/// See the module's description.
pub struct Streamer {
    topic: Arc<str>,
    partition: i32,
    /// What its records are known by. It counts as another sender behind everything that went wrong: nobody promises an order
    /// between two connections.
    sender: u32,
    /// The mean time between two batches.
    interval: Duration,
    /// How many requests may be under way.
    requests_max: usize,
    calls: VecDeque<(CallId, Batch)>,
    next_at: Option<Duration>,
}

impl Streamer {
    /// One that writes to a partition, about every `interval` and with so many requests under way.
    pub fn new(topic: &str, partition: i32, interval: Duration, requests_max: usize, sender: u32) -> Self {
        let (calls, next_at) = (VecDeque::new(), Some(Duration::ZERO));
        Self { topic: topic.into(), partition, sender, interval, requests_max, calls, next_at }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at.filter(|_| self.calls.len() < self.requests_max)
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, scene: &mut Scene<'_>) {
        while let Some((id, _)) = self.calls.front() {
            let Some(result) = scene.client.take_answer(*id) else { break };
            let (_, batch) = self.calls.pop_front().expect("it was looked at");
            match result.map(|answer| produced(&answer)) {
                Ok(Ok((error, first))) if error.is_none() => {
                    scene.history.acknowledged(&self.topic, self.partition, first, &batch.records);
                }
                Ok(Ok((error, _))) if error.is_retriable() => {}
                Ok(Ok((error, _))) => scene.history.refused(&self.topic, self.partition, &error.to_string()),
                Ok(Err(error)) => {
                    scene.history.fail(format!("the answer to a producer makes no sense: {error}"));
                }
                Err(_) => self.sender += NEXT_SENDER,
            }
        }
        if self.next_at().is_some_and(|at| at <= scene.now) {
            let count = 1 + scene.random.below(8);
            let batch = Batch::new(scene, self.sender, count, None);
            let mean = 2 * self.interval.as_micros() as usize;
            let call = batch.produce(&self.topic, self.partition, false);
            self.calls.push_back((scene.client.call(scene.now, call), batch));
            self.next_at = Some(scene.now + Duration::from_micros(1 + scene.random.below(mean) as u64));
        }
    }

    pub(super) fn waits_for(&self) -> Option<String> {
        self.calls.front().map(|(_, batch)| format!("records {:?} are not answered", batch.records))
    }
}

/// No other sender has a number that follows from one by this.
const NEXT_SENDER: u32 = 1 << 16;
