//! Client connections: accepting, limits, framing and timeouts.
//!
//! This module knows nothing of the Kafka protocol beyond the length prefix of a frame.

pub(crate) mod admission;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod distributor;
pub(crate) mod frame_decoder;
pub(crate) mod handoff;
pub mod limiter;
pub mod listener;
