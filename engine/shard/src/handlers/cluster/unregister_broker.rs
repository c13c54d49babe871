//! UnregisterBroker handler (KIP-631). The broker's replicas remain assigned to it. The only live broker cannot be
//! removed.

use alloc::format;

use corelog_metadata::MetadataRecord;
use corelog_metadata::controller::Rejection;
use corelog_metadata::ids::BrokerId;
use corelog_wire::api::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::proposals::{Proposals, error_of, single_outcome};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

deny_with!(UnregisterBrokerResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: UnregisterBrokerRequest = request_cx.decode()?;
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(None));
    }

    let image = cx.metadata.image();
    let id = BrokerId(request.broker_id);
    let is_live = id.0 == cx.config.node_id || image.is_unfenced(id);
    let has_other_live_broker = image.brokers().values().any(|broker| broker.id != id && !broker.is_fenced);
    let proposal = if !image.brokers().contains_key(&id) {
        let message = format!("Broker ID {id} is not currently registered");
        Err(Rejection { code: ErrorCode::BROKER_ID_NOT_REGISTERED, message })
    } else if is_live && !(cx.config.has_peers() && has_other_live_broker) {
        let message = format!("Broker ID {id} is the only active broker and cannot be unregistered");
        Err(Rejection { code: ErrorCode::INVALID_REQUEST, message })
    } else {
        cx.metadata.propose(&[MetadataRecord::UnregisterBroker { broker_id: id }]).map_err(Rejection::from)
    };

    let to = request_cx.to;
    Ok(match proposal {
        Ok(id) => {
            Proposals::single(id).respond_when_done(cx, 0, move |_, failures| respond(&to, &single_outcome(failures)))
        }
        Err(rejection) => respond(&to, &Err(rejection)),
    })
}

fn respond(to: &ReplyTo, outcome: &Result<(), Rejection>) -> HandlerResult {
    let (error_code, error_message) = error_of(outcome);
    to.respond(&UnregisterBrokerResponse { error_code, error_message, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    #[test]
    fn fails_on_the_only_node() {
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
