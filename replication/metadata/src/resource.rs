//! Config resources (groups, client metrics subscriptions) and client quota entities.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use crate::codec::{DecodeError, EncodeError, Field, encoded, encoded_fields};

encoded! {
    /// A config resource other than a topic or broker. It exists while it has at least one config.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum ConfigResource: u8, else InvalidFlag {
        /// A group, by its id.
        Group(id: String) = 1,
        /// A client metrics subscription (KIP-714), by name.
        ClientMetrics(name: String) = 2,
    }
}

impl ConfigResource {
    /// The group id or subscription name.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Group(name) | Self::ClientMetrics(name) => name,
        }
    }
}

/// The name in one component of a quota entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaName {
    /// The default entity, which applies when no named quota matches.
    Default,
    /// A specific name.
    Named(String),
}

impl Field for Option<QuotaName> {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        match self {
            None => 0_u8.write(out),
            Some(QuotaName::Default) => 1_u8.write(out),
            Some(QuotaName::Named(name)) => (2_u8, name.clone()).write(out),
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        match u8::read(input)? {
            0 => Ok(None),
            1 => Ok(Some(QuotaName::Default)),
            2 => Ok(Some(QuotaName::Named(String::read(input)?))),
            tag => Err(DecodeError::InvalidFlag(tag)),
        }
    }
}

impl QuotaName {
    /// Converts to the wire representation, where null denotes the default.
    #[must_use]
    pub fn as_option(&self) -> Option<&str> {
        match self {
            Self::Default => None,
            Self::Named(name) => Some(name),
        }
    }

    /// Converts from the wire representation.
    #[must_use]
    pub fn from_option(name: Option<&str>) -> Self {
        name.map_or(Self::Default, |name| Self::Named(name.to_string()))
    }
}

encoded! {
    /// A client quota entity (KIP-546). At least one component is set, and `ip` excludes the others.
    #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    pub struct QuotaEntity {
        /// The user.
        pub user: Option<QuotaName>,
        /// The client id.
        pub client_id: Option<QuotaName>,
        /// The client's address.
        pub ip: Option<QuotaName>,
    }
}

impl QuotaEntity {
    /// Returns whether the components form a valid combination with non-empty names.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let named = [&self.user, &self.client_id, &self.ip];
        let has_name = |part: &&Option<QuotaName>| **part != Some(QuotaName::Named(String::new()));
        match (&self.user, &self.client_id, &self.ip) {
            (None, None, None) => false,
            (None, None, Some(_)) | (_, _, None) => named.iter().all(has_name),
            _ => false,
        }
    }
}

/// A quota value, stored as `f64` bits so that it can implement `Eq`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct QuotaLimit(u64);

encoded_fields!(QuotaLimit: 0);

impl QuotaLimit {
    /// Wraps `value`.
    #[must_use]
    pub fn new(value: f64) -> Self {
        Self(value.to_bits())
    }

    /// The value.
    #[must_use]
    pub fn value(self) -> f64 {
        f64::from_bits(self.0)
    }

    pub(crate) fn bits(self) -> u64 {
        self.0
    }

    pub(crate) fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(crate) fn is_valid(self) -> bool {
        self.value() > 0.0
    }
}

impl fmt::Debug for QuotaLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QuotaLimit({})", self.value())
    }
}
