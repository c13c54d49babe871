//! The facts about `__transaction_state` that the partition layer needs: which partition has a transactional id, and how
//! much journal space its ongoing transactions need in order to end on a full disk.

use alloc::collections::BTreeMap;

use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_metadata::MetadataImage;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::transaction_state::TransactionLogValue;

/// Returns the partition whose leader coordinates a transactional id, if the topic exists.
pub fn transaction_partition(image: &MetadataImage, transactional_id: &str) -> Option<(TopicId, i32)> {
    let topic = image.topic_by_name(TRANSACTION_STATE_TOPIC)?;
    Some((topic.id(), partition_of(transactional_id, topic.partitions().len() as i32)))
}

/// Returns whether a batch holds only records of the transaction coordinator that end transactions.
pub(crate) fn ends_transactions(log: &PartitionLog, batch: &RecordBatch<'_>) -> bool {
    if log.topic() != TRANSACTION_STATE_TOPIC {
        return false;
    }
    batch.records(batch.payload()).all(|record| {
        let value = record.ok().and_then(|record| record.value);
        value.and_then(record_weight) == Some(0)
    })
}

/// Returns the journal reserve for an ongoing transaction, in multiples of that for one partition with records.
///
/// Each of its `partitions` gets a marker, even without records. Markers and coordinators are spread alike over the shards.
pub fn reserve_weight(partitions: usize) -> usize {
    const MARKERS_PER_UNIT: usize = 64;
    1 + partitions / MARKERS_PER_UNIT
}

/// Returns the [`reserve_weight`] of a record value of `__transaction_state`, or `None` if it is malformed.
///
/// It is 0 unless the status is Ongoing. Every other status ends a transaction, or is the epoch bump with which librdkafka
/// completes an abort.
fn record_weight(value: &[u8]) -> Option<usize> {
    const ONGOING: i8 = 1;
    let value = TransactionLogValue::from_bytes(value).ok()?;
    let topics = value.transaction_partitions.iter().flat_map(|topics| topics.iter());
    let partitions = topics.map(|topic| topic.partition_ids.len()).sum();
    Some(if value.transaction_status == ONGOING { reserve_weight(partitions) } else { 0 })
}

/// The weights of the ongoing transactions that a follower of `__transaction_state` has fetched, by the checksum of their key.
#[derive(Debug, Default)]
pub(crate) struct OngoingTransactions(BTreeMap<u32, usize>);

impl OngoingTransactions {
    /// Updates the weights from a batch of `__transaction_state`.
    pub(crate) fn apply(&mut self, batch: &RecordBatch<'_>) {
        for record in batch.records(batch.payload()).map_while(Result::ok) {
            let key = crc32c::crc32c(record.key.unwrap_or_default());
            match record.value.and_then(record_weight) {
                Some(0) | None => self.0.remove(&key),
                Some(weight) => self.0.insert(key, weight),
            };
        }
    }

    pub(crate) fn weight(&self) -> usize {
        self.0.values().sum()
    }
}

/// Returns the same partition for a coordinator key as Kafka does, from Java's `String.hashCode`.
pub fn partition_of(key: &str, partitions: i32) -> i32 {
    let hash = key.encode_utf16().fold(0, |hash: i32, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Kafka's `Utils.abs` maps `i32::MIN` to 0.
    hash.checked_abs().unwrap_or(0) % partitions.max(1)
}

#[cfg(test)]
mod tests {
    use corelog_wire::record_batch::{BatchBuilder, NewRecord};

    use super::*;

    #[test]
    fn a_follower_counts_the_ids_whose_last_record_is_ongoing() {
        let mut ongoing = OngoingTransactions::default();
        let changes = [("a", Some(0)), ("a", Some(1)), ("a", Some(1)), ("b", Some(1)), ("a", Some(2)), ("b", None)];
        let counts = changes.map(|(key, status)| {
            let state = |transaction_status| TransactionLogValue { transaction_status, ..Default::default() };
            let value = status.map(|status| state(status).to_bytes().unwrap());
            let mut builder = BatchBuilder::new();
            builder.append(&NewRecord { key: Some(key.as_bytes()), value: value.as_deref(), ..Default::default() });
            ongoing.apply(&RecordBatch::split_from(&builder.build()).unwrap().0);
            ongoing.weight()
        });
        assert_eq!(counts, [0, 1, 1, 2, 1, 0]);
    }
}
