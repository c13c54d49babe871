//! SASL on client connections: SaslHandshake, SaslAuthenticate, re-authentication (KIP-368), and the limits on
//! unauthenticated clients.
//!
//! Invariants:
//! - Until a connection has authenticated, and from the end of its session, it reaches no handler but ApiVersions.
//! - Every authentication ends by its deadline. A failure closes the connection.
//! - Re-authentication changes neither the mechanism nor the principal.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, SaslListener};
use corelog_base::io::{Action, Piece, Pieces, Verified};
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Instant, Micros, Principal, Session};
use corelog_wire::api::api_versions::ApiVersionsResponse;
use corelog_wire::api::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use corelog_wire::api::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::sasl::Mechanism;

use crate::context::Context;
use crate::handlers::cluster::api_versions;
use crate::handlers::{Attempt, Env, HandlerResult, ReplyTo, Request, RequestContext, RequestError};
use crate::security::AuditEvent;
use crate::security::sasl::{Exchange, Failure, Login, Realm, Step};

/// The server's next step after an input to the [`Authenticator`].
#[derive(Debug)]
pub(super) enum Progress {
    /// Send this response.
    Respond(Pieces),
    /// Send this response, and serve requests in the session until the monotonic time.
    Authenticated(Pieces, Session, Instant),
    /// The response follows after a verification or a delay.
    Wait,
    /// Send this response, which may be empty, and close the connection for the given reason.
    Close(Pieces, String),
}

#[derive(Debug)]
enum Phase {
    /// Waits for SaslHandshake. Counts the ApiVersions requests.
    Handshake(usize),
    /// Waits for the client's next SASL message.
    Exchange(Exchange),
    /// Waits for [`Authenticator::handle_verified`].
    Verifying(Exchange),
    /// Waits for the client to acknowledge a failure that is already audited.
    Rejected(Failure),
    /// Waits for `connection.failed.authentication.delay.ms`.
    Failed(Pieces, String),
    Authenticated,
}

/// The SASL state of one connection.
#[derive(Debug)]
struct Client {
    session: Session,
    phase: Phase,
    /// The mechanism and its maximum session lifetime, once selected.
    mechanism: Option<(Mechanism, Option<Micros>)>,
    /// Whether SASL messages are frames without a header, after SaslHandshake v0.
    is_raw: bool,
    /// The SaslAuthenticate request that awaits its response.
    reply_to: Option<ReplyTo>,
    has_logged_in: bool,
    /// The end of the authentication in progress.
    deadline: Option<Instant>,
}

/// The connections of a shard's SASL listeners.
#[derive(Debug, Default)]
pub(super) struct Authenticator {
    /// By listener id.
    listeners: Vec<Option<SaslListener>>,
    clients: BTreeMap<ConnectionId, Client>,
    deadlines: BTreeSet<(Instant, ConnectionId)>,
    /// The connections that have never authenticated, by address and in the order of arrival.
    pending: BTreeMap<IpAddr, Vec<ConnectionId>>,
    pending_count: usize,
}

impl Authenticator {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self { listeners: SaslListener::all(config).expect("the configuration is validated"), ..Self::default() }
    }

    /// Registers a new connection. Returns whether it must authenticate.
    pub(super) fn handle_opened(&mut self, cx: &Context<'_>, id: ConnectionId, session: &Session) -> bool {
        // The listener does not use SASL.
        if let Some(None) = self.listeners.get(usize::from(session.listener.0)) {
            return false;
        }

        let client = Client {
            session: session.clone(),
            phase: Phase::Handshake(0),
            mechanism: None,
            is_raw: false,
            reply_to: None,
            has_logged_in: false,
            deadline: Some(timeout(cx)),
        };
        self.deadlines.insert((timeout(cx), id));
        self.clients.insert(id, client);
        self.pending.entry(session.address.ip()).or_default().push(id);
        self.pending_count += 1;
        true
    }

    /// Returns the mechanism of a connection and its maximum session lifetime.
    pub(super) fn mechanism(&self, id: ConnectionId) -> Option<(Mechanism, Option<Micros>)> {
        self.clients.get(&id)?.mechanism
    }

    /// Registers a connection that has authenticated on another shard.
    pub(super) fn handle_moved(&mut self, id: ConnectionId, session: Session, mechanism: (Mechanism, Option<Micros>)) {
        let client = Client {
            session,
            phase: Phase::Authenticated,
            mechanism: Some(mechanism),
            is_raw: false,
            reply_to: None,
            has_logged_in: true,
            deadline: None,
        };
        self.clients.insert(id, client);
    }

    /// Forgets a connection that is closing.
    pub(super) fn remove(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.remove(&id) {
            self.deadlines.remove(&(client.deadline.unwrap_or_default(), id));
            self.remove_pending(id, client.session.address.ip());
        }
    }

    fn remove_pending(&mut self, id: ConnectionId, address: IpAddr) {
        let Some(ids) = self.pending.get_mut(&address) else { return };
        self.pending_count -= ids.extract_if(.., |other| *other == id).count();
        if ids.is_empty() {
            self.pending.remove(&address);
        }
    }

    /// Returns a connection to close while too many are unauthenticated. One address cannot displace the others.
    pub(super) fn excess(&self, cx: &Context<'_>) -> Option<ConnectionId> {
        if self.pending_count <= cx.config.sasl.pending_max {
            return None;
        }

        // Choose the oldest connection of the address that has the most.
        let oldest_first = |ids: &Vec<ConnectionId>| core::cmp::Reverse(self.clients[&ids[0]].deadline);
        let ids = self.pending.values().max_by_key(|ids| (ids.len(), oldest_first(ids)))?;
        Some(ids[0])
    }

    /// Processes a request of a connection without a valid session, or a SaslHandshake that renews one.
    pub(super) fn handle_request(&mut self, env: &mut Env<'_>, request: &Request) -> Progress {
        self.advance(env, request.id.connection, |transition, phase| match transition.handle_request(phase, request) {
            Ok(next) => next,
            Err(error) => transition.fail(Failure::new(error.to_string()), None),
        })
    }

    /// Continues after an [`Action::Verify`].
    pub(super) fn handle_verified(
        &mut self,
        env: &mut Env<'_>,
        id: ConnectionId,
        result: Result<Verified, String>,
    ) -> Progress {
        self.advance(env, id, |transition, phase| match phase {
            Phase::Verifying(exchange) => {
                let step = exchange.handle_verified(&transition.realm(), result);
                transition.apply(step)
            }
            // The authentication has failed in the meantime.
            phase => (phase, Progress::Wait),
        })
    }

    /// Ends the next authentication whose deadline has passed.
    pub(super) fn poll_timeout(&mut self, env: &mut Env<'_>) -> Option<(ConnectionId, Progress)> {
        let (_, id) = *self.deadlines.first().filter(|(at, _)| *at <= env.cx.now.monotonic)?;
        let progress = self.advance(env, id, |transition, phase| match phase {
            Phase::Failed(response, reason) => (Phase::Handshake(0), Progress::Close(response, reason)),
            _ => transition.fail(Failure::new("timed out"), None),
        });
        Some((id, progress))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Runs a transition of one connection and updates the indexes.
    fn advance(
        &mut self,
        env: &mut Env<'_>,
        id: ConnectionId,
        run: impl FnOnce(&mut Transition<'_, '_>, Phase) -> (Phase, Progress),
    ) -> Progress {
        let Some(client) = self.clients.get_mut(&id) else { return Progress::Wait };
        let listener = self.listeners[usize::from(client.session.listener.0)].as_ref().expect("a SASL listener");

        // The transition may change the deadline, and it consumes the phase.
        self.deadlines.remove(&(client.deadline.unwrap_or_default(), id));
        let phase = core::mem::replace(&mut client.phase, Phase::Handshake(0));
        let (phase, progress) = run(&mut Transition { id, client, listener, env }, phase);
        client.phase = phase;
        if let Some(deadline) = client.deadline {
            self.deadlines.insert((deadline, id));
        }

        match &progress {
            Progress::Authenticated(_, session, _) => self.remove_pending(id, session.address.ip()),
            Progress::Close(..) => self.remove(id),
            Progress::Respond(_) | Progress::Wait => {}
        }
        progress
    }
}

/// The client ids of the web console and the REST services, whose sessions are [proxied](Session::is_proxied).
const PROXY_CLIENT_IDS: [&str; 3] = ["corelog-console", "corelog-gateway", "corelog-registry"];

/// Returns the deadline of an authentication that starts now.
fn timeout(cx: &Context<'_>) -> Instant {
    cx.now.monotonic.saturating_add(Micros::from_millis(cx.config.sasl.timeout_ms))
}

/// One transition of a connection.
struct Transition<'a, 'e> {
    id: ConnectionId,
    client: &'a mut Client,
    listener: &'a SaslListener,
    env: &'a mut Env<'e>,
}

impl Transition<'_, '_> {
    fn handle_request(&mut self, phase: Phase, request: &Request) -> Result<(Phase, Progress), RequestError> {
        if self.client.is_raw && !matches!(phase, Phase::Authenticated) {
            return Ok(self.handle_message(phase, &request.frame));
        }

        let request_cx = RequestContext::new(&self.env.cx, request, Attempt::default())?;
        let to = request_cx.to;
        Ok(match (phase, to.api) {
            (Phase::Handshake(count), ApiKey::ApiVersions) if count < limits::UNAUTHENTICATED_API_VERSIONS_MAX => {
                let response = api_versions::handle(self.env.services, &mut self.env.cx, &request_cx)?;
                (Phase::Handshake(count + 1), Progress::Respond(self.pieces(response)))
            }
            (Phase::Handshake(_) | Phase::Authenticated, ApiKey::SaslHandshake) => {
                self.client.session.is_proxied |= request_cx.client_id.is_some_and(|id| PROXY_CLIENT_IDS.contains(&id));
                self.handshake(to, request_cx.decode::<SaslHandshakeRequest<'_>>()?.mechanism)
            }
            (_, ApiKey::SaslHandshake) => {
                let response =
                    SaslHandshakeResponse { error_code: ErrorCode::ILLEGAL_SASL_STATE, ..Default::default() };
                let response = self.pieces(to.respond(&response));
                self.fail(Failure::new("repeated SaslHandshake"), Some(response))
            }
            (phase @ (Phase::Exchange(_) | Phase::Rejected(_)), ApiKey::SaslAuthenticate) => {
                self.client.reply_to = Some(to);
                self.handle_message(phase, request_cx.decode::<SaslAuthenticateRequest<'_>>()?.auth_bytes)
            }
            (Phase::Exchange(_), ApiKey::ApiVersions) => {
                let response = ApiVersionsResponse { error_code: ErrorCode::ILLEGAL_SASL_STATE, ..Default::default() };
                let response = self.pieces(to.respond(&response));
                self.fail(Failure::new("ApiVersions after SaslHandshake"), Some(response))
            }
            (Phase::Authenticated, _) => self.fail(Failure::new("the session has expired"), None),
            (_, api) => self.fail(Failure::new(format!("unexpected {api} request; the listener requires SASL")), None),
        })
    }

    /// Selects the mechanism `name` and starts its exchange.
    fn handshake(&mut self, to: ReplyTo, name: &str) -> (Phase, Progress) {
        let names: Vec<_> = self.listener.mechanisms.iter().map(|(mechanism, _)| mechanism.name()).collect();
        let respond = |error_code| to.respond(&SaslHandshakeResponse { error_code, mechanisms: (&names).into() });
        let Some(selected) = self.listener.mechanisms.iter().find(|(mechanism, _)| mechanism.name() == name) else {
            let problem = match Mechanism::from_name(name) {
                Some(mechanism) => format!("{mechanism} is not enabled"),
                None => "unknown mechanism".into(),
            };
            let failure = Failure::new(format!("{problem}; use {}", names.join(" or ")));
            let response = self.pieces(respond(ErrorCode::UNSUPPORTED_SASL_MECHANISM));
            return self.fail(failure, Some(response));
        };

        if *self.client.mechanism.get_or_insert(*selected) != *selected {
            let failure = Failure::new("re-authentication with another mechanism");
            let response = self.pieces(respond(ErrorCode::ILLEGAL_SASL_STATE));
            return self.fail(failure, Some(response));
        }

        self.client.is_raw = to.version == 0;
        self.client.deadline.get_or_insert(timeout(&self.env.cx));
        (Phase::Exchange(Exchange::Start(selected.0)), Progress::Respond(self.pieces(respond(ErrorCode::NONE))))
    }

    fn handle_message(&mut self, phase: Phase, message: &[u8]) -> (Phase, Progress) {
        match phase {
            Phase::Exchange(exchange) => {
                let step = exchange.handle_message(&mut self.realm(), message);
                self.apply(step)
            }
            Phase::Rejected(failure) => {
                let response = self.failure_response(&failure);
                self.close(&failure, Some(response))
            }
            _ => self.fail(Failure::new("unexpected SASL message"), None),
        }
    }

    fn realm(&mut self) -> Realm<'_> {
        Realm {
            listener_id: self.client.session.listener,
            listener: self.listener,
            config: &self.env.cx.config.sasl,
            credentials: self.env.cx.metadata.image().credentials(),
            entropy: &mut self.env.services.entropy,
            wall_ms: self.env.cx.now.wall_ms,
        }
    }

    /// Turns the result of a mechanism's step into the next phase and a response.
    fn apply(&mut self, step: Result<Step, Failure>) -> (Phase, Progress) {
        let failure = match step {
            Ok(Step::Challenge(message, next)) => {
                return (Phase::Exchange(next), Progress::Respond(self.response(&message, 0)));
            }
            Ok(Step::Verify(verification, next)) => {
                self.env.cx.actions.push(Action::Verify { connection: self.id, verification: Box::new(verification) });
                return (Phase::Verifying(next), Progress::Wait);
            }
            Ok(Step::Reject(message, failure)) => {
                self.audit(&failure);
                return (Phase::Rejected(failure), Progress::Respond(self.response(message.as_bytes(), 0)));
            }
            Ok(Step::Success(message, login)) => match self.log_in(&message, login) {
                Ok(progress) => return (Phase::Authenticated, progress),
                Err(failure) => failure,
            },
            Err(failure) => failure,
        };

        let response = self.failure_response(&failure);
        self.fail(failure, Some(response))
    }

    /// Starts or renews the session. `message` is the mechanism's last one.
    fn log_in(&mut self, message: &[u8], login: Login) -> Result<Progress, Failure> {
        let principal = Principal::User(login.user.as_str().into());
        let is_token = login.is_token;
        let session = Session { principal, is_token_authenticated: is_token, ..self.client.session.clone() };
        if self.client.has_logged_in && session != self.client.session {
            let message = Some("Cannot change principals during re-authentication");
            return Err(Failure {
                user: Some(login.user),
                message,
                ..Failure::new("re-authentication as another user")
            });
        }

        let (mechanism, lifetime_max) = self.client.mechanism.expect("a mechanism is selected");
        // The session ends with the credential or at the listener's limit, whichever comes first.
        let lifetime = login.valid_ms.map(Micros::from_millis).into_iter().chain(lifetime_max).min();
        self.env.cx.audit(&session, AuditEvent::Login { mechanism: mechanism.name() });
        if !core::mem::replace(&mut self.client.has_logged_in, true) {
            self.env.cx.actions.push(Action::Authenticated(self.id));
        }

        self.client.session = session.clone();
        self.client.deadline = None;

        let until = lifetime.map_or(Instant::MAX, |lifetime| self.env.cx.now.monotonic.saturating_add(lifetime));
        let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis().min(limits::SESSION_LIFETIME_MS_MAX));
        // Without request headers, a GSSAPI client expects no frame after its last one.
        let is_silent = self.client.is_raw && mechanism == Mechanism::Gssapi;
        let response = if is_silent { Pieces::new() } else { self.response(message, lifetime_ms as i64) };
        Ok(Progress::Authenticated(response, session, until))
    }

    /// Frames a SASL message.
    fn response(&mut self, auth_bytes: &[u8], session_lifetime_ms: i64) -> Pieces {
        let Some(to) = self.client.reply_to.take() else {
            let frame = [&(auth_bytes.len() as u32).to_be_bytes(), auth_bytes].concat();
            return [Piece::Memory(Bytes::from(frame))].into_iter().collect();
        };
        let response = SaslAuthenticateResponse { auth_bytes, session_lifetime_ms, ..Default::default() };
        self.pieces(to.respond(&SaslAuthenticateResponse { error_message: None, ..response }))
    }

    /// Encodes the response to a failed exchange. Frames without a header cannot carry an error.
    fn failure_response(&mut self, failure: &Failure) -> Pieces {
        let Some(to) = self.client.reply_to.take() else { return Pieces::new() };
        let Some((mechanism, _)) = self.client.mechanism else { return Pieces::new() };

        let stage = if self.client.has_logged_in { "re-authentication" } else { "authentication" };
        let general =
            format!("Authentication failed during {stage} due to invalid credentials with SASL mechanism {mechanism}");
        self.pieces(to.respond(&SaslAuthenticateResponse {
            error_code: ErrorCode::SASL_AUTHENTICATION_FAILED,
            error_message: Some(failure.message.unwrap_or(&general)),
            ..Default::default()
        }))
    }

    fn fail(&mut self, failure: Failure, response: Option<Pieces>) -> (Phase, Progress) {
        self.audit(&failure);
        self.close(&failure, response)
    }

    fn audit(&mut self, Failure { user, reason, .. }: &Failure) {
        let mechanism = self.client.mechanism.map_or("none", |(mechanism, _)| mechanism.name());
        self.env.cx.audit(&self.client.session, AuditEvent::LoginFailed { mechanism, user: user.as_deref(), reason });
    }

    /// Closes the connection: at once without a response, else after the delay that slows down guessing.
    fn close(&mut self, failure: &Failure, response: Option<Pieces>) -> (Phase, Progress) {
        let reason = format!("authentication failed: {}", failure.reason);
        let Some(response) = response else { return (Phase::Handshake(0), Progress::Close(Pieces::new(), reason)) };
        let delay = Micros::from_millis(self.env.cx.config.sasl.failure_delay_ms);
        self.client.deadline = Some(self.env.cx.now.monotonic.saturating_add(delay));
        (Phase::Failed(response, reason), Progress::Wait)
    }

    /// Counts a response in the metrics and returns its bytes.
    fn pieces(&mut self, result: HandlerResult) -> Pieces {
        let HandlerResult::Respond(frame) = result else {
            panic!("the responses before authentication can be encoded")
        };
        frame.record(self.env.cx.now.monotonic, &mut self.env.services.requests, self.env.cx.clients.of(self.id));
        frame.pieces
    }
}

#[cfg(test)]
mod tests;
