//! Produce handler: validates and appends record batches, and responds once they reach the topic's durability level:
//! on the leader or, with `acks=all`, on every in-sync replica.
//!
//! Partitions succeed or fail independently. Under backpressure a request is suspended and later resumed at the same
//! partition, so it may be larger than the journal. Batches are validated in the request frame, without per-record
//! allocation.

mod authorization;
mod import;
mod refusal;
mod verification;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;

use corelog_base::config::{BrokerConfig, TopicConfig};
use corelog_base::limits;
use corelog_base::types::{Offset, ShardId};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataImage, PartitionAssignment, TopicImage};
use corelog_partition::replica::{Commit, CommitPoint};
use corelog_partition::transactions::Verdict;
use corelog_storage::{AckPoint, AppendError, PartitionId};
use corelog_wire::api::produce::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, ProduceRequest,
    ProduceResponse, TopicProduceData, TopicProduceResponse,
};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::limits::DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
use corelog_wire::record_batch::import::ACKS_IMPORT;
use corelog_wire::record_batch::{
    self, BatchRejection, Depth, ProduceRules, RecordBatch, RecordError, Reencoding, Validated,
};
use smallvec::SmallVec;

use crate::context::Context;
use crate::handlers::delayed::{
    Acknowledged, DelayedOperation, Expired, Gathered, Interrupted, NewRecords, Status, TryComplete, Wait,
};
use crate::handlers::subrequest::{Location, leader_hint, locate_partition};
use crate::handlers::topics::metadata;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse, deadline};
use crate::quota::Kind;

/// The first version that names topics by id (KIP-516).
const FIRST_WITH_TOPIC_IDS: i16 = 13;
/// The first version that returns leader endpoints (KIP-951).
const FIRST_WITH_ENDPOINTS: i16 = 10;
/// Offset and timestamp of a failed append.
const NONE: i64 = -1;

/// A produce request waiting for durability or for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedProduce {
    to: ReplyTo,
    is_subrequest: bool,
    acks: i16,
    topics: SmallVec<[TopicResult; 1]>,
    /// The partitions of all topics.
    partitions: SmallVec<[PartitionResult; 1]>,
    /// Shards with an outstanding sub-request.
    pending_shards: Vec<ShardId>,
    /// Whether all local appends have reached their durability level.
    is_acknowledged: bool,
    /// The partitions before this index do not wait for replication.
    first_uncommitted: usize,
    /// The transaction coordinator's decisions, sorted by log, once it was asked.
    verdicts: Option<Box<[Verdict]>>,
    /// Remaining budget of per-record errors in the response.
    record_errors_left: usize,
}

#[derive(Debug)]
struct TopicResult {
    name: TopicName,
    partitions: Range<usize>,
}

#[derive(Debug)]
enum TopicName {
    Known(Arc<TopicImage>),
    Unknown { name: String, id: TopicId },
}

/// The append result for one partition.
#[derive(Debug)]
pub(crate) struct PartitionResult {
    index: i32,
    /// The owning shard, if the partition is remote.
    remote_shard: Option<ShardId>,
    is_local: bool,
    /// Whether the only reason for the error is that an earlier batch was refused.
    follows_refusal: bool,
    error: ErrorCode,
    base_offset: Offset,
    log_append_time_ms: i64,
    log_start_offset: Offset,
    ack: AckPoint,
    /// Set in a cluster until the outcome of the append is known.
    commit: Option<CommitPoint>,
    /// Leader ID and epoch, if another broker leads the partition.
    leader: Option<(i32, i32)>,
    error_detail: Option<Box<PartitionError>>,
}

/// Error message and per-record errors of a rejected batch (KIP-467).
#[derive(Debug)]
struct PartitionError {
    message: String,
    record_errors: Vec<RecordError>,
}

/// A produce request suspended until there is log capacity or CPU budget for its next partition.
#[derive(Debug)]
pub(crate) struct SuspendedProduce {
    pending: DelayedProduce,
    /// Log capacity required to resume.
    pub(crate) next_bytes: usize,
    /// Recompression in progress for the next partition.
    work: Option<Box<Recompression>>,
}

/// A batch being recompressed with the topic's `compression.type`.
#[derive(Debug)]
struct Recompression {
    validated: Validated,
    batch: Reencoded,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "always boxed")]
enum Reencoded {
    InProgress(Reencoding),
    /// Waiting for log capacity. The result may be larger than the original batch.
    Finished(Vec<u8>),
}

impl Recompression {
    /// Returns the log capacity required, given the original batch size `len`.
    fn bytes(&self, len: usize) -> usize {
        match &self.batch {
            Reencoded::InProgress(_) => len,
            Reencoded::Finished(bytes) => bytes.len(),
        }
    }
}

/// The outcome of one append attempt.
enum Step {
    Done(PartitionResult),
    /// Out of log capacity, or of CPU budget for this iteration.
    Suspended(Box<Recompression>),
    /// An import needs log capacity for this many bytes.
    Blocked(usize),
}

/// Request fields common to all partitions.
struct ProduceParams<'a> {
    version: i16,
    request_cx: &'a RequestContext<'a>,
    /// Set if the request has a transactional id.
    verdicts: Option<&'a [Verdict]>,
    acks: i16,
    is_import: bool,
}

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ProduceRequest<'_> = request_cx.decode()?;
    let count = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum::<usize>();
    request_cx.check_entries(request.topic_data.len() + count)?;
    let pending = DelayedProduce {
        to: request_cx.to,
        is_subrequest: request_cx.is_subrequest,
        acks: if is_import(&request) { -1 } else { request.acks },
        topics: SmallVec::with_capacity(request.topic_data.len()),
        partitions: SmallVec::with_capacity(count),
        pending_shards: Vec::new(),
        is_acknowledged: false,
        first_uncommitted: 0,
        verdicts: None,
        record_errors_left: limits::RECORD_ERRORS_MAX,
    };
    Ok(pending.append(cx, request_cx, &request, None))
}

#[inline]
fn is_import(request: &ProduceRequest<'_>) -> bool {
    request.acks == ACKS_IMPORT && request.transactional_id.is_none()
}

impl SuspendedProduce {
    pub(crate) fn set_verdicts(&mut self, mut verdicts: Vec<Verdict>) {
        verdicts.sort_by_key(|verdict| verdict.log);
        self.pending.verdicts = Some(verdicts.into());
    }

    /// Continues appending. `request_cx` must be the original request.
    pub(crate) fn resume(
        self,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        Ok(self.pending.append(cx, request_cx, &request_cx.decode()?, self.work))
    }
}

/// Validates and appends one partition's batch, resuming `work` if it was suspended.
fn append(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&[u8]>,
    work: Option<Box<Recompression>>,
) -> Step {
    let (id, result, records) = match check_append(cx, params, topic, index, records) {
        Ok(admitted) => admitted,
        Err(result) => return Step::Done(*result),
    };
    if params.is_import {
        return import::append(cx, id, result, records);
    }
    let log_start_offset = cx.logs.log_start_offset(id);
    let with_error = |result: PartitionResult| Step::Done(PartitionResult { log_start_offset, ..result });
    let config = &cx.logs.partition(id).config;
    let mut work = match work {
        Some(work) => work,
        None => {
            let rules = rules(params.version, config, cx.now.wall_ms);
            let (batch, validated) = match record_batch::validate(records, &rules) {
                Ok(validated) => validated,
                Err(rejection) => {
                    // Charge a fixed cost too: a codec may decompress a whole block before yielding output.
                    let scan_cost = rejection.scanned_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
                    cx.logs.charge_recompression(limits::REJECTED_BATCH_BYTES + records.len() + scan_cost);
                    cx.logs.record_invalid(&rejection.counts);
                    return with_error(result.with_rejection(rejection));
                }
            };
            // Batches above the decompression limit are stored as received.
            let may_decompress = validated.uncompressed_bytes <= DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
            let codec = config.target_compression(validated.compression).filter(|_| may_decompress);
            let uncompressed_bytes_max = config.reencoded_bytes_max();
            if validated.compression != Compression::None {
                // Compressed input costs CPU time regardless of its decompressed size.
                let decompressed = validated.uncompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
                cx.logs.charge_recompression(decompressed.max(records.len() / limits::COMPRESSED_BYTES_PER_REENCODED));
            }
            match codec {
                None => return Step::Done(append_batch(cx, params, id, result, &batch, &validated)),
                Some((to, level)) => match Reencoding::new(&batch, to, level, uncompressed_bytes_max) {
                    Ok(reencoding) => Box::new(Recompression { validated, batch: Reencoded::InProgress(reencoding) }),
                    Err(error) => {
                        return with_error(result.with_error_message(ErrorCode::MESSAGE_TOO_LARGE, error.to_string()));
                    }
                },
            }
        }
    };
    let (source, _) = RecordBatch::split_from(records).expect("batch was validated");
    while let Reencoded::InProgress(reencoding) = &mut work.batch {
        let budget = cx.logs.recompression_budget();
        if budget == 0 {
            return Step::Suspended(work);
        }
        match reencoding.step(&source, budget) {
            0 => break,
            bytes => cx.logs.charge_recompression(bytes),
        }
    }
    let Recompression { validated, batch } = *work;
    let bytes = match batch {
        Reencoded::InProgress(reencoding) => reencoding.finish(&source),
        Reencoded::Finished(bytes) => bytes,
    };
    let config = &cx.logs.partition(id).config;
    if let Err((error, message)) = check_size(config, bytes.len()) {
        return with_error(result.with_error_message(error, message));
    }
    if !cx.logs.has_capacity(bytes.len()) {
        return Step::Suspended(Box::new(Recompression { validated, batch: Reencoded::Finished(bytes) }));
    }
    let (batch, _) = RecordBatch::split_from(&bytes).expect("encoder produces a valid batch");
    Step::Done(append_batch(cx, params, id, result, &batch, &validated.reencoded(&batch)))
}

/// Resolves the partition and runs the checks that need no parsing. `Err` holds a failed result, or a placeholder for a
/// remote partition.
fn check_append<'r>(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&'r [u8]>,
) -> Result<(PartitionId, PartitionResult, &'r [u8]), Box<PartitionResult>> {
    let mut result = PartitionResult::new(index);
    let Some(topic) = topic else {
        return Err(Box::new(result.with_error(unknown_topic(params.version))));
    };
    let Some(assignment) = topic.partition(PartitionIndex(index)) else {
        return Err(Box::new(result.with_error(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)));
    };
    let id = match locate_partition(cx, topic, assignment) {
        Location::Local(id) => {
            result.is_local = true;
            id
        }
        Location::Remote(shard) => return Err(Box::new(PartitionResult { remote_shard: Some(shard), ..result })),
        Location::NotLeader => return Err(Box::new(not_leader(cx, topic, assignment))),
    };
    if !matches!(params.acks, -1..=1) {
        let message = format!(
            "Produce request specified an invalid value for required acks: {} (expected 0, 1 or -1)",
            params.acks
        );
        return Err(Box::new(result.with_error_message(ErrorCode::INVALID_REQUIRED_ACKS, message)));
    }
    if metadata::is_internal(topic.name()) && !authorization::may_write_internal_topics(cx, params.request_cx) {
        let message = format!("Cannot append to internal topic {}", topic.name());
        return Err(Box::new(result.with_error_message(ErrorCode::INVALID_TOPIC_EXCEPTION, message)));
    }
    let Some(records) = records else {
        return Err(Box::new(result.with_error_message(
            ErrorCode::INVALID_RECORD,
            "Produce requests must have at least one record batch per partition",
        )));
    };
    if cx.replicas.may_be_deposed(cx.now.monotonic, id) {
        let message = "This broker reaches neither the controller nor all in-sync replicas";
        return Err(Box::new(result.with_error_message(ErrorCode::NOT_LEADER_OR_FOLLOWER, message)));
    }
    if params.acks == -1 && !cx.replicas.has_min_isr(id) {
        let (isr, needed) = (assignment.isr.len(), cx.metadata.image().min_isr(topic, assignment));
        let message = format!(
            "There are fewer in-sync replicas than required: an ISR of {isr} is insufficient to \
             satisfy the min.isr requirement of {needed} (min.insync.replicas)"
        );
        return Err(Box::new(result.with_error_message(ErrorCode::NOT_ENOUGH_REPLICAS, message)));
    }
    if cx.replicas.lacks_follower_space(id) {
        let message = "The disks of the in-sync followers are nearly full";
        return Err(Box::new(result.with_error_message(ErrorCode::KAFKA_STORAGE_ERROR, message)));
    }
    let config = &cx.logs.partition(id).config;
    if config.is_migrating != params.is_import {
        return Err(Box::new(import::wrong_mode(result, topic.name(), params.is_import)));
    }
    if params.is_import {
        return Ok((id, result, records));
    }
    match check_size(config, records.len()) {
        Ok(()) => Ok((id, result, records)),
        Err((error, message)) => Err(Box::new(result.with_error_message(error, message))),
    }
}

/// Rejects a batch for a partition that this broker does not lead. If it may lead next, the owning shard must reject it.
#[cold]
fn not_leader(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> PartitionResult {
    let (index, owner) = (assignment.index.0, cx.topology.owner(topic.id(), assignment.index.0));
    let (result, is_local) = (PartitionResult::new(index), owner == cx.topology.shard_id);
    if !is_local && assignment.replicas.contains(&BrokerId(cx.config.node_id)) {
        return PartitionResult { remote_shard: Some(owner), ..result };
    }
    let leader = Some(leader_hint(assignment));
    PartitionResult { is_local, leader, ..result.with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER) }
}

/// Checks a batch size against `max.message.bytes`, the broker's limit and `segment.bytes`.
fn check_size(config: &TopicConfig, size: usize) -> Result<(), (ErrorCode, String)> {
    let max = config.message_bytes_max();
    if size > max {
        let reason = match size > config.max_message_bytes {
            true => format!("max.message.bytes is {}", config.max_message_bytes),
            false => config.bounds.requirement(size as u64),
        };
        let message = format!("The record batch ({size} bytes) is larger than the max message size: {reason}");
        return Err((ErrorCode::MESSAGE_TOO_LARGE, message));
    }
    let max = config.segment_bytes;
    if size as u64 > max {
        let message = format!(
            "The message batch ({size} bytes) is larger than the configured segment size: segment.bytes is {max}"
        );
        return Err((ErrorCode::RECORD_LIST_TOO_LARGE, message));
    }
    Ok(())
}

fn append_batch(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    id: PartitionId,
    result: PartitionResult,
    batch: &RecordBatch<'_>,
    validated: &Validated,
) -> PartitionResult {
    if validated.is_transactional {
        let missing_id =
            (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "A transactional batch needs a transactional id");
        let checked =
            params.verdicts.ok_or(missing_id).and_then(|it| verification::check(cx, params.version, it, id, validated));
        if let Err((code, message)) = checked {
            if code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                && let Err(error) = cx.logs.check_refusals(cx.now, id, batch)
            {
                return result.with_append_error(error);
            }
            return result.with_error_message(code, message);
        }
    }
    match cx.logs.append(cx.now, id, batch, validated) {
        Ok(appended) => PartitionResult {
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: appended.log_start_offset,
            ack: appended.ack,
            commit: cx.replicas.is_clustered().then(|| CommitPoint::log_end(cx.logs, id)),
            ..result
        },
        Err(error) => {
            let log_start_offset = cx.logs.log_start_offset(id);
            PartitionResult { log_start_offset, ..result.with_append_error(error) }
        }
    }
}

#[inline]
fn find_topic<'i>(image: &'i MetadataImage, version: i16, topic: &TopicProduceData<'_>) -> Option<&'i Arc<TopicImage>> {
    match version >= FIRST_WITH_TOPIC_IDS {
        true => image.topic_by_id(topic.topic_id),
        false => image.topic_by_name(topic.name),
    }
}

fn unknown_topic(version: i16) -> ErrorCode {
    match version >= FIRST_WITH_TOPIC_IDS {
        true => ErrorCode::UNKNOWN_TOPIC_ID,
        false => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    }
}

fn rules(produce_version: i16, config: &TopicConfig, now_ms: i64) -> ProduceRules {
    let defaults = ProduceRules::default();
    ProduceRules {
        produce_version,
        depth: Depth::AllRecords,
        keys_required: config.cleanup_policy.compact,
        timestamp_type: config.timestamp_type(),
        now_ms,
        timestamp_before_max_ms: config.timestamp_before_max_ms,
        timestamp_after_max_ms: config.timestamp_after_max_ms,
        decompressed_record_bytes_max: config.max_decompressed_record_bytes,
        // Both recompression and the log cleaner decompress whole batches in memory.
        decompressed_bytes_max: match config.compression.is_some() || config.cleanup_policy.compact {
            true => config.reencoded_bytes_max().min(defaults.decompressed_bytes_max),
            false => defaults.decompressed_bytes_max,
        },
        ..defaults
    }
}

impl DelayedProduce {
    /// Appends the remaining partitions.
    fn append(
        mut self,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
        request: &ProduceRequest<'_>,
        mut work: Option<Box<Recompression>>,
    ) -> HandlerResult {
        let is_import = is_import(request);
        let access = match is_import {
            true => authorization::authorize_import(cx, request_cx),
            false => authorization::authorize_transaction(cx, request_cx, request),
        };
        if let Some(transactional_id) = request.transactional_id.filter(|_| self.verdicts.is_none() && access.is_ok()) {
            let connection = request_cx.request.id.connection;
            if cx.transaction_writes.is_verifying(connection)
                || verification::begin(cx, request_cx, request, transactional_id)
            {
                return HandlerResult::Verifying(SuspendedProduce { pending: self, next_bytes: 0, work });
            }
            self.verdicts = Some(Box::default());
        }
        let params = ProduceParams {
            version: request_cx.to.version,
            request_cx,
            verdicts: self.verdicts.as_deref(),
            acks: self.acks,
            is_import,
        };
        let mut first = 0;
        for (position, topic) in request.topic_data.iter().enumerate() {
            let end = first + topic.partition_data.len();
            if position < self.topics.len() && end <= self.partitions.len() {
                first = end;
                continue;
            }
            let known = find_topic(cx.metadata.image(), params.version, &topic).cloned();
            if position == self.topics.len() {
                let name = known.clone().map_or_else(|| TopicName::unknown(&topic), TopicName::Known);
                self.topics.push(TopicResult { name, partitions: first..end });
            }
            let access = access.and_then(|()| authorization::authorize_topic(cx, request_cx, known.as_deref(), &topic));
            for partition in topic.partition_data.iter().skip(self.partitions.len() - first) {
                if let Err(error) = access {
                    work = None;
                    self.partitions.push(authorization::denied(cx, known.as_deref(), partition.index, error));
                    continue;
                }
                let len = partition.records.map_or(0, <[u8]>::len);
                // An oversized batch will be rejected, so it must not wait for capacity or grow the journal.
                let log = || cx.logs.find(known.as_ref()?.id(), partition.index);
                let is_too_long = len > cx.config.topic_defaults.message_bytes_max()
                    && log().is_none_or(|log| len > cx.logs.partition(log).config.message_bytes_max());
                let next_bytes = match &work {
                    Some(work) => work.bytes(len),
                    None if is_too_long || is_import => 0,
                    None => len,
                };
                let is_local = known.as_ref().is_some_and(|topic| cx.topology.owns(topic.id(), partition.index));
                if is_local && !cx.logs.can_accept(next_bytes) {
                    return HandlerResult::Backpressured(SuspendedProduce { pending: self, next_bytes, work });
                }
                match append(cx, &params, known.as_deref(), partition.index, partition.records, work.take()) {
                    Step::Done(mut result) => {
                        result.limit_record_errors(&mut self.record_errors_left);
                        if !result.error.is_none() && !is_import {
                            let is_owner_unknown =
                                refusal::record(cx, known.as_deref(), &topic, partition.records, &result);
                            if is_owner_unknown && !self.is_subrequest && self.pending_shards.is_empty() {
                                self.pending_shards = refusal::other_shards(cx);
                            }
                        }
                        if let Some(topic) = known.as_deref().filter(|_| result.is_local && !result.error.is_none()) {
                            let oversized = if result.error == ErrorCode::MESSAGE_TOO_LARGE { len } else { 0 };
                            cx.logs.record_rejected_produce(topic.id(), partition.index, oversized);
                        }
                        if len > limits::OVERSIZED_BYTES {
                            cx.logs.hold_until_flushed(&request_cx.request.frame);
                        }
                        self.partitions.push(result);
                    }
                    Step::Blocked(next_bytes) => {
                        return HandlerResult::Backpressured(SuspendedProduce {
                            pending: self,
                            next_bytes,
                            work: None,
                        });
                    }
                    Step::Suspended(work) => {
                        let next_bytes = work.bytes(len);
                        return HandlerResult::Backpressured(SuspendedProduce {
                            pending: self,
                            next_bytes,
                            work: Some(work),
                        });
                    }
                }
            }
            first = end;
        }
        self.after_append(cx, request)
    }

    /// Responds, or delays the request until local appends are durable and all sub-responses have arrived.
    fn after_append(mut self, cx: &mut Context<'_>, request: &ProduceRequest<'_>) -> HandlerResult {
        self.plan_subrequests();
        let is_replicated = self.acks == -1 && cx.replicas.is_clustered();
        let ack = self.partitions.iter().fold(AckPoint::NOW, |ack, partition| ack.and(partition.ack));
        // The high watermark implies local durability.
        self.is_acknowledged = self.acks == 0 || is_replicated || cx.logs.reached(ack);
        let mut watched = Vec::new();
        if is_replicated {
            self.partitions.iter_mut().for_each(|partition| partition.poll_commit(cx));
            let uncommitted = self.partitions.iter().enumerate();
            watched.extend(uncommitted.filter_map(|(entry, partition)| Some((partition.commit?.partition, entry))));
        }
        self.first_uncommitted = watched.first().map_or(self.partitions.len(), |(_, entry)| *entry);
        if self.is_complete() {
            return self.respond(cx);
        }
        let wait_ms = i64::from(request.timeout_ms).max(limits::PRODUCE_WAIT_MS_MIN as i64);
        let weight = core::mem::size_of::<PartitionResult>() * self.partitions.len();
        // As in Kafka, the timeout applies only to acks=all.
        let has_deadline = self.acks == -1 && (is_replicated || !self.is_subrequest);
        let wait = Wait::new(weight)
            .deadline(has_deadline.then(|| deadline(cx.now.monotonic, wait_ms)))
            .partitions(watched)
            .ack((!self.is_acknowledged).then_some(ack))
            .shards(self.pending_shards.clone());
        wait.delay(self)
    }

    /// Collects the shards that own remote partitions. Sub-requests do not fan out further.
    fn plan_subrequests(&mut self) {
        if !self.is_subrequest {
            self.pending_shards.extend(self.partitions.iter().filter_map(|partition| partition.remote_shard));
            self.pending_shards.sort_unstable();
            self.pending_shards.dedup();
        }
    }

    /// Returns the shard that owns all partitions, unless it is this one.
    pub(crate) fn remote_owner(&self) -> Option<ShardId> {
        let owner = self.pending_shards.first().copied()?;
        self.partitions.iter().all(|partition| partition.remote_shard == Some(owner)).then_some(owner)
    }

    fn is_complete(&self) -> bool {
        self.is_acknowledged && self.first_uncommitted == self.partitions.len() && self.pending_shards.is_empty()
    }

    /// Advances past the partitions whose outcome is known.
    fn poll_commits(&mut self, cx: &Context<'_>) -> Status {
        while let Some(partition) = self.partitions.get_mut(self.first_uncommitted) {
            partition.poll_commit(cx);
            if partition.commit.is_some() {
                break;
            }
            self.first_uncommitted += 1;
        }
        Status::complete_if(self.is_complete())
    }

    /// Responds to the client, or to the origin shard of a sub-request.
    pub(crate) fn respond(mut self, cx: &mut Context<'_>) -> HandlerResult {
        if self.acks == 1 {
            // Do not report success for records that a new leader may already have replaced.
            self.partitions.iter_mut().for_each(|partition| partition.poll_commit(cx));
        }
        if self.is_subrequest {
            let local = self.partitions.into_iter().enumerate().filter(|(_, partition)| partition.is_local);
            return HandlerResult::SubResponse(SubResponse::Produce(local.collect()));
        }
        if self.acks == 0 {
            // As in Kafka, acks=0 errors are signalled by closing the connection.
            return match self.partitions.iter().find(|partition| !partition.error.is_none()) {
                Some(first) => HandlerResult::Close(RequestError::ProduceWithoutAcks(first.error)),
                None => HandlerResult::NoResponse,
            };
        }
        self.respond_to_client(cx)
    }

    fn respond_to_client(self, cx: &mut Context<'_>) -> HandlerResult {
        let (client, now) = (self.to.client, cx.now.monotonic);
        let throttle_ms =
            cx.quotas.throttle_ms(client, Kind::Produce, now).max(cx.quotas.throttle_ms(client, Kind::Request, now));
        let record_errors: SmallVec<[Vec<BatchIndexAndErrorMessage<'_>>; 1]> =
            self.partitions.iter().map(PartitionResult::record_errors).collect();
        let version = self.to.version;
        let rows = self.partitions.iter().zip(&record_errors);
        let partitions: SmallVec<[_; 1]> =
            rows.map(|(partition, errors)| partition.response(version, errors)).collect();
        let responses: SmallVec<[_; 1]> = self
            .topics
            .iter()
            .map(|topic| {
                let (name, topic_id) = topic.name.get();
                let partition_responses = partitions[topic.partitions.clone()].into();
                TopicProduceResponse { name, topic_id, partition_responses }
            })
            .collect();
        let endpoints = self.endpoints(cx.metadata.image(), cx.config);
        let response = ProduceResponse {
            responses: responses[..].into(),
            node_endpoints: (&endpoints).into(),
            throttle_time_ms: i32::try_from(throttle_ms).unwrap_or(i32::MAX),
        };
        self.to.respond_in(cx.response_memory, &response, throttle_ms)
    }

    /// Returns the endpoints of the leaders referenced in the response (KIP-951).
    fn endpoints<'c>(&self, image: &'c MetadataImage, config: &'c BrokerConfig) -> Vec<NodeEndpoint<'c>> {
        let is_referenced =
            |id| self.partitions.iter().any(|partition| partition.leader.is_some_and(|(leader, _)| leader == id));
        if self.to.version < FIRST_WITH_ENDPOINTS || self.partitions.iter().all(|partition| partition.leader.is_none())
        {
            return Vec::new();
        }
        image
            .endpoints(self.to.listener_name(config))
            .filter(|(id, _)| is_referenced(id.0))
            .map(|(id, at)| NodeEndpoint {
                node_id: id.0,
                host: &at.host,
                port: at.port.into(),
                rack: image.brokers()[&id].rack.as_deref(),
            })
            .collect()
    }
}

impl DelayedOperation for DelayedProduce {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        self.respond(cx)
    }
}

impl TryComplete<Acknowledged> for DelayedProduce {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Acknowledged) -> Status {
        self.is_acknowledged = true;
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<NewRecords> for DelayedProduce {
    fn try_complete(&mut self, env: &mut Env<'_>, NewRecords(entry): NewRecords) -> Status {
        self.partitions[entry].poll_commit(&env.cx);
        self.poll_commits(&env.cx)
    }
}

impl TryComplete<Interrupted> for DelayedProduce {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Interrupted) -> Status {
        self.poll_commits(&env.cx)
    }
}

impl TryComplete<Gathered<Self>> for DelayedProduce {
    fn try_complete(&mut self, _: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        self.pending_shards.retain(|shard| *shard != from);
        for partition in self.partitions.iter_mut().filter(|partition| partition.remote_shard == Some(from)) {
            // A partition missing from the sub-response was deleted concurrently.
            partition.error = unknown_topic(self.to.version);
        }
        for (entry, result) in results {
            // The owning shard has already waited for durability.
            self.partitions[entry] =
                PartitionResult { ack: AckPoint::NOW, commit: None, remote_shard: Some(from), ..result };
        }
        Status::complete_if(self.is_complete())
    }
}

impl TryComplete<Expired> for DelayedProduce {
    /// Fails unacknowledged partitions with `REQUEST_TIMED_OUT`. Their batches stay in the log.
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        for partition in &mut self.partitions {
            partition.poll_commit(&env.cx);
            let is_done = match partition.remote_shard {
                Some(shard) => !self.pending_shards.contains(&shard),
                None => partition.commit.is_none() && env.cx.logs.reached(partition.ack),
            };
            if partition.error.is_none() && !is_done {
                (partition.error, partition.commit) = (ErrorCode::REQUEST_TIMED_OUT, None);
            }
        }
        Status::Complete
    }
}

impl TopicName {
    fn unknown(topic: &TopicProduceData<'_>) -> Self {
        Self::Unknown { name: topic.name.to_string(), id: topic.topic_id }
    }

    fn get(&self) -> (&str, TopicId) {
        match self {
            Self::Known(topic) => (topic.name(), topic.id()),
            Self::Unknown { name, id } => (name, *id),
        }
    }
}

impl PartitionResult {
    fn new(index: i32) -> Self {
        Self {
            index,
            remote_shard: None,
            is_local: false,
            follows_refusal: false,
            error: ErrorCode::NONE,
            base_offset: Offset::NONE,
            log_append_time_ms: NONE,
            log_start_offset: Offset::NONE,
            ack: AckPoint::NOW,
            commit: None,
            leader: None,
            error_detail: None,
        }
    }

    /// Clears `commit` once the append is committed, or fails the partition if leadership was lost.
    #[inline]
    fn poll_commit(&mut self, cx: &Context<'_>) {
        let Some(point) = self.commit else { return };
        match cx.replicas.commit_status(cx.logs, point) {
            Commit::Pending => {}
            Commit::Committed => self.commit = None,
            Commit::Lost => {
                let log = cx.logs.exists(point.partition).then(|| cx.logs.partition(point.partition));
                let state = log.and_then(|log| cx.metadata.image().partition(log.topic_id, PartitionIndex(log.index)));
                let failed = Self::new(self.index).with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER);
                *self = Self { is_local: true, leader: state.map(leader_hint), ..failed };
            }
        }
    }

    fn with_error(self, error: ErrorCode) -> Self {
        Self { error, ..self }
    }

    #[cold]
    fn with_error_message(self, error: ErrorCode, message: impl Into<String>) -> Self {
        let error_detail = PartitionError { message: message.into(), record_errors: Vec::new() };
        Self { error, error_detail: Some(Box::new(error_detail)), ..self }
    }

    #[cold]
    fn with_append_error(self, error: AppendError) -> Self {
        let follows_refusal = matches!(error, AppendError::FollowsRefusal { .. });
        Self { follows_refusal, ..self.with_error_message(error.code(), error.to_string()) }
    }

    #[cold]
    fn with_rejection(self, rejection: BatchRejection) -> Self {
        let BatchRejection { code, message, record_errors, .. } = rejection;
        Self { error: code, error_detail: Some(Box::new(PartitionError { message, record_errors })), ..self }
    }

    /// Charges the per-record errors to the budget, or drops them if they exceed it.
    fn limit_record_errors(&mut self, remaining: &mut usize) {
        let Some(error_detail) = &mut self.error_detail else { return };
        match remaining.checked_sub(error_detail.record_errors.len()) {
            Some(rest) => *remaining = rest,
            None => error_detail.record_errors = Vec::new(),
        }
    }

    fn record_errors(&self) -> Vec<BatchIndexAndErrorMessage<'_>> {
        let errors = self.error_detail.as_ref().map_or(&[][..], |error_detail| &error_detail.record_errors);
        errors
            .iter()
            .map(|error| BatchIndexAndErrorMessage {
                batch_index: error.index,
                batch_index_error_message: Some(&error.message),
            })
            .collect()
    }

    fn response<'r>(
        &'r self,
        version: i16,
        record_errors: &'r [BatchIndexAndErrorMessage<'r>],
    ) -> PartitionProduceResponse<'r> {
        let leader = self.leader.map(|(leader_id, leader_epoch)| LeaderIdAndEpoch { leader_id, leader_epoch });
        PartitionProduceResponse {
            index: self.index,
            error_code: match (self.error, self.base_offset) {
                (ErrorCode::NONE, Offset::NONE) => ErrorCode::DUPLICATE_SEQUENCE_NUMBER,
                (error, _) => error,
            },
            base_offset: self.base_offset.0,
            log_append_time_ms: self.log_append_time_ms,
            log_start_offset: self.log_start_offset.0,
            record_errors: record_errors.into(),
            error_message: self.error_detail.as_ref().map(|error_detail| error_detail.message.as_str()),
            current_leader: leader.filter(|_| version >= FIRST_WITH_ENDPOINTS).unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests;
