//! The partitions for which a share group has state in the share coordinator (KIP-932).
//!
//! Invariant: a partition is listed here, durably, from before its state is created until after it is deleted. Deleting
//! the group therefore leaves no state behind.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_metadata::TopicImage;
use corelog_wire::consumer_offsets::heartbeat_protocol::{
    ShareGroupStatePartitionMetadataValue, TopicInfo, TopicPartitionsInfo, read_value, write_value,
};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;
use corelog_wire::ids::TopicId;

/// Estimated memory of a topic, and of one of its partitions.
const TOPIC_BYTES: usize = 512;
const PARTITION_BYTES: usize = 8;

/// The partitions of one topic that have state, or may have it.
#[derive(Debug, Default)]
pub struct StateTopic {
    /// The topic's name.
    pub name: Arc<str>,
    /// Partitions whose state is being created.
    pub(crate) initializing: BTreeSet<i32>,
    /// Partitions whose state exists.
    pub initialized: BTreeSet<i32>,
    /// Any partition may still have state.
    pub(crate) is_deleting: bool,
}

/// The topics for which a share group has state.
#[derive(Debug, Default)]
pub struct StatePartitions {
    /// By id, so that a recreated topic is a different one.
    pub topics: BTreeMap<TopicId, StateTopic>,
}

impl StatePartitions {
    /// Returns the number of a topic's leading partitions that are initialized.
    pub(crate) fn initialized(&self, topic: &TopicImage) -> usize {
        let Some(StateTopic { initialized, .. }) = self.topics.get(&topic.id()) else { return 0 };

        // Usually there are no gaps, and nothing needs to be counted.
        let is_contiguous = initialized.last().is_some_and(|last| *last as usize + 1 == initialized.len());
        let count = if is_contiguous {
            initialized.len()
        } else {
            initialized.iter().zip(0..).take_while(|(partition, index)| *partition == index).count()
        };
        count.min(topic.partitions().len())
    }

    pub(crate) fn entry(&mut self, id: TopicId, name: &str) -> &mut StateTopic {
        self.topics.entry(id).or_insert_with(|| StateTopic { name: name.into(), ..StateTopic::default() })
    }

    pub(crate) fn memory(&self) -> usize {
        self.topics
            .values()
            .map(|it| TOPIC_BYTES + PARTITION_BYTES * (it.initializing.len() + it.initialized.len()))
            .sum()
    }

    /// Returns the topics for which `select` yields any partitions.
    fn list(&self, select: fn(&StateTopic) -> &BTreeSet<i32>) -> Vec<ListedTopic<'_>> {
        let mut listed = Vec::new();
        for (id, topic) in &self.topics {
            let partitions: Vec<_> = select(topic).iter().copied().collect();
            if !partitions.is_empty() {
                listed.push(ListedTopic { id: *id, name: &topic.name, partitions });
            }
        }
        listed
    }

    pub(super) fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        let initializing = self.list(|topic| &topic.initializing);
        let initializing: Vec<_> = initializing.iter().map(ListedTopic::to_wire).collect();
        let initialized = self.list(|topic| &topic.initialized);
        let initialized: Vec<_> = initialized.iter().map(ListedTopic::to_wire).collect();
        let deleting = self.topics.iter().filter(|(_, topic)| topic.is_deleting);
        let deleting: Vec<_> =
            deleting.map(|(id, topic)| TopicInfo { topic_id: *id, topic_name: &topic.name }).collect();

        write_value(&ShareGroupStatePartitionMetadataValue {
            initializing_topics: (&initializing).into(),
            initialized_topics: (&initialized).into(),
            deleting_topics: (&deleting).into(),
        })
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let value: ShareGroupStatePartitionMetadataValue<'_> = read_value(bytes)?;
        let mut state = Self::default();
        for topic in value.initializing_topics {
            state.entry(topic.topic_id, topic.topic_name).initializing.extend(topic.partitions);
        }
        for topic in value.initialized_topics {
            let partitions = topic.partitions.iter().filter(|partition| *partition >= 0);
            state.entry(topic.topic_id, topic.topic_name).initialized.extend(partitions);
        }
        for topic in value.deleting_topics {
            state.entry(topic.topic_id, topic.topic_name).is_deleting = true;
        }
        Ok(state)
    }
}

/// Owns the list that a [`TopicPartitionsInfo`] borrows.
struct ListedTopic<'a> {
    id: TopicId,
    name: &'a str,
    partitions: Vec<i32>,
}

impl ListedTopic<'_> {
    fn to_wire(&self) -> TopicPartitionsInfo<'_> {
        TopicPartitionsInfo { topic_id: self.id, topic_name: self.name, partitions: (&self.partitions).into() }
    }
}
