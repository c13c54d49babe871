//! Several shards in one data directory: who has which files, and that each is judged for itself.

mod multi_shard;
mod world;
