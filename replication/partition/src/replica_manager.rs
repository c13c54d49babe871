//! The replica manager: makes a shard's logs and their roles match the metadata, and runs replication.
//!
//! Invariants:
//! - A replica neither leads nor follows before this process is registered, so a restarted broker never leads in its
//!   previous epoch.
//! - A replica is offline while its log is truncated, emptied or dropped.
//! - A replica that needs an offline log directory has an empty log as a placeholder, which is never read or written. It is
//!   replaced only after another in-sync replica has confirmed that it is online.
//! - Reconciling is idempotent and depends only on the current image, so metadata snapshots need no special case.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use corelog_base::io::{Action, ConnectError, ConnectId, LogLevel, Mark};
use corelog_base::metrics::{ReplicationStats, TieringStats};
use corelog_base::types::{ConnectionId, Instant, Micros, Offset, ShardId};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{
    BrokerList, Feature, IsrChange, MetadataImage, MetadataRecord, PartitionAssignment, ShardMove, TopicImage,
};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::scrub::Integrity;
use corelog_storage::{LogEvents, LogStore, PartitionId, ReadOwner, ReleasedLog, TruncateError};
use corelog_tiering::{Tiering, must_restore};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::context::{LeaderShard, ReplicaContext};
use crate::corrupt_replicas::CorruptReplicas;
use crate::fetcher::Fetchers;
use crate::follower_sessions::FollowerSessions;
use crate::handover::{HandoverMessage, Handovers, Key, Message, Takeover, Transfer};
use crate::leader::{Follower, Leader};
use crate::log_reports;
use crate::low_disk::LowDiskMonitor;
use crate::offsets::{Commit, CommitPoint, high_watermark};
use crate::partitioner_changes::PartitionerChanges;
use crate::rejoin::{self, valid_end};
use crate::repair::{Conclusion, Repairs, abort_after_lost_end, may_lack_markers};
use crate::replica::{Following, Replica, ReplicaTable, Role};
use crate::rpc::{CallId, CallOutput, CallTicket, PartitionRpc};
use crate::shard_balance::{LoadMeter, ShardLoad};

/// Minimum time between submissions of ISR changes, which batches them.
const PROPOSAL_INTERVAL: Micros = Micros::from_millis(20);
/// Time after which unresolved proposals are submitted again.
const PROPOSAL_RETRY: Micros = Micros::from_secs(1);
const ISR_CHANGES_PER_RECORD_MAX: usize = 2_048;
/// Lag checks per `replica.lag.time.max.ms`.
const CHECKS_PER_LAG_TIME: u64 = 8;
/// Time after records were sent to a follower in which their acknowledgement or further records are expected.
const SENDING_PERIOD: Micros = Micros::from_secs(1);

/// The replicas of one shard.
#[derive(Debug, Default)]
pub struct Replicas {
    table: ReplicaTable,
    sessions: FollowerSessions,
    fetchers: Fetchers,
    low_disk: LowDiskMonitor,
    handovers: Handovers,
    load: LoadMeter,
    /// The leaders' proposals for `corelog.key.partitioner`.
    pub partitioner_changes: PartitionerChanges,
    /// Whether this node is cut off from the cluster, which may have elected other leaders.
    is_isolated: bool,
    /// The first time at which a replica was reconciled with the registration of this process.
    registered_at: Option<Instant>,
    repairs: Repairs,
    corrupt: CorruptReplicas,
    /// The replicas that need an offline log directory.
    offline: BTreeSet<PartitionId>,
    /// The next check of all partitions for lag. `None` until the shard [replicates](Self::is_replicating).
    check_at: Option<Instant>,
    /// The bytes that had been sent to followers at the last poll.
    sent_bytes: u64,
    /// Set for [`SENDING_PERIOD`] after records were sent to a follower.
    sending_until: Option<Instant>,
    /// The earliest time for the next submission.
    submit_at: Instant,
    /// Set while proposals may be unresolved.
    resubmit_at: Option<Instant>,
    isr_shrinks: u64,
    isr_expands: u64,
    failed_isr_updates: u64,
}

impl Replicas {
    /// Creates the replicas of recovered logs. The high watermark of a partition with other replicas resumes from its
    /// checkpointed hint.
    pub fn new(cx: &mut ReplicaContext<'_>) -> Self {
        let mut replicas = Self::default();
        replicas.update_demotions(cx.image);
        for id in cx.logs.iter().map(|log| log.id()).collect::<Vec<_>>() {
            replicas.insert(cx, id);

            let log = cx.logs.partition(id);
            replicas.set_held(cx, (log.topic_id(), log.index()), true);
        }
        for key in cx.logs.take_awaited() {
            replicas.set_held(cx, key, false);
        }
        replicas.reconcile_all(cx);

        // No coordinator or request depends on a role yet.
        replicas.table.role_changes.clear();
        replicas
    }

    /// Returns whether the shard has had a partition with another replica, a peer connection, a drop or a failed truncation.
    /// Until then, [`Self::poll_appends`] and [`Self::poll`] have no work and no timer.
    #[inline]
    pub fn is_replicating(&self) -> bool {
        self.check_at.is_some()
    }

    /// Returns whether the shard has recently sent records to a follower.
    #[inline]
    pub fn is_sending(&self) -> bool {
        self.sending_until.is_some()
    }

    /// Returns whether this replica leads a partition that has no other replica. A durable write is then committed, and
    /// no other broker can become the leader before this one has added it to the ISR.
    #[inline]
    pub(crate) fn is_sole_replica(&self, id: PartitionId) -> bool {
        self.table.leader(id).is_some_and(|leader| leader.followers.is_empty())
    }

    /// Returns whether a replica leads its partition.
    #[inline]
    pub fn is_leader(&self, id: PartitionId) -> bool {
        self.table.leader(id).is_some()
    }

    /// Returns whether this replica leads and its ISR satisfies `min.insync.replicas`.
    #[inline]
    pub(crate) fn has_min_isr(&self, id: PartitionId) -> bool {
        self.table.leader(id).is_some_and(|leader| leader.has_min_isr)
    }

    /// Returns whether `min.insync.replicas` depends on a follower whose disk is nearly full. The leader then refuses
    /// new records, because that follower would stop at them and never store the markers that end open transactions.
    #[inline]
    pub(crate) fn lacks_follower_space(&self, id: PartitionId) -> bool {
        let low = &self.table.avoided.low_disk;
        if low.is_empty() {
            return false;
        }
        let Some(leader) = self.table.leader(id) else { return false };
        leader.in_sync().filter(|follower| low.contains(&follower.broker)).count() > leader.spare_followers
    }

    /// Learns which brokers are demoted. Call this before the replicas are reconciled with the same metadata.
    pub fn update_demotions(&mut self, image: &MetadataImage) {
        self.table.avoided.demoted = image.demoted_brokers();
        self.sessions.handle_demotions();
    }

    /// Returns whether the controller has demoted `broker`.
    pub fn is_demoted(&self, broker: BrokerId) -> bool {
        self.table.avoided.demoted.contains(&broker)
    }

    /// Returns the brokers that have not responded to this shard for a session timeout.
    ///
    /// Coordinators call leaders with which their broker shares no partition, so the metadata shard pings all brokers.
    pub fn unreachable_brokers(&mut self, cx: &ReplicaContext<'_>) -> BrokerList {
        let is_member = self.is_replicating() && cx.broker_epoch.is_some();
        if cx.topology.is_metadata_shard() && is_member && cx.config.replication.is_demotion_enabled {
            self.fetchers.ping_all_brokers(cx);
        }
        self.fetchers.silent_brokers(cx)
    }

    /// Records whether this node is cut off from the cluster.
    pub fn set_isolated(&mut self, is_isolated: bool) {
        self.is_isolated = is_isolated;
    }

    /// Returns whether this node is isolated and does not reach an in-sync follower, which may be the leader by now.
    /// Records that this replica accepted would then be lost.
    #[inline]
    pub(crate) fn may_be_deposed(&self, now: Instant, id: PartitionId) -> bool {
        let is_silent =
            |follower: &Follower| follower.stream.as_ref().is_none_or(|it| self.sessions.is_silent(now, it.session));
        self.is_isolated && self.table.leader(id).is_some_and(|leader| leader.in_sync().any(is_silent))
    }

    /// Returns whether consumers may read this replica's committed records.
    #[inline]
    pub(crate) fn is_online(&self, id: PartitionId) -> bool {
        self.table.get(id).is_some_and(|replica| !matches!(replica.role, Role::Offline))
    }

    /// Returns whether a replica needs an offline log directory.
    pub(crate) fn is_in_offline_dir(&self, id: PartitionId) -> bool {
        self.offline.contains(&id)
    }

    /// Returns whether a new leader's high watermark may still be below that of its predecessor (KIP-207).
    pub(crate) fn is_high_watermark_stale(&self, log: &PartitionLog) -> bool {
        self.table.leader(log.id()).is_none_or(|leader| high_watermark(log) < leader.start_offset)
    }

    /// Returns whether a write of this leader is committed.
    pub(crate) fn commit_status(&self, logs: &LogStore, point: CommitPoint) -> Commit {
        // If another replica has led since the write, other records may have taken its offsets.
        let has_kept_leading = self.table.leader(point.partition).is_some_and(|leader| leader.since <= point.epoch);
        if !has_kept_leading {
            return Commit::Lost;
        }
        if high_watermark(logs.partition(point.partition)) >= point.end { Commit::Committed } else { Commit::Pending }
    }

    /// Returns whether a write of this leader has yet to reach a follower that is in the ISR or joining it.
    pub(crate) fn awaits_followers(&self, logs: &LogStore, point: CommitPoint) -> bool {
        let is_behind = |follower: &Follower| follower.durable_end < point.end;
        self.commit_status(logs, point) == Commit::Pending
            && self.table.leader(point.partition).is_some_and(|leader| leader.awaited().any(is_behind))
    }

    /// Returns the lowest log start offset of the replicas that may be elected, or `None` unless this replica leads.
    pub(crate) fn low_watermark(&self, log: &PartitionLog) -> Option<Offset> {
        let leader = self.table.leader(log.id())?;
        let eligible = leader.followers.iter().filter(|follower| follower.is_eligible);
        let followers = leader.awaited().chain(eligible).map(|follower| follower.log_start);
        followers.chain([log.log_start(), log.first_offset()]).min()
    }

    /// Returns the most up-to-date in-sync follower in `rack` that has `offset`, unless the leader is there (KIP-392).
    pub(crate) fn preferred_read_replica(
        &self,
        image: &MetadataImage,
        node: BrokerId,
        id: PartitionId,
        rack: &str,
        offset: Offset,
    ) -> Option<BrokerId> {
        let is_in_rack = |id| image.brokers().get(&id).is_some_and(|broker| broker.rack.as_deref() == Some(rack));
        if is_in_rack(node) {
            return None;
        }

        let candidates = self.table.leader(id)?.in_sync().filter(|follower| {
            is_in_rack(follower.broker) && (follower.log_start..=follower.durable_end).contains(&offset)
        });
        candidates.max_by_key(|follower| follower.durable_end).map(|follower| follower.broker)
    }

    /// Asks the controller to empty a replica and have it fetched again. That waits for an intact in-sync replica.
    fn report_corruption(&mut self, id: PartitionId) {
        if !self.is_sole_replica(id) {
            self.corrupt.insert(id);
        }
    }

    /// Returns the shard's tiered storage.
    #[inline]
    pub fn tiering(&mut self) -> &mut Tiering {
        &mut self.table.tiering
    }

    /// Returns the time by which [`Self::poll_tiering`] must be called.
    #[inline]
    pub fn tiering_deadline(&self) -> Option<Instant> {
        self.table.tiering.next_deadline()
    }

    /// Returns the metrics of tiered storage.
    pub fn tiering_stats(&self, logs: &LogStore) -> TieringStats {
        self.table.tiering.stats(logs)
    }

    /// Advances tiered storage. Returns records to submit to the controller.
    pub fn poll_tiering(&mut self, cx: &mut ReplicaContext<'_>) -> Vec<MetadataRecord> {
        let (tiering, is_serving) = self.table.split_tiering();
        tiering.poll(&mut corelog_tiering::Context {
            now: cx.now,
            topology: cx.topology,
            logs: cx.logs,
            image: cx.image,
            config: cx.config,
            is_registered: cx.broker_epoch.is_some(),
            is_serving: &is_serving,
            actions: cx.actions,
        })
    }

    /// Returns the reserve weight of the transactions in the partitions of `__transaction_state` that this shard follows.
    pub fn reserve_weight(&self) -> usize {
        self.table.ids().filter_map(|id| self.table.following(id)).map(|it| it.transactions.weight()).sum()
    }

    /// Returns the number of corrupt replicas that wait for their repair.
    pub fn corrupt_replicas(&self) -> usize {
        self.corrupt.len() + self.repairs.replicas().iter().filter(|id| !self.corrupt.contains(**id)).count()
    }

    /// Sends the calls that [`Self::poll`] has prepared.
    pub(crate) fn send_checks(&mut self, logs: &LogStore, calls: &mut PartitionRpc) {
        self.repairs.send(logs, calls);
        self.corrupt.send(logs, calls);
    }

    /// Runs [`crate::rpc::Call::ReadBatches`]. Returns its output, unless the response is sent after a disk read.
    ///
    /// # Errors
    /// The replica cannot be read now.
    pub fn read_batches(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        ticket: CallTicket,
        from: Offset,
        max_bytes: u32,
    ) -> Result<Option<CallOutput>, ErrorCode> {
        if self.offline.contains(&id) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        if cx.logs.partition(id).is_truncating() {
            return Err(ErrorCode::KAFKA_STORAGE_ERROR);
        }
        self.repairs.serve(cx, id, ticket, from, max_bytes)
    }

    /// Handles the result of [`crate::rpc::Call::ReadBatches`].
    pub fn handle_batches_read(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: CallId,
        code: ErrorCode,
        output: Option<CallOutput>,
    ) {
        self.repairs.handle_call_result(cx, id, code, output);
    }

    /// Runs [`crate::rpc::Call::DescribeLog`].
    pub fn describe_log(&self, cx: &ReplicaContext<'_>, id: PartitionId) -> CallOutput {
        CallOutput::Outline(rejoin::outline(cx.logs.partition(id)).into())
    }

    /// Runs [`crate::rpc::Call::CheckReplica`].
    ///
    /// # Errors
    /// `NOT_LEADER_OR_FOLLOWER` if this replica cannot be the source of a repair, or the codes that the call describes.
    pub fn check_replica(&self, cx: &mut ReplicaContext<'_>, id: PartitionId) -> Result<(), ErrorCode> {
        let log = cx.logs.partition(id);
        let assignment = cx.image.partition(log.topic_id(), PartitionIndex(log.index()));
        let is_in_sync = assignment.is_some_and(|it| it.isr.contains(&BrokerId(cx.config.node_id)));
        if !is_in_sync || self.corrupt.may_be_emptied(id) || !self.is_online(id) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }

        match cx.logs.check_integrity(cx.now.monotonic, id) {
            Integrity::Unknown => Err(ErrorCode::OFFSET_NOT_AVAILABLE),
            Integrity::Corrupt => Err(ErrorCode::CORRUPT_MESSAGE),
            Integrity::Intact => Ok(()),
        }
    }

    /// Handles the result of [`crate::rpc::Call::CheckReplica`] or [`crate::rpc::Call::DescribeLog`].
    pub fn handle_replica_checked(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        broker: BrokerId,
        code: ErrorCode,
        output: Option<CallOutput>,
    ) {
        self.corrupt.handle_checked(cx, id, self.offline.contains(&id), broker, code, output);
    }

    /// Returns the replication metrics. Takes time linear in the number of replicas.
    pub fn stats(&self, logs: &LogStore) -> ReplicationStats {
        let followers = self.table.ids().filter_map(|id| self.table.following(id));
        let mut stats = ReplicationStats {
            moving_partitions: self.handovers.moving() as u64,
            isr_shrinks: self.isr_shrinks,
            isr_expands: self.isr_expands,
            corrupt_replicas: (self.corrupt_replicas()
                - self.offline.iter().filter(|id| self.corrupt.contains(**id)).count())
                as u64,
            offline_replicas: self.offline.len() as u64,
            bytes_in: self.fetchers.bytes_in() + self.repairs.bytes_in,
            bytes_out: self.sessions.sent.total,
            reassignment_bytes_in: self.fetchers.reassignment_bytes_in(),
            reassignment_bytes_out: self.sessions.sent.reassignment,
            failed_isr_updates: self.failed_isr_updates,
            failed_partitions: followers.filter(|it| it.failures == Following::APPEND_FAILED).count() as u64,
            ..ReplicationStats::default()
        };

        for id in self.table.ids() {
            let Some(leader) = self.table.leader(id) else { continue };
            stats.leaders += 1;
            stats.under_replicated += u64::from(leader.in_sync().count() < leader.replication_factor - 1);
            stats.at_min_isr += u64::from(leader.has_min_isr && leader.spare_followers == 0);
            stats.under_min_isr += u64::from(!leader.has_min_isr);
            for follower in leader.followers.iter().filter(|follower| follower.durable_end != Offset::NONE) {
                let lag = logs.log_end_offset(id) - follower.durable_end;
                stats.follower_lag_max = stats.follower_lag_max.max(u64::try_from(lag).unwrap_or(0));
            }
        }
        stats
    }

    /// Returns the partitions whose role changed since the last call, each with whether it gained or lost leadership.
    #[inline]
    pub(crate) fn take_role_changes(&mut self) -> Vec<(PartitionId, bool)> {
        core::mem::take(&mut self.table.role_changes)
    }

    /// Reconciles every existing replica, after a change that concerns no particular partition.
    pub fn reconcile_all(&mut self, cx: &mut ReplicaContext<'_>) {
        for id in self.table.ids() {
            if let Some(replica) = self.table.get(id) {
                self.reconcile_key(cx, replica.topic_id, replica.index);
            }
        }
    }

    /// Removes the log of a deleted partition.
    pub fn remove(&mut self, cx: &mut ReplicaContext<'_>, id: PartitionId) {
        self.table.remove(id);
        self.offline.remove(&id);
        cx.logs.remove(id, cx.actions);
    }

    /// Creates, empties or drops a partition's log as its assignment requires, and gives it its role.
    pub fn reconcile(&mut self, cx: &mut ReplicaContext<'_>, topic: &TopicImage, partition: &PartitionAssignment) {
        self.send_released(cx);
        let is_owner = cx.owner(topic.id(), partition) == cx.topology.shard_id;
        if !self.handovers.holds((topic.id(), partition.index.0), is_owner) {
            return;
        }
        if !is_owner {
            return self.hand_over(cx, topic.id(), partition);
        }

        let Some(id) = self.find_or_create(cx, topic, partition) else { return };
        let node = BrokerId(cx.config.node_id);

        if partition.replicas[..] != [node] && self.table.get(id).is_some_and(|replica| !replica.is_replicated) {
            // A sole replica does not maintain its hint.
            cx.logs.set_high_watermark_hint(id, high_watermark(cx.logs.partition(id)));
            self.begin_replication(cx.logs, id);
        }

        if let Some(&identity) = cx.config.log_dirs.offline_replicas.get(&(topic.id(), partition.index.0)) {
            if partition.has_replica(node, identity) {
                return self.keep_offline(cx, id, identity, partition);
            }
            if self.offline.remove(&id) {
                self.corrupt.remove(id);
            }
        }

        let remote = cx.image.remote_logs().get(&(topic.id(), partition.index));
        if cx.logs.set_remote(id, remote) {
            // DeleteRecords and a follower's log start offset may be waiting for this.
            cx.logs.notify_advanced(id);
        }
        self.table.tiering.handle_replica_change(cx.logs.partition(id));

        if cx.broker_epoch.is_some() {
            self.registered_at.get_or_insert(cx.now.monotonic);
            if partition.leader.is_none() {
                self.start_polling();
                self.table.report_at.get_or_insert(Instant::ZERO);
            }
        }

        let previous_epoch = cx.logs.leader_epoch(id);
        let is_obsolete = self.discard_if_obsolete(cx, id, partition);
        cx.logs.set_leader_epoch(id, partition.leader_epoch.max(previous_epoch));
        if partition.leader == Some(node) && partition.leader_epoch > previous_epoch {
            cx.logs.handle_leader_change(cx.now.monotonic);
        }

        // Without a lost marker, compaction would keep the wrong records. Only the registration tells which replicas have a loss.
        let is_listed = partition.recovery.corrupt.contains(&node);
        let is_incomplete = is_listed || self.repairs.fills_gap(id) || cx.logs.partition(id).needs_rebuild();
        cx.logs.set_compaction_paused(id, is_incomplete || cx.broker_epoch.is_none());
        if is_obsolete || cx.logs.partition(id).is_truncating() || cx.broker_epoch.is_none() {
            return self.table.take_offline(cx.logs, id);
        }

        // Its log may have gaps, which following would not fill.
        if is_listed {
            self.table.take_offline(cx.logs, id);

            // While there was a leader, the gaps were left to a truncation. An election needs them filled.
            let has_lost_leader = partition.leader.is_none() && partition.leader_epoch > previous_epoch;
            if self.corrupt.insert_listed(id) || has_lost_leader {
                self.repairs.handle_gaps(cx.logs.partition(id));
            }
        }

        // One rebuild follows the last gap. Only giving up a gap needs an earlier one.
        let needs_early_rebuild = cx.logs.partition(id).needs_rebuild() && self.repairs.has_unfillable_gap(id);
        if !self.is_online(id) && self.repairs.keeps_offline(id) && !needs_early_rebuild {
            return;
        }
        if cx.logs.partition(id).needs_rebuild() && !cx.logs.is_stopping() {
            self.table.take_offline(cx.logs, id);
            cx.logs.rebuild(id, cx.actions).expect("no other change is in progress");
        }
        if is_incomplete {
            return;
        }
        if self.discard_void_records(cx, id, partition) {
            return;
        }

        if partition.leader == Some(node) {
            if must_restore(cx.logs.partition(id)) {
                return self.table.take_offline(cx.logs, id);
            }
            return self.lead(cx, id, topic, partition);
        }
        let Some(leader) = LeaderShard::of(cx.image, topic.id(), partition) else {
            return self.table.set_role(cx.logs, id, Role::Leaderless);
        };

        // A subscription belongs to one leader epoch, even if the leader stays the same.
        let is_following = self.table.following(id).is_some_and(|following| following.leader == leader);
        if !is_following || previous_epoch != partition.leader_epoch {
            if may_lack_markers(cx.logs.partition(id)) && !partition.is_candidate(node) {
                self.corrupt.insert(id);
                return self.table.take_offline(cx.logs, id);
            }
            self.follow(cx, id, leader);
        }
        if let Some(following) = self.table.following_mut(id) {
            following.is_adding = partition.adding.contains(&node);
        }
    }

    /// Returns whether a log has records that a fail-back has voided. If so, takes it offline and starts truncating it.
    fn discard_void_records(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        partition: &PartitionAssignment,
    ) -> bool {
        let log = cx.logs.partition(id);
        let end = valid_end(log, &partition.recovery);
        if end == log.log_end() {
            return false;
        }

        let message = format!("truncating {}-{} from {} to {end}: fail-back", log.topic(), log.index(), log.log_end());
        self.table.take_offline(cx.logs, id);
        if cx.logs.is_stopping() {
            return true;
        }

        cx.log(LogLevel::Info, message);
        self.start_polling();
        self.table.set_resume_offset(id, None);
        if cx.logs.truncate(id, end, cx.actions) == Err(TruncateError::BelowLogStart) {
            cx.logs.reset(id, end, cx.actions).expect("no other change is in progress");
        }
        true
    }

    /// Gives no role to the placeholder of a replica that needs an offline log directory. If the partition has other
    /// replicas, requests a new one in its place.
    fn keep_offline(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        identity: u64,
        partition: &PartitionAssignment,
    ) {
        assert!(!self.is_online(id) && cx.logs.log_end_offset(id) == Offset(0), "a placeholder is never used");
        self.offline.insert(id);
        if cx.broker_epoch.is_some() && partition.replicas.len() > 1 {
            self.corrupt.insert_offline(id, identity);
        }
    }

    /// Returns the local replica of a partition, creating it if the partition is assigned to this broker.
    fn find_or_create(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        topic: &TopicImage,
        partition: &PartitionAssignment,
    ) -> Option<PartitionId> {
        let index = partition.index.0;
        let existing = cx.logs.find(topic.id(), index);
        if existing.is_some() || !partition.replicas.contains(&BrokerId(cx.config.node_id)) {
            return existing;
        }

        let (config, _) = cx.config.topic_defaults.with_stored(topic.configs());
        let id = cx.logs.create(topic.id(), topic.name(), index, partition.leader_epoch, config);
        self.insert(cx, id);
        Some(id)
    }

    /// Returns whether a log belongs to an earlier assignment. If so, starts emptying or dropping it, unless another
    /// change is in progress. The end of that change reconciles the partition again.
    fn discard_if_obsolete(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        partition: &PartitionAssignment,
    ) -> bool {
        let node = BrokerId(cx.config.node_id);
        let log = cx.logs.partition(id);
        let is_assigned = partition.replicas.contains(&node);
        let assigned_at = partition.assigned_at(node);
        let is_obsolete = !is_assigned || assigned_at > log.assigned_at();

        if is_obsolete && !log.is_truncating() && !cx.logs.is_stopping() {
            self.table.set_resume_offset(id, None);
            let started = if is_assigned {
                cx.logs.assign_replica(id, assigned_at, cx.actions)
            } else {
                cx.logs.drop_replica(id, cx.actions)
            };
            started.expect("no other change is in progress, and the assignment is newer");
        }
        is_obsolete
    }

    /// Handles a peer connection: from a follower, or to a leader if `attempt` is set.
    pub fn handle_connected(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        connection: ConnectionId,
        attempt: Option<ConnectId>,
        peer: BrokerId,
    ) {
        self.start_polling();
        match attempt {
            Some(attempt) => self.fetchers.handle_connect(cx, attempt, Ok::<_, ConnectError>(connection)),
            None => self.sessions.open(cx, connection, peer),
        }
    }

    /// Handles a failed attempt to connect to a leader.
    pub fn handle_connect_failed(&mut self, cx: &mut ReplicaContext<'_>, attempt: ConnectId, error: &ConnectError) {
        self.fetchers.handle_connect(cx, attempt, Err(error));
    }

    /// Handles a replication frame: a follower's request or a leader's response.
    pub fn handle_frame(&mut self, cx: &mut ReplicaContext<'_>, connection: ConnectionId, frame: &Bytes) {
        if cx.logs.is_stopping() {
            return;
        }
        if self.sessions.contains(connection) {
            self.sessions.handle_frame(cx, &mut self.table, connection, frame);
        } else {
            self.fetchers.handle_frame(cx, connection, frame);
        }
    }

    /// Keeps an inbound connection open although it carries no replication requests.
    pub fn keep_alive(&mut self, now: Instant, connection: ConnectionId) {
        self.sessions.keep_alive(now, connection);
    }

    /// Handles the end of a peer connection of any kind.
    pub fn handle_closed(&mut self, cx: &mut ReplicaContext<'_>, connection: ConnectionId) {
        self.sessions.handle_closed(cx, &mut self.table, connection);
        self.fetchers.handle_closed(cx, connection);
    }

    /// Reacts to appends, syncs, finished reads and finished truncations.
    pub fn handle_log_events(&mut self, cx: &mut ReplicaContext<'_>, events: &LogEvents) {
        if !events.removed.is_empty() {
            self.send_released(cx);
        }
        for id in &events.removed {
            // The replica may have been assigned again while it was being dropped.
            if let Some(replica) = self.table.remove(*id) {
                self.reconcile_key(cx, replica.topic_id, replica.index);
            }
        }
        for (id, result) in &events.truncated {
            if let Some(takeover) = self.handovers.takeovers.remove(id) {
                self.finish_takeover(cx, *id, takeover, result.is_ok());
            }
        }
        if cx.logs.is_stopping() {
            return;
        }

        for corrupt in &events.corrupt {
            if cx.image.supports(Feature::BatchRepair) || self.is_sole_replica(corrupt.id) {
                self.start_polling();
                self.repairs.handle_corruption(*corrupt);
            } else {
                self.report_corruption(corrupt.id);
            }
        }
        if events.has_repair_event {
            self.repairs.wake();
        }
        for (read, result) in events.reads_of(ReadOwner::Repair) {
            self.repairs.handle_read(cx, *read, result);
        }
        for (id, result) in &events.truncated {
            self.handle_truncated(cx, *id, *result);
        }
        for id in events.appended.iter().chain(&events.advanced) {
            self.sessions.handle_change(cx, &mut self.table, *id);
        }
        for id in &events.advanced {
            self.fetchers.handle_change(cx, &mut self.table, *id);
        }
        for (read, result) in events.reads_of(ReadOwner::Follower) {
            self.sessions.handle_read(cx, &mut self.table, *read, result);
        }
    }

    /// Appends the records received from leaders. Call this before admitting producers, which compete for log capacity.
    pub fn poll_appends(&mut self, cx: &mut ReplicaContext<'_>) {
        if !cx.logs.is_stopping() {
            self.fetchers.poll_appends(cx, &mut self.table);
        }
    }

    /// Sends to leaders and followers. Returns records to submit to the controller, if any.
    pub fn poll(&mut self, cx: &mut ReplicaContext<'_>) -> Option<Vec<MetadataRecord>> {
        if cx.logs.is_stopping() {
            return None;
        }
        if self.check_at.is_some_and(|at| at <= cx.now.monotonic) {
            self.check_lag(cx);
        }

        while let Some(transfer) = self.handovers.poll_received(cx.image.offset().0) {
            self.take_over(cx, transfer);
        }

        self.sessions.poll(cx, &mut self.table);
        if let Some(epoch) = cx.broker_epoch {
            self.fetchers.poll_requests(cx, &mut self.table, epoch);
        }

        if self.sent_bytes != self.sessions.sent.total {
            self.sent_bytes = self.sessions.sent.total;
            self.sending_until = Some(cx.now.monotonic + SENDING_PERIOD);
        }
        self.sending_until.take_if(|until| *until <= cx.now.monotonic);

        let transfers = self.low_disk.poll(cx, &mut self.table);
        let mut records = self.poll_proposals(cx);
        if self.corrupt.poll_at.is_some_and(|at| at <= cx.now.monotonic) {
            self.corrupt.poll(cx, &self.repairs, &mut records);
        }
        if self.table.report_at.take_if(|at| *at <= cx.now.monotonic).is_some() {
            let registered_at = self.registered_at.expect("only a registered broker reports");
            records.extend(log_reports::collect(cx, &mut self.table, &self.repairs, registered_at));
        }
        records.extend(transfers);
        if self.repairs.poll_at.is_some_and(|at| at <= cx.now.monotonic) {
            self.poll_repairs(cx, &mut records);
        }
        (!records.is_empty()).then_some(records)
    }

    /// Returns the time by which [`Self::poll`] must be called.
    #[inline]
    pub fn next_deadline(&self, logs: &LogStore) -> Option<Instant> {
        let check_at = self.check_at?;
        if logs.is_stopping() {
            return None;
        }

        let submit_at = (!self.table.unsent_proposals.is_empty()).then_some(self.submit_at);
        let deadlines = [
            self.sessions.next_deadline(),
            self.fetchers.next_deadline(),
            self.low_disk.next_deadline(),
            submit_at,
            self.resubmit_at,
            self.table.report_at,
            self.repairs.poll_at,
            self.corrupt.poll_at,
        ];
        deadlines.into_iter().flatten().chain([check_at]).min()
    }

    #[cold]
    fn poll_repairs(&mut self, cx: &mut ReplicaContext<'_>, records: &mut Vec<MetadataRecord>) {
        records.extend(self.repairs.poll(cx, &mut self.table.tiering));
        while let Some((id, conclusion)) = self.repairs.conclusions.pop() {
            let Some(&Replica { topic_id, index, .. }) = self.table.get(id) else { continue };
            self.corrupt.handle_conclusion(cx, id, conclusion);
            if conclusion == Conclusion::NeedsReset {
                self.report_corruption(id);
            }

            // Otherwise the next lag check retries the truncation.
            if !self.is_online(id) && conclusion != Conclusion::NeedsReset {
                self.reconcile_key(cx, topic_id, index);
            }
        }
    }

    /// Adds an offline replica for a log. The high watermark of a sole replica is its durable end.
    fn insert(&mut self, cx: &mut ReplicaContext<'_>, id: PartitionId) {
        let log = cx.logs.partition(id);
        self.table.insert(log);
        self.repairs.resume(cx, log);
        if self.repairs.poll_at.is_some() {
            self.start_polling();
        }

        let assignment = cx.image.partition(log.topic_id(), PartitionIndex(log.index()));
        if assignment.is_none_or(|it| it.replicas[..] != [BrokerId(cx.config.node_id)]) {
            self.begin_replication(cx.logs, id);
        }
    }

    /// Has a log report its appends, and limits its high watermark to its hint.
    fn begin_replication(&mut self, logs: &mut LogStore, id: PartitionId) {
        self.table.get_mut(id).expect("the replica exists").is_replicated = true;
        logs.begin_replication(id);
        self.start_polling();
    }

    fn start_polling(&mut self) {
        self.check_at.get_or_insert(Instant::ZERO);
    }

    fn reconcile_key(&mut self, cx: &mut ReplicaContext<'_>, topic_id: TopicId, index: i32) {
        let Some(topic) = cx.image.topic_by_id(topic_id) else { return };
        if let Some(partition) = topic.partition(PartitionIndex(index)) {
            return self.reconcile(cx, topic, partition);
        }

        // A topic shrinks only if the operator accepts a loss of metadata. A later partition must not inherit this log.
        let Some(id) = cx.logs.find(topic_id, index) else { return };
        self.table.take_offline(cx.logs, id);
        if !cx.logs.partition(id).is_truncating() && !cx.logs.is_stopping() {
            self.offline.remove(&id);
            self.start_polling();
            cx.logs.drop_replica(id, cx.actions).expect("no other change is in progress");
        }
    }

    /// Starts or continues leading a partition, and applies its ISR.
    fn lead(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        topic: &TopicImage,
        partition: &PartitionAssignment,
    ) {
        assert!(cx.broker_epoch.is_some(), "only a registered broker leads");
        if !self.is_leader(id) {
            let leader = Leader::new(cx.logs.partition(id));
            self.table.set_role(cx.logs, id, Role::Leader(leader));

            // The operator has chosen this log. Below `min.insync.replicas`, it would be readable only up to its last checkpoint.
            let is_only_candidate = partition.isr.len() == 1 && partition.elr.is_empty();
            let is_unclean = partition.leader_epoch.0 > 0 && partition.leader_epoch == partition.recovery.unclean_epoch;
            if is_only_candidate && is_unclean {
                cx.logs.set_replicated_end(id, cx.logs.durable_end_offset(id));
            }
            if is_unclean || partition.replicas.len() == 1 {
                abort_after_lost_end(cx, id);
            }
        }

        let leader = self.table.leader_mut(id).expect("set above");
        let log = cx.logs.partition(id);
        self.failed_isr_updates += u64::from(leader.is_proposal_rejected(partition));
        let change = leader.update(cx.now.monotonic, log, partition, cx.image.min_isr(topic, partition));
        self.isr_expands += u64::from(change > 0);
        self.isr_shrinks += u64::from(change < 0);
        if change != 0 {
            // The low watermark may have changed.
            cx.logs.notify_advanced(id);
        }
        self.table.advance(cx, id);
    }

    fn follow(&mut self, cx: &mut ReplicaContext<'_>, id: PartitionId, leader: LeaderShard) {
        assert!(cx.broker_epoch.is_some(), "only a registered broker follows");
        assert_ne!(leader.broker, BrokerId(cx.config.node_id), "a replica does not follow itself");

        self.table.set_role(cx.logs, id, Role::Follower(Following::new(leader)));
        self.fetchers.add(cx.now.monotonic, leader, id);
    }

    /// Gives a replica its role again after a truncation, a reset or a new assignment.
    fn handle_truncated(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        result: Result<Offset, TruncateError>,
    ) {
        let Some(&Replica { topic_id, index, .. }) = self.table.get(id) else { return };
        if !cx.logs.exists(id) {
            return;
        }

        let log = cx.logs.partition(id);
        match result {
            Ok(_) => {
                cx.logs.set_replicated_end(id, high_watermark(log).max(log.log_start()));
                self.reconcile_key(cx, topic_id, index);
            }
            // It stays offline until this shard owns it again, or the next lag check.
            Err(error) if !owns(cx, (topic_id, index)) => {
                cx.log(LogLevel::Warn, format!("cannot move {}-{index} to another shard: {error}", log.topic()));
                self.handovers.failed.push((topic_id, index));
                self.resubmit_at = Some(Instant::ZERO);
            }
            // It stays offline until the controller resets it or the next lag check.
            Err(error) => {
                cx.log(LogLevel::Error, format!("cannot truncate {}-{index}: {error}", log.topic()));
                self.start_polling();
                // An unreadable segment has an event of its own.
                if !matches!(error, TruncateError::DiskFull | TruncateError::Cancelled | TruncateError::Unreadable(..))
                {
                    self.report_corruption(id);
                }
            }
        }
    }

    /// Removes lagging followers from ISRs, and retries work that had to be postponed.
    fn check_lag(&mut self, cx: &mut ReplicaContext<'_>) {
        let now = cx.now.monotonic;
        let lag_max = Micros::from_millis(cx.config.replication.replica_lag_time_max_ms);
        let interval = Micros(lag_max.0 / CHECKS_PER_LAG_TIME).max(PROPOSAL_INTERVAL);
        self.check_at = Some(now.saturating_add(interval));

        for id in self.table.ids() {
            if !cx.logs.exists(id) {
                continue;
            }
            let log = cx.logs.partition(id);
            if let Some(leader) = self.table.leader_mut(id) {
                leader.expire_holds(now, lag_max);
                if leader.propose_shrink(now, log, lag_max) {
                    let removed = leader.proposal.iter().flat_map(|change| &change.remove);
                    let lagging: Vec<_> = removed.map(|broker| broker.0).collect();
                    let topic = log.topic();
                    cx.actions.push(Action::Mark(Mark::LaggingFollowerRemoved));
                    cx.log(
                        LogLevel::Info,
                        format!("removing {lagging:?} from the ISR of {topic}-{}: lag", log.index()),
                    );
                    self.table.unsent_proposals.insert(id);
                }
                self.table.advance(cx, id);
            } else if !self.is_online(id) {
                // A truncation may have failed.
                self.reconcile_key(cx, log.topic_id(), log.index());
            } else if self.table.following(id).is_some_and(|it| it.leader_log_start > log.log_start()) {
                // A full journal may have kept the log start offset from following the leader's.
                self.fetchers.handle_change(cx, &mut self.table, id);
            }
        }
    }

    /// Returns the ISR changes and shard moves that are due for submission.
    fn poll_proposals(&mut self, cx: &mut ReplicaContext<'_>) -> Vec<MetadataRecord> {
        let now = cx.now.monotonic;
        let mut records = Vec::new();

        // A submission has no response and may be lost, so it is repeated until the metadata shows a result.
        if self.resubmit_at.take_if(|at| *at <= now).is_some() {
            let is_pending = |id: &PartitionId| self.table.leader(*id).is_some_and(|leader| leader.proposal.is_some());
            let pending: Vec<_> = self.table.ids().filter(is_pending).collect();
            self.table.unsent_proposals.extend(pending);
            self.request_returns(cx, &mut records);
        }

        if self.submit_at <= now && !self.table.unsent_proposals.is_empty() {
            self.submit_at = now + PROPOSAL_INTERVAL;
            let changes = self.take_isr_changes();
            if !changes.is_empty() {
                records.push(MetadataRecord::AlterIsr { leader: BrokerId(cx.config.node_id), changes });
            }
        }

        if !records.is_empty() {
            self.resubmit_at.get_or_insert(now + PROPOSAL_RETRY);
        }
        records
    }

    /// Takes as many unsent proposals as fit into a record. Those that have been resolved meanwhile are dropped.
    fn take_isr_changes(&mut self) -> Vec<IsrChange> {
        let mut changes = Vec::new();
        while changes.len() < ISR_CHANGES_PER_RECORD_MAX
            && let Some(id) = self.table.unsent_proposals.pop_first()
        {
            changes.extend(self.table.leader(id).and_then(|leader| leader.proposal.clone()));
        }
        changes
    }
}

/// Moves between shards. See [`crate::handover`].
impl Replicas {
    /// Records a change of a partition. Call this for all changes of a delta, before any partition is reconciled.
    pub fn handle_owner_change(
        &mut self,
        cx: &ReplicaContext<'_>,
        topic_id: TopicId,
        previous: &PartitionAssignment,
        current: &PartitionAssignment,
    ) {
        let key = (topic_id, current.index.0);
        let is_held = self.handovers.holds(key, cx.owner(topic_id, previous) == cx.topology.shard_id);
        self.handovers.set_held(key, cx.owner(topic_id, current) == cx.topology.shard_id, is_held);
    }

    /// Forgets the moves of a deleted topic.
    pub fn handle_topic_deleted(&mut self, topic_id: TopicId) {
        self.handovers.handle_topic_deleted(topic_id);
    }

    /// Handles a message from another shard of this node.
    pub fn handle_handover(&mut self, logs: &mut LogStore, message: HandoverMessage) {
        match message.0 {
            Message::Transfer(transfer) => {
                self.start_polling();
                self.handovers.receive(*transfer);
            }
            Message::TakenOver(key, identity) => logs.confirm_release(key, identity),
        }
    }

    /// Returns the next message for another shard of this node.
    #[inline]
    pub fn poll_handover(&mut self) -> Option<(ShardId, HandoverMessage)> {
        self.handovers.outbox.pop_front()
    }

    /// Returns the load since the last call, which was `elapsed` ago. Takes time linear in the number of replicas.
    pub fn measure_load(&mut self, logs: &LogStore, elapsed: Micros) -> ShardLoad {
        let is_settled = self.handovers.moving() == 0;
        self.load.measure(logs, &mut self.table, elapsed, is_settled)
    }

    fn set_held(&mut self, cx: &ReplicaContext<'_>, key: Key, is_held: bool) {
        self.handovers.set_held(key, owns(cx, key), is_held);
    }

    /// Advances the move of a partition that this shard holds and does not own.
    fn hand_over(&mut self, cx: &mut ReplicaContext<'_>, topic_id: TopicId, partition: &PartitionAssignment) {
        let key = (topic_id, partition.index.0);
        self.start_polling();
        let Some(id) = cx.logs.find(topic_id, key.1) else { return self.send_to_owner(cx, key, None) };

        self.table.take_offline(cx.logs, id);
        if cx.logs.partition(id).is_truncating() || cx.logs.is_stopping() {
            return;
        }

        // The owner creates its own placeholder.
        if self.offline.contains(&id) {
            self.remove(cx, id);
            return self.send_to_owner(cx, key, None);
        }

        let log = cx.logs.partition(id);
        let started = if !partition.has_replica(BrokerId(cx.config.node_id), log.assigned_at()) {
            cx.logs.drop_replica(id, cx.actions)
        } else if cx.broker_epoch.is_some() {
            // After the registration, the offset exceeds every identity, unless the operator has accepted a loss of metadata.
            let identity = cx.image.offset().0.max(log.assigned_at() + 1);
            cx.logs.set_high_watermark_hint(id, high_watermark(log));
            cx.logs.release(id, identity, cx.actions)
        } else {
            return;
        };
        started.expect("no other change is in progress");
    }

    /// Sends the logs that storage has released. Until then, their partitions would seem to be held without a log.
    #[inline]
    fn send_released(&mut self, cx: &mut ReplicaContext<'_>) {
        while let Some(log) = cx.logs.poll_released() {
            self.send_to_owner(cx, log.key(), Some(log));
        }
    }

    fn send_to_owner(&mut self, cx: &ReplicaContext<'_>, key: Key, log: Option<ReleasedLog>) {
        self.set_held(cx, key, false);

        let from = cx.topology.shard_id;
        let transfer = Transfer { key, from, metadata_offset: cx.image.offset().0, log };
        match cx.image.partition(key.0, PartitionIndex(key.1)).map(|partition| cx.owner(key.0, partition)) {
            Some(owner) if owner != from => self.handovers.send(owner, Message::Transfer(transfer.into())),
            Some(_) | None => self.handovers.receive(transfer),
        }
    }

    /// Starts holding a partition that was sent to this shard.
    fn take_over(&mut self, cx: &mut ReplicaContext<'_>, Transfer { key, from, log, .. }: Transfer) {
        let topic = cx.image.topic_by_id(key.0);
        let partition = topic.and_then(|topic| topic.partition(PartitionIndex(key.1)));
        let Some(log) = log else {
            if partition.is_some() {
                self.set_held(cx, key, true);
                self.reconcile_key(cx, key.0, key.1);
            }
            return;
        };

        let takeover = Takeover { key, from, identity: log.identity() };
        let config = match topic {
            Some(topic) => cx.config.topic_defaults.with_stored(topic.configs()).0,
            None => cx.config.topic_defaults.clone(),
        };
        let epoch = partition.map(|partition| partition.leader_epoch).unwrap_or_default();
        let id = cx.logs.take_over(cx.now, log, epoch, config);
        self.handovers.takeovers.insert(id, takeover);

        // The sender no longer had the log when the topic was deleted, so it is up to this shard to remove the files.
        if topic.is_none() {
            cx.logs.remove(id, cx.actions);
        }
    }

    /// Creates the replica of a log that was taken over, and lets the previous holder forget it.
    fn finish_takeover(
        &mut self,
        cx: &mut ReplicaContext<'_>,
        id: PartitionId,
        takeover: Takeover,
        is_taken_over: bool,
    ) {
        let Takeover { key, from, identity } = takeover;
        let exists = cx.logs.exists(id);
        if exists && !is_taken_over {
            assert!(cx.logs.is_stopping(), "only a shutdown cancels a takeover");
            return;
        }

        if from == cx.topology.shard_id {
            cx.logs.confirm_release(key, identity);
        } else {
            self.handovers.send(from, Message::TakenOver(key, identity));
        }

        // The event of the truncation then gives the replica its role.
        if exists {
            cx.actions.push(Action::Mark(Mark::LogTakenOver));
            cx.logs.handle_leader_change(cx.now.monotonic);
            self.insert(cx, id);
            self.set_held(cx, key, true);
        }
    }

    /// Asks to own the partitions again that this shard could not release.
    fn request_returns(&mut self, cx: &ReplicaContext<'_>, records: &mut Vec<MetadataRecord>) {
        let mut moves = Vec::new();
        for (topic_id, index) in self.handovers.failed.drain(..) {
            if let Some(&PartitionAssignment { index: partition, leader_epoch, .. }) =
                cx.image.partition(topic_id, PartitionIndex(index))
            {
                moves.push(ShardMove { topic_id, partition, leader_epoch, shard: cx.topology.shard_id.0 });
            }
        }

        if !moves.is_empty() {
            records.push(MetadataRecord::MoveToShards { broker_id: BrokerId(cx.config.node_id), moves });
        }
    }
}

/// Returns whether this shard owns a partition. No shard owns one that does not exist.
fn owns(cx: &ReplicaContext<'_>, (topic_id, index): Key) -> bool {
    let partition = cx.image.partition(topic_id, PartitionIndex(index));
    partition.is_some_and(|partition| cx.owner(topic_id, partition) == cx.topology.shard_id)
}
