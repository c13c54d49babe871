//! The state of a partition's leader: follower progress, the ISR and the high watermark.
//!
//! Invariants:
//! - The high watermark waits for every replica that the controller might elect: the ISR, including proposed additions and
//!   proposed removals (KIP-497). It stands still while the ISR is below `min.insync.replicas` (KIP-966).
//! - A proposal stays pending until the partition epoch changes, because it may be applied at any time before that.
//! - Progress counts only within the leader epoch in which it was reported.
//! - A follower never misses a tombstone or marker for a record that it has. Either compaction has retained them since
//!   the follower's log was last known to be complete, or the follower starts over.

use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, LeaderEpoch, Micros, Offset};
use corelog_metadata::ids::{BrokerEpoch, BrokerId, DirectoryId, PartitionEpoch, PartitionIndex};
use corelog_metadata::{BrokerList, IsrChange, MetadataImage, PartitionAssignment, demotion};
use corelog_storage::log::partition_log::PartitionLog;

use crate::offsets::{EpochEnd, find_divergence, high_watermark};
use crate::protocol::{Ack, StreamId, Subscription, UpdateKind};

/// A follower that trails the log end by less than this starts joining the ISR.
const JOIN_LAG: Micros = Micros::from_secs(1);

/// The brokers that leaders keep out of their ISRs where they can.
#[derive(Debug, Default)]
pub(crate) struct AvoidedBrokers {
    /// Those that follow this shard and report that their disk is nearly full.
    pub(crate) low_disk: BrokerList,
    /// Those that the controller has demoted.
    pub(crate) demoted: BrokerList,
}

/// The state of a replica while it leads its partition.
#[derive(Debug)]
pub(crate) struct Leader {
    /// The first epoch of this uninterrupted leadership.
    pub(crate) since: LeaderEpoch,
    /// The log end offset at that time. An earlier leader may have committed everything below it.
    pub(crate) start_offset: Offset,
    /// The current leader epoch.
    epoch: LeaderEpoch,
    /// The version of the assignment that was last applied, or -1.
    partition_epoch: PartitionEpoch,
    /// `min.insync.replicas`, capped at the replication factor.
    pub(crate) min_isr: usize,
    /// Whether the committed ISR satisfies `min.insync.replicas`.
    pub(crate) has_min_isr: bool,
    /// The number of followers that the ISR can lose without falling below `min.insync.replicas`.
    pub(crate) spare_followers: usize,
    /// The number of replicas, without those that a reassignment is adding.
    pub(crate) replication_factor: usize,
    pub(crate) followers: Vec<Follower>,
    /// The ISR change that the controller may still apply.
    pub(crate) proposal: Option<IsrChange>,
    /// The earliest time for a request to hand the partition over.
    pub(crate) next_transfer_at: Instant,
}

/// A follower's relation to the ISR. It joins by passing through these states in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncState {
    /// The high watermark does not wait for it.
    OutOfSync,
    /// Nearly caught up. The high watermark waits for it, or it might never be reached under sustained load.
    Joining,
    /// Its addition to the ISR is pending.
    Proposed,
    /// In the committed ISR, even if its removal is pending.
    InSync,
}

/// The leader's view of another replica.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) broker: BrokerId,
    pub(crate) state: SyncState,
    /// Whether it is in the ELR, and so may become the leader without catching up.
    pub(crate) is_eligible: bool,
    /// Whether a reassignment is adding it.
    pub(crate) is_adding: bool,
    /// As last acknowledged in this leader epoch, or [`Offset::NONE`].
    pub(crate) durable_end: Offset,
    /// As last acknowledged in this leader epoch, or [`Offset::NONE`].
    pub(crate) log_start: Offset,
    /// The log end offset at `target_since`. The follower lags for as long as it has not reached it.
    target: Offset,
    target_since: Instant,
    /// Whether it reached the previous target within [`JOIN_LAG`].
    is_close: bool,
    pub(crate) stream: Option<Stream>,
    /// The session of its newest stream, even if that stream has ended.
    pub(crate) session: Option<ConnectionId>,
    /// The broker epoch and stream number of its newest subscription.
    last_subscription: (BrokerEpoch, u64),
    hold: Option<CompactionHold>,
}

/// Keeps compaction from removing the tombstones and markers that a follower has yet to copy.
///
/// It outlives the stream for a while, so that a new connection continues the copy instead of restarting it.
#[derive(Clone, Copy, Debug)]
struct CompactionHold {
    /// The follower needs nothing below this offset.
    offset: Offset,
    /// When the follower was last seen with a stream.
    renewed_at: Instant,
    /// The data directory that has the copy.
    directory: Option<DirectoryId>,
}

/// An accepted subscription.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) id: StreamId,
    pub(crate) session: ConnectionId,
    pub(crate) broker_epoch: BrokerEpoch,
    /// The next offset to send.
    pub(crate) next: Offset,
    /// The high watermark and log start offset that were last sent.
    pub(crate) sent: (Offset, Offset),
    /// It is in the session's queue, or waiting for a disk read.
    pub(crate) is_scheduled: bool,
    /// It is in the session's list of offset updates.
    pub(crate) is_deferred: bool,
    /// Whether it has sent records.
    pub(crate) has_sent: bool,
}

impl Leader {
    /// Starts a leadership. It has no followers until the first [`Self::update`].
    pub(crate) fn new(log: &PartitionLog) -> Self {
        Self {
            since: log.leader_epoch(),
            start_offset: log.log_end(),
            epoch: log.leader_epoch(),
            partition_epoch: PartitionEpoch(-1),
            min_isr: 1,
            has_min_isr: false,
            spare_followers: 0,
            replication_factor: 1,
            followers: Vec::new(),
            proposal: None,
            next_transfer_at: Instant::ZERO,
        }
    }

    /// Applies the committed state of the partition. Returns the change in the number of in-sync followers.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        log: &PartitionLog,
        assignment: &PartitionAssignment,
        min_isr: usize,
    ) -> isize {
        self.min_isr = min_isr;
        self.has_min_isr = assignment.isr.len() >= min_isr;
        self.spare_followers = assignment.isr.len().saturating_sub(min_isr);
        self.replication_factor = assignment.replication_factor();
        if self.partition_epoch == assignment.partition_epoch && self.epoch == assignment.leader_epoch {
            return 0;
        }

        let is_first_update = self.partition_epoch.0 < 0;
        let in_sync_before = self.in_sync().count();
        if !is_first_update {
            assert!(assignment.leader_epoch >= self.epoch, "leader epochs never decrease");
            assert!(assignment.partition_epoch >= self.partition_epoch, "partition epochs never decrease");
        }

        if self.epoch != assignment.leader_epoch {
            // If an epoch was skipped, the followers may have copied from another leader meanwhile.
            let is_next_epoch = self.epoch.0.checked_add(1) == Some(assignment.leader_epoch.0);
            for follower in &mut self.followers {
                let hold = if is_next_epoch { follower.hold } else { None };
                *follower = Follower { hold, ..Follower::new(follower.broker, log.log_end(), now) };
            }
        }
        self.epoch = assignment.leader_epoch;
        self.partition_epoch = assignment.partition_epoch;

        // The controller ignores a proposal that is based on an earlier partition epoch.
        self.proposal = None;

        self.update_followers(now, log, assignment);
        self.assert_isr();

        if is_first_update { 0 } else { self.in_sync().count() as isize - in_sync_before as isize }
    }

    /// Makes the followers and their states match `assignment`.
    fn update_followers(&mut self, now: Instant, log: &PartitionLog, assignment: &PartitionAssignment) {
        self.followers.retain(|follower| assignment.replicas.contains(&follower.broker));
        for &broker in assignment.replicas.iter().filter(|broker| Some(**broker) != assignment.leader) {
            if self.follower(broker).is_none() {
                self.followers.push(Follower::new(broker, log.log_end(), now));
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
    }

    /// Returns whether `assignment` ends the pending proposal without its changes. Call this before [`Self::update`].
    pub(crate) fn is_proposal_rejected(&self, assignment: &PartitionAssignment) -> bool {
        let Some(proposal) = &self.proposal else { return false };
        if proposal.partition_epoch == assignment.partition_epoch {
            return false;
        }
        proposal.add.iter().any(|(broker, _)| !assignment.isr.contains(broker))
            || proposal.remove.iter().any(|broker| assignment.isr.contains(broker))
    }

    pub(crate) fn follower(&mut self, broker: BrokerId) -> Option<&mut Follower> {
        self.followers.iter_mut().find(|follower| follower.broker == broker)
    }

    /// Returns the followers in the committed ISR.
    pub(crate) fn in_sync(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|follower| follower.state == SyncState::InSync)
    }

    /// Returns the number of in-sync followers whose disk has space.
    fn writable_followers(&self, avoided: &AvoidedBrokers) -> usize {
        self.in_sync().filter(|follower| !avoided.low_disk.contains(&follower.broker)).count()
    }

    /// Returns the followers that a commit waits for.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = &Follower> {
        self.followers.iter().filter(|follower| follower.state != SyncState::OutOfSync)
    }

    /// Returns the new value of [`PartitionLog::replicated_end`]. It never lowers the high watermark.
    pub(crate) fn replicated_end(&self, log: &PartitionLog) -> Offset {
        let slowest = self.awaited().map(|follower| follower.durable_end).min().unwrap_or(Offset::MAX);
        if self.has_min_isr { slowest.max(high_watermark(log)) } else { high_watermark(log) }
    }

    /// Asserts that the high watermark of `log` may follow `previous`.
    pub(crate) fn assert_high_watermark(&self, log: &PartitionLog, previous: Offset) {
        let current = high_watermark(log);
        if current == previous {
            return;
        }

        assert!(current > previous, "a leader's high watermark never decreases");
        assert!(self.has_min_isr, "the high watermark stands still below min.insync.replicas");
        for follower in &self.followers {
            let may_be_in_isr = matches!(follower.state, SyncState::Proposed | SyncState::InSync);
            assert!(!may_be_in_isr || follower.durable_end >= current, "the ISR has every committed record");
        }
    }

    /// Asserts that the states of the followers agree with the pending proposal.
    fn assert_isr(&self) {
        for follower in &self.followers {
            let proposal = self.proposal.as_ref();
            let is_added = proposal.is_some_and(|it| it.add.iter().any(|(broker, _)| *broker == follower.broker));
            let is_removed = proposal.is_some_and(|it| it.remove.contains(&follower.broker));
            assert_eq!(is_added, follower.state == SyncState::Proposed, "a follower is awaited while it may be added");
            assert!(!is_removed || follower.state == SyncState::InSync, "a follower is awaited until it is removed");
        }
    }

    /// Returns the lowest offset from which a follower needs the expired tombstones and markers.
    pub(crate) fn retained_from(&self) -> Option<Offset> {
        self.followers.iter().filter_map(|follower| follower.hold).map(|hold| hold.offset).min()
    }

    /// Ends the compaction holds of the followers that have had no stream for more than `absence_max`.
    pub(crate) fn expire_holds(&mut self, now: Instant, absence_max: Micros) {
        for follower in &mut self.followers {
            let Some(hold) = &mut follower.hold else { continue };
            if follower.stream.is_some() {
                hold.renewed_at = now;
            } else if now.saturating_duration_since(hold.renewed_at) > absence_max {
                follower.hold = None;
            }
        }
    }

    /// Lets followers that have caught up start joining the ISR, and stops waiting for those that cannot join.
    ///
    /// A follower on a broker that is [avoided](AvoidedBrokers) joins only if the ISR needs it. A slow member is better than one
    /// without disk space.
    pub(crate) fn update_joining(&mut self, log: &PartitionLog, image: &MetadataImage, avoided: &AvoidedBrokers) {
        let needs_demoted =
            !avoided.demoted.is_empty() && 1 + self.writable_followers(avoided) < self.min_isr.max(demotion::ISR_MIN);
        for follower in &mut self.followers {
            if matches!(follower.state, SyncState::OutOfSync | SyncState::Joining) {
                let has_caught_up = follower.is_close || follower.durable_end >= log.log_end();
                let is_avoided = avoided.low_disk.contains(&follower.broker)
                    || (avoided.demoted.contains(&follower.broker) && !needs_demoted);
                let is_wanted = !self.has_min_isr || !is_avoided;
                let may_join = has_caught_up && is_wanted && follower.eligible_epoch(image).is_some();
                follower.state = if may_join { SyncState::Joining } else { SyncState::OutOfSync };
            }
        }
    }

    /// Proposes to add the joining followers that hold every committed record. Returns whether there is a new proposal.
    ///
    /// They replace members on the `low_disk` brokers in the same change. Otherwise the controller would see a spare member, and
    /// remove a demoted one again.
    pub(crate) fn propose_expansion(
        &mut self,
        log: &PartitionLog,
        image: &MetadataImage,
        low_disk: &[BrokerId],
    ) -> bool {
        if self.proposal.is_some() {
            return false;
        }

        // An earlier leader may have committed more than this one's high watermark shows.
        let committed = high_watermark(log).max(self.start_offset);
        let mut add = Vec::new();
        for follower in self.followers.iter_mut().filter(|follower| follower.state == SyncState::Joining) {
            if follower.durable_end >= committed
                && follower.log_start >= log.log_start()
                && let Some(epoch) = follower.eligible_epoch(image)
            {
                follower.state = SyncState::Proposed;
                add.push((follower.broker, epoch));
            }
        }
        if add.is_empty() {
            return false;
        }

        let remove = self.removable(low_disk, add.len());
        self.propose(log, add, remove)
    }

    /// Proposes to remove the followers that lag by more than `lag_max`. Returns whether there is a new proposal.
    pub(crate) fn propose_shrink(&mut self, now: Instant, log: &PartitionLog, lag_max: Micros) -> bool {
        for follower in &mut self.followers {
            follower.is_close &= follower.lag(now) <= JOIN_LAG.min(lag_max);
        }

        let lagging = self.in_sync().filter(|follower| follower.lag(now) > lag_max);
        let remove = lagging.map(|follower| follower.broker).collect();
        self.proposal.is_none() && self.propose(log, Vec::new(), remove)
    }

    /// Proposes to remove as many of `brokers` as `min.insync.replicas` allows. Returns whether there is a new proposal.
    pub(crate) fn propose_removal(&mut self, log: &PartitionLog, brokers: &[BrokerId]) -> bool {
        if self.proposal.is_some() {
            return false;
        }

        let remove = self.removable(brokers, 0);
        self.propose(log, Vec::new(), remove)
    }

    /// Returns as many of `brokers` as the ISR can lose once it has `added` further members.
    fn removable(&self, brokers: &[BrokerId], added: usize) -> Vec<BrokerId> {
        let spare = (1 + self.in_sync().count() + added).saturating_sub(self.min_isr);

        // Those that stay must be able to store the markers of open transactions, so the ones that lag go first.
        let mut leaving: Vec<_> = self.in_sync().filter(|follower| brokers.contains(&follower.broker)).collect();
        leaving.sort_by_key(|follower| follower.durable_end);
        leaving.iter().take(spare).map(|follower| follower.broker).collect()
    }

    fn propose(&mut self, log: &PartitionLog, add: Vec<(BrokerId, BrokerEpoch)>, remove: Vec<BrokerId>) -> bool {
        if add.is_empty() && remove.is_empty() {
            return false;
        }
        assert!(self.proposal.is_none(), "one proposal is pending at a time");

        let partition = PartitionIndex(log.index());
        let partition_epoch = self.partition_epoch;
        self.proposal = Some(IsrChange { topic_id: log.topic_id(), partition, partition_epoch, add, remove });
        self.assert_isr();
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
            // It joins the ISR only with these records. A sole replica acknowledges them without the high watermark.
            target: log_end,
            target_since: now,
            is_close: false,
            stream: None,
            session: None,
            last_subscription: (BrokerEpoch(0), 0),
            hold: None,
        }
    }

    /// Ends the current stream, and decides whether a new one may start. If so, the caller must apply
    /// [`Leader::retained_from`] to the log before it reads.
    ///
    /// # Errors
    /// The update that tells the follower to repair its log or to try again.
    pub(crate) fn handle_subscription(
        &mut self,
        now: Instant,
        log: &PartitionLog,
        image: &MetadataImage,
        broker_epoch: BrokerEpoch,
        subscription: &Subscription,
    ) -> Result<(), UpdateKind> {
        // A request may be delayed on a connection that the follower has since replaced.
        let sequence = (broker_epoch, subscription.position.stream.number);
        if sequence < self.last_subscription {
            return Err(UpdateKind::Retry);
        }
        self.last_subscription = sequence;
        self.end_stream();

        let directory = image.brokers().get(&self.broker).map(|broker| broker.directory_id);
        self.hold.take_if(|hold| hold.directory != directory);

        // A divergence precedes a reset, because it tells the follower whether this log lacks committed records.
        check_prefix(log, subscription)?;
        self.check_compaction(log, image, broker_epoch, subscription)?;
        self.hold = Some(CompactionHold { offset: subscription.fetch_offset, renewed_at: now, directory });

        // An older target may be far below the log end. Reaching it would count as having caught up, which lifts the
        // throttles and makes the high watermark wait. The lag timer of an ISR member must keep running.
        if matches!(self.state, SyncState::OutOfSync | SyncState::Joining) {
            self.set_target(now, log.log_end());
        }
        Ok(())
    }

    /// Checks that compaction has removed nothing that is needed to continue the follower's log.
    ///
    /// Below the compacted end, the follower may miss tombstones and markers. Nor can [`check_prefix`] be trusted there:
    /// a log that was copied after compaction starts each leader epoch at its first remaining batch, which may be too late.
    fn check_compaction(
        &self,
        log: &PartitionLog,
        image: &MetadataImage,
        broker_epoch: BrokerEpoch,
        subscription: &Subscription,
    ) -> Result<(), UpdateKind> {
        let offset = subscription.fetch_offset;
        let is_held = self.hold.is_some_and(|hold| hold.offset <= offset);
        if subscription.last_epoch.is_none() {
            // An empty log misses nothing, unless it copies a segment whose tombstones are about to disappear.
            return if log.compaction().is_expiring { Err(UpdateKind::Retry) } else { Ok(()) };
        }
        if is_held || offset >= log.compaction().compacted_end {
            return Ok(());
        }

        // The compacted end is an upper bound, and may exceed the high watermark. But only committed records are
        // compacted, and a replica that can be elected has them all. It must never discard them.
        let may_be_elected = self.is_eligible || matches!(self.state, SyncState::Proposed | SyncState::InSync);
        if !may_be_elected || offset < high_watermark(log) {
            return Err(UpdateKind::Reset(log.log_start()));
        }

        // A registration that this broker has not applied yet may report lost records.
        let is_registered = image.brokers().get(&self.broker).is_some_and(|broker| broker.epoch == broker_epoch);
        if is_registered { Ok(()) } else { Err(UpdateKind::Retry) }
    }

    /// Records the follower's progress.
    pub(crate) fn handle_ack(&mut self, now: Instant, ack: &Ack, log_end: Offset) {
        self.durable_end = ack.durable_end;
        self.log_start = ack.log_start;
        if let Some(hold) = &mut self.hold {
            hold.offset = hold.offset.max(ack.durable_end);
        }

        if self.durable_end >= self.target {
            self.is_close = self.durable_end >= log_end || now.saturating_duration_since(self.target_since) <= JOIN_LAG;
            self.set_target(now, log_end);
        }
    }

    /// Starts the lag timer of a follower that was caught up.
    pub(crate) fn handle_append(&mut self, now: Instant, log_end: Offset) {
        if self.durable_end >= self.target {
            self.set_target(now, log_end);
        }
    }

    fn set_target(&mut self, now: Instant, log_end: Offset) {
        self.target = log_end;
        self.target_since = now;
    }

    pub(crate) fn end_stream(&mut self) {
        self.stream = None;
        self.is_close = false;
    }

    /// Returns for how long the follower has been short of its target.
    fn lag(&self, now: Instant) -> Micros {
        if self.durable_end >= self.target { Micros::ZERO } else { now.saturating_duration_since(self.target_since) }
    }

    /// Returns the broker epoch if the stream belongs to the broker's current, unfenced registration (KIP-841, KIP-903).
    fn eligible_epoch(&self, image: &MetadataImage) -> Option<BrokerEpoch> {
        let stream = self.stream.as_ref()?;
        let broker = image.brokers().get(&self.broker)?;
        (!broker.is_fenced && broker.epoch == stream.broker_epoch).then_some(broker.epoch)
    }
}

/// Checks that the follower's log is a prefix of the leader's (KIP-101, KIP-279).
///
/// # Errors
/// The update that tells the follower how to repair its log.
fn check_prefix(log: &PartitionLog, subscription: &Subscription) -> Result<(), UpdateKind> {
    let offset = subscription.fetch_offset;
    let reset = Err(UpdateKind::Reset(log.log_start()));
    let Some(last_epoch) = subscription.last_epoch.map(LeaderEpoch) else {
        // An empty log cannot diverge, but must continue at an offset that the leader has.
        return if (log.log_start()..=log.log_end()).contains(&offset) { Ok(()) } else { reset };
    };

    // The logs cannot be compared where the leader has deleted its records. Beyond those, an older epoch is a divergence.
    let is_comparable = match log.all_epochs().starts().first() {
        Some(first) => first.epoch <= last_epoch || offset > first.start_offset,
        None => offset > log.log_end(),
    };
    if !is_comparable {
        return reset;
    }

    match find_divergence(log, last_epoch, offset) {
        divergence if offset < log.log_start() && divergence.is_none_or(|it| it.end >= offset) => reset,
        None => Ok(()),
        Some(EpochEnd { epoch, end }) => Err(UpdateKind::Diverged { epoch: epoch.0, end }),
    }
}

#[cfg(test)]
mod tests;
