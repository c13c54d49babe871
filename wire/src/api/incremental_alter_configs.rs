//! IncrementalAlterConfigs: alters individual configs of a resource (KIP-339).
//!
//! - v1: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Sets a config.
pub const SET_OPERATION: i8 = 0;
/// Reverts a config to its default.
pub const DELETE_OPERATION: i8 = 1;
/// Adds elements to a list config.
pub const APPEND_OPERATION: i8 = 2;
/// Removes elements from a list config.
pub const SUBTRACT_OPERATION: i8 = 3;

request!(IncrementalAlterConfigs: IncrementalAlterConfigsRequest<'a> => IncrementalAlterConfigsResponse<'r>);

message! {
    versions 0-1, flexible 1+;

    /// The IncrementalAlterConfigs request body.
    pub struct IncrementalAlterConfigsRequest<'a> {
        /// The resources.
        resources: Array<'a, AlterConfigsResource<'a>> [0+],
        /// Whether to validate the request without applying it.
        validate_only: bool [0+],
    }

    /// The changes to a resource.
    pub struct AlterConfigsResource<'a> {
        /// A `*_RESOURCE` constant from [`super::describe_configs`].
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
        /// The configs that change.
        configs: Array<'a, AlterableConfig<'a>> [0+],
    }

    /// A change to a config.
    pub struct AlterableConfig<'a> {
        /// The config name.
        name: &'a str [0+],
        /// One of the `*_OPERATION` constants.
        config_operation: i8 [0+],
        /// The operand, or null.
        value: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 0-1, flexible 1+;

    /// The IncrementalAlterConfigs response body.
    pub struct IncrementalAlterConfigsResponse<'a> {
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
