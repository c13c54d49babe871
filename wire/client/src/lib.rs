//! A sans-I/O Kafka client with a small blocking socket driver.
//!
//! Invariants:
//! - The [`client`] is deterministic: events and time go in, actions come out. Only the [`driver`] performs I/O.
//! - Every accepted record and every call completes exactly once, within its timeout.
//! - A malformed response never causes a panic or unbounded allocation.
//!
//! [`client`] has an example without I/O, and [`driver`] has examples with sockets. The README explains the design.

pub mod acls;
pub mod address;
pub mod admin;
pub mod call;
pub mod client;
pub mod cluster;
pub mod cluster_admin;
pub mod connection;
pub mod connection_list;
pub mod consumer;
pub mod driver;
pub mod fetch;
pub mod group_member;
pub mod groups;
pub mod health;
pub mod limits;
pub mod load;
pub mod log_copy;
pub mod metadata;
pub mod migration;
mod offset_fetch;
pub mod offsets;
pub mod producer;
pub mod quotas;
pub mod security;
pub mod share;
pub mod time_lag;
pub mod transactional_producer;
pub mod transactions;
pub mod users;

/// The protocol crate, for callers that encode their own requests.
pub use corelog_wire as wire;

/// Formats an optional error detail as a `": detail"` suffix.
fn detail(text: &Option<String>) -> String {
    text.as_ref().map_or_else(String::new, |text| format!(": {text}"))
}
