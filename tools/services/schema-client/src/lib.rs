//! A client of Confluent's Schema Registry API, and conversion of records with the schemas of a registry.
//!
//! Invariants:
//! - The responses of a registry are untrusted: their size, and the number and depth of references, are bounded.
//! - Credentials go only to the configured URLs, and appear in no message.

mod api;
mod local;
mod records;
mod remote;

pub use api::{Client, Definition, Reference, Transport, Version};
pub use corelog_schema::{Format, JsonStyle};
pub use local::Local;
pub use records::{Decoded, Decoder, Encoder, Part};
pub use remote::{Remote, URL_KEY};

/// A request or a conversion failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No registry responded.
    #[error("{0}")]
    Unreachable(String),
    /// The registry responded with an error.
    #[error("{message} (HTTP status {status})")]
    Rejected {
        /// The HTTP status.
        status: u16,
        /// The `error_code`, such as 40401 for an unknown subject, or 0.
        code: u64,
        /// The registry's explanation.
        message: String,
    },
    /// A response is not one of a schema registry.
    #[error("unexpected response from the schema registry: {0}")]
    Protocol(String),
    /// A schema is unusable, or a record does not match it.
    #[error(transparent)]
    Schema(#[from] corelog_schema::Error),
}

/// The result of this crate's functions.
pub type Result<T> = std::result::Result<T, Error>;
