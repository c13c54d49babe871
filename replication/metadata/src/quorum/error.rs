//! Errors of proposals and of recovery.

use crate::encoding::{DecodeError, EncodeError};
use crate::ids::MetadataOffset;
#[cfg(doc)]
use crate::limits;

/// The reason a proposal was not appended to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ProposeError {
    #[error("this node is not the active controller")]
    NotLeader,
    /// Retriable. See [`limits::UNCOMMITTED_BYTES_MAX`] and [`limits::LOG_BYTES_MAX`].
    #[error("too many uncommitted metadata changes")]
    Overloaded,
    #[error("the metadata change is too large: {0}")]
    Unencodable(EncodeError),
}

/// An inconsistency in the recovered state, which indicates lost or corrupt metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RecoverError {
    #[error("the metadata log has entries but no hard state")]
    HardStateMissing,
    #[error("the metadata hard state (term {term}) is older than the log (term {newer})")]
    HardStateStale { term: u64, newer: u64 },
    #[error("the metadata log ends at {last}, but was committed up to {committed}")]
    CommittedEntriesMissing { committed: MetadataOffset, last: MetadataOffset },
    #[error("metadata log entry {0} is missing")]
    Gap(MetadataOffset),
    #[error("metadata log entry {0} has an inconsistent term")]
    TermMismatch(MetadataOffset),
    #[error("cannot decode metadata log entry {0}: {1}")]
    Undecodable(MetadataOffset, DecodeError),
    #[error("the metadata hard state has a vote for unknown Raft node {0}")]
    ForeignVote(u64),
    #[error("the metadata hard state term {0} is out of range")]
    TermOutOfRange(u64),
}
