//! DescribeUserScramCredentials handler (KIP-554). SCRAM is not implemented, so no user has credentials.

use crate::context::Context;
use crate::handlers::access::CLUSTER_DENIED;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::api::describe_user_scram_credentials::{
    DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use corelog_wire::error_code::ErrorCode;

/// As in Kafka, each requested user gets a row without a name.
pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let count = request_cx.decode::<DescribeUserScramCredentialsRequest<'_>>()?.users.map_or(0, |users| users.len());
    request_cx.check_entries(count)?;
    let (error_code, error_message) = (ErrorCode::CLUSTER_AUTHORIZATION_FAILED, Some(CLUSTER_DENIED));
    let results =
        alloc::vec![DescribeUserScramCredentialsResult { error_code, error_message, ..Default::default() }; count];
    let results = (&results).into();
    Ok(request_cx.to.respond(&DescribeUserScramCredentialsResponse {
        error_code,
        error_message,
        results,
        ..Default::default()
    }))
}

pub(crate) fn handle(
    _: &mut Services,
    _: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeUserScramCredentialsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.users.map_or(0, |users| users.len()))?;
    // Maps each user to whether it appears only once.
    let mut users: BTreeMap<&str, bool> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        users.entry(user.name).and_modify(|is_unique| *is_unique = false).or_insert(true);
    }
    let rejections: Vec<(&str, ErrorCode, String)> = users.into_iter().map(user_error).collect();
    let results: Vec<_> = rejections
        .iter()
        .map(|(user, error_code, message)| DescribeUserScramCredentialsResult {
            user,
            error_code: *error_code,
            error_message: Some(message),
            ..Default::default()
        })
        .collect();
    Ok(request_cx.to.respond(&DescribeUserScramCredentialsResponse {
        // Kafka sends an empty string, not null.
        error_message: Some(""),
        results: (&results).into(),
        ..Default::default()
    }))
}

fn user_error((user, is_unique): (&str, bool)) -> (&str, ErrorCode, String) {
    match is_unique {
        true => {
            let message = format!("Attempt to describe a user credential that does not exist: {user}");
            (user, ErrorCode::RESOURCE_NOT_FOUND, message)
        }
        false => (
            user,
            ErrorCode::DUPLICATE_RESOURCE,
            format!("Cannot describe SCRAM credentials for the same user twice: {user}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api::describe_user_scram_credentials::UserName;
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode};

    #[test]
    fn reports_no_credentials() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        let mut describe = |names: Option<&[&str]>| {
            let users: Option<Vec<UserName<'_>>> =
                names.map(|names| names.iter().map(|name| UserName { name }).collect());
            let request = DescribeUserScramCredentialsRequest { users: users.as_ref().map(Into::into) };
            let reply = host.round_trip(id, 0, &request);
            let response: DescribeUserScramCredentialsResponse<'_> =
                decode(ApiKey::DescribeUserScramCredentials, 0, &reply);
            assert_eq!((response.error_code, response.error_message), (ErrorCode::NONE, Some("")));
            assert!(response.results.iter().all(|it| it.credential_infos.is_empty()));
            let row = |it: DescribeUserScramCredentialsResult<'_>| {
                (String::from(it.user), it.error_code, String::from(it.error_message.unwrap()))
            };
            response.results.iter().map(row).collect::<Vec<_>>()
        };
        assert!(describe(None).is_empty() && describe(Some(&[])).is_empty());
        let found = describe(Some(&["b", "a", "c", "a"]));
        let codes: Vec<_> = found.iter().map(|(user, code, _)| (user.as_str(), *code)).collect();
        let missing = ErrorCode::RESOURCE_NOT_FOUND;
        assert_eq!(codes, [("a", ErrorCode::DUPLICATE_RESOURCE), ("b", missing), ("c", missing)]);
        assert_eq!(found[1].2, "Attempt to describe a user credential that does not exist: b");
    }
}
