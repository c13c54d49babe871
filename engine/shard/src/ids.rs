//! Allocation of [`OpId`]s and [`FileId`]s. The log store, the metadata log and the superblock use disjoint ranges.

use crate::io::{FileId, OpId, OpOwner, StorageTask};
use crate::types::ShardId;
use corelog_wire::ids::TopicId;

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
    pub(crate) const fn owned_by(shard: ShardId, owner: OpOwner) -> Self {
        Self { shard, owner, ops: 0, files: (shard.0 as u64) << 48 | owner.tag() << 44 }
    }

    /// Allocates an operation id for the allocator's owner.
    pub fn op(&mut self) -> OpId {
        self.ops += 1;
        OpId::new(self.shard, self.ops, self.owner)
    }

    /// Allocates an operation id for a task of the log store.
    pub(crate) fn op_for(&mut self, task: StorageTask) -> OpId {
        self.ops += 1;
        OpId::new(self.shard, self.ops, OpOwner::Storage(task))
    }

    /// Allocates a file id.
    pub fn file(&mut self) -> FileId {
        self.files += 1;
        FileId(self.files)
    }
}

/// Generates a pseudorandom topic id (SplitMix64).
pub(crate) fn draw_topic_id(state: &mut u64) -> TopicId {
    let mut next = || {
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = *state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    };
    let (high, low) = (next(), next());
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
