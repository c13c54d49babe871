//! Committed offsets, and those that wait for the end of a transaction.

pub(super) mod expiration;
pub mod transactional;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::ids::TopicId;

/// Estimated memory of a topic in a group, most of which is the first node of its tree.
pub(super) const TOPIC_BYTES: usize = 768;

/// A committed offset and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    /// The next offset to consume.
    pub offset: Offset,
    /// Leader epoch of the last consumed record, or -1.
    pub leader_epoch: LeaderEpoch,
    /// Opaque client metadata.
    pub metadata: Box<str>,
    /// Commit time in Unix milliseconds.
    pub commit_ms: i64,
    /// Client-specified expiration time, overriding the broker's retention; -1 if unset.
    pub expire_ms: i64,
    /// Topic id at commit time; zero if unknown.
    pub topic_id: TopicId,
}

impl OffsetAndMetadata {
    /// Compares topic ids. An unknown id matches any.
    pub fn matches_topic(&self, topic: TopicId) -> bool {
        self.topic_id.is_zero() || topic.is_zero() || self.topic_id == topic
    }

    /// Returns the estimated size in bytes.
    pub fn memory(&self) -> usize {
        core::mem::size_of::<(i32, Self)>() + self.metadata.len()
    }
}

/// An offset that was written in an open transaction.
#[derive(Debug)]
struct PendingOffset {
    producer_id: i64,
    offset: OffsetAndMetadata,
    /// A commit that is later in the log has taken effect, so this one never will.
    is_superseded: bool,
}

/// The offsets of one group. Holds only durable records.
#[derive(Debug, Default)]
pub struct Offsets {
    topics: BTreeMap<Arc<str>, BTreeMap<i32, OffsetAndMetadata>>,
    /// By topic and partition, in log order.
    pending: BTreeMap<Arc<str>, BTreeMap<i32, Vec<PendingOffset>>>,
    /// The number of committed offsets.
    count: usize,
    memory: usize,
}

impl Offsets {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the estimated size in bytes.
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// Returns [`Self::memory`] plus the bytes of the index.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.memory + (self.topics.len() + self.pending.len()) * TOPIC_BYTES
    }

    /// Returns whether there are neither committed nor pending offsets.
    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0 && self.pending.is_empty()
    }

    /// Returns the committed offset of a partition.
    pub fn get(&self, topic: &str, partition: i32) -> Option<&OffsetAndMetadata> {
        self.topics.get(topic)?.get(&partition)
    }

    /// Returns the interned name of a topic that has offsets.
    pub(crate) fn topic_name(&self, topic: &str) -> Option<&Arc<str>> {
        self.topics.get_key_value(topic).map(|(name, _)| name)
    }

    /// Applies a durable commit and returns the previous value.
    pub(crate) fn set(
        &mut self,
        topic: &Arc<str>,
        partition: i32,
        committed: OffsetAndMetadata,
    ) -> Option<OffsetAndMetadata> {
        if let Some(of_topic) = self.pending.get_mut(&**topic)
            && let Some(pending) = of_topic.get_mut(&partition)
        {
            for earlier in pending {
                earlier.is_superseded = true;
            }
        }
        self.insert(topic, partition, committed)
    }

    fn insert(&mut self, topic: &Arc<str>, partition: i32, committed: OffsetAndMetadata) -> Option<OffsetAndMetadata> {
        let of_topic = match self.topics.get_mut(&**topic) {
            Some(of_topic) => of_topic,
            None => self.topics.entry(Arc::clone(topic)).or_default(),
        };

        self.memory += committed.memory();
        let previous = of_topic.insert(partition, committed);
        self.memory -= previous.as_ref().map_or(0, OffsetAndMetadata::memory);
        self.count += usize::from(previous.is_none());
        previous
    }

    /// Applies a durable transactional commit, replacing the producer's earlier one.
    pub(crate) fn set_pending(
        &mut self,
        producer_id: i64,
        topic: &Arc<str>,
        partition: i32,
        offset: OffsetAndMetadata,
    ) {
        let pending = self.pending.entry(Arc::clone(topic)).or_default().entry(partition).or_default();
        for replaced in pending.extract_if(.., |it| it.producer_id == producer_id) {
            self.memory -= replaced.offset.memory();
        }

        self.memory += offset.memory();
        pending.push(PendingOffset { producer_id, offset, is_superseded: false });
    }

    /// Applies a durable marker. As with compaction, the commit that is last in the log wins.
    pub(crate) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) {
        let mut topics = core::mem::take(&mut self.pending);
        topics.retain(|topic, of_topic| {
            of_topic.retain(|partition, pending| {
                let Some(position) = pending.iter().position(|it| it.producer_id == producer_id) else { return true };
                let ended = pending.remove(position);

                self.memory -= ended.offset.memory();
                if is_commit && !ended.is_superseded {
                    for earlier in &mut pending[..position] {
                        earlier.is_superseded = true;
                    }
                    self.insert(topic, *partition, ended.offset);
                }
                !pending.is_empty()
            });
            !of_topic.is_empty()
        });
        self.pending = topics;
    }

    /// Returns whether an open transaction has written an offset for the partition.
    pub(crate) fn is_pending(&self, topic: &str, partition: i32) -> bool {
        self.pending.get(topic).is_some_and(|of_topic| of_topic.contains_key(&partition))
    }

    /// Returns whether an open transaction has written an offset for the partition (KIP-447). Ignores offsets for an
    /// earlier topic of that name.
    pub fn is_unstable(&self, topic: &str, id: TopicId, partition: i32) -> bool {
        let pending = self.pending.get(topic).and_then(|of_topic| of_topic.get(&partition));
        pending.into_iter().flatten().any(|it| it.offset.matches_topic(id))
    }

    /// Iterates over the partitions that have pending offsets.
    pub(crate) fn pending_partitions(&self) -> impl Iterator<Item = (&Arc<str>, i32)> {
        self.pending.iter().flat_map(|(topic, of_topic)| of_topic.keys().map(move |partition| (topic, *partition)))
    }

    /// Applies a durable tombstone, also to pending offsets, and returns the previous value.
    pub(crate) fn remove(&mut self, topic: &str, partition: i32) -> Option<OffsetAndMetadata> {
        if let Some(of_topic) = self.pending.get_mut(topic) {
            self.memory -= of_topic.remove(&partition).iter().flatten().map(|it| it.offset.memory()).sum::<usize>();
            if of_topic.is_empty() {
                self.pending.remove(topic);
            }
        }

        let of_topic = self.topics.get_mut(topic)?;
        let previous = of_topic.remove(&partition)?;
        if of_topic.is_empty() {
            self.topics.remove(topic);
        }

        self.count -= 1;
        self.memory -= previous.memory();
        Some(previous)
    }

    /// Iterates over topics in name order.
    pub fn topics(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &BTreeMap<i32, OffsetAndMetadata>)> {
        self.topics.iter()
    }

    /// Iterates in topic and partition order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, i32, &OffsetAndMetadata)> {
        self.topics
            .iter()
            .flat_map(|(topic, partitions)| partitions.iter().map(move |(partition, it)| (topic, *partition, it)))
    }

    pub(crate) fn of_topic(&self, topic: &str) -> Option<(&Arc<str>, &BTreeMap<i32, OffsetAndMetadata>)> {
        self.topics.get_key_value(topic)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn at(offset: i64) -> OffsetAndMetadata {
        OffsetAndMetadata {
            offset: Offset(offset),
            leader_epoch: LeaderEpoch(-1),
            metadata: "".into(),
            commit_ms: 1,
            expire_ms: -1,
            topic_id: TopicId::ZERO,
        }
    }

    #[test]
    fn the_commit_that_is_last_in_the_log_wins() {
        let mut offsets = Offsets::default();
        let t: Arc<str> = "t".into();
        for partition in 0..4 {
            offsets.set_pending(1, &t, partition, at(9));
            offsets.set_pending(1, &t, partition, at(10));
        }
        offsets.set(&t, 0, at(5));
        offsets.remove("t", 1);
        offsets.set_pending(2, &t, 2, at(20));
        offsets.set_pending(3, &t, 3, at(30));
        offsets.end_transaction(2, true);
        offsets.end_transaction(3, false);
        assert!(offsets.pending_partitions().map(|(_, partition)| partition).eq([0, 2, 3]));
        offsets.end_transaction(1, true);
        assert!(offsets.iter().map(|(_, index, it)| (index, it.offset.0)).eq([(0, 5), (2, 20), (3, 10)]));
        assert_eq!((offsets.pending_partitions().count(), offsets.memory()), (0, 3 * at(0).memory()));
    }

    #[test]
    fn tracks_count_and_drops_empty_topics() {
        let mut offsets = Offsets::default();
        let a: Arc<str> = "a".into();
        let b: Arc<str> = "b".into();
        assert_eq!(offsets.set(&a, 1, at(5)), None);
        assert_eq!(offsets.set(&a, 1, at(6)), Some(at(5)));
        assert_eq!(offsets.set(&a, 0, at(7)), None);
        assert_eq!(offsets.set(&b, 3, at(8)), None);
        assert_eq!(offsets.len(), 3);
        let all: Vec<_> = offsets.iter().map(|(topic, index, it)| (&**topic, index, it.offset)).collect();
        assert_eq!(all, [("a", 0, Offset(7)), ("a", 1, Offset(6)), ("b", 3, Offset(8))]);
        assert_eq!(offsets.remove("a", 9), None);
        assert_eq!(offsets.remove("b", 3), Some(at(8)));
        assert!(offsets.topic_name("b").is_none());
        assert_eq!((offsets.len(), offsets.is_empty()), (2, false));
        assert_eq!(offsets.memory(), 2 * at(0).memory());
    }
}
