//! CreatePartitions handler.
//!
//! The controller validates each topic independently, and each valid one becomes one metadata log entry. The response
//! is sent after the entries are applied, so the partitions are immediately usable.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_metadata::MetadataRecord;
use corelog_metadata::controller::{self, NewPartitions, Rejection};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::partitioner::PARTITIONER_CONFIG;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::topics::metadata::is_internal;
use crate::handlers::topics::topic_proposals::{CreationApi, TopicProposals};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 3;

const API: CreationApi = CreationApi {
    first_with_throttling: FIRST_WITH_THROTTLING,
    timeout_message: "request timed out; the partitions may still be created",
};

#[derive(Debug)]
struct Topic {
    name: String,
    outcome: Result<(), Rejection>,
}

pub(crate) fn handle(
    _: &mut Services,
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

    let is_allowed =
        |topic: &NewPartitions<'_>| request_cx.authorize(cx, AclOperation::Alter, Resource::Topic(topic.name)).is_ok();
    let (topics, denied): (Vec<_>, Vec<_>) = request.topics.iter().map(to_new_partitions).partition(is_allowed);
    let results = controller::create_partitions(cx.metadata.image(), &topics, cx.config.partitions_max());

    let mut proposals = TopicProposals::new(&API, request_cx, deadline, request.validate_only);
    let mut topics = Vec::with_capacity(results.len());
    for result in results {
        let outcome = proposals.check_permit().and(result.outcome).and_then(|records| {
            if is_internal(&result.name) {
                return Err(internal_topic_error());
            }
            check_keys_may_move(cx, &result.name)?;
            proposals.propose(cx, topics.len(), &records, records.iter().map(added_partition_count).sum())
        });
        topics.push(Topic { name: result.name, outcome });
    }

    for topic in denied {
        let outcome = Err(denial(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
        topics.push(Topic { name: topic.name.to_string(), outcome });
    }

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, move |_, failures, quota| {
        for (index, rejection) in failures {
            topics[index].outcome = Err(rejection);
        }

        let results: Vec<_> = topics.iter().map(|topic| topic.response(to.version)).collect();
        let response =
            CreatePartitionsResponse { results: (&results).into(), throttle_time_ms: quota.throttle_time_ms() };
        to.respond_throttled(&response, quota.throttle_ms)
    }))
}

/// Coordinators map keys to partitions by the partition count, so changing it would orphan their state. Kafka permits
/// the change.
fn internal_topic_error() -> Rejection {
    let message = "the partition count of an internal topic cannot be changed".to_string();
    Rejection { code: ErrorCode::INVALID_PARTITIONS, message }
}

/// Refuses to grow an existing topic whose guarantees need each key to stay in its partition.
fn check_keys_may_move(cx: &Context<'_>, name: &str) -> Result<(), Rejection> {
    let topic = cx.metadata.image().topic_by_name(name).expect("the controller has found the topic");
    let (config, _) = cx.config.topic_defaults.with_stored(topic.configs());
    let Some(hazard) = config.growth_hazard() else { return Ok(()) };
    let message = format!(
        "keys would move to other partitions, so {hazard}. Use a new topic or, once no record depends on that, set \
         {PARTITIONER_CONFIG}=none, add the partitions and remove that config again"
    );
    Err(Rejection { code: ErrorCode::POLICY_VIOLATION, message })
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
