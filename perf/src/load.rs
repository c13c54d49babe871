//! The load generator: applications that produce and consume through complete Kafka clients.
//!
//! ```text
//! LoadSpec -> Generator -> a Worker per thread -> Producer and Consumer, each with a client of its own
//!                               |
//!                               +-> IntervalStats -> worker_pool -> Measurement
//! ```
//!
//! Batching, retries and groups are the client's work. Producers and consumers do no I/O. `README.md` describes the method.

pub mod connect_latency;
mod consumer;
pub mod context;
pub mod distribution;
pub mod endpoint;
pub mod generator;
pub mod interval_stats;
pub mod pipeline;
mod producer;
pub mod records;
pub mod schedule;
pub mod spec;
pub mod storm;
pub mod verify;
mod watch;
pub mod worker;
pub mod worker_pool;

/// Client id sent in every request.
pub const CLIENT_ID: &str = "corelog-bench";
