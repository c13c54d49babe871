//! PushTelemetry: metrics of a client (KIP-714).

use crate::error_code::ErrorCode;
use crate::ids::ClientInstanceId;

request!(PushTelemetry: PushTelemetryRequest<'a> => PushTelemetryResponse);

message! {
    versions 0, flexible 0+;

    /// The PushTelemetry request body.
    pub struct PushTelemetryRequest<'a> {
        /// The client's id.
        client_instance_id: ClientInstanceId [0+],
        /// The subscription id from GetTelemetrySubscriptions.
        subscription_id: i32 [0+],
        /// Whether the client is about to close, so that this is its last push.
        terminating: bool [0+],
        /// The codec id, as in record batches.
        compression_type: i8 [0+],
        /// `MetricsData` of OpenTelemetry 1 in protobuf, compressed.
        metrics: &'a [u8] [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The PushTelemetry response body.
    pub struct PushTelemetryResponse {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
    }
}
