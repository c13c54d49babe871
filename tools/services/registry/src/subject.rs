//! Subject names. `:.CONTEXT:NAME` is in a context of its own, which has separate ids.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Code, Result};

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// A context without subjects, whose config and mode are the defaults of all others.
const GLOBAL_CONTEXT: &str = ".__GLOBAL";
const NAME_BYTES_MAX: usize = 1024;

/// A subject, or with an empty name a whole context.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Subject {
    /// Starts with a dot.
    pub(crate) context: Arc<str>,
    pub(crate) name: Arc<str>,
}

impl Subject {
    /// Parses `text`, which is in `context` unless it names another.
    pub(crate) fn parse(text: &str, context: &str) -> Self {
        let (context, name) = match text.strip_prefix(':').filter(|rest| rest.starts_with('.')) {
            Some(rest) => rest.split_once(':').unwrap_or((rest, "")),
            None => (context, text),
        };
        Self { context: context.into(), name: name.into() }
    }

    pub(crate) fn is_context(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns whether `other` is this subject, or is in this context.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.context == other.context && (self.is_context() || self.name == other.name)
    }

    /// Returns the places at which a config or mode applies to this subject, the most specific first.
    pub(crate) fn scopes(&self) -> [Self; 3] {
        [self.clone(), Self::parse("", &self.context), Self::parse("", GLOBAL_CONTEXT)]
    }

    /// Checks a name that is about to be stored.
    pub(crate) fn check(&self) -> Result<()> {
        let is_valid = |text: &str| text.len() <= NAME_BYTES_MAX && !text.chars().any(char::is_control);
        let is_reserved = &*self.context == GLOBAL_CONTEXT && !self.is_context();
        if is_valid(&self.context) && is_valid(&self.name) && !is_reserved {
            return Ok(());
        }
        Err(Code::InvalidSubject.with(format_args!(
            "A subject has at most {NAME_BYTES_MAX} bytes, no control characters, and is not in {GLOBAL_CONTEXT}."
        )))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if &*self.context != DEFAULT_CONTEXT || self.name.starts_with(":.") {
            write!(f, ":{}:", self.context)?;
        }
        f.write_str(&self.name)
    }
}

impl Serialize for Subject {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Subject {
    /// Null is the default context.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        Ok(Self::parse(&text.unwrap_or_default(), DEFAULT_CONTEXT))
    }
}
