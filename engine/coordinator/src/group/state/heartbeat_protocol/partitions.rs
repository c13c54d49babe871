//! Partitions as the unit of assignment, and their conversion from and to Kafka's lists per topic.

use alloc::vec::Vec;

use corelog_metadata::limits::PARTITIONS_PER_TOPIC_MAX;
use corelog_wire::api::consumer_group_heartbeat::TopicPartitions;
use corelog_wire::array::Array;
use corelog_wire::consumer_offsets::heartbeat_protocol::{TargetAssignmentMemberValue, read_value, write_value};
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::EncodeError;
use corelog_wire::ids::TopicId;

/// A partition. Its index is below [`PARTITIONS_PER_TOPIC_MAX`] and not negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    pub(crate) topic: TopicId,
    pub(crate) index: i32,
}

impl TopicPartition {
    /// Returns `None` if no topic can have a partition with this index.
    pub(crate) fn new(topic: TopicId, index: i32) -> Option<Self> {
        usize::try_from(index).is_ok_and(|index| index < PARTITIONS_PER_TOPIC_MAX).then_some(Self { topic, index })
    }
}

/// Partition indexes by topic.
#[derive(Debug)]
pub struct ByTopic(pub Vec<(TopicId, Vec<i32>)>);

impl ByTopic {
    /// Groups sorted partitions.
    pub fn new<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Self {
        let mut topics: Vec<(TopicId, Vec<i32>)> = Vec::new();
        for partition in partitions {
            match topics.last_mut() {
                Some((topic, indexes)) if *topic == partition.topic => indexes.push(partition.index),
                _ => topics.push((partition.topic, [partition.index].into())),
            }
        }
        Self(topics)
    }

    /// Returns the lists in the form of requests, responses and records.
    pub fn to_wire(&self) -> Vec<TopicPartitions<'_>> {
        self.0
            .iter()
            .map(|(topic_id, indexes)| TopicPartitions { topic_id: *topic_id, partitions: indexes.into() })
            .collect()
    }
}

/// Returns the distinct, possible partitions of a list, sorted.
pub fn from_wire<'a>(topics: Array<'a, TopicPartitions<'a>>) -> Vec<TopicPartition> {
    let of_topic =
        |it: TopicPartitions<'a>| it.partitions.iter().filter_map(move |index| TopicPartition::new(it.topic_id, index));
    sorted(topics.iter().flat_map(of_topic))
}

/// Collects items in order and without duplicates.
pub fn sorted<T: Ord>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<_> = items.into_iter().collect();
    items.sort_unstable();
    items.dedup();
    items
}

/// Encodes the value of a member's target assignment record.
pub(crate) fn encode_target(target: &[TopicPartition]) -> Result<Vec<u8>, EncodeError> {
    write_value(&TargetAssignmentMemberValue { topic_partitions: (&ByTopic::new(target).to_wire()).into() })
}

/// Decodes the result of [`encode_target`].
pub(crate) fn decode_target(value: &[u8]) -> Result<Vec<TopicPartition>, DecodeError> {
    read_value(value).map(|it: TargetAssignmentMemberValue<'_>| from_wire(it.topic_partitions))
}
