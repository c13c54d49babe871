//! AlterClientQuotas: alters quotas of users, client ids and IP addresses (KIP-546).
//!
//! - v1: flexible.

use crate::array::Array;
use crate::error_code::ErrorCode;

request!(AlterClientQuotas: AlterClientQuotasRequest<'a> => AlterClientQuotasResponse<'r>);

message! {
    versions 0-1, flexible 1+;

    /// The AlterClientQuotas request body.
    pub struct AlterClientQuotasRequest<'a> {
        /// The entities.
        entries: Array<'a, EntryData<'a>> [0+],
        /// Whether to validate the request without applying it.
        validate_only: bool [0+],
    }

    /// The changes for one entity.
    pub struct EntryData<'a> {
        /// The entity's components.
        entity: Array<'a, EntityData<'a>> [0+],
        /// The changes.
        ops: Array<'a, OpData<'a>> [0+],
    }

    /// One component of a quota entity.
    pub struct EntityData<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str [0+],
        /// The name; null for the default of the type.
        entity_name: Option<&'a str> [0+, nullable 0+],
    }

    /// The change of one quota.
    pub struct OpData<'a> {
        /// The quota key.
        key: &'a str [0+],
        /// The new limit, unless it is removed.
        value: f64 [0+],
        /// Whether the limit is removed.
        remove: bool [0+],
    }
}

message! {
    versions 0-1, flexible 1+;

    /// The AlterClientQuotas response body.
    pub struct AlterClientQuotasResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The entities, in request order.
        entries: Array<'a, EntryResult<'a>> [0+],
    }

    /// The result for one entity.
    pub struct EntryResult<'a> {
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+],
        /// The entity's components.
        entity: Array<'a, EntityResult<'a>> [0+],
    }

    /// One component of a quota entity.
    pub struct EntityResult<'a> {
        /// `user`, `client-id` or `ip`.
        entity_type: &'a str [0+],
        /// The name; null for the default of the type.
        entity_name: Option<&'a str> [0+, nullable 0+],
    }
}
