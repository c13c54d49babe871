//! Coordinator write path: batches changes, appends them and tracks them until they are committed.
//!
//! Changes from one iteration are batched per partition; a change set is never split. Batches wait in a bounded queue
//! while there is no log capacity, and then per partition for the high watermark.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{Instant, ProducerEpoch, RequestId};
use corelog_partition::{Commit, CommitPoint, MARKER_BYTES, Marker, PartitionId, WriteKind};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{self, BatchBuilder, NO_SEQUENCE, RecordBatch, Validated};

use super::Event;
use crate::context::Context;

/// The queued bytes at which background work pauses. The rest of the queue is left for requests, which fail if it is full.
const BACKGROUND_BYTES_MAX: usize = limits::UNWRITTEN_GROUP_BYTES_MAX / 4;

/// An encoded record. A missing value is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewRecord {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Option<Vec<u8>>,
}

impl NewRecord {
    fn timestamped(&self, now_ms: i64) -> record_batch::NewRecord<'_> {
        record_batch::NewRecord { timestamp: now_ms, key: Some(&self.key), value: self.value.as_deref(), headers: &[] }
    }

    /// Returns an upper bound on the record's size in a batch.
    pub(crate) fn size_max(&self) -> usize {
        const OVERHEAD: usize = 32;
        self.key.len() + self.value.as_ref().map_or(0, Vec::len) + OVERHEAD
    }
}

/// The way in which a change set is appended. Only sets of the same kind share a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// An ordinary write, which fails on a full disk.
    Plain,
    /// Ends an open transaction, so it is accepted even if the disk is full.
    Reserved,
    /// Accepted on a full disk too, but leaves the journal's reserve file to the writes that open transactions need.
    Preferred,
    /// Belongs to the transaction of this producer id and epoch.
    Transactional(i64, ProducerEpoch),
    /// A marker, which has a batch of its own.
    Marker(Marker),
}

/// Changes that are written atomically, with their records.
#[derive(Debug)]
pub struct ChangeSet<C> {
    kind: BatchKind,
    records: Vec<NewRecord>,
    changes: Vec<C>,
    bytes: usize,
}

impl<C> Default for ChangeSet<C> {
    fn default() -> Self {
        Self::new(BatchKind::Plain)
    }
}

impl<C> ChangeSet<C> {
    pub(crate) fn new(kind: BatchKind) -> Self {
        Self { kind, records: Vec::new(), changes: Vec::new(), bytes: 0 }
    }

    /// Returns a set that writes only a transaction marker.
    pub(crate) fn marker(marker: Marker, change: C) -> Self {
        Self { changes: [change].into(), ..Self::new(BatchKind::Marker(marker)) }
    }

    /// Returns an upper bound on the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn changes(&self) -> &[C] {
        &self.changes
    }

    /// Adds a change that consists of one record.
    pub(crate) fn push(&mut self, record: NewRecord, change: C) {
        self.push_all([record], change);
    }

    /// Adds a change that consists of several records.
    pub(crate) fn push_all(&mut self, records: impl IntoIterator<Item = NewRecord>, change: C) {
        let first_new = self.records.len();
        self.records.extend(records);
        self.bytes += self.records[first_new..].iter().map(NewRecord::size_max).sum::<usize>();
        self.changes.push(change);
    }

    /// Returns whether the set, or any of its records, is too large to be written.
    fn exceeds(&self, limits: SizeLimits, now_ms: i64) -> bool {
        if self.bytes + record_batch::HEADER_LEN <= limits.batch_bytes {
            return false;
        }
        batch_exceeds(&self.records, limits.set_bytes, now_ms)
            || self.records.chunks(1).any(|record| batch_exceeds(record, limits.batch_bytes, now_ms))
    }
}

/// Returns whether a batch of `records` is larger than `bytes_max`. Encodes it only if the upper bound is.
fn batch_exceeds(records: &[NewRecord], bytes_max: usize, now_ms: i64) -> bool {
    let upper_bound = records.iter().map(NewRecord::size_max).sum::<usize>() + record_batch::HEADER_LEN;
    if upper_bound <= bytes_max {
        return false;
    }

    let mut builder = BatchBuilder::new();
    for record in records {
        builder.append(&record.timestamped(now_ms));
    }
    builder.uncompressed_size() > bytes_max
}

/// The size limits of a partition, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimits {
    /// For a batch of one record, and for a batch of several change sets.
    pub(super) batch_bytes: usize,
    /// For a batch of one change set.
    pub(super) set_bytes: usize,
}

/// A request waiting for the result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    /// The delayed request.
    pub request: RequestId,
    /// Index of the item within the request.
    pub entry: usize,
}

/// The changes and waiters of one batch.
#[derive(Debug)]
pub struct Write<C> {
    pub(crate) partition: i32,
    pub(crate) changes: Vec<C>,
    pub(crate) waiters: Vec<Waiter>,
}

/// A batch that is not in the log yet.
#[derive(Debug)]
struct Unwritten<C> {
    log: PartitionId,
    kind: BatchKind,
    builder: BatchBuilder,
    write: Write<C>,
}

impl<C> Unwritten<C> {
    fn new(partition: i32, log: PartitionId, kind: BatchKind) -> Self {
        let builder = match kind {
            BatchKind::Transactional(id, epoch) => {
                BatchBuilder::new().producer(id, epoch.0, NO_SEQUENCE).transactional(true)
            }
            BatchKind::Plain | BatchKind::Reserved | BatchKind::Preferred | BatchKind::Marker(_) => BatchBuilder::new(),
        };
        Self { log, kind, builder, write: Write { partition, changes: Vec::new(), waiters: Vec::new() } }
    }

    fn bytes(&self) -> usize {
        if matches!(self.kind, BatchKind::Marker(_)) { MARKER_BYTES } else { self.builder.uncompressed_size() }
    }
}

/// A batch that is in the log, above the high watermark.
#[derive(Debug)]
struct Appended<C> {
    point: CommitPoint,
    bytes: usize,
    deadline: Instant,
    write: Write<C>,
}

/// The appended batches of one partition, oldest first.
#[derive(Debug)]
struct Uncommitted<C> {
    batches: VecDeque<Appended<C>>,
    bytes: usize,
    /// Number of leading batches that were reported as overdue.
    overdue: usize,
}

/// All writes that are not committed yet, by partition.
#[derive(Debug)]
pub(super) struct WriteQueue<C> {
    unwritten: BTreeMap<i32, VecDeque<Unwritten<C>>>,
    unwritten_bytes: usize,
    uncommitted: BTreeMap<i32, Uncommitted<C>>,
}

impl<C> Default for WriteQueue<C> {
    fn default() -> Self {
        Self { unwritten: BTreeMap::new(), unwritten_bytes: 0, uncommitted: BTreeMap::new() }
    }
}

impl<C> WriteQueue<C> {
    /// Queues a change set. Fails if it exceeds `size_limits`, or if too much is pending.
    pub(super) fn add(
        &mut self,
        partition: i32,
        log: PartitionId,
        set: ChangeSet<C>,
        waiter: Option<Waiter>,
        now_ms: i64,
        size_limits: SizeLimits,
    ) -> Result<(), ErrorCode> {
        if set.exceeds(size_limits, now_ms) {
            // Kafka's error for an oversized coordinator batch.
            return Err(ErrorCode::UNKNOWN_SERVER_ERROR);
        }

        // An empty queue takes a set of any size, which could otherwise never be written.
        let is_queue_full =
            self.unwritten_bytes > 0 && self.unwritten_bytes + set.bytes > limits::UNWRITTEN_GROUP_BYTES_MAX;
        let is_lagging =
            self.uncommitted.get(&partition).is_some_and(|it| it.bytes >= limits::UNCOMMITTED_GROUP_BYTES_MAX);
        if is_lagging || is_queue_full {
            return Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        }

        let batches = self.unwritten.entry(partition).or_default();
        let bytes_max = size_limits.batch_bytes.min(limits::GROUP_BATCH_BYTES);
        let has_room = |batch: &Unwritten<C>| batch.kind == set.kind && batch.bytes() + set.bytes <= bytes_max;
        if matches!(set.kind, BatchKind::Marker(_)) || !batches.back().is_some_and(has_room) {
            let batch = Unwritten::new(partition, log, set.kind);
            self.unwritten_bytes += batch.bytes();
            batches.push_back(batch);
        }

        let batch = batches.back_mut().expect("pushed above");
        let before = batch.bytes();
        for record in &set.records {
            batch.builder.append(&record.timestamped(now_ms));
        }
        self.unwritten_bytes += batch.bytes() - before;
        batch.write.changes.extend(set.changes);
        batch.write.waiters.extend(waiter);
        Ok(())
    }

    /// Appends the queued batches, by partition, until the log capacity is used up.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>, deadline: Instant, events: &mut VecDeque<Event<C>>) {
        while let Some(mut entry) = self.unwritten.first_entry() {
            let Some(batch) = entry.get().front() else {
                entry.remove();
                continue;
            };
            let bytes = batch.bytes();
            if !cx.partitions.has_capacity(bytes) {
                break;
            }

            let Unwritten { log, kind, builder, write } = entry.get_mut().pop_front().expect("checked above");
            self.unwritten_bytes -= bytes;
            match append(cx, log, kind, builder) {
                Ok(point) => {
                    let empty = || Uncommitted { batches: VecDeque::new(), bytes: 0, overdue: 0 };
                    let uncommitted = self.uncommitted.entry(write.partition).or_insert_with(empty);
                    uncommitted.bytes += bytes;
                    uncommitted.batches.push_back(Appended { point, bytes, deadline, write });
                }
                Err(error) => events.push_back(Event::Failed(write, error)),
            }
        }
    }

    /// Reports the committed writes. Those of a lost partition remain until [`Self::cancel`].
    pub(super) fn poll_committed(&mut self, cx: &Context<'_>, events: &mut VecDeque<Event<C>>) {
        self.uncommitted.retain(|_, uncommitted| {
            let is_committed = |it: &mut Appended<C>| cx.partitions.commit_status(it.point) == Commit::Committed;
            while let Some(batch) = uncommitted.batches.pop_front_if(is_committed) {
                uncommitted.bytes -= batch.bytes;
                uncommitted.overdue = uncommitted.overdue.saturating_sub(1);
                events.push_back(Event::Committed(batch.write));
            }
            !uncommitted.batches.is_empty()
        });
    }

    /// Returns the next write that is uncommitted at its deadline and has not been returned before.
    pub(super) fn poll_overdue(&mut self, now: Instant) -> Option<&Write<C>> {
        for uncommitted in self.uncommitted.values_mut() {
            if let Some(batch) = uncommitted.batches.get(uncommitted.overdue)
                && batch.deadline <= now
            {
                uncommitted.overdue += 1;
                return Some(&batch.write);
            }
        }
        None
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.uncommitted.values().filter_map(|it| it.batches.get(it.overdue)).map(|batch| batch.deadline).min()
    }

    /// Discards all writes of a partition and returns their waiters.
    pub(super) fn cancel(&mut self, partition: i32) -> Vec<Waiter> {
        let mut waiters = Vec::new();
        if let Some(uncommitted) = self.uncommitted.remove(&partition) {
            waiters.extend(uncommitted.batches.into_iter().flat_map(|batch| batch.write.waiters));
        }
        for batch in self.unwritten.remove(&partition).unwrap_or_default() {
            self.unwritten_bytes -= batch.bytes();
            waiters.extend(batch.write.waiters);
        }
        waiters
    }

    pub(super) fn pending(&self, partition: i32) -> impl Iterator<Item = &C> {
        let appended = self.uncommitted.get(&partition).into_iter().flat_map(|it| &it.batches).map(|it| &it.write);
        let unwritten = self.unwritten.get(&partition).into_iter().flatten().map(|it| &it.write);
        appended.chain(unwritten).flat_map(|write| &write.changes)
    }

    /// Makes `waiter` wait for all pending writes of a partition. Returns false, and never reports it, if there are none.
    #[must_use]
    pub(super) fn wait_for_all(&mut self, partition: i32, waiter: Waiter) -> bool {
        // Batches commit in order, so it is enough to wait for the newest.
        if let Some(batch) = self.unwritten.get_mut(&partition).and_then(VecDeque::back_mut) {
            batch.write.waiters.push(waiter);
        } else if let Some(batch) = self.uncommitted.get_mut(&partition).and_then(|it| it.batches.back_mut()) {
            batch.write.waiters.push(waiter);
        } else {
            return false;
        }
        true
    }

    /// Returns whether background work must pause.
    pub(super) fn is_busy(&self) -> bool {
        self.unwritten_bytes >= BACKGROUND_BYTES_MAX
    }
}

/// Appends a batch or a marker. The error is the code for the client.
fn append(
    cx: &mut Context<'_>,
    log: PartitionId,
    kind: BatchKind,
    builder: BatchBuilder,
) -> Result<CommitPoint, ErrorCode> {
    if !cx.partitions.exists(log) {
        return Err(ErrorCode::NOT_COORDINATOR);
    }
    let mut leader = cx.partitions.leader(log).ok_or(ErrorCode::NOT_COORDINATOR)?;

    let write_kind = match kind {
        BatchKind::Plain | BatchKind::Transactional(..) => WriteKind::Coordinator,
        BatchKind::Reserved => WriteKind::Reserved,
        BatchKind::Preferred => WriteKind::Preferred { bytes: builder.uncompressed_size() },
        BatchKind::Marker(_) => WriteKind::Marker,
    };
    let admitted = leader.admit(cx.now.monotonic, write_kind).map_err(|error| client_error(error.code()))?;

    if let BatchKind::Marker(marker) = kind {
        // The sender is a transaction coordinator, which needs the log's own code.
        leader.append_marker(cx.now, admitted, marker).map_err(|error| error.code())?;
    } else {
        let bytes = builder.build();
        let (batch, _) = RecordBatch::split_from(&bytes).expect("builder produces a valid batch");
        leader.append(cx.now, admitted, &batch, &validated(&batch)).map_err(|error| client_error(error.code()))?;
    }
    Ok(leader.commit_point())
}

/// Describes an uncompressed batch that a broker built.
pub fn validated(batch: &RecordBatch<'_>) -> Validated {
    Validated {
        size: batch.size(),
        crc: batch.crc(),
        record_count: batch.record_count(),
        last_offset_delta: batch.last_offset_delta(),
        max_timestamp: batch.max_timestamp(),
        offset_delta_of_max_timestamp: batch.last_offset_delta(),
        timestamp_patch: None,
        compression: Compression::None,
        uncompressed_bytes: batch.payload().len(),
        producer_id: batch.producer_id(),
        producer_epoch: batch.producer_epoch(),
        base_sequence: NO_SEQUENCE,
        last_sequence: NO_SEQUENCE,
        is_transactional: batch.attributes().is_transactional(),
    }
}

/// Maps a log append error to the error sent to clients, as Kafka does.
fn client_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::REQUEST_TIMED_OUT => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::KAFKA_STORAGE_ERROR => ErrorCode::NOT_COORDINATOR,
        ErrorCode::INVALID_PRODUCER_EPOCH | ErrorCode::INVALID_TXN_STATE => error,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}
