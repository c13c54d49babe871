//! SaslHandshake and SaslAuthenticate outside an authentication: on a listener without SASL, or in a session that
//! does not expire. The server handles all others.

use corelog_wire::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use corelog_wire::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let error_code = ErrorCode::ILLEGAL_SASL_STATE;
    if request_cx.to.api == ApiKey::SaslHandshake {
        request_cx.decode::<SaslHandshakeRequest<'_>>()?;
        return Ok(request_cx.to.respond(&SaslHandshakeResponse { error_code, ..Default::default() }));
    }
    request_cx.decode::<SaslAuthenticateRequest<'_>>()?;
    let error_message = Some("SaslAuthenticate request received after successful authentication");
    Ok(request_cx.to.respond(&SaslAuthenticateResponse { error_code, error_message, ..Default::default() }))
}
