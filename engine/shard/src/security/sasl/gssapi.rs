//! GSSAPI with Kerberos (RFC 4752). The engine verifies and wraps the tokens.
//!
//! 1. The client sends its ticket. If it asks for mutual authentication, it gets a reply and sends an empty message.
//! 2. The broker offers no security layer, and the client confirms that in a token signed with the session key.
//!
//! As in Kafka, the authorization id is ignored: Java sends its principal there, which is not the user name.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::io::{GSSAPI_OFFER, KerberosContext, Verification};
use corelog_wire::sasl::SecretBytes;

use super::{Exchange, Failure, Login, Realm, Step, check_identity};

/// An exchange after the client's first message.
#[derive(Debug)]
pub(crate) enum State {
    /// Waits for the verification of the ticket.
    Accepting,
    /// Waits for the client to acknowledge the reply.
    Replied { user: String, context: SecretBytes, offer: Vec<u8> },
    /// Waits for the client's choice of a security layer.
    Offered { user: String, context: SecretBytes },
    /// Waits for the verification of that choice.
    Unwrapping { user: String },
}

/// Processes the client's first message.
pub(super) fn start(realm: &Realm<'_>, token: &[u8]) -> Step {
    let verification = Verification::KerberosTicket { listener: realm.listener_id, token: SecretBytes::new(token) };
    Step::Verify(verification, Exchange::Gssapi(State::Accepting))
}

/// Continues with a valid ticket.
pub(super) fn accept(accepted: KerberosContext) -> Result<Step, Failure> {
    let KerberosContext { principal, user, reply, offer, exported: context } = accepted;
    let Some(user) = user else {
        let message = Some("Authentication failed: no rule maps the Kerberos principal to a user name");
        let reason = "no rule of sasl.kerberos.principal.to.local.rules maps the principal";
        return Err(Failure { message, ..Failure::of_user(&principal, reason) });
    };
    check_identity(&user, None)?;

    if reply.is_empty() {
        return Ok(Step::Challenge(offer, Exchange::Gssapi(State::Offered { user, context })));
    }
    Ok(Step::Challenge(reply, Exchange::Gssapi(State::Replied { user, context, offer })))
}

/// Completes the exchange with the client's authentic choice: a security layer, a buffer size and an authorization id.
pub(super) fn finish(user: String, choice: &[u8]) -> Result<Step, Failure> {
    // The size must be 0 without a security layer, but gokrb5 repeats that of the offer.
    if choice.len() < GSSAPI_OFFER.len() || choice[0] != GSSAPI_OFFER[0] {
        return Err(Failure::of_user(&user, "the client chose a security layer that was not offered"));
    }
    // As in Kafka, the session may outlast the ticket.
    Ok(Step::Success(Vec::new(), Login { user, is_token: false, valid_ms: None }))
}

impl State {
    pub(super) fn handle_message(self, realm: &Realm<'_>, message: &[u8]) -> Result<Step, Failure> {
        match self {
            Self::Replied { user, context, offer } if message.is_empty() => {
                Ok(Step::Challenge(offer, Exchange::Gssapi(Self::Offered { user, context })))
            }
            Self::Offered { user, context } => {
                let token = SecretBytes::new(message);
                let verification = Verification::KerberosWrap { listener: realm.listener_id, context, token };
                Ok(Step::Verify(verification, Exchange::Gssapi(Self::Unwrapping { user })))
            }
            Self::Accepting | Self::Replied { .. } | Self::Unwrapping { .. } => {
                Err(Failure::new("unexpected SASL message"))
            }
        }
    }
}
