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

/// The client's final message.
#[derive(Debug)]
pub(crate) struct Proof {
    hash: ScramHash,
    name: String,
    auth_message: String,
    proof: SecretBytes,
}

/// Responds to the client's first message.
pub(super) fn challenge(realm: &mut Realm<'_>, hash: ScramHash, message: &str) -> Result<Step, Failure> {
    let parse = || {
        let (authzid, bare) = split_gs2_header(message).filter(|_| message.len() <= FIRST_MESSAGE_BYTES_MAX)?;
        let mut attributes = bare.split(',');
        let name = unescape(attributes.next()?.strip_prefix("n=")?)?;
        let is_printable = |nonce: &&str| !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let client_nonce = attributes.next()?.strip_prefix("r=").filter(is_printable)?;
        let is_token = attributes.any(|extension| extension.eq_ignore_ascii_case("tokenauth=true"));
        Some((authzid, bare, name, client_nonce, is_token))
    };
    let (authzid, bare, name, client_nonce, is_token) = parse().ok_or_else(Failure::malformed)?;
    check_identity(&name, authzid.as_deref())?;
    let decoy = decoy(realm, hash, &name);
    let (salt, iterations) = match is_token {
        true => token_parameters(&name),
        false => {
            let credential = realm.credentials.scram(&name, hash).unwrap_or(&decoy);
            (credential.salt.expose(), credential.iterations)
        }
    };
    let nonce = format!("{client_nonce}{}", printable(realm.entropy.bytes()));
    let first = format!("r={nonce},s={},i={iterations}", BASE64.encode(salt));
    let (binding, messages) = (BASE64.encode(&message[..message.len() - bare.len()]), format!("{bare},{first}"));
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
    match token.expiry_ms > realm.wall_ms {
        true => Ok(token),
        false => Err(Failure::of_user(id, "the delegation token has expired")),
    }
}

impl Challenged {
    /// Processes the client's final message.
    pub(super) fn handle_final(self, realm: &Realm<'_>, message: &str) -> Result<Step, Failure> {
        let Self { hash, name, is_token, binding, client_nonce, nonce, messages } = self;
        let parse = || {
            let (without_proof, proof) = message.rsplit_once(",p=")?;
            let mut attributes = without_proof.split(',');
            let echoed = (attributes.next()?.strip_prefix("c=")?, attributes.next()?.strip_prefix("r=")?);
            Some((without_proof, echoed, SecretBytes::new(BASE64.decode(proof).ok()?)))
        };
        let (without_proof, (their_binding, their_nonce), proof) = parse().ok_or_else(Failure::malformed)?;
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
        let (known, decoy) = (realm.credentials.scram(&self.name, self.hash), decoy(realm, self.hash, &self.name));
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
        let (password, (salt, iterations)) = (BASE64.encode(hmac.expose()), token_parameters(&self.name));
        let (hash, password, salt) = (self.hash, SecretBytes::new(password), salt.into());
        Ok(Step::Verify(Verification::SaltPassword { hash, password, salt, iterations }, Exchange::ScramToken(self)))
    }

    pub(super) fn check_token(self, realm: &Realm<'_>, salted_password: &SecretBytes) -> Result<Step, Failure> {
        let (token, (salt, iterations)) = (valid_token(realm, &self.name)?, token_parameters(&self.name));
        let last = self.verify(&ScramCredential::new(self.hash, salted_password.expose(), salt, iterations));
        let last = last.ok_or_else(|| Failure::of_user(&self.name, "wrong delegation token HMAC"))?;
        let valid_ms = Some(token.expiry_ms.abs_diff(realm.wall_ms));
        Ok(Step::Success(last, Login { user: token.owner.clone(), is_token: true, valid_ms }))
    }

    /// Returns the server's final message if the proof is right.
    fn verify(&self, credential: &ScramCredential) -> Option<Vec<u8>> {
        let message = self.auth_message.as_bytes();
        let last = || format!("v={}", BASE64.encode(credential.server_signature(message).expose())).into_bytes();
        credential.verify(message, self.proof.expose()).then(last)
    }
}
