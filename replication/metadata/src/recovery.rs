//! The metadata's knowledge of replicas that may have lost records, and the choice of the most complete log (KIP-966).
//!
//! A crash can cost a replica the end of its log without its broker noticing: a corrupt last commit looks like a torn write, and
//! a restored disk like an earlier crash. So the replicas of a partition without a leader report their logs, and the election
//! compares them.

use alloc::vec::Vec;

use crate::codec::encoded;
use crate::ids::{BrokerId, DirectoryId, LeaderEpoch, PartitionIndex, TopicId};

/// A replica that has missed more truncations than this counts as [ahead](RecoveryState::ahead).
const TRUNCATIONS_MAX: usize = 8;

encoded! {
    /// The extent of a replica's log.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct LogRange {
        /// The log start offset.
        pub start: i64,
        /// The log end offset.
        pub end: i64,
        /// The leader epoch of the last record, or -1.
        pub last_epoch: LeaderEpoch,
        /// Whether batches between the start and the end may be lost.
        pub has_gaps: bool,
        /// The end that a corrupt log is known to have had, or [`i64::MAX`] if the extent of its loss is unknown.
        pub former_end: i64,
    }
}

impl LogRange {
    /// A log that has never had a record.
    pub const EMPTY: Self =
        Self { start: 0, end: 0, last_epoch: LeaderEpoch(-1), has_gaps: false, former_end: i64::MAX };

    fn offset_count(self) -> i64 {
        self.end.saturating_sub(self.start)
    }
}

encoded! {
    /// A replica's report of its log.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct LogReport {
        /// The topic.
        pub topic_id: TopicId,
        /// The partition.
        pub partition: PartitionIndex,
        /// The epoch that the report is based on.
        pub leader_epoch: LeaderEpoch,
        /// The log.
        pub log: LogRange,
        /// Whether the broker has run for long enough that the election need not wait for absent candidates.
        pub has_waited: bool,
    }
}

encoded! {
    /// The part of a partition's state that only failures change.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct RecoveryState {
        /// The leader epoch of the last unclean election, or 0. Committed records of earlier epochs may be truncated.
        pub unclean_epoch: LeaderEpoch,
        /// The replicas that have lost records anywhere in their logs. They keep the rest, but do not follow until they are repaired.
        pub corrupt: Vec<BrokerId>,
        /// The replicas that may have committed records which the candidates lack. They keep their logs until the operator decides.
        pub ahead: Vec<BrokerId>,
        /// The corrupt replicas against whose logs the operator has decided. They do not become `ahead`.
        pub overruled: Vec<BrokerId>,
        /// While there is no leader, the logs that have been reported.
        pub logs: Vec<(BrokerId, LogRange)>,
        /// While there is no leader, the data directories that held candidates and that their brokers have started without.
        pub missing_directories: Vec<(BrokerId, DirectoryId)>,
        /// The truncations of fail-backs, ascending in both fields. A replica that was down may have missed several.
        /// From each offset on, the records from before that epoch are void.
        pub truncations: Vec<(LeaderEpoch, i64)>,
    }
}

impl RecoveryState {
    /// Returns the log that a replica has reported.
    #[must_use]
    pub fn log(&self, broker: BrokerId) -> Option<LogRange> {
        self.logs.iter().find(|(id, _)| *id == broker).map(|(_, log)| *log)
    }

    /// Returns the offset beyond which a log is void if its last record has `last_epoch`.
    #[must_use]
    pub fn truncation_after(&self, last_epoch: LeaderEpoch) -> Option<i64> {
        self.truncations.iter().find(|(epoch, _)| last_epoch < *epoch).map(|(_, end)| *end)
    }

    pub(crate) fn add_truncation(&mut self, epoch: LeaderEpoch, end: i64) {
        self.truncations.retain(|(_, earlier_end)| *earlier_end < end);
        if self.truncations.len() == TRUNCATIONS_MAX {
            self.truncations.remove(0);
        }
        self.truncations.push((epoch, end));
    }

    fn log_or_empty(&self, broker: BrokerId) -> LogRange {
        self.log(broker).unwrap_or(LogRange::EMPTY)
    }

    pub(crate) fn forget_log(&mut self, broker: BrokerId) {
        self.logs.retain(|(id, _)| *id != broker);
    }

    /// Forgets a replica that is removed, emptied or repaired.
    pub(crate) fn forget_replica(&mut self, broker: BrokerId) {
        self.forget_log(broker);
        self.corrupt.retain(|id| *id != broker);
        self.ahead.retain(|id| *id != broker);
        self.overruled.retain(|id| *id != broker);
        self.missing_directories.retain(|(id, _)| *id != broker);
    }

    pub(crate) fn set_ahead(&mut self, broker: BrokerId) {
        if !self.ahead.contains(&broker) {
            self.ahead.push(broker);
        }
    }

    /// Keeps the corrupt replicas whose logs continue beyond that of `leader`, which no other candidate has confirmed.
    pub(crate) fn keep_longer_logs(&mut self, leader: BrokerId) {
        for id in self.corrupt.clone() {
            if self.log_or_empty(id).offset_count() > 0 && self.most_recent(&[leader, id]) == Some(id) {
                self.set_ahead(id);
            }
        }
    }

    /// If all `replicas` are corrupt, returns one that has got back every record which any of them is known to have had.
    pub(crate) fn restored(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        if !replicas.iter().all(|id| self.corrupt.contains(id)) || !self.missing_directories.is_empty() {
            return None;
        }

        let mut ordered = replicas.to_vec();
        ordered.sort_by_key(|id| self.log_or_empty(*id).has_gaps);
        let best = self.most_recent(&ordered)?;

        let log = self.log(best)?;
        let is_covered = |id: &BrokerId| self.log(*id).is_some_and(|other| other.former_end <= log.end);
        (!log.has_gaps && replicas.iter().all(is_covered)).then_some(best)
    }

    /// Has the `others` compare their logs with that of a leader which was corrupt and ahead. They may have the gaps of the previous
    /// leader, which following would not fill.
    pub(crate) fn overrule(&mut self, others: impl Iterator<Item = BrokerId>) {
        self.corrupt = others.collect();
        self.overruled = self.corrupt.clone();
    }

    /// Returns the replica with the most complete log, and the first of equal ones.
    pub(crate) fn most_complete(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        let (corrupt, intact): (Vec<_>, Vec<_>) = replicas.iter().partition(|id| self.corrupt.contains(id));

        // A corrupt log may have lost its beginning, so its end says little. It must span more offsets to be chosen.
        let finalists = corrupt.into_iter().rev().chain(self.most_recent(&intact));
        finalists.max_by_key(|id| self.log_or_empty(*id).offset_count())
    }

    /// Compares logs as Raft does. If any candidate has all committed records, so has the most recent one.
    fn most_recent(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        // A log that retention has emptied may have no epoch, but only committed records are deleted.
        let committed = replicas.iter().map(|id| self.log_or_empty(*id).start).max()?;
        replicas.iter().copied().rev().max_by_key(|id| {
            let log = self.log_or_empty(*id);
            (log.end >= committed, log.last_epoch, log.end)
        })
    }
}
