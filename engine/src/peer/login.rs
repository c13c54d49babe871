//! The last part of a peer handshake: SASL, the responder's decision, and the founding ids.
//!
//! Each message has a 32-bit length prefix:
//!
//! | sender | contents |
//! |---|---|
//! | initiator | its founding id; the length and name of its SASL mechanism, which may be empty; its first SASL message |
//! | responder | 0 and a SASL challenge, to which the initiator responds with a SASL message |
//! | responder | or 1, its founding id, whether this is its inter-broker listener, the two co-founders or -1, and its last SASL message |
//! | responder | or 2 and the reason for a refusal |

use std::time::Duration;

use bytes::{Buf, BufMut};
use corelog_base::types::Session;
use corelog_client::security::sasl::Sasl;
use corelog_metadata::ids::BrokerId;
use corelog_shard::security::audit::ServerEvent;
use corelog_shard::security::peers::PeerStep;

use super::handshake::{FoundingId, HandshakeError};
use super::security::{PeerSecurity, Protection};
use crate::runtime::clock;
use crate::tls::channel::Channel;

const CHALLENGE: u8 = 0;
const ACCEPTED: u8 = 1;
const REFUSED: u8 = 2;

/// Limit on a message, besides the initiator's SASL data.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The responder's part of a successful login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Accepted {
    pub(super) founding: FoundingId,
    pub(super) is_inter_broker: bool,
    pub(super) co_founders: Option<[BrokerId; 2]>,
}

/// Runs the initiator's side.
pub(super) async fn initiate(
    channel: &mut impl Channel,
    founding: FoundingId,
    login: Option<&Sasl>,
) -> Result<Accepted, HandshakeError> {
    let mechanism = login.map_or("", |sasl| sasl.mechanism().name());
    let mut request = founding.0.to_be_bytes().to_vec();
    request.put_u8(mechanism.len() as u8);
    request.put_slice(mechanism.as_bytes());

    let mut exchange = None;
    if let Some(sasl) = login {
        // An OAuth token may have to be fetched.
        let owned = sasl.clone();
        let begun = tokio::task::spawn_blocking(move || owned.begin()).await.map_err(std::io::Error::other)?;
        let (message, expected) = begun.map_err(HandshakeError::Login)?;
        request.put_slice(&message);
        exchange = Some((sasl, expected));
    }

    loop {
        send(channel, &request).await?;
        let response = receive(channel, MESSAGE_BYTES_MAX).await?;
        let mut rest = response.as_slice();
        match (rest.try_get_u8().map_err(malformed)?, exchange.take()) {
            (CHALLENGE, Some((sasl, expected))) => {
                let next = sasl.respond(expected, rest).map_err(HandshakeError::Login)?;
                let (message, expected) = next.ok_or(HandshakeError::NotAPeer)?;
                request = message;
                exchange = Some((sasl, expected));
            }
            (ACCEPTED, exchange) => {
                let founding = FoundingId(rest.try_get_u128().map_err(malformed)?);
                let is_inter_broker = rest.try_get_u8().map_err(malformed)? != 0;
                let ids = [rest.try_get_i32().map_err(malformed)?, rest.try_get_i32().map_err(malformed)?];
                let co_founders = ids.iter().all(|id| *id >= 0).then_some(ids.map(BrokerId));

                // SCRAM's last message proves that the responder knows the user, so it must not be skipped.
                if let Some((sasl, expected)) = exchange
                    && sasl.respond(expected, rest).map_err(HandshakeError::Login)?.is_some()
                {
                    return Err(HandshakeError::NotAPeer);
                }
                return Ok(Accepted { founding, is_inter_broker, co_founders });
            }
            (REFUSED, _) => return Err(HandshakeError::Refused(printable(rest))),
            _ => return Err(HandshakeError::NotAPeer),
        }
    }
}

/// The responder's side of one connection.
pub(super) struct Responder<'a> {
    pub(super) security: &'a PeerSecurity,
    pub(super) protection: &'a Protection,
    /// The initiator, with the principal of its certificate if it has one.
    pub(super) session: Session,
    /// The reason why the listener cannot serve the requested target, if there is one.
    pub(super) obstacle: Option<HandshakeError>,
}

impl Responder<'_> {
    /// Runs the login, and returns the initiator's founding id.
    pub(super) async fn respond(
        mut self,
        channel: &mut impl Channel,
        accepted: Accepted,
    ) -> Result<FoundingId, HandshakeError> {
        let sasl_bytes_max =
            self.protection.listener.and_then(|id| self.security.authenticator().message_bytes_max(id));
        let bytes_max = MESSAGE_BYTES_MAX + sasl_bytes_max.unwrap_or(0);
        let request = receive(channel, bytes_max).await?;

        let mut rest = request.as_slice();
        let founding = FoundingId(rest.try_get_u128().map_err(malformed)?);
        let length = rest.try_get_u8().map_err(malformed)?;
        let (mechanism, message) = rest.split_at_checked(length.into()).ok_or(HandshakeError::NotAPeer)?;

        let authenticated = self.authenticate(channel, &printable(mechanism), message, bytes_max).await;
        let security = self.security;
        match authenticated.and_then(|last| self.decide().map(|()| last)) {
            Ok(last) => {
                let mut response = vec![ACCEPTED];
                response.put_u128(accepted.founding.0);
                response.put_u8(accepted.is_inter_broker.into());
                for node in accepted.co_founders.unwrap_or([BrokerId(-1); 2]) {
                    response.put_i32(node.0);
                }
                response.put_slice(&last);
                send(channel, &response).await?;
                Ok(founding)
            }
            Err(error) => {
                // The cause of a failed authentication would tell an attacker which users exist.
                let reason = match &error {
                    HandshakeError::Login(_) => "SASL authentication failed".to_owned(),
                    error => error.to_string(),
                };
                tokio::time::sleep(Duration::from_millis(security.failure_delay_ms)).await;
                // The refusal is reported even if the initiator has left.
                let _ = send(channel, &[&[REFUSED], reason.as_bytes()].concat()).await;
                Err(error)
            }
        }
    }

    /// Runs SASL if the listener requires it, and sets the session's principal. Returns the mechanism's last message.
    async fn authenticate(
        &mut self,
        channel: &mut impl Channel,
        mechanism: &str,
        message: &[u8],
        bytes_max: usize,
    ) -> Result<Vec<u8>, HandshakeError> {
        if !self.protection.requires_login && mechanism.is_empty() {
            return Ok(Vec::new());
        }

        let security = self.security;
        let exchange = self.protection.listener.and_then(|id| security.authenticator().begin(id, mechanism));
        let exchange = exchange.ok_or_else(|| HandshakeError::Mechanism(mechanism.to_owned()))?;
        let mut step = security.authenticator().handle_message(exchange, message, clock::now().wall_ms);
        loop {
            step = match step {
                PeerStep::Challenge(challenge, exchange) => {
                    send(channel, &[&[CHALLENGE], challenge.as_slice()].concat()).await?;
                    let message = receive(channel, bytes_max).await?;
                    security.authenticator().handle_message(exchange, &message, clock::now().wall_ms)
                }
                PeerStep::Verify(verification, exchange) => {
                    let sasl = security.sasl.clone();
                    let result = tokio::task::spawn_blocking(move || sasl.verify_and_wait(verification)).await;
                    let result = result.map_err(std::io::Error::other)?;
                    security.authenticator().handle_verified(exchange, result, clock::now().wall_ms)
                }
                PeerStep::Success(last, principal) => {
                    self.session.principal = principal;
                    self.audit(ServerEvent::NodeLogin(mechanism));
                    return Ok(last);
                }
                PeerStep::Failure { user, reason } => {
                    self.audit(ServerEvent::LoginFailed { mechanism, user: user.as_deref(), reason: &reason });
                    return Err(HandshakeError::Login(reason));
                }
            };
        }
    }

    fn audit(&self, event: ServerEvent<'_>) {
        self.security.audit.record(self.session.address, self.session.principal.clone(), event);
    }

    fn decide(self) -> Result<(), HandshakeError> {
        if self.protection.is_authorized && !self.security.authenticator().may_act_as_node(&self.session) {
            self.audit(ServerEvent::LoginFailed {
                mechanism: "none",
                user: None,
                reason: "a node needs ClusterAction",
            });
            return Err(HandshakeError::NotAuthorized(printable(self.session.principal.to_string().as_bytes())));
        }
        self.obstacle.map_or(Ok(()), Err)
    }
}

fn malformed(_: bytes::TryGetError) -> HandshakeError {
    HandshakeError::NotAPeer
}

/// Makes text from the other side fit for one line of the log.
fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().filter(|it| !it.is_control()).take(500).collect()
}

async fn send(channel: &mut impl Channel, message: &[u8]) -> std::io::Result<()> {
    channel.send(&[&(message.len() as u32).to_be_bytes(), message].concat()).await
}

async fn receive(channel: &mut impl Channel, bytes_max: usize) -> Result<Vec<u8>, HandshakeError> {
    let mut prefix = [0; 4];
    channel.receive(&mut prefix).await?;
    let length = u32::from_be_bytes(prefix) as usize;
    if length > bytes_max {
        return Err(HandshakeError::Login(format!("a message of {length} bytes exceeds the limit of {bytes_max}")));
    }

    let mut message = vec![0; length];
    channel.receive(&mut message).await?;
    Ok(message)
}
