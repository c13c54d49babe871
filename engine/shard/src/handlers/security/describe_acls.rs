//! DescribeAcls handler (KIP-140). Without an authorizer it returns `SECURITY_DISABLED`, as Kafka does; MirrorMaker 2
//! then skips ACL synchronization.

use alloc::vec::Vec;

use corelog_metadata::controller;
use corelog_wire::acl::{AclBinding, AclFilter};
use corelog_wire::api::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

deny_with!(DescribeAclsResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeAclsRequest<'_> = request_cx.decode()?;
    let fail = |error_code, message: &str| {
        request_cx.to.respond(&DescribeAclsResponse { error_code, error_message: Some(message), ..Default::default() })
    };
    if cx.authorizer.is_none() {
        return Ok(fail(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured on the broker"));
    }

    let name = request.resource_name_filter;
    let principal = request.principal_filter;
    let host = request.host_filter;
    let codes = [request.resource_type_filter, request.pattern_type_filter, request.operation, request.permission_type];
    let filter = AclFilter { name, principal, host, ..AclFilter::default() };
    let Some(filter) = filter.with_codes(codes) else {
        let rejection = controller::invalid_acl_code();
        return Ok(fail(rejection.code, &rejection.message));
    };

    let candidates = cx.metadata.image().acls().candidates(&filter).map(|acl| &**acl);
    let found: Vec<&AclBinding> = candidates.filter(|acl| filter.matches(acl)).collect();
    let rows: Vec<_> = found.iter().map(|acl| description(acl)).collect();

    // The ACLs of one resource pattern are adjacent, and the response lists them together.
    let mut rest = &rows[..];
    let resources: Vec<_> = found
        .chunk_by(|a, b| a.has_same_pattern(b))
        .map(|acls| DescribeAclsResource {
            resource_type: acls[0].resource_type.code(),
            resource_name: &acls[0].name,
            pattern_type: acls[0].pattern_type.code(),
            acls: rest.split_off(..acls.len()).expect("one row per ACL").into(),
        })
        .collect();
    Ok(request_cx.to.respond(&DescribeAclsResponse { resources: (&resources).into(), ..Default::default() }))
}

fn description(acl: &AclBinding) -> AclDescription<'_> {
    let [.., operation, permission_type] = acl.codes();
    AclDescription { principal: &acl.principal, host: &acl.host, operation, permission_type }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn all_versions_return_security_disabled() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for version in 1..=3 {
            let request = DescribeAclsRequest { resource_type_filter: 1, pattern_type_filter: 1, ..Default::default() };
            let reply = host.round_trip(id, version, &request);
            let response: DescribeAclsResponse<'_> = decode(ApiKey::DescribeAcls, version, &reply);
            assert_eq!(response.error_code, ErrorCode::SECURITY_DISABLED, "version {version}");
            assert_eq!(response.error_message, Some("No Authorizer is configured on the broker"));
            assert!(response.resources.is_empty());
        }
    }
}
