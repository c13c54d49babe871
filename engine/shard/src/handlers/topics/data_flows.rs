//! Authorization of the configs that make the broker copy records from one topic to another.
//!
//! Invariant: a client can start such a flow, or feed it, only if it could copy the records itself.

use corelog_base::config::ScheduleConfig;
use corelog_coordinator::schedule::target::downstream;
use corelog_metadata::controller::NewTopic;
use corelog_wire::acl::AclOperation;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::schedule::TARGET_CONFIG;

use crate::context::Context;
use crate::handlers::RequestContext;
use crate::security::Resource;

const RESTORE_CONFIG: &str = "corelog.remote.restore.from";

/// Authorizes Write on `topic`, and on every topic to which schedules carry its records.
///
/// # Errors
/// `TOPIC_AUTHORIZATION_FAILED`, also for a chain of schedules that is too long to check.
#[cold]
pub(crate) fn authorize_write(cx: &Context<'_>, request_cx: &RequestContext<'_>, topic: &str) -> Result<(), ErrorCode> {
    if cx.authorizer.is_none() {
        return Ok(());
    }

    request_cx.authorize(cx, AclOperation::Write, Resource::Topic(topic))?;
    for target in downstream(cx.metadata.image(), topic).ok_or(ErrorCode::TOPIC_AUTHORIZATION_FAILED)? {
        request_cx.authorize(cx, AclOperation::Write, Resource::Topic(target))?;
    }
    Ok(())
}

/// Authorizes the flow that a new value of a config of `topic` starts, if it starts one.
///
/// # Errors
/// The authorization error of a topic or the cluster.
pub(crate) fn authorize_config(
    cx: &Context<'_>,
    request_cx: &RequestContext<'_>,
    topic: &str,
    key: &str,
    value: &str,
) -> Result<(), ErrorCode> {
    if key == TARGET_CONFIG
        && let Some(target) = ScheduleConfig::parse_target(value)
    {
        request_cx.authorize(cx, AclOperation::Read, Resource::Topic(topic))?;
        authorize_write(cx, request_cx, target)?;
    }

    // The source of a restore can be any topic in the bucket, and has no ACLs there.
    if key == RESTORE_CONFIG && !value.trim().is_empty() {
        request_cx.authorize(cx, AclOperation::Alter, Resource::Cluster)?;
    }
    Ok(())
}

/// Returns whether [`authorize_config`] accepts all configs of a new topic.
pub(super) fn may_configure(cx: &Context<'_>, request_cx: &RequestContext<'_>, topic: &NewTopic<'_>) -> bool {
    let mut configs = topic.configs.iter();
    configs.all(|(key, value)| authorize_config(cx, request_cx, topic.name, key, value.unwrap_or_default()).is_ok())
}
