//! Local replicas: their roles, the high watermark, and the consumer's view of a log below it.
//!
//! Storage only reports how far a log is durable. This layer decides which records are committed.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, Endpoint};
use corelog_base::io::{Action, LogLevel, PeerAddress, PeerTarget};
use corelog_base::types::{ConnectionId, LeaderEpoch, Now, Offset, ShardId, ShardTopology};
use corelog_control::metadata::Metadata;
use corelog_metadata::ids::{BrokerEpoch, BrokerId};
use corelog_metadata::{BrokerList, MetadataImage, PartitionAssignment};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{LogStore, Lookup, PartitionId, TimestampTarget};
use corelog_wire::ids::TopicId;

use crate::leader::Leader;
use crate::protocol::StreamId;
use crate::transactions::OngoingTransactions;

/// The shard state that replication borrows for the duration of one event.
pub struct ReplicaContext<'a> {
    pub(crate) now: Now,
    pub(crate) topology: ShardTopology,
    pub(crate) logs: &'a mut LogStore,
    pub(crate) image: &'a MetadataImage,
    /// The epoch of this process's registration. Until it has one, no replica leads or follows.
    pub(crate) broker_epoch: Option<BrokerEpoch>,
    pub(crate) config: &'a BrokerConfig,
    pub actions: &'a mut Vec<Action>,
}

impl<'a> ReplicaContext<'a> {
    pub fn new(
        now: Now,
        topology: ShardTopology,
        logs: &'a mut LogStore,
        metadata: &'a Metadata,
        config: &'a BrokerConfig,
        actions: &'a mut Vec<Action>,
    ) -> Self {
        Self { now, topology, logs, image: metadata.image(), broker_epoch: metadata.broker_epoch(), config, actions }
    }

    pub(crate) fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }

    /// Returns this shard's share of a node-wide rate.
    pub(crate) fn per_shard(&self, rate: u64) -> u64 {
        rate / u64::from(self.topology.shard_count)
    }
}

/// The position that the high watermark must reach for a write to be committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommitPoint {
    pub partition: PartitionId,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) end: Offset,
}

impl CommitPoint {
    /// Returns the point at which everything now in the log is committed.
    pub fn log_end(logs: &LogStore, partition: PartitionId) -> Self {
        let log = logs.partition(partition);
        Self { partition, epoch: log.leader_epoch, end: log.log_end }
    }
}

/// The state of a [`CommitPoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commit {
    Pending,
    Committed,
    /// Leadership was lost, so the write may or may not survive.
    Lost,
}

#[derive(Debug)]
pub(crate) enum Role {
    /// The broker is not registered, or the log is being truncated, emptied or dropped.
    Offline,
    /// The partition has no leader.
    Leaderless,
    Leader(Leader),
    Follower(Following),
}

impl Role {
    /// Asserts that a replica with this role and `log` may take the role `next`.
    fn assert_transition(&self, next: &Self, log: &PartitionLog) {
        match next {
            Self::Offline => return,
            Self::Leaderless => {}
            Self::Leader(leader) => {
                // A second leader state would forget the pending proposal, which the controller may still apply.
                assert!(!matches!(self, Self::Leader(_)), "a leader keeps its state until it loses the leadership");
                assert_eq!(leader.since, log.leader_epoch, "a leadership starts in the current epoch");
                assert_eq!(leader.start_offset, log.log_end, "a leadership starts at the log end");
            }
            Self::Follower(following) => {
                assert!(following.stream.is_none(), "a follower subscribes anew to each leader");
            }
        }
        assert!(!log.is_truncating, "a replica is offline while its log is truncated");
    }
}

/// The shard that serves a partition in one registration of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderShard {
    pub(crate) broker: BrokerId,
    pub(crate) broker_epoch: BrokerEpoch,
    pub(crate) shard: ShardId,
}

impl LeaderShard {
    /// Returns `None` if the partition has no leader.
    pub(crate) fn of(image: &MetadataImage, topic_id: TopicId, partition: &PartitionAssignment) -> Option<Self> {
        Self::on(image, partition.leader?, topic_id, partition)
    }

    /// Returns the shard of `broker` that owns the partition, whether or not it leads.
    pub(crate) fn on(
        image: &MetadataImage,
        broker: BrokerId,
        topic_id: TopicId,
        partition: &PartitionAssignment,
    ) -> Option<Self> {
        let broker = image.brokers().get(&broker)?;
        let topology = ShardTopology { shard_count: broker.shard_count, ..ShardTopology::SINGLE };
        Some(Self { broker: broker.id, broker_epoch: broker.epoch, shard: topology.owner(topic_id, partition.index.0) })
    }

    pub(crate) fn address(self, image: &MetadataImage) -> Option<PeerAddress> {
        let node = image.nodes().get(&self.broker)?;
        let endpoint = Endpoint { host: node.peer_host.clone(), port: node.peer_port };
        Some(PeerAddress { node: Some(node.id), endpoint, target: PeerTarget::Shard(self.shard) })
    }
}

/// The state of a follower within one leader epoch.
#[derive(Debug)]
pub(crate) struct Following {
    pub(crate) leader: LeaderShard,
    /// The last subscription, or `None` during a back-off.
    pub(crate) stream: Option<StreamId>,
    /// The durable end and log start offsets last reported.
    pub(crate) acknowledged: (Offset, Offset),
    pub(crate) leader_log_start: Offset,
    /// Consecutive failed subscriptions, or `u32::MAX` after a failed append.
    pub(crate) failures: u32,
    /// Whether a reassignment is adding this replica.
    pub(crate) is_adding: bool,
    pub(crate) transactions: OngoingTransactions,
}

#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) topic_id: TopicId,
    pub(crate) index: i32,
    pub(crate) role: Role,
    /// The fetch offset of an empty log that was reset to the start of the batch containing it.
    pub(crate) resume_at: Option<Offset>,
}

/// The replicas of a shard, by partition id.
#[derive(Debug, Default)]
pub(crate) struct ReplicaTable {
    replicas: Vec<Option<Replica>>,
    /// Partitions whose role changed, each with whether it gained or lost leadership.
    pub(crate) role_changes: Vec<(PartitionId, bool)>,
    /// Leaders with an ISR proposal that was not submitted yet.
    pub(crate) unsent_proposals: BTreeSet<PartitionId>,
    /// The brokers that follow this shard and report that their disk is nearly full.
    pub(crate) low_disk_brokers: BrokerList,
    /// The sessions whose follower has no room for new idempotent producers.
    sessions_at_producer_limit: Vec<ConnectionId>,
}

impl ReplicaTable {
    /// Returns all ids assigned so far, including those of removed replicas.
    pub(crate) fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.replicas.len() as u32).map(PartitionId)
    }

    #[inline]
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Replica> {
        self.replicas.get(id.0 as usize)?.as_ref()
    }

    fn get_mut(&mut self, id: PartitionId) -> Option<&mut Replica> {
        self.replicas.get_mut(id.0 as usize)?.as_mut()
    }

    /// Adds an offline replica for a log, unless it has one.
    pub(crate) fn insert(&mut self, log: &PartitionLog) {
        let (at, topic_id, index) = (log.id.0 as usize, log.topic_id, log.index);
        self.replicas.resize_with(self.replicas.len().max(at + 1), || None);
        self.replicas[at].get_or_insert(Replica { topic_id, index, role: Role::Offline, resume_at: None });
    }

    pub(crate) fn remove(&mut self, id: PartitionId) -> Option<Replica> {
        self.replicas.get_mut(id.0 as usize)?.take()
    }

    #[inline]
    pub(crate) fn leader(&self, id: PartitionId) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.get(id)?.role { Some(leader) } else { None }
    }

    pub(crate) fn leader_mut(&mut self, id: PartitionId) -> Option<&mut Leader> {
        if let Role::Leader(leader) = &mut self.get_mut(id)?.role { Some(leader) } else { None }
    }

    pub(crate) fn following(&self, id: PartitionId) -> Option<&Following> {
        if let Role::Follower(following) = &self.get(id)?.role { Some(following) } else { None }
    }

    pub(crate) fn following_mut(&mut self, id: PartitionId) -> Option<&mut Following> {
        if let Role::Follower(following) = &mut self.get_mut(id)?.role { Some(following) } else { None }
    }

    pub(crate) fn resume_offset(&self, id: PartitionId) -> Option<Offset> {
        self.get(id)?.resume_at
    }

    pub(crate) fn set_resume_offset(&mut self, id: PartitionId, offset: Option<Offset>) {
        self.get_mut(id).expect("the replica exists").resume_at = offset;
    }

    /// Changes a replica's role. Its high watermark stays where it is until the new role advances it.
    pub(crate) fn set_role(&mut self, logs: &mut LogStore, id: PartitionId, role: Role) {
        let replica = self.get_mut(id).expect("the replica exists");
        replica.role.assert_transition(&role, logs.partition(id));

        let previous = core::mem::replace(&mut replica.role, role);
        let is_leadership_change = matches!(previous, Role::Leader(_)) || matches!(replica.role, Role::Leader(_));
        if is_leadership_change || !matches!(previous, Role::Offline) {
            self.role_changes.push((id, is_leadership_change));
        }

        let log = logs.partition(id);
        logs.set_replicated_end(id, high_watermark(log).max(log.log_start));
        logs.set_retained_from(id, None);
        logs.set_refuses_new_producers(id, false);
    }

    /// Records whether the follower on a session has room for new idempotent producers.
    pub(crate) fn set_at_producer_limit(&mut self, logs: &mut LogStore, session: ConnectionId, is_at_limit: bool) {
        if self.sessions_at_producer_limit.contains(&session) == is_at_limit {
            return;
        }
        if is_at_limit {
            self.sessions_at_producer_limit.push(session);
        } else {
            self.sessions_at_producer_limit.retain(|it| *it != session);
        }

        for id in self.ids() {
            self.update_producer_admission(logs, id);
        }
    }

    /// Makes a leader refuse new producers while one of its followers has no room for them.
    ///
    /// A shard follows several leaders, which together could admit more producers than it can hold. It would then stay out
    /// of the ISR for as long as new producers keep coming.
    fn update_producer_admission(&self, logs: &mut LogStore, id: PartitionId) {
        let Some(leader) = self.leader(id) else { return };
        let mut sessions = leader.followers.iter().filter_map(|follower| follower.session);
        logs.set_refuses_new_producers(id, sessions.any(|session| self.sessions_at_producer_limit.contains(&session)));
    }

    pub(crate) fn take_offline(&mut self, logs: &mut LogStore, id: PartitionId) {
        self.set_role(logs, id, Role::Offline);
    }

    /// Recomputes a leader's high watermark and expands its ISR, after a follower or the metadata changed.
    pub(crate) fn advance(&mut self, cx: &mut ReplicaContext<'_>, id: PartitionId) {
        let Some(Some(Replica { role: Role::Leader(leader), .. })) = self.replicas.get_mut(id.0 as usize) else {
            return;
        };
        let log = cx.logs.partition(id);
        let previous = high_watermark(log);
        leader.update_joining(log, cx.image, &self.low_disk_brokers);
        cx.logs.set_replicated_end(id, leader.replicated_end(log));

        let log = cx.logs.partition(id);
        leader.assert_high_watermark(log, previous);
        let has_proposal = leader.propose_expansion(log, cx.image);
        if log.config.cleanup_policy.compact {
            cx.logs.set_retained_from(id, leader.retained_from());
        }
        if has_proposal {
            self.unsent_proposals.insert(id);
        }
        if !self.sessions_at_producer_limit.is_empty() {
            self.update_producer_admission(cx.logs, id);
        }
    }
}

/// Returns the offset below which records are committed: the minimum durable end offset over the in-sync replicas.
#[inline]
pub fn high_watermark(log: &PartitionLog) -> Offset {
    log.durable_end.min(log.replicated_end)
}

/// Returns the offset below which every transaction has ended and its marker is committed (KIP-98).
#[inline]
pub fn last_stable_offset(log: &PartitionLog) -> Offset {
    log.last_stable_offset(high_watermark(log))
}

/// Finds a record by timestamp below the high watermark.
pub fn lookup_timestamp(
    logs: &mut LogStore,
    id: PartitionId,
    target: TimestampTarget,
    actions: &mut Vec<Action>,
) -> Lookup {
    logs.lookup_timestamp(id, target, high_watermark(logs.partition(id)), actions)
}
