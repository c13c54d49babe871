//! Positions in a log: the high watermark, commit points and the ends of leader epochs.
//!
//! Storage only reports how far a log is durable. This crate decides which records are committed.

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_storage::PartitionId;
use corelog_storage::log::partition_log::PartitionLog;

/// The bounds of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offsets {
    /// The first offset that has not been deleted.
    pub log_start: Offset,
    /// The records below this offset are committed.
    pub high_watermark: Offset,
    /// The offset of the next record.
    pub log_end: Offset,
}

/// The position that the high watermark must reach for a write to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitPoint {
    /// The partition that was written.
    pub partition: PartitionId,
    /// The leader epoch of the write. Under another leader, other records may take its offsets.
    pub(crate) epoch: LeaderEpoch,
    /// The offset after the write.
    pub end: Offset,
}

/// The state of a [`CommitPoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    /// The high watermark has not reached it yet.
    Pending,
    /// Every in-sync replica has the write.
    Committed,
    /// Leadership was lost, so the write may or may not survive.
    Lost,
}

/// A leader epoch and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub epoch: LeaderEpoch,
    /// The start offset of the next epoch, or else the log end offset.
    pub end: Offset,
}

/// Returns the offset below which records are committed: the minimum durable end offset over the in-sync replicas.
#[inline]
pub fn high_watermark(log: &PartitionLog) -> Offset {
    log.committed_end()
}

/// Returns the offset below which every transaction has ended and its marker is committed (KIP-98).
#[inline]
pub fn last_stable_offset(log: &PartitionLog) -> Offset {
    log.last_stable_offset(high_watermark(log))
}

/// Returns the end of the largest epoch at or below `epoch`, or `None` if `epoch` is undefined or in the future.
///
/// As in Kafka, the current leader epoch counts even before it has records.
pub(crate) fn end_of_epoch(log: &PartitionLog, epoch: LeaderEpoch) -> Option<EpochEnd> {
    let (epoch, end) = log.all_epochs().end_of(epoch, log.leader_epoch(), log.log_end())?;
    Some(EpochEnd { epoch, end })
}

/// Returns the point at which a reader's log diverges from `log`, or `None` if it is a prefix (KIP-101, KIP-595).
///
/// The reader's log ends at `fetch_offset`, with a record of `last_epoch`. Only epochs with records count here.
#[inline]
pub(crate) fn find_divergence(log: &PartitionLog, last_epoch: LeaderEpoch, fetch_offset: Offset) -> Option<EpochEnd> {
    let epochs = log.all_epochs();
    let starts = epochs.starts();
    let next = starts.partition_point(|start| start.epoch <= last_epoch);

    // Take the largest epoch not above the reader's. If there is none, the reader's epoch ends where the first starts.
    let epoch = if next == 0 { last_epoch } else { starts[next - 1].epoch };
    let end = starts.get(next).map_or(log.log_end(), |start| start.start_offset);
    if epoch == last_epoch && fetch_offset <= end { None } else { Some(EpochEnd { epoch, end }) }
}
