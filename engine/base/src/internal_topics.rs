//! The names of the topics in which the coordinators store their state.

/// The topic of the group coordinator, with group metadata and committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The topic of the transaction coordinator (KIP-98).
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";

/// The topic of the share coordinator (KIP-932).
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";
