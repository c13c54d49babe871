//! DescribeCluster: describes the cluster and its brokers or controllers (KIP-700).
//!
//! - v1: controllers can be requested (KIP-919); may return MISMATCHED_ENDPOINT_TYPE and UNSUPPORTED_ENDPOINT_TYPE.
//! - v2: fenced brokers can be requested (KIP-1073).
//!
//! The fields with tags from 10,000 on are Corelog's extension, through which tools read the load, the clock and the
//! [connections](crate::connections) of each broker. Kafka and earlier releases skip them, like any unknown tagged field (KIP-482).

use crate::api::metadata::AUTHORIZED_OPERATIONS_OMITTED;
use crate::array::Array;
use crate::error_code::ErrorCode;

/// Endpoint type: brokers.
pub const BROKER_ENDPOINTS: i8 = 1;
/// Endpoint type: controllers.
pub const CONTROLLER_ENDPOINTS: i8 = 2;

request!(DescribeCluster: DescribeClusterRequest<'a> => DescribeClusterResponse<'r>);

message! {
    versions 0-2, flexible 0+;

    /// The DescribeCluster request body.
    pub struct DescribeClusterRequest<'a> {
        /// Whether to return the authorized operations (KIP-430).
        include_cluster_authorized_operations: bool [0+],
        /// [`BROKER_ENDPOINTS`] or [`CONTROLLER_ENDPOINTS`].
        endpoint_type: i8 [1+, default 1],
        /// Whether to include fenced brokers.
        include_fenced_brokers: bool [2+],
        /// The greatest age in milliseconds of the load samples to return, or 0 for none.
        load_window_ms: i32 [0+, tag 10_000],
        /// With a positive limit, the response has connections instead of brokers. This needs Describe on the cluster.
        connections: ConnectionQuery<'a> [0+, tag 10_001],
    }

    /// Selects client connections of the responding broker.
    pub struct ConnectionQuery<'a> {
        /// The number of connections to return, up to [`crate::connections::LISTED_MAX`].
        limit: i32 [0+],
        /// Text that the principal, address, listener, client id, software or a topic contains, ignoring ASCII case.
        filter: &'a str [0+],
        /// Whether to select only throttled connections.
        only_throttled: bool [0+],
        /// The name of a [`crate::connections::SortKey`].
        sort_key: &'a str [0+],
        /// Whether the greatest value comes first.
        is_descending: bool [0+],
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
        /// The number of connections that match the query, or -1 if the broker has not run one.
        connection_count: i32 [0+, tag 10_003, default -1],
        /// The first of them.
        connections: Array<'a, ClientConnection<'a>> [0+, tag 10_004],
    }

    /// An open connection. The client chooses most of the texts.
    pub struct ClientConnection<'a> {
        /// The principal, such as `User:alice`.
        principal: &'a str [0+],
        /// The client's IP address and port.
        address: &'a str [0+],
        /// The name of the listener.
        listener: &'a str [0+],
        /// The client id of the latest request.
        client_id: &'a str [0+],
        /// The name of the client's library (KIP-511), or empty.
        software_name: &'a str [0+],
        /// Its version, or empty.
        software_version: &'a str [0+],
        /// Topics that it has produced to or fetched from.
        topics: Array<'a, &'a str> [0+],
        /// Whether it has used further topics.
        has_more_topics: bool [0+],
        /// Its traffic.
        activity: ConnectionActivity [0+],
    }

    /// The traffic of a connection. Rates cover the last 10 to 20 seconds.
    pub struct ConnectionActivity {
        /// Milliseconds since it was opened.
        age_ms: i64 [0+],
        /// Requests per second.
        request_rate: f64 [0+],
        /// Bytes of requests per second.
        in_rate: i64 [0+],
        /// Bytes of responses per second.
        out_rate: i64 [0+],
        /// Responses with an error code since it was opened.
        errors: i64 [0+],
        /// The first error code of the latest of those, or 0. An `ErrorCode` would count as an error of this response.
        last_error: i16 [0+],
        /// The milliseconds of delay that quotas have imposed since it was opened.
        throttled_ms: i64 [0+],
        /// Whether a quota has delayed it during the last 10 seconds.
        is_throttled: bool [0+],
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
