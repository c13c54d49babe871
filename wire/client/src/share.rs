//! A share consumer, and the admin requests for the offsets of share groups (KIP-932).
//!
//! The consumer is sans-I/O and sends its requests as [calls](crate::call) of a [`Client`]. It keeps one session and at
//! most one request per broker, and sends acknowledgements with the next fetch.
//!
//! Invariant: every acknowledgement is reported in exactly one [`ShareEvent::Acknowledged`]. None is retried.

mod membership;
pub mod offsets;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::fetch;
use corelog_wire::api::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest, ShareAcknowledgeResponse,
};
use corelog_wire::api::share_fetch::{
    AcknowledgementBatch, AcquiredRecords, CLOSE_EPOCH, FetchPartition, FetchTopic, ForgottenTopic, OPEN_EPOCH, RENEW,
    ShareFetchRequest, ShareFetchResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::Record;

use self::membership::Membership;
use crate::admin::ApiError;
use crate::call::{Call, CallId, Target};
use crate::client::Client;
use crate::connection::Response;
use crate::consumer::{Fetched, RecordsError};
use crate::limits::RETRY_BACKOFF;

type TopicPartition = (TopicId, i32);

type TopicNames = BTreeMap<TopicId, Arc<str>>;

/// Share consumer configuration.
#[derive(Clone, Debug)]
pub struct ShareConfig {
    /// The group id.
    pub group: Arc<str>,
    /// The member id: unique in the group, and at most 36 bytes long.
    pub member: Arc<str>,
    /// The subscribed topics.
    pub topics: Vec<Arc<str>>,
    /// Records to acquire per request.
    pub max_records: i32,
    /// Whether `max_records` applies exactly, rather than rounded up to whole batches (KIP-1206).
    pub is_record_limit: bool,
    /// Size limit of a response in bytes.
    pub max_bytes: i32,
    /// Longest wait for records.
    pub wait_max: Duration,
}

impl ShareConfig {
    /// Creates a configuration for one topic with the Java consumer's defaults. `unique` must be random.
    pub fn new(group: &str, topic: &str, unique: u128) -> Self {
        Self {
            group: group.into(),
            member: TopicId(unique.to_be_bytes()).to_string().into(),
            topics: vec![topic.into()],
            max_records: 500,
            is_record_limit: false,
            max_bytes: 50 << 20,
            wait_max: Duration::from_millis(500),
        }
    }
}

/// The partition and the broker on which records were acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// The broker id.
    pub broker: i32,
    /// The topic id.
    pub topic_id: TopicId,
    /// The partition.
    pub partition: i32,
}

/// Records of one partition that are locked for this member.
#[derive(Clone, Debug)]
pub struct Acquired {
    /// The argument for [`ShareConsumer::acknowledge`].
    pub source: Source,
    /// The locked offsets, ascending. Some may have no record.
    pub ranges: Vec<AcquiredRecords>,
    /// The batches, which may contain other records too.
    pub fetched: Fetched,
    /// The time at which the request was started. The locks are younger.
    pub requested_at: Duration,
    /// The duration of the locks.
    pub lock_duration: Duration,
}

impl Acquired {
    /// Calls `visit` on each acquired record until it breaks.
    ///
    /// # Errors
    /// If a batch is corrupt. All earlier records have been visited.
    pub fn records<B>(
        &self,
        mut visit: impl FnMut(&Record<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, RecordsError> {
        let mut ranges = self.ranges.iter().peekable();
        self.fetched.records(|record| {
            while ranges.next_if(|range| range.last_offset < record.offset).is_some() {}
            let is_acquired = ranges.peek().is_some_and(|range| range.first_offset <= record.offset);
            if is_acquired { visit(record) } else { ControlFlow::Continue(()) }
        })
    }
}

/// The outcome of the offsets `first..=last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    /// The first offset.
    pub first: i64,
    /// The last offset.
    pub last: i64,
    /// An acknowledge type from [`corelog_wire::api::share_fetch`].
    pub kind: i8,
}

/// An output of a [`ShareConsumer`].
#[derive(Clone, Debug)]
pub enum ShareEvent {
    /// Records must be processed and acknowledged.
    Acquired(Acquired),
    /// The result of acknowledgements. After an error they may or may not have been applied.
    Acknowledged(Source, Vec<Acknowledgement>, ErrorCode),
    /// An error that retries will not resolve. The consumer keeps trying.
    Failed(ApiError),
}

type Acknowledgements = BTreeMap<TopicPartition, Vec<Acknowledgement>>;

/// A ShareFetch or ShareAcknowledge request in flight.
#[derive(Debug)]
struct InFlightCall {
    id: CallId,
    started_at: Duration,
    acknowledgements: Acknowledgements,
    /// The response has only ids, which the client's metadata may have dropped by then.
    names: TopicNames,
}

/// The share session with one broker.
#[derive(Debug, Default)]
struct ShareSession {
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    unsent: Acknowledgements,
    in_flight: Option<InFlightCall>,
    retry_at: Option<Duration>,
}

/// A member of a share group.
#[derive(Debug)]
pub struct ShareConsumer {
    config: ShareConfig,
    membership: Membership,
    sessions: BTreeMap<i32, ShareSession>,
    events: VecDeque<ShareEvent>,
    is_paused: bool,
    is_closing: bool,
    /// Consecutive fetches without records or errors, by broker.
    empty_fetches: BTreeMap<i32, u32>,
}

impl ShareConsumer {
    /// Creates a consumer that joins its group at the first [`Self::send`].
    pub fn new(config: ShareConfig) -> Self {
        Self {
            config,
            membership: Membership::default(),
            sessions: BTreeMap::new(),
            events: VecDeque::new(),
            is_paused: false,
            is_closing: false,
            empty_fetches: BTreeMap::new(),
        }
    }

    /// Processes the client's completed calls and returns the next event.
    pub fn take_event(&mut self, now: Duration, client: &mut Client) -> Option<ShareEvent> {
        if let Err(error) = self.membership.receive(now, client) {
            self.events.push_back(ShareEvent::Failed(error));
        }
        for broker in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.receive(now, client, broker);
        }
        self.events.pop_front()
    }

    /// Queues the outcome of acquired offsets for the next [`Self::send`].
    pub fn acknowledge(&mut self, source: Source, acknowledgement: Acknowledgement) {
        let session = self.sessions.entry(source.broker).or_default();
        session.unsent.entry((source.topic_id, source.partition)).or_default().push(acknowledgement);
    }

    /// Stops or resumes acquiring. Heartbeats and acknowledgements continue.
    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    /// Changes the number of records to acquire per request.
    pub fn set_max_records(&mut self, max_records: i32) {
        self.config.max_records = max_records;
    }

    /// Sends the remaining acknowledgements, releases all other records and leaves the group.
    pub fn close(&mut self) {
        self.is_closing = true;
    }

    /// Returns whether [`Self::close`] has finished.
    pub fn is_closed(&self) -> bool {
        self.is_closing && self.sessions.is_empty() && self.membership.has_left()
    }

    /// Returns whether the member has partitions, and the last `fetches` from each of their leaders were empty.
    pub fn is_idle(&self, fetches: u32) -> bool {
        let mut fetching = self.sessions.iter().filter(|(_, session)| !session.partitions.is_empty()).peekable();
        let fetched: usize = self.sessions.values().map(|session| session.partitions.len()).sum();
        fetching.peek().is_some()
            && fetched == self.membership.assignment.len()
            && fetching.all(|(broker, _)| self.empty_fetches.get(broker).is_some_and(|count| *count >= fetches))
    }

    /// Returns the time at which [`Self::send`] must be called if no call completes first.
    pub fn deadline(&self) -> Option<Duration> {
        self.sessions.values().filter_map(|session| session.retry_at).chain(self.membership.deadline()).min()
    }

    /// Starts the requests that are due. Call this after handling all events.
    pub fn send(&mut self, now: Duration, client: &mut Client) {
        for topic in &self.config.topics {
            client.track_topic(topic);
        }
        self.membership.send(now, client, &self.config, self.is_closing);

        let mut by_leader = self.assignment_by_leader(client);
        for broker in by_leader.keys() {
            self.sessions.entry(*broker).or_default();
        }
        if self.is_closing {
            by_leader.clear();
        }

        for broker in self.sessions.keys().copied().collect::<Vec<_>>() {
            let wanted = by_leader.remove(&broker).unwrap_or_default();
            self.send_to(now, client, broker, wanted);
        }
    }

    /// Groups the assigned partitions by leader, and refreshes the metadata for those without one.
    fn assignment_by_leader(&self, client: &mut Client) -> BTreeMap<i32, BTreeSet<TopicPartition>> {
        let names = topic_names(&self.config, client);
        let mut by_leader: BTreeMap<i32, BTreeSet<_>> = BTreeMap::new();
        for &(topic_id, partition) in &self.membership.assignment {
            match names.get(&topic_id).and_then(|topic| client.metadata().leader(topic, partition)) {
                Some((leader, _)) => {
                    by_leader.entry(leader).or_default().insert((topic_id, partition));
                }
                None => client.refresh_metadata(),
            }
        }
        by_leader
    }

    /// Starts the next request of a broker's session, which should fetch `wanted`. Removes a session that has ended.
    fn send_to(&mut self, now: Duration, client: &mut Client, broker: i32, wanted: BTreeSet<TopicPartition>) {
        let session = self.sessions.get_mut(&broker).expect("listed by the caller");
        session.retry_at.take_if(|at| *at <= now);
        if session.in_flight.is_some() || session.retry_at.is_some() {
            return;
        }

        if session.epoch == OPEN_EPOCH {
            // The records were released with the previous session.
            let unsent = std::mem::take(&mut session.unsent);
            report(&mut self.events, broker, unsent, |_| ErrorCode::SHARE_SESSION_NOT_FOUND);
            if wanted.is_empty() {
                self.sessions.remove(&broker);
                return;
            }
        }

        // Brokers require the acknowledgements of a partition in ascending order.
        let mut acknowledgements = std::mem::take(&mut session.unsent);
        for of_partition in acknowledgements.values_mut() {
            of_partition.sort_unstable_by_key(|acknowledgement| acknowledgement.first);
        }
        let renews = acknowledgements.values().flatten().any(|acknowledgement| acknowledgement.kind == RENEW);

        let call = if self.is_closing || (wanted.is_empty() && !self.is_paused) {
            session.epoch = CLOSE_EPOCH;
            acknowledge(&self.config, CLOSE_EPOCH, acknowledgements.clone(), renews)
        } else if !self.is_paused && !renews {
            // The session remembers its partitions, so a request lists only the changes and the acknowledgements.
            let known = std::mem::replace(&mut session.partitions, wanted);
            let added = session.partitions.difference(&known).map(|partition| (*partition, Vec::new()));
            let forgotten = known.difference(&session.partitions).copied().collect();
            fetch(&self.config, session.epoch, added.chain(acknowledgements.clone()).collect(), forgotten)
        } else if !acknowledgements.is_empty() {
            acknowledge(&self.config, session.epoch, acknowledgements.clone(), renews)
        } else {
            return;
        };
        let id = client.call(now, call.to(Target::Broker(broker)).mutating());
        let names = topic_names(&self.config, client);
        session.in_flight = Some(InFlightCall { id, started_at: now, acknowledgements, names });
    }

    /// Handles the response of a broker's session, if it has arrived.
    fn receive(&mut self, now: Duration, client: &mut Client, broker: i32) {
        let session = self.sessions.get_mut(&broker).expect("listed by the caller");
        let Some(result) = session.in_flight.as_ref().and_then(|call| client.take_response(call.id)) else { return };
        let call = session.in_flight.take().expect("checked above");
        let decoded = result.ok().and_then(|response| decode_response(broker, &call, &response).ok());
        let ShareResponse { error, acknowledged, acquired, fetch_errors, is_fetch } =
            decoded.unwrap_or(ShareResponse { error: ErrorCode::NETWORK_EXCEPTION, ..ShareResponse::default() });

        let if_omitted = if error.is_none() { ErrorCode::INVALID_RECORD_STATE } else { error };
        let code = |partition: &TopicPartition| acknowledged.get(partition).copied().unwrap_or(if_omitted);
        report(&mut self.events, broker, call.acknowledgements, code);

        if error.is_none() && session.epoch != CLOSE_EPOCH {
            // The epoch wraps to 1, since 0 would open a new session.
            session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        } else {
            session.epoch = OPEN_EPOCH;
            session.partitions = BTreeSet::new();
        }

        // Many partitions may have the same error, which is reported once.
        let mut errors = fetch_errors;
        errors.push(error);
        errors.retain(|error| !error.is_none());
        errors.sort_unstable_by_key(|error| error.0);
        errors.dedup();
        if !errors.is_empty() {
            session.retry_at = Some(now + RETRY_BACKOFF);
            client.refresh_metadata();
        }

        let empty_fetches = self.empty_fetches.entry(broker).or_default();
        if !acquired.is_empty() || !errors.is_empty() {
            *empty_fetches = 0;
        } else if is_fetch {
            *empty_fetches += 1;
        }

        for error in errors {
            // A deposed leader may not have the group's state yet. The Java client retries this error too.
            if !error.is_retriable() && error != ErrorCode::UNKNOWN_SERVER_ERROR {
                self.events.push_back(ShareEvent::Failed(ApiError { error, message: None }));
            }
        }
        self.events.extend(acquired.into_iter().map(ShareEvent::Acquired));
    }
}

/// Returns the subscribed topics whose ids are known.
fn topic_names(config: &ShareConfig, client: &Client) -> TopicNames {
    config.topics.iter().filter_map(|topic| Some((client.metadata().topic_id(topic)?, topic.clone()))).collect()
}

/// Emits the result of each partition's acknowledgements, which `code` returns.
fn report(
    events: &mut VecDeque<ShareEvent>,
    broker: i32,
    sent: Acknowledgements,
    code: impl Fn(&TopicPartition) -> ErrorCode,
) {
    for ((topic_id, partition), acknowledgements) in sent {
        let source = Source { broker, topic_id, partition };
        events.push_back(ShareEvent::Acknowledged(source, acknowledgements, code(&(topic_id, partition))));
    }
}

/// Converts acknowledgements to their protocol form.
fn batches(partitions: &Acknowledgements) -> Vec<(TopicPartition, Vec<AcknowledgementBatch<'_>>)> {
    fn batch(it: &Acknowledgement) -> AcknowledgementBatch<'_> {
        let acknowledge_types = std::slice::from_ref(&it.kind).into();
        AcknowledgementBatch { first_offset: it.first, last_offset: it.last, acknowledge_types }
    }
    partitions.iter().map(|(partition, all)| (*partition, all.iter().map(batch).collect())).collect()
}

/// Groups items by topic id. They must be sorted.
fn by_topic<T>(items: impl IntoIterator<Item = (TopicId, T)>) -> Vec<(TopicId, Vec<T>)> {
    let mut topics: Vec<(TopicId, Vec<T>)> = Vec::new();
    for (id, item) in items {
        match topics.last_mut().filter(|(last, _)| *last == id) {
            Some((_, items)) => items.push(item),
            None => topics.push((id, vec![item])),
        }
    }
    topics
}

/// Builds a ShareFetch request that adds or acknowledges `partitions`, and removes `forgotten` from the session.
fn fetch(config: &ShareConfig, epoch: i32, partitions: Acknowledgements, forgotten: Vec<TopicPartition>) -> Call {
    let config = config.clone();
    let forgotten = by_topic(forgotten);
    Call::new(ApiKey::ShareFetch, move |header| {
        let batches = batches(&partitions);
        let topics = by_topic(batches.iter().map(|((id, partition_index), batches)| {
            (*id, FetchPartition { partition_index: *partition_index, acknowledgement_batches: batches.into() })
        }));
        let topics: Vec<_> =
            topics.iter().map(|(id, all)| FetchTopic { topic_id: *id, partitions: all.into() }).collect();
        let forgotten: Vec<_> =
            forgotten.iter().map(|(id, all)| ForgottenTopic { topic_id: *id, partitions: all.into() }).collect();

        let request = ShareFetchRequest {
            group_id: Some(&config.group),
            member_id: Some(&config.member),
            share_session_epoch: epoch,
            max_wait_ms: i32::try_from(config.wait_max.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: config.max_bytes,
            max_records: config.max_records,
            batch_size: config.max_records,
            share_acquire_mode: config.is_record_limit.into(),
            is_renew_ack: false,
            topics: (&topics).into(),
            forgotten_topics_data: (&forgotten).into(),
        };
        encode_request(header, &request)
    })
}

fn acknowledge(config: &ShareConfig, epoch: i32, partitions: Acknowledgements, is_renew_ack: bool) -> Call {
    let group = config.group.clone();
    let member = config.member.clone();
    Call::new(ApiKey::ShareAcknowledge, move |header| {
        let batches = batches(&partitions);
        let topics = by_topic(batches.iter().map(|((id, partition_index), batches)| {
            (*id, AcknowledgePartition { partition_index: *partition_index, acknowledgement_batches: batches.into() })
        }));
        let topics: Vec<_> =
            topics.iter().map(|(id, all)| AcknowledgeTopic { topic_id: *id, partitions: all.into() }).collect();

        let request = ShareAcknowledgeRequest {
            group_id: Some(&group),
            member_id: Some(&member),
            share_session_epoch: epoch,
            is_renew_ack,
            topics: (&topics).into(),
        };
        encode_request(header, &request)
    })
}

/// The contents of a ShareFetch or ShareAcknowledge response.
#[derive(Default)]
struct ShareResponse {
    error: ErrorCode,
    acknowledged: BTreeMap<TopicPartition, ErrorCode>,
    acquired: Vec<Acquired>,
    fetch_errors: Vec<ErrorCode>,
    is_fetch: bool,
}

fn decode_response(broker: i32, call: &InFlightCall, raw: &Response) -> Result<ShareResponse, DecodeError> {
    if raw.api == ApiKey::ShareAcknowledge {
        let response: ShareAcknowledgeResponse<'_> = raw.decode()?;
        let codes = response.responses.iter().flat_map(|topic| {
            topic.partitions.iter().map(move |it| ((topic.topic_id, it.partition_index), it.error_code))
        });
        return Ok(ShareResponse {
            error: response.error_code,
            acknowledged: codes.collect(),
            ..ShareResponse::default()
        });
    }

    let response: ShareFetchResponse<'_> = raw.decode()?;
    let mut received = ShareResponse { error: response.error_code, is_fetch: true, ..ShareResponse::default() };
    let lock_duration = Duration::from_millis(response.acquisition_lock_timeout_ms.max(0).unsigned_abs().into());
    for topic in response.responses {
        for it in topic.partitions {
            let source = Source { broker, topic_id: topic.topic_id, partition: it.partition_index };
            received.acknowledged.insert((source.topic_id, source.partition), it.acknowledge_error_code);
            received.fetch_errors.push(it.error_code);

            let Some(first) = it.acquired_records.first() else { continue };
            let Some(name) = call.names.get(&topic.topic_id) else { continue };
            let data = fetch::PartitionData {
                partition_index: source.partition,
                records: Some(it.records),
                ..Default::default()
            };
            let fetched = Fetched::new(name.clone(), first.first_offset, &raw.frame, &data, false);
            let ranges = it.acquired_records.iter().collect();
            received.acquired.push(Acquired { source, ranges, fetched, requested_at: call.started_at, lock_duration });
        }
    }
    Ok(received)
}
