//! The stored ACLs, ordered so that those of one resource and principal are found without a scan.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::IpAddr;

use corelog_wire::acl::{
    AclBinding, AclFilter, AclOperation, PatternFilter, PatternType, Permission, ResourceType, WILDCARD,
};

/// Approximate memory of an ACL besides its strings.
const BINDING_BYTES: usize = 128;

/// A set of ACLs. The bindings are reference-counted, so the images of all shards use the same ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    bindings: BTreeSet<Arc<AclBinding>>,
    bytes: usize,
}

impl Acls {
    /// Returns the size that counts towards [`crate::limits::ACL_BYTES_MAX`].
    #[must_use]
    pub fn size_of(acl: &AclBinding) -> usize {
        BINDING_BYTES + acl.name.len() + acl.principal.len() + acl.host.len()
    }

    /// The total size of all ACLs.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// All ACLs, in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<AclBinding>> {
        self.bindings.iter()
    }

    /// Returns whether exactly this binding is stored.
    #[must_use]
    pub fn contains(&self, acl: &AclBinding) -> bool {
        self.bindings.contains(acl)
    }

    /// Returns a superset of the ACLs that match `filter`, in order. It is small if the filter names one pattern.
    pub fn candidates<'a>(&'a self, filter: &AclFilter<'_>) -> impl Iterator<Item = &'a Arc<AclBinding>> + use<'a> {
        let pattern = match (filter.resource_type, filter.pattern_type, filter.name) {
            (Some(resource_type), PatternFilter::Exact(pattern_type), Some(name)) => {
                Some(lower_bound(resource_type, pattern_type, name))
            }
            _ => None,
        };
        let range = match &pattern {
            Some(first) => self.bindings.range::<AclBinding, _>(first..),
            None => self.bindings.range::<AclBinding, _>(..),
        };
        range.take_while(move |acl| pattern.as_ref().is_none_or(|pattern| pattern.has_same_pattern(acl)))
    }

    /// Visits the ACLs that apply to a resource and name one of `principals`. Returns whether any ACL, for any
    /// principal, applies to the resource.
    pub fn visit(
        &self,
        resource_type: ResourceType,
        name: &str,
        principals: &[&str],
        mut visit: impl FnMut(&AclBinding),
    ) -> bool {
        let literals = [name, WILDCARD].into_iter().map(|name| (PatternType::Literal, name));
        let prefixes = self.prefixes(resource_type, name).into_iter().map(|name| (PatternType::Prefixed, name));

        let mut has_acls = false;
        for (pattern_type, name) in literals.chain(prefixes) {
            let mut first = lower_bound(resource_type, pattern_type, name);
            if !self.bindings.range::<AclBinding, _>(&first..).next().is_some_and(|acl| acl.has_same_pattern(&first)) {
                continue;
            }
            has_acls = true;

            for principal in principals {
                first.principal.replace_range(.., principal);
                for acl in self.bindings.range::<AclBinding, _>(&first..) {
                    if acl.principal != *principal || !acl.has_same_pattern(&first) {
                        break;
                    }
                    visit(acl);
                }
            }
        }
        has_acls
    }

    /// Returns the names of the prefixed patterns that apply to `name`, longest first.
    fn prefixes<'n>(&self, resource_type: ResourceType, name: &'n str) -> Vec<&'n str> {
        let mut rest = name;
        let mut found = Vec::new();
        let mut end = lower_bound(resource_type, PatternType::Prefixed, "");
        while !rest.is_empty() {
            // The last pattern that sorts no later than `rest` is its prefix, or bounds the length of any prefix.
            end.name.replace_range(.., rest);
            end.name.push('\0');
            let last = self.bindings.range::<AclBinding, _>(..&end).next_back();
            let is_prefixed =
                |acl: &&Arc<AclBinding>| (acl.resource_type, acl.pattern_type) == (resource_type, end.pattern_type);
            let Some(last) = last.filter(is_prefixed) else { break };

            let mut common = last.name.bytes().zip(rest.bytes()).take_while(|(a, b)| a == b).count();
            if common == last.name.len() {
                found.push(&rest[..common]);
                common = common.saturating_sub(1);
            }
            rest = &rest[..rest.floor_char_boundary(common)];
        }
        found
    }

    /// Adds or removes an ACL. Returns whether it was present before.
    pub(crate) fn set(&mut self, acl: &Arc<AclBinding>, is_present: bool) -> bool {
        let was_present =
            if is_present { !self.bindings.insert(Arc::clone(acl)) } else { self.bindings.remove(&**acl) };
        if is_present {
            self.bytes += Self::size_of(acl);
        }
        if was_present {
            self.bytes -= Self::size_of(acl);
        }
        was_present
    }
}

/// Returns a binding that sorts before all others of its pattern.
fn lower_bound(resource_type: ResourceType, pattern_type: PatternType, name: &str) -> AclBinding {
    AclBinding {
        resource_type,
        pattern_type,
        name: name.into(),
        principal: String::new(),
        host: String::new(),
        operation: AclOperation::All,
        permission: Permission::Deny,
    }
}

/// An IPv4 or IPv6 address range in CIDR notation, as the host of an ACL (KIP-1276).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cidr {
    address: IpAddr,
    prefix_bits: u32,
}

impl Cidr {
    /// Parses `ADDRESS/BITS`. As in Kafka, an IPv4-mapped IPv6 range is invalid.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/')?;
        let address: IpAddr = address.parse().ok()?;
        let prefix_bits: u32 = bits.parse().ok()?;

        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        if prefix_bits > bits_max || address != address.to_canonical() {
            return None;
        }
        Some(Self { address, prefix_bits })
    }

    /// Returns whether the range contains `address`. Addresses of the other family are outside it.
    #[must_use]
    pub fn contains(self, address: IpAddr) -> bool {
        let equal_bits = match (self.address, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
        };
        equal_bits >= self.prefix_bits
    }
}
