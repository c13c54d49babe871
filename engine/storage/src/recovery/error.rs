//! The advice in the error of a cluster node that cannot recover its data directory.
//!
//! The storage layer ends its errors with the advice for a standalone broker, which is to restore a backup. A cluster
//! refuses a node that was restored alone, and has the data on other nodes.

use alloc::format;

use super::StartError;

/// Separates the cause from the advice for a standalone broker.
const STANDALONE_ADVICE_START: &str = "; restore ";

/// The advice for any unusable data directory of a cluster node.
pub(super) const CLUSTER_ADVICE: &str = "move this node's data aside and start it with an empty data directory: it \
    rejoins if the other voters have a quorum, and fetches its partitions from their other replicas (those that have none \
    restart empty)";

/// Returns `message` without the advice for a standalone broker.
pub(super) fn cause(message: &str) -> &str {
    message.split_once(STANDALONE_ADVICE_START).map_or(message, |(cause, _)| cause)
}

impl StartError {
    /// Replaces the advice to restore files, if there is any, with the advice for a cluster node.
    #[must_use]
    pub fn for_cluster_node(self) -> Self {
        match self.message.split_once(STANDALONE_ADVICE_START) {
            Some((cause, _)) => Self { message: format!("{cause}; {CLUSTER_ADVICE}"), kind: self.kind },
            None => self,
        }
    }
}
