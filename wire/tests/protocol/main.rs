//! Tests of message encoding, decoding and framing.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod allocations;
mod captured_batches;
mod fixtures;
mod frames;
mod round_trip;
