//! Deterministic simulation of the broker's environment.
//!
//! The same seed and calls produce the same run. [`world`] simulates a broker or a cluster with disks, network and
//! clients; [`node`] is a broker that a test drives step by step.

pub mod clock;
mod content;
pub mod disk;
pub mod history;
pub mod indexes;
mod namespace;
mod network;
pub mod node;
pub mod plan;
mod process;
pub mod random;
mod replicas;
pub mod report;
pub mod snapshots;
mod timer;
pub mod trace;
mod values;
pub mod workload;
pub mod world;
