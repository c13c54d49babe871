//! Partition state and its transitions: ISR changes, elections (KIP-966) and reassignments (KIP-455).
//!
//! Invariants:
//! - The ISR and the eligible leader replicas (ELR) are disjoint subsets of the replicas. Their members, the
//!   *candidates*, have stored every committed record. An ELR member may have lost some in a crash: see [`crate::recovery`].
//! - ISR members are *available*: unfenced, and not in an offline log directory. The leader is in the ISR, and the ISR is empty if there is no leader.
//! - The ELR is empty unless the ISR is below the minimum, in which case the high watermark does not advance.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use smallvec::SmallVec;

use crate::broker::BrokerImage;
use crate::codec::{DecodeError, EncodeError, Field, encoded};
use crate::error::ApplyError;
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId};
use crate::limits;
use crate::recovery::{LogReport, RecoveryState};

/// Distinct broker ids. Short lists are stored inline.
pub type BrokerList = SmallVec<BrokerId, 4>;

/// The replicas, leader and ISR of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAssignment {
    /// The partition index.
    pub index: PartitionIndex,
    /// The replicas, preferred leader first. During a reassignment, the target followed by `removing`.
    pub replicas: BrokerList,
    /// The leader, or `None` if the partition is offline.
    pub leader: Option<BrokerId>,
    /// Bumped when the leader changes or restarts, and when a replica is removed, reset or moved to another shard.
    pub leader_epoch: LeaderEpoch,
    /// Bumped on every change to the partition.
    pub partition_epoch: PartitionEpoch,
    /// The in-sync replicas.
    pub isr: BrokerList,
    /// The replicas outside the ISR that have every committed record.
    pub elr: BrokerList,
    /// While there is no leader, the last leader and the former candidates that may have lost unsynced records.
    pub last_known_elr: BrokerList,
    /// The replicas that cancelling the current reassignment removes.
    pub adding: BrokerList,
    /// The replicas that completing the current reassignment removes.
    pub removing: BrokerList,
    /// The non-zero values of [`Self::assigned_at`].
    pub assigned: SmallVec<(BrokerId, u64), 1>,
    /// The brokers that have moved their replica to a shard of their choice. An entry outlives the replica, so that a later
    /// replica is created on the shard that removes the files of this one.
    pub shards: Vec<ShardAssignment>,
    /// The known losses of records.
    pub recovery: RecoveryState,
}

encoded! {
    /// The shard that a broker has chosen for a partition.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct ShardAssignment {
        /// The broker.
        pub broker: BrokerId,
        /// Has no effect while the broker lacks this shard.
        pub shard: u16,
        /// The offset of the entry that chose it.
        pub since: u64,
    }
}

impl PartitionAssignment {
    /// Returns a new partition that is led by its first replica and has all replicas in the ISR.
    #[must_use]
    pub fn new(index: PartitionIndex, replicas: &[BrokerId]) -> Self {
        Self {
            index,
            replicas: replicas.into(),
            leader: replicas.first().copied(),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
            isr: replicas.into(),
            elr: BrokerList::new(),
            last_known_elr: BrokerList::new(),
            adding: BrokerList::new(),
            removing: BrokerList::new(),
            assigned: SmallVec::new(),
            shards: Vec::new(),
            recovery: RecoveryState::default(),
        }
    }

    /// Returns a new partition with the same index, replicas, leader and epochs.
    pub(crate) fn without_replica_state(&self) -> Self {
        let Self { index, leader, leader_epoch, partition_epoch, .. } = *self;
        Self { leader, leader_epoch, partition_epoch, ..Self::new(index, &self.replicas) }
    }

    /// Returns the shard that `broker` has chosen, unless it has never moved this partition.
    #[inline]
    #[must_use]
    pub fn shard_assignment(&self, broker: BrokerId) -> Option<&ShardAssignment> {
        self.shards.iter().find(|assignment| assignment.broker == broker)
    }

    /// Returns the offset of the entry that added or reset a replica, or 0 if it was created with the partition.
    #[must_use]
    pub fn assigned_at(&self, broker: BrokerId) -> u64 {
        self.assigned.iter().find(|(id, _)| *id == broker).map_or(0, |(_, offset)| *offset)
    }

    /// Returns whether `broker` still has the replica that it had at metadata offset `identity`.
    #[must_use]
    pub fn has_replica(&self, broker: BrokerId, identity: u64) -> bool {
        self.replicas.contains(&broker) && self.assigned_at(broker) <= identity
    }

    /// Returns whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Returns the replica count that the partition had before the current reassignment, if any.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.replicas.len() - self.adding.len()
    }

    /// Returns the replicas that remain when the current reassignment, if any, completes.
    pub fn target(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas.iter().copied().filter(|id| !self.removing.contains(id))
    }

    /// Returns whether cancelling the current reassignment keeps an in-sync replica or, without a leader, an ELR member.
    #[must_use]
    pub fn can_cancel_reassignment(&self) -> bool {
        let best = if self.isr.is_empty() { &self.elr } else { &self.isr };
        best.is_empty() || best.iter().any(|id| !self.adding.contains(id))
    }

    /// Returns whether `broker` is in the ISR or the ELR.
    #[must_use]
    pub fn is_candidate(&self, broker: BrokerId) -> bool {
        self.isr.contains(&broker) || self.elr.contains(&broker)
    }

    /// Returns the replicas that an unclean election chooses from.
    pub(crate) fn unclean_choices(&self) -> &[BrokerId] {
        if self.leader.is_some() { &self.recovery.ahead } else { &self.replicas }
    }

    /// Checks the invariants that do not depend on the rest of the image.
    pub(crate) fn check(&self) -> Result<(), ApplyError> {
        check_replicas(&self.replicas, limits::REPLICAS_WHILE_REASSIGNING_MAX)?;

        let is_subset = |list: &[BrokerId]| list.iter().all(|id| self.replicas.contains(id)) && is_distinct(list);
        let assigned: BrokerList = self.assigned.iter().map(|(id, _)| *id).collect();
        let lists = [&self.isr, &self.elr, &self.last_known_elr, &self.adding, &self.removing, &assigned];
        if !lists.into_iter().all(|list| is_subset(list))
            || self.elr.iter().any(|id| self.isr.contains(id))
            || self.adding.len().max(self.removing.len()) == self.replicas.len()
        {
            return Err(ApplyError::Malformed("inconsistent replica state"));
        }

        if !self.leader.map_or(self.isr.is_empty(), |leader| self.isr.contains(&leader)) {
            return Err(ApplyError::Malformed("a leader is not among the in-sync replicas"));
        }
        if self.leader_epoch.0 < 0 || self.partition_epoch.0 < 0 {
            return Err(ApplyError::Malformed("an epoch is negative"));
        }
        Ok(())
    }
}

/// Encodes a new partition: the fields that `without_replica_state` keeps.
impl Field for PartitionAssignment {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        (self.index, self.leader.map_or(-1, |id| id.0)).write(out)?;
        (self.leader_epoch, self.partition_epoch).write(out)?;
        self.replicas.write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let (index, leader): (_, i32) = Field::read(input)?;
        let (leader_epoch, partition_epoch) = Field::read(input)?;
        let leader = (leader != -1).then_some(BrokerId(leader));
        Ok(Self { leader, leader_epoch, partition_epoch, ..Self::new(index, &BrokerList::read(input)?) })
    }
}

pub(crate) fn check_replicas(replicas: &[BrokerId], count_max: usize) -> Result<(), ApplyError> {
    if replicas.is_empty() || replicas.len() > count_max {
        return Err(ApplyError::Malformed("invalid replica count"));
    }
    if replicas.iter().any(|id| id.0 < 0) || !is_distinct(replicas) {
        return Err(ApplyError::Malformed("negative or duplicate replica id"));
    }
    Ok(())
}

fn is_distinct(ids: &[BrokerId]) -> bool {
    ids.iter().enumerate().all(|(at, id)| !ids[..at].contains(id))
}

encoded! {
    /// A leader's request to change the ISR of one partition.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct IsrChange {
        /// The topic.
        pub topic_id: TopicId,
        /// The partition.
        pub partition: PartitionIndex,
        /// The epoch that the change is based on.
        pub partition_epoch: PartitionEpoch,
        /// The replicas to add, each with the broker epoch in which it caught up (KIP-903).
        pub add: Vec<(BrokerId, BrokerEpoch)>,
        /// The followers to remove.
        pub remove: Vec<BrokerId>,
    }
}

encoded! {
    /// A leader's request to hand one partition over to a follower.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct LeaderTransfer {
        /// The topic.
        pub topic_id: TopicId,
        /// The partition.
        pub partition: PartitionIndex,
        /// The epoch in which the requesting broker leads.
        pub leader_epoch: LeaderEpoch,
        /// The next leader.
        pub successor: BrokerId,
    }
}

encoded! {
    /// A broker's request to move its replica of one partition to another shard.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct ShardMove {
        /// The topic.
        pub topic_id: TopicId,
        /// The partition.
        pub partition: PartitionIndex,
        /// The epoch that the request is based on.
        pub leader_epoch: LeaderEpoch,
        /// The destination.
        pub shard: u16,
    }
}

/// The records that a replica may have lost in a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    None,
    /// Only records above the high watermark, unless the disk has failed unnoticed.
    Uncommitted,
    /// Committed records that were not yet synced.
    Unsynced,
    /// Any record.
    Unbounded,
}

/// A change to one partition. The mutators may break the invariants; [`Self::finish`] restores them.
pub(crate) struct Transition<'a> {
    old: &'a PartitionAssignment,
    new: PartitionAssignment,
    brokers: &'a BTreeMap<BrokerId, BrokerImage>,
    /// The replicas of `old` that need an offline log directory.
    offline: BrokerList,
    /// `min.insync.replicas`, not capped at the replication factor.
    min_isr: usize,
    /// The offset of the entry being applied.
    offset: u64,
    /// See [`crate::MetadataImage::tracks_recovery`].
    tracks_recovery: bool,
    /// Whether an election waits for the ELR members and corrupt replicas that are not available, and for repairs.
    awaits_absent: bool,
    bumps_leader_epoch: bool,
    bumps_partition_epoch: bool,
}

/// A leader or partition epoch would overflow.
pub(crate) struct EpochOverflow;

impl<'a> Transition<'a> {
    pub(crate) fn new(
        old: &'a PartitionAssignment,
        brokers: &'a BTreeMap<BrokerId, BrokerImage>,
        min_isr: usize,
        offset: u64,
    ) -> Self {
        Self {
            old,
            new: old.clone(),
            brokers,
            offline: BrokerList::new(),
            min_isr,
            offset,
            tracks_recovery: false,
            awaits_absent: true,
            bumps_leader_epoch: false,
            bumps_partition_epoch: false,
        }
    }

    /// Treats these replicas like those of fenced brokers (KIP-858).
    pub(crate) fn set_offline(&mut self, replicas: BrokerList) {
        self.offline = replicas;
    }

    pub(crate) fn set_tracks_recovery(&mut self, tracks_recovery: bool) {
        self.tracks_recovery = tracks_recovery;
    }

    fn is_available(&self, id: BrokerId) -> bool {
        self.brokers.get(&id).is_some_and(|broker| !broker.is_fenced) && !self.offline.contains(&id)
    }

    pub(crate) fn bump_leader_epoch(&mut self) {
        self.bumps_leader_epoch = true;
    }

    pub(crate) fn raise_leader_epoch_above(&mut self, epoch: LeaderEpoch) {
        self.new.leader_epoch = self.new.leader_epoch.max(epoch);
        self.bump_leader_epoch();
    }

    /// Starts a leader epoch whose log begins with only the records below `end`.
    pub(crate) fn truncate(&mut self, end: i64) {
        self.bump_leader_epoch();
        self.new.recovery.logs.clear();
        if end > 0 {
            return self.new.recovery.add_truncation(LeaderEpoch(self.old.leader_epoch.0.saturating_add(1)), end);
        }

        // A log without records has no epoch that tells whether its offsets are void, but it has an identity.
        self.new.recovery.truncations.clear();
        for &id in &self.old.replicas {
            self.assign(id);
        }
    }

    /// Clears the ELR, unless it holds the only candidates.
    pub(crate) fn clear_elr(&mut self) {
        if !self.new.isr.is_empty() {
            self.new.elr.clear();
        }
    }

    /// Moves an ISR member to the ELR, where it stays if the ISR ends up below the minimum.
    fn shrink_isr(&mut self, id: BrokerId) {
        if remove(&mut self.new.isr, id) {
            self.new.elr.push(id);
        }
    }

    fn expand_isr(&mut self, id: BrokerId) {
        remove(&mut self.new.elr, id);
        insert(&mut self.new.isr, id);
        self.new.recovery.ahead.retain(|other| *other != id);
    }

    /// Removes a replica from the candidates.
    fn disqualify(&mut self, id: BrokerId) {
        remove(&mut self.new.isr, id);
        remove(&mut self.new.elr, id);
    }

    /// Gives a replica a new identity, which makes its broker start from an empty log.
    fn assign(&mut self, id: BrokerId) {
        self.new.assigned.retain(|(other, _)| *other != id);
        self.new.assigned.push((id, self.offset));
        self.new.recovery.forget_replica(id);
    }

    fn remove_replica(&mut self, id: BrokerId) {
        self.disqualify(id);
        let new = &mut self.new;
        for list in [&mut new.replicas, &mut new.last_known_elr, &mut new.adding, &mut new.removing] {
            remove(list, id);
        }
        new.assigned.retain(|(other, _)| *other != id);
        new.recovery.forget_replica(id);
        self.bump_leader_epoch();
    }

    /// Handles the registration of a new process of a replica's broker.
    pub(crate) fn restart(&mut self, id: BrokerId, loss: Loss) {
        // The new process must not append in the epoch of the old one, whose last records it may have lost.
        let is_sole = self.new.replicas.len() == 1;
        if self.new.leader == Some(id) && !(is_sole && loss == Loss::None) {
            self.bump_leader_epoch();
        }

        self.new.recovery.forget_log(id);

        let has_other_candidate = self.new.isr.iter().chain(&self.new.elr).any(|other| *other != id);
        match loss {
            _ if is_sole => {}
            Loss::None | Loss::Uncommitted => {}
            Loss::Unsynced if !self.new.is_candidate(id) => {}
            Loss::Unsynced if has_other_candidate => {
                self.disqualify(id);
                if self.tracks_recovery {
                    insert(&mut self.new.last_known_elr, id);
                }
            }

            // All candidates have crashed, so the election compares the remainders of their logs.
            Loss::Unsynced if self.tracks_recovery => {
                for other in &self.old.last_known_elr {
                    insert(&mut self.new.elr, *other);
                }
            }
            Loss::Unbounded if self.tracks_recovery => {
                self.disqualify(id);
                remove(&mut self.new.last_known_elr, id);
                self.new.recovery.set_corrupt(id);
            }

            // The rules of release 0.4.0.
            Loss::Unsynced => {}
            Loss::Unbounded => {
                let was_last_candidate = !has_other_candidate && self.new.is_candidate(id);
                self.disqualify(id);
                if has_other_candidate {
                    self.assign(id);
                } else if was_last_candidate {
                    // No replica is known to be complete. An unclean election should prefer any of the others.
                    self.new.last_known_elr = self.new.replicas.clone();
                }
                remove(&mut self.new.last_known_elr, id);
            }
        }
    }

    /// Handles a broker's registration with the data directory `new` in place of `old`. A candidacy belongs to its directory.
    pub(crate) fn change_directory(&mut self, id: BrokerId, old: DirectoryId, new: DirectoryId) {
        if self.new.is_candidate(id) {
            self.new.recovery.missing_directories.push((id, old));
        }
        self.disqualify(id);
        remove(&mut self.new.last_known_elr, id);
        self.new.recovery.ahead.retain(|other| *other != id);

        // Without a leader, nothing was committed while the directory was missing.
        let recovery = &mut self.new.recovery;
        if recovery.missing_directories.contains(&(id, new)) && !recovery.corrupt.contains(&id) {
            recovery.missing_directories.retain(|(other, _)| *other != id);
            self.new.elr.push(id);
        }
    }

    /// Applies one report of [`crate::MetadataRecord::ReportLogs`].
    pub(crate) fn report_log(&mut self, id: BrokerId, report: &LogReport) {
        if self.old.leader_epoch != report.leader_epoch || !self.old.replicas.contains(&id) || !self.is_available(id) {
            return;
        }

        if self.old.leader.is_some() {
            // The leader cannot have committed anything without this candidate, but the others may have copied its log.
            if self.old.is_candidate(id) {
                self.elect_alone(id);
            } else {
                self.new.recovery.set_ahead(id);
            }
            return;
        }

        if self.old.recovery.log(id) != Some(report.log) {
            self.new.recovery.forget_log(id);
            self.new.recovery.logs.push((id, report.log));
        }
        self.awaits_absent = !(report.has_waited && self.old.is_candidate(id));
    }

    /// Makes a replica the only candidate, and so the leader.
    fn elect_alone(&mut self, id: BrokerId) {
        self.new.isr.clear();
        self.new.elr.clear();
        self.expand_isr(id);
    }

    /// Returns the available ones of `members`, in the order of the replicas.
    fn available(&self, members: &[BrokerId]) -> BrokerList {
        self.new.replicas.iter().copied().filter(|id| members.contains(id) && self.is_available(*id)).collect()
    }

    /// Lets the most complete available ELR member take over from an empty ISR, unless logs are still awaited. A corrupt
    /// replica with a longer log takes precedence.
    fn elect_from_elr(&mut self) {
        if self.new.elr.is_empty() {
            return self.elect_restored();
        }

        let PartitionAssignment { elr, recovery, .. } = &self.new;
        let available = self.available(elr);
        let corrupt = self.available(&recovery.corrupt);
        let has_absent = available.len() < elr.len() || recovery.restorable().any(|id| !corrupt.contains(&id));
        let must_compare = self.tracks_recovery && (has_absent || elr.len() + corrupt.len() > 1);
        let lacks_report = available.iter().chain(&corrupt).any(|id| recovery.log(*id).is_none());
        if must_compare && (lacks_report || (self.awaits_absent && has_absent)) {
            return;
        }

        let Some(mut leader) = recovery.most_complete(&available) else { return };
        if let Some(longer) = recovery.longer_than(leader, &corrupt, self.awaits_absent) {
            if recovery.log(longer).is_some_and(|log| log.has_gaps) {
                return;
            }
            leader = longer;
        }

        if must_compare && available.len() == 1 {
            self.new.recovery.keep_longer_logs(leader);
        }
        self.new.recovery.forget_replica(leader);
        self.expand_isr(leader);
    }

    /// Ends an outage in which all candidates have lost records, once a replica has got them back from the others.
    fn elect_restored(&mut self) {
        if let Some(id) = self.new.recovery.restored(&self.new.replicas)
            && self.is_available(id)
        {
            self.new.recovery.accept_log(id, &self.new.replicas);
            self.expand_isr(id);
        }
    }

    /// Applies a leader's ISR change, unless it is based on an older partition epoch.
    pub(crate) fn alter_isr(&mut self, leader: BrokerId, change: &IsrChange) {
        if self.old.leader != Some(leader) || self.old.partition_epoch != change.partition_epoch {
            return;
        }
        // The new epoch tells the leader that this change is decided, even if it has no other effect.

        self.bumps_partition_epoch = true;
        for id in change.remove.iter().filter(|id| **id != leader) {
            self.shrink_isr(*id);
        }
        for (id, epoch) in &change.add {
            // A broker that has restarted since it caught up may have lost records (KIP-903).
            let is_current = self.brokers.get(id).is_some_and(|broker| !broker.is_fenced && broker.epoch == *epoch);
            if is_current && self.new.replicas.contains(id) {
                self.expand_isr(*id);
            }
        }
    }

    pub(crate) fn elect_preferred(&mut self) {
        let preferred = self.new.replicas[0];
        if self.new.isr.contains(&preferred) {
            self.new.leader = Some(preferred);
        }
    }

    pub(crate) fn transfer_leader(&mut self, leader: BrokerId, transfer: &LeaderTransfer) {
        let is_current = self.old.leader == Some(leader) && self.old.leader_epoch == transfer.leader_epoch;
        if is_current && self.new.isr.contains(&transfer.successor) {
            self.new.leader = Some(transfer.successor);
        }
    }

    pub(crate) fn move_to_shard(&mut self, broker: BrokerId, request: &ShardMove) {
        if self.old.leader_epoch != request.leader_epoch || !self.new.replicas.contains(&broker) {
            return;
        }
        self.new.shards.retain(|assignment| assignment.broker != broker);
        self.new.shards.push(ShardAssignment { broker, shard: request.shard, since: self.offset });

        // Subscriptions, calls and ISR proposals are ordered only within one shard and one leader epoch.
        self.bump_leader_epoch();
    }

    /// Elects the most complete available replica if there is no leader, and otherwise one that is ahead. Committed records may be
    /// lost.
    pub(crate) fn elect_unclean(&mut self) {
        // A clean election is under way.
        if self.old.leader.is_none() && self.tracks_recovery && !self.available(&self.new.elr).is_empty() {
            self.awaits_absent = false;
            return;
        }

        // Of equal logs, prefer the last known ELR, and then the replicas that predate a reassignment.
        let mut available = self.available(self.old.unclean_choices());
        available.sort_by_key(|id| (!self.new.last_known_elr.contains(id), self.new.adding.contains(id)));
        let Some(id) = self.new.recovery.most_complete(&available) else { return };

        if self.old.leader.is_some() && self.old.recovery.corrupt.contains(&id) {
            self.new.recovery.overrule(self.old.replicas.iter().copied().filter(|other| *other != id));
        }
        self.elect_alone(id);
        self.new.recovery.accept_log(id, &self.new.replicas);
        self.new.recovery.ahead.clear();
        if self.tracks_recovery {
            self.new.recovery.unclean_epoch = LeaderEpoch(self.old.leader_epoch.0.saturating_add(1));
        }
    }

    /// Empties a replica, if it still has the identity `assigned_at` and can fetch from another one.
    pub(crate) fn reset_replica(&mut self, id: BrokerId, assigned_at: u64) {
        let has_source = self.new.isr.iter().any(|other| *other != id);
        if has_source && self.new.replicas.contains(&id) && self.new.assigned_at(id) == assigned_at {
            self.disqualify(id);
            self.assign(id);
            self.bump_leader_epoch();
        }
    }

    /// Has the unavailable replicas fetch their logs again from `offset`, where the others give up records without asking them.
    pub(crate) fn give_up(&mut self, offset: i64) {
        // Without a leader, they may have the only complete logs.
        if self.old.leader.is_none() {
            return;
        }

        for &id in &self.old.replicas {
            if !self.is_available(id) {
                self.disqualify(id);
                self.new.recovery.set_diverged(id, offset);
                // The leader must forget its progress.
                self.bump_leader_epoch();
            }
        }
    }

    /// Makes a corrupt replica an ordinary one that is out of sync. Without a leader, the election must still know of its loss.
    pub(crate) fn end_repair(&mut self, id: BrokerId) {
        if self.old.leader.is_some() && self.old.recovery.corrupt.contains(&id) {
            self.new.recovery.forget_replica(id);
            // The leader must forget the progress that the replica had before its loss.
            self.bump_leader_epoch();
        }
    }

    /// Starts a reassignment, or replaces the target of the current one.
    pub(crate) fn reassign(&mut self, target: &[BrokerId]) -> Result<(), ApplyError> {
        let old = self.old;

        // Replicas that only the previous target needed go at once, unless they have become candidates.
        for id in old.adding.iter().filter(|id| !target.contains(id) && !old.is_candidate(**id)) {
            self.remove_replica(*id);
        }
        for id in target.iter().filter(|id| !old.replicas.contains(id)) {
            self.new.adding.push(*id);
            self.assign(*id);
        }

        let new = &mut self.new;
        new.removing = new.replicas.iter().copied().filter(|id| !target.contains(id)).collect();
        new.removing.sort_unstable();
        new.adding.sort_unstable();
        new.replicas = target.iter().chain(&new.removing).copied().collect();

        if new.replicas.len() > limits::REPLICAS_WHILE_REASSIGNING_MAX {
            return Err(ApplyError::InvalidReassignment(old.index, "it would have too many replicas"));
        }
        Ok(())
    }

    pub(crate) fn cancel_reassignment(&mut self) -> Result<(), ApplyError> {
        let old = self.old;
        if !old.can_cancel_reassignment() {
            return Err(ApplyError::InvalidReassignment(old.index, "reverting requires an unclean leader election"));
        }
        self.bumps_leader_epoch = old.is_reassigning();
        self.new.removing.clear();
        for id in &old.adding {
            self.remove_replica(*id);
        }
        Ok(())
    }

    /// Completes a reassignment once the added replicas are in sync. One that lowers the replication factor waits for
    /// the whole target, so that it does not shrink the ISR.
    fn complete_reassignment(&mut self) {
        let new = &self.new;
        let is_shrinking = new.removing.len() > new.adding.len();
        let is_awaited = |id: &BrokerId| is_shrinking || new.adding.contains(id);
        let is_in_sync = |id| new.isr.contains(&id);
        if new.is_reassigning() && new.target().filter(is_awaited).all(is_in_sync) && new.target().any(is_in_sync) {
            for id in new.removing.clone() {
                self.remove_replica(id);
            }
            self.new.adding.clear();
        }
    }

    /// Removes unavailable replicas from the ISR, elects a leader if needed and completes a reassignment if possible. Does
    /// not change the epochs.
    pub(crate) fn settle(mut self) -> PartitionAssignment {
        self.restore_invariants();
        self.new
    }

    fn restore_invariants(&mut self) {
        while let Some(id) = self.new.isr.iter().copied().find(|id| !self.is_available(*id)) {
            self.shrink_isr(id);
        }

        if self.new.isr.is_empty() {
            self.elect_from_elr();
        }

        self.complete_reassignment();

        let new = &mut self.new;
        if !new.leader.is_some_and(|leader| new.isr.contains(&leader)) {
            new.leader = new.replicas.iter().copied().find(|id| new.isr.contains(id));
        }

        // The high watermark can advance again, so the ELR members would miss committed records.
        if new.isr.len() >= self.min_isr.min(new.replication_factor()) {
            new.elr.clear();
        }
        match new.leader {
            Some(_) => {
                new.last_known_elr.clear();
                new.recovery.logs.clear();
                new.recovery.missing_directories.clear();
            }
            None => {
                if let Some(last_leader) = self.old.leader
                    && new.elr.contains(&last_leader)
                {
                    new.last_known_elr.push(last_leader);
                }
            }
        }
    }

    /// Like [`Self::settle`], but bumps the epochs. Returns `None` if nothing changed.
    pub(crate) fn finish(mut self) -> Result<Option<PartitionAssignment>, EpochOverflow> {
        self.restore_invariants();
        let mut new = self.new;
        if self.bumps_leader_epoch || new.leader != self.old.leader {
            new.leader_epoch = new.leader_epoch.next().ok_or(EpochOverflow)?;
        }

        if !self.bumps_partition_epoch && new == *self.old {
            return Ok(None);
        }
        new.partition_epoch = new.partition_epoch.next().ok_or(EpochOverflow)?;
        Ok(Some(new))
    }
}

/// Appends `id` unless it is present.
fn insert(list: &mut BrokerList, id: BrokerId) {
    if !list.contains(&id) {
        list.push(id);
    }
}

/// Removes `id` and returns whether it was present.
fn remove(list: &mut BrokerList, id: BrokerId) -> bool {
    let Some(position) = list.iter().position(|other| *other == id) else { return false };
    list.remove(position);
    true
}
