//! DeleteAcls: deletes ACLs (KIP-140).
//!
//! - v1: pattern types (KIP-290).
//! - v2: flexible.
//! - v3: users as resources (KIP-373).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DeleteAcls: DeleteAclsRequest<'a> => DeleteAclsResponse<'r>);

message! {
    versions 1-3, flexible 2+;

    /// The DeleteAcls request body.
    pub struct DeleteAclsRequest<'a> {
        /// The filters. An ACL that matches any of them is deleted.
        filters: Array<'a, DeleteAclsFilter<'a>> [0+],
    }

    /// An ACL filter.
    pub struct DeleteAclsFilter<'a> {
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

    /// The DeleteAcls response body.
    pub struct DeleteAclsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The filters, in request order.
        filter_results: Array<'a, DeleteAclsFilterResult<'a>> [0+],
    }

    /// The result for one filter.
    pub struct DeleteAclsFilterResult<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The matching ACLs.
        matching_acls: Array<'a, DeleteAclsMatchingAcl<'a>> [0+],
    }

    /// An ACL binding.
    pub struct DeleteAclsMatchingAcl<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The resource type, as a Kafka type code.
        resource_type: i8 [0+],
        /// The resource name.
        resource_name: &'a str [0+],
        /// The pattern type: literal or prefixed.
        pattern_type: i8 [1+],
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
