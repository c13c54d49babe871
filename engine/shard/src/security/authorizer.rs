//! The ACL authorizer, with the rules of Kafka's `StandardAuthorizer` (KIP-801).
//!
//! Invariants:
//! - A super user may do everything. Otherwise a matching denial overrides every permission.
//! - A cached decision never outlives the ACLs it was derived from: [`Authorizer::invalidate`] follows each change.
//! - The cache is bounded. Colliding keys cost a lookup in the ACLs, never a scan.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::fmt;
use core::net::IpAddr;

use corelog_base::config::AuthorizerConfig;
use corelog_base::types::{Principal, Session};
use corelog_coordinator::context::TopicAuthorizer;
use corelog_metadata::limits::TOPIC_NAME_BYTES_MAX;
use corelog_metadata::{Acls, Cidr};
use corelog_wire::acl::{AclBinding, AclOperation, CLUSTER_NAME, PatternType, Permission, ResourceType, WILDCARD};
use corelog_wire::error_code::ErrorCode;

const WILDCARD_PRINCIPAL: &str = "User:*";
/// The cache has `1 << CACHE_SET_BITS` sets of [`CACHE_WAYS`] decisions.
const CACHE_SET_BITS: u32 = 11;
const CACHE_WAYS: usize = 4;

/// The object of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
    /// By token id.
    DelegationToken(&'a str),
    /// By principal, such as `User:alice`.
    User(&'a str),
}

impl<'a> Resource<'a> {
    #[inline]
    pub(crate) fn parts(self) -> (ResourceType, &'a str) {
        match self {
            Self::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
            Self::Topic(name) => (ResourceType::Topic, name),
            Self::Group(name) => (ResourceType::Group, name),
            Self::TransactionalId(name) => (ResourceType::TransactionalId, name),
            Self::DelegationToken(name) => (ResourceType::DelegationToken, name),
            Self::User(name) => (ResourceType::User, name),
        }
    }

    /// Returns the error code of a denied operation.
    pub(crate) fn error(self) -> ErrorCode {
        match self {
            Self::Cluster => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Self::Topic(_) => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            Self::Group(_) => ErrorCode::GROUP_AUTHORIZATION_FAILED,
            Self::TransactionalId(_) => ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            Self::DelegationToken(_) | Self::User(_) => ErrorCode::DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        }
    }
}

/// A set of operations, with one bit per operation code as in responses (KIP-430).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Operations(u16);

impl Operations {
    pub(crate) const ALL: Self = Self(u16::MAX);

    fn of(operations: &[AclOperation]) -> Self {
        Self(operations.iter().fold(0, |bits, operation| bits | 1 << operation.code()))
    }

    /// Returns the operations that an ACL decides. Only a permission implies other operations.
    fn of_acl(acl: &AclBinding) -> Self {
        use AclOperation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
        match (acl.permission, acl.operation) {
            (_, All) => Self::ALL,
            (Permission::Allow, operation @ (Read | Write | Delete | Alter)) => Self::of(&[operation, Describe]),
            (Permission::Allow, AlterConfigs) => Self::of(&[AlterConfigs, DescribeConfigs]),
            (_, operation) => Self::of(&[operation]),
        }
    }

    #[inline]
    pub(crate) fn contains(self, operation: AclOperation) -> bool {
        self.0 & 1 << operation.code() != 0
    }

    /// Returns the value of an authorized operations field.
    pub(crate) fn bit_field(self, resource_type: ResourceType) -> i32 {
        i32::from(self.0 & Self::of(resource_type.operations()).0)
    }
}

/// Formats a client address as Kafka does before comparing it with the host of an ACL: IPv6 is not abbreviated.
pub(crate) struct Host(pub(crate) IpAddr);

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.to_canonical() {
            IpAddr::V4(address) => address.fmt(f),
            IpAddr::V6(address) => f.write_str(&address.segments().map(|segment| format!("{segment:x}")).join(":")),
        }
    }
}

/// A client, in the terms of ACLs.
struct Subject {
    principal: String,
    address: IpAddr,
    host: String,
    is_proxied: bool,
}

impl Subject {
    fn of(session: &Session) -> Self {
        let address = session.address.ip().to_canonical();
        Self {
            principal: session.principal.to_string(),
            address,
            host: Host(address).to_string(),
            is_proxied: session.is_proxied,
        }
    }

    fn matches_host(&self, acl: &AclBinding) -> bool {
        // The user may be at any address, so every denial applies, and no permission that is limited to a host.
        if self.is_proxied {
            return acl.host == WILDCARD || acl.permission == Permission::Deny;
        }
        acl.host == WILDCARD
            || acl.host == self.host
            || Cidr::parse(&acl.host).is_some_and(|range| range.contains(self.address))
    }
}

/// A cached decision.
#[derive(Debug)]
struct Decision {
    hash: u64,
    principal: Principal,
    address: IpAddr,
    is_proxied: bool,
    /// `None` for [`Authorizer::may_write_any_topic`].
    resource_type: Option<ResourceType>,
    name: String,
    allowed: Operations,
}

/// The authorizer of one shard.
#[derive(Debug)]
pub(crate) struct Authorizer {
    config: AuthorizerConfig,
    /// Set-associative, newest first within a set.
    cache: RefCell<Vec<Vec<Decision>>>,
    version: u64,
}

impl TopicAuthorizer for Authorizer {
    fn version(&self) -> u64 {
        self.version
    }

    fn may_describe(&self, acls: &Acls, session: &Session, topic: &str) -> bool {
        self.allowed(acls, session, Resource::Topic(topic)).contains(AclOperation::Describe)
    }
}

impl Authorizer {
    /// Returns `None` if no authorizer is configured.
    pub(crate) fn new(config: &AuthorizerConfig) -> Option<Self> {
        if !config.is_enabled {
            return None;
        }
        let sets = (0..1 << CACHE_SET_BITS).map(|_| Vec::new()).collect();
        Some(Self { config: config.clone(), cache: RefCell::new(sets), version: 0 })
    }

    /// Forgets all decisions. Call this whenever the ACLs have changed.
    pub(crate) fn invalidate(&mut self) {
        for set in self.cache.get_mut() {
            set.clear();
        }
        self.version += 1;
    }

    /// Returns a number that changes with the ACLs.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Returns the operations that a client may perform on a resource.
    pub(crate) fn allowed(&self, acls: &Acls, session: &Session, resource: Resource<'_>) -> Operations {
        let (resource_type, name) = resource.parts();
        self.cached(session, Some(resource_type), name, || self.decide(acls, &Subject::of(session), resource))
    }

    pub(crate) fn is_super_user(&self, principal: &Principal) -> bool {
        self.config.super_users.contains(&principal.to_string())
    }

    /// Whether a client may write to at least one topic, existing or not (KIP-679).
    pub(crate) fn may_write_any_topic(&self, acls: &Acls, session: &Session) -> bool {
        let decide = || Operations(if self.decide_any_topic(acls, &Subject::of(session)) { u16::MAX } else { 0 });
        self.cached(session, None, "", decide) == Operations::ALL
    }

    /// Returns the cached decision, or else calls `decide` and caches its result.
    #[inline]
    fn cached(
        &self,
        session: &Session,
        resource_type: Option<ResourceType>,
        name: &str,
        decide: impl FnOnce() -> Operations,
    ) -> Operations {
        let hash = key_hash(session, name);
        let address = session.address.ip();
        let is_proxied = session.is_proxied;
        let set = &mut self.cache.borrow_mut()[(hash >> (u64::BITS - CACHE_SET_BITS)) as usize];
        let is_same = |it: &&Decision| {
            (it.hash, it.resource_type, it.address, it.is_proxied) == (hash, resource_type, address, is_proxied)
                && it.name == name
                && it.principal == session.principal
        };
        if let Some(decision) = set.iter().find(is_same) {
            return decision.allowed;
        }

        let allowed = decide();
        // Clients choose the names, so long ones are not cached.
        if name.len() <= TOPIC_NAME_BYTES_MAX {
            let principal = session.principal.clone();
            set.truncate(CACHE_WAYS - 1);
            set.insert(0, Decision { hash, principal, address, is_proxied, resource_type, name: name.into(), allowed });
        }
        allowed
    }

    /// Evaluates the ACLs that match the resource and the subject.
    #[cold]
    fn decide(&self, acls: &Acls, subject: &Subject, resource: Resource<'_>) -> Operations {
        if self.config.super_users.contains(&subject.principal) {
            return Operations::ALL;
        }

        let (resource_type, name) = resource.parts();
        let mut allowed = 0;
        let mut denied = 0;
        let has_acls = acls.visit(resource_type, name, &[&subject.principal, WILDCARD_PRINCIPAL], |acl| {
            if !subject.matches_host(acl) {
                return;
            }
            let Operations(operations) = Operations::of_acl(acl);
            if acl.permission == Permission::Allow {
                allowed |= operations;
            } else {
                denied |= operations;
            }
        });

        if !has_acls && self.config.allows_without_acl { Operations::ALL } else { Operations(allowed & !denied) }
    }

    /// Whether some permission to write topics is not overridden by a denial.
    #[cold]
    fn decide_any_topic(&self, acls: &Acls, subject: &Subject) -> bool {
        // Kafka probes this name to detect super users and `allow.everyone.if.no.acl.found`.
        if self.decide(acls, subject, Resource::Topic("hardcode")).contains(AclOperation::Write) {
            return true;
        }

        let relevant = acls.iter().filter(|acl| {
            acl.resource_type == ResourceType::Topic
                && Operations::of_acl(acl).contains(AclOperation::Write)
                && (acl.principal == subject.principal || acl.principal == WILDCARD_PRINCIPAL)
                && subject.matches_host(acl)
        });
        let (allowed, denied): (Vec<_>, Vec<_>) = relevant.partition(|acl| acl.permission == Permission::Allow);
        let denied: BTreeSet<_> = denied.iter().map(|acl| (acl.pattern_type, acl.name.as_str())).collect();
        let is_overridden = |acl: &AclBinding| {
            let mut prefixes = (1..=acl.name.len()).filter_map(|len| acl.name.get(..len));
            (acl.pattern_type, acl.name.as_str()) != (PatternType::Literal, WILDCARD)
                && (denied.contains(&(acl.pattern_type, acl.name.as_str()))
                    || prefixes.any(|prefix| denied.contains(&(PatternType::Prefixed, prefix))))
        };
        !denied.contains(&(PatternType::Literal, WILDCARD)) && allowed.iter().any(|acl| !is_overridden(acl))
    }
}

/// A fast hash of a client and a resource name. Only its high bits are well distributed, and collisions can be forged.
#[inline]
pub(super) fn key_hash(session: &Session, name: &str) -> u64 {
    let mix = |hash: u64, word: u64| (hash.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let text = |hash: u64, text: &str| {
        let (words, rest) = text.as_bytes().as_chunks::<8>();
        let hash = words.iter().fold(hash, |hash, word| mix(hash, u64::from_le_bytes(*word)));
        let last = text.as_bytes().last_chunk().map(|word| u64::from_le_bytes(*word));
        mix(hash, last.unwrap_or_else(|| rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))))
    };
    let address = match session.address.ip() {
        IpAddr::V4(address) => u64::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits() as u64,
    };
    text(text(mix(0, address), session.principal.name()), name)
}

#[cfg(test)]
mod tests;
