//! DeleteAcls handler (KIP-140). See [`super::acl_changes`].

use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_metadata::controller;
use corelog_wire::acl::{AclBinding, AclFilter};
use corelog_wire::api::delete_acls::{
    DeleteAclsFilter, DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};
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
    let request: DeleteAclsRequest<'_> = request_cx.decode()?;
    let filters = request.filters.iter().map(filter);
    acl_changes::alter(cx, request_cx, request.filters.len(), respond, |acls| controller::delete_acls(acls, filters))
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let count = request_cx.decode::<DeleteAclsRequest<'_>>()?.filters.len();
    acl_changes::reject(request_cx, count, respond, denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

fn filter(it: DeleteAclsFilter<'_>) -> Option<AclFilter<'_>> {
    let name = it.resource_name_filter;
    let principal = it.principal_filter;
    let host = it.host_filter;
    let codes = [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type];
    AclFilter { name, principal, host, ..AclFilter::default() }.with_codes(codes)
}

fn matching(acl: &Arc<AclBinding>) -> DeleteAclsMatchingAcl<'_> {
    let [resource_type, pattern_type, operation, permission_type] = acl.codes();
    DeleteAclsMatchingAcl {
        error_code: ErrorCode::NONE,
        error_message: None,
        resource_type,
        resource_name: &acl.name,
        pattern_type,
        principal: &acl.principal,
        host: &acl.host,
        operation,
        permission_type,
    }
}

fn respond(to: &ReplyTo, outcomes: &[AclOutcome]) -> HandlerResult {
    let rows: Vec<Vec<_>> = outcomes.iter().map(|outcome| outcome.iter().flatten().map(matching).collect()).collect();
    let results: Vec<_> = outcomes
        .iter()
        .map(error_of)
        .zip(&rows)
        .map(|((error_code, error_message), rows)| DeleteAclsFilterResult {
            error_code,
            error_message,
            matching_acls: rows.into(),
        })
        .collect();
    to.respond(&DeleteAclsResponse { filter_results: (&results).into(), ..Default::default() })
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
        let filters = [DeleteAclsFilter { resource_type_filter: 1, pattern_type_filter: 1, ..Default::default() }; 3];
        for version in 1..=3 {
            for count in [0, 1, 3] {
                let reply = host.round_trip(id, version, &DeleteAclsRequest { filters: filters[..count].into() });
                let response: DeleteAclsResponse<'_> = decode(ApiKey::DeleteAcls, version, &reply);
                assert!(response.filter_results.iter().all(|it| it.matching_acls.is_empty()));
                let results: Vec<_> =
                    response.filter_results.iter().map(|it| (it.error_code, it.error_message)).collect();
                let rejected = (ErrorCode::SECURITY_DISABLED, Some("No Authorizer is configured."));
                assert_eq!(results, vec![rejected; count], "version {version}");
            }
        }
    }
}
