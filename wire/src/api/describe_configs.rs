//! DescribeConfigs: describes the configs of topics, brokers and other resources.
//!
//! - v1: config sources and synonyms (KIP-226).
//! - v3: types and documentation (KIP-569).
//! - v4: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Resource type: a topic.
pub const TOPIC_RESOURCE: i8 = 2;
/// Resource type: a broker, named by its id in decimal; an empty name is the default of all brokers.
pub const BROKER_RESOURCE: i8 = 4;
/// Resource type: the log levels of a broker, named by its id in decimal (KIP-412).
pub const BROKER_LOGGER_RESOURCE: i8 = 8;
/// Resource type: a client metrics subscription (KIP-714).
pub const CLIENT_METRICS_RESOURCE: i8 = 16;
/// Resource type: a group, named by its id (KIP-848).
pub const GROUP_RESOURCE: i8 = 32;

/// Config source: topic override.
pub const TOPIC_SOURCE: i8 = 1;
/// Config source: dynamic per-broker config.
pub const DYNAMIC_BROKER_SOURCE: i8 = 2;
/// Config source: dynamic cluster-wide default.
pub const DYNAMIC_DEFAULT_BROKER_SOURCE: i8 = 3;
/// Config source: static broker config.
pub const STATIC_BROKER_SOURCE: i8 = 4;
/// Config source: built-in default.
pub const DEFAULT_SOURCE: i8 = 5;
/// Config source: dynamic broker logger config (KIP-412).
pub const DYNAMIC_BROKER_LOGGER_SOURCE: i8 = 6;
/// Config source: client metrics subscription (KIP-714).
pub const CLIENT_METRICS_SOURCE: i8 = 7;
/// Config source: group override (KIP-848).
pub const GROUP_SOURCE: i8 = 8;

/// Config type: unknown.
pub const UNKNOWN_TYPE: i8 = 0;
/// Config type: `true` or `false`.
pub const BOOLEAN_TYPE: i8 = 1;
/// Config type: text.
pub const STRING_TYPE: i8 = 2;
/// Config type: a 32-bit integer.
pub const INT_TYPE: i8 = 3;
/// Config type: a 16-bit integer.
pub const SHORT_TYPE: i8 = 4;
/// Config type: a 64-bit integer.
pub const LONG_TYPE: i8 = 5;
/// Config type: a floating point number.
pub const DOUBLE_TYPE: i8 = 6;
/// Config type: a comma-separated list.
pub const LIST_TYPE: i8 = 7;
/// Config type: the name of a Java class.
pub const CLASS_TYPE: i8 = 8;
/// Config type: a secret.
pub const PASSWORD_TYPE: i8 = 9;

request!(DescribeConfigs: DescribeConfigsRequest<'a> => DescribeConfigsResponse<'r>);

message! {
    versions 1-4, flexible 4+;

    /// The DescribeConfigs request body.
    pub struct DescribeConfigsRequest<'a> {
        /// The resources.
        resources: Array<'a, DescribeConfigsResource<'a>> [0+],
        /// Whether to return config synonyms.
        include_synonyms: bool [1+],
        /// Whether to return config documentation.
        include_documentation: bool [3+],
    }

    /// A resource to describe.
    pub struct DescribeConfigsResource<'a> {
        /// One of the `*_RESOURCE` constants.
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
        /// The configs to describe; null for all.
        configuration_keys: Option<Array<'a, &'a str>> [0+, nullable 0+],
    }
}

message! {
    versions 1-4, flexible 4+;

    /// The DescribeConfigs response body.
    pub struct DescribeConfigsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The resources.
        results: Array<'a, DescribeConfigsResult<'a>> [0+],
    }

    /// The configs of a resource.
    pub struct DescribeConfigsResult<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// A `*_RESOURCE` constant from [`super::describe_configs`].
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
        /// The configs.
        configs: Array<'a, DescribeConfigsResourceResult<'a>> [0+],
    }

    /// A config.
    pub struct DescribeConfigsResourceResult<'a> {
        /// The config name.
        name: &'a str [0+],
        /// The value, or null; always null for a secret.
        value: Option<&'a str> [0+, nullable 0+],
        /// Whether the config is read-only.
        read_only: bool [0+],
        /// One of the `*_SOURCE` constants.
        config_source: i8 [1+, default -1, ignorable],
        /// Whether the value is sensitive.
        is_sensitive: bool [0+],
        /// The sources that define a value, highest precedence first.
        synonyms: Array<'a, DescribeConfigsSynonym<'a>> [1+, ignorable],
        /// One of the `*_TYPE` constants.
        config_type: i8 [3+, ignorable],
        /// The documentation, or null if not requested.
        documentation: Option<&'a str> [3+, nullable 0+, default Some(""), ignorable],
    }

    /// A config's value in one source.
    pub struct DescribeConfigsSynonym<'a> {
        /// The config name in this source.
        name: &'a str [1+],
        /// The value in this source, or null.
        value: Option<&'a str> [1+, nullable 0+],
        /// One of the `*_SOURCE` constants.
        source: i8 [1+],
    }
}
