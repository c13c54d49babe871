//! Messages between the shards of a node and its control plane.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::Micros;
use corelog_metadata::controller::Rejection;
use corelog_metadata::planned_change::PlannedChange;
use corelog_metadata::quorum::{Committed, ProposalId};
use corelog_metadata::{BrokerList, MetadataImage, MetadataRecord};
use rkyv::{Archive, Deserialize, Serialize};

use crate::metadata::{Operation, QuorumStatus};

/// A commit latency from which a disk may be slow. See `plane/health.rs`.
pub const SLOW_LATENCY: Micros = Micros::from_millis(100);
/// From this median of the commit latencies on, the cluster is overloaded and nobody is demoted. Any of its disks then has a long
/// queue from time to time.
pub const PEER_LATENCY_MAX: Micros = Micros::from_millis(50);

/// The state of a shard's journal and links.
#[derive(Debug)]
pub struct ShardProgress {
    /// The last sequence that the journal has written, or `None` if it is idle.
    pub sequence: Option<u64>,
    /// The latency of the fastest recent commit.
    pub latency: Micros,
    /// The brokers that do not respond to the shard.
    pub unreachable: BrokerList,
}

/// The disk use of a shard or a node. Part of the peer protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Usage {
    /// The bytes in use on the fullest file system with a log directory.
    pub used_bytes: u64,
    /// The capacity of that file system; 0 if it is unknown.
    pub total_bytes: u64,
    /// The topic id, index and size in bytes of the largest partitions that it leads.
    pub sizes: Vec<([u8; 16], i32, u64)>,
}

impl Usage {
    const SIZES_MAX: usize = 10_000;

    /// Keeps only the largest partitions.
    pub fn truncate(&mut self) {
        if self.sizes.len() > Self::SIZES_MAX {
            self.sizes.sort_unstable_by_key(|(_, _, bytes)| core::cmp::Reverse(*bytes));
            self.sizes.truncate(Self::SIZES_MAX);
        }
    }
}

/// Identifies a drain. Part of the peer protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub struct DrainId {
    /// The controller's term.
    pub term: u64,
    /// Counts the drains of that term.
    pub number: u64,
}

/// A shard's steps in a drain, in order. After a timeout, a later step replaces an incomplete one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainStep {
    /// Hold new Produce requests for the partitions, and complete those in flight.
    Pause(Arc<PlannedChange>),
    /// Wait until every possible successor has all records.
    Replicate,
    /// Wait until the change is applied, and the shard leads the partitions that it should.
    Apply {
        /// The metadata offset that includes the change.
        offset: u64,
    },
    /// Dispatch the held requests. There is no response.
    Resume,
}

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
    /// The response to [`Self::Probe`].
    Progress(Box<ShardProgress>),
    /// From the control plane: a request for [`Self::Usage`].
    MeasureUsage,
    /// The response to [`Self::MeasureUsage`].
    Usage(Box<Usage>),
    /// From the control plane: whether this node is cut off from the cluster.
    Isolated(bool),
    /// From the control plane: the next step of a drain. To the control plane: that step is complete.
    Drain(DrainId, DrainStep),
    /// Shutdown, from the control plane: the controlled shutdown has ended.
    Stop,
    /// Shutdown, to the metadata shard: the sender has finished write-back. From there to the control plane: all have.
    WrittenBack,
    /// Shutdown, from the control plane to the metadata shard: the metadata log is closed.
    MetadataClosed,
}
