//! CreateAcls handler (KIP-140). See [`super::acl_changes`].

use alloc::vec::Vec;

use corelog_metadata::controller;
use corelog_wire::acl::AclBinding;
use corelog_wire::api::create_acls::{AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use corelog_wire::error_code::ErrorCode;

use super::acl_changes::{self, AclOutcome};
use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::proposals::error_of;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: CreateAclsRequest<'_> = request_cx.decode()?;
    let creations = request.creations.iter().map(binding);
    acl_changes::alter(cx, request_cx, request.creations.len(), respond, |acls| {
        controller::create_acls(acls, creations)
    })
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let count = request_cx.decode::<CreateAclsRequest<'_>>()?.creations.len();
    acl_changes::reject(request_cx, count, respond, denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

fn binding(it: AclCreation<'_>) -> Option<AclBinding> {
    let codes = [it.resource_type, it.resource_pattern_type, it.operation, it.permission_type];
    AclBinding::from_codes(codes, [it.resource_name, it.principal, it.host])
}

fn respond(to: &ReplyTo, outcomes: &[AclOutcome]) -> HandlerResult {
    let result = |(error_code, error_message)| AclCreationResult { error_code, error_message };
    let results: Vec<_> = outcomes.iter().map(error_of).map(result).collect();
    to.respond(&CreateAclsResponse { results: (&results).into(), ..Default::default() })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn all_versions_return_security_disabled() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        let rules = [AclCreation { resource_name: "t", principal: "User:a", host: "*", ..Default::default() }; 3];
        for version in 1..=3 {
            for count in [0, 1, 3] {
                let reply = host.round_trip(id, version, &CreateAclsRequest { creations: rules[..count].into() });
                let response: CreateAclsResponse<'_> = decode(ApiKey::CreateAcls, version, &reply);
                let results: Vec<_> = response.results.iter().map(|it| (it.error_code, it.error_message)).collect();
                let rejected = (ErrorCode::SECURITY_DISABLED, Some("No Authorizer is configured."));
                assert_eq!(results, vec![rejected; count], "version {version}");
            }
        }
    }
}
