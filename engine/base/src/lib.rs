//! The vocabulary of the broker's sans-I/O crates: identifiers, limits, configuration, I/O events and actions, and metrics.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod config;
pub mod fair_limit;
pub mod ids;
pub mod internal_topics;
pub mod io;
pub mod job;
pub mod limits;
pub mod metrics;
pub mod pattern;
pub mod store;
pub mod token_bucket;
pub mod types;
