//! DescribeClientQuotas: the quotas of users, clients and addresses (KIP-546).
//!
//! - v1: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Entities with exactly this name.
pub const MATCH_EXACT: i8 = 0;
/// The default entity of the type.
pub const MATCH_DEFAULT: i8 = 1;
/// Any entity that has this type.
pub const MATCH_ANY: i8 = 2;

request!(DescribeClientQuotas: DescribeClientQuotasRequest<'a> => DescribeClientQuotasResponse<'r>);

message! {
    versions 0-1, flexible 1+;

    /// The DescribeClientQuotas request body.
    pub struct DescribeClientQuotasRequest<'a> {
        /// The filter components, all of which must match.
        components: Array<'a, ComponentData<'a>> [0+],
        /// Whether to exclude entities that have additional components.
        strict: bool [0+],
    }

    /// A filter component.
    pub struct ComponentData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str [0+],
        /// [`MATCH_EXACT`], [`MATCH_DEFAULT`] or [`MATCH_ANY`].
        match_type: i8 [0+],
        /// The name to match; null where none is needed.
        _match: Option<&'a str> [0+, nullable 0+],
    }
}

message! {
    versions 0-1, flexible 1+;

    /// The DescribeClientQuotas response body.
    pub struct DescribeClientQuotasResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The entities; null if there is an error.
        entries: Option<Array<'a, EntryData<'a>>> [0+, nullable 0+],
    }

    /// The quotas of one entity.
    pub struct EntryData<'a> {
        /// The entity's components.
        entity: Array<'a, EntityData<'a>> [0+],
        /// The quotas.
        values: Array<'a, ValueData<'a>> [0+],
    }

    /// One component of a quota entity.
    pub struct EntityData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str [0+],
        /// The name; null for the default of the type.
        entity_name: Option<&'a str> [0+, nullable 0+],
    }

    /// A quota.
    pub struct ValueData<'a> {
        /// The quota key.
        key: &'a str [0+],
        /// The limit.
        value: f64 [0+],
    }
}
