//! The state of a partition's leader: follower progress, the ISR and the high watermark.
//!
//! Invariants:
//! - The high watermark waits for every replica that the controller might elect: the ISR, including proposed additions and
//!   proposed removals (KIP-497). It stands still while the ISR is below `min.insync.replicas` (KIP-966).
//! - A proposal stays pending until the partition epoch changes, because it may be applied at any time before that.
//! - Progress counts only within the leader epoch in which it was reported.

use alloc::vec::Vec;

use corelog_replication::ids::{BrokerEpoch, BrokerId, PartitionEpoch, PartitionIndex};
use corelog_replication::metadata::{IsrChange, MetadataImage, PartitionAssignment};

use super::protocol::{Ack, StreamId, Subscription, UpdateKind};
use super::replica::high_watermark;
use crate::storage::log::partition_log::PartitionLog;
use crate::types::{ConnectionId, Instant, LeaderEpoch, Micros, Offset};

/// A follower that trails the log end by less than this starts joining the ISR.
const JOIN_LAG: Micros = Micros::from_secs(1);

#[derive(Debug)]
pub(super) struct Leader {
    /// The first epoch of this uninterrupted leadership.
    pub(super) since: LeaderEpoch,
    /// The log end offset at that time. An earlier leader may have committed everything below it.
    pub(super) start_offset: Offset,
    epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    pub(super) has_min_isr: bool,
    /// The number of followers that the ISR can lose without falling below `min.insync.replicas`.
    pub(super) spare_followers: usize,
    /// The number of replicas, without those that a reassignment is adding.
    pub(super) replication_factor: usize,
    pub(super) followers: Vec<Follower>,
    pub(super) proposal: Option<IsrChange>,
    /// The earliest time for a request to hand the partition over.
    pub(super) next_transfer_at: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncState {
    OutOfSync,
    /// Nearly caught up. The high watermark waits for it, or it might never be reached under sustained load.
    Joining,
    /// Its addition to the ISR is pending.
    Proposed,
    InSync,
}

/// The leader's view of another replica.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) broker: BrokerId,
    pub(super) state: SyncState,
    /// Whether it is in the ELR, and so may become the leader without catching up.
    pub(super) is_eligible: bool,
    /// Whether a reassignment is adding it.
    pub(super) is_adding: bool,
    pub(super) durable_end: Offset,
    pub(super) log_start: Offset,
    /// The log end offset at `target_since`. The follower lags for as long as it has not reached it.
    target: Offset,
    target_since: Instant,
    /// Whether it reached the previous target within [`JOIN_LAG`].
    is_close: bool,
    pub(super) stream: Option<Stream>,
}

/// An accepted subscription.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    pub(super) session: ConnectionId,
    pub(super) broker_epoch: BrokerEpoch,
    /// The next offset to send.
    pub(super) next: Offset,
    /// The high watermark and log start offset that were last sent.
    pub(super) sent: (Offset, Offset),
    /// It is in the session's queue, or waiting for a disk read.
    pub(super) is_scheduled: bool,
    /// It is in the session's list of offset updates.
    pub(super) is_deferred: bool,
    /// Whether it has sent records.
    pub(super) has_sent: bool,
}

impl Leader {
    pub(super) fn new(log: &PartitionLog) -> Self {
        Self {
            since: log.leader_epoch,
            start_offset: log.log_end,
            epoch: log.leader_epoch,
            partition_epoch: PartitionEpoch(-1),
            has_min_isr: false,
            spare_followers: 0,
            replication_factor: 1,
            followers: Vec::new(),
            proposal: None,
            next_transfer_at: Instant::ZERO,
        }
    }

    /// Adopts the committed state of the partition. Returns the change in the number of in-sync followers.
    pub(super) fn update(
        &mut self,
        now: Instant,
        log: &PartitionLog,
        assignment: &PartitionAssignment,
        min_isr: usize,
    ) -> isize {
        self.has_min_isr = assignment.isr.len() >= min_isr;
        self.spare_followers = assignment.isr.len().saturating_sub(min_isr);
        self.replication_factor = assignment.replication_factor();
        if self.partition_epoch == assignment.partition_epoch && self.epoch == assignment.leader_epoch {
            return 0;
        }
        let before = (self.partition_epoch.0 >= 0).then(|| self.in_sync().count());
        if self.epoch != assignment.leader_epoch {
            self.followers.clear();
        }
        (self.epoch, self.partition_epoch, self.proposal) = (assignment.leader_epoch, assignment.partition_epoch, None);
        self.followers.retain(|follower| assignment.replicas.contains(&follower.broker));
        for &broker in assignment.replicas.iter().filter(|broker| Some(**broker) != assignment.leader) {
            if self.follower(broker).is_none() {
                self.followers.push(Follower::new(broker, log.log_end, now));
            }
        }
        for follower in &mut self.followers {
            follower.is_eligible = assignment.elr.contains(&follower.broker);
            follower.is_adding = assignment.adding.contains(&follower.broker);
            follower.state = match follower.state {
                _ if assignment.isr.contains(&follower.broker) => SyncState::InSync,
                SyncState::Joining | SyncState::Proposed => SyncState::Joining,
                SyncState::OutOfSync | SyncState::InSync => SyncState::OutOfSync,
            };
        }
        before.map_or(0, |before| self.in_sync().count() as isize - before as isize)
    }

    /// Returns whether `assignment` ends the pending proposal without its changes. Call this before [`Self::update`].
    pub(super) fn is_proposal_rejected(&self, assignment: &PartitionAssignment) -> bool {
        self.proposal.as_ref().filter(|it| it.partition_epoch != assignment.partition_epoch).is_some_and(|it| {
            it.add.iter().any(|(broker, _)| !assignment.isr.contains(broker))
                || it.remove.iter().any(|broker| assignment.isr.contains(broker))
        })
    }

    pub(super) fn follower(&mut self, broker: BrokerId) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.broker == broker)
    }

    /// Returns the followers in the committed ISR.
    pub(super) fn in_sync(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|follower| follower.state == SyncState::InSync)
    }

    /// Returns the followers that a commit waits for.
    pub(super) fn awaited(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|follower| follower.state != SyncState::OutOfSync)
    }

    /// Returns the new value of [`PartitionLog::replicated_end`]. It never lowers the high watermark.
    pub(super) fn replicated_end(&self, log: &PartitionLog) -> Offset {
        let slowest = self.awaited().map(|follower| follower.durable_end).min().unwrap_or(Offset::MAX);
        if self.has_min_isr { slowest.max(high_watermark(log)) } else { high_watermark(log) }
    }

    /// Lets followers that have caught up start joining the ISR, and stops waiting for those that cannot join.
    ///
    /// A follower on one of the `low_disk_brokers` joins only if the ISR needs it to reach the minimum.
    pub(super) fn update_joining(&mut self, log: &PartitionLog, image: &MetadataImage, low_disk_brokers: &[BrokerId]) {
        for follower in &mut self.followers {
            if matches!(follower.state, SyncState::OutOfSync | SyncState::Joining) {
                let has_caught_up = follower.is_close || follower.durable_end >= log.log_end;
                let is_wanted = !self.has_min_isr || !low_disk_brokers.contains(&follower.broker);
                let may_join = has_caught_up && is_wanted && follower.eligible_epoch(image).is_some();
                follower.state = if may_join { SyncState::Joining } else { SyncState::OutOfSync };
            }
        }
    }

    /// Proposes to add the joining followers that hold every committed record. Returns whether there is a new proposal.
    pub(super) fn propose_expansion(&mut self, log: &PartitionLog, image: &MetadataImage) -> bool {
        if self.proposal.is_some() {
            return false;
        }
        let (committed, mut add) = (high_watermark(log).max(self.start_offset), Vec::new());
        for follower in self.followers.iter_mut().filter(|follower| follower.state == SyncState::Joining) {
            if follower.durable_end >= committed
                && follower.log_start >= log.log_start
                && let Some(epoch) = follower.eligible_epoch(image)
            {
                follower.state = SyncState::Proposed;
                add.push((follower.broker, epoch));
            }
        }
        self.propose(log, add, Vec::new())
    }

    /// Proposes to remove the followers that lag by more than `lag_max`. Returns whether there is a new proposal.
    pub(super) fn propose_shrink(&mut self, now: Instant, log: &PartitionLog, lag_max: Micros) -> bool {
        for follower in &mut self.followers {
            follower.is_close &= follower.lag(now) <= JOIN_LAG.min(lag_max);
        }
        let lagging = self.in_sync().filter(|follower| follower.lag(now) > lag_max);
        let remove = lagging.map(|follower| follower.broker).collect();
        self.proposal.is_none() && self.propose(log, Vec::new(), remove)
    }

    /// Proposes to remove as many of `brokers` as `min.insync.replicas` allows. Returns whether there is a new proposal.
    pub(super) fn propose_removal(&mut self, log: &PartitionLog, brokers: &[BrokerId]) -> bool {
        if self.proposal.is_some() {
            return false;
        }

        // Those that stay must be able to store the markers of open transactions, so the ones that lag go first.
        let mut leaving: Vec<_> = self.in_sync().filter(|follower| brokers.contains(&follower.broker)).collect();
        leaving.sort_by_key(|follower| follower.durable_end);
        let remove = leaving.iter().take(self.spare_followers).map(|follower| follower.broker).collect();
        self.propose(log, Vec::new(), remove)
    }

    fn propose(&mut self, log: &PartitionLog, add: Vec<(BrokerId, BrokerEpoch)>, remove: Vec<BrokerId>) -> bool {
        if add.is_empty() && remove.is_empty() {
            return false;
        }
        let (topic_id, partition, partition_epoch) = (log.topic_id, PartitionIndex(log.index), self.partition_epoch);
        self.proposal = Some(IsrChange { topic_id, partition, partition_epoch, add, remove });
        true
    }
}

impl Follower {
    fn new(broker: BrokerId, log_end: Offset, now: Instant) -> Self {
        Self {
            broker,
            state: SyncState::OutOfSync,
            is_eligible: false,
            is_adding: false,
            durable_end: Offset::NONE,
            log_start: Offset::NONE,
            target: log_end,
            target_since: now,
            is_close: false,
            stream: None,
        }
    }

    /// Records the follower's progress.
    pub(super) fn handle_ack(&mut self, now: Instant, ack: &Ack, log_end: Offset) {
        (self.durable_end, self.log_start) = (ack.durable_end, ack.log_start);
        if self.durable_end >= self.target {
            self.is_close = self.durable_end >= log_end || now.saturating_duration_since(self.target_since) <= JOIN_LAG;
            (self.target, self.target_since) = (log_end, now);
        }
    }

    /// Starts the lag timer of a follower that was caught up.
    pub(super) fn handle_append(&mut self, now: Instant, log_end: Offset) {
        if self.durable_end >= self.target {
            (self.target, self.target_since) = (log_end, now);
        }
    }

    pub(super) fn end_stream(&mut self) {
        (self.stream, self.is_close) = (None, false);
    }

    fn lag(&self, now: Instant) -> Micros {
        if self.durable_end >= self.target { Micros::ZERO } else { now.saturating_duration_since(self.target_since) }
    }

    /// Returns the broker epoch if the stream belongs to the broker's current, unfenced registration (KIP-841, KIP-903).
    fn eligible_epoch(&self, image: &MetadataImage) -> Option<BrokerEpoch> {
        let (stream, broker) = (self.stream.as_ref()?, image.brokers().get(&self.broker)?);
        (!broker.is_fenced && broker.epoch == stream.broker_epoch).then_some(broker.epoch)
    }
}

/// Checks that the follower's log is a prefix of the leader's (KIP-101, KIP-279).
///
/// # Errors
/// The update that tells the follower how to repair its log.
pub(super) fn check_prefix(log: &PartitionLog, subscription: &Subscription) -> Result<(), UpdateKind> {
    let (offset, reset) = (subscription.fetch_offset, Err(UpdateKind::Reset(log.log_start)));
    let Some(last_epoch) = subscription.last_epoch.map(LeaderEpoch) else {
        return if (log.log_start..=log.log_end).contains(&offset) { Ok(()) } else { reset };
    };
    // Below the first dirty offset, compaction may have removed tombstones for keys that the follower still has.
    let may_miss_tombstones = offset < log.compaction.first_dirty;
    let is_comparable = log.epochs.starts().first().is_some_and(|first| first.epoch <= last_epoch);
    if offset < log.log_start || may_miss_tombstones || !is_comparable {
        return reset;
    }
    let starts = log.epochs.starts();
    let after = starts.partition_point(|start| start.epoch <= last_epoch);
    let (epoch, end) = (starts[after - 1].epoch, starts.get(after).map_or(log.log_end, |next| next.start_offset));
    if epoch == last_epoch && offset <= end { Ok(()) } else { Err(UpdateKind::Diverged { epoch: epoch.0, end }) }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::ids::TopicId;

    use super::*;
    use crate::config::TopicConfig;
    use crate::storage::PartitionId;

    #[test]
    fn proposal_is_rejected_if_the_next_epoch_lacks_it() {
        let log = PartitionLog::new(PartitionId(0), TopicId([1; 16]), "t".into(), 0, 4_096, TopicConfig::default());
        let brokers = [1, 2].map(BrokerId);
        let assignment = |epoch, in_sync: usize| PartitionAssignment {
            partition_epoch: PartitionEpoch(epoch),
            isr: brokers[..in_sync].into(),
            ..PartitionAssignment::new(PartitionIndex(0), &brokers)
        };
        let mut leader = Leader::new(&log);
        leader.update(Instant::ZERO, &log, &assignment(0, 2), 1);
        let rejected =
            |leader: &Leader| [(0, 2), (1, 1), (1, 2)].map(|it| leader.is_proposal_rejected(&assignment(it.0, it.1)));
        assert_eq!(rejected(&leader), [false; 3]);
        leader.propose(&log, vec![], vec![brokers[1]]);
        assert_eq!(rejected(&leader), [false, false, true]);
        leader.propose(&log, vec![(brokers[1], BrokerEpoch(1))], vec![]);
        assert_eq!(rejected(&leader), [false, true, false]);
    }
}
