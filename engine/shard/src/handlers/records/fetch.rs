//! Fetch handler for consumers. Replicas use the peer listener, so their fetches are rejected here.
//!
//! A fetch is *waiting* until `min_bytes` are available, it times out or a partition fails. It is then *ready*, and
//! starts *reading* once its response is next on the connection. Partitions on other shards are read through
//! [`sub_fetch`]. While it waits, it [watches](crate::fetch_watches) its partitions and examines only those that change.
//!
//! Responses respect the client's and broker's size limits, except that the first batch is always returned so that
//! consumers make progress (KIP-74). Records at or above the high watermark are never returned, nor, with
//! `read_committed`, those at or above the last stable offset.

mod authorization;
pub(crate) mod sub_fetch;
pub(crate) mod sub_request;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use authorization::Reader;
use corelog_base::config::BrokerConfig;
use corelog_base::io::FileRange;
use corelog_base::limits;
use corelog_base::types::{LeaderEpoch, Offset, RequestId};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::limits::TOPIC_NAME_BYTES_MAX;
use corelog_metadata::{MetadataImage, PartitionAssignment, TopicImage};
use corelog_partition::{
    EpochEnd, Fetched, Offsets, PartitionId, Read, ReadId, ReadOwner, ReadPool, ReadRequest, ReplicaHandle,
};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::fetch::{
    AbortedTransaction, EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, ForgottenTopic,
    LeaderIdAndEpoch, PartitionData,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::primitives::Records;
use smallvec::SmallVec;
use sub_fetch::{InboundSubFetch, OutboundSubFetch, Remote, RemoteStage};

use crate::context::Context;
use crate::fetch_session::{
    FetchContext, FetchPartition, FetchPartitions, NO_SESSION, PartitionResponseState, SessionRequest, TopicKey, View,
};
use crate::fetch_watches::{Change, Subscriptions, VisibleOffsets, WATCH_BYTES, WatchId, Watched, Watcher, Watches};
use crate::handlers::delayed::{
    DelayedOperation, Interrupted, PartitionActivated, PartitionChanged, ReadBudget, ReadDone, ReadStatus, Status,
    TryComplete, Wait,
};
use crate::handlers::leader_endpoints::LeaderEndpoints;
use crate::handlers::messages::{ShardRequest, ShardResponse};
use crate::handlers::subrequest::{Location, leader_hint, locate_partition, locate_replica, not_leader_error};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::quota::FetchDecision;
use crate::security::Resource;

/// The first version that names topics by id.
const FIRST_WITH_TOPIC_IDS: i16 = 13;
/// The first version that followers serve (KIP-392).
const FIRST_FROM_FOLLOWERS: i16 = 11;
/// The first version that returns leader endpoints (KIP-951).
const FIRST_WITH_ENDPOINTS: i16 = 16;
/// The first version that has the replica id in `replica_state` (KIP-903).
const FIRST_WITH_REPLICA_STATE: i16 = 15;
/// The first version whose clients know `KAFKA_STORAGE_ERROR`.
const FIRST_WITH_STORAGE_ERROR: i16 = 6;
/// The isolation level that hides open and aborted transactions.
pub(super) const READ_COMMITTED: i8 = 1;
/// Sent by clients to skip leader epoch validation.
const UNKNOWN_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// A fetch request in progress.
#[derive(Debug)]
pub(crate) struct DelayedFetch {
    id: RequestId,
    to: ReplyTo,
    /// Set on the origin shard if there is an authorizer.
    reader: Option<Reader>,
    context: FetchContext,
    partitions: FetchPartitions,
    /// Parallel to `partitions`.
    state: SmallVec<PartitionState, 1>,
    min_bytes: u64,
    max_bytes: usize,
    is_read_committed: bool,
    /// The client's rack, if the broker selects replicas by rack.
    rack: Option<Arc<str>>,
    /// Bytes counted towards `min_bytes`.
    available: u64,
    stage: FetchStage,
    /// The offset of the metadata with which the fetch began.
    metadata_offset: u64,
    /// Whether to ask the owners even about subscribed partitions.
    asks_owners: bool,
    /// Whether a partition may be in [`RemoteStage::Unknown`].
    needs_scatter: bool,
    /// Sub-fetches in flight, at most one for each shard.
    outbound: Vec<OutboundSubFetch>,
    /// Memory of the records received from other shards, in bytes.
    gathered_bytes: usize,
    /// Set if this is a sub-fetch from another shard.
    inbound: Option<Box<InboundSubFetch>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchStage {
    /// The long poll is in progress.
    Waiting,
    /// The long poll is over. Unless `is_fresh`, partitions must be resolved again before reading.
    Ready { is_fresh: bool },
    /// `outstanding` disk reads are in flight; completed ones hold `held_bytes` of memory. Each shard may read `shard_bytes`.
    Reading { outstanding: usize, held_bytes: usize, shard_bytes: usize },
}

/// Per-partition state and result of a fetch.
#[derive(Debug)]
pub(crate) struct PartitionState {
    /// The local replica to read. `None` if the partition is remote, has failed or is redirected.
    id: Option<PartitionId>,
    /// Set if another shard owns the partition.
    remote: Option<Remote>,
    /// Set from the start of a long poll until reading starts.
    watch: Option<WatchId>,
    /// Whether the partition has changed since it was resolved.
    is_stale: bool,
    error: ErrorCode,
    /// Bytes counted towards `min_bytes`.
    available_bytes: u64,
    offsets: VisibleOffsets,
    /// The diverging epoch and its end offset.
    diverging: Option<EpochEnd>,
    /// Leader ID and epoch, if the client's metadata is stale.
    leader: Option<(i32, i32)>,
    /// The replica in the client's rack that it should fetch from instead (KIP-392).
    preferred_replica: Option<BrokerId>,
    records: Fetched,
}

impl PartitionState {
    fn with_error(error: ErrorCode) -> Self {
        Self {
            id: None,
            remote: None,
            watch: None,
            is_stale: false,
            error,
            available_bytes: 0,
            offsets: VisibleOffsets::NONE,
            diverging: None,
            leader: None,
            preferred_replica: None,
            records: Fetched::empty(),
        }
    }

    fn zero_copy(&self) -> Option<&FileRange> {
        self.records.file_range().map(|found| &found.range)
    }

    /// Whether the topic or partition is unknown or denied. Unlike other errors, this does not end a long poll.
    fn is_unknown(&self) -> bool {
        matches!(
            self.error,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID | ErrorCode::TOPIC_AUTHORIZATION_FAILED
        )
    }

    /// Whether the client is told to continue at another offset or on another replica.
    fn is_redirected(&self) -> bool {
        self.diverging.is_some() || self.preferred_replica.is_some()
    }

    /// Whether the client must act before it can read on.
    fn is_failed_or_redirected(&self) -> bool {
        !self.error.is_none() || self.is_redirected()
    }

    /// Whether the partition has records from the fetch offset on.
    #[inline]
    fn has_unread(&self, requested: &FetchPartition, is_read_committed: bool) -> bool {
        requested.fetch_offset < self.offsets.readable_end(is_read_committed)
    }

    fn watched(&self) -> Option<Watched> {
        self.id.map(Watched::Local).or(self.remote.map(|remote| Watched::Remote(remote.key)))
    }

    /// Removes the watch. Returns whether there was one.
    #[inline]
    fn unwatch(&mut self, watches: &mut Watches) -> bool {
        let Some(watch) = self.watch.take() else { return false };
        watches.remove(watch);
        true
    }

    /// Discards the offsets and records, and reports `error` instead.
    fn fail(&mut self, error: ErrorCode) {
        assert!(self.watch.is_none(), "only reading fails a resolved partition");
        *self = Self { leader: self.leader, ..Self::with_error(error) };
    }
}

/// Resolves the fetch session and partitions, and starts the long poll.
pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: FetchRequest<'_> = request_cx.decode()?;
    let requested = check_limits(request_cx, &request)?;

    let to = request_cx.to;
    let replica_id =
        if to.version >= FIRST_WITH_REPLICA_STATE { request.replica_state.replica_id } else { request.replica_id };
    if replica_id >= 0 {
        return Ok(refuse_follower(cx, request_cx, &request));
    }

    let uses_topic_ids = to.version >= FIRST_WITH_TOPIC_IDS;
    let mut partitions = requested_partitions(cx, request_cx, &request, requested, uses_topic_ids);
    let is_read_committed = request.isolation_level == READ_COMMITTED;
    let metadata_offset = cx.metadata.image().offset().0;

    // A notification may still be on its way. It would end a long poll, but any other fetch would miss acknowledged records.
    let is_long_poll = request.max_wait_ms > 0 && request.min_bytes > 0;
    let asks_owners = !is_long_poll && cx.topology.shard_count > 1;
    let session = SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids,
        principal: &request_cx.session().principal,
        fetch: request_cx.request.id,
        view: if asks_owners { None } else { Some(View { metadata_offset, is_read_committed }) },
    };
    let forgotten = forgotten_partitions(request.forgotten_topics_data, uses_topic_ids);
    let context = match services.sessions.begin(now_ms(cx), session, &mut partitions, forgotten) {
        Ok(context) => context,
        Err(error) => return Ok(error_response(&to, error, NO_SESSION)),
    };

    // Cap the size at the quota's burst limit: a larger response would always be throttled.
    let quota_bytes_max = cx.quotas.fetch_bytes_max(to.client).unwrap_or(usize::MAX);
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(cx.config.fetch.bytes_max).min(quota_bytes_max);
    let selects_by_rack = cx.config.replication.is_rack_aware_selector && !request.rack_id.is_empty();
    let mut fetch = DelayedFetch {
        id: request_cx.request.id,
        to,
        reader: Reader::new(cx, request_cx.session()),
        context,
        state: SmallVec::with_capacity(partitions.len()),
        partitions,
        min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(max_bytes as u64),
        max_bytes,
        is_read_committed,
        rack: if selects_by_rack { Some(request.rack_id.into()) } else { None },
        available: 0,
        stage: FetchStage::Waiting,
        metadata_offset,
        asks_owners,
        needs_scatter: false,
        outbound: Vec::new(),
        gathered_bytes: 0,
        inbound: None,
    };
    fetch.resolve_new(services, cx);

    let wait = Wait::new(fetch.weight());
    if !is_long_poll || !fetch.must_wait() {
        fetch.stage = FetchStage::Ready { is_fresh: true };
        return Ok(wait.delay(fetch));
    }

    for index in 0..fetch.state.len() {
        fetch.watch(&mut services.sessions.watches, index);
    }
    Ok(wait.deadline(Some(deadline(cx.now.monotonic, request.max_wait_ms.into()))).delay(fetch))
}

/// Checks the number of entries and the length of the topic names. Returns the number of requested partitions.
#[inline]
fn check_limits(request_cx: &RequestContext<'_>, request: &FetchRequest<'_>) -> Result<usize, RequestError> {
    // Each pass over an array decodes it again.
    let mut requested = 0;
    let mut forgotten = 0;
    let mut name_bytes_max = 0;
    for topic in request.topics {
        requested += topic.partitions.len();
        name_bytes_max = name_bytes_max.max(topic.topic.len());
    }
    for topic in request.forgotten_topics_data {
        forgotten += 1 + topic.partitions.len();
        name_bytes_max = name_bytes_max.max(topic.topic.len());
    }

    request_cx.check_entries(request.topics.len() + requested + forgotten)?;
    if name_bytes_max > TOPIC_NAME_BYTES_MAX {
        // No such topic can exist, and a fetch session would retain the name.
        return Err(RequestError::TopicNameTooLong);
    }
    Ok(requested)
}

fn now_ms(cx: &Context<'_>) -> u64 {
    cx.now.monotonic.as_millis()
}

fn requested_partitions(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &FetchRequest<'_>,
    count: usize,
    uses_topic_ids: bool,
) -> FetchPartitions {
    let mut partitions = FetchPartitions::with_capacity(count);
    for topic in request.topics {
        let key = topic_key(topic.topic, topic.topic_id, uses_topic_ids);
        cx.clients.record_topic(request_cx.client_key, &key);
        partitions.extend(topic.partitions.iter().map(|partition| FetchPartition {
            topic: key.clone(),
            partition: partition.partition,
            fetch_offset: Offset(partition.fetch_offset),
            max_bytes: partition.partition_max_bytes,
            current_leader_epoch: LeaderEpoch(partition.current_leader_epoch),
            last_fetched_epoch: LeaderEpoch(partition.last_fetched_epoch),
        }));
    }
    partitions
}

fn forgotten_partitions<'a>(
    topics: Array<'a, ForgottenTopic<'a>>,
    uses_topic_ids: bool,
) -> impl Iterator<Item = (TopicKey, i32)> + 'a {
    topics.into_iter().flat_map(move |topic| {
        let key = topic_key(topic.topic, topic.topic_id, uses_topic_ids);
        topic.partitions.into_iter().map(move |partition| (key.clone(), partition))
    })
}

fn topic_key(name: &str, id: TopicId, uses_topic_ids: bool) -> TopicKey {
    if uses_topic_ids { TopicKey::Id(id) } else { TopicKey::Name(Arc::from(name)) }
}

/// Responds with a top-level error.
fn error_response(to: &ReplyTo, error_code: ErrorCode, session_id: i32) -> HandlerResult {
    to.respond(&FetchResponse { error_code, session_id, ..FetchResponse::default() })
}

/// Replicas have their own protocol, so a fetch with a replica id gets Kafka's errors for a broker that is not a replica.
#[cold]
fn refuse_follower(cx: &Context<'_>, request_cx: &RequestContext<'_>, request: &FetchRequest<'_>) -> HandlerResult {
    let error_code = match request_cx.authorize(cx, AclOperation::ClusterAction, Resource::Cluster) {
        Ok(()) => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        Err(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
    };
    let refused =
        |partition_index| PartitionData { partition_index, error_code, high_watermark: -1, ..Default::default() };
    let partitions: Vec<Vec<_>> =
        request.topics.iter().map(|topic| topic.partitions.iter().map(|it| refused(it.partition)).collect()).collect();

    let mut topics = Vec::new();
    for (topic, partitions) in request.topics.iter().zip(&partitions) {
        topics.push(FetchableTopicResponse {
            topic: topic.topic,
            topic_id: topic.topic_id,
            partitions: partitions.into(),
        });
    }
    request_cx.to.respond(&FetchResponse { responses: (&topics).into(), ..FetchResponse::default() })
}

/// Locates a partition and validates the requested epochs and offset.
fn resolve(
    cx: &Context<'_>,
    subscriptions: &Subscriptions,
    fetch: &DelayedFetch,
    requested: &FetchPartition,
) -> PartitionState {
    let image = cx.metadata.image();
    let topic = match find_topic(image, &requested.topic) {
        Ok(topic) => topic,
        Err(error) => return PartitionState::with_error(error),
    };
    let Some(assignment) = topic.partition(PartitionIndex(requested.partition)) else {
        return PartitionState::with_error(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    };

    let leader = Some(leader_hint(assignment));
    let not_leader = || PartitionState { leader, ..PartitionState::with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
    let location = if fetch.to.version >= FIRST_FROM_FOLLOWERS {
        locate_replica(cx, topic, assignment)
    } else {
        locate_partition(cx, topic, assignment)
    };
    let id = match location {
        Location::Local(id) => id,
        // The partition has moved, or was recreated, since the origin located it.
        Location::Remote(_) if fetch.inbound.is_some() => {
            return PartitionState::with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        Location::Remote(shard) => {
            let key = (topic.id(), requested.partition);
            let (stage, offsets) = match subscriptions.offsets(shard, key) {
                Some(offsets) if !fetch.needs_owner(cx, assignment, requested, offsets) => {
                    (RemoteStage::Counted, offsets)
                }
                Some(_) | None => (RemoteStage::Unknown, VisibleOffsets::NONE),
            };
            let remote = Some(Remote { shard, key, stage });
            return PartitionState { remote, offsets, ..PartitionState::with_error(ErrorCode::NONE) };
        }
        Location::NotLeader => {
            let error = not_leader_error(cx, topic, assignment, -1);
            return PartitionState { leader, ..PartitionState::with_error(error) };
        }
    };
    let replica = cx.partitions.replica(id);

    // Any negative epoch skips validation here; in ListOffsets only -1 does.
    if let Err(error) = replica.check_leader_epoch(requested.current_leader_epoch.max(UNKNOWN_EPOCH)) {
        // Only clients with a stale epoch need the current leader.
        let leader = if error == ErrorCode::FENCED_LEADER_EPOCH { leader } else { None };
        return PartitionState { leader, ..PartitionState::with_error(error) };
    }

    let Offsets { log_start, high_watermark, log_end } = replica.offsets();
    let is_in_range = (log_start..=log_end).contains(&requested.fetch_offset);
    let diverging = match diverging_epoch(replica, requested) {
        Ok(None) if is_in_range => None,
        // A follower may be behind, so only the leader makes a client reset its position.
        _ if !cx.partitions.is_leader(id) => return not_leader(),
        Ok(None) => return PartitionState::with_error(ErrorCode::OFFSET_OUT_OF_RANGE),
        Ok(diverging) => diverging,
        Err(error) => return PartitionState::with_error(error),
    };

    let preferred_replica = match fetch.rack.as_deref() {
        Some(rack) if diverging.is_none() => {
            replica.preferred_read_replica(image, BrokerId(cx.config.node_id), rack, requested.fetch_offset)
        }
        Some(_) | None => None,
    };
    PartitionState {
        // Nothing is read for a client that must truncate or go elsewhere.
        id: (diverging.is_none() && preferred_replica.is_none()).then_some(id),
        offsets: VisibleOffsets { log_start, last_stable: replica.last_stable_offset(), high_watermark },
        diverging,
        preferred_replica,
        ..PartitionState::with_error(ErrorCode::NONE)
    }
}

fn find_topic<'i>(image: &'i MetadataImage, key: &TopicKey) -> Result<&'i Arc<TopicImage>, ErrorCode> {
    match key {
        TopicKey::Id(id) => image.topic_by_id(*id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID),
        TopicKey::Name(name) => image.topic_by_name(name).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    }
}

/// Returns the diverging epoch and its end offset, if the client's log has diverged (KIP-595).
///
/// # Errors
/// `OFFSET_OUT_OF_RANGE` if the fetch offset precedes the log start or the last fetched epoch exceeds the leader epoch.
fn diverging_epoch(replica: ReplicaHandle<'_>, requested: &FetchPartition) -> Result<Option<EpochEnd>, ErrorCode> {
    let fetched_epoch = requested.last_fetched_epoch;
    if fetched_epoch < LeaderEpoch(0) {
        return Ok(None);
    }
    if fetched_epoch > replica.leader_epoch() || requested.fetch_offset < replica.offsets().log_start {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    Ok(replica.find_divergence(fetched_epoch, requested.fetch_offset))
}

impl DelayedFetch {
    /// Returns the bytes a partition contributes towards `min_bytes`.
    fn count(&self, cx: &Context<'_>, state: &PartitionState, requested: &FetchPartition) -> u64 {
        let Some(id) = state.id else { return 0 };
        let replica = cx.partitions.replica(id);

        // Ignore a partition limit below `min_bytes`: the first batch may exceed it.
        let limit = u64::try_from(requested.max_bytes).unwrap_or(0).max(self.min_bytes);
        replica.available_bytes(requested.fetch_offset, replica.readable_end(self.is_read_committed)).min(limit)
    }

    /// Returns whether the owner of a remote partition could respond with anything but its known `offsets`.
    fn needs_owner(
        &self,
        cx: &Context<'_>,
        assignment: &PartitionAssignment,
        requested: &FetchPartition,
        offsets: VisibleOffsets,
    ) -> bool {
        let caught_up = offsets.readable_end(self.is_read_committed)..=offsets.high_watermark;
        let has_valid_epochs = requested.last_fetched_epoch <= UNKNOWN_EPOCH
            && (requested.current_leader_epoch <= UNKNOWN_EPOCH
                || requested.current_leader_epoch == assignment.leader_epoch);
        if self.asks_owners || !has_valid_epochs || !caught_up.contains(&requested.fetch_offset) {
            return true;
        }

        // Only the owner knows whether a follower in the client's rack can take over.
        let Some(rack) = self.rack.as_deref() else { return false };
        let brokers = cx.metadata.image().brokers();
        let is_in_rack = |id: &BrokerId| brokers.get(id).is_some_and(|broker| broker.rack.as_deref() == Some(rack));
        !is_in_rack(&BrokerId(cx.config.node_id)) && assignment.isr.iter().any(is_in_rack)
    }

    /// Returns whether a long poll that has just begun has no reason to respond yet.
    fn must_wait(&self) -> bool {
        let ends_long_poll = |state: &PartitionState| state.is_failed_or_redirected() && !state.is_unknown();
        self.available < self.min_bytes
            && (self.idle_count() > 0 || self.state.iter().any(|state| !state.is_unknown()))
            && !self.state.iter().any(ends_long_poll)
    }

    /// Authorizes and resolves the entry `index`, and adds its bytes to the available ones.
    #[inline]
    fn examine(&mut self, services: &mut Services, cx: &Context<'_>, index: usize) -> PartitionState {
        services.count_examined_partition();
        let requested = &self.partitions[index];
        let access = self.reader.as_ref().map_or(Ok(()), |reader| reader.authorize(cx, &requested.topic));
        let mut state = match access {
            Ok(()) => resolve(cx, &services.subscriptions, self, requested),
            Err(error) => PartitionState::with_error(error),
        };

        state.available_bytes = self.count(cx, &state, requested);
        self.available += state.available_bytes;
        self.needs_scatter |= state.remote_stage() == Some(RemoteStage::Unknown);
        state
    }

    /// Resolves the partitions that have no state yet.
    fn resolve_new(&mut self, services: &mut Services, cx: &Context<'_>) {
        for index in self.state.len()..self.partitions.len() {
            let state = self.examine(services, cx, index);
            self.state.push(state);
        }
    }

    fn resolve_again(&mut self, services: &mut Services, cx: &Context<'_>, index: usize) {
        assert!(self.state[index].watch.is_none(), "the partition may be elsewhere now");
        self.available -= self.state[index].available_bytes;
        self.state[index] = self.examine(services, cx, index);
    }

    /// Ends the watches before reading, and resolves the partitions again that will be read or may have changed.
    fn refresh(&mut self, services: &mut Services, cx: &Context<'_>) {
        let has_same_metadata = self.metadata_offset == cx.metadata.image().offset().0;
        for index in 0..self.state.len() {
            let state = &mut self.state[index];
            let was_watched = state.unwatch(&mut services.sessions.watches);
            let is_current = was_watched && has_same_metadata && !state.is_stale;
            if !state.is_left_to_owner()
                && (!is_current || state.has_unread(&self.partitions[index], self.is_read_committed))
            {
                self.resolve_again(services, cx, index);
            }
        }
    }

    fn watch(&mut self, watches: &mut Watches, index: usize) {
        let Some(partition) = self.state[index].watched() else { return };

        // A request that repeats a partition must not multiply the cost of its appends.
        let is_repeated = matches!(watches.of(partition).next(), Some(Watcher::Fetch { id, .. }) if id == self.id);
        if !is_repeated {
            let watcher = Watcher::Fetch { id: self.id, entry: index as u32 };
            self.state[index].watch = Some(watches.insert(partition, watcher));
        }
    }

    /// Decides how a long poll continues after the entry `index` has changed. Only the first of several changes has to ask
    /// for a scatter.
    fn after_change(&mut self, index: usize, change: Change, was_scatter_pending: bool) -> Status {
        if change == Change::Role || self.available >= self.min_bytes || self.state[index].is_failed_or_redirected() {
            self.set_ready()
        } else if self.needs_scatter && !was_scatter_pending {
            Status::Poll(None)
        } else {
            Status::Pending
        }
    }

    /// Returns the number of the session's partitions that were idle when the fetch began.
    fn idle_count(&self) -> usize {
        match self.context {
            FetchContext::Incremental { idle_count, .. } => idle_count,
            FetchContext::Sessionless | FetchContext::Full { .. } => 0,
        }
    }

    fn session_id(&self) -> i32 {
        match self.context {
            FetchContext::Incremental { id, .. } => id,
            FetchContext::Sessionless | FetchContext::Full { .. } => NO_SESSION,
        }
    }

    /// Returns the approximate memory of the waiting fetch and of its sub-fetches, in bytes.
    fn weight(&self) -> usize {
        let copies = if self.needs_scatter { 2 } else { 1 };
        let entry = copies * (size_of::<FetchPartition>() + size_of::<PartitionState>()) + WATCH_BYTES;
        let entries: usize = self.partitions.iter().map(|requested| entry + requested.topic.memory()).sum();

        // Idle partitions join the fetch when they change.
        entries + self.idle_count() * entry + self.rack.as_deref().map_or(0, str::len)
    }

    /// Ends the long poll, unless reading has already started.
    fn set_ready(&mut self) -> Status {
        match self.stage {
            FetchStage::Waiting => self.stage = FetchStage::Ready { is_fresh: false },
            FetchStage::Ready { .. } => {}
            FetchStage::Reading { .. } => return Status::Pending,
        }
        Status::ReadyToRead
    }

    fn has_read_all(&self) -> bool {
        matches!(self.stage, FetchStage::Reading { outstanding: 0, .. }) && self.outbound.is_empty()
    }

    /// Returns how much one shard may read, given `bytes_max` as the fair part of the memory for all of them.
    ///
    /// A fetch gets more if `min_bytes` needs it and the memory is free. Any one shard may have all the records, and only
    /// whole batches are read, so the limit is twice `min_bytes`.
    #[inline]
    fn read_limit(&self, bytes_max: usize, budget: ReadBudget) -> usize {
        let total = self.max_bytes.min(bytes_max);
        let is_local = !self.needs_scatter && self.outbound.is_empty() && self.gathered_bytes == 0;
        let even = if is_local { total } else { self.per_shard_bytes(total) };
        let needed = 2 * self.min_bytes as usize;
        if needed <= even { even } else { needed.min(self.max_bytes).min(budget.free_bytes()).max(even) }
    }

    /// Creates the pool of the entries from `first` on that are read from the journal, unless there is only one.
    #[cold]
    fn journal_pool(&self, cx: &mut Context<'_>, first: usize, bytes: usize) -> Option<ReadPool> {
        let mut reads = 0;
        let mut has_others = false;
        for (requested, state) in self.partitions.iter().zip(&self.state).skip(first) {
            let Some(id) = state.id else { continue };
            if !state.has_unread(requested, self.is_read_committed) {
                continue;
            }
            if cx.partitions.replica(id).is_read_from_journal(requested.fetch_offset) {
                reads += 1;
            } else {
                has_others |= state.available_bytes > 0;
            }
        }
        (reads > 1).then(|| cx.partitions.read_pool(if has_others { bytes / 2 } else { bytes }, reads))
    }

    /// Reads in-memory records and starts disk reads for the rest. Returns the ID, entry index and reserved memory of each
    /// disk read.
    fn read(
        &mut self,
        cx: &mut Context<'_>,
        mut remaining: usize,
        mut min_one_batch: bool,
    ) -> Vec<(ReadId, usize, usize)> {
        let mut reads = Vec::new();
        let zero_copy = !cx.config.listeners.protocol(self.to.listener).is_tls();
        let mut pool = None;
        for (index, requested) in self.partitions.iter().enumerate() {
            let state = &self.state[index];
            let Some(id) = state.id else { continue };
            let limit = usize::try_from(requested.max_bytes).unwrap_or(0).min(remaining);
            let from = requested.fetch_offset;
            let end = state.offsets.readable_end(self.is_read_committed);
            if from >= end || (limit == 0 && !min_one_batch) {
                continue;
            }

            let owner = ReadOwner::Request;
            let mut request = ReadRequest { from, end, max_bytes: limit, min_one_batch, zero_copy, owner, pool: None };

            let replica = cx.partitions.replica(id);
            if let Some(file_bytes) = replica.segment_file_bytes(from) {
                // A read ends with its file. If more were reserved, a small one would use up the limit of the other partitions.
                request.max_bytes = limit.min(usize::try_from(file_bytes).unwrap_or(usize::MAX));
            } else if replica.is_read_from_journal(from)
                && let Some(pool) = pool.get_or_insert_with(|| self.journal_pool(cx, index, remaining))
            {
                // The batches of all partitions are interleaved in the journal, so reading a few at a time would repeat the work.
                request.max_bytes = usize::try_from(requested.max_bytes).unwrap_or(0);
                pool.add(&mut request);
                request.max_bytes = request.max_bytes.min(limit);
                if request.max_bytes == 0 && !min_one_batch {
                    continue;
                }
            }

            let limit = request.max_bytes;
            let state = &mut self.state[index];
            let (read, aborted) = if self.is_read_committed {
                cx.partitions.read_committed(id, request, cx.actions)
            } else {
                (cx.partitions.read(id, request, cx.actions), Vec::new())
            };
            match read {
                Read::Records { segments, bytes } => {
                    remaining = remaining.saturating_sub(bytes);
                    min_one_batch = min_one_batch && bytes == 0;
                    state.records = Fetched::Memory(segments).with_aborted(aborted);
                }
                Read::Pending(read) => {
                    // The size is not known yet, so an estimate is reserved for it. A pool may use a whole share elsewhere.
                    let replica = cx.partitions.replica(id);
                    let available = usize::try_from(replica.available_bytes(from, end)).unwrap_or(usize::MAX);
                    let available = if request.pool.is_some() { available.max(limit) } else { available };

                    // The first batch may exceed the limit. An oversized one is dropped if there is no memory for it.
                    let batch_bytes_max = replica.config().message_bytes_max().min(limits::OVERSIZED_BYTES);
                    let read_bytes_max = if min_one_batch { limit.max(batch_bytes_max) } else { limit };
                    reads.push((read, index, available.min(read_bytes_max)));
                    remaining = remaining.saturating_sub(available.min(limit));
                    min_one_batch = false;
                }
                Read::OutOfRange => state.fail(ErrorCode::OFFSET_OUT_OF_RANGE),
                Read::Failed(error) => state.fail(error),
            }
        }
        reads
    }

    fn record_bytes(&self) -> usize {
        self.state.iter().map(|state| state.records.len()).sum()
    }

    /// Sends an empty response with the throttle time, leaving the fetch session unchanged (KIP-219).
    fn throttle(self, throttle_ms: u32) -> HandlerResult {
        let session_id = self.session_id();
        let throttle_time_ms = i32::try_from(throttle_ms).unwrap_or(i32::MAX);
        self.to.respond_throttled(&FetchResponse { session_id, throttle_time_ms, ..Default::default() }, throttle_ms)
    }

    /// Describes the result of the entry `index` for the fetch session.
    #[inline]
    fn response_state(&self, services: &Services, cx: &Context<'_>, index: usize) -> PartitionResponseState {
        let state = &self.state[index];

        // A change since reading started has found no watch, so the offsets are compared.
        let current_offsets = || match state.remote {
            Some(remote) => services.subscriptions.offsets(remote.shard, remote.key),
            None => VisibleOffsets::of(&cx.partitions, state.id?),
        };
        let is_idle = matches!(self.context, FetchContext::Incremental { .. })
            && !state.has_unread(&self.partitions[index], self.is_read_committed)
            && !state.is_failed_or_redirected()
            && current_offsets() == Some(state.offsets);
        PartitionResponseState {
            error: state.error,
            offsets: state.offsets,
            has_records: state.records.len() > 0,
            is_redirected: state.is_redirected(),
            idle: if is_idle { state.watched() } else { None },
        }
    }

    /// Updates the fetch session and responds with the records read.
    fn respond(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        if cx.topology.shard_count > 1 {
            self.enforce_max_bytes();
        }

        // An incremental response omits the partitions that have not changed.
        let response_state: SmallVec<PartitionResponseState, 1> =
            (0..self.state.len()).map(|index| self.response_state(services, cx, index)).collect();
        let mut send: SmallVec<bool, 8> = core::iter::repeat_n(true, response_state.len()).collect();
        let session_id =
            match services.sessions.finish(now_ms(cx), &self.context, &self.partitions, &response_state, &mut send) {
                Ok(session_id) => session_id,
                Err(error) => return error_response(&self.to, error, self.session_id()),
            };
        let sent =
            || self.partitions.iter().zip(&self.state).zip(&send).filter(|(_, send)| **send).map(|(sent, _)| sent);

        // The response borrows its nested lists, so they are built from the inside out.
        let aborted: Vec<_> = (sent().flat_map(|(_, state)| state.records.aborted()))
            .map(|it| AbortedTransaction { producer_id: it.producer_id, first_offset: it.first_offset.0 })
            .collect();
        let mut data: SmallVec<PartitionData<'_>, 1> = SmallVec::with_capacity(response_state.len());
        let mut rest = &aborted[..];
        data.extend(sent().map(|(requested, state)| {
            let aborted = rest.split_off(..state.records.aborted().len()).expect("each partition has its part");
            self.partition_data(requested, state, aborted)
        }));
        let mut topics: SmallVec<&TopicKey, 8> = SmallVec::with_capacity(response_state.len());
        topics.extend(sent().map(|(requested, _)| &requested.topic));
        let mut responses: SmallVec<FetchableTopicResponse<'_>, 1> = SmallVec::new();
        group_by_topic(&topics, &data, &mut responses);

        let endpoints = self.endpoints(cx.metadata.image(), cx.config);
        let response = FetchResponse {
            session_id,
            responses: responses[..].into(),
            node_endpoints: endpoints.as_array(),
            ..FetchResponse::default()
        };
        let ranges: Vec<&FileRange> = sent().filter_map(|(_, state)| state.zero_copy()).collect();
        if ranges.is_empty() {
            self.to.respond_in(cx.response_memory, &response, 0)
        } else {
            self.to.respond_from_files(&response, &ranges)
        }
    }

    fn partition_data<'s>(
        &'s self,
        requested: &FetchPartition,
        state: &'s PartitionState,
        aborted: &'s [AbortedTransaction],
    ) -> PartitionData<'s> {
        let current_leader = match state.leader {
            Some((leader_id, leader_epoch)) if self.to.version >= FIRST_WITH_ENDPOINTS => {
                LeaderIdAndEpoch { leader_id, leader_epoch }
            }
            _ => LeaderIdAndEpoch::default(),
        };
        let diverging_epoch = match state.diverging {
            Some(EpochEnd { epoch, end }) => EpochEndOffset { epoch: epoch.0, end_offset: end.0 },
            None => EpochEndOffset::default(),
        };
        PartitionData {
            partition_index: requested.partition,
            error_code: self.error_for_client(state.error),
            high_watermark: state.offsets.high_watermark.0,
            last_stable_offset: state.offsets.last_stable.0,
            log_start_offset: state.offsets.log_start.0,
            diverging_epoch,
            current_leader,
            preferred_read_replica: state.preferred_replica.map_or(-1, |replica| replica.0),
            aborted_transactions: self.has_aborted_list(state).then(|| aborted.into()),
            records: Some(match state.zero_copy() {
                Some(range) => Records::External(range.len),
                None => Records::Segments(state.records.slices()),
            }),
            ..PartitionData::default()
        }
    }

    /// As in Kafka: the list is null, except for `read_committed` reads and unknown partitions.
    fn has_aborted_list(&self, state: &PartitionState) -> bool {
        let is_read = state.error.is_none() && state.diverging.is_none();
        (is_read && self.is_read_committed) || state.is_unknown()
    }

    /// Maps `KAFKA_STORAGE_ERROR`, unknown before version 6, to another retriable error.
    fn error_for_client(&self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::KAFKA_STORAGE_ERROR if self.to.version < FIRST_WITH_STORAGE_ERROR => {
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            }
            error => error,
        }
    }

    /// Returns the endpoints of the leaders referenced in the response (KIP-951).
    fn endpoints<'c>(&self, image: &'c MetadataImage, config: &'c BrokerConfig) -> LeaderEndpoints<'c> {
        if self.to.version < FIRST_WITH_ENDPOINTS || self.state.iter().all(|state| state.leader.is_none()) {
            return LeaderEndpoints::default();
        }
        let leaders = self.state.iter().filter_map(|state| state.leader).map(|(id, _)| id);
        LeaderEndpoints::of(leaders, &self.to, image, config)
    }
}

/// Adds the partitions in `data` to `responses`. `topics` has the topic of each.
///
/// Only adjacent partitions are grouped: their order determines fairness in the next fetch.
#[inline]
fn group_by_topic<'a>(
    topics: &[&'a TopicKey],
    data: &'a [PartitionData<'a>],
    responses: &mut SmallVec<FetchableTopicResponse<'a>, 1>,
) {
    let mut first = 0;
    for run in topics.chunk_by(|a, b| a == b) {
        let (topic, topic_id) = match run[0] {
            TopicKey::Id(id) => ("", *id),
            TopicKey::Name(name) => (&**name, TopicId::ZERO),
        };
        let partitions = data[first..first + run.len()].into();
        responses.push(FetchableTopicResponse { topic, topic_id, partitions });
        first += run.len();
    }
}

impl DelayedOperation for DelayedFetch {
    fn on_complete(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        if self.inbound.is_some() {
            return self.sub_response(services, cx, RemoteStage::Read);
        }
        self.enforce_revocations(cx);

        let record_bytes = self.record_bytes();
        let FetchDecision { is_sent, throttle_ms } =
            cx.quotas.charge_fetch(self.to.client, record_bytes, cx.now.monotonic);
        let mut result = if is_sent { self.respond(services, cx) } else { self.throttle(throttle_ms) };
        if let HandlerResult::Respond(response) = &mut result {
            response.throttle(throttle_ms);
            response.has_records = record_bytes > 0;
        }
        result
    }

    fn on_cancel(mut self, env: &mut Env<'_>) {
        for state in &mut self.state {
            state.unwatch(&mut env.services.sessions.watches);
        }
        for owner in self.pending_shards() {
            env.send_request(owner, ShardRequest::Cancel(self.id));
        }
    }

    fn poll_read(&mut self, env: &mut Env<'_>, budget: ReadBudget) -> ReadStatus {
        match self.stage {
            FetchStage::Waiting => {
                if self.needs_scatter {
                    self.scatter(env, self.read_limit(budget.fair_bytes(), budget));
                }
                return ReadStatus::Idle;
            }
            FetchStage::Ready { .. } => {}
            FetchStage::Reading { .. } => return ReadStatus::Idle,
        }

        let grant = if budget.is_splicing { None } else { budget.grant(self.holds_records()) };
        let Some(bytes_max) = grant else {
            self.stage = FetchStage::Ready { is_fresh: false };
            self.report_blocked(env);
            // A splicing connection polls again when it has drained.
            return if budget.is_splicing { ReadStatus::Idle } else { ReadStatus::NeedsMemory };
        };
        if self.stage != (FetchStage::Ready { is_fresh: true }) {
            self.refresh(env.services, &env.cx);
        }

        // Read at least one batch, unless the grant is zero, which means that other shards have already returned records.
        let shard_bytes = self.read_limit(bytes_max, budget);
        let reads = self.read(&mut env.cx, shard_bytes, bytes_max > 0);
        self.stage = FetchStage::Reading { outstanding: reads.len(), held_bytes: 0, shard_bytes };
        if self.needs_scatter {
            self.scatter(env, shard_bytes);
        }
        if self.has_read_all() {
            return ReadStatus::Complete;
        }

        self.release_blocked_owners(env);
        if self.inbound.is_some() {
            // Disables the origin's timeout, which is meant for owners that wait for memory.
            env.send_response(self.id, ShardResponse::Reading);
        }
        let awaits_shards = !self.outbound.is_empty();
        let deadline = awaits_shards.then_some(env.cx.now.monotonic.saturating_add(limits::SUBREQUEST_TIMEOUT));
        ReadStatus::Started { reads, deadline }
    }

    fn held_bytes(&self) -> usize {
        match self.stage {
            FetchStage::Reading { held_bytes, .. } => held_bytes + self.gathered_bytes,
            FetchStage::Waiting | FetchStage::Ready { .. } => self.gathered_bytes,
        }
    }
}

impl TryComplete<PartitionChanged> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, PartitionChanged(index, change): PartitionChanged) -> Status {
        // Messages arrive in order, so the response to a sub-fetch in flight is later than this notification.
        if self.state[index].is_left_to_owner() {
            return Status::Pending;
        }
        self.state[index].is_stale = true;
        if self.stage != FetchStage::Waiting {
            return Status::Pending;
        }

        let was_scatter_pending = self.needs_scatter;
        if change == Change::Offsets && self.state[index].id.is_some() {
            let available_bytes = self.count(&env.cx, &self.state[index], &self.partitions[index]);
            self.available = self.available - self.state[index].available_bytes + available_bytes;
            self.state[index].available_bytes = available_bytes;
        } else if change == Change::Offsets {
            self.state[index].unwatch(&mut env.services.sessions.watches);
            self.resolve_again(env.services, &env.cx, index);
            self.watch(&mut env.services.sessions.watches, index);
        }
        self.after_change(index, change, was_scatter_pending)
    }
}

impl TryComplete<PartitionActivated> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, PartitionActivated(requested, change): PartitionActivated) -> Status {
        if matches!(self.stage, FetchStage::Reading { .. }) {
            // The partition stays active for the session's next fetch.
            return Status::Pending;
        }

        let was_scatter_pending = self.needs_scatter;
        let index = self.partitions.len();
        self.partitions.push(requested);
        self.resolve_new(env.services, &env.cx);
        if self.stage != FetchStage::Waiting {
            return Status::Pending;
        }

        self.watch(&mut env.services.sessions.watches, index);
        self.after_change(index, change, was_scatter_pending)
    }
}

impl TryComplete<Interrupted> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Interrupted) -> Status {
        self.set_ready()
    }
}

impl TryComplete<ReadDone> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, ReadDone { index, result }: ReadDone) -> Status {
        let FetchStage::Reading { outstanding, held_bytes, .. } = &mut self.stage else {
            panic!("fetch has not started reading")
        };
        *outstanding -= 1;
        *held_bytes += result.as_ref().map_or(0, Fetched::memory);
        match result {
            Ok(fetched) => self.state[index].records = fetched,
            Err(error) => self.state[index].fail(error),
        }

        self.release_blocked_owners(env);
        Status::complete_if(self.has_read_all())
    }
}

#[cfg(test)]
mod tests;
