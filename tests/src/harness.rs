//! The `corelog-harness` crate, plus a raw protocol client and a client for clusters.

pub mod client;
pub mod cluster_client;
pub mod groups;

pub use corelog_harness::*;
