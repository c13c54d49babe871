//! Inputs of the group state machine: version-independent requests and settings.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use super::MemberId;

/// Broker settings for classic groups. Passed per call so that dynamic changes apply immediately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupSettings {
    /// `group.min.session.timeout.ms`.
    pub(crate) min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`.
    pub(crate) max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`.
    pub(crate) initial_rebalance_delay_ms: i32,
    /// `group.max.size`.
    pub(crate) max_size: usize,
}

/// A JoinGroup request.
#[derive(Clone, Debug)]
pub struct JoinParams<'a> {
    /// The member's id; empty if it has none yet.
    pub member_id: &'a str,
    /// Set for static members (KIP-345).
    pub instance_id: Option<&'a str>,
    /// The client id in the request header.
    pub client_id: &'a str,
    /// The client's address.
    pub client_host: &'a str,
    /// The time without a heartbeat after which the member is removed.
    pub session_timeout_ms: i32,
    /// The time that the member may take to rejoin in a rebalance. In version 0, it is the session timeout.
    pub rebalance_timeout_ms: i32,
    /// Such as `consumer` or `connect`. All members must have the same.
    pub protocol_type: &'a str,
    /// Assignors by preference, with the member's metadata for each.
    pub protocols: Vec<(&'a str, &'a [u8])>,
    /// Version 4+: a new dynamic member is assigned an id and must rejoin with it (KIP-394).
    pub requires_known_member_id: bool,
    /// Version 9+ (KIP-814).
    pub supports_skip_assignment: bool,
    /// Version 8+ (KIP-800).
    pub reason: Option<&'a str>,
    /// Used if a member id has to be generated.
    pub new_member_id: MemberSuffix,
}

/// 128 random bits that make a member id unique.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberSuffix(pub(crate) [u8; 16]);

impl MemberSuffix {
    /// Returns the member id `<name>-<uuid>`, where `name` is the instance id or client id.
    pub(super) fn with_prefix(self, name: &str) -> MemberId {
        format!("{name}-{self}").into()
    }
}

/// Formats as a version 4 UUID.
impl fmt::Display for MemberSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.0;
        // The version and variant bits of RFC 4122.
        bytes[6] = bytes[6] & 0x0f | 0x40;
        bytes[8] = bytes[8] & 0x3f | 0x80;
        for (index, byte) in bytes.iter().enumerate() {
            if [4, 6, 8, 10].contains(&index) {
                f.write_str("-")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

/// A SyncGroup request.
#[derive(Clone, Debug)]
pub struct SyncParams<'a> {
    /// The member's id.
    pub member_id: &'a str,
    /// Set for static members (KIP-345).
    pub instance_id: Option<&'a str>,
    /// The generation in the member's JoinGroup response.
    pub generation: i32,
    /// Version 5+; must match the group's (KIP-559).
    pub protocol_type: Option<&'a str>,
    /// Version 5+; must match the group's (KIP-559).
    pub protocol_name: Option<&'a str>,
    /// Assignments by member id. Empty unless sent by the leader.
    pub assignments: Vec<(&'a str, &'a [u8])>,
}

/// A member in a LeaveGroup request.
#[derive(Clone, Copy, Debug)]
pub struct LeavingMember<'a> {
    /// The member's id; empty if an operator removes a static member by its instance id.
    pub member_id: &'a str,
    /// Set for static members (KIP-345).
    pub instance_id: Option<&'a str>,
    /// Version 5+ (KIP-800).
    pub reason: Option<&'a str>,
}

/// Displays a client-supplied string truncated and escaped for logging.
pub struct Sanitized<'a>(pub(crate) &'a str);

impl fmt::Display for Sanitized<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const CHARS_MAX: usize = 120;
        for char in self.0.chars().take(CHARS_MAX) {
            write!(f, "{}", char.escape_debug())?;
        }
        if self.0.chars().nth(CHARS_MAX).is_some() { f.write_str("…") } else { Ok(()) }
    }
}
