//! Gives each request of a service a session, from a pool if possible.
//!
//! A login costs several round trips and a password hash, and each new producer leaves state in its partitions. Sessions
//! are therefore kept between requests.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_client::client::ClientConfig;
use corelog_client::driver::random_id;
use corelog_client::producer::ProducerConfig;
use corelog_wire::sasl::SecretBytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};

use crate::access::{Access, CHALLENGE, Denial, Gate, Session, Transport, claimed_user};
use crate::origins::{METHODS, Origin};
use crate::service::{Metric, Service, ServiceInfo};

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
/// Limit on the credentials whose last login is remembered.
const VERIFIED_MAX: usize = 256;

/// The result of the checks that need only the head of a request.
#[derive(Debug)]
pub enum Admission {
    /// Send this response, and do not read the body.
    Respond(Response<Vec<u8>>),
    /// Call [`Dispatcher::log_in`] before reading the body.
    NeedsLogin,
    /// The same, for credentials that were valid within about a minute.
    NeedsRenewal,
    /// Read the body, and call [`Dispatcher::respond`].
    Admitted,
}

struct Idle {
    /// The Authorization header of its login, or nothing if none was needed.
    credentials: SecretBytes,
    session: Session,
    created_at: Instant,
    used_at: Instant,
}

/// Runs the requests of one service.
pub struct Dispatcher {
    service: Arc<dyn Service>,
    info: ServiceInfo,
    gate: Gate,
    allowed_origins: Vec<String>,
    is_serving: AtomicBool,
    /// The least recently used first.
    idle: Mutex<Vec<Idle>>,
    /// Credentials with the start of their last successful login. An open Kafka connection outlives its user, so only a new
    /// one shows that they are still valid.
    verified: Mutex<Vec<(SecretBytes, Instant)>>,
}

impl Dispatcher {
    /// Creates the dispatcher of a service. `is_public` tells that it listens beyond loopback, where clients may use any
    /// name for it. Web pages of the `allowed_origins` may use it.
    pub fn new(service: Arc<dyn Service>, access: Access, is_public: bool, allowed_origins: Vec<String>) -> Self {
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
        Self {
            service,
            info,
            gate,
            allowed_origins,
            is_serving: AtomicBool::new(false),
            idle: Mutex::default(),
            verified: Mutex::default(),
        }
    }

    /// Returns the properties of the service.
    pub fn info(&self) -> ServiceInfo {
        self.info
    }

    /// Returns the service's own metrics.
    pub fn metrics(&self) -> Vec<Metric> {
        self.service.metrics()
    }

    /// Lets health checks succeed, once the node serves clients.
    pub fn begin_serving(&self) {
        self.is_serving.store(true, Ordering::Relaxed);
    }

    /// Decides on a request by its head. Never blocks.
    pub fn admit(&self, request: &Request<Bytes>, transport: Transport) -> Admission {
        if let Some(response) = self.respond_without_login(request) {
            return Admission::Respond(response);
        }
        if let Err(denial) = self.gate.check(request.headers(), transport) {
            return Admission::Respond(self.deny(&denial));
        }

        let credentials = self.credentials(request.headers());
        if self.gate.needs_login() {
            match self.verified().iter().find(|(known, _)| *known == credentials) {
                Some((_, at)) if at.elapsed() < LOGIN_VALIDITY => {}
                Some(_) => return Admission::NeedsRenewal,
                None if claimed_user(request.headers()).is_some() => return Admission::NeedsLogin,
                None => return Admission::Respond(self.deny(&Denial::unauthorized())),
            }
        }
        self.respond_from_cache(request, &credentials).map_or(Admission::Admitted, Admission::Respond)
    }

    fn respond_without_login(&self, request: &Request<Bytes>) -> Option<Response<Vec<u8>>> {
        if Origin::of(request.headers(), &self.allowed_origins) == Origin::Foreign {
            let message = "Requests from the pages of other sites need an entry in corelog.http.allowed.origins.";
            return Some(self.info.refuse(StatusCode::FORBIDDEN, message));
        }

        // Load balancers have no credentials, and a browser sends none with OPTIONS.
        let is_options = request.method() == Method::OPTIONS;
        let is_root = request.uri().path() == "/" && matches!(*request.method(), Method::GET | Method::POST);
        if !is_options && !is_root {
            return None;
        }
        if !self.is_serving.load(Ordering::Relaxed) {
            return Some(self.info.refuse(StatusCode::SERVICE_UNAVAILABLE, "The broker is starting."));
        }

        let mut response = self.info.respond(StatusCode::OK, b"{}".to_vec());
        if is_options {
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(METHODS));
        }
        Some(response)
    }

    fn respond_from_cache(&self, request: &Request<Bytes>, credentials: &SecretBytes) -> Option<Response<Vec<u8>>> {
        let is_own = |it: &&Idle| it.credentials == *credentials;
        let authorized_at = self.idle().iter().filter(is_own).filter_map(|it| it.session.authorized_at).max()?;
        self.service.respond_from_cache(request, authorized_at)
    }

    /// Has the broker verify the credentials of a request. Blocks for up to [`REQUEST_TIMEOUT`].
    ///
    /// # Errors
    /// If they are wrong or the broker does not respond. See [`Self::deny`].
    pub fn log_in(&self, headers: &HeaderMap, transport: Transport) -> Result<(), Denial> {
        let credentials = self.credentials(headers);
        let now = Instant::now();
        let result = self.gate.admit(headers, transport, now + REQUEST_TIMEOUT);

        let mut verified = self.verified();
        verified.retain(|(known, _)| *known != credentials);
        let session = result?;
        if verified.len() == VERIFIED_MAX {
            verified.remove(0);
        }
        verified.push((credentials.clone(), now));
        drop(verified);

        // An existing session is preferable, because it has its producer id already.
        if !self.idle().iter().any(|it| it.credentials == credentials) {
            self.release(Idle { credentials, session, created_at: now, used_at: now });
        }
        Ok(())
    }

    /// Adds the headers of a response that depend on those of the `request`.
    pub fn negotiate(&self, request: &HeaderMap, response: &mut HeaderMap) {
        Origin::of(request, &self.allowed_origins).permit(response);

        let has_default_type = response.get(header::CONTENT_TYPE).is_some_and(|it| it == self.info.content_type);
        if has_default_type && let Some(accepted) = request.get(header::ACCEPT).filter(|it| *it == "application/json") {
            response.insert(header::CONTENT_TYPE, accepted.clone());
        }
    }

    /// Has the service handle a request that was admitted or has logged in, and passes each of its
    /// [changes](Session::registry_changes) to `audit`. Blocks for up to [`REQUEST_TIMEOUT`] after `received`, plus the time of
    /// DNS lookups.
    pub fn respond(
        &self,
        request: &Request<Bytes>,
        transport: Transport,
        received: Instant,
        audit: &dyn Fn(&str),
    ) -> Response<Vec<u8>> {
        let mut lease = match self.lease(request.headers(), transport, received + REQUEST_TIMEOUT) {
            Ok(lease) => lease,
            Err(denial) => return self.deny(&denial),
        };

        let response = self.service.respond(request, &mut lease.session);
        for change in lease.session.registry_changes.drain(..) {
            audit(&change);
        }
        if lease.session.is_reusable {
            self.release(Idle { used_at: Instant::now(), ..lease });
        }
        response
    }

    /// Drops the sessions and credentials that have not been used for a while. Call every few seconds.
    pub fn close_idle_sessions(&self) {
        self.idle().retain(|idle| idle.used_at.elapsed() < IDLE_TIME_MAX);
        self.verified().retain(|(_, at)| at.elapsed() < IDLE_TIME_MAX);
    }

    fn verified(&self) -> MutexGuard<'_, Vec<(SecretBytes, Instant)>> {
        self.verified.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Idle>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn credentials(&self, headers: &HeaderMap) -> SecretBytes {
        let header = if self.gate.needs_login() { headers.get(header::AUTHORIZATION) } else { None };
        SecretBytes::new(header.map_or(&[][..], HeaderValue::as_bytes))
    }

    fn lease(&self, headers: &HeaderMap, transport: Transport, deadline: Instant) -> Result<Idle, Denial> {
        let is_local = self.gate.check(headers, transport)?;
        let credentials = self.credentials(headers);
        let now = Instant::now();

        let pooled = {
            let mut idle = self.idle();
            let index = idle.iter().rposition(|it| it.credentials == credentials);
            index.map(|index| idle.remove(index))
        };
        let Some(mut lease) = pooled.filter(|it| now < it.created_at + SESSION_AGE_MAX) else {
            let session = self.gate.admit(headers, transport, deadline)?;
            return Ok(Idle { credentials, session, created_at: now, used_at: now });
        };

        lease.session.is_local = is_local;
        lease.session.deadline = deadline;
        Ok(lease)
    }

    fn release(&self, lease: Idle) {
        let mut idle = self.idle();
        if idle.len() == REQUESTS_MAX {
            idle.remove(0);
        }
        idle.push(lease);
    }

    /// Builds the response to a request that is not admitted.
    pub fn deny(&self, denial: &Denial) -> Response<Vec<u8>> {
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
