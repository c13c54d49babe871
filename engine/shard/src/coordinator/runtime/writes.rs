//! Coordinator write path: batches changes, appends them and tracks them until they are durable.
//!
//! Changes from one iteration are batched per partition; a change set is never split. Batches wait in a bounded queue
//! while the log has no capacity. A partition's change sets become durable in order, and each is applied or failed
//! exactly once.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::compression::Compression;
use corelog_wire::encoder::EncodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{
    self, BatchBuilder, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, RecordBatch, Validated,
};

use crate::context::Context;
use crate::coordinator::group::classic::{PersistTicket, StoredGroup};
use crate::coordinator::offsets::OffsetAndMetadata;
use crate::coordinator::records::{self, NewRecord};
use crate::limits;
use crate::storage::{AckPoint, PartitionId};
use crate::types::RequestId;

/// The state change that one record represents.
#[derive(Debug)]
pub(crate) enum Change {
    /// An offset commit, or a tombstone if `committed` is `None`.
    Offset { group: Arc<str>, topic: Arc<str>, partition: i32, committed: Option<OffsetAndMetadata> },
    /// Creation of an empty group.
    Created { group: Arc<str> },
    /// A metadata write requested by the group.
    Stored { group: Arc<str>, ticket: PersistTicket },
    /// Deletion of a group and its offsets.
    Deleted { group: Arc<str> },
}

impl Change {
    pub(crate) fn group(&self) -> &Arc<str> {
        match self {
            Self::Offset { group, .. }
            | Self::Created { group }
            | Self::Stored { group, .. }
            | Self::Deleted { group } => group,
        }
    }

    /// Returns the topic and partition if this is an offset change of the given group.
    pub(crate) fn offset_of(&self, group_id: &str) -> Option<(&str, i32)> {
        match self {
            Self::Offset { group, topic, partition, .. } if **group == *group_id => Some((topic, *partition)),
            _ => None,
        }
    }
}

/// Changes that are written atomically.
#[derive(Debug, Default)]
pub(crate) struct ChangeSet {
    records: Vec<NewRecord>,
    pub(crate) changes: Vec<Change>,
    bytes: usize,
}

impl ChangeSet {
    /// Returns an upper bound on the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Adds an offset commit or tombstone.
    pub(crate) fn offset(
        &mut self,
        group: &Arc<str>,
        topic: Arc<str>,
        partition: i32,
        committed: Option<OffsetAndMetadata>,
    ) -> Result<(), EncodeError> {
        let record = records::offset(group, &topic, partition, committed.as_ref())?;
        self.push(record, Change::Offset { group: Arc::clone(group), topic, partition, committed });
        Ok(())
    }

    /// Adds the record of a new, empty group.
    pub(crate) fn created(&mut self, group: &Arc<str>, now_ms: i64) -> Result<(), EncodeError> {
        let stored = StoredGroup {
            protocol_type: None,
            generation: 0,
            protocol_name: None,
            leader: None,
            current_state_timestamp_ms: Some(now_ms),
            members: Vec::new(),
        };
        self.push(records::group(group, Some(&stored))?, Change::Created { group: Arc::clone(group) });
        Ok(())
    }

    /// Adds a group metadata record.
    pub(crate) fn stored(
        &mut self,
        group: &Arc<str>,
        ticket: PersistTicket,
        stored: &StoredGroup,
    ) -> Result<(), EncodeError> {
        self.push(records::group(group, Some(stored))?, Change::Stored { group: Arc::clone(group), ticket });
        Ok(())
    }

    /// Adds a group tombstone.
    pub(crate) fn removed(&mut self, group: &Arc<str>) -> Result<(), EncodeError> {
        self.push(records::group(group, None)?, Change::Deleted { group: Arc::clone(group) });
        Ok(())
    }

    fn push(&mut self, record: NewRecord, change: Change) {
        self.bytes += record.size_max();
        self.records.push(record);
        self.changes.push(change);
    }
}

/// A request waiting for the result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiter {
    pub(crate) request: RequestId,
    /// Index of the item within the request.
    pub(crate) entry: usize,
}

/// A record batch under construction.
#[derive(Debug)]
struct Batch {
    builder: BatchBuilder,
    changes: Vec<Change>,
    waiters: Vec<Waiter>,
}

/// The changes and waiters of one batch.
#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) partition: i32,
    pub(crate) changes: Vec<Change>,
    pub(crate) waiters: Vec<Waiter>,
}

/// All writes that are not durable yet.
#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    /// Not in the log yet, by partition, oldest first.
    unwritten: BTreeMap<i32, VecDeque<Batch>>,
    unwritten_bytes: usize,
    /// In the log and not durable, oldest first.
    in_flight: VecDeque<(AckPoint, Write)>,
}

impl WriteQueue {
    /// Queues a change set. Fails if it exceeds the batch size limit `size_max` or the queue is full.
    pub(crate) fn add(
        &mut self,
        partition: i32,
        set: ChangeSet,
        waiter: Option<Waiter>,
        now_ms: i64,
        size_max: usize,
    ) -> Result<(), ErrorCode> {
        let is_too_large = || {
            let mut alone = BatchBuilder::new();
            set.records.iter().for_each(|record| alone.append(&record.timestamped(now_ms)));
            alone.uncompressed_size() > size_max
        };
        if set.bytes + record_batch::HEADER_LEN > size_max && is_too_large() {
            // Kafka's error for an oversized coordinator batch.
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }
        if self.unwritten_bytes + set.bytes > limits::UNWRITTEN_GROUP_BYTES_MAX {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }
        let batches = self.unwritten.entry(partition).or_default();
        let size_max = size_max.min(limits::GROUP_BATCH_BYTES);
        let fits = |batch: &mut Batch| batch.builder.uncompressed_size() + set.bytes <= size_max;
        if !batches.back_mut().is_some_and(fits) {
            batches.push_back(Batch { builder: BatchBuilder::new(), changes: Vec::new(), waiters: Vec::new() });
        }
        let batch = batches.back_mut().expect("pushed above");
        let before = batch.builder.uncompressed_size();
        set.records.iter().for_each(|record| batch.builder.append(&record.timestamped(now_ms)));
        self.unwritten_bytes += batch.builder.uncompressed_size() - before;
        batch.changes.extend(set.changes);
        batch.waiters.extend(waiter);
        Ok(())
    }

    /// Appends batches while the log has capacity. Returns the writes that failed.
    pub(crate) fn flush(
        &mut self,
        cx: &mut Context<'_>,
        log_of: impl Fn(i32) -> Option<PartitionId>,
    ) -> Vec<(Write, ErrorCode)> {
        let mut rejected = Vec::new();
        while let Some(mut entry) = self.unwritten.first_entry() {
            let partition = *entry.key();
            let Some(batch) = entry.get_mut().front() else {
                entry.remove();
                continue;
            };
            let size = batch.builder.uncompressed_size();
            if !cx.logs.has_capacity(size) {
                break;
            }
            let Batch { builder, changes, waiters } = entry.get_mut().pop_front().expect("checked above");
            self.unwritten_bytes -= size - record_batch::HEADER_LEN;
            let write = Write { partition, changes, waiters };
            let log = log_of(partition).filter(|log| cx.logs.exists(*log)).ok_or(ErrorCode::NOT_COORDINATOR);
            match log.and_then(|log| append(cx, log, builder)) {
                Ok(ack) => self.in_flight.push_back((ack, write)),
                Err(error) => rejected.push((write, error)),
            }
        }
        rejected
    }

    /// Removes and returns the oldest write if it is durable.
    pub(crate) fn next_durable(&mut self, cx: &Context<'_>) -> Option<Write> {
        let (ack, _) = self.in_flight.front()?;
        if !cx.logs.reached(*ack) {
            return None;
        }
        self.in_flight.pop_front().map(|(_, write)| write)
    }

    /// Removes and returns all writes of an unloaded partition.
    pub(crate) fn cancel(&mut self, partition: i32) -> Vec<Write> {
        let mut cancelled = Vec::new();
        let (removed, kept) =
            core::mem::take(&mut self.in_flight).into_iter().partition(|(_, it)| it.partition == partition);
        self.in_flight = kept;
        let removed: VecDeque<(AckPoint, Write)> = removed;
        cancelled.extend(removed.into_iter().map(|(_, write)| write));
        for Batch { builder, changes, waiters } in self.unwritten.remove(&partition).unwrap_or_default() {
            self.unwritten_bytes -= builder.uncompressed_size() - record_batch::HEADER_LEN;
            cancelled.push(Write { partition, changes, waiters });
        }
        cancelled
    }

    /// Returns the changes of a partition that are not durable yet, oldest first.
    pub(crate) fn pending(&self, partition: i32) -> impl Iterator<Item = &Change> {
        let in_flight = self.in_flight.iter().filter(move |(_, write)| write.partition == partition);
        let unwritten = self.unwritten.get(&partition).into_iter().flatten();
        in_flight.flat_map(|(_, write)| &write.changes).chain(unwritten.flat_map(|batch| &batch.changes))
    }

    /// Attaches `waiter` to the partition's last pending write. Returns false if there is none.
    pub(crate) fn wait_for_all(&mut self, partition: i32, waiter: Waiter) -> bool {
        if let Some(batch) = self.unwritten.get_mut(&partition).and_then(VecDeque::back_mut) {
            batch.waiters.push(waiter);
            return true;
        }
        let last = self.in_flight.iter_mut().rev().find(|(_, write)| write.partition == partition);
        last.map(|(_, write)| write.waiters.push(waiter)).is_some()
    }

    /// Returns whether the queue is full enough for background work to pause.
    pub(crate) fn is_busy(&self) -> bool {
        self.unwritten_bytes >= limits::UNWRITTEN_GROUP_BYTES_MAX / 4
    }
}

fn append(cx: &mut Context<'_>, log: PartitionId, builder: BatchBuilder) -> Result<AckPoint, ErrorCode> {
    let record_count = builder.record_count();
    let bytes = builder.build();
    let (batch, _) = RecordBatch::split_from(&bytes).expect("builder produces a valid batch");
    let validated = Validated {
        size: batch.size(),
        crc: batch.crc(),
        record_count,
        last_offset_delta: batch.last_offset_delta(),
        max_timestamp: batch.max_timestamp(),
        offset_delta_of_max_timestamp: batch.last_offset_delta(),
        timestamp_patch: None,
        compression: Compression::None,
        uncompressed_bytes: batch.payload().len(),
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        last_sequence: NO_SEQUENCE,
        is_transactional: false,
    };
    match cx.logs.append(cx.now, log, &batch, &validated) {
        Ok(appended) => Ok(appended.ack),
        Err(rejected) => Err(client_error(rejected.code())),
    }
}

/// Maps a log append error to the error sent to clients, as Kafka does.
fn client_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::REQUEST_TIMED_OUT => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}
