//! OAUTHBEARER (RFC 7628). The engine checks a token's signature, issuer and audience; its times are checked here.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{Claims, Verification};
use corelog_wire::sasl::SecretBytes;

use super::{Exchange, Failure, Login, Realm, Step, check_identity, split_gs2_header};

const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// Extracts the token from the client's first message. Extensions (KIP-342) are ignored.
pub(super) fn parse(realm: &Realm<'_>, message: &str) -> Result<Step, Failure> {
    let parse = || {
        let (authzid, rest) = split_gs2_header(message)?;
        let pairs = rest.strip_prefix('\x01')?.strip_suffix("\x01\x01")?;
        let (scheme, token) = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        Some((authzid, SecretBytes::new(token.trim_start_matches(' '))))
    };
    let (authzid, token) = parse().ok_or_else(Failure::malformed)?;
    Ok(Step::Verify(Verification::Jwt { listener: realm.listener_id, token }, Exchange::OAuthToken(authzid)))
}

/// Checks the identity and the validity period of a token whose signature the engine has verified.
pub(super) fn check(realm: &Realm<'_>, authzid: Option<String>, claims: Claims) -> Result<Step, Failure> {
    let Claims { subject, not_before_ms, expiry_ms } = claims;
    check_identity(&subject, authzid.as_deref())?;
    let now_ms = realm.wall_ms;
    let skew_ms = realm.listener.oauth.as_ref().map_or(0, |oauth| oauth.clock_skew_ms);
    if not_before_ms > now_ms.saturating_add(skew_ms) {
        return Ok(reject(Failure::of_user(&subject, "the token is not valid yet")));
    }

    // The tolerance extends a session only if the token would otherwise be refused.
    let ends = [expiry_ms, expiry_ms.saturating_add(skew_ms)];
    let Some(end_ms) = ends.into_iter().find(|end_ms| *end_ms > now_ms) else {
        return Ok(reject(Failure::of_user(&subject, "the token has expired")));
    };
    Ok(Step::Success(Vec::new(), Login { user: subject, is_token: false, valid_ms: Some(end_ms.abs_diff(now_ms)) }))
}

pub(super) fn reject(failure: Failure) -> Step {
    Step::Reject(INVALID_TOKEN, Failure { message: Some(INVALID_TOKEN), ..failure })
}
