//! The errors of recovery, and the advice in them.
//!
//! Errors end with the advice for a single node, which is to restore a backup. A cluster
//! refuses a node that was restored alone, and has the data on other nodes.

use alloc::format;
use alloc::string::{String, ToString};

use crate::journal::OpenError;

/// A failure to start the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartError {
    /// The problem, its location and the remedy.
    pub message: String,
    /// The category of the failure.
    pub kind: StartErrorKind,
}

/// The category of a [`StartError`], which determines how the caller can proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartErrorKind {
    /// Operator intervention is required.
    Rejected,
    /// Another process holds the data directory or still has writes in flight. Retrying may succeed.
    Locked,
    /// Acknowledged data is corrupt. Startup can proceed if the loss is accepted.
    Corrupt,
    /// Like [`Self::Corrupt`], for the metadata log of a cluster node. The quorum's copy can replace it.
    CorruptMetadata,
}

/// Separates the cause from the advice for a single node.
const SINGLE_NODE_ADVICE_START: &str = "; restore ";

/// The advice for any unusable data directory of a cluster node.
pub(super) const CLUSTER_ADVICE: &str = "move this node's data aside and start it with an empty data directory: it \
    rejoins if the other voters have a quorum, and fetches its partitions from their other replicas (those that have none \
    then need an unclean election, and restart empty)";

/// Returns `message` without the advice for a single node.
pub(super) fn cause(message: &str) -> &str {
    message.split_once(SINGLE_NODE_ADVICE_START).map_or(message, |(cause, _)| cause)
}

impl StartError {
    /// Classifies an error about the metadata log of a cluster node. Where a backup would help, so does the quorum's copy.
    #[must_use]
    pub fn in_replicated_metadata(self) -> Self {
        let is_corrupt = self.kind == StartErrorKind::Corrupt || self.message.contains(SINGLE_NODE_ADVICE_START);
        Self { kind: if is_corrupt { StartErrorKind::CorruptMetadata } else { self.kind }, ..self }
    }

    /// Replaces the advice to restore files, if there is any, with the advice for a cluster node.
    #[must_use]
    pub fn for_cluster_node(self) -> Self {
        match self.message.split_once(SINGLE_NODE_ADVICE_START) {
            Some((cause, _)) => Self { message: format!("{cause}; {CLUSTER_ADVICE}"), kind: self.kind },
            None => self,
        }
    }
}

/// Returns the error for lost data that the operator may accept.
pub fn data_loss(mut message: String) -> StartError {
    message.push_str("; restore the entire data directory from a backup, or discard the lost data with --accept-loss");
    StartError { message, kind: StartErrorKind::Corrupt }
}

/// Returns an error that needs the operator.
pub fn start_error(message: impl ToString) -> StartError {
    StartError { message: message.to_string(), kind: StartErrorKind::Rejected }
}

impl From<OpenError> for StartError {
    fn from(error: OpenError) -> Self {
        let locked = matches!(error, OpenError::Locked { .. });
        let kind = if locked { StartErrorKind::Locked } else { StartErrorKind::Rejected };
        let message = match error {
            OpenError::Locked { path } => format!(
                "data directory is in use by another process ({path} is locked); stop it or choose \
                 another --data-dir"
            ),
            other => other.to_string(),
        };
        Self { message, kind }
    }
}
