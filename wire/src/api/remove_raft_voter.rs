//! RemoveRaftVoter: removes a voter from the metadata quorum (KIP-853).

use crate::error_code::ErrorCode;
use crate::ids::DirectoryId;

request!(RemoveRaftVoter: RemoveRaftVoterRequest<'a> => RemoveRaftVoterResponse<'r>);

message! {
    versions 0, flexible 0+;

    /// The RemoveRaftVoter request body.
    pub struct RemoveRaftVoterRequest<'a> {
        /// The expected cluster id, or null.
        cluster_id: Option<&'a str> [0+, nullable 0+, default Some("")],
        /// The node.
        voter_id: i32 [0+],
        /// The id of its data directory.
        voter_directory_id: DirectoryId [0+],
    }
}

message! {
    versions 0, flexible 0+;

    /// The RemoveRaftVoter response body.
    pub struct RemoveRaftVoterResponse<'a> {
        /// The quota throttle time in milliseconds.
        throttle_time_ms: i32 [0+],
        /// The error code, or `NONE`.
        error_code: ErrorCode [0+],
        /// The error message, or null.
        error_message: Option<&'a str> [0+, nullable 0+, default Some(""), ignorable],
    }
}
