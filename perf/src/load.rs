//! Load generator: minimal Kafka clients, cheap enough that the broker is the bottleneck.
//!
//! Scheduling, latency matching, verification and parsing do no I/O and take the time as an argument. The event loop is
//! in [`worker`]. `README.md` describes the method.

pub mod batch_pool;
pub mod batch_template;
pub mod client_set;
pub mod connect_latency;
pub mod consumer;
pub mod context;
pub mod distribution;
pub mod drain;
pub mod e2e_latency;
pub mod endpoint;
mod epoll;
pub mod fetch_parser;
pub mod interval_stats;
pub mod pipeline;
pub mod producer;
pub mod schedule;
pub mod sink;
pub mod size_estimate;
pub mod socket;
pub mod storm;
pub mod verify;
pub mod worker;
pub mod worker_pool;

/// Client id sent in every request.
pub const CLIENT_ID: &str = "corelog-bench";
