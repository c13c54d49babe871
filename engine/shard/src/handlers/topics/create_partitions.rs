//! CreatePartitions handler.
//!
//! The controller validates each topic independently, and each valid one becomes one metadata log entry. The response
//! is sent after the entries are applied, so the partitions are immediately usable.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::MetadataRecord;
use corelog_metadata::controller::{self, NewPartitions, Rejection};
use corelog_metadata::quorum::ProposalId;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::topics::create_topics::quota_exceeded;
use crate::handlers::topics::metadata::is_internal;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 3;

/// A CreatePartitions request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedCreatePartitions {
    to: ReplyTo,
    topics: Vec<Topic>,
    waiting: BTreeMap<ProposalId, usize>,
    throttle_ms: u32,
}

#[derive(Debug)]
struct Topic {
    name: String,
    outcome: Result<(), Rejection>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: CreatePartitionsRequest<'_> = request_cx.decode()?;
    let replicas = |topic: CreatePartitionsTopic<'_>| {
        let assignments = topic.assignments.unwrap_or_default();
        1 + assignments.iter().map(|assignment| 1 + assignment.broker_ids.len()).sum::<usize>()
    };
    request_cx.check_entries(request.topics.iter().map(replicas).sum())?;
    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }
    let (topics, denied): (Vec<NewPartitions<'_>>, Vec<_>) = (request.topics.iter().map(to_new_partitions))
        .partition(|topic| request_cx.authorize(cx, AclOperation::Alter, Resource::Topic(topic.name)).is_ok());
    let results = controller::create_partitions(cx.metadata.image(), &topics, cx.config.partitions_max());
    let mut pending = DelayedCreatePartitions {
        to: request_cx.to,
        topics: Vec::with_capacity(results.len()),
        waiting: BTreeMap::new(),
        throttle_ms: 0,
    };
    for result in results {
        let mut outcome = match request_cx.attempt.permit {
            WritePermit::TimedOut => Err(permit_timed_out()),
            _ if result.outcome.is_ok() && is_internal(&result.name) => Err(internal_topic_error()),
            _ => result.outcome,
        };
        if let Ok(records) = &outcome
            && !request.validate_only
        {
            let strict = request_cx.to.version >= FIRST_WITH_THROTTLING;
            let partitions = records.iter().map(added_partition_count).sum();
            let charge = cx.quotas.charge_mutations(request_cx.to.client, partitions, strict, cx.now.monotonic);
            pending.throttle_ms = pending.throttle_ms.max(charge.throttle_ms);
            if charge.rejected {
                outcome = Err(quota_exceeded());
            }
        }
        let outcome = match outcome {
            Ok(records) if !request.validate_only => cx.metadata.propose(&records).map_err(Rejection::from).map(Some),
            outcome => outcome.map(|_| None),
        };
        if let Ok(Some(proposal)) = outcome {
            pending.waiting.insert(proposal, pending.topics.len());
        }
        pending.topics.push(Topic { name: result.name, outcome: outcome.map(|_| ()) });
    }
    let outcome = Err(denial(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    pending.topics.extend(denied.iter().map(|topic| Topic { name: topic.name.to_string(), outcome: outcome.clone() }));
    if pending.waiting.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }
    let wait = Wait::new(request_cx.body.remaining() * 2)
        .deadline(Some(deadline))
        .proposals(pending.waiting.keys().copied().collect());
    Ok(wait.delay(pending))
}

/// Coordinators map keys to partitions by the partition count, so changing it would orphan their state. Kafka permits
/// the change.
fn internal_topic_error() -> Rejection {
    let message = "the partition count of an internal topic cannot be changed".to_string();
    Rejection { code: ErrorCode::INVALID_PARTITIONS, message }
}

fn added_partition_count(record: &MetadataRecord) -> usize {
    match record {
        MetadataRecord::AddPartitions { partitions, .. } => partitions.len(),
        _ => 0,
    }
}

fn to_new_partitions(topic: CreatePartitionsTopic<'_>) -> NewPartitions<'_> {
    let assignments = topic
        .assignments
        .map(|assignments| assignments.iter().map(|assignment| assignment.broker_ids.iter().collect()).collect());
    NewPartitions { name: topic.name, count: topic.count, assignments }
}

impl DelayedOperation for DelayedCreatePartitions {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let version = self.to.version;
        let results: Vec<_> = self.topics.iter().map(|topic| topic.response(version)).collect();
        let throttle_time_ms = i32::try_from(self.throttle_ms).unwrap_or(i32::MAX);
        let response = CreatePartitionsResponse { results: (&results).into(), throttle_time_ms };
        self.to.respond_throttled(&response, self.throttle_ms)
    }
}

impl TryComplete<ProposalResult> for DelayedCreatePartitions {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(proposal, outcome): ProposalResult) -> Status {
        if let Some(index) = self.waiting.remove(&proposal) {
            self.topics[index].outcome = outcome;
        }
        Status::complete_if(self.waiting.is_empty())
    }
}

impl TryComplete<Expired> for DelayedCreatePartitions {
    /// Times out the pending topics. Their proposals may still be applied.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for index in core::mem::take(&mut self.waiting).into_values() {
            let message = "request timed out; the partitions may still be created".to_string();
            self.topics[index].outcome = Err(Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message });
        }
        Status::Complete
    }
}

impl Topic {
    fn response(&self, version: i16) -> CreatePartitionsTopicResult<'_> {
        let result = CreatePartitionsTopicResult { name: &self.name, error_code: ErrorCode::NONE, error_message: None };
        let Err(rejection) = &self.outcome else { return result };
        let error_code = match rejection.code {
            // The topic was deleted concurrently, and the client identified it by name.
            ErrorCode::UNKNOWN_TOPIC_ID => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode::THROTTLING_QUOTA_EXCEEDED if version < FIRST_WITH_THROTTLING => ErrorCode::REQUEST_TIMED_OUT,
            code => code,
        };
        CreatePartitionsTopicResult { error_code, error_message: Some(&rejection.message), ..result }
    }
}

#[cfg(test)]
mod tests;
