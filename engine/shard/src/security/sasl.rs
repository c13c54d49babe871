//! The server side of the SASL mechanisms, as state machines over their messages. The server carries the messages.
//!
//! Invariants:
//! - An unknown user and a wrong password fail in the same step with the same message, after the same computations.
//! - An authorization id other than the authenticated user is refused, except by GSSAPI, which ignores it.
//! - Slow cryptography leaves the shard as a [`Verification`].

mod gssapi;
mod oauth;
mod plain;
mod scram;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, InitialCredential, SaslConfig, SaslListener, ScramPassword};
use corelog_base::io::{Verification, Verified};
use corelog_base::limits::USER_NAME_BYTES_MAX;
use corelog_base::types::{ListenerId, ShardId};
use corelog_metadata::{CredentialRecord, Credentials, MetadataRecord};
use corelog_wire::sasl::scram::{ScramCredential, printable, unescape};
use corelog_wire::sasl::{Mechanism, SecretBytes, derive};

/// Unpredictable bytes, derived from the node's entropy and a counter.
#[derive(Debug)]
pub(crate) struct Entropy {
    key: SecretBytes,
    counter: u64,
}

impl Entropy {
    /// Creates the stream of one shard.
    pub(crate) fn new(entropy: &[u8; 32], shard: ShardId) -> Self {
        Self { key: SecretBytes::new(derive(entropy, &[&shard.0.to_le_bytes()])), counter: 0 }
    }

    pub(crate) fn bytes(&mut self) -> [u8; 32] {
        self.counter += 1;
        derive(self.key.expose(), &[&self.counter.to_le_bytes()])
    }

    /// Returns the record that must accompany a new credential, unless the metadata already has a decoy key.
    pub(crate) fn decoy_key(&mut self, credentials: &Credentials) -> Option<MetadataRecord> {
        if credentials.decoy_key().is_some() {
            return None;
        }
        Some(MetadataRecord::Credential(CredentialRecord::DecoyKey(SecretBytes::new(self.bytes()))))
    }
}

/// Returns the records that create the configured first users, if no user exists. Hashes their passwords.
pub(crate) fn initial_users(
    config: &BrokerConfig,
    existing: &Credentials,
    entropy: &mut Entropy,
) -> Vec<MetadataRecord> {
    let configured = InitialCredential::all(config);
    if configured.is_empty() || existing.scram_users().len() > 0 {
        return Vec::new();
    }

    let mut users = Vec::new();
    for of_user in configured.chunk_by(|a, b| a.user == b.user) {
        let mut credentials = Vec::new();
        for InitialCredential { hash, iterations, salt, password, .. } in of_user {
            let salt = salt.clone().unwrap_or_else(|| printable(entropy.bytes()).into_bytes());
            let salted = match password {
                ScramPassword::Plain(password) => hash.salt_password(password.expose(), &salt, *iterations),
                ScramPassword::Salted(salted) => salted.clone(),
            };
            credentials.push(ScramCredential::new(*hash, salted.expose(), &salt, *iterations));
        }
        users.push(MetadataRecord::Credential(CredentialRecord::InitialUser(of_user[0].user.clone(), credentials)));
    }
    entropy.decoy_key(existing).into_iter().chain(users).collect()
}

/// The inputs of a mechanism besides the client's messages.
pub(crate) struct Realm<'a> {
    pub(crate) listener_id: ListenerId,
    pub(crate) listener: &'a SaslListener,
    pub(crate) config: &'a SaslConfig,
    pub(crate) credentials: &'a Credentials,
    pub(crate) entropy: &'a mut Entropy,
    pub(crate) wall_ms: i64,
}

/// An authenticated client.
#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    /// Whether the credential is a delegation token.
    pub(crate) is_token: bool,
    /// The remaining validity of the credential in milliseconds, if it expires. Positive.
    pub(crate) valid_ms: Option<u64>,
}

/// A failed authentication.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The user that the client claimed to be.
    pub(crate) user: Option<String>,
    /// The cause, for the audit log only.
    pub(crate) reason: String,
    /// The message for the client; `None` for a general one.
    pub(crate) message: Option<&'static str>,
}

impl Failure {
    pub(crate) fn new(reason: impl Into<String>) -> Self {
        Self { user: None, reason: reason.into(), message: None }
    }

    fn of_user(user: &str, reason: &str) -> Self {
        Self { user: Some(user.into()), ..Self::new(reason) }
    }

    fn malformed() -> Self {
        Self::new("malformed SASL message")
    }
}

/// The result of one client message.
#[derive(Debug)]
pub(crate) enum Step {
    /// Send this message and pass the client's next one to the exchange.
    Challenge(Vec<u8>, Exchange),
    /// Pass the result of the verification to [`Exchange::handle_verified`].
    Verify(Verification, Exchange),
    /// Send this last message.
    Success(Vec<u8>, Login),
    /// Send this message, and fail after the client's next one (RFC 7628, section 3.2.3).
    Reject(&'static str, Failure),
}

/// An authentication in progress.
#[derive(Debug)]
pub(crate) enum Exchange {
    /// Waits for the first message.
    Start(Mechanism),
    /// Waits for SCRAM's final message.
    ScramChallenged(scram::Challenged),
    /// Waits for the salted password of a delegation token.
    ScramToken(scram::Proof),
    /// Waits for the claims of a bearer token. Holds the authorization id.
    OAuthToken(Option<String>),
    /// Has received a Kerberos ticket.
    Gssapi(gssapi::State),
}

impl Exchange {
    /// Processes a message from the client.
    pub(crate) fn handle_message(self, realm: &mut Realm<'_>, message: &[u8]) -> Result<Step, Failure> {
        let text = core::str::from_utf8(message).map_err(|_| Failure::malformed());
        match self {
            Self::Start(Mechanism::Plain) => plain::authenticate(realm, text?),
            Self::Start(Mechanism::Scram(hash)) => scram::challenge(realm, hash, text?),
            Self::Start(Mechanism::OAuthBearer) => oauth::parse(realm, text?),
            Self::Start(Mechanism::Gssapi) => Ok(gssapi::start(realm, message)),
            Self::ScramChallenged(challenged) => challenged.handle_final(realm, text?),
            Self::Gssapi(state) => state.handle_message(realm, message),
            Self::ScramToken(_) | Self::OAuthToken(_) => Err(Failure::new("unexpected SASL message")),
        }
    }

    /// Continues after [`Step::Verify`].
    pub(crate) fn handle_verified(self, realm: &Realm<'_>, result: Result<Verified, String>) -> Result<Step, Failure> {
        match (self, result) {
            (Self::ScramToken(proof), Ok(Verified::SaltedPassword(salted))) => proof.check_token(realm, &salted),
            (Self::OAuthToken(authzid), Ok(Verified::Claims(claims))) => oauth::check(realm, authzid, claims),
            (Self::OAuthToken(_), Err(reason)) => Ok(oauth::reject(Failure::new(reason))),
            (Self::Gssapi(gssapi::State::Accepting), Ok(Verified::KerberosContext(context))) => gssapi::accept(context),
            (Self::Gssapi(gssapi::State::Unwrapping { user }), Ok(Verified::Unwrapped(choice))) => {
                gssapi::finish(user, &choice)
            }
            (_, result) => Err(Failure::new(result.err().unwrap_or_else(|| "unexpected verification result".into()))),
        }
    }
}

/// Splits the GS2 header (RFC 5801) off a first message. Returns its authorization id and the rest.
///
/// A client may support channel binding, but cannot require it.
fn split_gs2_header(message: &str) -> Option<(Option<String>, &str)> {
    let (authzid, rest) = message.strip_prefix("n,").or_else(|| message.strip_prefix("y,"))?.split_once(',')?;
    match authzid {
        "" | "a=" => Some((None, rest)),
        _ => Some((Some(unescape(authzid.strip_prefix("a=")?)?), rest)),
    }
}

/// Refuses a user name that is empty or too long, and a request to act as another user.
fn check_identity(user: &str, authzid: Option<&str>) -> Result<(), Failure> {
    if user.is_empty() || user.len() > USER_NAME_BYTES_MAX {
        return Err(Failure::new(format!("the user name is empty or exceeds {USER_NAME_BYTES_MAX} bytes")));
    }
    if authzid.is_some_and(|authzid| authzid != user) {
        let message = Some("Authentication failed: the authorization id is different from the username");
        return Err(Failure { message, ..Failure::of_user(user, "attempt to act as another user") });
    }
    Ok(())
}
