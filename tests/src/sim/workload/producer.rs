//! Producer workload.

use std::ops::Range;
use std::time::Duration;

use corelog_client::producer::DeliveryError;
use corelog_wire::record_batch::NewRecord;

use super::super::values;
use super::WorkloadContext;

/// The shape of a producer's load.
#[derive(Clone, Debug)]
pub struct ProducerPlan {
    /// Target topic.
    pub topic: String,
    /// The mean time between two bursts.
    pub interval: Duration,
    /// Records per burst.
    pub burst: Range<usize>,
    /// Number of distinct keys; 0 for null keys.
    pub keys: u32,
    /// Whether idempotence is enabled.
    pub is_idempotent: bool,
    /// The size of a header that makes each record larger; 0 for none.
    pub padding_bytes: usize,
    /// False for `acks=1` in a cluster, where acknowledged records may be lost.
    pub is_committed_on_ack: bool,
}

/// Produces bursts of records at random intervals.
pub struct Producer {
    plan: ProducerPlan,
    /// Sender id in the history.
    sender: u32,
    next_at: Option<Duration>,
    value: Vec<u8>,
}

impl Producer {
    /// Creates a producer with a unique `sender` id.
    pub fn new(plan: ProducerPlan, sender: u32) -> Self {
        Self { plan, sender, next_at: Some(Duration::ZERO), value: Vec::new() }
    }

    pub(super) fn next_at(&self) -> Option<Duration> {
        self.next_at
    }

    pub(super) fn finish(&mut self) {
        self.next_at = None;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        match self.plan.is_committed_on_ack {
            true => take_deliveries(cx),
            false => while cx.client.take_delivery().is_some() {},
        }
        if self.next_at.is_some_and(|at| at <= cx.now) {
            for _ in 0..cx.random.within(&self.plan.burst) {
                self.produce(cx);
            }
            let interval = 2 * self.plan.interval.as_micros() as usize;
            self.next_at = Some(cx.now + Duration::from_micros(1 + cx.random.below(interval) as u64));
        }
    }

    fn produce(&mut self, cx: &mut WorkloadContext<'_>) {
        let number = cx.history.next_record();
        values::write_value(number, &mut self.value);
        let key = if self.plan.keys == 0 { 0 } else { 1 + cx.random.below(self.plan.keys as usize) as u32 };
        let bytes = values::key(key);
        let padding = vec![0; self.plan.padding_bytes];
        let headers = [(&b"padding"[..], Some(&padding[..]))];
        let record = NewRecord {
            timestamp: cx.wall_ms,
            key: (key > 0).then_some(&bytes[..]),
            value: Some(&self.value),
            headers: if padding.is_empty() { &[] } else { &headers },
        };
        // Drop the record if the client cannot accept it.
        if cx.client.produce(cx.now, &self.plan.topic, None, &record, number.into()).is_ok() {
            cx.history.sent(self.sender, key, self.plan.is_idempotent, cx.wall_ms);
        }
    }
}

/// Records delivery reports in the history.
pub(super) fn take_deliveries(cx: &mut WorkloadContext<'_>) {
    while let Some(delivery) = cx.client.take_delivery() {
        let topic = &delivery.topic;
        let partition = delivery.partition;
        match delivery.result {
            Ok(first) if first >= 0 => cx.history.acknowledged(topic, partition, first, &delivery.tokens),
            // The offsets are unknown.
            Ok(_) | Err(DeliveryError::TimedOut(_)) => {}
            Err(error) => cx.history.rejected(topic, partition, &error.to_string()),
        }
    }
}
