//! DescribeCluster: describes the cluster and its brokers or controllers (KIP-700).
//!
//! - v1: controllers can be requested (KIP-919); may return MISMATCHED_ENDPOINT_TYPE and UNSUPPORTED_ENDPOINT_TYPE.
//! - v2: fenced brokers can be requested (KIP-1073).
//!
//! The fields with tags from 10,000 on are Corelog's extension, through which tools read the load and the clock of each broker.
//! Kafka and Corelog 0.2.0 skip them, like any unknown tagged field (KIP-482).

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
        /// The greatest age in milliseconds of the load samples to return, or 0 for none.
        load_window_ms: i32 [0+, tag 10_000],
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
        /// The recent load of the responding broker, oldest first. Empty without Describe on the cluster.
        load_samples: Array<'a, LoadSample> [0+, tag 10_000],
        /// The load of each of its shards in the latest sample.
        shard_loads: Array<'a, ShardLoad> [0+, tag 10_001],
        /// Its wall clock in Unix milliseconds if it returns its load, or else 0.
        clock_ms: i64 [0+, tag 10_002],
    }

    /// The load of a broker during a few seconds.
    pub struct LoadSample {
        /// Milliseconds from the end of the interval to the response. Unlike a time, it needs no synchronized clocks.
        age_ms: i32 [0+],
        /// Bytes produced per second.
        produced_bytes: f64 [0+],
        /// Bytes consumed per second.
        consumed_bytes: f64 [0+],
        /// Records produced per second.
        records: f64 [0+],
        /// Requests completed per second.
        requests: f64 [0+],
        /// The median Produce latency in microseconds, or -1 if there was no request.
        produce_median_us: i64 [0+],
        /// Its 99th percentile, likewise.
        produce_p99_us: i64 [0+],
        /// The shards that responded.
        shard_count: i32 [0+],
        /// Their CPU time as a multiple of the interval.
        cpu_total: f64 [0+],
        /// The CPU time of the busiest one as a fraction of the interval.
        cpu_max: f64 [0+],
    }

    /// The load of a shard.
    pub struct ShardLoad {
        /// Whether the shard responded. Otherwise the other fields are outdated.
        is_responsive: bool [0+],
        /// CPU time as a fraction of the interval.
        cpu: f64 [0+],
        /// Requests completed per second.
        requests: f64 [0+],
        /// Stored replicas.
        replicas: i64 [0+],
        /// Open connections.
        connections: i64 [0+],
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
