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
        /// The leader epoch before that, or -1, and its end offset.
        pub previous_epoch: (LeaderEpoch, i64),
        /// Whether batches between the start and the end may be lost.
        pub has_gaps: bool,
        /// Whether a repair may yet bring them back.
        pub is_repairing: bool,
        /// The end that a corrupt log is known to have had, or [`i64::MAX`] if the extent of its loss is unknown.
        pub former_end: i64,
    }
}

impl LogRange {
    /// A log that has never had a record.
    pub const EMPTY: Self = Self {
        start: 0,
        end: 0,
        last_epoch: LeaderEpoch(-1),
        previous_epoch: (LeaderEpoch(-1), 0),
        has_gaps: false,
        is_repairing: false,
        former_end: i64::MAX,
    };

    fn offset_count(self) -> i64 {
        self.end.saturating_sub(self.start)
    }

    /// Returns whether `other` is known to be a prefix of this log, apart from gaps and deleted records.
    ///
    /// A more recent log need not continue `other`, whose records a later leader may have committed without appending any.
    fn continues(self, other: Self) -> bool {
        if other.offset_count() == 0 {
            return other.end <= self.end;
        }
        let epochs = [self.previous_epoch, (self.last_epoch, self.end)];
        epochs.iter().any(|&(epoch, end)| epoch == other.last_epoch && other.end <= end)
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
        /// The corrupt replicas that were absent when the others gave up records, each with the offset at which it must truncate.
        pub diverged: Vec<(BrokerId, i64)>,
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
        self.diverged.retain(|(id, _)| *id != broker);
        self.missing_directories.retain(|(id, _)| *id != broker);
    }

    /// Returns the offset from which a replica may differ from the others because records were given up.
    #[must_use]
    pub fn diverged_at(&self, broker: BrokerId) -> Option<i64> {
        self.diverged.iter().find(|(id, _)| *id == broker).map(|(_, offset)| *offset)
    }

    pub(crate) fn set_diverged(&mut self, broker: BrokerId, offset: i64) {
        match self.diverged.iter_mut().find(|(id, _)| *id == broker) {
            Some((_, known)) => *known = offset.min(*known),
            None => self.diverged.push((broker, offset)),
        }
        self.set_corrupt(broker);
    }

    pub(crate) fn set_corrupt(&mut self, broker: BrokerId) {
        if !self.corrupt.contains(&broker) {
            self.corrupt.push(broker);
        }
    }

    /// Makes the log of `leader` the partition's. If it still has records that were given up, the other `replicas` fetch them.
    pub(crate) fn accept_log(&mut self, leader: BrokerId, replicas: &[BrokerId]) {
        if let Some(offset) = self.diverged_at(leader) {
            for id in replicas {
                self.set_diverged(*id, offset);
            }
        }
        self.forget_replica(leader);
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

    /// Iterates over the corrupt replicas that can be elected without the operator once they are repaired.
    pub(crate) fn restorable(&self) -> impl Iterator<Item = BrokerId> {
        self.corrupt.iter().copied().filter(|id| !self.overruled.contains(id) && self.diverged_at(*id).is_none())
    }

    /// Returns the corrupt replica among `available` that should lead in place of `candidate`, possibly after its repair.
    ///
    /// Its further records may be committed, since the candidate may have lost them unnoticed.
    #[must_use]
    pub fn longer_than(&self, candidate: BrokerId, available: &[BrokerId], may_wait: bool) -> Option<BrokerId> {
        let shorter = self.log(candidate)?;
        let is_longer = |id: &BrokerId| {
            let log = self.log_or_empty(*id);
            let is_usable = log.former_end < i64::MAX && (!log.has_gaps || (log.is_repairing && may_wait));
            is_usable && log.end > shorter.end && log.continues(shorter)
        };
        self.most_recent_preferring_whole(self.restorable().filter(|id| available.contains(id)).filter(is_longer))
    }

    /// If corruption has left no candidate, returns a replica with every record that the corrupt ones are known to have had.
    pub(crate) fn restored(&self, replicas: &[BrokerId]) -> Option<BrokerId> {
        if replicas.iter().any(|id| self.log(*id).is_none()) || !self.missing_directories.is_empty() {
            return None;
        }

        // The last candidate is among the corrupt replicas. An intact one may have left the ISR only during the outage.
        let newest = self.log(self.most_recent(&self.corrupt)?)?;
        let continuing = replicas.iter().copied().filter(|id| self.log_or_empty(*id).continues(newest));
        let best = self.most_recent_preferring_whole(continuing)?;

        let log = self.log(best)?;
        let is_covered = |id: &BrokerId| self.log_or_empty(*id).former_end <= log.end;
        (!log.has_gaps && self.corrupt.iter().all(is_covered)).then_some(best)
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

    /// Like [`Self::most_recent`], but chooses a log without gaps from equal ones.
    fn most_recent_preferring_whole(&self, replicas: impl Iterator<Item = BrokerId>) -> Option<BrokerId> {
        let mut ordered: Vec<_> = replicas.collect();
        ordered.sort_by_key(|id| self.log_or_empty(*id).has_gaps);
        self.most_recent(&ordered)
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
