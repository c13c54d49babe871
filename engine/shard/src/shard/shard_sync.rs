//! Metadata consistency between the shards of a node.
//!
//! A sub-request is deferred until this shard has applied the metadata that its origin had. It delays later requests from
//! that origin only.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::types::{ShardId, ShardTopology};

use crate::handlers::messages::ShardRequest;

/// The sub-requests that wait for this shard to apply metadata.
pub(super) struct ShardSync {
    /// Per origin shard: requests with the metadata offset that they require.
    deferred: Vec<VecDeque<(u64, ShardRequest)>>,
}

impl ShardSync {
    pub(super) fn new(topology: ShardTopology) -> Self {
        Self { deferred: (0..topology.shard_count).map(|_| VecDeque::new()).collect() }
    }

    /// Queues a sub-request that needs the metadata up to `metadata_offset`.
    pub(super) fn defer(&mut self, origin: ShardId, metadata_offset: u64, request: ShardRequest) {
        self.deferred[usize::from(origin.0)].push_back((metadata_offset, request));
    }

    /// Returns the next request from `origin` if it needs no metadata beyond `applied`.
    pub(super) fn poll_request(&mut self, origin: ShardId, applied: u64) -> Option<ShardRequest> {
        let (_, request) = self.deferred[usize::from(origin.0)].pop_front_if(|(required, _)| *required <= applied)?;
        Some(request)
    }
}
