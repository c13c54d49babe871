//! Kafka 4.4 broker keys that have no effect in Corelog.
//!
//! They are validated, stored, described and altered like other keys, so that existing files and tools work. Types,
//! ranges and defaults are Kafka's. Internal keys are in [`super::undocumented`].

use super::BrokerConfig;
use crate::config::key::{ConfigKey, I32_MAX, I32_MIN, keys};

mod cluster;
mod groups;
mod security;
mod storage;

const FAMILIES: [&[ConfigKey<BrokerConfig>]; 4] = [cluster::KEYS, groups::KEYS, security::KEYS, storage::KEYS];

/// Iterates over all ignored keys.
pub(super) fn keys() -> impl Iterator<Item = &'static ConfigKey<BrokerConfig>> {
    FAMILIES.into_iter().flatten()
}
