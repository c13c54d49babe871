//! Runs the sans-I/O shards: one reactor per core, I/O backends, networking, configuration and metrics.
//!
//! See the crate's `README.md` for an overview.

pub mod admin;
mod audit;
pub mod broker;
pub mod config;
mod log;
pub mod metrics;
pub mod net;
pub mod node;
pub mod panics;
pub mod peer;
pub mod reactor;
pub mod remote;
pub mod runtime;
pub mod sasl;
mod stats;
mod systemd;
pub mod tls;
