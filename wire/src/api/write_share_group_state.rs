//! WriteShareGroupState: updates the state of share partitions (KIP-932).
//!
//! - v1: `delivery_complete_count` (KIP-1226).

pub use super::initialize_share_group_state::PartitionResult;
pub use super::read_share_group_state::StateBatch;
use crate::array::Array;
use crate::ids::TopicId;

request!(WriteShareGroupState: WriteShareGroupStateRequest<'a> => WriteShareGroupStateResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The WriteShareGroupState request body.
    pub struct WriteShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, WriteStateData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct WriteStateData<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData<'a>> [0+],
    }

    /// One partition.
    pub struct PartitionData<'a> {
        /// The partition.
        partition: i32 [0+],
        /// The epoch of the state, raised whenever it is initialized.
        state_epoch: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The number of finished records at or above the start offset, or -1.
        delivery_complete_count: i32 [1+, default -1, ignorable],
        /// The states of offsets at or above the start offset.
        state_batches: Array<'a, StateBatch> [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The WriteShareGroupState response body.
    pub struct WriteShareGroupStateResponse<'a> {
        /// The topics.
        results: Array<'a, WriteStateResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct WriteStateResult<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResult<'a>> [0+],
    }
}
