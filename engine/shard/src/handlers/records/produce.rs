//! Produce handler: validates and appends record batches, and responds once they reach the topic's durability level:
//! on the leader or, with `acks=all`, on every in-sync replica.
//!
//! Partitions succeed or fail independently. Under backpressure a request is suspended and later resumed at the same
//! partition, so it may be larger than the journal. Batches are validated in the request frame, without per-record
//! allocation.
//!
//! This file has the state of a request. Each batch passes through [`authorization`], [`admission`], [`inspection`] and
//! [`append`], and ends as a [`PartitionResult`], from which [`response`] builds the response.

mod admission;
mod append;
mod authorization;
mod conditional;
mod import;
mod inspection;
mod partition_result;
mod partitioning;
mod refusal;
mod response;
mod split;
mod verification;

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::ShardId;
use corelog_metadata::ids::{BrokerId, PartitionIndex, TopicId};
use corelog_metadata::planned_change::PartitionSet;
use corelog_metadata::{MetadataImage, TopicImage};
use corelog_partition::AckPoint;
use corelog_partition::transaction_writes::Verdict;
use corelog_wire::api::produce::{ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::header::RequestHeader;
use corelog_wire::limits::LIGHT_BATCH_BYTES_MAX;
use corelog_wire::message::Message;
use corelog_wire::record_batch::import::ACKS_IMPORT;
use smallvec::SmallVec;

pub(crate) use self::inspection::PendingBatch;
pub(crate) use self::partition_result::PartitionResult;
use self::response::{TopicName, TopicResult};
pub(crate) use self::split::ProducePart;
use self::split::SplitRequest;
use crate::context::Context;
use crate::fetch_session::TopicKey;
use crate::handlers::delayed::{
    Acknowledged, DelayedOperation, Expired, Gathered, Interrupted, NewRecords, Status, TryComplete, Wait,
};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse, deadline};

/// The first version that names topics by id (KIP-516).
const FIRST_WITH_TOPIC_IDS: i16 = 13;
/// The first version that returns leader endpoints (KIP-951).
const FIRST_WITH_ENDPOINTS: i16 = 10;
/// The value of `acks` that waits for all in-sync replicas.
const ACKS_ALL: i16 = -1;

/// A produce request waiting for durability or for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedProduce {
    to: ReplyTo,
    is_subrequest: bool,
    acks: i16,
    topics: SmallVec<TopicResult, 1>,
    /// The partitions of all topics.
    partitions: SmallVec<PartitionResult, 1>,
    /// Shards with an outstanding sub-request.
    pending_shards: Vec<ShardId>,
    /// Set if each sub-request has only the batches of its shard.
    split: Option<Box<SplitRequest>>,
    /// Whether all local appends have reached their durability level.
    is_acknowledged: bool,
    /// The partitions before this index do not wait for replication.
    first_uncommitted: usize,
    /// The transaction coordinator's decisions, sorted by log, once it was asked.
    verdicts: Option<Box<[Verdict]>>,
    /// Remaining budget of per-record errors in the response.
    record_errors_left: usize,
}

/// A produce request suspended until there is log capacity or CPU budget for its next partition.
#[derive(Debug)]
pub(crate) struct SuspendedProduce {
    pending: DelayedProduce,
    /// Log capacity required to resume.
    pub(crate) next_bytes: usize,
    /// The inspection of the next partition's batch, if it has begun.
    pub(crate) work: Option<Box<PendingBatch>>,
}

/// The outcome of one append attempt.
enum AppendStep {
    /// The batch was appended or rejected, or belongs to another shard.
    Done(PartitionResult),
    /// The batch must be inspected on the worker thread.
    AwaitingWorker(Box<PendingBatch>),
    /// The inspected batch needs log capacity.
    Suspended(Box<PendingBatch>),
    /// Try again when there is log capacity for this many bytes.
    Blocked(usize),
    /// The batch can be accepted only after a change of the topic's key partitioner.
    AwaitingPartitioner,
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
    match &request_cx.request.part {
        Some(part) => part.with_request(|request| begin(cx, request_cx, request)),
        None => begin(cx, request_cx, &request_cx.decode()?),
    }
}

#[inline]
fn begin(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    request: &ProduceRequest<'_>,
) -> Result<HandlerResult, RequestError> {
    let count = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum::<usize>();
    request_cx.check_entries(request.topic_data.len() + count)?;

    let pending = DelayedProduce {
        to: request_cx.to,
        is_subrequest: request_cx.is_subrequest,
        acks: if is_import(request) { ACKS_ALL } else { request.acks },
        topics: SmallVec::with_capacity(request.topic_data.len()),
        partitions: SmallVec::with_capacity(count),
        pending_shards: Vec::new(),
        split: None,
        is_acknowledged: false,
        first_uncommitted: 0,
        verdicts: None,
        record_errors_left: limits::RECORD_ERRORS_MAX,
    };
    Ok(pending.append(cx, request_cx, request, None))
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
        Ok(match &request_cx.request.part {
            Some(part) => part.with_request(|request| self.pending.append(cx, request_cx, request, self.work)),
            None => self.pending.append(cx, request_cx, &request_cx.decode()?, self.work),
        })
    }
}

#[inline]
fn find_topic<'i>(image: &'i MetadataImage, version: i16, topic: &TopicProduceData<'_>) -> Option<&'i Arc<TopicImage>> {
    if version >= FIRST_WITH_TOPIC_IDS { image.topic_by_id(topic.topic_id) } else { image.topic_by_name(topic.name) }
}

/// Returns the version and body of a valid Produce request.
fn decode_frame(frame: &[u8]) -> Option<(i16, ProduceRequest<'_>)> {
    let mut body = Decoder::for_request(frame);
    let header = RequestHeader::decode(&mut body).ok()?;
    let version = header.request_api_version;
    if header.api() != Some(ApiKey::Produce) || !ApiKey::Produce.serves(version) {
        return None;
    }
    Some((version, ProduceRequest::decode(&mut body, version).ok()?))
}

/// Returns the other shards to which a Produce request may be forwarded, in ascending order.
#[cold]
pub(crate) fn remote_owners(cx: &Context<'_>, frame: &[u8]) -> Vec<ShardId> {
    // A request with invalid text may yet be repaired, and one for an unknown partition goes to all shards.
    let Some((version, request)) = decode_frame(frame) else { return refusal::other_shards(cx) };
    let mut owners = Vec::new();
    for topic in request.topic_data {
        let Some(known) = find_topic(cx.metadata.image(), version, &topic) else { return refusal::other_shards(cx) };
        for partition in topic.partition_data {
            let Some(assignment) = known.partition(PartitionIndex(partition.index)) else {
                return refusal::other_shards(cx);
            };
            let owner = cx.owner(known, assignment);
            if owner != cx.topology.shard_id
                && let Err(position) = owners.binary_search(&owner)
            {
                owners.insert(position, owner);
            }
        }
    }
    owners
}

/// Returns whether `frame` is a Produce request with a partition that satisfies `predicate`, which also gets its `acks`.
#[cold]
pub(crate) fn any_partition(
    cx: &Context<'_>,
    frame: &[u8],
    predicate: impl Fn((TopicId, PartitionIndex), i16) -> bool,
) -> bool {
    let Some((version, request)) = decode_frame(frame) else { return false };
    request.topic_data.iter().any(|topic| {
        let Some(known) = find_topic(cx.metadata.image(), version, &topic) else { return false };
        topic.partition_data.iter().any(|it| predicate((known.id(), PartitionIndex(it.index)), request.acks))
    })
}

/// Returns whether the metadata names this broker as the leader. Other partitions refuse a batch, so it needs no log capacity.
#[cold]
pub(crate) fn is_led_by_node(cx: &Context<'_>, (topic_id, index): (TopicId, PartitionIndex)) -> bool {
    cx.metadata.image().partition(topic_id, index).is_some_and(|it| it.leader == Some(BrokerId(cx.config.node_id)))
}

fn unknown_topic(version: i16) -> ErrorCode {
    if version >= FIRST_WITH_TOPIC_IDS { ErrorCode::UNKNOWN_TOPIC_ID } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION }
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

impl DelayedProduce {
    /// Appends the partitions that have no result yet. `work` belongs to the first of them.
    fn append(
        mut self,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
        request: &ProduceRequest<'_>,
        mut work: Option<Box<PendingBatch>>,
    ) -> HandlerResult {
        // A sub-request must not overtake an earlier one of its connection.
        if cx.partitions.partitioner_changes().is_waiting(request_cx.request.id.connection) {
            return self.await_partitioner(work);
        }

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
                if let Some(known) = &known {
                    cx.clients.record_topic(request_cx.client_key, &TopicKey::Id(known.id()));
                }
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
                    None if is_import || admission::is_oversized(cx, known, partition.index, len) => 0,
                    None => len,
                };
                let is_local = known.is_some_and(|topic| cx.owns(topic, partition.index));
                if is_local
                    && !cx.partitions.can_accept(next_bytes)
                    && known.is_some_and(|topic| is_led_by_node(cx, (topic.id(), PartitionIndex(partition.index))))
                {
                    return self.suspend(next_bytes, work);
                }

                let mut result =
                    match append::append(cx, &params, known, partition.index, partition.records, work.take()) {
                        AppendStep::Done(result) => result,
                        AppendStep::Blocked(next_bytes) => return self.suspend(next_bytes, None),
                        AppendStep::AwaitingPartitioner => return self.await_partitioner(None),
                        AppendStep::AwaitingWorker(work) => return self.await_worker(work),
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
                if request_cx.request.frame.len() > LIGHT_BATCH_BYTES_MAX {
                    // Even uncompressed, a request of this size may take too long for one iteration.
                    if is_local {
                        let cost = limits::APPENDED_BATCH_BYTES + len / limits::APPENDED_BYTES_PER_REENCODED;
                        cx.partitions.charge_recompression(cost);
                    }
                    if len > limits::OVERSIZED_BYTES {
                        cx.partitions.hold_until_flushed(&request_cx.request.frame);
                    }
                }
                self.partitions.push(result);
            }
            first = end;
        }

        self.plan_subrequests(request_cx, request);
        self.after_append(cx, request)
    }

    /// Makes the request wait until there is log capacity for `next_bytes`, and CPU budget.
    #[inline]
    fn suspend(self, next_bytes: usize, work: Option<Box<PendingBatch>>) -> HandlerResult {
        HandlerResult::Backpressured(SuspendedProduce { pending: self, next_bytes, work })
    }

    #[cold]
    fn await_worker(self, work: Box<PendingBatch>) -> HandlerResult {
        HandlerResult::AwaitingWorker(SuspendedProduce { pending: self, next_bytes: 0, work: Some(work) })
    }

    #[cold]
    fn await_partitioner(self, work: Option<Box<PendingBatch>>) -> HandlerResult {
        HandlerResult::AwaitingPartitioner(SuspendedProduce { pending: self, next_bytes: 0, work })
    }

    /// Responds, or delays the request until local appends are durable and all sub-responses have arrived.
    fn after_append(mut self, cx: &mut Context<'_>, request: &ProduceRequest<'_>) -> HandlerResult {
        // With acks=all, a partition that has other replicas waits for its high watermark, which implies local durability.
        // Any other waits for the journal.
        let mut ack = AckPoint::NOW;
        let mut watched = Vec::new();
        for (entry, partition) in self.partitions.iter_mut().enumerate() {
            let is_replicated = self.acks == ACKS_ALL && partition.commit.is_some();
            if is_replicated {
                partition.poll_commit(cx);
                if let Some(point) = partition.commit {
                    watched.push((point.partition, entry));
                }
            } else {
                ack = ack.and(partition.ack);
            }
        }
        self.is_acknowledged = self.acks == 0 || cx.partitions.is_durable(ack);
        self.first_uncommitted = watched.first().map_or(self.partitions.len(), |(_, entry)| *entry);
        if self.is_complete() {
            return self.respond(cx);
        }

        let wait_ms = i64::from(request.timeout_ms).max(limits::PRODUCE_WAIT_MS_MIN as i64);
        let weight = size_of_val(&*self.partitions) + self.topics.iter().map(TopicResult::memory).sum::<usize>();
        // As in Kafka, the timeout applies only to acks=all.
        let has_deadline = self.acks == ACKS_ALL && (!watched.is_empty() || !self.is_subrequest);
        let wait = Wait::new(weight)
            .deadline(has_deadline.then(|| deadline(cx.now.monotonic, wait_ms)))
            .partitions(watched)
            .ack((!self.is_acknowledged).then_some(ack))
            .shards(self.pending_shards.clone());
        wait.delay(self)
    }

    /// Collects the shards that own remote partitions. Sub-requests do not fan out further.
    fn plan_subrequests(&mut self, request_cx: &RequestContext<'_>, request: &ProduceRequest<'_>) {
        if !self.is_subrequest {
            self.pending_shards.extend(self.partitions.iter().filter_map(|partition| partition.remote_shard));
            self.pending_shards.sort_unstable();
            self.pending_shards.dedup();
        }

        // After an error, the other shards need the whole request to record refusals for partitions that they may own soon.
        if self.pending_shards.len() > 1
            && request.transactional_id.is_none()
            && self.partitions.iter().all(|partition| partition.error.is_none())
        {
            let split = SplitRequest::new(&request_cx.request.frame, request, &self.partitions, &self.pending_shards);
            self.split = Some(Box::new(split));
        }
    }

    /// Returns the batches for the sub-request to `owner`, or `None` if it needs the whole request.
    pub(crate) fn take_part(&mut self, owner: ShardId) -> Option<Arc<ProducePart>> {
        Some(Arc::new(self.split.as_mut()?.take_part(owner)))
    }

    /// Returns the shard that owns all partitions, unless it is this one.
    pub(crate) fn remote_owner(&self) -> Option<ShardId> {
        let owner = self.pending_shards.first().copied()?;
        self.partitions.iter().all(|partition| partition.remote_shard == Some(owner)).then_some(owner)
    }

    /// Returns whether the request has a batch for one of `partitions`.
    pub(crate) fn writes_to(&self, partitions: &PartitionSet) -> bool {
        self.topics.iter().any(|topic| {
            let TopicName::Known(known) = &topic.name else { return false };
            let results = &self.partitions[topic.partitions.clone()];
            results.iter().any(|result| partitions.contains(&(known.id(), PartitionIndex(result.index))))
        })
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
        if self.acks != 0 {
            for partition in &mut self.partitions {
                // Do not report success for records that a new leader may already have replaced.
                if self.acks == 1 {
                    partition.poll_commit(cx);
                }
                partition.check_sole_commit(cx);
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
        response::respond(cx, &self.to, &self.topics, &self.partitions)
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
            // A partition missing from the sub-response was deleted concurrently, or has moved to another shard.
            partition.error = unknown_topic(self.to.version);
        }
        for (entry, result) in results {
            let entry = self.split.as_ref().map_or(entry, |split| split.request_entry(from, entry));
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
            // This includes the refusal of a conditional batch, which is not final before then.
            if !is_done {
                partition.error = ErrorCode::REQUEST_TIMED_OUT;
                partition.error_detail = None;
                partition.commit = None;
            }
        }
        Status::Complete
    }
}

#[cfg(test)]
mod tests;
