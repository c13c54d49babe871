//! The `corelog-harness` crate, plus a raw protocol client.

pub mod client;
pub mod groups;

pub use corelog_harness::*;
