//! DeleteTopics handler.
//!
//! The controller validates each topic independently, and each deletion becomes one metadata log entry. The response is
//! sent after the entries are applied, so the names are immediately reusable.

use alloc::collections::BTreeMap;
use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_metadata::controller::{self, DeletionResult, Rejection, TopicToDelete};
use corelog_metadata::quorum::ProposalId;
use corelog_wire::acl::AclOperation;
use corelog_wire::api::delete_topics::{DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::delayed::{DelayedOperation, Expired, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::topics::create_topics::quota_exceeded;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// First version that supports `TOPIC_DELETION_DISABLED`.
const FIRST_WITH_DISABLED: i16 = 3;
/// First version that supports `THROTTLING_QUOTA_EXCEEDED`.
const FIRST_WITH_THROTTLING: i16 = 5;
/// The first version in which a topic may be named by its id.
const FIRST_WITH_TOPIC_IDS: i16 = 6;

/// A DeleteTopics request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedDeleteTopics {
    to: ReplyTo,
    topics: Vec<DeletionResult>,
    waiting: BTreeMap<ProposalId, usize>,
    throttle_ms: u32,
}

pub(crate) fn handle(
    services: &mut Services,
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
    if !cx.config.delete_topics {
        return Ok(deletion_disabled(&request_cx.to, &topics));
    }
    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }
    let mut denied = Vec::new();
    if !request_cx.is_allowed(cx, AclOperation::Delete, Resource::Cluster) {
        topics.retain(|topic| denied_result(cx, request_cx, topic).map(|result| denied.push(result)).is_none());
    }
    let topics = controller::delete_topics(cx.metadata.image(), &topics);
    let mut pending = DelayedDeleteTopics { to: request_cx.to, topics, waiting: BTreeMap::new(), throttle_ms: 0 };
    for (index, topic) in pending.topics.iter_mut().enumerate() {
        if request_cx.attempt.permit == WritePermit::TimedOut {
            topic.outcome = Err(permit_timed_out());
        }
        if topic.outcome.is_ok() {
            let strict = request_cx.to.version >= FIRST_WITH_THROTTLING;
            let found = cx.metadata.image().topic_by_id(topic.topic_id);
            let partitions = found.map_or(0, |topic| topic.partitions().len());
            let charge = cx.quotas.charge_mutations(request_cx.to.client, partitions, strict, cx.now.monotonic);
            pending.throttle_ms = pending.throttle_ms.max(charge.throttle_ms);
            if charge.rejected {
                topic.outcome = Err(quota_exceeded());
            }
        }
        if let Ok(records) = &mut topic.outcome {
            match cx.metadata.propose(&core::mem::take(records)) {
                Ok(proposal) => {
                    pending.waiting.insert(proposal, index);
                }
                Err(error) => topic.outcome = Err(error.into()),
            }
        }
    }
    pending.topics.append(&mut denied);
    if pending.waiting.is_empty() {
        return Ok(pending.on_complete(services, cx));
    }
    let wait = Wait::new(request_cx.body.remaining() * 2)
        .deadline(Some(deadline))
        .proposals(pending.waiting.keys().copied().collect());
    Ok(wait.delay(pending))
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
    let error_code = match to.version >= FIRST_WITH_DISABLED {
        true => ErrorCode::TOPIC_DELETION_DISABLED,
        false => ErrorCode::INVALID_REQUEST,
    };
    let result = |topic: &TopicToDelete<'a>| DeletableTopicResult {
        name: topic.name,
        topic_id: topic.topic_id,
        error_code,
        error_message: None,
    };
    let responses: Vec<_> = topics.iter().map(result).collect();
    to.respond(&DeleteTopicsResponse { responses: (&responses).into(), ..DeleteTopicsResponse::default() })
}

impl DelayedOperation for DelayedDeleteTopics {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let version = self.to.version;
        let responses: Vec<_> = self.topics.iter().map(|topic| response(version, topic)).collect();
        let throttle_time_ms = i32::try_from(self.throttle_ms).unwrap_or(i32::MAX);
        let response = DeleteTopicsResponse { responses: (&responses).into(), throttle_time_ms };
        self.to.respond_throttled(&response, self.throttle_ms)
    }
}

impl TryComplete<ProposalResult> for DelayedDeleteTopics {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(proposal, outcome): ProposalResult) -> Status {
        if let Some(index) = self.waiting.remove(&proposal)
            && let Err(rejection) = outcome
        {
            self.topics[index].outcome = Err(rejection);
        }
        Status::complete_if(self.waiting.is_empty())
    }
}

impl TryComplete<Expired> for DelayedDeleteTopics {
    /// Times out the pending topics. Their proposals may still be applied.
    fn try_complete(&mut self, _: &mut Env<'_>, _: Expired) -> Status {
        for index in core::mem::take(&mut self.waiting).into_values() {
            let message = "request timed out; the topic may still be deleted".to_string();
            self.topics[index].outcome = Err(Rejection { code: ErrorCode::REQUEST_TIMED_OUT, message });
        }
        Status::Complete
    }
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
