//! Kafka 4.4 broker keys that have no effect in Corelog.
//!
//! They are validated, stored, described and altered like other keys, so that existing files and tools work. Types,
//! ranges and defaults are Kafka's. Internal keys are in [`super::undocumented`].

use Kind::{AnyCase, Choice, Class, Double, Int, List, Long, Password, Short, Text};

use super::BrokerConfig;
use crate::config::key::{ConfigKey, Effect, Kind};

/// Builds a table from `name, type => default, documentation;` entries.
macro_rules! ignored {
    ($($name:literal, $kind:expr => $default:expr, $doc:literal;)*) => {
        &[$(ConfigKey {
            name: $name,
            kind: $kind,
            default: $default,
            synonyms: &[],
            doc: $doc,
            effect: Effect::Ignored,
        }),*]
    };
}

const I32_MAX: i64 = i32::MAX as i64;
const I32_MIN: i64 = i32::MIN as i64;

mod cluster;
mod groups;
mod security;
mod storage;

const FAMILIES: [&[ConfigKey<BrokerConfig>]; 4] = [cluster::KEYS, groups::KEYS, security::KEYS, storage::KEYS];

/// Iterates over all ignored keys.
pub(super) fn keys() -> impl Iterator<Item = &'static ConfigKey<BrokerConfig>> {
    FAMILIES.into_iter().flatten()
}
