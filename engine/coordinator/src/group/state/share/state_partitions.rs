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

#[derive(Debug, Default)]
pub struct StateTopic {
    pub name: Arc<str>,
    pub(crate) initializing: BTreeSet<i32>,
    pub initialized: BTreeSet<i32>,
    /// Any partition may still have state.
    pub(crate) is_deleting: bool,
}

#[derive(Debug, Default)]
pub struct StatePartitions {
    pub topics: BTreeMap<TopicId, StateTopic>,
}

impl StatePartitions {
    /// Returns the number of a topic's leading partitions that are initialized.
    pub(crate) fn initialized(&self, topic: &TopicImage) -> usize {
        let Some(StateTopic { initialized, .. }) = self.topics.get(&topic.id()) else { return 0 };
        let count = match initialized.last().is_some_and(|last| *last as usize + 1 == initialized.len()) {
            true => initialized.len(),
            false => initialized.iter().zip(0..).take_while(|(partition, index)| *partition == index).count(),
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

    pub(super) fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        let lists = |select: fn(&StateTopic) -> &BTreeSet<i32>| -> Vec<(TopicId, &str, Vec<i32>)> {
            let topics = self.topics.iter().filter(|(_, topic)| !select(topic).is_empty());
            topics.map(|(id, topic)| (*id, &*topic.name, select(topic).iter().copied().collect())).collect()
        };
        let lists = [lists(|topic| &topic.initializing), lists(|topic| &topic.initialized)];
        let [initializing, initialized] = lists.each_ref().map(|list| {
            let topics = list.iter();
            topics
                .map(|(id, topic_name, all)| TopicPartitionsInfo { topic_id: *id, topic_name, partitions: all.into() })
                .collect::<Vec<_>>()
        });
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
            state
                .entry(topic.topic_id, topic.topic_name)
                .initialized
                .extend(topic.partitions.iter().filter(|it| *it >= 0));
        }
        for topic in value.deleting_topics {
            state.entry(topic.topic_id, topic.topic_name).is_deleting = true;
        }
        Ok(state)
    }
}
