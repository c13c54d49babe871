//! Obtains bearer tokens from `sasl.oauthbearer.token.endpoint.url`: a file, or an OAuth provider that supports the
//! client credentials grant (RFC 6749, section 4.4; KIP-768).

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use corelog_tls::http;

use super::sasl::TokenSource;
use super::{Properties, SecurityError};

const URL: &str = "sasl.oauthbearer.token.endpoint.url";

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
    form.extend(setting("scope", "scope").ok().map(|scope| ("scope", scope.clone())));
    let cached = Mutex::new((String::new(), Instant::now(), Duration::ZERO));
    Ok(Box::new(move || {
        let (token, since, reusable) = &mut *cached.lock().unwrap_or_else(PoisonError::into_inner);
        if since.elapsed() >= *reusable {
            let response = client.post(&authorization, &form).map_err(|error| format!("{URL}: {error}"))?;
            let response: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
            *token = response["access_token"].as_str().ok_or(format!("{URL}: no access_token in the response"))?.into();
            *since = Instant::now();
            *reusable = Duration::from_secs(response["expires_in"].as_u64().unwrap_or(0)) / 2;
        }
        Ok(token.clone())
    }))
}
