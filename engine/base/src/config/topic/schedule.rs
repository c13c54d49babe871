//! A topic's settings for scheduled delivery, and the rules for combining them with others.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;

use corelog_metadata::MetadataImage;
use corelog_wire::schedule::TARGET_CONFIG;

use super::TopicConfig;
use crate::config::error::ConfigError;

const TIMESTAMP_TYPE: &str = "message.timestamp.type";

/// The scheduling keys of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleConfig {
    /// `corelog.schedule.target`. The topic is a schedule if this is set.
    pub target: Option<Arc<str>>,
    /// `corelog.schedule.delay.ms`.
    pub delay_ms: i64,
}

impl ScheduleConfig {
    /// Returns the target that a value of `corelog.schedule.target` names.
    #[must_use]
    pub fn parse_target(text: &str) -> Option<&str> {
        Some(text.trim()).filter(|name| !name.is_empty())
    }

    /// Returns the target of a topic with these overrides.
    #[must_use]
    pub fn target_of(overrides: &BTreeMap<String, String>) -> Option<&str> {
        Self::parse_target(overrides.get(TARGET_CONFIG)?)
    }

    /// Returns the value that `key` has in place of the broker's default, if these overrides make a topic a schedule.
    #[must_use]
    pub fn implied_value(overrides: &BTreeMap<String, String>, key: &str) -> Option<&'static str> {
        (key == TIMESTAMP_TYPE && Self::target_of(overrides).is_some()).then_some("LogAppendTime")
    }

    /// Returns whether the chain of targets that starts at `topic` leads back to it.
    #[must_use]
    pub fn is_in_loop(topic: &str, image: &MetadataImage) -> bool {
        let mut visited = BTreeSet::new();
        let mut current = topic;
        while visited.insert(current) {
            match image.topic_by_name(current).and_then(|topic| Self::target_of(topic.configs())) {
                Some(target) => current = target,
                None => return false,
            }
        }
        current == topic
    }
}

impl TopicConfig {
    /// Returns whether the topic is a schedule.
    #[must_use]
    #[inline]
    pub fn is_schedule(&self) -> bool {
        self.schedule.target.is_some()
    }

    /// Checks that a schedule has no setting that could remove a pending record, or hide its append time.
    pub(super) fn check_schedule(&self, is_set: impl Fn(&str) -> bool) -> Result<(), ConfigError> {
        let conflict = if self.cleanup_policy.compact {
            "cleanup.policy=compact"
        } else if self.tiering.is_enabled {
            "remote.storage.enable=true"
        } else if is_set(TIMESTAMP_TYPE) && !self.log_append_time {
            "message.timestamp.type=CreateTime"
        } else {
            return Ok(());
        };
        Err(ConfigError::new(TARGET_CONFIG, format!("a schedule cannot have {conflict}")))
    }

    /// Replaces the inherited values that a schedule cannot have. The broker's defaults may change at any time.
    pub(in crate::config) fn apply_schedule(&mut self) {
        if self.is_schedule() {
            self.log_append_time = true;
            self.cleanup_policy.compact = false;
        }
    }
}
