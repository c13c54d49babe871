//! Workload that checks that every partition accepts writes after the last fault.

use corelog_wire::record_batch::NewRecord;

use super::super::values;
use super::WorkloadContext;

/// Writes one record to each partition. All must be acknowledged.
pub struct FinalProducer {
    sender: u32,
    /// Records without a delivery report; `None` before the first step.
    pending: Option<usize>,
}

impl FinalProducer {
    /// Creates a producer with a unique `sender` id.
    pub fn new(sender: u32) -> Self {
        Self { sender, pending: None }
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        let pending = self.pending.get_or_insert_with(|| produce_everywhere(self.sender, cx));
        while let Some(delivery) = cx.client.take_delivery() {
            *pending -= delivery.tokens.len();
            let (topic, partition) = (&delivery.topic, delivery.partition);
            match delivery.result {
                Ok(first) => cx.history.acknowledged(topic, partition, first, &delivery.tokens),
                Err(error) => cx.history.fail(format!("{topic}-{partition}: produce failed after healing: {error}")),
            }
        }
    }

    pub(super) fn pending_work(&self) -> Option<String> {
        (self.pending != Some(0)).then(|| "the final records are not acknowledged".to_owned())
    }
}

/// Returns the number of records.
fn produce_everywhere(sender: u32, cx: &mut WorkloadContext<'_>) -> usize {
    let topics = cx.history.topics().map(|(rules, count)| (rules.name.clone(), count));
    let partitions: Vec<_> =
        topics.flat_map(|(name, count)| (0..count).map(move |index| (name.clone(), index))).collect();
    let (key, mut value) = (values::key(1), Vec::new());
    for (topic, partition) in &partitions {
        let number = cx.history.next_record();
        values::write_value(number, &mut value);
        let record = NewRecord { timestamp: cx.wall_ms, key: Some(&key), value: Some(&value), headers: &[] };
        cx.client.produce(cx.now, topic, Some(*partition), &record, number.into()).expect("the buffer is empty");
        cx.history.sent(sender, 1, true, cx.wall_ms);
    }
    partitions.len()
}
