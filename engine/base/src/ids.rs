//! Allocation of [`OpId`]s and [`FileId`]s. The log store, the metadata log and the superblock use disjoint ranges.

use corelog_wire::ids::TopicId;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use crate::io::{FileId, OpId, OpOwner, StorageTask};
use crate::types::ShardId;

/// The id allocator of one component of a shard.
#[derive(Debug)]
pub struct Ids {
    shard: ShardId,
    owner: OpOwner,
    ops: u64,
    files: u64,
}

impl Default for Ids {
    fn default() -> Self {
        Self::new()
    }
}

impl Ids {
    /// Creates the allocator of shard 0's log store.
    pub const fn new() -> Self {
        Self::of_shard(ShardId(0))
    }

    /// Creates the allocator of a shard's log store. Its [`Self::op`] ids belong to the journal.
    pub const fn of_shard(shard: ShardId) -> Self {
        Self::owned_by(shard, OpOwner::Storage(StorageTask::Journal))
    }

    /// Creates the allocator of `owner`. There must be only one per shard and owner.
    pub const fn owned_by(shard: ShardId, owner: OpOwner) -> Self {
        Self { shard, owner, ops: 0, files: (shard.0 as u64) << 48 | owner.tag() << 44 }
    }

    /// Allocates an operation id for the allocator's owner.
    #[inline]
    pub fn op(&mut self) -> OpId {
        self.ops += 1;
        OpId::new(self.shard, self.ops, self.owner)
    }

    /// Allocates an operation id for a task of the log store.
    #[inline]
    pub fn op_for(&mut self, task: StorageTask) -> OpId {
        self.ops += 1;
        OpId::new(self.shard, self.ops, OpOwner::Storage(task))
    }

    /// Allocates a file id.
    #[inline]
    pub fn file(&mut self) -> FileId {
        self.files += 1;
        FileId(self.files)
    }
}

/// Generates a random id and advances `state`, the seed of the next id.
pub fn random_topic_id(state: &mut u64) -> TopicId {
    let mut rng = SplitMix64::seed_from_u64(*state);
    let high = rng.next_u64();
    let low = rng.next_u64();
    // Skip the two outputs: SplitMix64 is a counter with this step, and does not expose its state.
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(2));
    TopicId((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_carry_shard_and_owner() {
        for owner in OpOwner::BY_TAG {
            let op = OpId::new(ShardId(2), u64::MAX, owner);
            assert_eq!((op.shard(), op.owner()), (ShardId(2), owner));
        }
        assert_ne!(Ids::new().file(), Ids::owned_by(ShardId(0), OpOwner::Metadata).file());
        let mut ids = Ids::new();
        assert_ne!(ids.op(), ids.op());
        assert_ne!(ids.file(), ids.file());
        assert_eq!(Ids::of_shard(ShardId(3)).file().shard(), ShardId(3));
    }
}
