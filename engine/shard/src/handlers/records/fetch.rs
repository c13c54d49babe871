//! Fetch handler for consumers. Replicas use the peer listener, so their fetches are rejected here.
//!
//! A fetch is *waiting* until `min_bytes` are available, it times out or a partition fails. It is then *ready*, and
//! starts *reading* once its response is next on the connection. Partitions on other shards are read through
//! [`sub_fetch`].
//!
//! Responses respect the client's and broker's size limits, except that the first batch is always returned so that
//! consumers make progress (KIP-74). Records at or above the high watermark are never returned, nor, with
//! `read_committed`, those at or above the last stable offset.

mod authorization;
pub(crate) mod sub_fetch;
pub(crate) mod sub_request;

use alloc::sync::Arc;
use alloc::vec::Vec;

use authorization::Reader;
use corelog_base::config::BrokerConfig;
use corelog_base::io::FileRange;
use corelog_base::limits;
use corelog_base::types::{Instant, LeaderEpoch, Offset, RequestId, ShardId};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::limits::TOPIC_NAME_BYTES_MAX;
use corelog_metadata::{MetadataImage, TopicImage};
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
use smallvec::{SmallVec, smallvec};
use sub_fetch::{InboundSubFetch, OutboundSubFetch};

use crate::context::Context;
use crate::fetch_session::{
    FetchContext, FetchPartition, FetchPartitions, NO_SESSION, PartitionResponseState, SessionRequest, TopicKey,
};
use crate::handlers::delayed::{
    DelayedOperation, Interrupted, NewRecords, ReadBudget, ReadDone, ReadStatus, Status, TryComplete, Wait,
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
/// Estimated memory of watching one partition in the purgatory.
const WATCH_BYTES: usize = 48;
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
    state: SmallVec<[PartitionState; 1]>,
    min_bytes: u64,
    max_bytes: usize,
    is_read_committed: bool,
    /// The client's rack, if the broker selects replicas by rack.
    rack: Option<Arc<str>>,
    /// Bytes counted towards `min_bytes`.
    available: u64,
    stage: FetchStage,
    /// Sub-fetches sent to other shards.
    outbound: Vec<OutboundSubFetch>,
    /// Record bytes received from other shards.
    gathered_bytes: usize,
    /// Set if this is a sub-fetch from another shard.
    inbound: Option<InboundSubFetch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FetchStage {
    /// The long poll is in progress.
    Waiting,
    /// The long poll is over. Unless `is_fresh`, partitions must be resolved again before reading.
    Ready { is_fresh: bool },
    /// `outstanding` reads are in flight; completed reads hold `held_bytes` of memory.
    Reading { outstanding: usize, held_bytes: usize },
}

/// Per-partition state and result of a fetch.
#[derive(Debug)]
pub(crate) struct PartitionState {
    /// The local replica to read. `None` if the partition is remote, has failed or is redirected.
    id: Option<PartitionId>,
    /// The owning shard, if the partition is remote.
    remote_shard: Option<ShardId>,
    error: ErrorCode,
    /// Bytes counted towards `min_bytes`.
    available_bytes: u64,
    high_watermark: Offset,
    last_stable_offset: Offset,
    log_start_offset: Offset,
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
            remote_shard: None,
            error,
            available_bytes: 0,
            high_watermark: Offset::NONE,
            last_stable_offset: Offset::NONE,
            log_start_offset: Offset::NONE,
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

    /// Discards the offsets and records, and reports `error` instead.
    fn fail(&mut self, error: ErrorCode) {
        *self = Self { leader: self.leader, remote_shard: self.remote_shard, ..Self::with_error(error) };
    }

    fn response_state(&self) -> PartitionResponseState {
        PartitionResponseState {
            error: self.error,
            high_watermark: self.high_watermark,
            last_stable_offset: self.last_stable_offset,
            log_start_offset: self.log_start_offset,
            has_records: self.records.len() > 0,
            is_redirected: self.is_redirected(),
        }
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
    let mut partitions = requested_partitions(&request, requested, uses_topic_ids);
    let principal = &request_cx.session().principal;
    let session = SessionRequest { id: request.session_id, epoch: request.session_epoch, uses_topic_ids, principal };
    let forgotten = forgotten_partitions(request.forgotten_topics_data, uses_topic_ids);
    let context = match services.sessions.begin(now_ms(cx), session, &mut partitions, forgotten) {
        Ok(context) => context,
        Err(error) => return Ok(error_response(&to, error, NO_SESSION)),
    };

    // Cap the size at the quota's burst limit: a larger response would always be throttled.
    let quota_bytes_max = cx.quotas.fetch_bytes_max(to.client).unwrap_or(usize::MAX);
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(cx.config.fetch.bytes_max).min(quota_bytes_max);
    let selects_by_rack = cx.config.replication.is_rack_aware_selector && !request.rack_id.is_empty();
    let pending = DelayedFetch {
        id: request_cx.request.id,
        to,
        reader: Reader::new(cx, request_cx.session()),
        context,
        state: SmallVec::new(),
        partitions,
        min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(max_bytes as u64),
        max_bytes,
        is_read_committed: request.isolation_level == READ_COMMITTED,
        rack: if selects_by_rack { Some(request.rack_id.into()) } else { None },
        available: 0,
        stage: FetchStage::Waiting,
        outbound: Vec::new(),
        gathered_bytes: 0,
        inbound: None,
    };
    let deadline = deadline(cx.now.monotonic, request.max_wait_ms.into());
    Ok(pending.begin(cx, request.max_wait_ms <= 0, Some(deadline)))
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

fn requested_partitions(request: &FetchRequest<'_>, count: usize, uses_topic_ids: bool) -> FetchPartitions {
    let mut partitions = FetchPartitions::with_capacity(count);
    for topic in request.topics {
        let key = topic_key(topic.topic, topic.topic_id, uses_topic_ids);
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
fn resolve(cx: &Context<'_>, version: i16, rack: Option<&str>, requested: &FetchPartition) -> PartitionState {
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
    let location = if version >= FIRST_FROM_FOLLOWERS {
        locate_replica(cx, topic, assignment)
    } else {
        locate_partition(cx, topic, assignment)
    };
    let id = match location {
        Location::Local(id) => id,
        Location::Remote(shard) => {
            return PartitionState { remote_shard: Some(shard), ..PartitionState::with_error(ErrorCode::NONE) };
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

    let preferred_replica = match rack {
        Some(rack) if diverging.is_none() => {
            replica.preferred_read_replica(image, BrokerId(cx.config.node_id), rack, requested.fetch_offset)
        }
        Some(_) | None => None,
    };
    PartitionState {
        // Nothing is read for a client that must truncate or go elsewhere.
        id: (diverging.is_none() && preferred_replica.is_none()).then_some(id),
        remote_shard: None,
        error: ErrorCode::NONE,
        available_bytes: 0,
        high_watermark,
        last_stable_offset: replica.last_stable_offset(),
        log_start_offset: log_start,
        diverging,
        leader: None,
        preferred_replica,
        records: Fetched::empty(),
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

    /// Starts the long poll, or marks the fetch ready if it need not wait.
    fn begin(mut self, cx: &Context<'_>, is_ready: bool, deadline: Option<Instant>) -> HandlerResult {
        self.resolve_all(cx);
        self.plan_subrequests();

        let any_known = self.state.iter().any(|state| !state.is_unknown());
        let ends_long_poll =
            |state: &PartitionState| (!state.error.is_none() && !state.is_unknown()) || state.is_redirected();
        let is_ready =
            is_ready || self.available >= self.min_bytes || !any_known || self.state.iter().any(ends_long_poll);
        let wait = Wait::new(self.weight());
        if is_ready {
            self.stage = FetchStage::Ready { is_fresh: true };
            return wait.delay(self);
        }

        let watched = self.state.iter().enumerate().filter_map(|(index, state)| Some((state.id?, index)));
        wait.deadline(deadline).partitions(watched.collect()).delay(self)
    }

    /// Authorizes and resolves every partition from the current state, and counts the available bytes again.
    fn resolve_all(&mut self, cx: &Context<'_>) {
        let before = core::mem::replace(&mut self.state, SmallVec::with_capacity(self.partitions.len()));
        let is_first = before.is_empty();
        let mut before = before.into_iter();
        self.available = self.available_remotely();

        for requested in &self.partitions {
            // The owner of a remote partition resolves it.
            if let Some(known) = before.next()
                && known.remote_shard.is_some()
            {
                self.state.push(known);
                continue;
            }

            let access = self.reader.as_ref().map_or(Ok(()), |reader| reader.authorize(cx, &requested.topic));
            let mut state = match access {
                Ok(()) => resolve(cx, self.to.version, self.rack.as_deref(), requested),
                Err(error) => PartitionState::with_error(error),
            };
            if state.remote_shard.is_some() && (self.inbound.is_some() || !is_first) {
                // The topic was recreated on another shard. Make the client refresh its metadata.
                state = PartitionState::with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }

            state.available_bytes = self.count(cx, &state, requested);
            self.available += state.available_bytes;
            self.state.push(state);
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
        let copies = if self.outbound.is_empty() { 1 } else { 2 };
        let entry = copies * (size_of::<FetchPartition>() + size_of::<PartitionState>()) + WATCH_BYTES;
        let entries: usize = self.partitions.iter().map(|requested| entry + requested.topic.memory()).sum();
        entries + self.rack.as_deref().map_or(0, str::len)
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
        matches!(self.stage, FetchStage::Reading { outstanding: 0, .. })
    }

    /// Returns how much one shard may read, given `bytes_max` as the fair part of the memory for all of them.
    ///
    /// A fetch gets more if `min_bytes` needs it and the memory is free. Any one shard may have all the records, and only
    /// whole batches are read, so the limit is twice `min_bytes`.
    #[inline]
    fn read_limit(&self, bytes_max: usize, budget: ReadBudget) -> usize {
        let total = self.max_bytes.min(bytes_max);
        let even = if self.outbound.is_empty() { total } else { self.per_shard_bytes(total) };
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
    fn read(&mut self, cx: &mut Context<'_>, bytes_max: usize, budget: ReadBudget) -> Vec<(ReadId, usize, usize)> {
        if self.stage != (FetchStage::Ready { is_fresh: true }) {
            self.resolve_all(cx);
        }

        let mut remaining = self.read_limit(bytes_max, budget);
        // Read at least one batch. A zero budget means other shards have already returned records.
        let mut min_one_batch = bytes_max > 0;
        let mut reads = Vec::new();
        let zero_copy = !cx.config.listeners.protocol(self.to.listener).is_tls();
        let mut pool = None;
        for (index, requested) in self.partitions.iter().enumerate() {
            let state = &self.state[index];
            let Some(id) = state.id else { continue };
            let limit = usize::try_from(requested.max_bytes).unwrap_or(0).min(remaining);
            let from = requested.fetch_offset;
            let end = if self.is_read_committed { state.last_stable_offset } else { state.high_watermark };
            if from >= end || (limit == 0 && !min_one_batch) {
                continue;
            }

            let owner = ReadOwner::Request;
            let mut request = ReadRequest { from, end, max_bytes: limit, min_one_batch, zero_copy, owner, pool: None };

            // The batches of all partitions are interleaved in the journal, so reading a few at a time would repeat the work.
            if cx.partitions.replica(id).is_read_from_journal(from)
                && let Some(pool) = pool.get_or_insert_with(|| self.journal_pool(cx, index, remaining))
            {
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

        self.stage = FetchStage::Reading { outstanding: reads.len() + self.pending_sub_fetches(), held_bytes: 0 };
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

    /// Updates the fetch session and responds with the records read.
    fn respond(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.enforce_max_bytes();

        // An incremental response omits the partitions that have not changed.
        let response_state: SmallVec<[PartitionResponseState; 1]> =
            self.state.iter().map(PartitionState::response_state).collect();
        let mut send: SmallVec<[bool; 8]> = smallvec![true; response_state.len()];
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
        let mut data: SmallVec<[PartitionData<'_>; 1]> = SmallVec::with_capacity(response_state.len());
        let mut rest = &aborted[..];
        data.extend(sent().map(|(requested, state)| {
            let aborted = rest.split_off(..state.records.aborted().len()).expect("each partition has its part");
            self.partition_data(requested, state, aborted)
        }));
        let mut topics: SmallVec<[&TopicKey; 8]> = SmallVec::with_capacity(response_state.len());
        topics.extend(sent().map(|(requested, _)| &requested.topic));
        let mut responses: SmallVec<[FetchableTopicResponse<'_>; 1]> = SmallVec::new();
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
            high_watermark: state.high_watermark.0,
            last_stable_offset: state.last_stable_offset.0,
            log_start_offset: state.log_start_offset.0,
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
    responses: &mut SmallVec<[FetchableTopicResponse<'a>; 1]>,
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
        if let Some(inbound) = self.inbound.take() {
            return self.sub_response(inbound);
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

    fn on_cancel(self, env: &mut Env<'_>) {
        for owner in self.pending_shards() {
            env.send_request(owner, ShardRequest::Cancel(self.id));
        }
    }

    fn poll_read(&mut self, env: &mut Env<'_>, budget: ReadBudget) -> ReadStatus {
        match self.stage {
            FetchStage::Waiting => {
                self.scatter(env, budget.fair_bytes(), budget);
                self.report_available(env);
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
        let reads = self.read(&mut env.cx, bytes_max, budget);
        if self.has_read_all() {
            return ReadStatus::Complete;
        }

        self.scatter(env, bytes_max.max(limits::SMALL_READ_BYTES), budget);
        self.release_blocked_owners(env);
        if self.inbound.is_some() {
            // Disables the origin's timeout, which is meant for owners that wait for memory.
            env.send_response(self.id, ShardResponse::Reading);
        }
        let awaits_shards = self.pending_shards().next().is_some();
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

impl TryComplete<NewRecords> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, NewRecords(index): NewRecords) -> Status {
        let available_bytes = self.count(&env.cx, &self.state[index], &self.partitions[index]);
        self.available = self.available - self.state[index].available_bytes + available_bytes;
        self.state[index].available_bytes = available_bytes;
        if self.available >= self.min_bytes {
            return self.set_ready();
        }
        self.report_available(env);
        Status::Pending
    }
}

impl TryComplete<Interrupted> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Interrupted) -> Status {
        self.set_ready()
    }
}

impl TryComplete<ReadDone> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, ReadDone { index, result }: ReadDone) -> Status {
        let FetchStage::Reading { outstanding, held_bytes } = &mut self.stage else {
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
