//! CreateAcls and DeleteAcls validation (KIP-140).
//!
//! Entries succeed or fail independently. A change that exceeds one log entry is applied in several. Its records are
//! ordered so that no state in between allows more, by a missing denial, than both the old and the new one.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::acl::{AclBinding, AclFilter, CLUSTER_NAME, Permission, ResourceType};
use corelog_wire::error_code::ErrorCode;

use super::Rejection;
use crate::limits::{ACL_BYTES_MAX, ACLS_SCANNED_PER_REQUEST_MAX, STRING_BYTES_MAX};
use crate::{Acls, Cidr, MetadataRecord};

/// The result of a CreateAcls or DeleteAcls request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlteredAcls {
    /// For each entry of the request, in order: the ACLs that it creates or deletes, or the error.
    pub results: Vec<Result<Vec<Arc<AclBinding>>, Rejection>>,
    /// The records to propose, in order.
    pub records: Vec<MetadataRecord>,
}

/// Validates new ACLs; `None` stands for an entry with an invalid code. An ACL that exists is not an error.
pub fn create_acls(acls: &Acls, creations: impl Iterator<Item = Option<AclBinding>>) -> AlteredAcls {
    let mut new = BTreeSet::new();
    let mut bytes = acls.bytes();
    let create = |acl: Option<AclBinding>| {
        let acl = Arc::new(acl.ok_or_else(invalid_code)?);
        check(&acl)?;
        if acls.contains(&acl) {
            return Ok(Vec::new());
        }
        if !new.contains(&acl) {
            if bytes + Acls::size_of(&acl) > ACL_BYTES_MAX {
                let message = format!("limit of {} MiB of ACLs reached", ACL_BYTES_MAX >> 20);
                return Err(Rejection::new(ErrorCode::POLICY_VIOLATION, message));
            }
            bytes += Acls::size_of(&acl);
            new.insert(Arc::clone(&acl));
        }
        Ok([acl].into())
    };

    let results = creations.map(create).collect();
    AlteredAcls { results, records: records(new, Permission::Deny, MetadataRecord::Acl) }
}

/// Finds the ACLs to delete; `None` stands for a filter with an invalid code. Overlapping filters each report an ACL.
pub fn delete_acls<'a>(acls: &Acls, filters: impl Iterator<Item = Option<AclFilter<'a>>>) -> AlteredAcls {
    let mut removed = BTreeSet::new();
    let mut scanned = 0;
    let mut bytes = 0;
    let delete = |filter: Option<AclFilter<'a>>| {
        let filter = filter.ok_or_else(invalid_code)?;
        let mut matching = Vec::new();
        for acl in acls.candidates(&filter) {
            scanned += 1;
            if filter.matches(acl) {
                bytes += Acls::size_of(acl);
                matching.push(Arc::clone(acl));
            }
            if scanned > ACLS_SCANNED_PER_REQUEST_MAX || bytes > 2 * ACL_BYTES_MAX {
                return Err(invalid("The request has too many broad filters; send this one in another request"));
            }
        }
        removed.extend(matching.iter().cloned());
        Ok(matching)
    };

    let results = filters.map(delete).collect();
    AlteredAcls { results, records: records(removed, Permission::Allow, MetadataRecord::RemoveAcl) }
}

/// Returns a record for each ACL, starting with those that have the permission `first`.
fn records(
    acls: BTreeSet<Arc<AclBinding>>,
    first: Permission,
    record: fn(Arc<AclBinding>) -> MetadataRecord,
) -> Vec<MetadataRecord> {
    let (early, late): (Vec<_>, Vec<_>) = acls.into_iter().partition(|acl| acl.permission == first);
    early.into_iter().chain(late).map(record).collect()
}

fn check(acl: &AclBinding) -> Result<(), Rejection> {
    let AclBinding { name, principal, host, .. } = acl;
    let message = if [name, principal, host].iter().any(|text| text.len() > STRING_BYTES_MAX) {
        format!("The resource name, principal and host may each have at most {STRING_BYTES_MAX} bytes")
    } else if acl.resource_type == ResourceType::Cluster && name != CLUSTER_NAME {
        format!("The only valid name for the CLUSTER resource is {CLUSTER_NAME}")
    } else if name.is_empty() {
        "Invalid empty resource name".into()
    } else if !principal.contains(':') {
        format!("Could not parse principal `{principal:.256}`: expected TYPE:NAME, such as User:alice")
    } else if host.is_empty() {
        "Host pattern cannot be empty".into()
    } else if host.contains('/') && Cidr::parse(host).is_none() {
        format!("Invalid CIDR notation '{host:.256}'")
    } else {
        return Ok(());
    };
    Err(invalid(&message))
}

/// The error for an ACL or filter with a code that is unknown or not valid in its place.
#[must_use]
pub fn invalid_code() -> Rejection {
    invalid("Invalid resourceType, patternType, operation or permissionType")
}

fn invalid(message: &str) -> Rejection {
    Rejection::new(ErrorCode::INVALID_REQUEST, message)
}
