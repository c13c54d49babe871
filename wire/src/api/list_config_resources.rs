//! ListConfigResources: the resources that have configs (KIP-1142). Version 0 was ListClientMetricsResources (KIP-714).
//!
//! - v1: resource types.

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ListConfigResources: ListConfigResourcesRequest<'a> => ListConfigResourcesResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The ListConfigResources request body.
    pub struct ListConfigResourcesRequest<'a> {
        /// The resource types, or empty for all.
        resource_types: Array<'a, i8> [1+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The ListConfigResources response body.
    pub struct ListConfigResourcesResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The resources.
        config_resources: Array<'a, ConfigResource<'a>> [0+],
    }

    /// A resource.
    pub struct ConfigResource<'a> {
        /// The name.
        resource_name: &'a str [0+],
        /// The resource type, as a Kafka type code.
        resource_type: i8 [1+, default 16, ignorable],
    }
}
