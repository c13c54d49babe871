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
use corelog_partition::transaction_writes::Verdict;
use corelog_partition::{
    AckPoint, AdmissionError, Admitted, AppendError, Commit, CommitPoint, Completion, LeaderHandle, PartitionId,
    WriteKind,
};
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
/// The value of `acks` that waits for all in-sync replicas.
const ACKS_ALL: i16 = -1;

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

/// One topic of the request.
#[derive(Debug)]
struct TopicResult {
    name: TopicName,
    /// Indexes into [`DelayedProduce::partitions`].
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
    /// Whether this shard decided the result, so that a sub-response includes it.
    is_local: bool,
    /// Whether the only reason for the error is that an earlier batch was refused.
    follows_refusal: bool,
    error: ErrorCode,
    base_offset: Offset,
    log_append_time_ms: i64,
    log_start_offset: Offset,
    /// The journal position at which the append is durable on this broker.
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
enum AppendStep {
    /// The batch was appended or rejected, or belongs to another shard.
    Done(PartitionResult),
    /// Out of log capacity, or of CPU budget for this iteration.
    Suspended(Box<Recompression>),
    /// An import needs log capacity for this many bytes.
    Blocked(usize),
}

/// A local partition that has admitted a batch.
#[derive(Clone, Copy)]
struct Target {
    id: PartitionId,
    admitted: Admitted,
}

impl Target {
    #[inline]
    fn leader<'c>(self, cx: &'c mut Context<'_>) -> LeaderHandle<'c> {
        cx.partitions.leader(self.id).expect("roles do not change while a handler runs")
    }
}

/// A batch that has passed the checks that need no parsing.
struct AdmittedBatch<'r> {
    target: Target,
    result: PartitionResult,
    records: &'r [u8],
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
        acks: if is_import(&request) { ACKS_ALL } else { request.acks },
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
    /// Stores the transaction coordinator's decisions, after which the request may resume.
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
) -> AppendStep {
    let AdmittedBatch { target, result, records } = match check_append(cx, params, topic, index, records) {
        Ok(admitted) => admitted,
        Err(result) => return AppendStep::Done(*result),
    };
    if params.is_import {
        return import::append(cx, target, result, records);
    }
    if let Some(work) = work {
        return recompress(cx, params, target, result, records, work);
    }

    let config = cx.partitions.replica(target.id).config();
    let (batch, validated) = match record_batch::validate(records, &rules(params.version, config, cx.now.wall_ms)) {
        Ok(validated) => validated,
        Err(rejection) => {
            // Charge a fixed cost too: a codec may decompress a whole block before yielding output.
            let scan_cost = rejection.scanned_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
            cx.partitions.charge_recompression(limits::REJECTED_BATCH_BYTES + records.len() + scan_cost);
            cx.partitions.record_invalid(&rejection.counts);
            return AppendStep::Done(result.with_rejection(rejection).with_log_start(cx, target.id));
        }
    };

    // Batches above the decompression limit are stored as received.
    let may_decompress = validated.uncompressed_bytes <= DECOMPRESSED_BATCH_BYTES_MAX_DEFAULT;
    let codec = if may_decompress { config.target_compression(validated.compression) } else { None };
    let uncompressed_bytes_max = config.reencoded_bytes_max();
    if validated.compression != Compression::None {
        // Compressed input costs CPU time regardless of its decompressed size.
        let decompressed = validated.uncompressed_bytes / limits::DECOMPRESSED_BYTES_PER_REENCODED;
        cx.partitions.charge_recompression(decompressed.max(records.len() / limits::COMPRESSED_BYTES_PER_REENCODED));
    }

    let Some((to, level)) = codec else {
        return AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated));
    };
    match Reencoding::new(&batch, to, level, uncompressed_bytes_max) {
        Ok(reencoding) => {
            let work = Box::new(Recompression { validated, batch: Reencoded::InProgress(reencoding) });
            recompress(cx, params, target, result, records, work)
        }
        Err(error) => {
            let failed = result.with_error_message(ErrorCode::MESSAGE_TOO_LARGE, error.to_string());
            AppendStep::Done(failed.with_log_start(cx, target.id))
        }
    }
}

/// Continues recompressing the validated batch in `records` within this iteration's budget, and appends the result.
fn recompress(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    result: PartitionResult,
    records: &[u8],
    mut work: Box<Recompression>,
) -> AppendStep {
    let (source, _) = RecordBatch::split_from(records).expect("batch was validated");
    while let Reencoded::InProgress(reencoding) = &mut work.batch {
        let budget = cx.partitions.recompression_budget();
        if budget == 0 {
            return AppendStep::Suspended(work);
        }
        match reencoding.step(&source, budget) {
            0 => break,
            bytes => cx.partitions.charge_recompression(bytes),
        }
    }
    let Recompression { validated, batch } = *work;
    let bytes = match batch {
        Reencoded::InProgress(reencoding) => reencoding.finish(&source),
        Reencoded::Finished(bytes) => bytes,
    };

    // The batch may have grown.
    if let Err((error, message)) = check_size(cx.partitions.replica(target.id).config(), bytes.len()) {
        return AppendStep::Done(result.with_error_message(error, message).with_log_start(cx, target.id));
    }
    if !cx.partitions.has_capacity(bytes.len()) {
        return AppendStep::Suspended(Box::new(Recompression { validated, batch: Reencoded::Finished(bytes) }));
    }

    let (batch, _) = RecordBatch::split_from(&bytes).expect("encoder produces a valid batch");
    AppendStep::Done(append_batch(cx, params, target, result, &batch, &validated.reencoded(&batch)))
}

/// Resolves the partition and runs the checks that need no parsing. `Err` holds a failed result, or a placeholder for a
/// remote partition.
fn check_append<'r>(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    topic: Option<&TopicImage>,
    index: i32,
    records: Option<&'r [u8]>,
) -> Result<AdmittedBatch<'r>, Box<PartitionResult>> {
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

    let mut leader = cx.partitions.leader(id).expect("the partition was located as a local leader");
    let admitted = match leader.admit(cx.now.monotonic, WriteKind::Produce { acks_all: params.acks == ACKS_ALL }) {
        Ok(admitted) => admitted,
        Err(error) => {
            let message = admission_message(error, cx.metadata.image(), topic, assignment);
            return Err(Box::new(result.with_error_message(error.code(), message)));
        }
    };

    let config = leader.replica().config();
    if config.is_migrating != params.is_import {
        return Err(Box::new(import::wrong_mode(result, topic.name(), params.is_import)));
    }
    // An import holds several batches, and has its own limit for each.
    if !params.is_import
        && let Err((error, message)) = check_size(config, records.len())
    {
        return Err(Box::new(result.with_error_message(error, message)));
    }
    Ok(AdmittedBatch { target: Target { id, admitted }, result, records })
}

/// Explains to the client why its batch was not admitted.
#[cold]
fn admission_message(
    error: AdmissionError,
    image: &MetadataImage,
    topic: &TopicImage,
    assignment: &PartitionAssignment,
) -> String {
    match error {
        AdmissionError::MayBeDeposed => "This broker reaches neither the controller nor all in-sync replicas".into(),
        AdmissionError::NotEnoughReplicas => {
            let isr = assignment.isr.len();
            let needed = image.min_isr(topic, assignment);
            format!(
                "There are fewer in-sync replicas than required: an ISR of {isr} is insufficient to \
                 satisfy the min.isr requirement of {needed} (min.insync.replicas)"
            )
        }
        AdmissionError::FollowersLackSpace => "The disks of the in-sync followers are nearly full".into(),
    }
}

/// Rejects a batch for a partition that this broker does not lead. If it may lead next, the owning shard must reject it.
#[cold]
fn not_leader(cx: &Context<'_>, topic: &TopicImage, assignment: &PartitionAssignment) -> PartitionResult {
    let result = PartitionResult::new(assignment.index.0);
    let owner = cx.topology.owner(topic.id(), assignment.index.0);
    let is_local = owner == cx.topology.shard_id;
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
        let reason = if size > config.max_message_bytes {
            format!("max.message.bytes is {}", config.max_message_bytes)
        } else {
            config.bounds.requirement(size as u64)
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

/// Appends a batch in its final encoding, unless it belongs to a transaction that was not verified.
fn append_batch(
    cx: &mut Context<'_>,
    params: &ProduceParams<'_>,
    target: Target,
    result: PartitionResult,
    batch: &RecordBatch<'_>,
    validated: &Validated,
) -> PartitionResult {
    let now = cx.now;
    if validated.is_transactional {
        let Some(verdicts) = params.verdicts else {
            let message = "A transactional batch needs a transactional id";
            return result.with_error_message(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message);
        };
        if let Err((code, message)) = verification::check(cx, params.version, verdicts, target.id, validated) {
            // The sequence may be out of order only because the batch before it was refused.
            if code == ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
                && let Err(error) = target.leader(cx).check_refusals(now, batch)
            {
                return result.with_append_error(error);
            }
            return result.with_error_message(code, message);
        }
    }

    let mut leader = target.leader(cx);
    match leader.append(now, target.admitted, batch, validated) {
        Ok(appended) => PartitionResult {
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: appended.log_start_offset,
            ack: appended.ack,
            commit: leader.replication_point(),
            ..result
        },
        Err(error) => result.with_append_error(error).with_log_start(cx, target.id),
    }
}

#[inline]
fn find_topic<'i>(image: &'i MetadataImage, version: i16, topic: &TopicProduceData<'_>) -> Option<&'i Arc<TopicImage>> {
    if version >= FIRST_WITH_TOPIC_IDS { image.topic_by_id(topic.topic_id) } else { image.topic_by_name(topic.name) }
}

fn unknown_topic(version: i16) -> ErrorCode {
    if version >= FIRST_WITH_TOPIC_IDS { ErrorCode::UNKNOWN_TOPIC_ID } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION }
}

/// Returns whether a batch of `len` bytes exceeds both the broker's default limit and that of its topic.
#[inline]
fn is_oversized(cx: &Context<'_>, topic: Option<&TopicImage>, index: i32, len: usize) -> bool {
    if len <= cx.config.topic_defaults.message_bytes_max() {
        return false;
    }
    let id = topic.and_then(|topic| cx.partitions.find(topic.id(), index));
    id.is_none_or(|id| len > cx.partitions.replica(id).config().message_bytes_max())
}

/// Counts a failed batch of `len` bytes in the metrics of its partition, if this shard decided the result.
#[cold]
fn count_failure(cx: &mut Context<'_>, topic: Option<&TopicImage>, result: &PartitionResult, len: usize) {
    if let Some(topic) = topic
        && result.is_local
    {
        let oversized_bytes = if result.error == ErrorCode::MESSAGE_TOO_LARGE { len } else { 0 };
        cx.partitions.record_rejected_produce(topic.id(), result.index, oversized_bytes);
    }
}

/// Returns the rules for validating a batch of a topic.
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
        decompressed_bytes_max: if config.compression.is_some() || config.cleanup_policy.compact {
            config.reencoded_bytes_max().min(defaults.decompressed_bytes_max)
        } else {
            defaults.decompressed_bytes_max
        },
        ..defaults
    }
}

impl DelayedProduce {
    /// Appends the partitions that have no result yet. `work` belongs to the first of them.
    fn append(
        mut self,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
        request: &ProduceRequest<'_>,
        mut work: Option<Box<Recompression>>,
    ) -> HandlerResult {
        let is_import = is_import(request);
        let access = if is_import {
            authorization::authorize_import(cx, request_cx)
        } else {
            authorization::authorize_transaction(cx, request_cx, request)
        };

        if let Some(transactional_id) = request.transactional_id
            && self.verdicts.is_none()
            && access.is_ok()
        {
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
            // The topic's results are `self.partitions[first..end]`. A resumed request already has some of them.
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
            let known = known.as_deref();
            let access = access.and_then(|()| authorization::authorize_topic(cx, request_cx, known, &topic));

            for partition in topic.partition_data.iter().skip(self.partitions.len() - first) {
                if let Err(error) = access {
                    work = None;
                    self.partitions.push(authorization::denied(cx, known, partition.index, error));
                    continue;
                }

                let len = partition.records.map_or(0, <[u8]>::len);
                let next_bytes = match &work {
                    Some(work) => work.bytes(len),
                    // An oversized batch will be rejected, so it must not wait for capacity or grow the journal. An import
                    // checks the capacity for each of its batches.
                    None if is_import || is_oversized(cx, known, partition.index, len) => 0,
                    None => len,
                };
                let is_local = known.is_some_and(|topic| cx.topology.owns(topic.id(), partition.index));
                if is_local && !cx.partitions.can_accept(next_bytes) {
                    return self.suspend(next_bytes, work);
                }

                let mut result = match append(cx, &params, known, partition.index, partition.records, work.take()) {
                    AppendStep::Done(result) => result,
                    AppendStep::Blocked(next_bytes) => return self.suspend(next_bytes, None),
                    AppendStep::Suspended(work) => return self.suspend(work.bytes(len), Some(work)),
                };
                result.limit_record_errors(&mut self.record_errors_left);
                if !result.error.is_none() {
                    let is_owner_unknown = !is_import && refusal::record(cx, known, &topic, partition.records, &result);
                    if is_owner_unknown && !self.is_subrequest && self.pending_shards.is_empty() {
                        self.pending_shards = refusal::other_shards(cx);
                    }
                    count_failure(cx, known, &result, len);
                }
                if len > limits::OVERSIZED_BYTES {
                    cx.partitions.hold_until_flushed(&request_cx.request.frame);
                }
                self.partitions.push(result);
            }
            first = end;
        }
        self.after_append(cx, request)
    }

    /// Makes the request wait until there is log capacity for `next_bytes`, and CPU budget.
    #[inline]
    fn suspend(self, next_bytes: usize, work: Option<Box<Recompression>>) -> HandlerResult {
        HandlerResult::Backpressured(SuspendedProduce { pending: self, next_bytes, work })
    }

    /// Responds, or delays the request until local appends are durable and all sub-responses have arrived.
    fn after_append(mut self, cx: &mut Context<'_>, request: &ProduceRequest<'_>) -> HandlerResult {
        self.plan_subrequests();

        let is_replicated = cx.partitions.completion(self.acks == ACKS_ALL) == Completion::Committed;
        let ack = self.partitions.iter().fold(AckPoint::NOW, |ack, partition| ack.and(partition.ack));
        self.is_acknowledged = self.acks == 0 || is_replicated || cx.partitions.is_durable(ack);

        let mut watched = Vec::new();
        if is_replicated {
            for (entry, partition) in self.partitions.iter_mut().enumerate() {
                partition.poll_commit(cx);
                if let Some(point) = partition.commit {
                    watched.push((point.partition, entry));
                }
            }
        }
        self.first_uncommitted = watched.first().map_or(self.partitions.len(), |(_, entry)| *entry);
        if self.is_complete() {
            return self.respond(cx);
        }

        let wait_ms = i64::from(request.timeout_ms).max(limits::PRODUCE_WAIT_MS_MIN as i64);
        let weight = core::mem::size_of::<PartitionResult>() * self.partitions.len();
        // As in Kafka, the timeout applies only to acks=all.
        let has_deadline = self.acks == ACKS_ALL && (is_replicated || !self.is_subrequest);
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
            for partition in &mut self.partitions {
                partition.poll_commit(cx);
            }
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
        let client = self.to.client;
        let now = cx.now.monotonic;
        let throttle_ms =
            cx.quotas.throttle_ms(client, Kind::Produce, now).max(cx.quotas.throttle_ms(client, Kind::Request, now));

        // The response borrows its nested lists, so they are built from the inside out.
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
                None => partition.commit.is_none() && env.cx.partitions.is_durable(partition.ack),
            };
            if partition.error.is_none() && !is_done {
                partition.error = ErrorCode::REQUEST_TIMED_OUT;
                partition.commit = None;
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
        match cx.partitions.commit_status(point) {
            Commit::Pending => {}
            Commit::Committed => self.commit = None,
            Commit::Lost => self.fail_as_deposed(cx, point.partition),
        }
    }

    /// Replaces the result with an error that names the new leader, if there is one.
    #[cold]
    fn fail_as_deposed(&mut self, cx: &Context<'_>, id: PartitionId) {
        *self = Self { is_local: true, ..Self::new(self.index).with_error(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        if cx.partitions.exists(id) {
            let replica = cx.partitions.replica(id);
            let assignment = cx.metadata.image().partition(replica.topic_id(), PartitionIndex(replica.index()));
            self.leader = assignment.map(leader_hint);
        }
    }

    /// Adds the log start offset to the result of a rejected batch.
    #[cold]
    fn with_log_start(self, cx: &Context<'_>, id: PartitionId) -> Self {
        Self { log_start_offset: cx.partitions.replica(id).offsets().log_start, ..self }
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
        let current_leader = match self.leader {
            Some((leader_id, leader_epoch)) if version >= FIRST_WITH_ENDPOINTS => {
                LeaderIdAndEpoch { leader_id, leader_epoch }
            }
            Some(_) | None => LeaderIdAndEpoch::default(),
        };
        PartitionProduceResponse {
            index: self.index,
            error_code: match (self.error, self.base_offset) {
                // A duplicate whose original offset is no longer known.
                (ErrorCode::NONE, Offset::NONE) => ErrorCode::DUPLICATE_SEQUENCE_NUMBER,
                (error, _) => error,
            },
            base_offset: self.base_offset.0,
            log_append_time_ms: self.log_append_time_ms,
            log_start_offset: self.log_start_offset.0,
            record_errors: record_errors.into(),
            error_message: self.error_detail.as_ref().map(|error_detail| error_detail.message.as_str()),
            current_leader,
        }
    }
}

#[cfg(test)]
mod tests;
