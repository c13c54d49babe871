//! Compatibility tests that run librdkafka against a real broker process.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod admin;
mod clients;
mod cluster_faults;
mod committed_offsets;
mod compacted_replicas;
mod compaction;
mod configs;
mod group_faults;
mod idempotence;
mod interop;
mod many_connections;
mod planned_moves;
mod quotas;
mod transactions;
mod upgrade;
