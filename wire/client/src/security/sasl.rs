//! The client side of PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

mod oauth;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use corelog_wire::sasl::scram::{ITERATIONS, ScramCredential, ScramHash, escape, printable};
use corelog_wire::sasl::{Mechanism, SecretBytes, derive, jaas};

pub use self::oauth::token_subject;
use super::{Properties, SecurityError};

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
    /// The result for the last salt and iteration count. It is slow to compute by design, and every connection needs it.
    salted: Mutex<Option<SaltedPassword>>,
}

struct SaltedPassword {
    salt: Vec<u8>,
    iterations: u32,
    password: SecretBytes,
}

impl fmt::Debug for Sasl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sasl").field(&self.mechanism()).finish_non_exhaustive()
    }
}

/// The server message that an authentication waits for.
#[derive(Debug)]
pub enum Expected {
    /// An empty message. OAUTHBEARER may send an error instead.
    Empty,
    /// SCRAM's first message.
    ScramFirst(ScramExchange),
    /// Exactly this message, which proves that the server knows the credential.
    ScramFinal(SecretBytes),
}

/// The client's side of a SCRAM exchange after its first message.
#[derive(Debug)]
pub struct ScramExchange {
    hash: ScramHash,
    password: SecretBytes,
    /// The client's first message without its GS2 header.
    first_bare: String,
    nonce: String,
}

/// The server's first SCRAM message.
struct ScramChallenge<'a> {
    nonce: &'a str,
    salt: Vec<u8>,
    iterations: u32,
}

impl<'a> ScramChallenge<'a> {
    /// Returns `None` if the message is malformed, does not extend `client_nonce`, or has an unacceptable iteration count.
    fn parse(text: &'a str, client_nonce: &str) -> Option<Self> {
        let mut attributes = text.split(',');
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let salt = BASE64.decode(attributes.next()?.strip_prefix("s=")?).ok()?;
        let iterations = attributes.next()?.strip_prefix("i=")?.parse().ok()?;

        let extends_nonce = nonce.len() > client_nonce.len() && nonce.starts_with(client_nonce);
        if !extends_nonce || !ITERATIONS.contains(&iterations) {
            return None;
        }
        Some(Self { nonce, salt, iterations })
    }
}

fn unsupported(name: &str) -> SecurityError {
    let supported = Mechanism::CLIENT.map(Mechanism::name).join(", ");
    SecurityError::new(MECHANISM, format!("{name} is not supported; use one of {supported}"))
}

impl Sasl {
    /// Creates the settings. Nonces are derived from `entropy`, which must be random outside simulations.
    pub fn new(credential: Credential, entropy: [u8; 32]) -> Self {
        Self(Arc::new(Shared { credential, entropy, nonces: AtomicU64::new(0), salted: Mutex::default() }))
    }

    /// Returns the credential.
    pub fn credential(&self) -> &Credential {
        &self.0.credential
    }

    /// Reads `sasl.mechanism` and `sasl.jaas.config`, or librdkafka's `sasl.username` and `sasl.password`.
    pub(super) fn from_properties(properties: &Properties) -> Result<Self, SecurityError> {
        let name = properties.get(MECHANISM).or(properties.get("sasl.mechanisms")).map_or("GSSAPI", |it| it.trim());
        let mechanism = Mechanism::from_name(name).ok_or_else(|| unsupported(name))?;

        let options = match properties.get(JAAS) {
            Some(text) => jaas::parse_module(text).map_err(|error| SecurityError::new(JAAS, error))?.options,
            None => Properties::new(),
        };
        Self::from_login(mechanism, &options, properties)
    }

    /// Creates the settings from the `options` of a JAAS login module, and the other client `properties`.
    ///
    /// # Errors
    /// If a setting that the mechanism needs is missing or invalid.
    pub fn from_login(
        mechanism: Mechanism,
        options: &Properties,
        properties: &Properties,
    ) -> Result<Self, SecurityError> {
        let option = |name: &str| {
            let value = options.get(name).or(properties.get(&format!("sasl.{name}")));
            value.cloned().ok_or_else(|| SecurityError::new(JAAS, format!("{mechanism} needs the option {name}")))
        };
        let password = || option("password").map(SecretBytes::new);

        let credential = match mechanism {
            Mechanism::Gssapi => return Err(unsupported(mechanism.name())),
            Mechanism::Plain => Credential::Plain(option("username")?, password()?),
            Mechanism::Scram(hash) if option("tokenauth").is_ok_and(|it| it.eq_ignore_ascii_case("true")) => {
                Credential::DelegationToken(hash, option("username")?, password()?)
            }
            Mechanism::Scram(hash) => Credential::Scram(hash, option("username")?, password()?),
            Mechanism::OAuthBearer => {
                let extension =
                    |(key, value): (&String, &String)| Some((key.strip_prefix("extension_")?.into(), value.clone()));
                let extensions = options.iter().filter_map(extension).collect();
                Credential::OAuthBearer(oauth::token_source(properties, options)?, extensions)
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

    /// Returns the first message of an authentication. Blocks while a bearer token is loaded.
    ///
    /// # Errors
    /// If there is no token.
    pub fn begin(&self) -> Result<(Vec<u8>, Expected), String> {
        Ok(match &self.0.credential {
            Credential::Plain(user, password) => ([&[], user.as_bytes(), password.expose()].join(&0), Expected::Empty),
            Credential::Scram(hash, user, password) => self.begin_scram(*hash, user, password, ""),
            Credential::DelegationToken(hash, id, hmac) => self.begin_scram(*hash, id, hmac, ",tokenauth=true"),
            Credential::OAuthBearer(source, extensions) => {
                let extensions: String = extensions.iter().map(|(key, value)| format!("{key}={value}\x01")).collect();
                (format!("n,,\x01auth=Bearer {}\x01{extensions}\x01", source()?).into_bytes(), Expected::Empty)
            }
        })
    }

    fn begin_scram(
        &self,
        hash: ScramHash,
        name: &str,
        password: &SecretBytes,
        extensions: &str,
    ) -> (Vec<u8>, Expected) {
        let count = self.0.nonces.fetch_add(1, Ordering::Relaxed);
        let nonce = printable(derive(&self.0.entropy, &[&count.to_le_bytes()]));
        let first_bare = format!("n={},r={nonce}{extensions}", escape(name));
        let message = format!("n,,{first_bare}").into_bytes();
        (message, Expected::ScramFirst(ScramExchange { hash, password: password.clone(), first_bare, nonce }))
    }

    /// Processes a message from the server. Returns the next one to send, or `None` once the client is authenticated.
    ///
    /// # Errors
    /// If the server refuses the login, or fails to prove that it knows the credential.
    pub fn respond(&self, expected: Expected, message: &[u8]) -> Result<Option<(Vec<u8>, Expected)>, String> {
        let text = String::from_utf8_lossy(message);
        match expected {
            Expected::Empty if message.is_empty() => Ok(None),
            Expected::Empty => Err(format!("{text:.200}")),
            Expected::ScramFinal(last) if last == SecretBytes::new(message) => Ok(None),
            Expected::ScramFinal(_) => Err("the broker's SCRAM signature is wrong".to_owned()),
            Expected::ScramFirst(exchange) => self.prove_scram(&exchange, &text).map(Some),
        }
    }

    /// Returns the client's final SCRAM message in response to `server_first`.
    fn prove_scram(&self, exchange: &ScramExchange, server_first: &str) -> Result<(Vec<u8>, Expected), String> {
        let challenge = ScramChallenge::parse(server_first, &exchange.nonce);
        let ScramChallenge { nonce, salt, iterations } = challenge.ok_or("the broker's SCRAM challenge is invalid")?;
        let hash = exchange.hash;

        let mut cached = self.0.salted.lock().unwrap_or_else(PoisonError::into_inner);
        cached.take_if(|cached| cached.salt != salt || cached.iterations != iterations);
        let salted = cached.get_or_insert_with(|| {
            let password = hash.salt_password(exchange.password.expose(), &salt, iterations);
            SaltedPassword { salt: salt.clone(), iterations, password }
        });
        let salted_password = salted.password.expose();

        // `biws` is the base64 form of the GS2 header `n,,`, which declines channel binding.
        let without_proof = format!("c=biws,r={nonce}");
        let auth_message = format!("{},{server_first},{without_proof}", exchange.first_bare).into_bytes();
        let proof = BASE64.encode(hash.client_proof(salted_password, &auth_message));

        let signature = ScramCredential::new(hash, salted_password, &salt, iterations).server_signature(&auth_message);
        let server_final = SecretBytes::new(format!("v={}", BASE64.encode(signature.expose())));
        Ok((format!("{without_proof},p={proof}").into_bytes(), Expected::ScramFinal(server_final)))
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
