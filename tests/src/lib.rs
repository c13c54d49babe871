//! Test support: a harness for broker processes, crash scenarios and the deterministic simulator.

pub mod crash;
pub mod harness;
pub mod sim;
