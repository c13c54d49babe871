//! CreateTopics: creates topics.
//!
//! - v4: partitions and replication factor can be left to the broker's defaults (KIP-464).
//! - v5: flexible; topic configs in the response (KIP-525).
//! - v6: may return THROTTLING_QUOTA_EXCEEDED (KIP-599).
//! - v7: topic ids in the response (KIP-516).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::TopicId;

request!(CreateTopics: CreateTopicsRequest<'a> => CreateTopicsResponse<'r>);

message! {
    versions 2-7, flexible 5+;

    /// The CreateTopics request body.
    pub struct CreateTopicsRequest<'a> {
        /// The topics.
        topics: Array<'a, CreatableTopic<'a>> [0+],
        /// The request timeout in milliseconds.
        timeout_ms: i32 [0+, default 60_000],
        /// Whether to validate the request without applying it.
        validate_only: bool [1+],
    }

    /// A topic to create.
    pub struct CreatableTopic<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The partition count, or -1 to use the default or `assignments`.
        num_partitions: i32 [0+],
        /// The replication factor, or -1 to use the default or `assignments`.
        replication_factor: i16 [0+],
        /// The manual replica assignment, or empty for automatic placement.
        assignments: Array<'a, CreatableReplicaAssignment<'a>> [0+],
        /// Config overrides.
        configs: Array<'a, CreatableTopicConfig<'a>> [0+],
    }

    /// The manual replica assignment of one partition.
    pub struct CreatableReplicaAssignment<'a> {
        /// The partition.
        partition_index: i32 [0+],
        /// The brokers, the preferred leader first.
        broker_ids: Array<'a, i32> [0+],
    }

    /// A config of a topic to create.
    pub struct CreatableTopicConfig<'a> {
        /// The config name.
        name: &'a str [0+],
        /// The value, or null.
        value: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 2-7, flexible 5+;

    /// The CreateTopics response body.
    pub struct CreateTopicsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [2+, ignorable],
        /// The topics.
        topics: Array<'a, CreatableTopicResult<'a>> [0+],
    }

    /// The result for one topic.
    pub struct CreatableTopicResult<'a> {
        /// The topic name.
        name: &'a str [0+],
        /// The id, or zero.
        topic_id: TopicId [7+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [1+, nullable 0+, ignorable],
        /// The error that prevented returning `configs`, if any.
        topic_config_error_code: ErrorCode [5+, tag 0, ignorable],
        /// The partition count, or -1.
        num_partitions: i32 [5+, default -1, ignorable],
        /// The replication factor, or -1.
        replication_factor: i16 [5+, default -1, ignorable],
        /// The configs, or null.
        configs: Option<Array<'a, CreatableTopicConfigs<'a>>> [5+, nullable 5+, default Some(Array::EMPTY), ignorable],
    }

    /// A config of a topic that was created.
    pub struct CreatableTopicConfigs<'a> {
        /// The config name.
        name: &'a str [5+],
        /// The value, or null.
        value: Option<&'a str> [5+, nullable 5+],
        /// Whether the config is read-only.
        read_only: bool [5+],
        /// The config source.
        config_source: i8 [5+, default -1, ignorable],
        /// Whether the value is sensitive.
        is_sensitive: bool [5+],
    }
}
