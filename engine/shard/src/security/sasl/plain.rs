//! PLAIN (RFC 4616), for the users in the listener's JAAS configuration.

use alloc::vec::Vec;

use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::ScramHash;

use super::{Failure, Login, Realm, Step, check_identity};

/// Checks `[authzid] NUL user NUL password`.
pub(super) fn authenticate(realm: &Realm<'_>, message: &str) -> Result<Step, Failure> {
    let [authzid, user, password] = message.splitn(4, '\0').collect::<Vec<_>>()[..] else {
        return Err(Failure::malformed());
    };

    check_identity(user, Some(authzid).filter(|authzid| !authzid.is_empty()))?;
    // Digests have a fixed length, so the comparison does not reveal that of the password.
    let known = realm.listener.plain_users.get(user);
    let decoy = SecretBytes::new([0; 32]);
    let is_match = ScramHash::Sha256.digest(password.as_bytes()) == *known.unwrap_or(&decoy);
    if !is_match || known.is_none() || password.is_empty() {
        let reason = if known.is_some() { "wrong password" } else { "unknown user" };
        let message = Some("Authentication failed: Invalid username or password");
        return Err(Failure { message, ..Failure::of_user(user, reason) });
    }
    Ok(Step::Success(Vec::new(), Login { user: user.into(), is_token: false, valid_ms: None }))
}
