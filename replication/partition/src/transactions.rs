//! The partition leader's side of transactions: verifying a producer's first batch, and writing markers (KIP-890).
//!
//! Invariant: a transactional batch is appended only while the coordinator has the partition in the producer's current
//! transaction. Otherwise no marker would ever end it.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::internal_topics::TRANSACTION_STATE_TOPIC;
use corelog_base::types::{ConnectionId, LeaderEpoch, Now, ProducerEpoch};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::PartitionIndex;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{LogStore, Marker, PartitionId};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::RecordBatch;
use corelog_wire::transaction_state::TransactionLogValue;

use crate::replica::{Commit, CommitPoint};
use crate::replica_manager::Replicas;
use crate::rpc::{CallTicket, PartitionRpc};

/// Returns the partition whose leader coordinates a transactional id, if the topic exists.
pub fn transaction_partition(image: &MetadataImage, transactional_id: &str) -> Option<(TopicId, i32)> {
    let topic = image.topic_by_name(TRANSACTION_STATE_TOPIC)?;
    Some((topic.id(), partition_of(transactional_id, topic.partitions().len() as i32)))
}

/// Returns whether `log` has a marker of the producer from a later coordinator than the one that `image` names. That
/// deposed coordinator may still consider the transaction open, so it must not verify anything.
pub fn is_coordinator_deposed(
    image: &MetadataImage,
    (topic_id, index): (TopicId, i32),
    log: &PartitionLog,
    producer_id: i64,
) -> bool {
    let known = log.producers.get(producer_id).zip(image.partition(topic_id, PartitionIndex(index)));
    known.is_some_and(|(producer, coordinator)| coordinator.leader_epoch.0 < producer.coordinator_epoch)
}

/// Returns whether a batch holds only records of the transaction coordinator that end transactions.
pub(crate) fn ends_transactions(log: &PartitionLog, batch: &RecordBatch<'_>) -> bool {
    log.topic == TRANSACTION_STATE_TOPIC
        && batch.records(batch.payload()).all(|record| record.ok().and_then(|it| record_weight(it.value?)) == Some(0))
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

/// The coordinator's decision about one partition of a Produce request.
#[derive(Debug)]
pub struct Verdict {
    pub log: PartitionId,
    pub producer_id: i64,
    pub producer_epoch: ProducerEpoch,
    pub code: ErrorCode,
    /// Transaction version 1 only. With version 2, a marker's higher epoch fences late batches instead.
    pub guard: Option<Guard>,
}

/// Proves that no marker was written for a producer since its verification began.
#[derive(Debug)]
pub struct Guard(LeaderEpoch, Arc<()>);

/// The verifications and markers in flight on a shard.
#[derive(Debug, Default)]
pub struct TransactionWrites {
    /// For each connection with a waiting request: its verdicts, and the number still missing.
    verifications: BTreeMap<ConnectionId, (Vec<Verdict>, usize)>,
    guards: BTreeMap<(PartitionId, i64), Weak<()>>,
    /// The number of guards at which unused ones are removed.
    prune_at: usize,
    /// Markers that wait for the high watermark, in log order.
    markers: BTreeMap<PartitionId, VecDeque<(CommitPoint, CallTicket)>>,
}

impl TransactionWrites {
    pub fn new_guard(&mut self, log: &PartitionLog, producer_id: i64) -> Guard {
        if self.guards.len() >= self.prune_at {
            self.guards.retain(|_, guard| guard.strong_count() > 0);
            self.prune_at = 2 * self.guards.len() + 64;
        }
        let known = self.guards.entry((log.id, producer_id)).or_default();
        let token = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&token);
        Guard(log.leader_epoch, token)
    }

    pub fn is_intact(&self, log: &PartitionLog, producer_id: i64, Guard(epoch, token): &Guard) -> bool {
        let known = self.guards.get(&(log.id, producer_id));
        *epoch == log.leader_epoch && known.is_some_and(|known| known.as_ptr() == Arc::as_ptr(token))
    }

    /// Returns whether an earlier request of the connection waits for the coordinator.
    pub fn is_verifying(&self, connection: ConnectionId) -> bool {
        self.verifications.contains_key(&connection)
    }

    /// Starts waiting for the codes of `verdicts`.
    pub fn begin_verification(&mut self, connection: ConnectionId, verdicts: Vec<Verdict>) {
        let missing = verdicts.len();
        assert!(self.verifications.insert(connection, (verdicts, missing)).is_none(), "one verification at a time");
    }

    /// Records the coordinator's code for some verdicts. Returns all of them once they are complete.
    pub fn handle_verdict(
        &mut self,
        connection: ConnectionId,
        entries: Range<usize>,
        code: ErrorCode,
    ) -> Option<Vec<Verdict>> {
        let (verdicts, missing) = self.verifications.get_mut(&connection).expect("every call has one result");
        *missing -= entries.len();
        verdicts[entries].iter_mut().for_each(|verdict| verdict.code = code);
        (*missing == 0).then(|| self.verifications.remove(&connection).expect("found above").0)
    }

    /// Appends a marker. [`Self::poll_markers`] responds once it is committed.
    pub fn write_marker(
        &mut self,
        now: Now,
        logs: &mut LogStore,
        log: PartitionId,
        marker: Marker,
        ticket: CallTicket,
    ) -> Result<(), ErrorCode> {
        logs.append_marker(now, log, marker).map_err(|error| error.code())?;
        self.guards.remove(&(log, marker.producer_id));
        self.respond_when_committed(logs, log, ticket);
        Ok(())
    }

    /// Responds to a call once everything now in the log is committed.
    pub fn respond_when_committed(&mut self, logs: &LogStore, log: PartitionId, ticket: CallTicket) {
        self.markers.entry(log).or_default().push_back((CommitPoint::log_end(logs, log), ticket));
    }

    #[inline]
    pub fn has_markers(&self) -> bool {
        !self.markers.is_empty()
    }

    /// Responds to the calls whose markers are committed or lost.
    pub fn poll_markers(&mut self, logs: &LogStore, replicas: &Replicas, calls: &mut PartitionRpc) {
        self.markers.retain(|_, markers| {
            while let Some(&(point, ticket)) = markers.front() {
                match replicas.commit_status(logs, point) {
                    Commit::Pending => return true,
                    Commit::Committed => calls.respond(ticket, ErrorCode::NONE),
                    Commit::Lost => calls.respond(ticket, ErrorCode::NOT_LEADER_OR_FOLLOWER),
                }
                markers.pop_front();
            }
            false
        });
    }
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
