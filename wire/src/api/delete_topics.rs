//! DeleteTopics: deletes topics.
//!
//! - v1: throttle time.
//! - v3: may return TOPIC_DELETION_DISABLED.
//! - v4: flexible.
//! - v5: error messages; may return THROTTLING_QUOTA_EXCEEDED (KIP-599).
//! - v6: topics by name or by id (KIP-516); may return UNKNOWN_TOPIC_ID.

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(DeleteTopics: DeleteTopicsRequest<'a> => DeleteTopicsResponse<'r>);

message! {
    versions 1-6, flexible 4+;

    /// The DeleteTopics request body.
    pub struct DeleteTopicsRequest<'a> {
        /// The topics.
        topics: Array<'a, DeleteTopicState<'a>> [6+],
        /// The topics' names.
        topic_names: Array<'a, &'a str> [0-5, ignorable],
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+],
    }

    /// A topic to delete.
    pub struct DeleteTopicState<'a> {
        /// The topic name, or null to use the id.
        name: Option<&'a str> [6+, nullable 6+],
        /// The topic id, or zero to use the name.
        topic_id: TopicId [6+],
    }
}

message! {
    versions 1-6, flexible 4+;

    /// The DeleteTopics response body.
    pub struct DeleteTopicsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The topics.
        responses: Array<'a, DeletableTopicResult<'a>> [0+],
    }

    /// The result for one topic.
    pub struct DeletableTopicResult<'a> {
        /// The topic name; null for an unknown id.
        name: Option<&'a str> [0+, nullable 6+],
        /// The topic id; zero for an unknown name.
        topic_id: TopicId [6+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [5+, nullable 5+, ignorable],
    }
}
