//! Validation of new key stores and trust stores before a config change is proposed (KIP-226).
//!
//! The engine loads the stores off the shard. If they are usable, the request's handler is invoked again. Otherwise the
//! whole request fails, so a change that breaks a listener is never stored.

use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::config::{TlsSettings, is_tls_store_key};
use corelog_base::io::{Action, TlsCheckId, TlsUpdate};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::describe_configs::BROKER_RESOURCE;

use super::{Encode, Resource, ResourceOutcome, changed_keys, preview};
use crate::context::Context;
use crate::handlers::configs::resources::{authorize, invalid_request};
use crate::handlers::delayed::{DelayedOperation, Status, TlsChecked, TryComplete, Wait};
use crate::handlers::{Attempt, Env, HandlerResult, ReplyTo, Request, RequestContext, Services};

/// A config request that waits for the engine to load its stores.
#[derive(Debug)]
pub(crate) struct DelayedTlsCheck {
    request: Request,
    attempt: Attempt,
    to: ReplyTo,
    encode: Encode,
    resources: Vec<(i8, String)>,
    error: Option<String>,
}

/// Starts a check if the request validly changes stores of this broker and has not been checked yet.
pub(super) fn start(
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    encode: Encode,
    resources: &[Resource<'_>],
) -> Option<HandlerResult> {
    if request_cx.attempt.has_waited {
        return None;
    }

    let is_local = |it: &&Resource<'_>| it.kind == BROKER_RESOURCE && it.name.parse() == Ok(cx.config.node_id);
    let resource = resources.iter().find(is_local)?;
    let change = resource.change.as_ref().ok()?;
    let before = TlsSettings::all(cx.config);
    if before.is_empty() {
        return None;
    }

    let listeners = TlsSettings::all(&preview(cx, change)?);
    // Setting a store to its current path reloads it.
    if listeners == before && !changed_keys(change).into_iter().any(is_tls_store_key) {
        return None;
    }

    // The result reveals whether a file exists.
    authorize(cx, request_cx, AclOperation::AlterConfigs, resource.kind, resource.name).ok()?;

    let request = request_cx.request.clone();
    cx.actions.push(Action::LoadTls(Box::new(TlsUpdate { listeners, check: Some(TlsCheckId(request.id)) })));
    let attempt = Attempt { since: request_cx.attempt.since, has_waited: true, ..Attempt::default() };
    let resources = resources.iter().map(|it| (it.kind, it.name.to_string())).collect();
    let wait = Wait::new(2 * request.frame.len());
    Some(wait.delay(DelayedTlsCheck { request, attempt, to: request_cx.to, encode, resources, error: None }))
}

impl DelayedOperation for DelayedTlsCheck {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let Some(error) = self.error else { return HandlerResult::Retry(self.request, self.attempt) };
        let outcome = |(kind, name)| ResourceOutcome { kind, name, outcome: Err(invalid_request(error.clone())) };
        (self.encode)(&self.to, &self.resources.into_iter().map(outcome).collect::<Vec<_>>())
    }
}

impl TryComplete<TlsChecked> for DelayedTlsCheck {
    fn try_complete(&mut self, _: &mut Env<'_>, TlsChecked(result): TlsChecked) -> Status {
        self.error = result.err();
        Status::Complete
    }
}
