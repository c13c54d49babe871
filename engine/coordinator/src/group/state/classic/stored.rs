//! Persistent group state: a version-independent form of Kafka's GroupMetadataValue.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::MemberId;

/// The metadata of a classic group, as in its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredGroup {
    /// `None` is stored as the empty string.
    pub(crate) protocol_type: Option<Arc<str>>,
    pub(crate) generation: i32,
    /// `None` for an empty group.
    pub(crate) protocol_name: Option<Arc<str>>,
    /// `None` for an empty group.
    pub(crate) leader: Option<MemberId>,
    /// Time of the last state change in Unix milliseconds. `None` is stored as -1.
    pub(crate) current_state_timestamp_ms: Option<i64>,
    pub(crate) members: Vec<StoredMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredMember {
    pub(crate) member_id: MemberId,
    pub(crate) instance_id: Option<Arc<str>>,
    pub(crate) client_id: Arc<str>,
    pub(crate) client_host: Arc<str>,
    /// -1 in version 0 records, meaning the session timeout.
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) session_timeout_ms: i32,
    /// Metadata for the selected protocol.
    pub(crate) subscription: Bytes,
    pub(crate) assignment: Bytes,
}
