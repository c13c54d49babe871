//! Obtains bearer tokens from `sasl.oauthbearer.token.endpoint.url`: a file, or an OAuth provider that supports the
//! client credentials grant (RFC 6749, section 4.4; KIP-768).

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD};
use corelog_tls::http;

use super::TokenSource;
use crate::security::{Properties, SecurityError};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

/// The provider's last token.
struct CachedToken {
    token: String,
    loaded_at: Instant,
    reusable_for: Duration,
}

/// The source blocks while it loads a token. A file is read for each login. A provider's token is reused for half of its
/// lifetime, so that a re-authentication gets a new one.
pub(super) fn token_source(properties: &Properties, options: &Properties) -> Result<TokenSource, SecurityError> {
    let url = properties.get(URL).ok_or_else(|| SecurityError::new(URL, "is required for OAUTHBEARER"))?.trim();
    let client = http::Client::new(url, &options.iter().collect()).map_err(|error| SecurityError::new(URL, error))?;
    if url.starts_with("file:") {
        return Ok(Box::new(move || Ok(String::from_utf8_lossy(&client.get()?).trim().to_owned())));
    }

    let setting = |key: &str, option: &str| {
        let key = format!("sasl.oauthbearer.{key}");
        properties.get(&key).or(options.get(option)).ok_or_else(|| SecurityError::new(&key, "is required"))
    };
    let id = setting("client.credentials.client.id", "clientId")?;
    let secret = setting("client.credentials.client.secret", "clientSecret")?;

    let authorization = format!("Basic {}", BASE64.encode(format!("{id}:{secret}")));
    let mut form = vec![("grant_type", "client_credentials".to_owned())];
    if let Ok(scope) = setting("scope", "scope") {
        form.push(("scope", scope.clone()));
    }

    let cached =
        Mutex::new(CachedToken { token: String::new(), loaded_at: Instant::now(), reusable_for: Duration::ZERO });
    Ok(Box::new(move || {
        let mut cached = cached.lock().unwrap_or_else(PoisonError::into_inner);
        if cached.loaded_at.elapsed() >= cached.reusable_for {
            let response = client.post(&authorization, &form).map_err(|error| format!("{URL}: {error}"))?;
            *cached = parse_token(&response)?;
        }
        Ok(cached.token.clone())
    }))
}

/// Returns the `sub` claim of a JSON web token (RFC 7519), which is not verified. An opaque token has none.
pub fn token_subject(token: &str) -> Option<String> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&payload).ok()?;
    claims["sub"].as_str().map(str::to_owned)
}

fn parse_token(response: &[u8]) -> Result<CachedToken, String> {
    let response: serde_json::Value = serde_json::from_slice(response).unwrap_or_default();
    let Some(token) = response["access_token"].as_str() else {
        return Err(format!("{URL}: no access_token in the response"));
    };
    let lifetime = Duration::from_secs(response["expires_in"].as_u64().unwrap_or(0));
    Ok(CachedToken { token: token.to_owned(), loaded_at: Instant::now(), reusable_for: lifetime / 2 })
}
