//! Where a shard's identifiers for the host come from.
//!
//! Invariant: neither an [`OpId`] nor a [`FileId`] is given out twice in the life of a shard.

use crate::io::{FileId, OpId};
use crate::types::ShardId;
use corelog_wire::ids::TopicId;

/// How far apart the ids of two shards begin: no shard ever gives out so many.
const PER_SHARD: u64 = 1 << 48;

/// The one source of a shard's [`OpId`]s and [`FileId`]s.
#[derive(Debug, Default)]
pub struct Ids {
    ops: u64,
    files: u64,
}

impl Ids {
    /// A source that has given out nothing.
    pub const fn new() -> Self {
        Self { ops: 0, files: 0 }
    }

    /// A source for a shard of several, whose ids no other shard gives out.
    pub const fn of_shard(shard: ShardId) -> Self {
        let first = shard.0 as u64 * PER_SHARD;
        Self { ops: first, files: first }
    }

    /// An operation id that was never given out before.
    pub fn op(&mut self) -> OpId {
        self.ops += 1;
        OpId(self.ops)
    }

    /// A file id that was never given out before.
    pub fn file(&mut self) -> FileId {
        self.files += 1;
        FileId(self.files)
    }
}

/// Draws from a seeded generator (SplitMix64): identifiers that hardly ever meet.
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
    fn ids_are_never_given_out_twice() {
        let mut ids = Ids::new();
        assert_ne!(ids.op(), ids.op());
        assert_ne!(ids.file(), ids.file());
        assert_eq!(Ids::of_shard(ShardId(3)).file().shard(), ShardId(3));
    }
}
