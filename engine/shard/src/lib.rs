//! The sans-I/O core of one shard: storage, partitions, coordinators and the Kafka API handlers.
//!
//! This crate has no I/O, clock, threads or entropy of its own. The reactor in `corelog-engine`, or the simulator,
//! passes timestamped [`io::Event`]s to a [`shard::Shard`] and executes the resulting [`io::Action`]s. The crate's
//! README specifies the on-disk formats and durability ordering.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod config;
mod context;
pub mod control;
mod coordinator;
mod handlers;
pub mod ids;
pub mod io;
pub mod limits;
pub mod metadata;
pub mod metrics;
pub mod node;
mod partition;
mod pattern;
mod quota;
pub mod recovery;
mod security;
mod server;
pub mod shard;
mod share;
pub mod storage;
mod telemetry;
pub mod types;
