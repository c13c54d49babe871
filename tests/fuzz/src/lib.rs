//! Fuzz targets.
//!
//! Each target accepts arbitrary bytes and panics if an invariant is violated. `tests/fuzz/run` drives them with
//! libFuzzer; `tests/corpus.rs` replays the stored inputs as an ordinary test.

pub mod client;
pub mod config;
pub mod corpus;
mod corruption;
mod disk;
pub mod disk_formats;
pub mod messages;
mod node;
pub mod requests;
pub mod sasl;
pub mod schemas;
pub mod targets;
pub mod tls;
pub mod work;
