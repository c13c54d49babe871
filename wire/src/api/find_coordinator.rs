//! FindCoordinator: finds the coordinators of groups, transactions or share partitions.
//!
//! - v1: transactions; throttle time and error messages.
//! - v3: flexible.
//! - v4: batched keys (KIP-699).
//! - v5: may return TRANSACTION_ABORTABLE (KIP-890).
//! - v6: share partitions (KIP-932).

use crate::array::Array;
use crate::error_code::ErrorCode;

/// Key type: group ids.
pub const GROUP_KEY: i8 = 0;
/// Key type: transactional ids.
pub const TRANSACTION_KEY: i8 = 1;
/// Key type: share partitions, each `group:topic id:partition` (KIP-932).
pub const SHARE_KEY: i8 = 2;

request!(FindCoordinator: FindCoordinatorRequest<'a> => FindCoordinatorResponse<'r>);

message! {
    versions 0-6, flexible 3+;

    /// The FindCoordinator request body.
    pub struct FindCoordinatorRequest<'a> {
        /// The key.
        key: &'a str [0-3],
        /// One of the `*_KEY` constants.
        key_type: i8 [1+],
        /// The keys.
        coordinator_keys: Array<'a, &'a str> [4+],
    }
}

message! {
    versions 0-6, flexible 3+;

    /// The FindCoordinator response body.
    pub struct FindCoordinatorResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [1+, ignorable],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0-3],
        /// The error message, or null.
        error_message: Option<&'a str> [1-3, nullable 1-3, default Some(""), ignorable],
        /// The coordinator's broker id; -1 on error.
        node_id: i32 [0-3],
        /// The host name; empty on error.
        host: &'a str [0-3],
        /// The port; -1 on error.
        port: i32 [0-3],
        /// A coordinator for every key.
        coordinators: Array<'a, Coordinator<'a>> [4+],
    }

    /// The coordinator for one key.
    pub struct Coordinator<'a> {
        /// The key.
        key: &'a str [4+],
        /// The coordinator's broker id; -1 on error.
        node_id: i32 [4+],
        /// The host name; empty on error.
        host: &'a str [4+],
        /// The port; -1 on error.
        port: i32 [4+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [4+],
        /// The error message, or null.
        error_message: Option<&'a str> [4+, nullable 4+, ignorable],
    }
}
