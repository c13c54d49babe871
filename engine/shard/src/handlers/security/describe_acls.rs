//! DescribeAcls handler (KIP-140). Returns `SECURITY_DISABLED`, as Kafka does without an authorizer. MirrorMaker 2 then
//! skips ACL synchronization.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use corelog_wire::api::describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
use corelog_wire::error_code::ErrorCode;

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    request_cx.decode::<DescribeAclsRequest<'_>>()?;
    Ok(request_cx.to.respond(&DescribeAclsResponse {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some("No Authorizer is configured on the broker"),
        ..Default::default()
    }))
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
