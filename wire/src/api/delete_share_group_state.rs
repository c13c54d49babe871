//! DeleteShareGroupState: deletes the state of share partitions (KIP-932).

pub use super::initialize_share_group_state::PartitionResult;
use crate::array::Array;
use crate::ids::TopicId;

request!(DeleteShareGroupState: DeleteShareGroupStateRequest<'a> => DeleteShareGroupStateResponse<'r>);

message! {
    versions 0-0, flexible 0+;

    /// The DeleteShareGroupState request body.
    pub struct DeleteShareGroupStateRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, DeleteStateData<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteStateData<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionData> [0+],
    }

    /// One partition.
    pub struct PartitionData {
        /// The partition.
        partition: i32 [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The DeleteShareGroupState response body.
    pub struct DeleteShareGroupStateResponse<'a> {
        /// The topics.
        results: Array<'a, DeleteStateResult<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteStateResult<'a> {
        /// The topic id.
        topic_id: TopicId [0+],
        /// The partitions.
        partitions: Array<'a, PartitionResult<'a>> [0+],
    }
}
