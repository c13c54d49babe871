//! Configuration errors. Messages use Kafka's key terms, because scripts match on them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};

use thiserror::Error;

use super::nearest::nearest;

/// An unknown key or invalid value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{key}: {kind}")]
pub struct ConfigError {
    /// The offending key.
    pub key: String,
    /// The reason for the rejection.
    pub kind: ConfigErrorKind,
}

/// The reason for a [`ConfigError`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfigErrorKind {
    /// The named resource type has no such key.
    #[error("unknown {0} config name{1}")]
    UnknownKey(&'static str, Hint),
    /// The key is static.
    #[error("cannot be updated dynamically; set it at startup")]
    NotDynamic,
    /// The value is not a boolean.
    #[error("expected value to be either true or false, got \"{0}\"")]
    NotBoolean(String),
    /// The value is not a number of the named type.
    #[error("not a number of type {1}: \"{0}\"")]
    NotNumber(String, &'static str),
    /// The value is below the given minimum.
    #[error("value must be at least {1}, got {0}")]
    TooSmall(String, String),
    /// The value is above the given maximum.
    #[error("value must be no more than {1}, got {0}")]
    TooLarge(String, String),
    /// The value is not among the given choices.
    #[error("string must be one of: {choices}; got \"{0}\"", choices = .1.join(", "))]
    NotOneOf(String, &'static [&'static str]),
    /// The value does not have the given syntax.
    #[error("\"{0}\" is not {1}")]
    Malformed(String, &'static str),
    /// The value violates a key-specific or cross-key constraint.
    #[error("{0}")]
    Constraint(String),
    /// Like [`Self::Constraint`], with a text that continues a sentence whose subject is the key.
    #[error("{0}")]
    Requirement(String),
}

/// Suggestion appended to an unknown-key error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Hint {
    /// No suggestion.
    #[error("")]
    None,
    /// A key with a similar name exists.
    #[error("; did you mean {0}?")]
    Similar(&'static str),
    /// A broker key was set on a topic.
    #[error("; this is a broker config")]
    BrokerKey,
    /// A topic key without a broker synonym was set on a broker.
    #[error("; this is a topic config")]
    TopicKey,
    /// A topic key was used in place of this broker synonym.
    #[error("; the broker default for this topic config is {0}")]
    Synonym(&'static str),
}

impl<T: Into<String>> From<T> for ConfigErrorKind {
    fn from(constraint: T) -> Self {
        Self::Constraint(constraint.into())
    }
}

impl ConfigError {
    pub(crate) fn new(key: &str, kind: impl Into<ConfigErrorKind>) -> Self {
        Self { key: key.into(), kind: kind.into() }
    }

    /// Creates an unknown-key error that suggests the closest of `names`.
    pub(super) fn unknown(key: &str, resource: &'static str, names: impl Iterator<Item = &'static str>) -> Self {
        Self::new(key, ConfigErrorKind::UnknownKey(resource, nearest(key, names).map_or(Hint::None, Hint::Similar)))
    }

    /// Formats the `error_message` of the response to a request that set `configs`.
    pub fn client_message(&self, configs: &BTreeMap<String, String>) -> String {
        let Self { key, kind } = self;
        // The message quotes the value before the reason.
        let mut reason = match kind {
            ConfigErrorKind::TooSmall(_, min) => format!("value must be at least {min}"),
            ConfigErrorKind::TooLarge(_, max) => format!("value must be no more than {max}"),
            ConfigErrorKind::NotOneOf(_, choices) => format!("string must be one of: {}", choices.join(", ")),
            _ => kind.to_string(),
        };
        if !matches!(kind, ConfigErrorKind::Constraint(_)) {
            reason[..1].make_ascii_uppercase();
        }
        match (kind, configs.get(key)) {
            (ConfigErrorKind::UnknownKey("client metrics", hint), _) => {
                format!("Unknown client metrics configuration: {key:.256}{hint}")
            }
            (ConfigErrorKind::UnknownKey(resource, hint), _) => {
                format!("Unknown {resource} config name: {key:.256}{hint}")
            }
            (ConfigErrorKind::Requirement(requirement), _) => format!("{key} {requirement}"),
            (ConfigErrorKind::NotDynamic, _) => format!("Cannot update these configs dynamically: [{key}]"),
            (_, Some(value)) => format!("Invalid value {value:.128} for configuration {key}: {reason:.1024}"),
            (_, None) => format!("Invalid value for configuration {key}: {reason:.1024}"),
        }
    }
}
