//! EndTxn handler: responds once the prepare record is committed. The markers follow.

use corelog_coordinator::transaction::state::{Operation, Producer};
use corelog_wire::api::end_txn::EndTxnRequest;

use super::operation::{Response, submit};
use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

/// The first version of transaction version 2 (KIP-890).
const FIRST_WITH_EPOCH_BUMP: i16 = 5;

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: EndTxnRequest<'_> = request_cx.decode()?;
    let operation = Operation::End {
        producer: Producer::new(request.producer_id, request.producer_epoch),
        is_commit: request.committed,
        is_v2: request_cx.to.version >= FIRST_WITH_EPOCH_BUMP,
    };
    Ok(submit(services, cx, request_cx, request.transactional_id, operation, Response::EndTxn))
}
