//! The first SCRAM users of a cluster.

use alloc::vec::Vec;

use crate::{CredentialRecord, MetadataImage, MetadataRecord};

/// Replaces each [`CredentialRecord::InitialUser`] among `records` by its credentials, or drops it if `image` has a user.
///
/// Applied as they are, only the first would create a user, because it makes the others be skipped.
#[must_use]
pub fn expand_initial_users(image: &MetadataImage, records: Vec<MetadataRecord>) -> Vec<MetadataRecord> {
    let has_users = image.credentials().scram_users().len() > 0;
    let mut expanded = Vec::new();
    for record in records {
        match record {
            MetadataRecord::Credential(CredentialRecord::InitialUser(..)) if has_users => {}
            MetadataRecord::Credential(CredentialRecord::InitialUser(user, credentials)) => {
                for credential in credentials {
                    expanded.push(MetadataRecord::Credential(CredentialRecord::SetScram(user.clone(), credential)));
                }
            }
            other => expanded.push(other),
        }
    }
    expanded
}
