//! Clusters of real processes on loopback and in network namespaces. Network faults are in `tests/compat` and in the simulator.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod deployments;
mod dev;
mod discovery;
mod distributed_bench;
mod followers;
mod healing;
mod keys;
mod limits;
mod log_dirs;
mod membership;
mod overlapping_faults;
mod refusals;
mod repair;
mod replication;
mod rewind;
mod roles;
mod single_node;
mod tiering;
mod upgrade;

/// Returns `count` distinct values of about 1 KB.
fn values(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{prefix}-{index:01000}")).collect()
}
