//! DeleteGroups: deletes groups that have no members, and their offsets.
//!
//! - v2: flexible.
//! - v3: error messages.

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(DeleteGroups: DeleteGroupsRequest<'a> => DeleteGroupsResponse<'r>);

message! {
    versions 0-3, flexible 2+;

    /// The DeleteGroups request body.
    pub struct DeleteGroupsRequest<'a> {
        /// The groups.
        groups_names: Array<'a, &'a str> [0+],
    }
}

message! {
    versions 0-3, flexible 2+;

    /// The DeleteGroups response body.
    pub struct DeleteGroupsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The groups.
        results: Array<'a, DeletableGroupResult<'a>> [0+],
    }

    /// The result for one group.
    pub struct DeletableGroupResult<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [3+, nullable 3+, ignorable],
    }
}
