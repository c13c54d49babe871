//! The real broker under real faults, and the check that it keeps its promises.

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

/// How long a broker may take to end that has hung up on its clients.
const END_MAX: Duration = Duration::from_secs(30);
