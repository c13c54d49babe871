//! Runs the sans-I/O shards: one reactor per core, I/O backends, networking, configuration and metrics.
//!
//! See the crate's `README.md` for an overview.

pub mod admin;
pub mod broker;
pub mod config;
pub mod metrics;
pub mod net;
pub mod node;
pub mod reactor;
pub mod runtime;
mod stats;
