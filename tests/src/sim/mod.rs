//! Deterministic simulation of the broker's environment.
//!
//! The same seed and calls produce the same run. [`world`] simulates a broker or a cluster with disks, network and
//! clients; [`node`] is a broker that a test drives step by step.

pub mod backlogs;
mod bucket;
pub mod clock;
pub mod conversion;
mod copies;
pub mod history;
pub mod indexes;
mod network;
pub mod node;
pub mod plan;
mod process;
mod replicas;
pub mod report;
pub mod snapshots;
pub mod tiered_node;
mod timer;
pub mod trace;
mod values;
pub mod workload;
pub mod world;

pub use corelog_test_disk::{self as disk, objects, random};
