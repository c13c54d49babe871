//! Metadata consistency between the shards of a node.
//!
//! Invariants:
//! - A proposal completes only after every shard has applied it.
//! - A sub-request is deferred until this shard has applied the metadata that its origin had. It delays later requests
//!   from that origin only.

use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::types::{ShardId, ShardTopology};
use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::ProposalId;

use crate::handlers::messages::ShardRequest;

/// A committed proposal that some shard has yet to apply.
struct UnappliedProposal {
    offset: u64,
    id: ProposalId,
    result: Result<(), Rejection>,
}

/// The requests and proposals that wait for a shard to apply metadata.
pub(super) struct ShardSync {
    /// Per origin shard: requests with the metadata offset that they require.
    deferred: Vec<VecDeque<(u64, ShardRequest)>>,
    /// On the metadata shard: the offset that each shard has applied.
    applied: Vec<u64>,
    /// On the metadata shard: ordered by offset.
    proposals: VecDeque<UnappliedProposal>,
}

impl ShardSync {
    pub(super) fn new(topology: ShardTopology, metadata_offset: u64) -> Self {
        let shards = topology.shard_count as usize;
        let deferred = (0..shards).map(|_| VecDeque::new()).collect();
        Self { deferred, applied: vec![metadata_offset; shards], proposals: VecDeque::new() }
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

    /// Holds back the result of the proposal at `offset` until all shards have applied it.
    pub(super) fn track_proposal(&mut self, offset: u64, id: ProposalId, result: Result<(), Rejection>) {
        self.proposals.push_back(UnappliedProposal { offset, id, result });
    }

    pub(super) fn set_applied(&mut self, shard: ShardId, offset: u64) {
        self.applied[usize::from(shard.0)] = offset;
    }

    /// Returns the next proposal that all shards have applied.
    pub(super) fn poll_proposal(&mut self) -> Option<(ProposalId, Result<(), Rejection>)> {
        let everywhere = *self.applied.iter().min().expect("a node has at least one shard");
        let proposal = self.proposals.pop_front_if(|proposal| proposal.offset <= everywhere)?;
        Some((proposal.id, proposal.result))
    }
}
