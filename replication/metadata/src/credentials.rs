//! SCRAM credentials (KIP-554) and delegation tokens (KIP-48).
//!
//! The metadata holds no secret that suffices to log in: SCRAM keys only verify passwords, and a token's HMAC is
//! derived from its id and the brokers' `delegation.token.secret.key`.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::{ScramCredential, ScramHash};

use crate::codec::encoded;

encoded! {
    /// A delegation token. Its principals are users, given by name. Times are Unix times in milliseconds.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct DelegationToken {
        /// The random id.
        pub id: String,
        /// The user as whom the token logs in.
        pub owner: String,
        /// The user who created it.
        pub requester: String,
        /// The further users who may renew and expire it.
        pub renewers: Vec<String>,
        /// The time of creation.
        pub issued_ms: i64,
        /// The time from which it is invalid.
        pub expiry_ms: i64,
        /// The upper bound of `expiry_ms`.
        pub max_ms: i64,
    }
}

impl DelegationToken {
    /// Whether `user` is the owner, the requester or a renewer.
    #[must_use]
    pub fn is_managed_by(&self, user: &str) -> bool {
        [&self.owner, &self.requester].into_iter().chain(&self.renewers).any(|name| name == user)
    }
}

encoded! {
    /// A change of the [`Credentials`]. None can fail.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum CredentialRecord: u8, else InvalidFlag {
        /// Creates or replaces a user's credential for one mechanism.
        SetScram(user: String, credential: ScramCredential) = 1,
        /// Deletes a user's credential for one mechanism, if it exists.
        RemoveScram(user: String, hash: ScramHash) = 2,
        /// Creates a user's credentials. Skipped if any user has one.
        InitialUser(user: String, credentials: Vec<ScramCredential>) = 3,
        /// Sets [`Credentials::decoy_key`]. Skipped if it is set.
        DecoyKey(key: SecretBytes) = 4,
        /// Creates a token.
        CreateToken(token: DelegationToken) = 5,
        /// Sets the expiry of the token with this id. Skipped if it does not exist.
        SetTokenExpiry(id: String, expiry_ms: i64) = 6,
        /// Deletes the token with this id, if it exists.
        RemoveToken(id: String) = 7,
    }
}

/// The credentials in a metadata image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    scram: BTreeMap<(String, ScramHash), ScramCredential>,
    tokens: BTreeMap<String, DelegationToken>,
    decoy_key: Option<SecretBytes>,
}

impl Credentials {
    /// Returns a user's credential for one mechanism.
    #[must_use]
    pub fn scram(&self, user: &str, hash: ScramHash) -> Option<&ScramCredential> {
        self.scram.get(&(user.into(), hash))
    }

    /// Iterates over all SCRAM credentials, ordered by user.
    pub fn scram_users(&self) -> impl ExactSizeIterator<Item = (&str, &ScramCredential)> {
        self.scram.iter().map(|((user, _), credential)| (user.as_str(), credential))
    }

    /// Returns the tokens by id, including expired ones.
    #[must_use]
    pub fn tokens(&self) -> &BTreeMap<String, DelegationToken> {
        &self.tokens
    }

    /// Returns the random key from which salts for unknown users are derived. Like real salts, they are then the same on
    /// every broker and after a restart. It is set together with the first credential.
    #[must_use]
    pub fn decoy_key(&self) -> Option<&SecretBytes> {
        self.decoy_key.as_ref()
    }

    /// Adds a credential to this copy, unless the user has one for the mechanism.
    pub fn add_scram_if_absent(&mut self, user: &str, credential: &ScramCredential) {
        self.scram.entry((user.into(), credential.hash)).or_insert_with(|| credential.clone());
    }

    /// Returns records that rebuild this state.
    pub(crate) fn records(&self) -> impl Iterator<Item = CredentialRecord> {
        let scram = self.scram_users().map(|(user, it)| CredentialRecord::SetScram(user.into(), it.clone()));
        let tokens = self.tokens.values().cloned().map(CredentialRecord::CreateToken);
        self.decoy_key.clone().map(CredentialRecord::DecoyKey).into_iter().chain(scram).chain(tokens)
    }

    pub(crate) fn apply(&mut self, record: &CredentialRecord, undo: &mut CredentialsUndo) {
        match record {
            CredentialRecord::SetScram(user, new) => self.set_scram(user, new.hash, Some(new), undo),
            CredentialRecord::RemoveScram(user, hash) => self.set_scram(user, *hash, None, undo),
            CredentialRecord::InitialUser(user, credentials) if self.scram.is_empty() => {
                for new in credentials {
                    self.set_scram(user, new.hash, Some(new), undo);
                }
            }
            CredentialRecord::InitialUser(..) => {}
            CredentialRecord::DecoyKey(key) => {
                undo.has_set_decoy_key |= self.decoy_key.is_none();
                self.decoy_key.get_or_insert_with(|| key.clone());
            }
            CredentialRecord::CreateToken(token) => self.set_token(&token.id, Some(token.clone()), undo),
            CredentialRecord::SetTokenExpiry(id, expiry_ms) => {
                let changed = self.tokens.get(id).map(|old| DelegationToken { expiry_ms: *expiry_ms, ..old.clone() });
                self.set_token(id, changed, undo);
            }
            CredentialRecord::RemoveToken(id) => self.set_token(id, None, undo),
        }
    }

    pub(crate) fn roll_back(&mut self, undo: CredentialsUndo) {
        for (key, old) in undo.scram {
            replace(&mut self.scram, key, old);
        }
        for (id, old) in undo.tokens {
            replace(&mut self.tokens, id, old);
        }
        if undo.has_set_decoy_key {
            self.decoy_key = None;
        }
    }

    fn set_scram(&mut self, user: &str, hash: ScramHash, new: Option<&ScramCredential>, undo: &mut CredentialsUndo) {
        let key = (String::from(user), hash);
        undo.scram.entry(key.clone()).or_insert(replace(&mut self.scram, key, new.cloned()));
    }

    fn set_token(&mut self, id: &str, new: Option<DelegationToken>, undo: &mut CredentialsUndo) {
        undo.tokens.entry(id.into()).or_insert(replace(&mut self.tokens, id.into(), new));
    }
}

/// The values that the records of one entry have replaced.
#[derive(Default)]
pub(crate) struct CredentialsUndo {
    scram: BTreeMap<(String, ScramHash), Option<ScramCredential>>,
    tokens: BTreeMap<String, Option<DelegationToken>>,
    has_set_decoy_key: bool,
}

fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

#[cfg(test)]
mod tests {
    use alloc::{format, vec};

    use super::CredentialRecord::*;
    use super::*;
    use crate::ids::TopicId;
    use crate::{MetadataImage, MetadataRecord, encoding, snapshot};

    fn credential(password: &str) -> ScramCredential {
        ScramCredential::new(ScramHash::Sha512, password.as_bytes(), b"salt", 4096)
    }

    fn token(id: &str) -> DelegationToken {
        let owner = "a".into();
        let requester = "b".into();
        let renewers = vec!["c".into()];
        DelegationToken { id: id.into(), owner, requester, renewers, issued_ms: 1, expiry_ms: 2, max_ms: 3 }
    }

    #[test]
    fn records_apply_atomically_and_survive_encoding_and_snapshots() {
        let mut image = MetadataImage::default();
        for record in [
            DecoyKey(SecretBytes::new("first")),
            DecoyKey(SecretBytes::new("second")),
            InitialUser("admin".into(), vec![credential("1")]),
            InitialUser("late".into(), vec![credential("2")]),
            SetScram("admin".into(), credential("3")),
            SetScram("gone".into(), credential("4")),
            RemoveScram("gone".into(), ScramHash::Sha512),
            CreateToken(token("kept")),
            CreateToken(token("gone")),
            RemoveToken("gone".into()),
            SetTokenExpiry("gone".into(), 3),
            SetTokenExpiry("kept".into(), 3),
        ] {
            let before = image.credentials().clone();
            let records = [MetadataRecord::Credential(record)];
            assert_eq!(encoding::decode(&encoding::encode(&records).unwrap()).unwrap(), records);
            let invalid = [records[0].clone(), MetadataRecord::RemoveTopic { topic_id: TopicId([1; 16]) }];
            image.apply(image.offset().next(), 1, &invalid).unwrap_err();
            assert_eq!(*image.credentials(), before);
            image.apply(image.offset().next(), 1, &records).unwrap();
            assert_eq!(snapshot::from_bytes(&snapshot::to_bytes(&image)).unwrap(), image);
        }
        let expected = [
            DecoyKey(SecretBytes::new("first")),
            SetScram("admin".into(), credential("3")),
            CreateToken(DelegationToken { expiry_ms: 3, ..token("kept") }),
        ];
        assert_eq!(image.credentials().records().collect::<Vec<_>>(), expected);
        assert!(format!("{image:?}").contains("stored_key: [hidden], server_key: [hidden]"));
    }
}
