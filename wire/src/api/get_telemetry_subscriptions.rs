//! GetTelemetrySubscriptions: returns a client's metrics subscription (KIP-714).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::ClientInstanceId;

request!(GetTelemetrySubscriptions: GetTelemetrySubscriptionsRequest => GetTelemetrySubscriptionsResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The GetTelemetrySubscriptions request body.
    pub struct GetTelemetrySubscriptionsRequest {
        /// The client's id; zero if it has none yet.
        client_instance_id: ClientInstanceId [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The GetTelemetrySubscriptions response body.
    pub struct GetTelemetrySubscriptionsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The assigned instance id if the request had none, otherwise zero.
        client_instance_id: ClientInstanceId [0+],
        /// Identifies this set of subscriptions.
        subscription_id: i32 [0+],
        /// The accepted codec ids, most preferred first.
        accepted_compression_types: Array<'a, i8> [0+],
        /// The time between two pushes, in milliseconds.
        push_interval_ms: i32 [0+],
        /// The maximum push size in bytes.
        telemetry_max_bytes: i32 [0+],
        /// Whether counters are pushed as deltas.
        delta_temporality: bool [0+],
        /// Metric name prefixes. An empty list selects none; an empty prefix selects all.
        requested_metrics: Array<'a, &'a str> [0+],
    }
}
