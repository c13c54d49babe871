//! The decisions of a fail-over and a fail-back, without I/O. [`corelog_wire::mirror`] has the phases.
//!
//! Invariants:
//! - A step depends only on a topic's stored state, and on logs that were read with its epoch. Any process can take it.
//! - A topic becomes writable, or follows again, only without open transactions. No transaction therefore has batches under
//!   two producer ids.
//! - Both clusters use the offsets after a fork for the same abort markers, so a fail-back resumes behind those.

use corelog_metadata::limits::ENTRY_BYTES_MAX;
use corelog_wire::mirror::{Fork, MirrorState, Phase};

/// The room for forks in the metadata entry of a truncation. The rest is for the names of the configs, and later partitions.
const FORK_BYTES_MAX: usize = ENTRY_BYTES_MAX - (64 << 10);

/// The next action for a topic that is failing over or back.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Store this state.
    Enter(MirrorState),
    /// Save the records beyond the forks, and enter [`Phase::Truncating`] with each [`truncation_point`].
    Save,
    /// Abort the open transactions.
    Abort,
    /// Bring the group offsets within the logs, and then store this last state.
    Finish(MirrorState),
}

/// Returns whether a fail-over or a fail-back has begun and not ended.
pub(super) fn is_switching(phase: Phase) -> bool {
    matches!(phase, Phase::Fencing | Phase::Aborting | Phase::Saving | Phase::Truncating)
}

pub(super) fn is_writable(phase: Phase) -> bool {
    matches!(phase, Phase::CutOver | Phase::FailedOver)
}

/// Returns the state after `state`, with the same time of the fork.
pub(super) fn successor(state: &MirrorState, phase: Phase, forks: Vec<Fork>) -> MirrorState {
    MirrorState { epoch: state.epoch.saturating_add(1), phase, forked_ms: state.forked_ms, forks }
}

/// Returns the state that records new forks. Those that do not fit are left out, which rules out only the fail-back.
pub(super) fn forked(state: &MirrorState, phase: Phase, forks: Vec<Fork>, now_ms: i64) -> MirrorState {
    let mut next = MirrorState { forked_ms: now_ms, ..successor(state, phase, forks) };
    if next.to_string().len() + next.forks.len() * size_of::<i64>() > FORK_BYTES_MAX {
        next.forks.clear();
    }
    next
}

/// Returns the first state of a former primary whose copy is now writable and has the state `primary`.
pub(super) fn begin_fail_back(former: &MirrorState, primary: &MirrorState, partitions: usize) -> MirrorState {
    // No record was copied from a partition that the standby did not have.
    let mut forks = primary.forks.clone();
    forks.resize(partitions, Fork::at(0));

    // Of two topics that name each other as their source, the higher epoch thereby marks the later primary.
    let epoch = former.epoch.max(primary.epoch).saturating_add(1);
    MirrorState { epoch, phase: Phase::Saving, forked_ms: primary.forked_ms, forks }
}

/// Returns the next step, unless the topic is not switching. `logs` describes the current end of each partition.
pub(super) fn next_step(state: &MirrorState, logs: &[Fork], now_ms: i64) -> Option<Step> {
    let mut forks = state.forks.clone();
    let last = match state.phase {
        Phase::Following | Phase::CutOver | Phase::FailedOver | Phase::Saved => return None,
        Phase::Fencing => return Some(Step::Enter(forked(state, Phase::Aborting, logs.to_vec(), now_ms))),
        Phase::Saving => return Some(Step::Save),
        Phase::Aborting => {
            // A new leader may have committed a last import that its predecessor did not have.
            for (fork, log) in forks.iter_mut().zip(logs) {
                if log.markers_end() != fork.markers_end() {
                    *fork = *log;
                }
            }
            successor(state, Phase::FailedOver, state.forks.clone())
        }
        Phase::Truncating => {
            // The standby never saw a transaction whose records were deleted early. Its marker would displace a record.
            for (fork, log) in forks.iter_mut().zip(logs) {
                if log.markers_end() > fork.markers_end() {
                    *fork = Fork::at(0);
                }
            }
            successor(state, Phase::Following, Vec::new())
        }
    };

    Some(if forks != state.forks {
        Step::Enter(successor(state, state.phase, forks))
    } else if logs.iter().any(|log| log.open > 0) {
        Step::Abort
    } else {
        Step::Finish(last)
    })
}

/// A partition of a former primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct FormerLog {
    /// Its log start offset.
    pub(super) start: i64,
    /// Its current end.
    pub(super) log: Fork,
    /// Whether its last batch before the fork differs from the new primary's.
    pub(super) is_rewritten: bool,
    /// No replica has compacted with records from this offset on. `None` if one did not tell.
    pub(super) uncompacted_from: Option<i64>,
    /// Whether the new primary may have removed tombstones that it received after the fork.
    pub(super) may_miss_tombstones: bool,
}

/// Returns the point up to which a former primary keeps its log.
///
/// # Errors
/// The reason that the whole partition must be copied again.
pub(super) fn truncation_point(fork: Fork, former: FormerLog) -> Result<Fork, &'static str> {
    if former.is_rewritten || (former.log.end < fork.end && former.log.open > 0) {
        return Err("it has lost records that were copied");
    }
    // Replicas that still have the fork would otherwise differ from those that cannot return to it.
    if former.start > fork.end {
        return Err("it has deleted the records up to the fork");
    }
    if former.may_miss_tombstones {
        return Err("the fork is older than delete.retention.ms");
    }
    if former.log.end <= fork.end {
        return Ok(fork);
    }

    // A record that is now removed or aborted may have replaced an earlier one.
    match former.uncompacted_from {
        Some(offset) if offset <= fork.stable => Ok(fork),
        Some(_) => Err("it may have been compacted beyond the fork"),
        None => Err("it is compacted, and a replica is out of sync"),
    }
}

#[cfg(test)]
mod tests;
