//! Committed offsets.

pub(super) mod expiration;

use crate::types::{LeaderEpoch, Offset};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use corelog_wire::ids::TopicId;

/// A committed offset and its metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OffsetAndMetadata {
    /// The next offset to consume.
    pub(crate) offset: Offset,
    /// Leader epoch of the last consumed record, or -1.
    pub(crate) leader_epoch: LeaderEpoch,
    /// Opaque client metadata.
    pub(crate) metadata: Box<str>,
    /// Commit time in Unix milliseconds.
    pub(crate) commit_ms: i64,
    /// Client-specified expiration time, overriding the broker's retention; -1 if unset.
    pub(crate) expire_ms: i64,
    /// Topic id at commit time; zero if unknown.
    pub(crate) topic_id: TopicId,
}

impl OffsetAndMetadata {
    /// Compares topic ids. An unknown id matches any.
    pub(crate) fn matches_topic(&self, topic: TopicId) -> bool {
        self.topic_id.is_zero() || topic.is_zero() || self.topic_id == topic
    }

    /// Returns the estimated size in bytes.
    pub(crate) fn memory(&self) -> usize {
        core::mem::size_of::<(i32, Self)>() + self.metadata.len()
    }
}

/// The offsets of one group. Holds only durable commits, so all of it may be returned to clients.
#[derive(Debug, Default)]
pub(crate) struct Offsets {
    topics: BTreeMap<Arc<str>, BTreeMap<i32, OffsetAndMetadata>>,
    count: usize,
    memory: usize,
}

impl Offsets {
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Returns the estimated size in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.memory
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn get(&self, topic: &str, partition: i32) -> Option<&OffsetAndMetadata> {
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

    /// Applies a durable tombstone and returns the previous value.
    pub(crate) fn remove(&mut self, topic: &str, partition: i32) -> Option<OffsetAndMetadata> {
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
    pub(crate) fn topics(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &BTreeMap<i32, OffsetAndMetadata>)> {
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
    fn tracks_count_and_drops_empty_topics() {
        let mut offsets = Offsets::default();
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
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
