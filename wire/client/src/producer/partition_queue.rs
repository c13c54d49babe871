//! Per-partition batch queue and sequence numbering.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corelog_wire::record_batch::{BatchBuilder, HEADER_LEN, NewRecord, RecordBatch, advance_sequence};

use super::{ProducerConfig, ProducerIdState};
use crate::cluster::Cluster;

/// Byte positions of record batch header fields.
const CRC_AT: usize = 17;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
/// Maximum encoded size of a record beyond its key, value and headers.
const RECORD_OVERHEAD: usize = 36;
/// Limit on the memory that a batch reserves for records that may never come.
const INITIAL_BYTES_MAX: usize = 96 << 10;

/// Returns an upper bound on a record's encoded size.
pub(super) fn record_size(record: &NewRecord<'_>) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers = record.headers.iter().map(|(key, value)| key.len() + length(*value) + 10);
    length(record.key) + length(record.value) + headers.sum::<usize>() + RECORD_OVERHEAD
}

/// Batch contents, which are encoded when first sent.
#[derive(Debug)]
enum Content {
    Open(BatchBuilder),
    Built(Bytes),
}

impl Content {
    fn open(config: &ProducerConfig, capacity: usize) -> Self {
        Self::Open(BatchBuilder::with_capacity(capacity).compression(config.compression, config.compression_level))
    }
}

/// The header fields by which a broker recognizes a duplicate batch.
#[derive(Clone, Copy, Debug)]
struct Sequencing {
    producer_id: i64,
    epoch: i16,
    base_sequence: i32,
}

/// A record batch and its retry state.
#[derive(Debug)]
pub(super) struct Batch {
    /// Creation order.
    pub(super) serial: u64,
    /// Start of the delivery timeout: initially the time of the first record.
    opened_at: Duration,
    /// Bytes charged against the producer's buffer.
    pub(super) record_bytes: usize,
    /// The caller's token for each record.
    pub(super) tokens: Vec<u64>,
    pub(super) last_failure: Option<String>,
    /// Whether any attempt had an unknown outcome.
    pub(super) may_be_written: bool,
    /// Whether the connection failed during the last attempt.
    pub(super) was_disconnected: bool,
    pub(super) attempts: u32,
    /// Assigned when an idempotent producer first sends the batch.
    sequencing: Option<Sequencing>,
    content: Content,
}

impl Batch {
    /// Returns the start of the delivery timeout. For an unsent batch, that is no earlier than `progress`.
    pub(super) fn timeout_start(&self, progress: Duration) -> Duration {
        if self.attempts == 0 { self.opened_at.max(progress) } else { self.opened_at }
    }

    pub(super) fn has_sequence(&self) -> bool {
        self.sequencing.is_some()
    }

    /// Returns the size in bytes, which is that before compression until the batch is built.
    pub(super) fn size(&self) -> usize {
        match &self.content {
            Content::Open(builder) => builder.uncompressed_size(),
            Content::Built(bytes) => bytes.len(),
        }
    }

    /// Returns the encoded batch. Panics if it has not been built yet.
    pub(super) fn bytes(&self) -> &Bytes {
        match &self.content {
            Content::Built(bytes) => bytes,
            Content::Open(_) => panic!("the batch has not been built"),
        }
    }

    /// Splits the batch in half, preserving sequence numbers. Returns `None` for a single record or an unbuilt batch.
    pub(super) fn split(&self, config: &ProducerConfig) -> Option<(Self, Self)> {
        let Content::Built(bytes) = &self.content else { return None };
        let first_count = self.tokens.len() / 2;
        if first_count == 0 {
            return None;
        }

        let (batch, _) = RecordBatch::split_from(bytes).expect("a locally built batch is valid");
        let payload = batch.decompressed_payload(usize::MAX).expect("a locally built batch is valid");
        let empty = |sequencing, tokens: &[u64]| Self {
            record_bytes: 0,
            tokens: tokens.to_vec(),
            last_failure: None,
            sequencing,
            content: Content::open(config, payload.len() / 2),
            ..*self
        };

        let (first_tokens, second_tokens) = self.tokens.split_at(first_count);
        let advanced = |first: Sequencing| Sequencing {
            base_sequence: advance_sequence(first.base_sequence, first_count as i32),
            ..first
        };
        let mut split = [empty(self.sequencing, first_tokens), empty(self.sequencing.map(advanced), second_tokens)];

        for (index, record) in batch.records(&payload).enumerate() {
            let record = record.expect("a locally built batch is valid");
            let headers: Vec<_> = record.headers.collect();
            let record =
                NewRecord { timestamp: record.timestamp, key: record.key, value: record.value, headers: &headers };
            let half = &mut split[usize::from(index >= first_count)];
            half.record_bytes += record_size(&record);
            if let Content::Open(builder) = &mut half.content {
                builder.append(&record);
            }
        }
        Some(split.into())
    }

    /// Encodes the batch for sending. An encoded batch changes only if its producer id has.
    fn build(&mut self, sequencing: Option<Sequencing>) {
        let previous_id = self.sequencing.map(|previous| previous.producer_id);
        let content = std::mem::replace(&mut self.content, Content::Built(Bytes::new()));
        let bytes = match (content, sequencing) {
            (Content::Open(builder), Some(new)) => {
                builder.producer(new.producer_id, new.epoch, new.base_sequence).build().into()
            }
            (Content::Open(builder), None) => builder.build().into(),
            (Content::Built(bytes), Some(new)) if previous_id != Some(new.producer_id) => renumbered(&bytes, new),
            (Content::Built(bytes), _) => bytes,
        };
        self.content = Content::Built(bytes);
        self.sequencing = sequencing;
    }

    fn record_count(&self) -> i32 {
        i32::try_from(self.tokens.len()).expect("a batch is below 2 GiB")
    }
}

/// The unsent batches of one partition.
#[derive(Debug)]
pub(super) struct PartitionQueue {
    pub(super) topic: Arc<str>,
    pub(super) partition: i32,
    open: Option<Batch>,
    /// The number of records in the last closed batch.
    last_records: usize,
    /// Closed batches by serial.
    pub(super) waiting: VecDeque<Batch>,
    /// Number of in-flight batches.
    pub(super) in_flight: usize,
    /// The broker that the last batch was sent to.
    pub(super) sent_to: i32,
    /// Whether the queue is in one of the producer's lists of sendable queues.
    pub(super) is_queued: bool,
    pub(super) is_backing_off: bool,
    next_sequence: i32,
    /// Whether a batch was acknowledged under the current producer id.
    has_ack: bool,
    /// Time of the last acknowledgement.
    acked_at: Duration,
    /// The highest serial of an acknowledged batch.
    newest_acked: u64,
    /// Whether the last batch failed with a retriable error.
    pub(super) is_rejected: bool,
}

impl PartitionQueue {
    pub(super) fn new(topic: Arc<str>, partition: i32) -> Self {
        Self {
            topic,
            partition,
            open: None,
            last_records: 0,
            waiting: VecDeque::new(),
            in_flight: 0,
            sent_to: -1,
            is_queued: false,
            is_backing_off: false,
            next_sequence: 0,
            has_ack: false,
            acked_at: Duration::ZERO,
            newest_acked: 0,
            is_rejected: false,
        }
    }

    fn open_bytes(&self) -> usize {
        self.open.as_ref().map_or(0, Batch::size)
    }

    /// Returns whether a record of `size` bytes needs a new batch.
    pub(super) fn would_overflow(&self, size: usize, batch_bytes: usize) -> bool {
        self.open.is_some() && self.open_bytes() + size > batch_bytes
    }

    pub(super) fn is_full(&self, batch_bytes: usize) -> bool {
        self.open_bytes() >= batch_bytes
    }

    /// Returns the batch to be sent next, which may still be open.
    pub(super) fn next(&self) -> Option<&Batch> {
        self.waiting.front().or(self.open.as_ref())
    }

    /// Returns the time from which the next batch should be sent.
    pub(super) fn due_at(&self, config: &ProducerConfig) -> Duration {
        match &self.open {
            Some(open) if self.waiting.is_empty() => open.opened_at + config.linger,
            _ => Duration::ZERO,
        }
    }

    pub(super) fn open(&self) -> Option<&Batch> {
        self.open.as_ref()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none() && self.waiting.is_empty() && self.in_flight == 0
    }

    /// Appends a record. Returns `true` if that opened a new batch, which gets `serial`.
    pub(super) fn append(
        &mut self,
        now: Duration,
        config: &ProducerConfig,
        record: &NewRecord<'_>,
        size: usize,
        token: u64,
        serial: u64,
    ) -> bool {
        let is_new = self.open.is_none();
        let batch = self.open.get_or_insert_with(|| {
            // Growing a batch copies it, so it starts with room for somewhat more records than the last one had.
            let expected_records = (self.last_records + self.last_records / 2).min(INITIAL_BYTES_MAX / size).max(1);
            Batch {
                serial,
                opened_at: now,
                record_bytes: 0,
                tokens: Vec::with_capacity(expected_records),
                last_failure: None,
                may_be_written: false,
                was_disconnected: false,
                attempts: 0,
                sequencing: None,
                content: Content::open(config, (HEADER_LEN + expected_records * size).min(config.batch_bytes)),
            }
        });

        match &mut batch.content {
            Content::Open(builder) => builder.append(record),
            Content::Built(_) => panic!("an open batch is not built"),
        }
        batch.record_bytes += size;
        batch.tokens.push(token);
        is_new
    }

    /// Closes the open batch, if there is one.
    pub(super) fn close(&mut self) -> bool {
        let Some(batch) = self.open.take() else { return false };
        self.last_records = batch.tokens.len();
        self.waiting.push_back(batch);
        true
    }

    /// Returns whether the next batch can be sent.
    ///
    /// Retries are not pipelined. Nor is the first batch: the broker could reject it for an unknown topic and then
    /// accept the second, since a new producer may start at any sequence.
    pub(super) fn can_send(&self, config: &ProducerConfig) -> bool {
        let Some(next) = self.next() else { return false };
        let no_pipelining = next.attempts > 0 || !self.has_ack;
        let in_flight_max = if no_pipelining { 1 } else { config.requests_in_flight };
        !self.is_backing_off && self.in_flight < in_flight_max
    }

    pub(super) fn record_ack(&mut self, now: Duration, serial: u64) {
        self.has_ack = true;
        self.is_rejected = false;
        self.acked_at = now;
        self.newest_acked = self.newest_acked.max(serial);
    }

    /// Returns whether a later batch was acknowledged, so that resending this one would reorder records.
    pub(super) fn is_overtaken(&self, serial: u64) -> bool {
        self.newest_acked > serial
    }

    /// Returns the time of the last acknowledgement for this partition or its leader. Unsent batches time out relative
    /// to it, so a slow link or a quota does not expire them.
    pub(super) fn last_progress(&self, cluster: &Cluster, by_broker: &BTreeMap<i32, Duration>) -> Duration {
        // The progress of other partitions says nothing about one whose batches the leader rejects.
        if self.is_rejected {
            return self.acked_at;
        }

        let leader = cluster.metadata.leader(&self.topic, self.partition);
        let leader_acked_at = leader.and_then(|(leader, _)| by_broker.get(&leader).copied());
        self.acked_at.max(leader_acked_at.unwrap_or_default())
    }

    /// Dequeues the next batch, assigns its sequence, encodes it and counts it as in flight.
    pub(super) fn take_next(&mut self, producer_id: ProducerIdState, progress: Duration) -> Option<Batch> {
        let mut batch = self.waiting.pop_front()?;
        batch.opened_at = batch.timeout_start(progress);

        let sequencing = match producer_id {
            ProducerIdState::Known { id, epoch } => {
                Some(Sequencing { producer_id: id, epoch, base_sequence: self.assign_sequence(&batch, id) })
            }
            ProducerIdState::Disabled | ProducerIdState::Missing { .. } | ProducerIdState::Requested => None,
        };
        batch.build(sequencing);

        batch.attempts += 1;
        self.in_flight += 1;
        Some(batch)
    }

    /// Returns the base sequence of `batch`. A retry keeps its own, so that the broker can recognize a duplicate.
    fn assign_sequence(&mut self, batch: &Batch, producer_id: i64) -> i32 {
        if let Some(previous) = batch.sequencing
            && previous.producer_id == producer_id
        {
            return previous.base_sequence;
        }

        let base_sequence = self.next_sequence;
        self.next_sequence = advance_sequence(base_sequence, batch.record_count());
        base_sequence
    }

    /// Reinserts a batch for retry, in serial order.
    pub(super) fn requeue(&mut self, batch: Batch) {
        let index = self.waiting.partition_point(|waiting| waiting.serial < batch.serial);
        self.waiting.insert(index, batch);
    }

    /// Returns whether an earlier batch is queued or any batch is in flight.
    pub(super) fn has_older(&self, serial: u64) -> bool {
        self.in_flight > 0 || self.waiting.front().is_some_and(|waiting| waiting.serial < serial)
    }

    /// Restarts at sequence 0 for a new producer id.
    pub(super) fn reset_sequence(&mut self) {
        self.next_sequence = 0;
        self.has_ack = false;
    }
}

/// Copies a batch with a new producer id, epoch and base sequence, and updates its CRC.
fn renumbered(batch: &[u8], sequencing: Sequencing) -> Bytes {
    let Sequencing { producer_id, epoch, base_sequence } = sequencing;
    let mut bytes = batch.to_vec();
    bytes[PRODUCER_ID_AT..PRODUCER_EPOCH_AT].copy_from_slice(&producer_id.to_be_bytes());
    bytes[PRODUCER_EPOCH_AT..BASE_SEQUENCE_AT].copy_from_slice(&epoch.to_be_bytes());
    bytes[BASE_SEQUENCE_AT..BASE_SEQUENCE_AT + 4].copy_from_slice(&base_sequence.to_be_bytes());

    let crc = RecordBatch::split_from(&bytes).expect("a locally built batch is valid").0.computed_crc();
    bytes[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    bytes.into()
}
