//! The indexes through which a change of a partition reaches the fetches and fetch sessions that wait for it.
//!
//! An owner that serves a sub-fetch *subscribes* the origin shard to its partitions. The origin keeps their offsets, and
//! needs no further message for a consumer that has read everything. The next change ends the subscription with one
//! notification, however many consumers the origin has.
//!
//! Invariants:
//! - While an origin has the offsets of a partition, it is subscribed or the notification is on its way.
//! - A shard has at most one subscription to each partition of its node, and it ends when the replica is removed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use corelog_base::types::{IdMap, Offset, RequestId, ShardId};
use corelog_partition::{PartitionId, Partitions, ReplicaHandle};
use corelog_wire::ids::TopicId;
use slab::Slab;
use smallvec::SmallVec;

/// Estimated memory of one watch, in bytes.
pub(crate) const WATCH_BYTES: usize = size_of::<Watch>();

/// The topic id and index of an existing partition.
pub(crate) type PartitionKey = (TopicId, i32);

/// The offsets of a partition that a Fetch response reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VisibleOffsets {
    pub(crate) log_start: Offset,
    pub(crate) last_stable: Offset,
    pub(crate) high_watermark: Offset,
}

impl VisibleOffsets {
    /// The offsets that accompany an error.
    pub(crate) const NONE: Self =
        Self { log_start: Offset::NONE, last_stable: Offset::NONE, high_watermark: Offset::NONE };

    /// Returns the current offsets of a local replica, or `None` if consumers can no longer read it.
    pub(crate) fn of(partitions: &Partitions<'_>, id: PartitionId) -> Option<Self> {
        if !partitions.exists(id) || !partitions.is_online(id) {
            return None;
        }
        let replica = partitions.replica(id);
        let offsets = replica.offsets();
        let last_stable = replica.last_stable_offset();
        Some(Self { log_start: offsets.log_start, last_stable, high_watermark: offsets.high_watermark })
    }

    /// Returns the offset below which a consumer with the given isolation level may read.
    #[inline]
    pub(crate) fn readable_end(self, is_read_committed: bool) -> Offset {
        if is_read_committed { self.last_stable } else { self.high_watermark }
    }
}

/// A partition that can be watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Watched {
    Local(PartitionId),
    /// On another shard of this node.
    Remote(PartitionKey),
}

/// The kind of a partition's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Its [`VisibleOffsets`] may have advanced.
    Offsets,
    /// The replica was removed or truncated, or has another role. This ends long polls.
    Role,
}

/// The receiver of a partition's changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Watcher {
    /// An entry of a waiting fetch.
    Fetch { id: RequestId, entry: u32 },
    /// An idle partition of a fetch session.
    Session { id: i32, entry: u64 },
}

/// Identifies a watch until it is passed to [`Watches::remove`].
#[derive(Debug)]
pub(crate) struct WatchId(u32);

/// The watchers on this shard, as a doubly linked list for each partition. A fetch without a session adds and removes a
/// watch for every partition, so both take constant time.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    newest: IdMap<Watched, u32>,
    watches: Slab<Watch>,
}

#[derive(Debug)]
struct Watch {
    partition: Watched,
    watcher: Watcher,
    older: Option<u32>,
    newer: Option<u32>,
}

impl Watches {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.watches.is_empty()
    }

    pub(crate) fn insert(&mut self, partition: Watched, watcher: Watcher) -> WatchId {
        let key = u32::try_from(self.watches.vacant_key()).expect("the memory of watchers is bounded");
        let older = self.newest.insert(partition, key);
        if let Some(older) = older {
            self.watches[older as usize].newer = Some(key);
        }
        self.watches.insert(Watch { partition, watcher, older, newer: None });
        WatchId(key)
    }

    pub(crate) fn remove(&mut self, id: WatchId) {
        let Watch { partition, older, newer, .. } = self.watches.remove(id.0 as usize);
        if let Some(older) = older {
            self.watches[older as usize].newer = newer;
        }

        if let Some(newer) = newer {
            self.watches[newer as usize].older = older;
        } else if let Some(older) = older {
            self.newest.insert(partition, older);
        } else {
            self.newest.remove(&partition);
        }
    }

    /// Iterates over the watchers of a partition, newest first.
    pub(crate) fn of(&self, partition: Watched) -> impl Iterator<Item = Watcher> {
        let watch = |key: u32| &self.watches[key as usize];
        let newest = self.newest.get(&partition).copied().map(watch);
        core::iter::successors(newest, move |it| it.older.map(watch)).map(|it| it.watcher)
    }
}

/// The subscriptions between this shard and the others.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions {
    /// As an origin: the owner and the offsets of each partition that this shard is subscribed to.
    remote: IdMap<PartitionKey, (ShardId, VisibleOffsets)>,
    /// As an owner: the shards that are subscribed to each local replica.
    local: IdMap<PartitionId, Subscribers>,
    /// The changed partitions of which each origin has yet to be notified.
    unsent: BTreeMap<ShardId, Vec<PartitionKey>>,
}

#[derive(Debug)]
struct Subscribers {
    key: PartitionKey,
    /// The offsets that the first of the shards was given.
    offsets: VisibleOffsets,
    shards: SmallVec<ShardId, 8>,
}

/// The origin's side.
impl Subscriptions {
    /// Returns the offsets of a partition, unless `owner` has to be asked for them.
    pub(crate) fn offsets(&self, owner: ShardId, key: PartitionKey) -> Option<VisibleOffsets> {
        let &(reporter, offsets) = self.remote.get(&key)?;
        (reporter == owner).then_some(offsets)
    }

    pub(crate) fn handle_subscribed(&mut self, owner: ShardId, key: PartitionKey, offsets: VisibleOffsets) {
        self.remote.insert(key, (owner, offsets));
    }

    pub(crate) fn handle_notification(&mut self, key: PartitionKey) {
        self.remote.remove(&key);
    }
}

/// The owner's side.
impl Subscriptions {
    #[inline]
    pub(crate) fn has_subscribers(&self) -> bool {
        !self.local.is_empty()
    }

    /// Subscribes `origin` to the next change of a replica, whose current offsets are `offsets`.
    pub(crate) fn subscribe(&mut self, origin: ShardId, replica: ReplicaHandle<'_>, offsets: VisibleOffsets) {
        let key = (replica.topic_id(), replica.index());
        let subscribers =
            self.local.entry(replica.id()).or_insert(Subscribers { key, offsets, shards: SmallVec::new() });
        if !subscribers.shards.contains(&origin) {
            subscribers.shards.push(origin);
        }
    }

    /// Ends the subscriptions to a replica if consumers can see the change.
    pub(crate) fn handle_change(&mut self, partitions: &Partitions<'_>, id: PartitionId, change: Change) {
        let Some(subscribers) = self.local.get(&id) else { return };

        // A replicated log also reports records that are durable but not yet committed.
        if change == Change::Offsets && VisibleOffsets::of(partitions, id) == Some(subscribers.offsets) {
            return;
        }

        for origin in &subscribers.shards {
            self.unsent.entry(*origin).or_default().push(subscribers.key);
        }
        self.local.remove(&id);
    }

    /// Returns the next origin to notify, with its changed partitions.
    pub(crate) fn poll_notification(&mut self) -> Option<(ShardId, Vec<PartitionKey>)> {
        self.unsent.pop_first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_match_a_list() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut watches = Watches::default();
        let mut model: Vec<(Watched, Watcher, WatchId)> = Vec::new();
        for position in 0..1_000 {
            let partition = Watched::Local(PartitionId(random.u32(..3)));
            if model.is_empty() || random.bool() {
                let watcher = Watcher::Session { id: 1, entry: position };
                model.push((partition, watcher, watches.insert(partition, watcher)));
            } else {
                watches.remove(model.remove(random.usize(..model.len())).2);
            }

            let expected = model.iter().rev().filter(|it| it.0 == partition).map(|it| it.1);
            assert!(watches.of(partition).eq(expected));
        }

        model.into_iter().for_each(|(_, _, id)| watches.remove(id));
        assert!(watches.is_empty() && watches.newest.is_empty());
    }
}
