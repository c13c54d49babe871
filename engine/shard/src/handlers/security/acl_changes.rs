//! Proposals and results common to CreateAcls and DeleteAcls.
//!
//! The response is sent once the change is durable and every shard of this broker enforces it. Without an authorizer,
//! every entry fails with `SECURITY_DISABLED`, as in Kafka.

use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use corelog_metadata::controller::{AlteredAcls, Rejection};
use corelog_metadata::{Acls, encoding};
use corelog_wire::acl::AclBinding;
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::proposals::Proposals;
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError};

/// The ACLs that one entry of a request creates or deletes.
pub(super) type AclOutcome = Result<Vec<Arc<AclBinding>>, Rejection>;

/// Encodes the response.
type Respond = fn(&ReplyTo, &[AclOutcome]) -> HandlerResult;

/// Proposes the change that `validate` derives from the current ACLs, for a request with `count` entries.
pub(super) fn alter(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    count: usize,
    respond: Respond,
    validate: impl FnOnce(&Acls) -> AlteredAcls,
) -> Result<HandlerResult, RequestError> {
    request_cx.check_entries(count)?;
    if cx.authorizer.is_none() {
        let disabled = Rejection { code: ErrorCode::SECURITY_DISABLED, message: "No Authorizer is configured.".into() };
        return reject(request_cx, count, respond, disabled);
    }

    match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(None)),
        WritePermit::TimedOut => return reject(request_cx, count, respond, permit_timed_out()),
        WritePermit::Granted => {}
    }

    let AlteredAcls { results: mut outcomes, records } = validate(cx.metadata.image().acls());
    let mut proposals = Proposals::default();
    for (index, batch) in encoding::split(&records).into_iter().enumerate() {
        match cx.metadata.propose(batch) {
            Ok(id) => proposals.insert(id, index),
            Err(error) => {
                fail(&mut outcomes, &error.into());
                break;
            }
        }
    }

    let to = request_cx.to;
    Ok(proposals.respond_when_done(cx, request_cx.body.remaining() * 2, move |_, failures| {
        for (_, rejection) in failures {
            fail(&mut outcomes, &rejection);
        }
        respond(&to, &outcomes)
    }))
}

/// Fails all `count` entries.
pub(super) fn reject(
    request_cx: &RequestContext<'_>,
    count: usize,
    respond: Respond,
    rejection: Rejection,
) -> Result<HandlerResult, RequestError> {
    request_cx.check_entries(count)?;
    Ok(respond(&request_cx.to, &vec![Err(rejection); count]))
}

/// Fails the entries that change something. Some may have been applied; repeating them is harmless.
fn fail(outcomes: &mut [AclOutcome], rejection: &Rejection) {
    for outcome in outcomes {
        if outcome.as_ref().is_ok_and(|acls| !acls.is_empty()) {
            *outcome = Err(rejection.clone());
        }
    }
}
