//! The sans-I/O client state machine.
//!
//! ```text
//! handle_connected, handle_read, handle_closed -> Client -> poll -> Connect, Send, Close
//!                                                   +-> deliveries, read events, group events, responses
//! ```
//!
//! `now` is a monotonic time since an arbitrary epoch. Call [`Client::poll`] and perform its actions after every event
//! and at [`Client::deadline`].
//!
//! # Examples
//!
//! Fetching the cluster metadata, with a function in place of the network and the broker:
//!
//! ```
//! use std::time::Duration;
//!
//! use corelog_client::address::Address;
//! use corelog_client::client::{Client, ClientConfig};
//! use corelog_client::cluster::Action;
//! # use corelog_client::wire::api::api_versions::{ApiVersion, ApiVersionsResponse};
//! # use corelog_client::wire::api::metadata::MetadataResponse;
//! # use corelog_client::wire::api_key::ApiKey;
//! # use corelog_client::wire::decoder::Decoder;
//! # use corelog_client::wire::frame::encode_response;
//! # use corelog_client::wire::header::RequestHeader;
//! #
//! # fn broker_response(request: &[u8]) -> Vec<u8> {
//! #     let header = RequestHeader::decode(&mut Decoder::new(&request[4..])).unwrap();
//! #     let api = header.api().unwrap();
//! #     let version = header.request_api_version;
//! #     let segments = if api == ApiKey::ApiVersions {
//! #         let apis = [ApiVersion { api_key: ApiKey::Metadata.key(), min_version: 0, max_version: 12 }];
//! #         let response = ApiVersionsResponse { api_keys: (&apis).into(), ..Default::default() };
//! #         encode_response(header.correlation_id, api, version, &response)
//! #     } else {
//! #         let response = MetadataResponse { cluster_id: Some("demo"), ..Default::default() };
//! #         encode_response(header.correlation_id, api, version, &response)
//! #     };
//! #     segments.unwrap().concat()
//! # }
//!
//! let mut client = Client::new(ClientConfig::new(vec![Address::new("broker", 9092)]));
//! let now = Duration::ZERO;
//! let mut actions = Vec::new();
//! loop {
//!     client.poll(now, &mut actions);
//!     if actions.is_empty() {
//!         // A real driver would now wait for its sockets, or until `client.deadline(now)`.
//!         break;
//!     }
//!
//!     for action in actions.drain(..) {
//!         match action {
//!             Action::Connect(id, _address) => client.handle_connected(now, id),
//!             Action::Send(id, segments) => {
//!                 let response = broker_response(&segments.concat());
//!                 let buffer = client.read_buffer(id).expect("the connection is open");
//!                 buffer[..response.len()].copy_from_slice(&response);
//!                 client.handle_read(now, id, response.len());
//!             }
//!             Action::Close(_id) => {}
//!         }
//!     }
//! }
//! assert_eq!(client.metadata().cluster_id(), Some("demo"));
//! ```

use std::time::Duration;

use corelog_wire::record_batch::NewRecord;

use crate::address::Address;
use crate::call::{Call, CallError, CallId, Calls};
use crate::cluster::{Action, Cluster, ConnectionId, Tag};
use crate::connection::{ConnectionError, Response};
use crate::consumer::{Consumer, ConsumerConfig, Position, ReadError, ReadEvent};
use crate::group_member::{GroupConfig, GroupEvent, GroupMember};
use crate::metadata::Metadata;
use crate::producer::{Delivery, EnqueueError, Producer, ProducerConfig};
use crate::security::Security;

/// Client configuration.
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The `client.id` sent in request headers.
    pub client_id: String,
    /// Bootstrap broker addresses.
    pub bootstrap: Vec<Address>,
    /// Timeout of a single request.
    pub request_timeout: Duration,
    /// Whether Metadata requests allow automatic topic creation.
    pub may_create_topics: bool,
    /// Producer settings.
    pub producer: ProducerConfig,
    /// Consumer settings.
    pub consumer: ConsumerConfig,
    /// Encryption and authentication.
    pub security: Security,
}

impl ClientConfig {
    /// Creates the default configuration.
    pub fn new(bootstrap: Vec<Address>) -> Self {
        Self {
            client_id: "corelog".to_owned(),
            bootstrap,
            request_timeout: Duration::from_secs(30),
            may_create_topics: false,
            producer: ProducerConfig::default(),
            consumer: ConsumerConfig::default(),
            security: Security::default(),
        }
    }
}

/// A Kafka producer, consumer, group member and admin client over one connection pool.
#[derive(Debug)]
pub struct Client {
    cluster: Cluster,
    producer: Producer,
    consumer: Consumer,
    group: Option<GroupMember>,
    calls: Calls,
}

impl Client {
    /// Creates a client.
    ///
    /// # Panics
    /// If `bootstrap` is empty or the producer settings are inconsistent.
    pub fn new(config: ClientConfig) -> Self {
        let ClientConfig { client_id, bootstrap, request_timeout, may_create_topics, producer, consumer, security } =
            config;
        Self {
            cluster: Cluster::new(&client_id, security.sasl, bootstrap, request_timeout, may_create_topics),
            producer: Producer::new(producer),
            consumer: Consumer::new(consumer),
            group: None,
            calls: Calls::default(),
        }
    }

    /// Makes new connections fail on a response of more than `bytes_max` bytes, before memory is allocated for it.
    pub fn limit_responses(&mut self, bytes_max: usize) {
        self.cluster.response_bytes_max = bytes_max;
    }

    /// Reports that an [`Action::Connect`] succeeded.
    pub fn handle_connected(&mut self, now: Duration, id: ConnectionId) {
        self.cluster.handle_connected(now, id);
    }

    /// Returns a non-empty buffer for the next socket read, or `None` if the connection is not open.
    pub fn read_buffer(&mut self, id: ConnectionId) -> Option<&mut [u8]> {
        self.cluster.read_buffer(id)
    }

    /// Reports that `count` bytes were read into [`Self::read_buffer`].
    pub fn handle_read(&mut self, now: Duration, id: ConnectionId, count: usize) {
        self.cluster.handle_read(now, id, count);
        self.dispatch_responses(now);
    }

    /// Declares that the caller reports socket writes via [`Self::handle_written`]. By default, queued bytes count as
    /// written.
    pub fn expect_writes(&mut self) {
        self.producer.track_writes();
    }

    /// Reports that `count` more bytes were written to the socket.
    pub fn handle_written(&mut self, now: Duration, id: ConnectionId, count: usize) {
        for tag in self.cluster.handle_written(id, count) {
            if let Tag::Produce(serial) = tag {
                self.producer.handle_written(now, &self.cluster, serial);
            }
        }
    }

    /// Reports that a connection failed or could not be opened.
    pub fn handle_closed(&mut self, now: Duration, id: ConnectionId, error: ConnectionError) {
        self.cluster.handle_closed(now, id, error);
        self.dispatch_responses(now);
    }

    /// Routes completed requests to the components that sent them.
    fn dispatch_responses(&mut self, now: Duration) {
        while let Some((tag, result)) = self.cluster.next_completed() {
            match tag {
                Tag::Metadata => self.cluster.handle_metadata_response(now, &result),
                Tag::ProducerId => self.producer.handle_init_producer_id_response(now, &result),
                Tag::Produce(serial) => self.producer.handle_response(now, &mut self.cluster, serial, &result),
                Tag::Offsets(serial) => {
                    self.consumer.handle_list_offsets_response(now, &mut self.cluster, serial, &result)
                }
                Tag::Fetch(serial) => self.consumer.handle_fetch_response(now, &mut self.cluster, serial, &result),
                Tag::Call(id) => self.calls.handle_response(id, result),
                Tag::Group(serial) => {
                    if let Some(group) = &mut self.group {
                        group.handle_response(now, &mut self.cluster, &mut self.consumer, serial, &result);
                    }
                }
            }
        }
    }

    /// Advances the client and appends the socket operations to perform to `actions`.
    pub fn poll(&mut self, now: Duration, actions: &mut Vec<Action>) {
        self.cluster.tick(now);
        self.dispatch_responses(now);

        self.calls.poll(now, &mut self.cluster);
        self.producer.poll(now, &mut self.cluster);
        // The member goes first, so that a revoked partition is not fetched again.
        if let Some(group) = &mut self.group {
            group.poll(now, &mut self.cluster, &mut self.consumer);
        }
        self.consumer.poll(now, &mut self.cluster);

        // The steps above may have marked the metadata stale.
        self.cluster.refresh(now);
        self.cluster.take_actions(actions);
    }

    /// Returns the time at which [`Self::poll`] must be called if no event occurs first.
    pub fn deadline(&self, now: Duration) -> Option<Duration> {
        let producer = self.producer.deadline(now);
        let consumer = self.consumer.deadline(now);
        let group = self.group.as_ref().and_then(|group| group.deadline(now));
        [self.cluster.deadline(now), producer, consumer, group, self.calls.deadline()].into_iter().flatten().min()
    }

    /// Returns the total number of deliveries, read events, group events and completed calls. A driver must not block
    /// if it has increased.
    pub fn event_count(&self) -> u64 {
        let group = self.group.as_ref().map_or(0, GroupMember::event_count);
        self.producer.event_count() + self.consumer.event_count() + group + self.calls.event_count()
    }

    /// Returns a number that grows whenever metadata arrives, or a connection becomes ready or fails.
    pub fn change_count(&self) -> u64 {
        self.cluster.changes
    }

    /// Returns the number of Produce requests sent, including retries.
    pub fn produce_request_count(&self) -> u64 {
        self.producer.request_count
    }

    /// Returns the number of Fetch requests sent.
    pub fn fetch_request_count(&self) -> u64 {
        self.consumer.fetch_count
    }

    /// Returns the cached cluster metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.cluster.metadata
    }

    /// Includes a topic in all future metadata refreshes.
    pub fn track_topic(&mut self, topic: &str) {
        self.cluster.metadata.track(topic);
    }

    /// Schedules a metadata refresh.
    pub fn refresh_metadata(&mut self) {
        self.cluster.metadata.mark_stale();
    }

    /// Returns whether any broker connection is ready.
    pub fn is_connected(&self) -> bool {
        self.cluster.is_ready()
    }

    /// Returns whether all bootstrap addresses have failed and no connection is ready.
    pub fn is_unreachable(&self) -> bool {
        self.cluster.is_unreachable()
    }

    /// Returns the addresses whose last connection failed, with the errors.
    pub fn failures(&self) -> impl Iterator<Item = (&Address, &ConnectionError)> {
        self.cluster.failures()
    }

    /// Queues a record. Without `partition`, the partitioner chooses one. `token` is returned in the [`Delivery`].
    ///
    /// # Errors
    /// If the buffer is full, the topic's metadata is not yet known, or the partition does not exist.
    pub fn produce(
        &mut self,
        now: Duration,
        topic: &str,
        partition: Option<i32>,
        record: &NewRecord<'_>,
        token: u64,
    ) -> Result<(), EnqueueError> {
        self.producer.accept(now, &mut self.cluster, topic, partition, record, token)
    }

    /// Returns the partitioner's choice for `record` if it is queued next.
    ///
    /// # Errors
    /// If the topic's metadata is not yet known.
    pub fn choose_partition(&mut self, topic: &str, record: &NewRecord<'_>) -> Result<i32, EnqueueError> {
        self.producer.choose_partition(&mut self.cluster, topic, None, record)
    }

    /// Returns the next delivery report. There is one per batch.
    pub fn take_delivery(&mut self) -> Option<Delivery> {
        self.producer.take_delivery()
    }

    /// Returns the reason that deliveries are stalled, if known.
    pub fn write_stall_reason(&self) -> Option<String> {
        self.producer.stall_reason(&self.cluster)
    }

    /// Sets whether batches are sent without lingering.
    pub fn set_flushing(&mut self, is_flushing: bool) {
        self.producer.set_flushing(is_flushing);
    }

    /// Returns whether the delivery reports of all queued records have been taken.
    pub fn is_drained(&self) -> bool {
        self.producer.is_drained()
    }

    /// Returns the size of undelivered records, including framing.
    pub fn buffered_bytes(&self) -> usize {
        self.producer.buffered_bytes()
    }

    /// Starts consuming a partition at `position`, replacing any previous assignment of it.
    pub fn assign(&mut self, topic: &str, partition: i32, position: Position) {
        self.consumer.assign(&mut self.cluster, topic, partition, position);
    }

    /// Stops consuming a partition and discards its buffered records.
    pub fn unassign(&mut self, topic: &str, partition: i32) {
        self.consumer.unassign(topic, partition);
    }

    /// Returns the next offset to be consumed, if known.
    pub fn position(&self, topic: &str, partition: i32) -> Option<i64> {
        self.consumer.position(topic, partition)
    }

    /// Returns the reason that consuming is stalled, if it is.
    pub fn read_stall_reason(&self) -> Option<String> {
        if let Some(reason) = self.consumer.stall_reason(&self.cluster) {
            return Some(reason);
        }

        let failure = if self.cluster.is_ready() {
            // With a working connection, only an unreachable coordinator can stall the member.
            let group = self.group.as_ref().filter(|group| !group.is_stable())?;
            group.stall_reason(&self.cluster)?
        } else {
            self.cluster.first_failure()?
        };
        Some(format!("cannot reach broker at {failure}"))
    }

    /// Returns the next read event, which allows the next fetch of its partition.
    pub fn take_read(&mut self) -> Option<ReadEvent> {
        loop {
            // Defer the reset: a late `mark_consumed` for the old position would be applied to the new one.
            if self.group.as_ref().is_some_and(GroupMember::is_busy) && self.consumer.is_next_out_of_range() {
                return None;
            }

            let event = self.consumer.take_event()?;
            match (&event, &mut self.group) {
                (ReadEvent::Failed { topic, partition, error: ReadError::OutOfRange(offset) }, Some(group))
                    if group.owns(topic, *partition) =>
                {
                    // A recreated topic is read from the beginning, regardless of the reset policy.
                    let is_recreated = self.consumer.is_topic_recreated(&self.cluster, topic, *partition);
                    let position = if is_recreated { Position::Beginning } else { group.reset() };
                    self.consumer.assign(&mut self.cluster, topic, *partition, position);
                    group.reset_partition(&self.cluster, topic, *partition);
                    group.emit(GroupEvent::OutOfRange(topic.clone(), *partition, *offset));
                }
                _ => return Some(event),
            }
        }
    }

    /// Joins a consumer group. Records of assigned partitions arrive via [`Self::take_read`].
    ///
    /// # Panics
    /// If called twice.
    pub fn join_group(&mut self, config: GroupConfig) {
        assert!(self.group.is_none(), "the client has already joined a group");
        self.group = Some(GroupMember::new(config, &mut self.cluster));
    }

    /// Returns the next group membership event.
    pub fn take_group_event(&mut self) -> Option<GroupEvent> {
        self.group.as_mut()?.take_event()
    }

    /// Marks the records below `next` as processed and eligible for commit. Returns whether the partition is still
    /// assigned.
    ///
    /// `leader_epoch` is [`Fetched::leader_epoch`](crate::consumer::Fetched::leader_epoch), or -1.
    pub fn mark_consumed(&mut self, topic: &str, partition: i32, next: i64, leader_epoch: i32) -> bool {
        let topic_id = self.consumer.topic_id(topic, partition);
        self.group.as_mut().is_some_and(|group| group.mark_consumed(topic, partition, next, leader_epoch, topic_id))
    }

    /// Sets whether the application is still processing records. If so, a revocation waits briefly so that they can be
    /// committed.
    pub fn set_busy(&mut self, is_busy: bool) {
        if let Some(group) = &mut self.group {
            group.set_busy(is_busy);
        }
    }

    /// Returns whether partitions are being revoked. Records taken now may be consumed again by the next owner.
    pub fn is_revoking(&self) -> bool {
        self.group.as_ref().is_some_and(GroupMember::is_revoking)
    }

    /// Schedules a commit of the processed offsets.
    pub fn commit_group(&mut self) {
        if let Some(group) = &mut self.group {
            group.request_commit();
        }
    }

    /// Returns whether all processed offsets are committed.
    pub fn is_group_committed(&self) -> bool {
        self.group.as_ref().is_none_or(GroupMember::is_committed)
    }

    /// Returns whether the member has its assignment and start offsets, and no rebalance is in progress.
    pub fn is_group_stable(&self) -> bool {
        self.group.as_ref().is_some_and(GroupMember::is_stable)
    }

    /// Returns whether a JoinGroup or SyncGroup request is waiting for other members.
    pub fn is_waiting_for_members(&self) -> bool {
        self.group.as_ref().is_some_and(GroupMember::is_waiting_for_members)
    }

    /// Returns a time at or after which the coordinator renewed the member's session, if it has.
    pub fn group_renewed_at(&self) -> Option<Duration> {
        self.group.as_ref()?.renewed_at()
    }

    /// Returns the partitions assigned to this member.
    pub fn group_partitions(&self) -> impl Iterator<Item = &(std::sync::Arc<str>, i32)> {
        self.group.iter().flat_map(GroupMember::partitions)
    }

    /// Commits and leaves the group within `timeout`, then emits [`GroupEvent::Left`].
    pub fn leave_group(&mut self, now: Duration, timeout: Duration) {
        if let Some(group) = &mut self.group {
            group.leave(now, &mut self.cluster, &mut self.consumer, timeout);
        }
    }

    /// Returns whether the client is neither in a group nor joining one.
    pub fn is_out_of_group(&self) -> bool {
        self.group.as_ref().is_none_or(GroupMember::is_closed)
    }

    /// Starts a call.
    pub fn call(&mut self, now: Duration, call: Call) -> CallId {
        self.calls.begin(now, &mut self.cluster, call)
    }

    /// Removes and returns the result of a completed call.
    pub fn take_response(&mut self, id: CallId) -> Option<Result<Response, CallError>> {
        self.calls.take(id)
    }
}

#[cfg(test)]
mod tests;
