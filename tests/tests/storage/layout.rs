//! Data directory layout tests.

mod multi_shard;
mod world;
