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
    Join {
        /// The request.
        waiter: T,
        /// Its response.
        response: JoinResponse,
    },
    /// Respond to a SyncGroup request.
    Sync {
        /// The request.
        waiter: T,
        /// Its response.
        response: SyncResponse,
    },
    /// Append the group's metadata, and report the result to the group once it is durable or has failed.
    Persist {
        /// Identifies the write in that report.
        ticket: PersistTicket,
        /// The metadata.
        stored: StoredGroup,
    },
    /// Log a message.
    Log(LogLevel, String),
}

/// Identifies an [`Effect::Persist`] within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistTicket(pub u64);

/// Version-independent JoinGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinResponse {
    /// `NONE` on success.
    pub error: ErrorCode,
    /// -1 on error.
    pub generation: i32,
    /// The group's protocol type, such as `consumer`; `None` on error.
    pub protocol_type: Option<Arc<str>>,
    /// The assignor selected for the generation; `None` on error.
    pub protocol_name: Option<Arc<str>>,
    /// The leader's member id; empty with an error.
    pub leader: MemberId,
    /// Tells the leader to keep the current assignment (KIP-814).
    pub skip_assignment: bool,
    /// The id that the member must use from now on.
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
    /// The id that the coordinator assigned.
    pub member_id: MemberId,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// Metadata for the selected protocol.
    pub metadata: Bytes,
}

/// Version-independent SyncGroup response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncResponse {
    /// `NONE` on success.
    pub error: ErrorCode,
    /// The group's protocol type; `None` on error (KIP-559).
    pub protocol_type: Option<Arc<str>>,
    /// The assignor of the generation; `None` on error (KIP-559).
    pub protocol_name: Option<Arc<str>>,
    /// Empty on error.
    pub assignment: Bytes,
}

impl SyncResponse {
    pub(crate) fn rejected(error: ErrorCode) -> Self {
        Self { error, protocol_type: None, protocol_name: None, assignment: Bytes::new() }
    }
}
