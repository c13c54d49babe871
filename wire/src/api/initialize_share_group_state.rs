//! InitializeShareGroupState: creates or resets the state of share partitions (KIP-932).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(InitializeShareGroupState: InitializeShareGroupStateRequest<'a> => InitializeShareGroupStateResponse<'r>);

message! {
    versions 0-0, flexible 0+;

    /// The InitializeShareGroupState request body.
    pub struct InitializeShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, InitializeStateData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct InitializeStateData<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData> [0+],
    }

    /// One partition.
    pub struct PartitionData {
        /// The partition.
        partition: i32 [0+],
        /// The epoch of the state, raised whenever it is initialized.
        state_epoch: i32 [0+],
        /// The share-partition start offset, or -1 if it is not set.
        start_offset: i64 [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The InitializeShareGroupState response body.
    pub struct InitializeShareGroupStateResponse<'a> {
        /// The topics.
        results: Array<'a, InitializeStateResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct InitializeStateResult<'a> {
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
    }
}
