//! The key derivation and proofs of SCRAM (RFC 5802, section 3). As in Kafka, SASLprep is not applied.

use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use core::ops::RangeInclusive;

use ring::{digest, hmac, pbkdf2};

use super::SecretBytes;

/// The PBKDF2 iteration counts that Kafka accepts.
pub const ITERATIONS: RangeInclusive<u32> = 4096..=16384;

/// The hash function of a SCRAM mechanism. The discriminants are those of the credential APIs (KIP-554).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScramHash {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramHash {
    /// Both functions.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// Looks up a mechanism code of the credential APIs.
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|hash| *hash as i8 == code)
    }

    /// Returns the length of digests, keys and proofs in bytes.
    pub fn output_len(self) -> usize {
        self.algorithm().digest_algorithm().output_len()
    }

    /// Computes `SaltedPassword`. This takes milliseconds. An iteration count of 0 counts as 1.
    pub fn salt_password(self, password: &[u8], salt: &[u8], iterations: u32) -> SecretBytes {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = alloc::vec![0; self.output_len()];
        pbkdf2::derive(algorithm, NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN), salt, password, &mut salted);
        SecretBytes(salted)
    }

    /// Computes the HMAC of `message`.
    pub fn hmac(self, key: &[u8], message: &[u8]) -> SecretBytes {
        SecretBytes::new(hmac::sign(&hmac::Key::new(self.algorithm(), key), message))
    }

    /// Computes the digest of `message`.
    pub fn digest(self, message: &[u8]) -> SecretBytes {
        SecretBytes::new(digest::digest(self.algorithm().digest_algorithm(), message))
    }

    /// Computes `ClientProof` for the `AuthMessage` of an exchange.
    pub fn client_proof(self, salted_password: &[u8], auth_message: &[u8]) -> Vec<u8> {
        let client_key = self.client_key(salted_password);
        let signature = self.hmac(self.digest(client_key.expose()).expose(), auth_message);
        xor(client_key.expose(), signature.expose())
    }

    fn client_key(self, salted_password: &[u8]) -> SecretBytes {
        self.hmac(salted_password, b"Client Key")
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

/// The data with which a server verifies a password. It does not suffice to log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScramCredential {
    /// The hash function.
    pub hash: ScramHash,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The PBKDF2 salt.
    pub salt: SecretBytes,
    /// `StoredKey`.
    pub stored_key: SecretBytes,
    /// `ServerKey`.
    pub server_key: SecretBytes,
}

impl ScramCredential {
    /// Derives the keys from the result of [`ScramHash::salt_password`].
    pub fn new(hash: ScramHash, salted_password: &[u8], salt: &[u8], iterations: u32) -> Self {
        Self {
            hash,
            iterations,
            salt: SecretBytes::new(salt),
            stored_key: hash.digest(hash.client_key(salted_password).expose()),
            server_key: hash.hmac(salted_password, b"Server Key"),
        }
    }

    /// Checks a `ClientProof` in constant time.
    pub fn verify(&self, auth_message: &[u8], proof: &[u8]) -> bool {
        let signature = self.hash.hmac(self.stored_key.expose(), auth_message);
        proof.len() == self.hash.output_len() && self.hash.digest(&xor(proof, signature.expose())) == self.stored_key
    }

    /// Computes `ServerSignature`.
    pub fn server_signature(&self, auth_message: &[u8]) -> SecretBytes {
        self.hash.hmac(self.server_key.expose(), auth_message)
    }
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

/// Formats 130 bits of `random` in base 36, for a nonce or a salt.
///
/// The salts of Kafka's tools have this form, so a salt does not reveal which program made it.
pub fn printable(random: [u8; 32]) -> String {
    let mut number = random[..17].to_vec();
    number[0] &= 0b11;
    let mut digits = Vec::new();
    while digits.is_empty() || number.iter().any(|byte| *byte != 0) {
        let mut remainder = 0;
        for byte in &mut number {
            let value = remainder << 8 | u32::from(*byte);
            *byte = (value / 36) as u8;
            remainder = value % 36;
        }
        digits.extend(char::from_digit(remainder, 36));
    }
    digits.into_iter().rev().collect()
}

/// Escapes a user name as a `saslname`.
pub fn escape(name: &str) -> String {
    name.replace('=', "=3D").replace(',', "=2C")
}

/// Reverses [`escape`]. Returns `None` for an empty name or an invalid escape sequence.
pub fn unescape(text: &str) -> Option<String> {
    let name = text.replace("=2C", ",").replace("=3D", "=");
    (!name.is_empty() && escape(&name) == text).then_some(name)
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn matches_the_example_of_rfc_7677() {
        let hash = ScramHash::Sha256;
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let message = alloc::format!(
            "n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}"
        );
        let message = message.as_bytes();
        let salted = hash.salt_password(b"pencil", &salt, 4096);
        let proof = hash.client_proof(salted.expose(), message);
        assert_eq!(STANDARD.encode(&proof), "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let credential = ScramCredential::new(hash, salted.expose(), &salt, 4096);
        let signature = STANDARD.encode(credential.server_signature(message).expose());
        assert_eq!(signature, "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        assert!(credential.verify(message, &proof));
        assert!(!credential.verify(b"other", &proof) && !credential.verify(message, &[&proof[..], &[0]].concat()));
    }

    #[test]
    fn names_have_one_escaped_form() {
        for name in ["a", "a,b=c", "=2C", "=3D2C"] {
            assert_eq!(unescape(&escape(name)).as_deref(), Some(name));
        }
        for text in ["", "a=", "a=2c", "a,b"] {
            assert_eq!(unescape(text), None, "{text}");
        }
    }

    #[test]
    fn printable_is_base_36() {
        let mut random = [0; 32];
        assert_eq!(printable(random), "0");
        random[15] = 1;
        random[16] = 3;
        assert_eq!(printable(random), "77");
        assert_eq!(printable([0xff; 32]).len(), 26);
    }
}
