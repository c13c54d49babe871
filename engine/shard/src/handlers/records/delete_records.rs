//! DeleteRecords handler (KIP-107): advances log start offsets.
//!
//! Responds once the new offsets are durable on every in-sync replica. Partitions succeed or fail independently.

use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::Offset;
use corelog_metadata::ids::PartitionIndex;
use corelog_partition::PartitionId;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopicResult,
    HIGH_WATERMARK, LOW_WATERMARK_UNKNOWN,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::delayed::{
    DelayedOperation, Expired, Gathered, Interrupted, NewRecords, Status, TryComplete, Wait,
};
use crate::handlers::gather::Collector;
use crate::handlers::subrequest::{Location, PerPartition, locate_partition};
use crate::handlers::topics::metadata;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, SubResponse, deadline};
use crate::security::Resource;
use crate::security::audit::Quoted;

/// A request waiting for durability or for sub-responses.
#[derive(Debug)]
pub(crate) struct DelayedDeleteRecords {
    to: ReplyTo,
    partitions: PerPartition<Deletion>,
    /// The partitions before this index no longer wait.
    first_pending: usize,
}

/// Per-partition deletion state.
#[derive(Debug)]
enum Deletion {
    /// The new log start offset was appended to the local journal.
    Pending { index: i32, id: PartitionId, offset: Offset },
    /// The final result, or a placeholder for a remote partition.
    Done(DeleteRecordsPartitionResult),
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DeleteRecordsRequest<'_> = request_cx.decode()?;
    let count = request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
    request_cx.check_entries(request.topics.len() + count)?;

    let mut partitions = PerPartition::new(request_cx.is_subrequest, request.topics.len(), count, mark_missing);
    let mut watched = Vec::new();
    for topic in request.topics {
        let access = request_cx.authorize(cx, AclOperation::Delete, Resource::Topic(topic.name));
        for requested in topic.partitions {
            let index = requested.partition_index;
            let found = access.and_then(|()| locate(cx, topic.name, index));
            let deletion = match found {
                Err(error) => Deletion::done(index, Err(error)),
                // Placeholder, replaced if the sub-response arrives in time.
                Ok(Location::Remote(_) | Location::NotLeader) => {
                    Deletion::done(index, Err(ErrorCode::REQUEST_TIMED_OUT))
                }
                Ok(Location::Local(id)) => match delete(cx, id, Offset(requested.offset)) {
                    Ok(offset) => {
                        let fields = format_args!(
                            "action=delete_records topic={} partition={index} offset={offset}",
                            Quoted(topic.name)
                        );
                        request_cx.audit_change(cx, fields);
                        watched.push((id, partitions.len()));
                        Deletion::Pending { index, id, offset }
                    }
                    Err(error) => Deletion::done(index, Err(error)),
                },
            };
            partitions.push(found.ok(), deletion);
        }
        partitions.end_topic(topic.name);
    }

    let mut pending = DelayedDeleteRecords { to: request_cx.to, partitions, first_pending: 0 };
    if pending.poll(cx) == Status::Complete {
        return Ok(pending.on_complete(services, cx));
    }

    let wait_ms = i64::from(request.timeout_ms).max(limits::CREATION_WAIT_MS_MIN as i64);
    let wait = Wait::new(request_cx.body.remaining() * 2)
        .deadline(Some(deadline(cx.now.monotonic, wait_ms)))
        .partitions(watched)
        .shards(pending.partitions.pending_shards().to_vec());
    Ok(wait.delay(pending))
}

/// Locates the leader of a partition. Clients may not delete the records of internal topics.
fn locate(cx: &Context<'_>, topic: &str, index: i32) -> Result<Location, ErrorCode> {
    let topic = cx.metadata.image().topic_by_name(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    let assignment = topic.partition(PartitionIndex(index)).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    if metadata::is_internal(topic.name()) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    match locate_partition(cx, topic, assignment) {
        Location::NotLeader => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        found => Ok(found),
    }
}

/// Starts deleting the records below `offset`. Returns the offset that the log start must reach.
fn delete(cx: &mut Context<'_>, id: PartitionId, offset: Offset) -> Result<Offset, ErrorCode> {
    let mut leader = cx.partitions.leader(id).ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
    let replica = leader.replica();
    let policy = replica.config().cleanup_policy;
    if (policy.compact && !policy.delete) || replica.config().is_migrating {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let high_watermark = replica.offsets().high_watermark;
    let committed = Offset(0)..=high_watermark;
    if replica.is_high_watermark_stale() && !committed.contains(&offset) {
        // Retriable: the offset may turn out to be committed.
        return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
    }
    let offset = if offset == Offset(HIGH_WATERMARK) { high_watermark } else { offset };
    if !committed.contains(&offset) {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }
    if offset > replica.retention_floor().max(replica.offsets().log_start) {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    // If the journal is full, return a retriable error; write-back will free space.
    if leader.delete_before(offset) { Ok(offset) } else { Err(ErrorCode::REQUEST_TIMED_OUT) }
}

impl DelayedDeleteRecords {
    /// Advances past the partitions whose result is known.
    fn poll(&mut self, cx: &Context<'_>) -> Status {
        let remaining = &self.partitions.results_mut()[self.first_pending..];
        self.first_pending += remaining.iter().take_while(|deletion| deletion.result(cx).is_some()).count();
        Status::complete_if(self.first_pending == self.partitions.len() && self.partitions.pending_shards().is_empty())
    }
}

impl DelayedOperation for DelayedDeleteRecords {
    fn on_complete(self, _: &mut Services, cx: &mut Context<'_>) -> HandlerResult {
        let results = match self.partitions.finish() {
            Ok(results) => results,
            Err(local) => {
                let local = local.into_iter().map(|(entry, deletion)| (entry, deletion.final_result(cx))).collect();
                return HandlerResult::SubResponse(SubResponse::DeleteRecords(local));
            }
        };

        let rows: Vec<(&str, Vec<DeleteRecordsPartitionResult>)> = results
            .iter()
            .map(|(name, deletions)| (name, deletions.iter().map(|deletion| deletion.final_result(cx)).collect()))
            .collect();
        let topics: Vec<_> =
            rows.iter().map(|(name, results)| DeleteRecordsTopicResult { name, partitions: results.into() }).collect();
        self.to.respond(&DeleteRecordsResponse { topics: (&topics).into(), ..Default::default() })
    }
}

impl TryComplete<NewRecords> for DelayedDeleteRecords {
    fn try_complete(&mut self, env: &mut Env<'_>, _: NewRecords) -> Status {
        self.poll(&env.cx)
    }
}

impl TryComplete<Interrupted> for DelayedDeleteRecords {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Interrupted) -> Status {
        self.poll(&env.cx)
    }
}

fn mark_missing(deletion: &mut Deletion) {
    if let Deletion::Done(result) = deletion {
        result.error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
    }
}

impl TryComplete<Gathered<Self>> for DelayedDeleteRecords {
    fn try_complete(&mut self, env: &mut Env<'_>, Gathered(from, results): Gathered<Self>) -> Status {
        let results = results.into_iter().map(|(entry, result)| (entry, Deletion::Done(result))).collect();
        self.partitions.merge(from, results);
        self.poll(&env.cx)
    }
}

impl TryComplete<Expired> for DelayedDeleteRecords {
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        Status::Complete
    }
}

impl Deletion {
    fn done(partition_index: i32, outcome: Result<Offset, ErrorCode>) -> Self {
        Self::Done(result(partition_index, outcome))
    }

    /// Returns `None` while an in-sync replica has yet to reach the offset.
    fn result(&self, cx: &Context<'_>) -> Option<DeleteRecordsPartitionResult> {
        let (index, id, offset) = match *self {
            Self::Done(result) => return Some(result),
            Self::Pending { index, id, offset } => (index, id, offset),
        };

        // The replica has moved to another shard or broker. If its topic was deleted instead, the retry finds that out.
        if !cx.partitions.exists(id) {
            return Some(result(index, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)));
        }

        match cx.partitions.replica(id).low_watermark() {
            Some(low_watermark) if low_watermark >= offset => Some(result(index, Ok(low_watermark))),
            Some(_) => None,
            None => Some(result(index, Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))),
        }
    }

    /// Returns the result for the response, in which a deletion that still waits has timed out.
    fn final_result(&self, cx: &Context<'_>) -> DeleteRecordsPartitionResult {
        match *self {
            Self::Done(result) => result,
            Self::Pending { index, .. } => self.result(cx).unwrap_or(result(index, Err(ErrorCode::REQUEST_TIMED_OUT))),
        }
    }
}

fn result(partition_index: i32, outcome: Result<Offset, ErrorCode>) -> DeleteRecordsPartitionResult {
    DeleteRecordsPartitionResult {
        partition_index,
        low_watermark: outcome.map_or(LOW_WATERMARK_UNKNOWN, |offset| offset.0),
        error_code: outcome.err().unwrap_or(ErrorCode::NONE),
    }
}

#[cfg(test)]
mod tests;
