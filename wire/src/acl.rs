//! ACL bindings and filters, with Kafka's codes and names (KIP-140, KIP-290).

use alloc::string::String;
use core::fmt;

/// The resource name, host or user name that matches everything.
pub const WILDCARD: &str = "*";
/// The only name of the cluster resource.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// The code with which a filter matches any resource type, pattern type, operation or permission.
pub const ANY: i8 = 1;
/// The pattern type code with which a filter selects all patterns that apply to a resource.
pub const MATCH: i8 = 2;

macro_rules! codes {
    ($(#[doc = $doc:literal] $type:ident { $($name:ident = $code:literal),* })*) => {$(
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i8)]
        pub enum $type {
            $(#[doc = concat!("Code ", $code, ".")] $name = $code),*
        }

        impl $type {
            /// All values, in the order of their codes.
            pub const VALUES: &'static [Self] = &[$(Self::$name),*];

            /// Returns the code on the wire.
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// Returns `None` for an unknown code, and for those that only filters may use.
            pub fn from_code(code: i8) -> Option<Self> {
                Self::VALUES.iter().copied().find(|value| value.code() == code)
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(self, f)
            }
        }
    )*};
}

codes! {
    /// The type of resource that an ACL applies to.
    ResourceType { Topic = 2, Group = 3, Cluster = 4, TransactionalId = 5, DelegationToken = 6, User = 7 }
    /// Whether an ACL's resource name is a whole name, which may be [`WILDCARD`], or a prefix.
    PatternType { Literal = 3, Prefixed = 4 }
    /// An operation on a resource.
    AclOperation {
        All = 2, Read = 3, Write = 4, Create = 5, Delete = 6, Alter = 7, Describe = 8, ClusterAction = 9,
        DescribeConfigs = 10, AlterConfigs = 11, IdempotentWrite = 12, CreateTokens = 13, DescribeTokens = 14,
        TwoPhaseCommit = 15
    }
    /// Whether an ACL allows or denies its operation.
    Permission { Deny = 2, Allow = 3 }
}

impl ResourceType {
    /// Returns the operations that a response's authorized operations can contain (KIP-430).
    pub const fn operations(self) -> &'static [AclOperation] {
        use AclOperation::*;
        match self {
            Self::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs, IdempotentWrite],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// An access control entry together with its resource pattern. Ordered by pattern, then by principal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclBinding {
    /// The resource type.
    pub resource_type: ResourceType,
    /// How `name` is matched.
    pub pattern_type: PatternType,
    /// The resource name or prefix.
    pub name: String,
    /// `TYPE:NAME`, such as `User:alice`. `User:*` matches all.
    pub principal: String,
    /// A client address, a CIDR range or [`WILDCARD`].
    pub host: String,
    /// The operation.
    pub operation: AclOperation,
    /// The decision.
    pub permission: Permission,
}

/// The pattern types that a filter selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Patterns of either type with exactly the filter's name.
    #[default]
    Any,
    /// All patterns that apply to a resource with the filter's name.
    Match,
    /// Patterns of this type with exactly the filter's name.
    Exact(PatternType),
}

impl PatternFilter {
    /// Returns the code on the wire.
    pub const fn code(self) -> i8 {
        match self {
            Self::Any => ANY,
            Self::Match => MATCH,
            Self::Exact(pattern_type) => pattern_type.code(),
        }
    }
}

/// A selection of ACLs. `None` matches any value. Principals and hosts are compared as strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of AclBinding")]
pub struct AclFilter<'a> {
    pub resource_type: Option<ResourceType>,
    pub pattern_type: PatternFilter,
    pub name: Option<&'a str>,
    pub principal: Option<&'a str>,
    pub host: Option<&'a str>,
    pub operation: Option<AclOperation>,
    pub permission: Option<Permission>,
}

impl AclFilter<'_> {
    /// Adds the codes of a request: resource type, pattern type, operation and permission. `None` if one is unknown.
    pub fn with_codes(self, [resource_type, pattern_type, operation, permission]: [i8; 4]) -> Option<Self> {
        fn or_any<T>(code: i8, from_code: fn(i8) -> Option<T>) -> Option<Option<T>> {
            if code == ANY { Some(None) } else { from_code(code).map(Some) }
        }
        Some(Self {
            resource_type: or_any(resource_type, ResourceType::from_code)?,
            pattern_type: match pattern_type {
                ANY => PatternFilter::Any,
                MATCH => PatternFilter::Match,
                code => PatternFilter::Exact(PatternType::from_code(code)?),
            },
            operation: or_any(operation, AclOperation::from_code)?,
            permission: or_any(permission, Permission::from_code)?,
            ..self
        })
    }

    /// The inverse of [`Self::with_codes`].
    pub fn codes(&self) -> [i8; 4] {
        [
            self.resource_type.map_or(ANY, ResourceType::code),
            self.pattern_type.code(),
            self.operation.map_or(ANY, AclOperation::code),
            self.permission.map_or(ANY, Permission::code),
        ]
    }

    /// Whether the filter selects `acl`.
    pub fn matches(&self, acl: &AclBinding) -> bool {
        let has_name = |name: &str| match (self.pattern_type, acl.pattern_type) {
            (PatternFilter::Match, PatternType::Literal) => acl.name == name || acl.name == WILDCARD,
            (PatternFilter::Match, PatternType::Prefixed) => name.starts_with(&acl.name),
            (PatternFilter::Any | PatternFilter::Exact(_), _) => acl.name == name,
        };
        self.resource_type.is_none_or(|it| it == acl.resource_type)
            && !matches!(self.pattern_type, PatternFilter::Exact(it) if it != acl.pattern_type)
            && self.name.is_none_or(has_name)
            && self.principal.is_none_or(|it| it == acl.principal)
            && self.host.is_none_or(|it| it == acl.host)
            && self.operation.is_none_or(|it| it == acl.operation)
            && self.permission.is_none_or(|it| it == acl.permission)
    }
}

impl AclBinding {
    /// Builds a binding from its codes (resource type, pattern type, operation, permission) and its strings (name,
    /// principal, host). `None` if a code is unknown or valid only in filters.
    pub fn from_codes(codes: [i8; 4], [name, principal, host]: [&str; 3]) -> Option<Self> {
        let [resource_type, pattern_type, operation, permission] = codes;
        Some(Self {
            resource_type: ResourceType::from_code(resource_type)?,
            pattern_type: PatternType::from_code(pattern_type)?,
            name: name.into(),
            principal: principal.into(),
            host: host.into(),
            operation: AclOperation::from_code(operation)?,
            permission: Permission::from_code(permission)?,
        })
    }

    /// Returns the codes in the order of [`Self::from_codes`].
    pub fn codes(&self) -> [i8; 4] {
        [self.resource_type.code(), self.pattern_type.code(), self.operation.code(), self.permission.code()]
    }

    /// Returns the filter that selects exactly this binding.
    pub fn to_filter(&self) -> AclFilter<'_> {
        AclFilter {
            resource_type: Some(self.resource_type),
            pattern_type: PatternFilter::Exact(self.pattern_type),
            name: Some(&self.name),
            principal: Some(&self.principal),
            host: Some(&self.host),
            operation: Some(self.operation),
            permission: Some(self.permission),
        }
    }

    /// Whether both bindings have the same resource pattern.
    pub fn has_same_pattern(&self, other: &Self) -> bool {
        (self.resource_type, self.pattern_type, &self.name) == (other.resource_type, other.pattern_type, &other.name)
    }
}
