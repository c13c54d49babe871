//! AddRaftVoter, RemoveRaftVoter (KIP-853) and UnregisterController handlers. The active controller decides them.

use alloc::format;

use corelog_control::metadata::Operation;
use corelog_metadata::controller::Rejection;
use corelog_wire::api::add_raft_voter::{AddRaftVoterRequest, AddRaftVoterResponse};
use corelog_wire::api::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use corelog_wire::api::unregister_controller::{UnregisterControllerRequest, UnregisterControllerResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::proposals::{Proposals, error_of, single_outcome};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// Builds the response of one of the APIs from its error code and message.
type Respond = fn(&ReplyTo, ErrorCode, Option<&str>) -> HandlerResult;

pub(crate) mod add_raft_voter {
    use super::*;

    deny_with!(AddRaftVoterResponse, error_message);

    /// The node must already be an observer, so its endpoints are known and those in the request are ignored.
    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: AddRaftVoterRequest<'_> = request_cx.decode()?;
        let operation = Operation::AddVoter { node: request.voter_id, directory_id: request.voter_directory_id.0 };
        Ok(submit(services, cx, request_cx, request.cluster_id, operation, |to, error_code, error_message| {
            to.respond(&AddRaftVoterResponse { error_code, error_message, ..Default::default() })
        }))
    }
}

pub(crate) mod remove_raft_voter {
    use super::*;

    deny_with!(RemoveRaftVoterResponse, error_message);

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: RemoveRaftVoterRequest<'_> = request_cx.decode()?;
        let operation = Operation::RemoveVoter { node: request.voter_id, directory_id: request.voter_directory_id.0 };
        Ok(submit(services, cx, request_cx, request.cluster_id, operation, |to, error_code, error_message| {
            to.respond(&RemoveRaftVoterResponse { error_code, error_message, ..Default::default() })
        }))
    }
}

pub(crate) mod unregister_controller {
    use super::*;

    deny_with!(UnregisterControllerResponse, error_message);

    pub(crate) fn handle(
        services: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request: UnregisterControllerRequest = request_cx.decode()?;
        let operation = Operation::UnregisterController { node: request.controller_id };
        Ok(submit(services, cx, request_cx, None, operation, |to, error_code, error_message| {
            to.respond(&UnregisterControllerResponse { error_code, error_message, ..Default::default() })
        }))
    }
}

/// Passes an operation to the active controller. `cluster_id` is the cluster that the client expects, if any.
fn submit(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    cluster_id: Option<&str>,
    operation: Operation,
    respond: Respond,
) -> HandlerResult {
    let to = request_cx.to;
    let actual = &services.identity.cluster_id;
    if cluster_id.is_some_and(|expected| expected != actual) {
        return respond(&to, ErrorCode::INCONSISTENT_CLUSTER_ID, Some(&format!("the cluster id is {actual}")));
    }

    if let Operation::AddVoter { node, .. }
    | Operation::RemoveVoter { node, .. }
    | Operation::UnregisterController { node } = operation
    {
        request_cx.audit_change(cx, format_args!("action=change_quorum node={node}"));
    }

    let respond = move |outcome: Result<(), Rejection>| {
        let (error_code, error_message) = error_of(&outcome);
        respond(&to, error_code, error_message)
    };
    match cx.metadata.request(operation) {
        Ok(id) => Proposals::single(id).respond_when_done(cx, 0, move |_, failures| respond(single_outcome(failures))),
        Err(error) => respond(Err(error.into())),
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn rejects_unknown_voters_and_foreign_cluster_ids() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for (cluster_id, expected) in
            [(None, ErrorCode::INVALID_REQUEST), (Some("other"), ErrorCode::INCONSISTENT_CLUSTER_ID)]
        {
            let reply = host.round_trip(id, 1, &AddRaftVoterRequest { cluster_id, ..Default::default() });
            assert_eq!(decode::<AddRaftVoterResponse<'_>>(ApiKey::AddRaftVoter, 1, &reply).error_code, expected);
        }
    }
}
