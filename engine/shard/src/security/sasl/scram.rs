//! SCRAM (RFC 5802), for the users in the metadata and for delegation tokens (KIP-48).
//!
//! An unknown user gets a challenge with a stable decoy salt. The credential is looked up again for the final message,
//! so a change in between takes effect.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use corelog_base::io::Verification;
use corelog_metadata::DelegationToken;
use corelog_wire::sasl::scram::{ITERATIONS, ScramCredential, ScramHash, printable, unescape};
use corelog_wire::sasl::{SecretBytes, derive};

use super::{Exchange, Failure, Login, Realm, Step, check_identity, split_gs2_header};

/// Longest first message. It is kept, and partly echoed, for an unauthenticated client.
const FIRST_MESSAGE_BYTES_MAX: usize = 4096;
/// The base64 form of the GS2 header `n,,`.
const DEFAULT_BINDING: &str = "biws";

/// The state after the server's first message.
#[derive(Debug)]
pub(crate) struct Challenged {
    hash: ScramHash,
    /// The user name or token id.
    name: String,
    is_token: bool,
    /// The base64 form of the client's GS2 header.
    binding: String,
    client_nonce: String,
    nonce: String,
    /// Both first messages, as they start the `AuthMessage`.
    messages: String,
}

/// A client's proof of its password, with the message that it signs.
#[derive(Debug)]
pub(crate) struct Proof {
    hash: ScramHash,
    name: String,
    auth_message: String,
    proof: SecretBytes,
}

/// The client's first message.
struct ClientFirst<'a> {
    authzid: Option<String>,
    /// The message without its GS2 header.
    bare: &'a str,
    name: String,
    client_nonce: &'a str,
    is_token: bool,
}

impl<'a> ClientFirst<'a> {
    fn parse(message: &'a str) -> Option<Self> {
        if message.len() > FIRST_MESSAGE_BYTES_MAX {
            return None;
        }

        let (authzid, bare) = split_gs2_header(message)?;
        let mut attributes = bare.split(',');
        let name = unescape(attributes.next()?.strip_prefix("n=")?)?;
        let is_printable = |nonce: &&str| !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let client_nonce = attributes.next()?.strip_prefix("r=").filter(is_printable)?;
        let is_token = attributes.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"));
        Some(Self { authzid, bare, name, client_nonce, is_token })
    }
}

/// The client's final message.
struct ClientFinal<'a> {
    /// The part of the message that the proof covers.
    without_proof: &'a str,
    binding: &'a str,
    nonce: &'a str,
    proof: SecretBytes,
}

impl<'a> ClientFinal<'a> {
    fn parse(message: &'a str) -> Option<Self> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        Some(Self { without_proof, binding, nonce, proof: SecretBytes::new(BASE64.decode(proof).ok()?) })
    }
}

/// Responds to the client's first message.
pub(super) fn challenge(realm: &mut Realm<'_>, hash: ScramHash, message: &str) -> Result<Step, Failure> {
    let ClientFirst { authzid, bare, name, client_nonce, is_token } =
        ClientFirst::parse(message).ok_or_else(Failure::malformed)?;
    check_identity(&name, authzid.as_deref())?;

    // The decoy is computed for known users too, so that both cases take the same time.
    let decoy = decoy(realm, hash, &name);
    let (salt, iterations) = if is_token {
        token_parameters(&name)
    } else {
        let credential = realm.credentials.scram(&name, hash).unwrap_or(&decoy);
        (credential.salt.expose(), credential.iterations)
    };

    let nonce = format!("{client_nonce}{}", printable(realm.entropy.bytes()));
    let first = format!("r={nonce},s={},i={iterations}", BASE64.encode(salt));
    let binding = BASE64.encode(&message[..message.len() - bare.len()]);
    let messages = format!("{bare},{first}");
    let challenged = Challenged { hash, name, is_token, binding, client_nonce: client_nonce.into(), nonce, messages };
    Ok(Step::Challenge(first.into_bytes(), Exchange::ScramChallenged(challenged)))
}

/// Returns a credential that resembles the real ones and matches no password.
fn decoy(realm: &Realm<'_>, hash: ScramHash, user: &str) -> ScramCredential {
    let key = realm.credentials.decoy_key().map_or(&[][..], SecretBytes::expose);
    let example = realm.credentials.scram_users().next();
    ScramCredential {
        hash,
        iterations: example.map_or(*ITERATIONS.start(), |(_, credential)| credential.iterations),
        salt: SecretBytes::new(printable(derive(key, &[&[hash as u8], user.as_bytes()]))),
        stored_key: SecretBytes::new(&[0; 64][..hash.output_len()]),
        server_key: SecretBytes::default(),
    }
}

/// Returns the salt and iteration count for a token. Its random id serves as the salt.
fn token_parameters(id: &str) -> (&[u8], u32) {
    (id.as_bytes(), *ITERATIONS.start())
}

fn valid_token<'a>(realm: &Realm<'a>, id: &str) -> Result<&'a DelegationToken, Failure> {
    let token = realm.credentials.tokens().get(id).ok_or_else(|| Failure::of_user(id, "unknown delegation token"))?;
    if token.expiry_ms > realm.wall_ms {
        Ok(token)
    } else {
        Err(Failure::of_user(id, "the delegation token has expired"))
    }
}

impl Challenged {
    /// Processes the client's final message.
    pub(super) fn handle_final(self, realm: &Realm<'_>, message: &str) -> Result<Step, Failure> {
        let Self { hash, name, is_token, binding, client_nonce, nonce, messages } = self;
        let ClientFinal { without_proof, binding: their_binding, nonce: their_nonce, proof } =
            ClientFinal::parse(message).ok_or_else(Failure::malformed)?;

        // librdkafka before 2.6.1 repeats its own nonce in front.
        if their_nonce != nonce && their_nonce.strip_prefix(&client_nonce) != Some(&nonce) {
            return Err(Failure::of_user(&name, "wrong SCRAM nonce"));
        }

        // The header can only name the user again, so clients that always send the default do no harm.
        if their_binding != binding && their_binding != DEFAULT_BINDING {
            return Err(Failure::of_user(&name, "wrong SCRAM channel binding"));
        }

        let proof = Proof { hash, name, auth_message: format!("{messages},{without_proof}"), proof };
        if is_token { proof.request_salted_token(realm) } else { proof.check_user(realm) }
    }
}

impl Proof {
    fn check_user(self, realm: &Realm<'_>) -> Result<Step, Failure> {
        let known = realm.credentials.scram(&self.name, self.hash);
        let decoy = decoy(realm, self.hash, &self.name);
        match (self.verify(known.unwrap_or(&decoy)), known) {
            (Some(last), Some(_)) => {
                Ok(Step::Success(last, Login { user: self.name, is_token: false, valid_ms: None }))
            }
            (None, Some(_)) => Err(Failure::of_user(&self.name, "wrong password")),
            (_, None) => Err(Failure::of_user(&self.name, "unknown user")),
        }
    }

    /// Token ids cannot be guessed, so unknown ones are refused without the cost of hashing.
    fn request_salted_token(self, realm: &Realm<'_>) -> Result<Step, Failure> {
        let hmac = realm.config.token_hmac(&self.name);
        let hmac = hmac.ok_or_else(|| Failure::of_user(&self.name, "delegation tokens are disabled"))?;
        valid_token(realm, &self.name)?;
        let password = BASE64.encode(hmac.expose());
        let (salt, iterations) = token_parameters(&self.name);
        let hash = self.hash;
        let password = SecretBytes::new(password);
        let salt = salt.into();
        Ok(Step::Verify(Verification::SaltPassword { hash, password, salt, iterations }, Exchange::ScramToken(self)))
    }

    pub(super) fn check_token(self, realm: &Realm<'_>, salted_password: &SecretBytes) -> Result<Step, Failure> {
        let token = valid_token(realm, &self.name)?;
        let (salt, iterations) = token_parameters(&self.name);
        let last = self.verify(&ScramCredential::new(self.hash, salted_password.expose(), salt, iterations));
        let last = last.ok_or_else(|| Failure::of_user(&self.name, "wrong delegation token HMAC"))?;
        let valid_ms = Some(token.expiry_ms.abs_diff(realm.wall_ms));
        Ok(Step::Success(last, Login { user: token.owner.clone(), is_token: true, valid_ms }))
    }

    /// Returns the server's final message if the proof is right.
    fn verify(&self, credential: &ScramCredential) -> Option<Vec<u8>> {
        let message = self.auth_message.as_bytes();
        if !credential.verify(message, self.proof.expose()) {
            return None;
        }
        Some(format!("v={}", BASE64.encode(credential.server_signature(message).expose())).into_bytes())
    }
}
