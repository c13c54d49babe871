//! The checks for making a topic a schedule, which all APIs that set topic configs have in common.

use alloc::collections::BTreeMap;
use alloc::format;

use corelog_base::config::ScheduleConfig;
use corelog_coordinator::schedule::target::DOWNSTREAM_MAX;
use corelog_metadata::MetadataImage;
use corelog_metadata::controller::{NewTopic, Rejection};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::schedule::TARGET_CONFIG;

use super::metadata::is_internal;

/// Iterates over the targets in the configs of a new topic. There are several if the request repeats the key.
pub(super) fn targets_of<'a>(topic: &NewTopic<'a>) -> impl Iterator<Item = &'a str> {
    let values = topic.configs.iter().filter(|(key, _)| *key == TARGET_CONFIG);
    values.filter_map(|(_, value)| ScheduleConfig::parse_target((*value)?))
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
    let stored = |name: &str| ScheduleConfig::target_of(image.topic_by_name(name)?.configs());
    let mut chain =
        core::iter::successors(Some(target), |name| changed.get(name).copied().unwrap_or_else(|| stored(name)));

    let reason = if is_internal(topic) || is_internal(target) {
        "an internal topic can be neither a schedule nor a target".into()
    } else if chain.nth(DOWNSTREAM_MAX).is_some() {
        format!("the targets would form a loop, or a chain of more than {DOWNSTREAM_MAX}")
    } else {
        return Ok(());
    };
    let message = format!("Invalid value {target} for configuration {TARGET_CONFIG}: {reason}");
    Err(Rejection { code: ErrorCode::INVALID_CONFIG, message })
}
