//! ReadShareGroupState: reads the state of share partitions and fences earlier leaders (KIP-932).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(ReadShareGroupState: ReadShareGroupStateRequest<'a> => ReadShareGroupStateResponse<'r>);

message! {
    versions 0-0, flexible 0+;

    /// The ReadShareGroupState request body.
    pub struct ReadShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, ReadStateData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ReadStateData<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData> [0+],
    }

    /// One partition.
    pub struct PartitionData {
        /// The partition.
        partition: i32 [0+],
        /// The leader epoch of the partition, or -1.
        leader_epoch: i32 [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The ReadShareGroupState response body.
    pub struct ReadShareGroupStateResponse<'a> {
        /// The topics.
        results: Array<'a, ReadStateResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct ReadStateResult<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResult<'a>> [0+],
    }

    /// One partition.
    pub struct PartitionResult<'a> {
        /// The partition.
        partition: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The epoch of the state, raised whenever it is initialized.
        state_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
        /// The states of offsets at or above the start offset.
        state_batches: Array<'a, StateBatch> [0+],
    }

    /// Consecutive offsets in the same state.
    pub struct StateBatch {
        /// The first offset.
        first_offset: i64 [0+],
        /// The last offset, inclusive.
        last_offset: i64 [0+],
        /// 0 available, 2 acknowledged, 3 archiving, 4 archived.
        delivery_state: i8 [0+],
        /// The number of deliveries so far.
        delivery_count: i16 [0+],
    }
}
