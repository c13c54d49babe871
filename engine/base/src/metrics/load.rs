//! The interface through which a shard reads the recent load of its node.

use alloc::vec::Vec;
use core::fmt::Debug;

use corelog_wire::api::describe_cluster::{LoadSample, ShardLoad};

/// The load samples of a node, which another thread takes.
pub trait LoadSource: Debug + Send + Sync {
    /// Returns the samples of the last `window_ms`, oldest first, and the shards of the latest one. Never blocks.
    fn recent(&self, window_ms: i32) -> (Vec<LoadSample>, Vec<ShardLoad>);
}
