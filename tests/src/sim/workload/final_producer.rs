//! Workload that checks that every partition accepts writes after the last fault.

use corelog_wire::record_batch::NewRecord;

use super::super::history::History;
use super::super::values;
use super::WorkloadContext;

/// Writes one record to each partition. All must be acknowledged.
pub struct FinalProducer {
    sender: u32,
    /// Partitions that the client has not accepted a record for.
    unsent: Vec<(String, i32)>,
    /// Records without a delivery report.
    pending: usize,
}

impl FinalProducer {
    /// Creates a producer with a unique `sender` id for all topics of `history`.
    pub fn new(sender: u32, history: &History) -> Self {
        let partitions =
            history.topics().flat_map(|(rules, count)| (0..count).map(|index| (rules.name.clone(), index)));
        let unsent: Vec<_> = partitions.collect();
        Self { sender, pending: unsent.len(), unsent }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        let key = values::key(1);
        let mut value = Vec::new();
        self.unsent.retain(|(topic, partition)| {
            let number = cx.history.next_record();
            values::write_value(number, &mut value);
            let record = NewRecord { timestamp: cx.wall_ms, key: Some(&key), value: Some(&value), headers: &[] };
            // This fails until the client has metadata.
            let is_sent = cx.client.produce(cx.now, topic, Some(*partition), &record, number.into()).is_ok();
            if is_sent {
                cx.history.sent(self.sender, 1, true, cx.wall_ms);
            }
            !is_sent
        });
        while let Some(delivery) = cx.client.take_delivery() {
            self.pending -= delivery.tokens.len();
            let topic = &delivery.topic;
            let partition = delivery.partition;
            match delivery.result {
                Ok(first) => cx.history.acknowledged(topic, partition, first, &delivery.tokens),
                Err(error) => cx.history.fail(format!("{topic}-{partition}: produce failed after healing: {error}")),
            }
        }
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        (self.pending > 0).then(|| "the final records are not acknowledged".to_owned())
    }
}
