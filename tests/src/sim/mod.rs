//! Deterministic simulation of the broker's environment.
//!
//! The same seed and calls produce the same run. [`world`] simulates a broker with its disk, network and clients;
//! [`node`] is a broker that a test drives step by step.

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
pub mod report;
pub mod snapshots;
mod timer;
pub mod trace;
mod values;
pub mod workload;
pub mod world;
