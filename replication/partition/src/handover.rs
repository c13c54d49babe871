//! Passes partitions between the shards of a node, when the metadata gives them another owner.
//!
//! At any time at most one shard *holds* a partition, and only that one may have a log for it or touch its directory. That is
//! the owner, except during a move. A holder that is not the owner releases its log, if it has one, and sends the partition
//! to the owner that it knows then. If the ownership has changed again, the receiver passes it on.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use corelog_base::types::ShardId;
use corelog_storage::{PartitionId, ReleasedLog};
use corelog_wire::ids::TopicId;

/// A topic id and a partition index.
pub(crate) type Key = (TopicId, i32);

/// A message between the shards of a node.
#[derive(Debug)]
pub struct HandoverMessage(pub(crate) Message);

#[derive(Debug)]
pub(crate) enum Message {
    Transfer(Box<Transfer>),
    /// The sender has journaled the log with this identity, or its topic is deleted.
    TakenOver(Key, u64),
}

/// A partition on its way to the next holder.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) key: Key,
    pub(crate) from: ShardId,
    /// The offset that the sender had applied. The receiver waits for it.
    pub(crate) metadata_offset: u64,
    pub(crate) log: Option<ReleasedLog>,
}

/// A log whose state is being journaled. It has no replica yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Takeover {
    pub(crate) key: Key,
    pub(crate) from: ShardId,
    pub(crate) identity: u64,
}

/// The moves that one shard takes part in.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    /// The partitions that this shard holds but does not own, or owns but does not hold.
    moving: BTreeSet<Key>,
    received: Vec<Transfer>,
    pub(crate) takeovers: BTreeMap<PartitionId, Takeover>,
    /// The partitions whose release has failed, and that this shard asks to own again.
    pub(crate) failed: Vec<Key>,
    pub(crate) outbox: VecDeque<(ShardId, HandoverMessage)>,
}

impl Handovers {
    #[inline]
    pub(crate) fn holds(&self, key: Key, is_owner: bool) -> bool {
        is_owner != self.moving.contains(&key)
    }

    pub(crate) fn set_held(&mut self, key: Key, is_owner: bool, is_held: bool) {
        if is_owner == is_held {
            self.moving.remove(&key);
        } else {
            self.moving.insert(key);
        }
    }

    pub(crate) fn handle_topic_deleted(&mut self, topic_id: TopicId) {
        self.moving.retain(|key| key.0 != topic_id);
    }

    pub(crate) fn send(&mut self, to: ShardId, message: Message) {
        self.outbox.push_back((to, HandoverMessage(message)));
    }

    pub(crate) fn receive(&mut self, transfer: Transfer) {
        self.received.push(transfer);
    }

    /// Returns a received partition whose sender had applied no metadata beyond `applied`.
    #[inline]
    pub(crate) fn poll_received(&mut self, applied: u64) -> Option<Transfer> {
        let at = self.received.iter().position(|transfer| transfer.metadata_offset <= applied)?;
        Some(self.received.swap_remove(at))
    }

    /// Returns the number of partitions that wait to leave or to arrive.
    pub(crate) fn moving(&self) -> usize {
        self.moving.len()
    }
}
