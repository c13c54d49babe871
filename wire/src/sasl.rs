//! The parts of SASL that clients and brokers have in common: mechanism names, SCRAM's cryptography and JAAS syntax.

pub mod jaas;
pub mod scram;

use alloc::vec::Vec;
use core::fmt;

use ring::hmac;

use scram::ScramHash;

/// A supported SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mechanism {
    /// A user name and a password in clear text (RFC 4616).
    Plain,
    /// Salted challenge and response (RFC 5802, KIP-84).
    Scram(ScramHash),
    /// An OAuth 2 bearer token (RFC 7628, KIP-255).
    OAuthBearer,
    /// A Kerberos ticket (RFC 4752, KIP-12).
    Gssapi,
}

impl Mechanism {
    /// Every mechanism.
    pub const ALL: [Self; 5] =
        [Self::Plain, Self::Scram(ScramHash::Sha256), Self::Scram(ScramHash::Sha512), Self::OAuthBearer, Self::Gssapi];

    /// The mechanisms with which Corelog's own client can log in.
    pub const CLIENT: [Self; 4] =
        [Self::Plain, Self::Scram(ScramHash::Sha256), Self::Scram(ScramHash::Sha512), Self::OAuthBearer];

    /// Returns the registered name, such as `SCRAM-SHA-256`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
            Self::OAuthBearer => "OAUTHBEARER",
            Self::Gssapi => "GSSAPI",
        }
    }

    /// Looks up a registered name, which is case-sensitive.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| mechanism.name() == name)
    }

    /// Returns the class name of Kafka's JAAS login module for the mechanism.
    pub const fn login_module(self) -> &'static str {
        match self {
            Self::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
            Self::Scram(_) => "org.apache.kafka.common.security.scram.ScramLoginModule",
            Self::OAuthBearer => "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule",
            Self::Gssapi => "com.sun.security.auth.module.Krb5LoginModule",
        }
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A password, token or key. `Debug` output is redacted, and comparison takes constant time for equal lengths.
#[derive(Clone, Default, Eq)]
pub struct SecretBytes(Vec<u8>);

impl SecretBytes {
    /// Copies `bytes`.
    pub fn new(bytes: impl AsRef<[u8]>) -> Self {
        Self(bytes.as_ref().to_vec())
    }

    /// Returns the secret.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq for SecretBytes {
    fn eq(&self, other: &Self) -> bool {
        subtle::ConstantTimeEq::ct_eq(self.expose(), other.expose()).into()
    }
}

impl fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

/// Derives 32 bytes from `key` and the concatenation of `label` with HMAC-SHA-256.
///
/// With a random key and a counter in the label, this is a deterministic source of unpredictable nonces.
pub fn derive(key: &[u8], label: &[&[u8]]) -> [u8; 32] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    label.iter().for_each(|part| context.update(part));
    context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes")
}
