//! The client side of PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use corelog_wire::sasl::scram::{ITERATIONS, ScramCredential, ScramHash, escape, printable};
use corelog_wire::sasl::{Mechanism, SecretBytes, derive, jaas};

use super::{Properties, SecurityError, oauth};

const MECHANISM: &str = "sasl.mechanism";
const JAAS: &str = "sasl.jaas.config";

/// Returns a current bearer token, or the reason why there is none.
pub type TokenSource = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

/// The means with which a client logs in.
pub enum Credential {
    /// A user name and password for PLAIN.
    Plain(String, SecretBytes),
    /// A user name and password for SCRAM.
    Scram(ScramHash, String, SecretBytes),
    /// A delegation token's id and the base64 form of its HMAC (KIP-48).
    DelegationToken(ScramHash, String, SecretBytes),
    /// Bearer tokens, and SASL extensions (KIP-342).
    OAuthBearer(TokenSource, Vec<(String, String)>),
}

/// The SASL settings of a client. Clones share the sequence of nonces and the hashed password.
#[derive(Clone)]
pub struct Sasl(Arc<Shared>);

struct Shared {
    credential: Credential,
    entropy: [u8; 32],
    nonces: AtomicU64,
    /// The last salt and iteration count, and the salted password for them.
    salted: Mutex<((Vec<u8>, u32), SecretBytes)>,
}

impl fmt::Debug for Sasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sasl").field(&self.mechanism()).finish_non_exhaustive()
    }
}

/// The server message that an authentication waits for.
#[derive(Debug)]
pub(crate) enum Expected {
    /// An empty message. OAUTHBEARER may send an error instead.
    Empty,
    /// SCRAM's first message. Holds the client's, without its GS2 header, and the nonce in it.
    ScramFirst(ScramHash, SecretBytes, String, String),
    /// Exactly this message, which proves that the server knows the credential.
    ScramFinal(SecretBytes),
}

impl Sasl {
    /// Creates the settings. Nonces are derived from `entropy`, which must be random outside simulations.
    pub fn new(credential: Credential, entropy: [u8; 32]) -> Self {
        Self(Arc::new(Shared { credential, entropy, nonces: AtomicU64::new(0), salted: Mutex::default() }))
    }

    /// Reads `sasl.mechanism` and `sasl.jaas.config`, or librdkafka's `sasl.username` and `sasl.password`.
    pub(super) fn from_properties(properties: &Properties) -> Result<Self, SecurityError> {
        let name = properties.get(MECHANISM).or(properties.get("sasl.mechanisms")).map_or("GSSAPI", |it| it.trim());
        let mechanism = Mechanism::from_name(name).ok_or_else(|| {
            let supported = Mechanism::ALL.map(Mechanism::name).join(", ");
            SecurityError::new(MECHANISM, format!("{name} is not supported; use one of {supported}"))
        })?;
        let module = properties.get(JAAS).map(|text| jaas::parse_module(text)).transpose();
        let options = module.map_err(|error| SecurityError::new(JAAS, error))?.map(|it| it.options).unwrap_or_default();
        let option = |name: &str| {
            let value = options.get(name).or(properties.get(&format!("sasl.{name}")));
            value.cloned().ok_or_else(|| SecurityError::new(JAAS, format!("{mechanism} needs the option {name}")))
        };
        let password = || option("password").map(SecretBytes::new);
        let credential = match mechanism {
            Mechanism::Plain => Credential::Plain(option("username")?, password()?),
            Mechanism::Scram(hash) if option("tokenauth").is_ok_and(|it| it.eq_ignore_ascii_case("true")) => {
                Credential::DelegationToken(hash, option("username")?, password()?)
            }
            Mechanism::Scram(hash) => Credential::Scram(hash, option("username")?, password()?),
            Mechanism::OAuthBearer => {
                let extension =
                    |(key, value): (&String, &String)| Some((key.strip_prefix("extension_")?.into(), value.clone()));
                let extensions = options.iter().filter_map(extension).collect();
                Credential::OAuthBearer(oauth::token_source(properties, &options)?, extensions)
            }
        };
        Ok(Self::new(credential, entropy().map_err(|error| SecurityError::new(MECHANISM, error))?))
    }

    /// Returns the mechanism.
    pub fn mechanism(&self) -> Mechanism {
        match self.0.credential {
            Credential::Plain(..) => Mechanism::Plain,
            Credential::Scram(hash, ..) | Credential::DelegationToken(hash, ..) => Mechanism::Scram(hash),
            Credential::OAuthBearer(..) => Mechanism::OAuthBearer,
        }
    }

    /// Returns the first message of an authentication.
    pub(crate) fn begin(&self) -> Result<(Vec<u8>, Expected), String> {
        let scram = |hash: &ScramHash, name: &str, password: &SecretBytes, extensions: &str| {
            let count = self.0.nonces.fetch_add(1, Ordering::Relaxed);
            let nonce = printable(derive(&self.0.entropy, &[&count.to_le_bytes()]));
            let bare = format!("n={},r={nonce}{extensions}", escape(name));
            (format!("n,,{bare}").into_bytes(), Expected::ScramFirst(*hash, password.clone(), bare, nonce))
        };
        Ok(match &self.0.credential {
            Credential::Plain(user, password) => ([&[], user.as_bytes(), password.expose()].join(&0), Expected::Empty),
            Credential::Scram(hash, user, password) => scram(hash, user, password, ""),
            Credential::DelegationToken(hash, id, hmac) => scram(hash, id, hmac, ",tokenauth=true"),
            Credential::OAuthBearer(source, extensions) => {
                let extensions: String = extensions.iter().map(|(key, value)| format!("{key}={value}\x01")).collect();
                (format!("n,,\x01auth=Bearer {}\x01{extensions}\x01", source()?).into_bytes(), Expected::Empty)
            }
        })
    }

    /// Processes a message from the server. Returns the next one to send, or `None` once the client is authenticated.
    pub(crate) fn respond(&self, expected: Expected, message: &[u8]) -> Result<Option<(Vec<u8>, Expected)>, String> {
        let text = String::from_utf8_lossy(message);
        match expected {
            Expected::Empty if message.is_empty() => Ok(None),
            Expected::Empty => Err(format!("{text:.200}")),
            Expected::ScramFinal(last) if last == SecretBytes::new(message) => Ok(None),
            Expected::ScramFinal(_) => Err("the broker's SCRAM signature is wrong".to_owned()),
            Expected::ScramFirst(hash, password, bare, client_nonce) => {
                let parse = || {
                    let mut attributes = text.split(',');
                    let mut next = |prefix| attributes.next()?.strip_prefix(prefix);
                    let nonce =
                        next("r=").filter(|it| it.len() > client_nonce.len() && it.starts_with(&client_nonce))?;
                    let salt = BASE64.decode(next("s=")?).ok()?;
                    Some((nonce, salt, next("i=")?.parse().ok().filter(|count| ITERATIONS.contains(count))?))
                };
                let (nonce, salt, iterations) = parse().ok_or("the broker's SCRAM challenge is invalid")?;
                let mut cached = self.0.salted.lock().unwrap_or_else(PoisonError::into_inner);
                if cached.0 != (salt.clone(), iterations) {
                    *cached = ((salt.clone(), iterations), hash.salt_password(password.expose(), &salt, iterations));
                }
                let salted = cached.1.expose();
                let auth_message = format!("{bare},{text},c=biws,r={nonce}").into_bytes();
                let proof = BASE64.encode(hash.client_proof(salted, &auth_message));
                let signature = ScramCredential::new(hash, salted, &salt, iterations).server_signature(&auth_message);
                let last = SecretBytes::new(format!("v={}", BASE64.encode(signature.expose())));
                Ok(Some((format!("c=biws,r={nonce},p={proof}").into_bytes(), Expected::ScramFinal(last))))
            }
        }
    }
}

/// Returns random bytes from the kernel.
///
/// # Errors
/// If the kernel provides none.
pub fn entropy() -> Result<[u8; 32], &'static str> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    random.map(ring::rand::Random::expose).map_err(|_| "cannot read random numbers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_does_not_know_the_password_is_refused() {
        let sasl = Sasl::new(Credential::Scram(ScramHash::Sha256, "a".into(), SecretBytes::new("secret")), [1; 32]);
        let challenge = |template: &str| {
            let (first, expected) = sasl.begin().unwrap();
            let nonce = String::from_utf8(first).unwrap().split_once(",r=").unwrap().1.to_owned();
            sasl.respond(expected, template.replace("NONCE", &nonce).as_bytes())
        };
        for weak in
            ["r=NONCE,s=YQ==,i=4096", "r=xNONCE,s=YQ==,i=4096", "r=NONCEx,s=YQ==,i=1", "r=NONCEx,s=YQ==,i=99999"]
        {
            assert!(challenge(weak).is_err(), "{weak}");
        }
        for last in ["", "v=AAAA"] {
            let (_, expected) = challenge("r=NONCEx,s=YQ==,i=4096").unwrap().unwrap();
            assert!(sasl.respond(expected, last.as_bytes()).is_err());
        }
        assert_ne!(sasl.begin().unwrap().0, sasl.begin().unwrap().0);
        assert!(!format!("{sasl:?}").contains("secret"));
    }
}
