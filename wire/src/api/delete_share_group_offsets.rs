//! DeleteShareGroupOffsets: deletes an empty share group's state for topics (KIP-932).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(DeleteShareGroupOffsets: DeleteShareGroupOffsetsRequest<'a> => DeleteShareGroupOffsetsResponse<'r>);

message! {
    versions 0-0, flexible 0+;

    /// The DeleteShareGroupOffsets request body.
    pub struct DeleteShareGroupOffsetsRequest<'a> {
        /// The group id.
        group_id: &'a str [0+],
        /// The topics.
        topics: Array<'a, DeleteShareGroupOffsetsRequestTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteShareGroupOffsetsRequestTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
    }
}

message! {
    versions 0-0, flexible 0+;

    /// The DeleteShareGroupOffsets response body.
    pub struct DeleteShareGroupOffsetsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The topics.
        responses: Array<'a, DeleteShareGroupOffsetsResponseTopic<'a>> [0+],
    }

    /// Partitions of one topic.
    pub struct DeleteShareGroupOffsetsResponseTopic<'a> {
        /// The topic name.
        topic_name: &'a str [0+],
        /// The topic id.
        topic_id: TopicId [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
