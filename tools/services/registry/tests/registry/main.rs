//! The registry without I/O, on a model of `_schemas`. `tools/tests/cli/registry.rs` runs it on real brokers.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod clients;
mod foreign_records;
mod model;
mod rest;
mod simulation;
