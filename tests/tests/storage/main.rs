//! Storage and recovery tests on the fault-injecting in-memory disk.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod adoption;
mod disk_differential;
mod formats;
mod journal;
mod layout;
mod partial_restore;
mod power_loss;
mod tiered_snapshots;
mod upload_cost;
