//! Crash tests that inject real faults into a broker process.

use std::time::Duration;

mod ballast;
pub mod full;
mod invariants;
pub mod limits;
pub mod matrix;
mod model;
pub mod mounts;
pub mod points;
pub mod power;
mod producer;
pub mod time;
pub mod volatile_disk;
pub mod world;

/// Time for a broker to exit after its connections have closed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
