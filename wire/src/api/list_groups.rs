//! ListGroups: lists the groups that a broker coordinates.
//!
//! - v1: throttle time.
//! - v3: flexible.
//! - v4: group states and state filter (KIP-518).
//! - v5: group types and type filter (KIP-848).

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(ListGroups: ListGroupsRequest<'a> => ListGroupsResponse<'r>);

message! {
    versions 0-5, flexible 3+;

    /// The ListGroups request body.
    pub struct ListGroupsRequest<'a> {
        /// Only groups in these states; empty for all.
        states_filter: Array<'a, &'a str> [4+],
        /// Only groups of these types; empty for all.
        types_filter: Array<'a, &'a str> [5+],
    }
}

message! {
    versions 0-5, flexible 3+;

    /// The ListGroups response body.
    pub struct ListGroupsResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The groups.
        groups: Array<'a, ListedGroup<'a>> [0+],
    }

    /// A group.
    pub struct ListedGroup<'a> {
        /// The group.
        group_id: &'a str [0+],
        /// The protocol type, such as `consumer`; empty if the group never had members.
        protocol_type: &'a str [0+],
        /// The group state, such as `Stable`.
        group_state: &'a str [4+, ignorable],
        /// The group type, such as `classic`.
        group_type: &'a str [5+, ignorable],
    }
}
