//! The features that the previous release lacks, and that a cluster therefore uses only once all nodes are upgraded.
//!
//! An entry is deleted, with its checks, in the release after the one that added it.

/// A format or a replay rule that all nodes must share. See [`crate::MetadataImage::supports`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// The `ReportLogs` record, and elections that compare logs.
    LogRecovery,
    /// The `Fact` record, and snapshots that are lists of records.
    TypedMetadata,
    /// The call that tells the share coordinator to whom a state is charged.
    ShareStateOwners,
    /// The calls that repair batches, the `Unrepaired` fact and the `ReplicaRepaired` record.
    BatchRepair,
    /// The call that returns a consumer's lag as a time.
    TimeLag,
    /// Mirror epochs above 0, and the `TruncateLogs` record.
    MirrorEpochs,
}

impl Feature {
    /// Returns the first version of the peer protocol whose nodes have the feature.
    #[must_use]
    pub fn peer_version(self) -> u16 {
        match self {
            Self::LogRecovery
            | Self::TypedMetadata
            | Self::ShareStateOwners
            | Self::BatchRepair
            | Self::TimeLag
            | Self::MirrorEpochs => 5,
        }
    }
}
