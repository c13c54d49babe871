//! CreateAcls: creates ACLs (KIP-140).
//!
//! - v1: pattern types (KIP-290).
//! - v2: flexible.
//! - v3: users as resources (KIP-373).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(CreateAcls: CreateAclsRequest<'a> => CreateAclsResponse<'r>);

message! {
    versions 1-3, flexible 2+;

    /// The CreateAcls request body.
    pub struct CreateAclsRequest<'a> {
        /// The ACLs.
        creations: Array<'a, AclCreation<'a>> [0+],
    }

    /// An ACL binding.
    pub struct AclCreation<'a> {
        /// The resource type, as a Kafka type code.
        resource_type: i8 [0+],
        /// The resource name.
        resource_name: &'a str [0+],
        /// The pattern type: literal or prefixed.
        resource_pattern_type: i8 [1+],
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

message! {
    versions 1-3, flexible 2+;

    /// The CreateAcls response body.
    pub struct CreateAclsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The ACLs, in request order.
        results: Array<'a, AclCreationResult<'a>> [0+],
    }

    /// The result for one ACL.
    pub struct AclCreationResult<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
    }
}
