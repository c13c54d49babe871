//! DeleteAcls handler (KIP-140). Every filter fails with `SECURITY_DISABLED`, as in Kafka without an authorizer.

use alloc::vec;

use corelog_wire::api::delete_acls::{DeleteAclsFilterResult, DeleteAclsRequest, DeleteAclsResponse};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::security::create_acls::NO_AUTHORIZER;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DeleteAclsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.filters.len())?;
    let rejected = DeleteAclsFilterResult {
        error_code: ErrorCode::SECURITY_DISABLED,
        error_message: Some(NO_AUTHORIZER),
        ..Default::default()
    };
    let results = vec![rejected; request.filters.len()];
    Ok(request_cx.to.respond(&DeleteAclsResponse { filter_results: (&results).into(), ..Default::default() }))
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use corelog_wire::api::delete_acls::DeleteAclsFilter;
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
