//! The journal and the superblock on the disk that lies.

mod corruption;
mod formats;
mod power_loss;
mod superblock;
mod world;
