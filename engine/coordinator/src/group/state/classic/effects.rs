//! Outputs of the group state machine.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::LogLevel;
use corelog_wire::error_code::ErrorCode;

use super::{MemberId, StoredGroup};

/// An action for the coordinator. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<T> {
    /// Respond to a JoinGroup request.
    Join { waiter: T, response: JoinResponse },
    /// Respond to a SyncGroup request.
    Sync { waiter: T, response: SyncResponse },
    /// Append the group's metadata, and call [`super::Group::persisted`] once it is durable or has failed.
    Persist { ticket: PersistTicket, stored: StoredGroup },
    /// Log a message.
    Log(LogLevel, String),
}

/// Identifies an [`Effect::Persist`] within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistTicket(pub u64);

/// Version-independent JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    pub error: ErrorCode,
    /// -1 on error.
    pub generation: i32,
    pub protocol_type: Option<Arc<str>>,
    pub protocol_name: Option<Arc<str>>,
    /// The leader's member id; empty with an error.
    pub leader: MemberId,
    /// Tells the leader to keep the current assignment (KIP-814).
    pub skip_assignment: bool,
    pub member_id: MemberId,
    /// All members for the leader; empty for followers.
    pub members: Vec<JoinedMember>,
}

impl JoinResponse {
    pub(crate) fn rejected(error: ErrorCode, member_id: &str) -> Self {
        Self {
            error,
            generation: -1,
            protocol_type: None,
            protocol_name: None,
            leader: "".into(),
            skip_assignment: false,
            member_id: member_id.into(),
            members: Vec::new(),
        }
    }
}

/// A member in the leader's JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: MemberId,
    pub instance_id: Option<Arc<str>>,
    /// Metadata for the selected protocol.
    pub metadata: Bytes,
}

/// Version-independent SyncGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResponse {
    pub error: ErrorCode,
    pub protocol_type: Option<Arc<str>>,
    pub protocol_name: Option<Arc<str>>,
    /// Empty on error.
    pub assignment: Bytes,
}

impl SyncResponse {
    pub(crate) fn rejected(error: ErrorCode) -> Self {
        Self { error, protocol_type: None, protocol_name: None, assignment: Bytes::new() }
    }
}
