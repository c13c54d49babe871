//! Journal and superblock tests on the fault-injecting disk.

mod corruption;
mod formats;
mod power_loss;
mod superblock;
mod world;
