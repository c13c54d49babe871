//! GetTelemetrySubscriptions handler (KIP-714). See [`crate::telemetry`].

use alloc::vec::Vec;

use corelog_wire::api::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

/// Accepted compression type IDs: zstd, lz4, gzip, snappy, none.
const CODECS: [i8; 5] = [4, 3, 1, 2, 0];

/// Returns the client's subscription and associates its instance ID with the connection.
pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: GetTelemetrySubscriptionsRequest = request_cx.decode()?;
    let client = cx.clients.of(request_cx.request.id.connection);
    let source = client.source(request_cx.client_id, request_cx.session().address);
    let subscribed = services.telemetry.subscribe(request.client_instance_id, &source, cx.now.monotonic.as_millis());
    let subscription = match subscribed {
        Ok(subscription) => subscription,
        Err(error_code) => {
            let rejected = GetTelemetrySubscriptionsResponse { error_code, ..Default::default() };
            return Ok(request_cx.to.respond(&rejected));
        }
    };

    let metrics: Vec<&str> = subscription.metrics.iter().map(|metric| metric.as_str()).collect();
    let response = GetTelemetrySubscriptionsResponse {
        error_code: ErrorCode::NONE,
        client_instance_id: subscription.id,
        subscription_id: subscription.subscription_id,
        accepted_compression_types: (&CODECS).into(),
        push_interval_ms: i32::try_from(subscription.interval_ms).unwrap_or(i32::MAX),
        telemetry_max_bytes: i32::try_from(cx.config.telemetry_bytes_max).unwrap_or(i32::MAX),
        delta_temporality: true,
        requested_metrics: (&metrics).into(),
        ..Default::default()
    };

    // A connection has one instance, so a client cannot accumulate them.
    if let Some(previous) = client.instance.replace(subscription.id)
        && previous != subscription.id
    {
        services.telemetry.remove(previous);
    }
    Ok(request_cx.to.respond(&response))
}
