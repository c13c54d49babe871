//! Batching producer with optional idempotence (KIP-98).
//!
//! Invariants:
//! - Every accepted record is reported in exactly one [`Delivery`].
//! - As in the Java client, a batch takes records until it is full or sent. A request is due once one of a broker's batches is
//!   full or has lingered, and then carries the next batch of each of that broker's partitions.
//! - Batches get their sequence numbers when first sent and keep them on retry. A retry blocks later batches of its
//!   partition.
//! - An oversized batch is split in two, preserving its sequence numbers.
//! - A partition's first batch under a producer id is acknowledged before the second is sent.
//! - A failed batch leaves a sequence gap, so the producer drains in-flight requests and obtains a new id. Batches that
//!   may have been written under the old id fail too.
//! - Record bytes are copied twice: into the batch and into the request frame.

mod partition_queue;
mod request;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::partitioner::partition_of;
use corelog_wire::record_batch::NewRecord;
use partition_queue::{Batch, PartitionQueue};

use crate::cluster::{Cluster, Tag};
use crate::connection::{ConnectionError, Response, SendError};
use crate::limits::{EXPIRY_CHECK_INTERVAL, REQUESTS_IN_FLIGHT_MAX, RETRY_BACKOFF};

/// The acknowledgement required for delivery (`acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// A record is delivered once written to the socket. Its offset is unknown.
    None,
    /// The leader.
    Leader,
    /// All in-sync replicas.
    All,
}

impl Acks {
    /// Returns the protocol value.
    pub fn code(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

/// Producer configuration.
#[derive(Clone, Copy, Debug)]
pub struct ProducerConfig {
    /// Required acknowledgement.
    pub acks: Acks,
    /// Batch compression codec.
    pub compression: Compression,
    /// Compression level, or `None` for the codec's default.
    pub compression_level: Option<i32>,
    /// Time that a batch waits for more records (`linger.ms`).
    pub linger: Duration,
    /// Uncompressed size at which a batch is closed (`batch.size`).
    pub batch_bytes: usize,
    /// Maximum batch bytes per request, before compression. A single batch may exceed it.
    pub request_bytes_max: usize,
    /// In-flight Produce requests per broker. With idempotence, at most [`REQUESTS_IN_FLIGHT_MAX`].
    pub requests_in_flight: usize,
    /// Maximum size of undelivered records (`buffer.memory`).
    pub buffer_bytes: usize,
    /// Time limit for delivery, including retries. For an unsent batch, it restarts whenever its partition or broker
    /// acknowledges another.
    pub delivery_timeout: Duration,
    /// Time that the leader waits for replication.
    pub replication_timeout: Duration,
    /// Enables idempotence (KIP-98). Requires [`Acks::All`].
    pub idempotent: bool,
    /// Initial sticky partition, modulo the partition count. Randomize it to spread the records of short-lived
    /// producers.
    pub first_partition: usize,
}

impl Default for ProducerConfig {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            compression: Compression::None,
            compression_level: None,
            linger: Duration::from_millis(5),
            batch_bytes: 256 << 10,
            request_bytes_max: 1 << 20,
            requests_in_flight: REQUESTS_IN_FLIGHT_MAX,
            buffer_bytes: 32 << 20,
            delivery_timeout: Duration::from_secs(120),
            replication_timeout: Duration::from_secs(30),
            idempotent: true,
            first_partition: 0,
        }
    }
}

/// The reason that a record was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnqueueError {
    /// The buffer is full. Retry after a delivery.
    Full,
    /// The topic's metadata is not yet known. Retry after a refresh.
    MetadataUnavailable,
    /// The topic has no such partition.
    UnknownPartition,
}

/// The reason that a batch was not delivered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeliveryError {
    /// The broker returned a non-retriable error code and an optional message.
    #[error("{0}{detail}", detail = crate::detail(.1))]
    Rejected(ErrorCode, Option<String>),
    /// The delivery timeout expired. Includes the last failure, unless the batch was only ever queued.
    #[error("delivery timed out{}", crate::detail(.0))]
    TimedOut(Option<String>),
    /// The broker repeatedly disconnected on a batch of this size. Includes the last connection error.
    #[error("a batch of {0} bytes probably exceeds the broker's request size limit: {1}")]
    TooLarge(usize, String),
    /// The broker does not support the request.
    #[error(transparent)]
    Unsendable(SendError),
}

/// The delivery report for one batch.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The topic.
    pub topic: Arc<str>,
    /// The partition.
    pub partition: i32,
    /// The base offset (-1 with [`Acks::None`]), or the error.
    pub result: Result<i64, DeliveryError>,
    /// Whether a failed batch may have been written anyway, because an attempt had an unknown outcome.
    pub may_be_written: bool,
    /// The caller's tokens, in record order.
    pub tokens: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProducerIdState {
    /// Idempotence is off.
    Disabled,
    /// An id will be requested once no Produce request is in flight.
    Missing {
        not_before: Duration,
    },
    Requested,
    Known {
        id: i64,
        epoch: i16,
    },
}

/// An in-flight Produce request.
#[derive(Debug)]
struct InFlightProduce {
    broker: i32,
    /// Queue indexes and batches, in request order.
    batches: Vec<(usize, Batch)>,
}

/// The sendable queues of one leader.
#[derive(Debug)]
struct ReadyList {
    queues: VecDeque<usize>,
    /// The time from which one of their batches is full or has lingered.
    due_at: Duration,
    /// Whether a request was due at the last poll but had to wait. The event that ends the wait triggers another poll.
    is_blocked: bool,
}

impl Default for ReadyList {
    fn default() -> Self {
        Self { queues: VecDeque::new(), due_at: Duration::MAX, is_blocked: false }
    }
}

/// A topic's queue indexes by partition, and its current sticky partition.
#[derive(Debug, Default)]
struct TopicQueues {
    queues: Vec<Option<usize>>,
    sticky: Option<i32>,
}

#[derive(Debug)]
pub(crate) struct Producer {
    config: ProducerConfig,
    producer_id: ProducerIdState,
    topics: BTreeMap<Arc<str>, TopicQueues>,
    /// One per partition that was produced to. Never removed, so other fields refer to them by index.
    queues: Vec<PartitionQueue>,
    /// Sendable queues by leader. Each queue appears at most once.
    ready: BTreeMap<i32, ReadyList>,
    /// Sendable queues whose leader is unknown.
    leaderless: Vec<usize>,
    /// Queues in retry backoff, with its expiry.
    backing_off: VecDeque<(Duration, usize)>,
    /// The requests in flight, by serial.
    requests: BTreeMap<u64, InFlightProduce>,
    /// Their number, by broker.
    in_flight: BTreeMap<i32, usize>,
    /// Time of each broker's last acknowledgement.
    acked_at: BTreeMap<i32, Duration>,
    /// Numbers both batches and requests.
    next_serial: u64,
    buffered_bytes: usize,
    /// Time of the next check for delivery timeouts.
    next_expiry: Duration,
    /// Value of [`Cluster::changes`] at the last leader lookup.
    seen_changes: u64,
    next_sticky: usize,
    is_flushing: bool,
    /// Whether the driver reports socket writes.
    tracks_writes: bool,
    deliveries: VecDeque<Delivery>,
    event_count: u64,
    /// The number of Produce requests sent.
    pub(crate) request_count: u64,
}

impl Producer {
    pub(crate) fn new(config: ProducerConfig) -> Self {
        let in_flight_max = if config.idempotent { REQUESTS_IN_FLIGHT_MAX } else { usize::MAX };
        assert!((1..=in_flight_max).contains(&config.requests_in_flight), "requests_in_flight is out of range");
        assert!(!config.idempotent || config.acks == Acks::All, "idempotence requires acks=all");
        let producer_id = if config.idempotent {
            ProducerIdState::Missing { not_before: Duration::ZERO }
        } else {
            ProducerIdState::Disabled
        };
        Self {
            config,
            producer_id,
            topics: BTreeMap::new(),
            queues: Vec::new(),
            ready: BTreeMap::new(),
            leaderless: Vec::new(),
            backing_off: VecDeque::new(),
            requests: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            acked_at: BTreeMap::new(),
            next_serial: 0,
            buffered_bytes: 0,
            next_expiry: Duration::ZERO,
            seen_changes: 0,
            next_sticky: config.first_partition,
            is_flushing: false,
            tracks_writes: false,
            deliveries: VecDeque::new(),
            event_count: 0,
            request_count: 0,
        }
    }

    /// Appends a record to its partition's open batch.
    pub(crate) fn accept(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        topic: &str,
        partition: Option<i32>,
        record: &NewRecord<'_>,
        token: u64,
    ) -> Result<(), EnqueueError> {
        let size = partition_queue::record_size(record);
        // An empty buffer accepts any record, which could otherwise never be sent.
        if self.buffered_bytes > 0 && self.buffered_bytes + size > self.config.buffer_bytes {
            return Err(EnqueueError::Full);
        }
        let partition = self.choose_partition(cluster, topic, partition, record)?;

        let index = self.queue(cluster, topic, partition);
        if self.queues[index].would_overflow(size, self.config.batch_bytes) {
            self.close(cluster, index);
        }

        self.buffered_bytes += size;
        let queue = &mut self.queues[index];
        let is_new_batch = queue.append(now, &self.config, record, size, token, self.next_serial);
        let is_full = queue.is_full(self.config.batch_bytes);
        if is_new_batch {
            self.next_serial += 1;
            self.enqueue(cluster, index);
        }
        if is_full {
            self.close(cluster, index);
        }
        Ok(())
    }

    /// Returns the partition of the next record. Keyless records stick to one partition until its batch closes (KIP-480).
    pub(crate) fn choose_partition(
        &mut self,
        cluster: &mut Cluster,
        topic: &str,
        requested: Option<i32>,
        record: &NewRecord<'_>,
    ) -> Result<i32, EnqueueError> {
        let Some(count) = cluster.metadata.partition_count(topic) else {
            cluster.metadata.track(topic);
            return Err(EnqueueError::MetadataUnavailable);
        };
        if let Some(partition) = requested {
            let exists = usize::try_from(partition).is_ok_and(|index| index < count);
            return if exists { Ok(partition) } else { Err(EnqueueError::UnknownPartition) };
        }
        if let Some(key) = record.key {
            return Ok(partition_of(key, count));
        }

        let partition = self.sticky(cluster, topic, count);
        let index = self.queue(cluster, topic, partition);
        if !self.queues[index].would_overflow(partition_queue::record_size(record), self.config.batch_bytes) {
            return Ok(partition);
        }

        // In the old partition, the record would stay alone in its batch.
        self.close(cluster, index);
        Ok(self.sticky(cluster, topic, count))
    }

    /// Returns the current sticky partition, skipping partitions without a leader.
    fn sticky(&mut self, cluster: &Cluster, topic: &str, count: usize) -> i32 {
        if let Some(partition) = self.topics.get(topic).and_then(|queues| queues.sticky) {
            return partition;
        }

        let start = self.next_sticky % count;
        let mut rotation = (start..count).chain(0..start).map(|index| index as i32);
        let with_leader = rotation.find(|partition| cluster.metadata.leader(topic, *partition).is_some());
        let partition = with_leader.unwrap_or(start as i32);
        self.topics.entry(topic.into()).or_default().sticky = Some(partition);
        partition
    }

    /// Returns the index of a partition's queue, which is created on first use.
    fn queue(&mut self, cluster: &mut Cluster, topic: &str, partition: i32) -> usize {
        let index = partition as usize;
        if let Some(Some(queue)) = self.topics.get(topic).and_then(|topic| topic.queues.get(index)) {
            return *queue;
        }

        let name = cluster.metadata.track(topic);
        let topic = self.topics.entry(name.clone()).or_default();
        if topic.queues.len() <= index {
            topic.queues.resize(index + 1, None);
        }
        let queue = self.queues.len();
        topic.queues[index] = Some(queue);
        self.queues.push(PartitionQueue::new(name, partition));
        queue
    }

    /// Closes a queue's open batch and schedules the queue for sending.
    fn close(&mut self, cluster: &Cluster, index: usize) {
        self.close_open_batch(index);
        self.enqueue(cluster, index);
    }

    fn close_open_batch(&mut self, index: usize) {
        let queue = &mut self.queues[index];
        if !queue.close() {
            return;
        }

        let topic = self.topics.get_mut(&queue.topic).expect("a queue's topic is registered");
        if topic.sticky == Some(queue.partition) {
            topic.sticky = None;
            self.next_sticky = queue.partition as usize + 1;
        }
    }

    /// Adds a sendable queue to its leader's ready list, or updates the time at which that list is due.
    fn enqueue(&mut self, cluster: &Cluster, index: usize) {
        let queue = &mut self.queues[index];
        if !queue.can_send(&self.config) {
            return;
        }
        let is_new = !queue.is_queued;
        queue.is_queued = true;

        match cluster.metadata.leader(&queue.topic, queue.partition) {
            Some((leader, _)) => {
                let list = self.ready.entry(leader).or_default();
                list.due_at = list.due_at.min(queue.due_at(&self.config));
                if is_new {
                    list.queues.push_back(index);
                }
            }
            None if is_new => self.leaderless.push(index),
            None => {}
        }
    }

    fn is_due(&self, now: Duration, broker: i32) -> bool {
        let list = &self.ready[&broker];
        !list.queues.is_empty() && (list.due_at <= now || self.is_flushing)
    }

    /// Handles timers and sends ready batches.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster) {
        while let Some(&(until, index)) = self.backing_off.front()
            && until <= now
        {
            self.backing_off.pop_front();
            self.queues[index].is_backing_off = false;
            self.enqueue(cluster, index);
        }
        if now >= self.next_expiry && self.buffered_bytes > 0 {
            self.next_expiry = now + EXPIRY_CHECK_INTERVAL;
            self.expire(now, cluster);
        }

        if self.seen_changes != cluster.changes {
            self.seen_changes = cluster.changes;
            self.look_up_leaders(cluster);
        }
        if !self.leaderless.is_empty() {
            cluster.metadata.mark_stale();
        }

        for broker in self.ready.keys().copied().collect::<Vec<_>>() {
            if self.is_due(now, broker) && self.ensure_producer_id(now, cluster) {
                self.send_to(now, cluster, broker);
            }
        }
        self.ready.retain(|_, list| !list.queues.is_empty());
        for list in self.ready.values_mut() {
            list.is_blocked = list.due_at <= now;
        }
    }

    /// Redistributes the sendable queues after their leaders may have changed.
    fn look_up_leaders(&mut self, cluster: &Cluster) {
        let queued = std::mem::take(&mut self.ready).into_values().flat_map(|list| list.queues);
        for index in queued.chain(std::mem::take(&mut self.leaderless)).collect::<Vec<_>>() {
            self.queues[index].is_queued = false;
            self.enqueue(cluster, index);
        }
    }

    /// Returns whether a producer id is available or unnecessary. Otherwise requests one, once nothing is in flight.
    fn ensure_producer_id(&mut self, now: Duration, cluster: &mut Cluster) -> bool {
        match self.producer_id {
            ProducerIdState::Disabled | ProducerIdState::Known { .. } => return true,
            ProducerIdState::Requested => return false,
            ProducerIdState::Missing { not_before } if now < not_before || !self.requests.is_empty() => return false,
            ProducerIdState::Missing { .. } => {}
        }

        let deadline = cluster.request_deadline(now);
        // Brokers validate the timeout even without a transactional id.
        let request = InitProducerIdRequest { transaction_timeout_ms: 60_000, ..Default::default() };
        if let Some(connection) = cluster.any(now) {
            match connection.send(&request, i16::MAX, Some(deadline), Tag::ProducerId) {
                Ok(_) => self.producer_id = ProducerIdState::Requested,
                Err(error) => self.fail_all(&DeliveryError::Unsendable(error)),
            }
        }
        false
    }

    pub(crate) fn handle_init_producer_id_response(
        &mut self,
        now: Duration,
        result: &Result<Response, ConnectionError>,
    ) {
        // Unless the response has an id, the request is repeated after the backoff.
        self.producer_id = ProducerIdState::Missing { not_before: now + RETRY_BACKOFF };
        let Ok(raw_response) = result else { return };
        let Ok(response) = raw_response.decode::<InitProducerIdResponse>() else { return };

        match response.error_code {
            ErrorCode::NONE => {
                self.producer_id = ProducerIdState::Known { id: response.producer_id, epoch: response.producer_epoch };
                for queue in &mut self.queues {
                    queue.reset_sequence();
                }
                self.fail_in_doubt_batches();
            }
            error if error.is_retriable() => {}
            error => self.fail_all(&DeliveryError::Rejected(error, None)),
        }
    }

    /// Fails batches that may have been written under the old producer id, since resending could duplicate them.
    fn fail_in_doubt_batches(&mut self) {
        for index in 0..self.queues.len() {
            let queue = &mut self.queues[index];
            let (in_doubt, unwritten) = queue.waiting.drain(..).partition::<Vec<_>, _>(|batch| batch.may_be_written);
            queue.waiting.extend(unwritten);
            for batch in in_doubt {
                let reason = batch.last_failure.clone();
                self.deliver(index, batch, Err(DeliveryError::TimedOut(reason)));
            }
        }
    }

    /// Fails all queued batches.
    fn fail_all(&mut self, error: &DeliveryError) {
        for index in 0..self.queues.len() {
            self.queues[index].close();
            while let Some(batch) = self.queues[index].waiting.pop_front() {
                self.deliver(index, batch, Err(error.clone()));
            }
        }
    }

    /// Fails queued batches whose delivery timeout has expired.
    fn expire(&mut self, now: Duration, cluster: &Cluster) {
        let timeout = self.config.delivery_timeout;
        for index in 0..self.queues.len() {
            let progress = self.queues[index].last_progress(cluster, &self.acked_at);
            let is_overdue = |batch: &Batch| batch.timeout_start(progress) + timeout <= now;
            if self.queues[index].open().is_some_and(is_overdue) {
                self.close(cluster, index);
            }
            while self.queues[index].waiting.front().is_some_and(is_overdue) {
                let batch = self.queues[index].waiting.pop_front().expect("checked above");
                let reason = batch.last_failure.clone().or_else(|| {
                    let queue = &self.queues[index];
                    cluster.write_stall_reason(&queue.topic, queue.partition)
                });
                self.fail_batch(now, index, batch, DeliveryError::TimedOut(reason));
            }
        }
    }

    /// Fails a batch, and discards the producer id if that leaves a sequence gap.
    fn fail_batch(&mut self, now: Duration, index: usize, batch: Batch, error: DeliveryError) {
        if batch.has_sequence() && matches!(self.producer_id, ProducerIdState::Known { .. }) {
            self.producer_id = ProducerIdState::Missing { not_before: now };
        }
        self.deliver(index, batch, Err(error));
    }

    fn deliver(&mut self, index: usize, batch: Batch, result: Result<i64, DeliveryError>) {
        self.buffered_bytes -= batch.record_bytes;
        let may_be_written = batch.may_be_written && result.is_err();

        let queue = &self.queues[index];
        self.event_count += 1;
        self.deliveries.push_back(Delivery {
            topic: queue.topic.clone(),
            partition: queue.partition,
            result,
            may_be_written,
            tokens: batch.tokens,
        });
    }

    /// Describes the first stalled partition.
    pub(crate) fn stall_reason(&self, cluster: &Cluster) -> Option<String> {
        for queue in self.queues.iter().filter(|queue| !queue.is_idle()) {
            let last_failure = || queue.waiting.front()?.last_failure.clone();
            if let Some(reason) = cluster.write_stall_reason(&queue.topic, queue.partition).or_else(last_failure) {
                return Some(format!(
                    "partition {} of topic {} cannot be written: {reason}",
                    queue.partition, queue.topic
                ));
            }
        }
        None
    }

    pub(crate) fn take_delivery(&mut self) -> Option<Delivery> {
        self.deliveries.pop_front()
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    /// Returns whether the delivery reports of all accepted records have been taken.
    pub(crate) fn is_drained(&self) -> bool {
        self.buffered_bytes == 0 && self.deliveries.is_empty()
    }

    pub(crate) fn set_flushing(&mut self, is_flushing: bool) {
        self.is_flushing = is_flushing;
    }

    /// Defers acks=0 deliveries until the driver reports the socket write.
    pub(crate) fn track_writes(&mut self) {
        self.tracks_writes = true;
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Returns the time of the next required [`Self::poll`].
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        if self.buffered_bytes == 0 {
            return None;
        }

        let lingering = self.ready.values().filter(|list| !list.is_blocked).map(|list| list.due_at).min();
        let backing_off = self.backing_off.front().map(|(at, _)| *at);
        let producer_id = match self.producer_id {
            ProducerIdState::Missing { not_before } if self.requests.is_empty() => Some(not_before),
            _ => None,
        };
        // If already due, the request awaits a connection, which triggers a poll anyway.
        let producer_id = producer_id.filter(|at| *at > now);
        [lingering, backing_off, producer_id, Some(self.next_expiry)].into_iter().flatten().min()
    }
}
