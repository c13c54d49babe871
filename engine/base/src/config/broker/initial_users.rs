//! The first SCRAM users of a cluster, in the syntax of `kafka-storage format --add-scram` (KIP-900).
//!
//! Errors never quote a value, which may be a password.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corelog_wire::sasl::scram::{ITERATIONS, ScramHash};
use corelog_wire::sasl::{Mechanism, SecretBytes};

use super::BrokerConfig;
use crate::config::key::keys;
use crate::config::{ConfigErrorKind, ConfigKey};
use crate::limits::{SCRAM_CHANGES_MAX, SCRAM_SALT_BYTES_MAX, USER_NAME_BYTES_MAX};

/// The key that `--add-scram` sets.
pub const INITIAL_USERS_KEY: &str = "corelog.sasl.initial.users";

const SYNTAX: &str = "expected entries such as SCRAM-SHA-256=[name=alice,password=secret], separated by commas";

/// The secret of a configured credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScramPassword {
    /// The password itself.
    Plain(SecretBytes),
    /// `SaltedPassword` of RFC 5802.
    Salted(SecretBytes),
}

/// One credential of a first user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCredential {
    /// The user name.
    pub user: String,
    /// The hash function of the mechanism.
    pub hash: ScramHash,
    /// The PBKDF2 iteration count.
    pub iterations: u32,
    /// The PBKDF2 salt; `None` for a random one.
    pub salt: Option<Vec<u8>>,
    /// The secret.
    pub password: ScramPassword,
}

impl InitialCredential {
    /// Returns the credentials of `corelog.sasl.initial.user`, followed by those of `corelog.sasl.initial.users`.
    #[must_use]
    pub fn all(config: &BrokerConfig) -> Vec<Self> {
        let mut credentials = Vec::new();
        if !config.sasl.initial_user.is_empty() {
            credentials.extend(ScramHash::ALL.map(|hash| Self {
                user: config.sasl.initial_user.clone(),
                hash,
                iterations: *ITERATIONS.start(),
                salt: None,
                password: ScramPassword::Plain(config.sasl.initial_password.clone()),
            }));
        }

        let list = config.values.explicit(INITIAL_USERS_KEY).unwrap_or_default();
        credentials.extend(parse(&list).expect("the value was checked when it was set"));
        credentials
    }
}

fn parse(text: &str) -> Result<Vec<InitialCredential>, ConfigErrorKind> {
    let mut credentials = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        // A value may contain brackets but no comma, so an entry ends at the comma before the next mechanism.
        let starts_entry = |comma: &usize| rest[comma + 1..].trim_start().starts_with("SCRAM-");
        let end = rest.match_indices(',').map(|(at, _)| at).find(starts_entry).unwrap_or(rest.len());
        credentials.push(parse_entry(rest[..end].trim())?);
        rest = rest.get(end + 1..).unwrap_or_default();
    }

    if credentials.len() > SCRAM_CHANGES_MAX {
        return Err(format!("must have at most {SCRAM_CHANGES_MAX} entries").into());
    }
    Ok(credentials)
}

fn parse_entry(entry: &str) -> Result<InitialCredential, ConfigErrorKind> {
    let (mechanism, list) = entry.strip_suffix(']').and_then(|entry| entry.split_once("=[")).ok_or(SYNTAX)?;
    let Some(Mechanism::Scram(hash)) = Mechanism::from_name(mechanism) else {
        return Err("the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512".into());
    };

    let mut fields = BTreeMap::new();
    for field in list.split(',') {
        let (name, value) = field.trim().split_once('=').ok_or(SYNTAX)?;
        let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        fields.insert(name, unquoted.unwrap_or(value));
    }

    let user = fields.remove("name").filter(|name| (1..=USER_NAME_BYTES_MAX).contains(&name.len()));
    let user = user.ok_or_else(|| format!("each entry needs a name of at most {USER_NAME_BYTES_MAX} bytes"))?;

    let iterations = match fields.remove("iterations").map(str::parse) {
        None => *ITERATIONS.start(),
        Some(Ok(count)) if ITERATIONS.contains(&count) => count,
        Some(_) => return Err(format!("iterations must be from {} to {}", ITERATIONS.start(), ITERATIONS.end()).into()),
    };

    let decode = |text: &str| STANDARD.decode(text).map_err(|_| "salt and saltedpassword must be in base64");
    let salt = fields.remove("salt").map(decode).transpose()?;
    if salt.as_ref().is_some_and(|salt| !(1..=SCRAM_SALT_BYTES_MAX).contains(&salt.len())) {
        return Err(format!("a salt must have from 1 to {SCRAM_SALT_BYTES_MAX} bytes").into());
    }

    let password = match (fields.remove("password"), fields.remove("saltedpassword")) {
        (Some(password), _) if !password.is_empty() => ScramPassword::Plain(SecretBytes::new(password)),
        (None, Some(salted)) if salt.is_some() => ScramPassword::Salted(SecretBytes::new(decode(salted)?)),
        _ => return Err("each entry needs a password, or a salt and a saltedpassword".into()),
    };
    if !fields.is_empty() {
        return Err("an entry may have only name, password, saltedpassword, salt and iterations".into());
    }
    Ok(InitialCredential { user: user.into(), hash, iterations, salt, password })
}

pub(super) const INITIAL_USER_KEYS: &[ConfigKey<BrokerConfig>] = keys! {
    INITIAL_USERS_KEY, Password => None,
        "SCRAM credentials that are created at startup if the cluster has none (`--add-scram`), such as \
         SCRAM-SHA-256=[name=alice,password=secret], separated by commas.",
        |_, value| parse(value.text()).map(drop)?;
};

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn entries_are_parsed() {
        let text = r#"SCRAM-SHA-256=[password=a=],name=alice], SCRAM-SHA-512=[name="b b",salt="c2FsdA==",saltedpassword=a2V5,iterations=8192]"#;
        let alice = InitialCredential {
            user: "alice".into(),
            hash: ScramHash::Sha256,
            iterations: 4096,
            salt: None,
            password: ScramPassword::Plain(SecretBytes::new("a=]")),
        };
        let other = InitialCredential {
            user: "b b".into(),
            hash: ScramHash::Sha512,
            iterations: 8192,
            salt: Some(b"salt".into()),
            password: ScramPassword::Salted(SecretBytes::new("key")),
        };
        assert_eq!(parse(text), Ok([alice, other].into()));
    }

    #[test]
    fn errors_do_not_quote_the_input() {
        for (text, expected) in [
            ("hunter2", "expected entries"),
            ("PLAIN=[name=a,password=hunter2]", "the mechanism"),
            ("SCRAM-SHA-256=[password=hunter2]", "needs a name"),
            ("SCRAM-SHA-256=[name=a,saltedpassword=hunter2]", "needs a password"),
            ("SCRAM-SHA-256=[name=a,password=a,hunter2]", "expected entries"),
            ("SCRAM-SHA-256=[name=a,password=a,hunter2=a]", "may have only"),
            ("SCRAM-SHA-256=[name=a,password=a,salt=hunter2]", "base64"),
            ("SCRAM-SHA-256=[name=a,password=hunter2,iterations=1]", "from 4096"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
