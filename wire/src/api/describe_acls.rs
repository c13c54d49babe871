//! DescribeAcls: lists the ACLs that match a filter (KIP-140).
//!
//! - v1: pattern types (KIP-290).
//! - v2: flexible.
//! - v3: users as resources (KIP-373).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DescribeAcls: DescribeAclsRequest<'a> => DescribeAclsResponse<'r>);

message! {
    versions 1-3, flexible 2+;

    /// The DescribeAcls request body.
    pub struct DescribeAclsRequest<'a> {
        /// The resource type, as a Kafka type code.
        resource_type_filter: i8 [0+],
        /// The resource name; null for every name.
        resource_name_filter: Option<&'a str> [0+, nullable 0+],
        /// The pattern type to match.
        pattern_type_filter: i8 [1+],
        /// The principal, or null to match any.
        principal_filter: Option<&'a str> [0+, nullable 0+],
        /// The host, or null to match any.
        host_filter: Option<&'a str> [0+, nullable 0+],
        /// The ACL operation.
        operation: i8 [0+],
        /// The permission type: allow or deny.
        permission_type: i8 [0+],
    }
}

message! {
    versions 1-3, flexible 2+;

    /// The DescribeAcls response body.
    pub struct DescribeAclsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The resources that have ACLs.
        resources: Array<'a, DescribeAclsResource<'a>> [0+],
    }

    /// A resource.
    pub struct DescribeAclsResource<'a> {
        /// The resource type, as a Kafka type code.
        resource_type: i8 [0+],
        /// The name.
        resource_name: &'a str [0+],
        /// The pattern type: literal or prefixed.
        pattern_type: i8 [1+],
        /// The ACLs.
        acls: Array<'a, AclDescription<'a>> [0+],
    }

    /// An ACL binding.
    pub struct AclDescription<'a> {
        /// The principal.
        principal: &'a str [0+],
        /// The client host.
        host: &'a str [0+],
        /// The ACL operation.
        operation: i8 [0+],
        /// The permission type: allow or deny.
        permission_type: i8 [0+],
    }
}
