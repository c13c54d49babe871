//! Handlers that create, renew, expire and describe delegation tokens (KIP-48, KIP-373).
//!
//! An expired token is refused at once. It stays listed for `delegation.token.expiry.check.interval.ms`, and its
//! metadata is removed when a later token is created.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_base::fair_limit;
use corelog_base::limits::{DELEGATION_TOKENS_MAX, TOKEN_RENEWERS_MAX, USER_NAME_BYTES_MAX};
use corelog_base::types::Principal;
use corelog_metadata::controller::Rejection;
use corelog_metadata::{CredentialRecord, DelegationToken, MetadataRecord};
use corelog_wire::acl::AclOperation;
use corelog_wire::api::create_delegation_token::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};
use corelog_wire::api::describe_delegation_token::{
    DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
};
use corelog_wire::api::expire_delegation_token::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};
use corelog_wire::api::renew_delegation_token::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::sasl::SecretBytes;

use crate::context::Context;
use crate::handlers::proposals::{Proposals, single_outcome};
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};
use crate::security::Resource;

/// The only principal type.
const USER: &str = "User";
/// The times in an error response.
const NO_TIME: i64 = -1;
/// Expired tokens removed together with one creation.
const REMOVALS_MAX: usize = 100;

/// A valid change: the resulting token, and the records to propose.
type Change = (DelegationToken, Vec<CredentialRecord>);

/// Handles CreateDelegationToken, RenewDelegationToken and ExpireDelegationToken.
pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let to = request_cx.to;
    // A malformed request closes the connection, even if the user may not send it.
    match to.api {
        ApiKey::CreateDelegationToken => _ = request_cx.decode::<CreateDelegationTokenRequest<'_>>()?,
        ApiKey::RenewDelegationToken => _ = request_cx.decode::<RenewDelegationTokenRequest<'_>>()?,
        _ => _ = request_cx.decode::<ExpireDelegationTokenRequest<'_>>()?,
    }

    let user = match requester(cx, request_cx) {
        Ok(user) => user,
        Err(code) => return Ok(respond(cx, to, Err(code))),
    };

    match request_cx.attempt.permit {
        WritePermit::Deferred => return Ok(request_cx.queue_for_metadata(None)),
        WritePermit::TimedOut => return Ok(respond(cx, to, Err(ErrorCode::REQUEST_TIMED_OUT))),
        WritePermit::Granted => {}
    }

    let change = match to.api {
        ApiKey::CreateDelegationToken => create(services, cx, request_cx, user, &request_cx.decode()?),
        ApiKey::RenewDelegationToken => renew(cx, user, &request_cx.decode()?),
        _ => expire(cx, user, &request_cx.decode()?),
    };

    let (token, records) = match change {
        Ok(change) => change,
        Err(code) => return Ok(respond(cx, to, Err(code))),
    };

    let records: Vec<_> = records.into_iter().map(MetadataRecord::Credential).collect();
    let proposals = match cx.metadata.propose(&records) {
        Ok(id) => Proposals::single(id),
        Err(error) => return Ok(respond(cx, to, Err(Rejection::from(error).code))),
    };

    Ok(proposals.respond_when_done(cx, request_cx.body.remaining(), move |cx, failures| {
        match single_outcome(failures) {
            Ok(()) => respond(cx, to, Ok(token)),
            Err(rejection) => respond(cx, to, Err(rejection.code)),
        }
    }))
}

/// Returns the name of a user who may send token requests. A token cannot be used to obtain or prolong tokens.
fn requester<'a>(cx: &Context<'_>, request_cx: &RequestContext<'a>) -> Result<&'a str, ErrorCode> {
    match (&request_cx.session().principal, request_cx.session().is_token_authenticated) {
        (Principal::Anonymous, _) | (_, true) => Err(ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED),
        _ if cx.config.sasl.token_key.is_none() => Err(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED),
        (Principal::User(name), false) => Ok(name),
    }
}

fn create(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    requester: &str,
    request: &CreateDelegationTokenRequest<'_>,
) -> Result<Change, ErrorCode> {
    let (owner_type, owner) = match request.owner_principal_name.filter(|name| !name.is_empty()) {
        Some(name) => (request.owner_principal_type.unwrap_or_default(), name),
        None => (USER, requester),
    };

    if (owner_type, owner) != (USER, requester) {
        let allowed =
            request_cx.authorize(cx, AclOperation::CreateTokens, Resource::User(&format!("{owner_type}:{owner}")));
        allowed.map_err(|_| ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED)?;
    }

    if owner_type != USER || request.renewers.iter().any(|renewer| renewer.principal_type != USER) {
        return Err(ErrorCode::INVALID_PRINCIPAL_TYPE);
    }

    let renewers = || request.renewers.iter().map(|renewer| renewer.principal_name);
    if request.renewers.len() > TOKEN_RENEWERS_MAX || renewers().chain([owner]).any(|it| it.len() > USER_NAME_BYTES_MAX)
    {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    let config = &cx.config.sasl;
    let now_ms = cx.now.wall_ms;
    let tokens = cx.metadata.image().credentials().tokens();
    let unlisted = tokens.values().filter(|token| !is_listed(cx, token)).take(REMOVALS_MAX);
    let mut records: Vec<_> = unlisted.map(|token| CredentialRecord::RemoveToken(token.id.clone())).collect();
    let held = tokens.values().filter(|token| token.requester == requester).count();
    if records.is_empty() && fair_limit::room(DELEGATION_TOKENS_MAX, tokens.len(), held) == 0 {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let mut id: [u8; 16] = *services.entropy.bytes().first_chunk().expect("32 bytes");
    // Keep the base64 form from starting with a dash, which command-line tools take for an option.
    id[0] &= 0x7f;
    let max_ms = now_ms.saturating_add(at_most(request.max_lifetime_ms, config.token_lifetime_ms));
    let token = DelegationToken {
        id: TopicId(id).to_string(),
        owner: owner.into(),
        requester: requester.into(),
        renewers: renewers().map(String::from).collect(),
        issued_ms: now_ms,
        expiry_ms: now_ms.saturating_add(config.token_validity_ms).min(max_ms),
        max_ms,
    };
    records.push(CredentialRecord::CreateToken(token.clone()));
    Ok((token, records))
}

/// Caps a requested period. One that is not positive stands for the maximum.
fn at_most(requested_ms: i64, max_ms: i64) -> i64 {
    if requested_ms > 0 { requested_ms.min(max_ms) } else { max_ms }
}

fn renew(cx: &Context<'_>, user: &str, request: &RenewDelegationTokenRequest<'_>) -> Result<Change, ErrorCode> {
    let period_ms = at_most(request.renew_period_ms, cx.config.sasl.token_validity_ms);
    set_expiry(cx, find(cx, user, request.hmac)?, period_ms)
}

fn expire(cx: &Context<'_>, user: &str, request: &ExpireDelegationTokenRequest<'_>) -> Result<Change, ErrorCode> {
    let token = find(cx, user, request.hmac)?;
    if request.expiry_time_period_ms >= 0 {
        return set_expiry(cx, token, request.expiry_time_period_ms);
    }
    let records = vec![CredentialRecord::RemoveToken(token.id.clone())];
    Ok((DelegationToken { expiry_ms: cx.now.wall_ms, ..token.clone() }, records))
}

fn set_expiry(cx: &Context<'_>, token: &DelegationToken, period_ms: i64) -> Result<Change, ErrorCode> {
    if token.expiry_ms <= cx.now.wall_ms {
        return Err(ErrorCode::DELEGATION_TOKEN_EXPIRED);
    }
    let expiry_ms = cx.now.wall_ms.saturating_add(period_ms).min(token.max_ms);
    let records = vec![CredentialRecord::SetTokenExpiry(token.id.clone(), expiry_ms)];
    Ok((DelegationToken { expiry_ms, ..token.clone() }, records))
}

/// Finds the token with this secret, if `user` may change it.
fn find<'a>(cx: &'a Context<'_>, user: &str, hmac: &[u8]) -> Result<&'a DelegationToken, ErrorCode> {
    let hmac = Some(SecretBytes::new(hmac));
    let token = listed(cx).find(|token| cx.config.sasl.token_hmac(&token.id) == hmac);
    let token = token.ok_or(ErrorCode::DELEGATION_TOKEN_NOT_FOUND)?;
    if token.is_managed_by(user) { Ok(token) } else { Err(ErrorCode::DELEGATION_TOKEN_OWNER_MISMATCH) }
}

fn is_listed(cx: &Context<'_>, token: &DelegationToken) -> bool {
    token.expiry_ms.saturating_add(cx.config.sasl.token_retention_ms) > cx.now.wall_ms
}

fn listed<'a>(cx: &'a Context<'_>) -> impl Iterator<Item = &'a DelegationToken> {
    cx.metadata.image().credentials().tokens().values().filter(|token| is_listed(cx, token))
}

/// Encodes the response to a request that changes a token.
fn respond(cx: &Context<'_>, to: ReplyTo, result: Result<DelegationToken, ErrorCode>) -> HandlerResult {
    let error_code = result.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
    let expiry_timestamp_ms = result.as_ref().map_or(NO_TIME, |token| token.expiry_ms);
    match (to.api, result) {
        (ApiKey::RenewDelegationToken, _) => {
            to.respond(&RenewDelegationTokenResponse { error_code, expiry_timestamp_ms, throttle_time_ms: 0 })
        }
        (ApiKey::ExpireDelegationToken, _) => {
            to.respond(&ExpireDelegationTokenResponse { error_code, expiry_timestamp_ms, throttle_time_ms: 0 })
        }
        (_, Err(_)) => to.respond(&CreateDelegationTokenResponse {
            error_code,
            issue_timestamp_ms: NO_TIME,
            expiry_timestamp_ms,
            max_timestamp_ms: NO_TIME,
            ..Default::default()
        }),
        (_, Ok(token)) => {
            let (requester_type, requester) = requester_fields(to, &token);
            to.respond(&CreateDelegationTokenResponse {
                error_code,
                principal_type: USER,
                principal_name: &token.owner,
                token_requester_principal_type: requester_type,
                token_requester_principal_name: requester,
                issue_timestamp_ms: token.issued_ms,
                expiry_timestamp_ms,
                max_timestamp_ms: token.max_ms,
                token_id: &token.id,
                hmac: cx.config.sasl.token_hmac(&token.id).unwrap_or_default().expose(),
                throttle_time_ms: 0,
            })
        }
    }
}

/// Returns the requester's type and name, which exist from version 3.
fn requester_fields(to: ReplyTo, token: &DelegationToken) -> (&str, &str) {
    if to.version >= 3 { (USER, &token.requester) } else { ("", "") }
}

/// DescribeDelegationToken. A user sees the tokens that it manages or is authorized to describe.
pub(crate) mod describe {
    use super::*;

    pub(crate) fn handle(
        _: &mut Services,
        cx: &mut Context<'_>,
        request_cx: &RequestContext<'_>,
    ) -> Result<HandlerResult, RequestError> {
        let request = request_cx.decode::<DescribeDelegationTokenRequest<'_>>()?;
        let to = request_cx.to;
        request_cx.check_entries(request.owners.map_or(0, |owners| owners.len()))?;

        let user = match requester(cx, request_cx) {
            Ok(user) => user,
            Err(error_code) => {
                return Ok(to.respond(&DescribeDelegationTokenResponse { error_code, ..Default::default() }));
            }
        };

        let owners: Option<alloc::collections::BTreeSet<&str>> = request
            .owners
            .map(|owners| owners.iter().filter(|it| it.principal_type == USER).map(|it| it.principal_name).collect());
        let is_requested = |token: &&DelegationToken| {
            let mut users = [&token.owner, &token.requester].into_iter().chain(&token.renewers);
            owners.as_ref().is_none_or(|owners| users.any(|name| owners.contains(name.as_str())))
        };
        let is_visible = |token: &&DelegationToken| {
            token.is_managed_by(user)
                || request_cx.is_allowed(cx, AclOperation::Describe, Resource::DelegationToken(&token.id))
                || request_cx.is_allowed(
                    cx,
                    AclOperation::DescribeTokens,
                    Resource::User(&format!("{USER}:{}", token.owner)),
                )
        };
        let found: Vec<_> = listed(cx)
            .filter(is_requested)
            .filter(is_visible)
            .map(|token| {
                let renewers = token.renewers.iter();
                let renewers =
                    renewers.map(|name| DescribedDelegationTokenRenewer { principal_type: USER, principal_name: name });
                (token, cx.config.sasl.token_hmac(&token.id).unwrap_or_default(), renewers.collect::<Vec<_>>())
            })
            .collect();
        let tokens: Vec<_> = found
            .iter()
            .map(|(token, hmac, renewers)| DescribedDelegationToken {
                principal_type: USER,
                principal_name: &token.owner,
                token_requester_principal_type: requester_fields(to, token).0,
                token_requester_principal_name: requester_fields(to, token).1,
                issue_timestamp: token.issued_ms,
                expiry_timestamp: token.expiry_ms,
                max_timestamp: token.max_ms,
                token_id: &token.id,
                hmac: hmac.expose(),
                renewers: renewers.into(),
            })
            .collect();
        Ok(to.respond(&DescribeDelegationTokenResponse { tokens: (&tokens).into(), ..Default::default() }))
    }
}
