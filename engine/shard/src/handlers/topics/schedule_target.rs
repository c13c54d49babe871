//! The checks for making a topic a schedule, which all APIs that set topic configs have in common.

use alloc::collections::BTreeMap;
use alloc::format;

use corelog_base::config::ScheduleConfig;
use corelog_metadata::MetadataImage;
use corelog_metadata::controller::{NewTopic, Rejection};
use corelog_wire::acl::AclOperation;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::schedule::TARGET_CONFIG;

use super::metadata::is_internal;
use crate::context::Context;
use crate::handlers::RequestContext;
use crate::security::Resource;

/// Iterates over the targets in the configs of a new topic. There are several if the request repeats the key.
pub(super) fn targets_of<'a>(topic: &NewTopic<'a>) -> impl Iterator<Item = &'a str> {
    let values = topic.configs.iter().filter(|(key, _)| *key == TARGET_CONFIG);
    values.filter_map(|(_, value)| ScheduleConfig::parse_target((*value)?))
}

/// Returns whether the client may write to the target of a new topic, if that has one.
pub(super) fn may_write_target(cx: &Context<'_>, request_cx: &RequestContext<'_>, topic: &NewTopic<'_>) -> bool {
    targets_of(topic).all(|target| request_cx.authorize(cx, AclOperation::Write, Resource::Topic(target)).is_ok())
}

/// Checks that `topic` may deliver to `target`. `changed` has the targets that the request sets, including this one.
///
/// # Errors
/// `INVALID_CONFIG`.
pub(crate) fn check(
    image: &MetadataImage,
    topic: &str,
    target: &str,
    changed: &BTreeMap<&str, Option<&str>>,
) -> Result<(), Rejection> {
    let reason = if is_internal(topic) || is_internal(target) {
        "an internal topic can be neither a schedule nor a target"
    } else if ScheduleConfig::is_in_loop(topic, image, changed) {
        "the targets would form a loop"
    } else {
        return Ok(());
    };
    let message = format!("Invalid value {target} for configuration {TARGET_CONFIG}: {reason}");
    Err(Rejection { code: ErrorCode::INVALID_CONFIG, message })
}
