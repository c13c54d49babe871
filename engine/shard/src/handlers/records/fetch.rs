//! Fetch handler for consumers. Follower fetches are rejected.
//!
//! A fetch is *waiting* until `min_bytes` are available, it times out or a partition fails. It is then *ready*, and
//! starts *reading* once its response is next on the connection. Partitions on other shards are read through
//! [`sub_fetch`].
//!
//! Responses respect the client's and broker's size limits, except that the first batch is always returned so that
//! consumers make progress (KIP-74). Records at or above the high watermark are never returned.

pub(crate) mod sub_fetch;

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_replication::ids::PartitionIndex;
use corelog_replication::limits::TOPIC_NAME_BYTES_MAX;
use corelog_replication::metadata::{BrokerImage, MetadataImage, TopicImage};
use corelog_wire::api::fetch::{
    AbortedTransaction, EpochEndOffset, FetchRequest, FetchResponse, FetchableTopicResponse, ForgottenTopic,
    LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::primitives::Records;

use crate::context::Context;
use crate::handlers::delayed::{
    DelayedOperation, Interrupted, NewRecords, ReadBudget, ReadDone, ReadStatus, Status, TryComplete, Wait,
};
use crate::handlers::messages::{ShardRequest, ShardResponse};
use crate::handlers::records::list_offsets::check_leader_epoch;
use crate::handlers::subrequest::{Location, place};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};
use crate::io::{FileRange, Piece};
use crate::limits;
use crate::partition::fetch_session::{
    FetchContext, FetchPartition, FetchPartitions, NO_SESSION, News, SessionRequest, TopicKey,
};
use crate::partition::replica;
use crate::quota::Fetching;
use crate::storage::{Fetched, Logs, PartitionId, Read, ReadId, SegmentRange};
use crate::types::{Instant, LeaderEpoch, Offset, RequestId, ShardId};
use smallvec::{SmallVec, smallvec};
use sub_fetch::{InboundSubFetch, OutboundSubFetch};

/// The first version that names topics by id.
const FIRST_WITH_IDS: i16 = 13;
/// The first version that returns leader endpoints (KIP-951).
const FIRST_WITH_ENDPOINTS: i16 = 16;
/// The first version with an error for the whole request.
const FIRST_WITH_ERROR: i16 = 7;
const READ_COMMITTED: i8 = 1;
/// Sent by clients to skip leader epoch validation.
const UNKNOWN_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// A fetch request in progress.
#[derive(Debug)]
pub(crate) struct DelayedFetch {
    id: RequestId,
    to: ReplyTo,
    context: FetchContext,
    partitions: FetchPartitions,
    /// Parallel to `partitions`.
    found: SmallVec<[Found; 1]>,
    min_bytes: u64,
    max_bytes: usize,
    is_read_committed: bool,
    /// Bytes counted towards `min_bytes`.
    available: u64,
    stage: Stage,
    /// Sub-fetches sent to other shards.
    outbound: Vec<OutboundSubFetch>,
    /// Record bytes received from other shards.
    gathered_bytes: usize,
    /// Set if this is a sub-fetch from another shard.
    inbound: Option<InboundSubFetch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// The long poll is over. Unless `is_fresh`, partitions must be resolved again before reading.
    Due {
        is_fresh: bool,
    },
    /// `outstanding` reads are in flight; completed reads hold at most `held_bytes`.
    Reading {
        outstanding: usize,
        held_bytes: usize,
    },
}

/// Per-partition state and result of a fetch.
#[derive(Debug)]
pub(crate) struct Found {
    id: Option<PartitionId>,
    /// The owning shard, if the partition is remote.
    there: Option<ShardId>,
    error: ErrorCode,
    /// Bytes counted towards `min_bytes`.
    counted: u64,
    high_watermark: Offset,
    log_start_offset: Offset,
    /// The diverging epoch and its end offset.
    diverging: Option<(LeaderEpoch, Offset)>,
    /// Leader ID and epoch, if the client's metadata is stale.
    leader: Option<(i32, i32)>,
    records: Fetched,
}

impl Found {
    fn refused(error: ErrorCode) -> Self {
        Self {
            id: None,
            there: None,
            error,
            counted: 0,
            high_watermark: Offset::NONE,
            log_start_offset: Offset::NONE,
            diverging: None,
            leader: None,
            records: Fetched::nothing(),
        }
    }

    fn in_place(&self) -> Option<SegmentRange> {
        match self.records {
            Fetched::InPlace(found) => Some(found),
            Fetched::Memory(_) => None,
        }
    }

    /// Whether the topic or partition is unknown. Unlike other errors, this does not end a long poll.
    fn is_unknown(&self) -> bool {
        matches!(self.error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID)
    }

    fn fail(&mut self, error: ErrorCode) {
        *self = Self { leader: self.leader, there: self.there, ..Self::refused(error) };
    }

    fn news(&self) -> News {
        News {
            error: self.error,
            high_watermark: self.high_watermark,
            log_start_offset: self.log_start_offset,
            has_records: self.records.len() > 0,
            diverges: self.diverging.is_some(),
        }
    }
}

/// Resolves the fetch session and partitions, and starts the long poll.
pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    call: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: FetchRequest<'_> = call.decode()?;
    let forgotten = request.forgotten_topics_data.iter().map(|topic| 1 + topic.partitions.len()).sum::<usize>();
    let wanted = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    call.check_entries(request.topics.len() + wanted + forgotten)?;
    let names = request.topics.iter().map(|topic| topic.topic);
    if names
        .chain(request.forgotten_topics_data.iter().map(|topic| topic.topic))
        .any(|name| name.len() > TOPIC_NAME_BYTES_MAX)
    {
        // No such topic can exist, and a fetch session would retain the name.
        return Err(RequestError::TopicNameTooLong);
    }
    let to = call.to;
    let replica_id = if to.version >= 15 { request.replica_state.replica_id } else { request.replica_id };
    if replica_id >= 0 {
        return Ok(match to.version >= FIRST_WITH_ERROR {
            true => refuse(&to, ErrorCode::CLUSTER_AUTHORIZATION_FAILED, NO_SESSION),
            false => HandlerResult::Close(RequestError::FollowerFetch),
        });
    }
    let uses_topic_ids = to.version >= FIRST_WITH_IDS;
    let mut partitions = wanted_partitions(&request, wanted, uses_topic_ids);
    let session = SessionRequest { id: request.session_id, epoch: request.session_epoch, uses_topic_ids };
    let forgotten = forgotten_partitions(request.forgotten_topics_data, uses_topic_ids);
    let context = match services.sessions.begin(now_ms(cx), session, &mut partitions, forgotten) {
        Ok(context) => context,
        Err(error) => return Ok(refuse(&to, error, NO_SESSION)),
    };
    // Cap the size at the quota's burst limit: a larger response would always be throttled.
    let quota_bytes_max = cx.quotas.fetch_bytes_max(to.client).unwrap_or(usize::MAX);
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(cx.config.fetch_bytes_max).min(quota_bytes_max);
    let pending = DelayedFetch {
        id: call.request.id,
        to,
        context,
        found: SmallVec::with_capacity(partitions.len()),
        partitions,
        min_bytes: u64::try_from(request.min_bytes).unwrap_or(0).min(max_bytes as u64),
        max_bytes,
        is_read_committed: request.isolation_level == READ_COMMITTED,
        available: 0,
        stage: Stage::Waiting,
        outbound: Vec::new(),
        gathered_bytes: 0,
        inbound: None,
    };
    let deadline = deadline(cx.now.monotonic, request.max_wait_ms.into());
    Ok(pending.begin(cx, request.max_wait_ms <= 0, Some(deadline)))
}

fn now_ms(cx: &Context<'_>) -> u64 {
    cx.now.monotonic.as_millis()
}

fn wanted_partitions(request: &FetchRequest<'_>, count: usize, uses_topic_ids: bool) -> FetchPartitions {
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
fn refuse(to: &ReplyTo, error_code: ErrorCode, session_id: i32) -> HandlerResult {
    to.respond(&FetchResponse { error_code, session_id, ..FetchResponse::default() })
}

/// Locates a partition and validates the requested epochs and offset.
fn find(cx: &Context<'_>, wanted: &FetchPartition) -> Found {
    let image = cx.metadata.image();
    let topic = match find_topic(image, &wanted.topic) {
        Ok(topic) => topic,
        Err(error) => return Found::refused(error),
    };
    let Some(assignment) = topic.partition(PartitionIndex(wanted.partition)) else {
        return Found::refused(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    };
    let leader = Some((assignment.leader.0, assignment.leader_epoch.0));
    let id = match place(cx, topic, assignment) {
        Location::Local(id) => id,
        Location::Remote(shard) => return Found { there: Some(shard), ..Found::refused(ErrorCode::NONE) },
        Location::NotLeader => return Found { leader, ..Found::refused(ErrorCode::NOT_LEADER_OR_FOLLOWER) },
    };
    // Any negative epoch skips validation here; in ListOffsets only -1 does.
    if let Err(error) = check_leader_epoch(cx, id, wanted.current_leader_epoch.max(UNKNOWN_EPOCH)) {
        // Only clients with a stale epoch need the current leader.
        let leader = leader.filter(|_| error == ErrorCode::FENCED_LEADER_EPOCH);
        return Found { leader, ..Found::refused(error) };
    }
    let (log_start, log_end) = (cx.logs.log_start_offset(id), cx.logs.log_end_offset(id));
    let diverging = match diverging_epoch(cx, id, wanted) {
        Ok(diverging) => diverging,
        Err(error) => return Found::refused(error),
    };
    if diverging.is_none() && !(log_start..=log_end).contains(&wanted.fetch_offset) {
        return Found::refused(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    Found {
        id: Some(id),
        there: None,
        error: ErrorCode::NONE,
        counted: 0,
        high_watermark: replica::high_watermark(cx.logs.partition(id)),
        log_start_offset: log_start,
        diverging,
        leader: None,
        records: Fetched::nothing(),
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
fn diverging_epoch(
    cx: &Context<'_>,
    id: PartitionId,
    wanted: &FetchPartition,
) -> Result<Option<(LeaderEpoch, Offset)>, ErrorCode> {
    let fetched_epoch = wanted.last_fetched_epoch;
    if fetched_epoch < LeaderEpoch(0) {
        return Ok(None);
    }
    let partition = cx.logs.partition(id);
    if fetched_epoch > partition.leader_epoch || wanted.fetch_offset < partition.log_start {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    let starts = partition.epochs.starts();
    let after = starts.partition_point(|start| start.epoch <= fetched_epoch);
    // Take the largest epoch not above the client's. If there is none, the client's epoch ends where the first one
    // starts.
    let epoch = after.checked_sub(1).map_or(fetched_epoch, |index| starts[index].epoch);
    let end_offset = starts.get(after).map_or(partition.log_end, |next| next.start_offset);
    let diverges = epoch < fetched_epoch || end_offset < wanted.fetch_offset;
    Ok(diverges.then_some((epoch, end_offset)))
}

/// Returns the bytes a partition contributes towards `min_bytes`.
fn count(logs: &Logs, found: &Found, wanted: &FetchPartition, min_bytes: u64) -> u64 {
    let Some(id) = found.id.filter(|_| found.diverging.is_none()) else { return 0 };
    if wanted.fetch_offset >= replica::high_watermark(logs.partition(id)) {
        return 0;
    }
    // Ignore a partition limit below `min_bytes`: the first batch may exceed it.
    let limit = u64::try_from(wanted.max_bytes).unwrap_or(0).max(min_bytes);
    replica::available_bytes(logs, id, wanted.fetch_offset).min(limit)
}

impl DelayedFetch {
    /// Starts the long poll, or marks the fetch ready if it need not wait.
    fn begin(mut self, cx: &Context<'_>, is_due: bool, deadline: Option<Instant>) -> HandlerResult {
        self.find_all(cx);
        self.plan_subrequests();
        let has_anything = self.found.iter().any(|found| !found.is_unknown());
        let is_pressing = |found: &Found| !found.error.is_none() && !found.is_unknown() || found.diverging.is_some();
        let is_due = is_due || self.available >= self.min_bytes || !has_anything || self.found.iter().any(is_pressing);
        let wait = Wait::new(self.weight());
        if is_due {
            self.stage = Stage::Due { is_fresh: true };
            return wait.delay(self);
        }
        let watched = self.found.iter().enumerate().filter_map(|(index, found)| Some((found.id?, index)));
        wait.deadline(deadline).partitions(watched.collect()).delay(self)
    }

    fn find_all(&mut self, cx: &Context<'_>) {
        let before = core::mem::replace(&mut self.found, SmallVec::with_capacity(self.partitions.len()));
        let is_first = before.is_empty();
        let mut before = before.into_iter();
        self.available = self.available_remotely();
        for wanted in &self.partitions {
            let mut found = match before.next() {
                Some(known) if known.there.is_some() => {
                    self.found.push(known);
                    continue;
                }
                _ => find(cx, wanted),
            };
            if found.there.is_some() && (self.inbound.is_some() || !is_first) {
                // The topic was recreated on another shard. Make the client refresh its metadata.
                found = Found::refused(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            }
            found.counted = count(cx.logs, &found, wanted, self.min_bytes);
            self.available += found.counted;
            self.found.push(found);
        }
    }

    fn session_id(&self) -> i32 {
        match self.context {
            FetchContext::Incremental { id, .. } => id,
            FetchContext::Sessionless | FetchContext::Full { .. } => NO_SESSION,
        }
    }

    fn weight(&self) -> usize {
        (core::mem::size_of::<FetchPartition>() + core::mem::size_of::<Found>()) * self.partitions.len()
    }

    /// Ends the long poll, unless reading has already started.
    fn set_due(&mut self) -> Status {
        match self.stage {
            Stage::Waiting => self.stage = Stage::Due { is_fresh: false },
            Stage::Due { .. } => {}
            Stage::Reading { .. } => return Status::Pending,
        }
        Status::ReadyToRead
    }

    fn has_read_all(&self) -> bool {
        matches!(self.stage, Stage::Reading { outstanding: 0, .. })
    }

    /// Reads in-memory records and starts disk reads for the rest, at most `zero_copy_max` of them zero-copy. Returns
    /// the ID, entry index and expected size of each disk read.
    fn read(&mut self, cx: &mut Context<'_>, bytes_max: usize, mut in_place_max: usize) -> Vec<(ReadId, usize, usize)> {
        if self.stage != (Stage::Due { is_fresh: true }) {
            self.find_all(cx);
        }
        let mut left = self.per_shard_bytes(self.max_bytes.min(bytes_max));
        // Read at least one batch. A zero budget means other shards have already returned records.
        let mut whole_first = bytes_max > 0;
        let mut reads = Vec::new();
        for (index, (wanted, found)) in self.partitions.iter().zip(&mut self.found).enumerate() {
            let Some(id) = found.id.filter(|_| found.diverging.is_none()) else { continue };
            let limit = usize::try_from(wanted.max_bytes).unwrap_or(0).min(left);
            if wanted.fetch_offset >= found.high_watermark || limit == 0 && !whole_first {
                continue;
            }
            let in_place = in_place_max > 0;
            match replica::read(cx.logs, id, wanted.fetch_offset, limit, whole_first, in_place, cx.actions) {
                Read::Records { segments, bytes } => {
                    left = left.saturating_sub(bytes);
                    whole_first = whole_first && bytes == 0;
                    found.records = Fetched::Memory(segments);
                }
                Read::Pending(read) => {
                    let available = replica::available_bytes(cx.logs, id, wanted.fetch_offset);
                    let expected = usize::try_from(available).unwrap_or(usize::MAX).min(limit);
                    reads.push((read, index, expected));
                    left = left.saturating_sub(expected);
                    whole_first = false;
                    in_place_max = in_place_max.saturating_sub(1);
                }
                Read::OutOfRange => found.fail(ErrorCode::OFFSET_OUT_OF_RANGE),
                Read::Failed(error) => found.fail(error),
            }
        }
        self.stage = Stage::Reading { outstanding: reads.len() + self.open_sub_fetches(), held_bytes: 0 };
        reads
    }

    /// Returns the open file ranges of zero-copy reads.
    fn in_place(&self) -> Vec<SegmentRange> {
        self.found.iter().filter_map(Found::in_place).collect()
    }

    fn record_bytes(&self) -> usize {
        self.found.iter().map(|found| found.records.len()).sum()
    }

    /// Sends an empty response with the throttle time, leaving the fetch session unchanged (KIP-219).
    fn throttle(self, throttle_ms: u32) -> HandlerResult {
        let session_id = self.session_id();
        let throttle_time_ms = i32::try_from(throttle_ms).unwrap_or(i32::MAX);
        self.to.respond_throttled(&FetchResponse { session_id, throttle_time_ms, ..Default::default() }, throttle_ms)
    }

    /// Updates the fetch session and responds with the records read.
    fn respond(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.keep_within_limit();
        let news: SmallVec<[News; 1]> = self.found.iter().map(Found::news).collect();
        let mut send: SmallVec<[bool; 8]> = smallvec![true; news.len()];
        let session_id = match services.sessions.finish(now_ms(cx), &self.context, &self.partitions, &news, &mut send) {
            Ok(session_id) => session_id,
            Err(error) => return refuse(&self.to, error, self.session_id()),
        };
        let sent =
            || self.partitions.iter().zip(&self.found).zip(&send).filter(|(_, send)| **send).map(|(sent, _)| sent);
        let mut data: SmallVec<[PartitionData<'_>; 1]> = SmallVec::with_capacity(news.len());
        data.extend(sent().map(|(wanted, found)| self.partition_data(wanted, found)));
        let mut responses: SmallVec<[FetchableTopicResponse<'_>; 1]> = SmallVec::new();
        let mut first = 0;
        let mut keys: SmallVec<[&TopicKey; 8]> = SmallVec::with_capacity(news.len());
        keys.extend(sent().map(|(wanted, _)| &wanted.topic));
        // Group only adjacent partitions by topic: their order determines fairness in the next fetch.
        for run in keys.chunk_by(|a, b| a == b) {
            let (topic, topic_id) = match run[0] {
                TopicKey::Id(id) => ("", *id),
                TopicKey::Name(name) => (&**name, TopicId::ZERO),
            };
            let partitions = data[first..first + run.len()].into();
            responses.push(FetchableTopicResponse { topic, topic_id, partitions });
            first += run.len();
        }
        let endpoints = self.endpoints(cx.metadata.image());
        let response = FetchResponse {
            session_id,
            responses: responses[..].into(),
            node_endpoints: (&endpoints).into(),
            ..FetchResponse::default()
        };
        let ranges: Vec<FileRange> =
            sent().filter_map(|(_, found)| found.in_place()).map(|found| found.range).collect();
        match ranges.is_empty() {
            true => self.to.respond_in(cx.answers, &response, 0),
            false => self.to.respond_from_files(&response, &ranges),
        }
    }

    fn partition_data<'s>(&'s self, wanted: &FetchPartition, found: &'s Found) -> PartitionData<'s> {
        let current_leader = match found.leader {
            Some((leader_id, leader_epoch)) if self.to.version >= FIRST_WITH_ENDPOINTS => {
                LeaderIdAndEpoch { leader_id, leader_epoch }
            }
            _ => LeaderIdAndEpoch::default(),
        };
        let diverging_epoch = match found.diverging {
            Some((epoch, end_offset)) => EpochEndOffset { epoch: epoch.0, end_offset: end_offset.0 },
            None => EpochEndOffset::default(),
        };
        PartitionData {
            partition_index: wanted.partition,
            error_code: self.error_for_client(found.error),
            high_watermark: found.high_watermark.0,
            // Without transactions everything below the high watermark is stable.
            last_stable_offset: found.high_watermark.0,
            log_start_offset: found.log_start_offset.0,
            diverging_epoch,
            current_leader,
            aborted_transactions: self.aborted_transactions(found),
            records: Some(match &found.records {
                Fetched::Memory(segments) => Records::Segments(segments),
                Fetched::InPlace(found) => Records::Elsewhere(found.range.len),
            }),
            ..PartitionData::default()
        }
    }

    /// As in Kafka: empty for `read_committed` reads and unknown partitions, otherwise null.
    fn aborted_transactions(&self, found: &Found) -> Option<Array<'static, AbortedTransaction>> {
        let is_read = found.error.is_none() && found.diverging.is_none();
        (is_read && self.is_read_committed || found.is_unknown()).then_some(Array::EMPTY)
    }

    /// Maps `KAFKA_STORAGE_ERROR`, unknown before version 6, to another retriable error.
    fn error_for_client(&self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::KAFKA_STORAGE_ERROR if self.to.version < 6 => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            error => error,
        }
    }

    /// Returns the endpoints of the leaders referenced in the response (KIP-951).
    fn endpoints<'c>(&self, image: &'c MetadataImage) -> Vec<NodeEndpoint<'c>> {
        if self.to.version < FIRST_WITH_ENDPOINTS || self.found.iter().all(|found| found.leader.is_none()) {
            return Vec::new();
        }
        let named = |id: i32| self.found.iter().any(|found| found.leader.is_some_and(|(leader, _)| leader == id));
        let brokers = image.brokers().values().filter(|broker| named(broker.id.0));
        let endpoint = |broker: &'c BrokerImage| NodeEndpoint {
            node_id: broker.id.0,
            host: &broker.host,
            port: i32::from(broker.port),
            rack: None,
        };
        brokers.map(endpoint).collect()
    }
}

impl DelayedOperation for DelayedFetch {
    fn on_complete(mut self, services: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        if let Some(inbound) = self.inbound.take() {
            return self.sub_response(inbound);
        }
        let mut ranges = self.in_place();
        let Fetching { is_sent, throttle_ms } =
            cx.quotas.take_fetch(self.to.client, self.record_bytes(), cx.now.monotonic);
        let mut result = if is_sent { self.respond(services, cx) } else { self.throttle(throttle_ms) };
        // The reactor closes the files that the response refers to. Close the others here.
        let pieces = if let HandlerResult::Respond(response) = &result { &response.pieces[..] } else { &[] };
        for unused in ranges.extract_if(.., |found| !pieces.contains(&Piece::File(found.range))) {
            cx.logs.close_file(unused.range.file, cx.actions);
        }
        if let HandlerResult::Respond(response) = &mut result {
            response.throttle(throttle_ms);
            response.spliced = ranges;
        }
        result
    }

    fn on_cancel(self, env: &mut Env<'_>) {
        for owner in self.awaited() {
            env.send_request(owner, ShardRequest::Cancel(self.id));
        }
        for found in self.in_place() {
            env.cx.logs.close_file(found.range.file, env.cx.actions);
        }
    }

    fn poll_read(&mut self, env: &mut Env<'_>, budget: ReadBudget) -> ReadStatus {
        match self.stage {
            Stage::Waiting => {
                self.scatter(env, budget.fair_bytes());
                self.report_available(env);
                return ReadStatus::Idle;
            }
            Stage::Due { .. } => {}
            Stage::Reading { .. } => return ReadStatus::Idle,
        }
        let Some(bytes_max) = budget.grant(self.held_bytes()).filter(|_| !budget.is_splicing) else {
            self.stage = Stage::Due { is_fresh: false };
            // A splicing connection polls again when it has drained.
            return if budget.is_splicing { ReadStatus::Idle } else { ReadStatus::NeedsMemory };
        };
        let files_max = if budget.may_splice { limits::LENT_FILES_PER_ANSWER_MAX } else { 0 };
        let reads = self.read(&mut env.cx, bytes_max, files_max);
        if self.has_read_all() {
            return ReadStatus::Complete;
        }
        self.scatter(env, bytes_max.max(limits::SMALL_READ_BYTES));
        if self.inbound.is_some() {
            // Disables the origin's timeout. Not sent while waiting for memory, which the origin itself may be holding up.
            env.send_response(self.id, ShardResponse::Reading);
        }
        let deadline = self.awaited().next().map(|_| env.cx.now.monotonic.saturating_add(limits::SUBREQUEST_TIMEOUT));
        ReadStatus::Started { reads, deadline }
    }

    fn held_bytes(&self) -> usize {
        match self.stage {
            Stage::Reading { held_bytes, .. } => held_bytes + self.gathered_bytes,
            Stage::Waiting | Stage::Due { .. } => self.gathered_bytes,
        }
    }
}

impl TryComplete<NewRecords> for DelayedFetch {
    fn try_complete(&mut self, env: &mut Env<'_>, NewRecords(index): NewRecords) -> Status {
        let counted = count(env.cx.logs, &self.found[index], &self.partitions[index], self.min_bytes);
        self.available = self.available - self.found[index].counted + counted;
        self.found[index].counted = counted;
        if self.available >= self.min_bytes {
            return self.set_due();
        }
        self.report_available(env);
        Status::Pending
    }
}

impl TryComplete<Interrupted> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Interrupted) -> Status {
        self.set_due()
    }
}

impl TryComplete<ReadDone> for DelayedFetch {
    fn try_complete(&mut self, _: &mut Env<'_>, ReadDone { index, bytes, result }: ReadDone) -> Status {
        let Stage::Reading { outstanding, held_bytes } = &mut self.stage else {
            panic!("fetch has not started reading")
        };
        *outstanding -= 1;
        *held_bytes += bytes;
        match result {
            Ok(fetched) => self.found[index].records = fetched,
            Err(error) => self.found[index].fail(error),
        }
        Status::complete_if(self.has_read_all())
    }
}

#[cfg(test)]
mod tests;
