//! Batching producer with optional idempotence (KIP-98).
//!
//! Invariants:
//! - Every accepted record is reported in exactly one [`Delivery`].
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
    /// Maximum batch bytes per request. A single batch may exceed it.
    pub request_bytes_max: usize,
    /// In-flight Produce requests per broker, at most [`REQUESTS_IN_FLIGHT_MAX`].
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

/// An open batch that waits for more records. The entry stays if the batch closes earlier.
#[derive(Clone, Copy, Debug)]
struct Lingering {
    until: Duration,
    queue: usize,
    serial: u64,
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
    ready: BTreeMap<i32, VecDeque<usize>>,
    /// Sendable queues whose leader is unknown.
    leaderless: Vec<usize>,
    /// Earliest deadline first.
    lingering: VecDeque<Lingering>,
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
}

impl Producer {
    pub(crate) fn new(config: ProducerConfig) -> Self {
        assert!((1..=REQUESTS_IN_FLIGHT_MAX).contains(&config.requests_in_flight), "requests_in_flight must be 1 to 5");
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
            lingering: VecDeque::new(),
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
        }
    }

    /// Appends a record to its partition's open batch. Keyless records stick to one partition until that batch closes
    /// (KIP-480).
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
        let Some(count) = cluster.metadata.partition_count(topic) else {
            cluster.metadata.track(topic);
            return Err(EnqueueError::MetadataUnavailable);
        };

        let exists = |partition: i32| usize::try_from(partition).is_ok_and(|index| index < count);
        let partition = match (partition, record.key) {
            (Some(partition), _) if exists(partition) => partition,
            (Some(_), _) => return Err(EnqueueError::UnknownPartition),
            (None, Some(key)) => partition_of(key, count),
            (None, None) => self.sticky(cluster, topic, count),
        };

        let index = self.queue(cluster, topic, partition);
        if self.queues[index].would_overflow(size, self.config.batch_bytes) {
            self.close(cluster, index);
        }

        self.buffered_bytes += size;
        let queue = &mut self.queues[index];
        if queue.append(now, &self.config, record, size, token, self.next_serial) {
            self.lingering.push_back(Lingering {
                until: now + self.config.linger,
                queue: index,
                serial: self.next_serial,
            });
            self.next_serial += 1;
        }
        if queue.is_full(self.config.batch_bytes) {
            self.close(cluster, index);
        }
        Ok(())
    }

    /// Returns the current sticky partition, skipping partitions without a leader.
    fn sticky(&mut self, cluster: &Cluster, topic: &str, count: usize) -> i32 {
        let queues = self.topics.get_mut(topic);
        if let Some(partition) = queues.as_ref().and_then(|queues| queues.sticky) {
            return partition;
        }

        let start = self.next_sticky % count;
        let mut rotation = (start..count).chain(0..start).map(|index| index as i32);
        let with_leader = rotation.find(|partition| cluster.metadata.leader(topic, *partition).is_some());
        let partition = with_leader.unwrap_or(start as i32);
        if let Some(queues) = queues {
            queues.sticky = Some(partition);
        }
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
        let queue = &mut self.queues[index];
        if !queue.close() {
            return;
        }

        let partition = queue.partition;
        let topic = self.topics.get_mut(&queue.topic).expect("a queue's topic is registered");
        if topic.sticky == Some(partition) {
            topic.sticky = None;
            self.next_sticky = partition as usize + 1;
        }
        self.enqueue(cluster, index);
    }

    /// Adds a sendable queue to its leader's ready list.
    fn enqueue(&mut self, cluster: &Cluster, index: usize) {
        let queue = &mut self.queues[index];
        if queue.is_queued || !queue.can_send(&self.config) {
            return;
        }
        queue.is_queued = true;
        match cluster.metadata.leader(&queue.topic, queue.partition) {
            Some((leader, _)) => self.ready.entry(leader).or_default().push_back(index),
            None => self.leaderless.push(index),
        }
    }

    /// Handles timers and sends ready batches.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster) {
        self.close_lingering(now, cluster);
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

        if self.ready.is_empty() || !self.ensure_producer_id(now, cluster) {
            return;
        }
        for broker in self.ready.keys().copied().collect::<Vec<_>>() {
            self.send_to(now, cluster, broker);
        }
        self.ready.retain(|_, queues| !queues.is_empty());
    }

    fn close_lingering(&mut self, now: Duration, cluster: &Cluster) {
        while let Some(Lingering { until, queue: index, serial }) = self.lingering.front().copied() {
            let is_open = self.queues[index].open_serial() == Some(serial);
            if is_open && until > now && !self.is_flushing {
                break;
            }
            self.lingering.pop_front();
            if is_open {
                self.close(cluster, index);
            }
        }
    }

    /// Redistributes the sendable queues after their leaders may have changed.
    fn look_up_leaders(&mut self, cluster: &Cluster) {
        let queued = std::mem::take(&mut self.ready).into_values().flatten();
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

        let lingering = self.lingering.front().map(|lingering| lingering.until);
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
