//! Protocol-level tests against a real broker process.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod api_versions;
mod authorization;
mod bad_input;
mod config_effects;
mod conversion;
mod delete_topics;
mod group_protocol;
mod index_files;
mod large_group;
mod large_records;
mod log_admin;
mod log_dirs;
mod memory;
mod metrics;
mod real_configs;
mod segment_reads;
mod stalled_shard;
mod topic_admin;
mod transactions;
mod unprivileged;
