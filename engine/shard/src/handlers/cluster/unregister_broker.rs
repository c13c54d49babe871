//! UnregisterBroker handler (KIP-631). Always fails, because the cluster's only broker cannot be removed.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::format;

use corelog_replication::ids::BrokerId;
use corelog_wire::api::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use corelog_wire::error_code::ErrorCode;

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: UnregisterBrokerRequest = request_cx.decode()?;
    let id = request.broker_id;
    let (error_code, message) = match cx.metadata.image().brokers().contains_key(&BrokerId(id)) {
        true => (ErrorCode::INVALID_REQUEST, format!("Broker ID {id} is active and cannot be unregistered")),
        false => (ErrorCode::BROKER_ID_NOT_REGISTERED, format!("Broker ID {id} is not currently registered")),
    };
    Ok(request_cx.to.respond(&UnregisterBrokerResponse {
        error_code,
        error_message: Some(&message),
        ..Default::default()
    }))
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    #[test]
    fn always_fails() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for (broker_id, expected) in [
            (NODE_ID, ErrorCode::INVALID_REQUEST),
            (NODE_ID + 1, ErrorCode::BROKER_ID_NOT_REGISTERED),
            (-1, ErrorCode::BROKER_ID_NOT_REGISTERED),
        ] {
            let reply = host.round_trip(id, 0, &UnregisterBrokerRequest { broker_id });
            let response: UnregisterBrokerResponse<'_> = decode(ApiKey::UnregisterBroker, 0, &reply);
            assert_eq!(response.error_code, expected);
            assert!(response.error_message.is_some());
        }
    }
}
