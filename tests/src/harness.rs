//! The `corelog-harness` crate, plus a raw protocol client, a client for clusters, and network namespaces.

pub mod client;
pub mod cluster_client;
pub mod groups;
pub mod network;

pub use corelog_harness::*;
