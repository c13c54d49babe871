//! Replica state above storage: roles, the high watermark and replication.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod fetcher;
mod follower_sessions;
pub mod high_watermarks;
mod leader;
mod low_disk;
mod protocol;
pub mod replica;
pub mod replica_manager;
pub mod rpc;
pub mod share_state;
mod throttle;
pub mod transactions;
