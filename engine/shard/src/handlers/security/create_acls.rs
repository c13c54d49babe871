//! CreateAcls handler (KIP-140). Every entry fails with `SECURITY_DISABLED`, as in Kafka without an authorizer.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::vec;

use corelog_wire::api::create_acls::{AclCreationResult, CreateAclsRequest, CreateAclsResponse};
use corelog_wire::error_code::ErrorCode;

/// Error message of CreateAcls and DeleteAcls.
pub(super) const NO_AUTHORIZER: &str = "No Authorizer is configured.";

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: CreateAclsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.creations.len())?;
    let rejected = AclCreationResult { error_code: ErrorCode::SECURITY_DISABLED, error_message: Some(NO_AUTHORIZER) };
    let results = vec![rejected; request.creations.len()];
    Ok(request_cx.to.respond(&CreateAclsResponse { results: (&results).into(), ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use corelog_wire::api::create_acls::AclCreation;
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
