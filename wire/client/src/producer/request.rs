//! Produce request assembly and response handling.

use std::time::Duration;

use corelog_wire::api::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, ProduceResponse, TopicProduceData,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request_with_capacity;
use corelog_wire::ids::TopicId;

use super::partition_queue::Batch;
use super::{Acks, DeliveryError, InFlightProduce, Producer, ProducerIdState};
use crate::cluster::{Cluster, Tag};
use crate::connection::{ConnectionError, Response};
use crate::limits::{RETRY_BACKOFF, SPLIT_BATCH_BYTES_MIN};

/// First Produce version that identifies topics by id.
const PRODUCE_TOPIC_ID_VERSION: i16 = 13;

/// Estimates of the bytes of a request beyond its batches: for each partition, and once.
const PARTITION_OVERHEAD: usize = 10;
const REQUEST_OVERHEAD: usize = 256;

/// The batches of one topic in a request.
struct TopicBatches<'a> {
    name: &'a str,
    id: TopicId,
    partitions: Vec<PartitionProduceData<'a>>,
}

/// One partition's entry in a response, which has either the name or the id of the topic.
struct PartitionEntry<'a> {
    topic: &'a str,
    topic_id: TopicId,
    response: PartitionProduceResponse<'a>,
}

impl Producer {
    /// Sends ready batches to a broker, up to the in-flight limit.
    pub(super) fn send_to(&mut self, now: Duration, cluster: &mut Cluster, broker: i32) {
        while self.is_due(now, broker) {
            let in_flight = self.in_flight.get(&broker).copied().unwrap_or(0);
            if in_flight >= self.config.requests_in_flight || cluster.broker(now, broker).is_none() {
                return;
            }
            let batches = self.take_batches(cluster, broker);
            if !batches.is_empty() {
                self.send_batches(now, cluster, broker, batches);
            }
        }
    }

    /// Takes one batch per ready queue, up to the request size limit.
    fn take_batches(&mut self, cluster: &Cluster, broker: i32) -> Vec<(usize, Batch)> {
        let mut list = self.ready.remove(&broker).expect("the broker has a ready list");
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(&index) = list.queues.front() {
            // A broker recognizes only a producer's last five batches as duplicates, so later batches must not run
            // ahead of one that the previous leader still holds.
            let has_moved = self.queues[index].in_flight > 0 && self.queues[index].sent_to != broker;
            if !self.queues[index].can_send(&self.config) || (has_moved && self.config.idempotent) {
                // It becomes ready again with its next batch or response, or when its back-off ends.
                list.queues.pop_front();
                self.queues[index].is_queued = false;
                continue;
            }

            let size = self.queues[index].next().expect("a sendable queue has a batch").size();
            if bytes > 0 && bytes + size > self.config.request_bytes_max {
                break;
            }
            if self.queues[index].waiting.is_empty() {
                self.close_open_batch(index);
            }

            let progress = self.queues[index].last_progress(cluster, &self.acked_at);
            let batch = self.queues[index].take_next(self.producer_id, progress).expect("the batch is closed");
            list.queues.pop_front();
            self.queues[index].is_queued = false;
            self.queues[index].sent_to = broker;
            bytes += size;
            taken.push((index, batch));
        }

        let due_times = list.queues.iter().map(|index| self.queues[*index].due_at(&self.config));
        list.due_at = due_times.min().unwrap_or(Duration::MAX);
        self.ready.insert(broker, list);
        for (index, _) in &taken {
            self.enqueue(cluster, *index);
        }

        // The partitions of a topic must be adjacent.
        taken.sort_by_cached_key(|(index, _)| (&self.queues[*index].topic, self.queues[*index].partition));
        taken
    }

    fn send_batches(&mut self, now: Duration, cluster: &mut Cluster, broker: i32, batches: Vec<(usize, Batch)>) {
        let mut topics: Vec<TopicBatches<'_>> = Vec::new();
        for (index, batch) in &batches {
            let queue = &self.queues[*index];
            if topics.last().is_none_or(|topic| topic.name != &*queue.topic) {
                let id = cluster.metadata.topic_id(&queue.topic).unwrap_or(TopicId::ZERO);
                topics.push(TopicBatches { name: &queue.topic, id, partitions: Vec::new() });
            }
            let data = PartitionProduceData { index: queue.partition, records: Some(batch.bytes()) };
            topics.last_mut().expect("just pushed").partitions.push(data);
        }

        let topic_data: Vec<_> = topics
            .iter()
            .map(|topic| TopicProduceData {
                name: topic.name,
                topic_id: topic.id,
                partition_data: (&topic.partitions).into(),
            })
            .collect();
        let request = ProduceRequest {
            transactional_id: None,
            acks: self.config.acks.code(),
            timeout_ms: i32::try_from(self.config.replication_timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: (&topic_data).into(),
        };
        let version_max =
            if topics.iter().all(|topic| !topic.id.is_zero()) { i16::MAX } else { PRODUCE_TOPIC_ID_VERSION - 1 };

        let expects_response = self.config.acks != Acks::None;
        let deadline = cluster.request_deadline(now);
        let serial = self.next_serial;
        let tag = Tag::Produce(serial);
        let connection = cluster.broker(now, broker).expect("checked by the caller");
        let sent = if expects_response {
            let capacity =
                batches.iter().map(|(_, batch)| batch.size() + PARTITION_OVERHEAD).sum::<usize>() + REQUEST_OVERHEAD;
            connection.send_with(ApiKey::Produce, version_max, Some(deadline), tag, |header| {
                encode_request_with_capacity(header, &request, capacity)
            })
        } else if self.tracks_writes {
            connection.send_one_way(&request, version_max, deadline, tag)
        } else {
            connection.send(&request, version_max, None, tag)
        };
        self.next_serial += 1;
        self.request_count += 1;

        match sent {
            Ok(_) if expects_response || self.tracks_writes => {
                *self.in_flight.entry(broker).or_default() += 1;
                self.requests.insert(serial, InFlightProduce { broker, batches });
            }
            // With acks=0 and no reports of socket writes, queued bytes count as delivered.
            Ok(_) => self.complete_batches(now, cluster, batches, &Ok(-1)),
            Err(error) => self.complete_batches(now, cluster, batches, &Err(DeliveryError::Unsendable(error))),
        }
    }

    /// Completes an acks=0 request that has been written to the socket.
    pub(crate) fn handle_written(&mut self, now: Duration, cluster: &Cluster, serial: u64) {
        if let Some(request) = self.requests.remove(&serial) {
            *self.in_flight.get_mut(&request.broker).expect("the broker has an in-flight count") -= 1;
            self.acked_at.insert(request.broker, now);
            self.complete_batches(now, cluster, request.batches, &Ok(-1));
        }
    }

    /// Completes batches that will get no response.
    fn complete_batches(
        &mut self,
        now: Duration,
        cluster: &Cluster,
        batches: Vec<(usize, Batch)>,
        result: &Result<i64, DeliveryError>,
    ) {
        for (index, batch) in batches {
            self.queues[index].in_flight -= 1;
            self.queues[index].record_ack(now, batch.serial);
            self.deliver(index, batch, result.clone());
            self.enqueue(cluster, index);
        }
    }

    /// Handles a Produce response or the failure of its connection.
    pub(crate) fn handle_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        serial: u64,
        result: &Result<Response, ConnectionError>,
    ) {
        let Some(request) = self.requests.remove(&serial) else { return };
        *self.in_flight.get_mut(&request.broker).expect("the broker has an in-flight count") -= 1;
        for (index, _) in &request.batches {
            self.queues[*index].in_flight -= 1;
        }

        let response = match result {
            Ok(raw_response) => raw_response.decode::<ProduceResponse<'_>>().map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        for node in response.iter().flat_map(|response| response.node_endpoints) {
            cluster.metadata.apply_endpoint_hint(node.node_id, node.host, node.port);
        }

        // A broker may list the partitions in another order than the request.
        let mut entries = Vec::with_capacity(request.batches.len());
        for topic in response.iter().flat_map(|response| response.responses) {
            for response in topic.partition_responses {
                entries.push(PartitionEntry { topic: topic.name, topic_id: topic.topic_id, response });
            }
        }
        entries.sort_unstable_by_key(|entry| entry.response.index);

        let mut queues = Vec::with_capacity(request.batches.len());
        for (index, mut batch) in request.batches {
            let queue = &self.queues[index];
            let id = cluster.metadata.topic_id(&queue.topic);
            let first = entries.partition_point(|entry| entry.response.index < queue.partition);
            let mut candidates = entries[first..].iter().take_while(|entry| entry.response.index == queue.partition);
            let found = candidates.find(|entry| Some(entry.topic_id) == id || *entry.topic == *queue.topic);

            if let Some(PartitionEntry { response: partition, .. }) = found {
                if partition.error_code.is_none() {
                    self.acked_at.insert(request.broker, now);
                }
                batch.may_be_written |= !is_definitely_unwritten(partition.error_code);
                batch.was_disconnected = false;
                self.handle_partition_response(now, cluster, request.broker, index, batch, partition);
            } else {
                let reason = match &response {
                    Ok(_) => "partition missing from the response".to_owned(),
                    Err(error) => error.clone(),
                };
                let is_disconnected = matches!(result, Err(ConnectionError::Broken(_)));
                self.handle_unknown_outcome(now, index, batch, reason, is_disconnected);
            }
            queues.push(index);
        }

        for index in queues {
            self.enqueue(cluster, index);
        }
    }

    /// Retries or fails a batch for which there is no response.
    fn handle_unknown_outcome(
        &mut self,
        now: Duration,
        index: usize,
        mut batch: Batch,
        reason: String,
        is_disconnected: bool,
    ) {
        batch.may_be_written = true;
        let is_second_disconnect = is_disconnected && batch.was_disconnected;
        batch.was_disconnected = is_disconnected;

        // Brokers close the connection on oversized requests, so further retries are futile.
        let size = batch.bytes().len();
        if is_second_disconnect && size > self.config.request_bytes_max {
            self.fail_batch(now, index, batch, DeliveryError::TooLarge(size, reason));
        } else {
            self.retry(now, index, batch, reason);
        }
    }

    /// Delivers, retries, splits or fails a batch according to its error code.
    fn handle_partition_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        broker: i32,
        index: usize,
        mut batch: Batch,
        response: &PartitionProduceResponse<'_>,
    ) {
        let error = response.error_code;
        match error {
            // A duplicate means that an earlier attempt was written (KIP-98).
            ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER => {
                self.queues[index].record_ack(now, batch.serial);
                self.deliver(index, batch, Ok(response.base_offset));
            }
            // An earlier batch must be retried first, or has failed and a new producer id is pending.
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                if self.queues[index].has_older(batch.serial)
                    || !matches!(self.producer_id, ProducerIdState::Known { .. }) =>
            {
                self.retry(now, index, batch, error.to_string());
            }
            // The topic's size limit is below the configured batch size.
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE if batch.tokens.len() > 1 => {
                self.split(now, index, &batch);
            }
            // The broker lost the producer's state. Resending under a new id is safe only if this batch was definitely
            // not written and no later batch was.
            ErrorCode::UNKNOWN_PRODUCER_ID
            | ErrorCode::INVALID_PRODUCER_EPOCH
            | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                if !batch.may_be_written && !self.queues[index].is_overtaken(batch.serial) =>
            {
                if matches!(self.producer_id, ProducerIdState::Known { .. }) {
                    self.producer_id = ProducerIdState::Missing { not_before: now };
                }
                self.retry(now, index, batch, error.to_string());
            }
            _ if error.is_retriable() => {
                let queue = &mut self.queues[index];
                queue.is_rejected = true;
                cluster.metadata.mark_stale();

                // A response that names a newer leader allows a retry without the backoff (KIP-951).
                let hint = (response.current_leader.leader_id, response.current_leader.leader_epoch);
                if cluster.metadata.apply_leader_hint(&queue.topic, queue.partition, hint, broker) {
                    cluster.changes += 1;
                    batch.last_failure = Some(error.to_string());
                    queue.requeue(batch);
                } else {
                    self.retry(now, index, batch, error.to_string());
                }
            }
            _ => {
                let record = response.record_errors.iter().find_map(|record| record.batch_index_error_message);
                let message = record.or(response.error_message).map(str::to_owned);
                self.fail_batch(now, index, batch, DeliveryError::Rejected(error, message));
            }
        }
    }

    /// Retries a batch as two halves and lowers the batch size.
    fn split(&mut self, now: Duration, index: usize, batch: &Batch) {
        let (first, second) = batch.split(&self.config).expect("the batch is built and has several records");
        self.config.batch_bytes = (self.config.batch_bytes / 2).max(SPLIT_BATCH_BYTES_MIN);
        // Both halves have the same serial, so the one requeued last goes first.
        self.queues[index].requeue(second);
        self.retry(now, index, first, ErrorCode::MESSAGE_TOO_LARGE.to_string());
    }

    /// Requeues a batch and starts the backoff of its queue, or fails it if its delivery timeout has expired.
    fn retry(&mut self, now: Duration, index: usize, mut batch: Batch, reason: String) {
        if batch.timeout_start(Duration::ZERO) + self.config.delivery_timeout <= now {
            self.fail_batch(now, index, batch, DeliveryError::TimedOut(Some(reason)));
            return;
        }

        batch.last_failure = Some(reason);
        let queue = &mut self.queues[index];
        queue.requeue(batch);
        if !queue.is_backing_off {
            queue.is_backing_off = true;
            self.backing_off.push_back((now + RETRY_BACKOFF, index));
        }
    }
}

/// Returns whether `error` guarantees that the batch was not appended. Other errors can occur after the leader's
/// append.
fn is_definitely_unwritten(error: ErrorCode) -> bool {
    match error {
        ErrorCode::NOT_ENOUGH_REPLICAS | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => true,
        ErrorCode::UNKNOWN_SERVER_ERROR => false,
        error => !error.is_retriable(),
    }
}
