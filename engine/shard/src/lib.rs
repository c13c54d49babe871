//! The sans-I/O core of one shard: the Kafka server and its API handlers, on top of partitions and coordinators.
//!
//! This crate has no I/O, clock, threads or entropy of its own. The reactor in `corelog-engine`, or the simulator,
//! passes timestamped [events](corelog_base::io::Event) to a [`shard::Shard`] and executes the resulting
//! [actions](corelog_base::io::Action). The crate's README describes the design, including startup recovery.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod clients;
mod context;
mod epoch_bumps;
mod fetch_session;
mod fetch_watches;
mod handlers;
pub mod node;
mod purgatory;
mod quota;
pub mod recovery;
pub mod security;
mod server;
pub mod shard;
mod telemetry;
#[cfg(test)]
mod tests;
