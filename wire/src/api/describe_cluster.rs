//! DescribeCluster: describes the cluster and its brokers or controllers (KIP-700).
//!
//! - v1: controllers can be requested (KIP-919); may return MISMATCHED_ENDPOINT_TYPE and UNSUPPORTED_ENDPOINT_TYPE.
//! - v2: fenced brokers can be requested (KIP-1073).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;

/// Endpoint type: brokers.
pub const BROKER_ENDPOINTS: i8 = 1;
/// Endpoint type: controllers.
pub const CONTROLLER_ENDPOINTS: i8 = 2;

request!(DescribeCluster: DescribeClusterRequest => DescribeClusterResponse<'r>);

message! {
    versions 0-2, flexible 0+;

    /// The DescribeCluster request body.
    pub struct DescribeClusterRequest {
        /// Whether to return the authorized operations (KIP-430).
        include_cluster_authorized_operations: bool [0+],
        /// [`BROKER_ENDPOINTS`] or [`CONTROLLER_ENDPOINTS`].
        endpoint_type: i8 [1+, default 1],
        /// Whether to include fenced brokers.
        include_fenced_brokers: bool [2+],
    }
}

message! {
    versions 0-2, flexible 0+;

    /// The DescribeCluster response body.
    pub struct DescribeClusterResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// [`BROKER_ENDPOINTS`] or [`CONTROLLER_ENDPOINTS`].
        endpoint_type: i8 [1+, default 1],
        /// The cluster id.
        cluster_id: &'a str [0+],
        /// The controller's broker id, or -1.
        controller_id: i32 [0+, default -1],
        /// The brokers or the controllers.
        brokers: Array<'a, DescribeClusterBroker<'a>> [0+],
        /// A bit set of authorized operations, or [`AUTHORIZED_OPERATIONS_OMITTED`].
        cluster_authorized_operations: i32 [0+, default AUTHORIZED_OPERATIONS_OMITTED],
    }

    /// A broker or a controller.
    pub struct DescribeClusterBroker<'a> {
        /// The id.
        broker_id: i32 [0+],
        /// The host name.
        host: &'a str [0+],
        /// The port.
        port: i32 [0+],
        /// The rack, or null.
        rack: Option<&'a str> [0+, nullable 0+],
        /// Whether it is fenced: known to the controller, but not in service.
        is_fenced: bool [2+],
    }
}
