//! The checks for making a topic a schedule, which all APIs that set topic configs have in common.

use alloc::collections::BTreeMap;
use alloc::format;

use corelog_base::config::ScheduleConfig;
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
    // The limit bounds the work for a request that creates thousands of schedules.
    const CHAIN_MAX: usize = 32;
    let stored = |name: &str| ScheduleConfig::target_of(image.topic_by_name(name)?.configs());
    let mut chain =
        core::iter::successors(Some(target), |name| changed.get(name).copied().unwrap_or_else(|| stored(name)));

    let reason = if is_internal(topic) || is_internal(target) {
        "an internal topic can be neither a schedule nor a target"
    } else if chain.nth(CHAIN_MAX).is_some() {
        "the targets would form a loop, or a chain of more than 32"
    } else {
        return Ok(());
    };
    let message = format!("Invalid value {target} for configuration {TARGET_CONFIG}: {reason}");
    Err(Rejection { code: ErrorCode::INVALID_CONFIG, message })
}
