//! DescribeUserScramCredentials handler (KIP-554). Reports mechanisms and iteration counts, but no salts or keys.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use corelog_metadata::Credentials;
use corelog_metadata::controller::Rejection;
use corelog_wire::api::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::sasl::scram::ScramHash;

use crate::context::Context;
use crate::handlers::access::CLUSTER_DENIED;
use crate::handlers::proposals::error_of;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};

/// As in Kafka, each requested user gets a row without a name.
pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    let count = request_cx.decode::<DescribeUserScramCredentialsRequest<'_>>()?.users.map_or(0, |users| users.len());
    request_cx.check_entries(count)?;

    let error_code = ErrorCode::CLUSTER_AUTHORIZATION_FAILED;
    let error_message = Some(CLUSTER_DENIED);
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
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeUserScramCredentialsRequest<'_> = request_cx.decode()?;
    request_cx.check_entries(request.users.map_or(0, |users| users.len()))?;

    let credentials = cx.metadata.image().credentials();
    // Maps each user to whether it appears only once.
    let mut users: BTreeMap<&str, bool> = BTreeMap::new();
    for user in request.users.into_iter().flatten() {
        users.entry(user.name).and_modify(|is_unique| *is_unique = false).or_insert(true);
    }

    if users.is_empty() {
        users.extend(credentials.scram_users().map(|(user, _)| (user, true)));
    }

    let described: Vec<_> =
        users.into_iter().map(|(user, is_unique)| (user, describe(credentials, user, is_unique))).collect();
    let mut results = Vec::with_capacity(described.len());
    for (user, outcome) in &described {
        let (error_code, message) = error_of(outcome);
        let infos = outcome.as_deref().unwrap_or_default();
        results.push(DescribeUserScramCredentialsResult {
            user,
            error_code,
            error_message: Some(message.unwrap_or_default()),
            credential_infos: infos.into(),
        });
    }

    Ok(request_cx.to.respond(&DescribeUserScramCredentialsResponse {
        // Kafka sends an empty string, not null.
        error_message: Some(""),
        results: (&results).into(),
        ..Default::default()
    }))
}

fn describe(credentials: &Credentials, user: &str, is_unique: bool) -> Result<Vec<CredentialInfo>, Rejection> {
    if !is_unique {
        let message = format!("Cannot describe SCRAM credentials for the same user twice in a single request: {user}");
        return Err(Rejection { code: ErrorCode::DUPLICATE_RESOURCE, message });
    }

    let found = ScramHash::ALL.into_iter().filter_map(|hash| credentials.scram(user, hash));
    let infos: Vec<_> =
        found.map(|it| CredentialInfo { mechanism: it.hash as i8, iterations: it.iterations as i32 }).collect();
    if infos.is_empty() {
        let message = format!("Attempt to describe a user credential that does not exist: {user}");
        return Err(Rejection { code: ErrorCode::RESOURCE_NOT_FOUND, message });
    }
    Ok(infos)
}
