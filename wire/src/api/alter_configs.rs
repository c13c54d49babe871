//! AlterConfigs: replaces all configs of a resource. Omitted configs revert to their defaults.
//!
//! - v2: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AlterConfigs: AlterConfigsRequest<'a> => AlterConfigsResponse<'r>);

message! {
    versions 0-2, flexible 2+;

    /// The AlterConfigs request body.
    pub struct AlterConfigsRequest<'a> {
        /// The resources.
        resources: Array<'a, AlterConfigsResource<'a>> [0+],
        /// Whether to validate the request without applying it.
        validate_only: bool [0+],
    }

    /// The new configs of a resource.
    pub struct AlterConfigsResource<'a> {
        /// A `*_RESOURCE` constant from [`super::describe_configs`].
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
        /// The complete set of overrides.
        configs: Array<'a, AlterableConfig<'a>> [0+],
    }

    /// A config.
    pub struct AlterableConfig<'a> {
        /// The config name.
        name: &'a str [0+],
        /// The value, or null.
        value: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 0-2, flexible 2+;

    /// The AlterConfigs response body.
    pub struct AlterConfigsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The resources.
        responses: Array<'a, AlterConfigsResourceResponse<'a>> [0+],
    }

    /// The result for one resource.
    pub struct AlterConfigsResourceResponse<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// A `*_RESOURCE` constant from [`super::describe_configs`].
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
    }
}
