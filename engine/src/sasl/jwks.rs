//! Loads an OAuth provider's keys, and keeps them current on a `jwks` thread.
//!
//! Without keys, every token is refused and the node is not ready. After a failed refresh the previous keys stay in use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, thread};

use corelog_base::config::OAuthConfig;
use corelog_base::io::Claims;

use super::SaslError;
use super::jwt;
use super::keys::KeySet;
use crate::stats::JwksStats;

/// Minimum interval between the refreshes that tokens with an unknown key cause.
const EARLY_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(10);

/// The token verifier of one listener. The thread ends with the last clone.
#[derive(Clone)]
pub(super) struct Provider {
    source: Arc<Source>,
    refresh: SyncSender<()>,
}

struct Source {
    config: OAuthConfig,
    http: corelog_tls::http::Client,
    keys: Mutex<Arc<KeySet>>,
    /// Whether the last attempt to load the keys succeeded.
    is_current: AtomicBool,
}

impl Provider {
    /// Makes the first attempt to load the keys before it returns.
    pub(super) fn start(config: OAuthConfig) -> Result<Self, SaslError> {
        let options = config.module.iter().flat_map(|module| &module.options).collect();
        let http = corelog_tls::http::Client::new(&config.jwks_url, &options).map_err(SaslError::Jwks)?;
        if config.jwks_url.starts_with("http:") {
            tracing::warn!("the JWKS is loaded without TLS: a man-in-the-middle can authenticate as any user");
        }
        let source = Arc::new(Source { config, http, keys: Mutex::default(), is_current: AtomicBool::new(false) });
        let result = match source.load() {
            Err(error) if source.config.jwks_url.starts_with("file:") => return Err(SaslError::Jwks(error)),
            result => result,
        };

        let (refresh, requests) = mpsc::sync_channel(1);
        let refreshed = Arc::clone(&source);
        thread::Builder::new().name("jwks".to_owned()).spawn(move || refreshed.keep_current(result, &requests))?;
        Ok(Self { source, refresh })
    }

    pub(super) fn stats(&self) -> JwksStats {
        let has_keys = !self.source.keys.lock().unwrap_or_else(PoisonError::into_inner).is_empty();
        JwksStats { has_keys, is_current: self.source.is_current.load(Ordering::Relaxed) }
    }

    pub(super) fn verify(&self, token: &[u8]) -> Result<Claims, String> {
        let keys = Arc::clone(&self.source.keys.lock().unwrap_or_else(PoisonError::into_inner));
        jwt::verify(token, &keys, &self.source.config).inspect_err(|reason| {
            if reason == jwt::UNKNOWN_KEY {
                // The provider may have rotated its keys. One pending request suffices.
                let _ = self.refresh.try_send(());
            }
        })
    }
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Provider").field(&self.stats()).finish()
    }
}

impl Source {
    fn load(&self) -> Result<(), String> {
        let keys = self.http.get().and_then(|json| KeySet::parse(&json));
        self.is_current.store(keys.is_ok(), Ordering::Relaxed);
        let keys = keys?;
        if keys.is_empty() {
            tracing::warn!("the JWKS has no usable signing key: all OAuth tokens are refused");
        }
        *self.keys.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(keys);
        Ok(())
    }

    /// Reloads the keys until the provider is dropped. `result` is that of the previous attempt.
    fn keep_current(&self, mut result: Result<(), String>, requests: &Receiver<()>) {
        let (first_ms, max_ms) = self.config.retry_backoff_ms;
        let [first, max] = [first_ms, max_ms].map(|ms| Duration::from_millis(ms).max(RETRY_BACKOFF_MIN));
        let mut backoff = None;
        loop {
            // Only the first failure in a row is logged.
            if let Err(error) = &result
                && backoff.is_none()
            {
                tracing::warn!(
                    "cannot load the JWKS, retrying; tokens signed with keys not loaded yet are refused: {error}"
                );
            }
            backoff = result.is_err().then(|| backoff.map_or(first, |last: Duration| last.saturating_mul(2)).min(max));
            let pause = backoff.unwrap_or(Duration::from_millis(self.config.refresh_ms));
            let quiet = pause.min(EARLY_REFRESH_INTERVAL);
            thread::sleep(quiet);
            if requests.recv_timeout(pause - quiet) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
            result = self.load();
        }
    }
}
