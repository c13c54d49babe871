//! DeleteTopics handler.
//!
//! The controller validates each topic independently, and each deletion becomes one metadata log entry. The response is
//! sent after the entries are applied, so the names are immediately reusable.

use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_base::config::ControllerDefaults;
use corelog_metadata::controller::{self, DeletionResult, TopicToDelete};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::delete_topics::{DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::proposals::Proposals;
use crate::handlers::topics::mutation_quota::MutationQuota;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports `TOPIC_DELETION_DISABLED`.
const FIRST_WITH_DISABLED: i16 = 3;
/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 5;
/// The first version in which a topic may be named by its id.
const FIRST_WITH_TOPIC_IDS: i16 = 6;

const TIMEOUT_MESSAGE: &str = "request timed out; the topic may still be deleted";

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DeleteTopicsRequest<'_> = request_cx.decode()?;
    let mut topics: Vec<TopicToDelete<'_>> = if request_cx.to.version >= FIRST_WITH_TOPIC_IDS {
        request.topics.iter().map(|topic| TopicToDelete { name: topic.name, topic_id: topic.topic_id }).collect()
    } else {
        request.topic_names.iter().map(|name| TopicToDelete { name: Some(name), topic_id: TopicId::ZERO }).collect()
    };

    request_cx.check_entries(topics.len())?;
    // Kafka asks only the controller. A broker's own setting counts too, because deleting cannot be undone.
    if !cx.config.topics.allows_deletion || !ControllerDefaults::new(cx.config, cx.metadata.image()).delete_topics {
        return Ok(deletion_disabled(&request_cx.to, &topics));
    }

    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }

    let mut denied = Vec::new();
    if !request_cx.is_allowed(cx, AclOperation::Delete, Resource::Cluster) {
        topics.retain(|topic| match denied_result(cx, request_cx, topic) {
            Some(result) => {
                denied.push(result);
                false
            }
            None => true,
        });
    }

    let mut topics = controller::delete_topics(cx.metadata.image(), &topics);

    let mut quota = MutationQuota::new(&request_cx.to, FIRST_WITH_THROTTLING);
    let mut proposals = Proposals::default().with_timeout(Some(deadline), TIMEOUT_MESSAGE);
    for (index, topic) in topics.iter_mut().enumerate() {
        if request_cx.attempt.permit == WritePermit::TimedOut {
            topic.outcome = Err(permit_timed_out());
        }

        let Ok(records) = topic.outcome.as_mut().map(core::mem::take) else { continue };

        let found = cx.metadata.image().topic_by_id(topic.topic_id);
        let partitions = found.map_or(0, |topic| topic.partitions().len());
        match quota.charge(cx, partitions).and_then(|()| Ok(cx.metadata.propose(&records)?)) {
            Ok(proposal) => proposals.insert(proposal, index),
            Err(rejection) => topic.outcome = Err(rejection),
        }
    }

    topics.append(&mut denied);

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |_, failures| {
        for (index, rejection) in failures {
            topics[index].outcome = Err(rejection);
        }

        let responses: Vec<_> = topics.iter().map(|topic| response(to.version, topic)).collect();
        let response =
            DeleteTopicsResponse { responses: (&responses).into(), throttle_time_ms: quota.throttle_time_ms() };
        to.respond_throttled(&response, quota.throttle_ms)
    }))
}

/// Returns the result for a topic that the client may not delete. Only with Describe does it learn whether a name exists,
/// or which name an id has.
fn denied_result(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    topic: &TopicToDelete<'_>,
) -> Option<DeletionResult> {
    let image = cx.metadata.image();
    let authorize = |operation, name| request_cx.authorize(cx, operation, Resource::Topic(name)).err();
    let (code, name) = match topic.name {
        Some(name) => {
            let delete = || image.topic_by_name(name).and_then(|_| authorize(AclOperation::Delete, name));
            (authorize(AclOperation::Describe, name).or_else(delete)?, Some(name))
        }
        None => {
            let name = image.topic_by_id(topic.topic_id)?.name();
            let is_visible = request_cx.is_allowed(cx, AclOperation::Describe, Resource::Topic(name));
            (authorize(AclOperation::Delete, name)?, is_visible.then_some(name))
        }
    };
    Some(DeletionResult { name: name.map(ToString::to_string), topic_id: topic.topic_id, outcome: Err(denial(code)) })
}

/// Fails every entry, without validation, because `delete.topic.enable` is false.
fn deletion_disabled<'a>(to: &ReplyTo, topics: &[TopicToDelete<'a>]) -> HandlerResult {
    let error_code =
        if to.version >= FIRST_WITH_DISABLED { ErrorCode::TOPIC_DELETION_DISABLED } else { ErrorCode::INVALID_REQUEST };
    let result = |topic: &TopicToDelete<'a>| DeletableTopicResult {
        name: topic.name,
        topic_id: topic.topic_id,
        error_code,
        error_message: None,
    };
    let responses: Vec<_> = topics.iter().map(result).collect();
    to.respond(&DeleteTopicsResponse { responses: (&responses).into(), ..DeleteTopicsResponse::default() })
}

fn response(version: i16, topic: &DeletionResult) -> DeletableTopicResult<'_> {
    let result = DeletableTopicResult {
        name: topic.name.as_deref(),
        topic_id: topic.topic_id,
        error_code: ErrorCode::NONE,
        error_message: None,
    };
    let Err(rejection) = &topic.outcome else { return result };
    let error_code = match rejection.code {
        // The topic was deleted concurrently, and this version predates topic IDs.
        ErrorCode::UNKNOWN_TOPIC_ID if version < FIRST_WITH_TOPIC_IDS => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::THROTTLING_QUOTA_EXCEEDED if version < FIRST_WITH_THROTTLING => ErrorCode::REQUEST_TIMED_OUT,
        code => code,
    };
    DeletableTopicResult { error_code, error_message: Some(&rejection.message), ..result }
}

#[cfg(test)]
mod tests;
