//! Gives each request of a service a session, from a pool if possible.
//!
//! A login costs several round trips and a password hash, and each new producer leaves state in its partitions. Sessions
//! are therefore kept between requests.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_client::client::ClientConfig;
use corelog_client::driver::random_id;
use corelog_client::producer::ProducerConfig;
use corelog_wire::sasl::SecretBytes;
use http::uri::Uri;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};

use crate::access::{Access, CHALLENGE, Denial, Gate, Session, Transport};
use crate::service::{Service, ServiceInfo};

/// Requests that a service handles at the same time, and idle sessions that it keeps.
pub const REQUESTS_MAX: usize = 32;
/// Time from the arrival of a request to its [`Session::deadline`].
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which a login vouches for its credentials. A deleted user or an expired token keeps access no longer.
const LOGIN_VALIDITY: Duration = Duration::from_secs(5);
/// A client remembers every topic that it has used, so it is replaced after this time.
const SESSION_AGE_MAX: Duration = Duration::from_secs(3_600);
/// Time for which an unused session keeps its connections and its credentials.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);

struct Idle {
    /// The Authorization header of its login, or nothing if none was needed.
    credentials: SecretBytes,
    session: Session,
    created_at: Instant,
    verified_at: Instant,
    used_at: Instant,
}

/// Runs the requests of one service.
pub struct Dispatcher {
    service: Arc<dyn Service>,
    info: ServiceInfo,
    gate: Gate,
    /// The least recently used first.
    idle: Mutex<Vec<Idle>>,
}

impl Dispatcher {
    /// Creates the dispatcher of a service. `is_public` tells that it listens beyond loopback, where clients may use any
    /// name for it.
    pub fn new(service: Arc<dyn Service>, access: Access, is_public: bool) -> Self {
        let info = service.info();
        let producer = ProducerConfig {
            linger: Duration::ZERO,
            replication_timeout: REQUEST_TIMEOUT / 3,
            delivery_timeout: REQUEST_TIMEOUT / 3 * 2,
            first_partition: random_id() as usize,
            ..ProducerConfig::default()
        };
        let config = ClientConfig {
            client_id: info.client_id.to_owned(),
            request_timeout: REQUEST_TIMEOUT / 2,
            producer,
            ..ClientConfig::new(Vec::new())
        };
        let mut gate = Gate::new(access, config);
        gate.allows_any_host = is_public;
        Self { service, info, gate, idle: Mutex::default() }
    }

    /// Returns the properties of the service.
    pub fn info(&self) -> ServiceInfo {
        self.info
    }

    /// Authenticates a request and has the service handle it. Blocks for up to [`REQUEST_TIMEOUT`] after `received`, plus
    /// the time of DNS lookups.
    pub fn respond(&self, request: &Request<Bytes>, transport: Transport, received: Instant) -> Response<Vec<u8>> {
        if is_cross_origin(request.headers()) {
            return self.info.refuse(StatusCode::FORBIDDEN, "Requests from the pages of other sites are not accepted.");
        }
        let mut lease = match self.lease(request.headers(), transport, received + REQUEST_TIMEOUT) {
            Ok(lease) => lease,
            Err(denial) => return self.deny(&denial),
        };

        let response = self.service.respond(request, &mut lease.session);
        if lease.session.is_reusable {
            lease.used_at = Instant::now();
            let mut idle = self.idle();
            if idle.len() == REQUESTS_MAX {
                idle.remove(0);
            }
            idle.push(lease);
        }
        response
    }

    /// Closes the sessions that have not been used for a while. Call every few seconds.
    pub fn close_idle_sessions(&self) {
        self.idle().retain(|idle| idle.used_at.elapsed() < IDLE_TIME_MAX);
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lease(&self, headers: &HeaderMap, transport: Transport, deadline: Instant) -> Result<Idle, Denial> {
        let is_local = self.gate.check(headers, transport)?;
        let header = if self.gate.needs_login() { headers.get(header::AUTHORIZATION) } else { None };
        let credentials = SecretBytes::new(header.map_or(&[][..], HeaderValue::as_bytes));
        let now = Instant::now();

        let pooled = {
            let mut idle = self.idle();
            let index = idle.iter().rposition(|it| it.credentials == credentials);
            index.map(|index| idle.remove(index))
        };
        let Some(mut lease) = pooled.filter(|it| now < it.created_at + SESSION_AGE_MAX) else {
            let session = self.gate.admit(headers, transport, deadline)?;
            return Ok(Idle { credentials, session, created_at: now, verified_at: now, used_at: now });
        };

        // An open Kafka connection outlives its user, so only a new one shows that the credentials are still valid.
        if self.gate.needs_login() && now >= lease.verified_at + LOGIN_VALIDITY {
            self.gate.admit(headers, transport, deadline)?;
            lease.verified_at = now;
        }
        lease.session.is_local = is_local;
        lease.session.deadline = deadline;
        Ok(lease)
    }

    fn deny(&self, denial: &Denial) -> Response<Vec<u8>> {
        if denial.status != StatusCode::UNAUTHORIZED {
            return self.info.refuse(denial.status, &denial.message);
        }
        let mut response = self.info.error(denial.status, 40101, &denial.message);
        response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
        response
    }
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Dispatcher").field(&self.info.name).finish_non_exhaustive()
    }
}

/// Returns whether a browser sent the request for a page of another site. Any page can send a POST request to loopback, with
/// the credentials that the browser has stored.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    let origin = Uri::try_from(origin.as_bytes()).ok().filter(|uri| uri.scheme().is_some());
    match (origin.as_ref().and_then(Uri::authority), headers.get(header::HOST)) {
        (Some(origin), Some(host)) => !origin.as_str().as_bytes().eq_ignore_ascii_case(host.as_bytes()),
        (None, _) | (_, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_own_origin_is_accepted() {
        let check = |origin: Option<&str>| {
            let mut headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static("localhost:8082"))]);
            headers.extend(origin.map(|origin| (header::ORIGIN, origin.parse().unwrap())));
            is_cross_origin(&headers)
        };
        assert!(!check(None));
        assert!(!check(Some("http://localhost:8082")));
        for origin in ["null", "", "http://localhost:3000", "https://a.example", "localhost:8082"] {
            assert!(check(Some(origin)), "{origin}");
        }
    }
}
