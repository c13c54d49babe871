//! Crash and corruption tests against a real broker process.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod corruption;
mod kill_cycles;
mod matrix;
