//! PushTelemetry handler (KIP-714). Logs the metrics that [`crate::telemetry`] accepts.

use corelog_base::io::{Action, LogLevel};
use corelog_wire::api::push_telemetry::{PushTelemetryRequest, PushTelemetryResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use crate::telemetry::Push;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: PushTelemetryRequest<'_> = request_cx.decode()?;
    let push = Push {
        id: request.client_instance_id,
        subscription_id: request.subscription_id,
        is_terminating: request.terminating,
        codec: request.compression_type,
        metrics: request.metrics,
    };
    let now_ms = cx.now.monotonic.as_millis();
    let client = cx.clients.of(request_cx.request.id.connection);
    let pushed = services.telemetry.push(
        &push,
        &client.source(request_cx.client_id, request_cx.session().address),
        cx.config.telemetry_bytes_max,
        now_ms,
    );

    let error_code = match pushed {
        Ok(Some(message)) => {
            cx.actions.push(Action::Log { level: LogLevel::Info, message });
            ErrorCode::NONE
        }
        Ok(None) => ErrorCode::NONE,
        Err(error_code) => error_code,
    };
    Ok(request_cx.to.respond(&PushTelemetryResponse { error_code, ..Default::default() }))
}
