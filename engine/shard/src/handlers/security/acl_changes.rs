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
use crate::handlers::delayed::{DelayedOperation, ProposalResult, Status, TryComplete, Wait};
use crate::handlers::write_permit::{WritePermit, permit_timed_out};
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// The ACLs that one entry of a request creates or deletes.
pub(super) type Outcome = Result<Vec<Arc<AclBinding>>, Rejection>;

/// Encodes the response.
type Respond = fn(&ReplyTo, &[Outcome]) -> HandlerResult;

/// A request waiting for its metadata proposals.
#[derive(Debug)]
pub(crate) struct DelayedAclChanges {
    to: ReplyTo,
    respond: Respond,
    outcomes: Vec<Outcome>,
    waiting: usize,
}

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
    let AlteredAcls { results, records } = validate(cx.metadata.image().acls());
    let mut pending = DelayedAclChanges { to: request_cx.to, respond, outcomes: results, waiting: 0 };
    let mut proposals = Vec::new();
    let proposed = encoding::split(&records)
        .into_iter()
        .try_for_each(|batch| cx.metadata.propose(batch).map(|id| proposals.push(id)));
    if let Err(error) = proposed {
        pending.fail(&error.into());
    }
    pending.waiting = proposals.len();
    Ok(match pending.waiting {
        0 => respond(&pending.to, &pending.outcomes),
        _ => Wait::new(request_cx.body.remaining() * 2).proposals(proposals).delay(pending),
    })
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

impl DelayedAclChanges {
    /// Fails the entries that change something. Some may have been applied; repeating them is harmless.
    fn fail(&mut self, rejection: &Rejection) {
        for outcome in self.outcomes.iter_mut().filter(|it| it.as_ref().is_ok_and(|acls| !acls.is_empty())) {
            *outcome = Err(rejection.clone());
        }
    }
}

impl DelayedOperation for DelayedAclChanges {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        (self.respond)(&self.to, &self.outcomes)
    }
}

impl TryComplete<ProposalResult> for DelayedAclChanges {
    fn try_complete(&mut self, _: &mut Env<'_>, ProposalResult(_, outcome): ProposalResult) -> Status {
        if let Err(rejection) = outcome {
            self.fail(&rejection);
        }
        self.waiting -= 1;
        Status::complete_if(self.waiting == 0)
    }
}
