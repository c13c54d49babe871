//! AddRaftVoter: adds a voter to the metadata quorum (KIP-853).
//!
//! - v1: the response may precede the commit (KIP-1186).

use crate::array::Array;
use crate::error_code::ErrorCode;
use crate::ids::DirectoryId;

request!(AddRaftVoter: AddRaftVoterRequest<'a> => AddRaftVoterResponse<'r>);

message! {
    versions 0-1, flexible 0+;

    /// The AddRaftVoter request body.
    pub struct AddRaftVoterRequest<'a> {
        /// The expected cluster id, or null.
        cluster_id: Option<&'a str> [0+, nullable 0+, default Some("")],
        /// The time to wait for the change, in milliseconds.
        timeout_ms: i32 [0+],
        /// The node.
        voter_id: i32 [0+],
        /// The id of its data directory.
        voter_directory_id: DirectoryId [0+],
        /// Its controller endpoints.
        listeners: Array<'a, Listener<'a>> [0+],
        /// Whether to respond only after the change has committed.
        ack_when_committed: bool [1+, default true],
    }

    /// An endpoint of the new voter.
    pub struct Listener<'a> {
        /// The listener name.
        name: &'a str [0+],
        /// The host.
        host: &'a str [0+],
        /// The port.
        port: u16 [0+],
    }
}

message! {
    versions 0-1, flexible 0+;

    /// The AddRaftVoter response body.
    pub struct AddRaftVoterResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+, default Some(""), ignorable],
    }
}
