//! Decides how much of its log a replica keeps after it has lost a part of its journal.
//!
//! The lost entries may have been batches or a truncation. So the log is kept up to its first gap, and as far as its leader epochs
//! are the leader's at every offset. It is then a prefix of the leader's log, like that of any follower.

use corelog_base::types::{LeaderEpoch, Offset};
use corelog_metadata::RecoveryState;
use corelog_storage::log::partition_log::PartitionLog;

use crate::offsets::high_watermark;
use crate::rpc::LogOutline;

/// The next step of such a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejoin {
    Follow,
    Truncate(Offset),
    /// It is emptied.
    Reset,
}

pub(crate) fn outline(log: &PartitionLog) -> LogOutline {
    LogOutline {
        leader_epoch: log.leader_epoch().0,
        offsets: log.log_start()..log.log_end(),
        epochs: log.epochs().starts().iter().map(|it| (it.epoch.0, it.start_offset)).collect(),
        gaps: log.gaps().collect(),
        compacted_end: log.compaction().compacted_end,
    }
}

/// Returns the end of a log without the records that a fail-back has voided.
pub(crate) fn valid_end(log: &PartitionLog, recovery: &RecoveryState) -> Offset {
    let fork = log.epochs().latest().and_then(|epoch| recovery.truncation_after(epoch));
    fork.map_or(log.log_end(), |fork| log.log_end().min(Offset(fork)))
}

/// Returns whether `log` has valid records that the leader has lost: within the leader's log, or committed ones after it whose loss
/// no unclean election has accepted.
pub(crate) fn is_ahead(log: &PartitionLog, leader: &LogOutline, recovery: &RecoveryState) -> bool {
    let Some(last_epoch) = log.epochs().latest() else { return false };
    let end = valid_end(log, recovery);
    let fills_gap = leader.gaps.iter().any(|gap| {
        let from = gap.start.max(log.log_start());
        log.segments().iter().any(|it| it.len > 0 && it.base_offset.max(from) < it.next_offset.min(gap.end).min(end))
    });

    let next_epoch = leader.epochs.iter().find(|(epoch, _)| *epoch > last_epoch.0);
    let leader_end = next_epoch.map_or(leader.offsets.end, |(_, start)| *start);
    fills_gap
        || (last_epoch >= recovery.unclean_epoch && leader_end.max(log.log_start()) < high_watermark(log).min(end))
}

/// Returns the lowest offset at which a corrupt log may have lost a batch. Replay cannot tell that from a gap that was copied.
pub(crate) fn first_possible_gap(log: &PartitionLog) -> Option<Offset> {
    let sparse = log.segments().iter().filter(|it| it.has_gaps).map(|it| it.base_offset);
    sparse.chain(log.gaps().map(|gap| gap.start)).min()
}

/// `given_up` is the first offset that the other replicas have given up in the absence of this one.
pub(crate) fn plan(log: &PartitionLog, leader: &LogOutline, given_up: Option<Offset>) -> Rejoin {
    if log.log_start() > leader.offsets.start {
        return Rejoin::Reset;
    }

    let leader_epoch_at =
        |offset| leader.epochs.iter().rfind(|(_, start)| *start <= offset).map(|it| LeaderEpoch(it.0));
    let changes = log.epochs().starts().iter().map(|it| it.start_offset).chain(leader.epochs.iter().map(|it| it.1));
    let diverged =
        changes.map(|at| at.max(leader.offsets.start)).filter(|at| log.epochs().epoch_at(*at) != leader_epoch_at(*at));

    let end = diverged
        .chain(first_possible_gap(log))
        .chain(given_up)
        .fold(leader.offsets.end.min(log.log_end()), Offset::min);

    // The leader may have removed tombstones that the kept records need, and the discarded records may have replaced others.
    let compacted_end = leader.compacted_end.max(log.compaction().compacted_end);
    let ends_too_early = log.config().cleanup_policy.compact && end < compacted_end;

    // A rebuild precedes this, so it has failed if it is still needed.
    if end <= leader.offsets.start || ends_too_early || log.needs_rebuild() {
        Rejoin::Reset
    } else if end < log.log_end() {
        Rejoin::Truncate(end)
    } else {
        Rejoin::Follow
    }
}
