//! Messages between the shards of a node and its control plane.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_metadata::controller::Rejection;
use corelog_metadata::quorum::{Committed, ProposalId};
use corelog_metadata::{MetadataImage, MetadataRecord};

use crate::metadata::{Operation, QuorumStatus};

/// A message from or to the control plane.
#[derive(Debug)]
pub enum ControlMessage {
    /// From the control plane: the next committed entry.
    Metadata(Arc<Committed>),
    /// From the control plane: a snapshot that replaces the image.
    MetadataImage(Arc<MetadataImage>),
    /// To the control plane: entries up to this offset are applied.
    MetadataApplied(u64),
    /// To the control plane: records to propose. There is no response, so the sender retries.
    Submit(Vec<MetadataRecord>),
    /// From the metadata shard to the control plane: a request for the active controller.
    Operation(ProposalId, Operation),
    /// The response to [`Self::Operation`].
    ProposalResult {
        /// The id of the operation.
        id: ProposalId,
        /// Whether the controller applied it.
        result: Result<(), Rejection>,
        /// The state of the quorum, if the operation asked for it.
        status: Option<Box<QuorumStatus>>,
    },
    /// From the control plane: a request for [`Self::Progress`].
    Probe,
    /// The last sequence that the sender's journal has written, or `None` if it is idle.
    Progress(Option<u64>),
    /// From the control plane: whether this node is cut off from the cluster.
    Isolated(bool),
    /// Shutdown, from the control plane: the controlled shutdown has ended.
    Stop,
    /// Shutdown, to the metadata shard: the sender has finished write-back. From there to the control plane: all have.
    WrittenBack,
    /// Shutdown, from the control plane to the metadata shard: the metadata log is closed.
    MetadataClosed,
}
