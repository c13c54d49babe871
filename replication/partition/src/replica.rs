//! The roles of a shard's replicas, and the table that holds them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, Offset};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::{LogStore, PartitionId, PartitionMap};
use corelog_tiering::Tiering;
use corelog_wire::ids::TopicId;

use crate::context::{LeaderShard, ReplicaContext};
use crate::leader::{AvoidedBrokers, Leader};
use crate::offsets::high_watermark;
use crate::protocol::StreamId;
use crate::transactions::OngoingTransactions;

/// The part that a replica plays in its partition, with the state that belongs to it.
#[derive(Debug)]
pub(crate) enum Role {
    /// The broker is not registered, or the log has lost records or is being truncated, emptied or dropped.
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
                assert_eq!(leader.since, log.leader_epoch(), "a leadership starts in the current epoch");
                assert_eq!(leader.start_offset, log.log_end(), "a leadership starts at the log end");
            }
            Self::Follower(following) => {
                assert!(following.stream.is_none(), "a follower subscribes anew to each leader");
            }
        }
        assert!(!log.is_truncating(), "a replica is offline while its log is truncated");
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
    /// Consecutive failed subscriptions, or [`Self::APPEND_FAILED`].
    pub(crate) failures: u32,
    /// Whether it has committed records that the leader lacks.
    pub(crate) is_ahead: bool,
    /// Whether a reassignment is adding this replica.
    pub(crate) is_adding: bool,
    /// The load of the appends that [`crate::shard_balance`] has yet to count.
    pub(crate) unmeasured_load: u64,
    /// Empty unless this is a partition of `__transaction_state`.
    pub(crate) transactions: OngoingTransactions,
}

impl Following {
    /// The value of `failures` after a failed append. It gives the longest back-off.
    pub(crate) const APPEND_FAILED: u32 = u32::MAX;

    /// Returns the state of a follower that has yet to subscribe.
    pub(crate) fn new(leader: LeaderShard) -> Self {
        Self {
            leader,
            stream: None,
            acknowledged: (Offset::NONE, Offset::NONE),
            leader_log_start: Offset::NONE,
            failures: 0,
            is_ahead: false,
            is_adding: false,
            unmeasured_load: 0,
            transactions: OngoingTransactions::default(),
        }
    }
}

/// One local replica. It repeats its partition's key, which is needed after the log has been dropped.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) topic_id: TopicId,
    pub(crate) index: i32,
    pub(crate) role: Role,
    /// Whether the partition has had another replica since this process opened the log.
    pub(crate) is_replicated: bool,
    /// The fetch offset of an empty log that was reset to the start of the batch containing it.
    pub(crate) resume_at: Option<Offset>,
}

/// The replicas of a shard, by partition id.
#[derive(Debug, Default)]
pub(crate) struct ReplicaTable {
    replicas: PartitionMap<Replica>,
    /// The replicas' records in the object store.
    pub(crate) tiering: Tiering,
    /// Partitions whose role changed, each with whether it gained or lost leadership.
    pub(crate) role_changes: Vec<(PartitionId, bool)>,
    /// Leaders with an ISR proposal that was not submitted yet.
    pub(crate) unsent_proposals: BTreeSet<PartitionId>,
    /// The time of the next [report of logs](crate::log_reports), while an election may need one.
    pub(crate) report_at: Option<Instant>,
    pub(crate) avoided: AvoidedBrokers,
    /// The reserve of each session whose follower is at its limit on producer states.
    producer_reserves: BTreeMap<ConnectionId, u32>,
}

impl ReplicaTable {
    /// Returns the ids of the replicas. They are copied, so that the caller can modify the table meanwhile.
    pub(crate) fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        self.replicas.ids().collect::<Vec<_>>().into_iter()
    }

    #[inline]
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Replica> {
        self.replicas.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Replica> {
        self.replicas.get_mut(id)
    }

    /// Adds an offline replica for a log, unless it has one.
    pub(crate) fn insert(&mut self, log: &PartitionLog) {
        if self.get(log.id()).is_some() {
            return;
        }
        let replica = Replica {
            topic_id: log.topic_id(),
            index: log.index(),
            role: Role::Offline,
            is_replicated: false,
            resume_at: None,
        };
        self.replicas.insert(log.id(), replica);
    }

    pub(crate) fn remove(&mut self, id: PartitionId) -> Option<Replica> {
        self.replicas.remove(id).map(|replica| *replica)
    }

    #[inline]
    pub(crate) fn leader(&self, id: PartitionId) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.get(id)?.role { Some(leader) } else { None }
    }

    /// Returns tiered storage, and a function that tells whether a replica leads.
    pub(crate) fn split_tiering(&mut self) -> (&mut Tiering, impl Fn(PartitionId) -> bool) {
        let replicas = &self.replicas;
        let leads = |id: PartitionId| matches!(replicas.get(id), Some(Replica { role: Role::Leader(_), .. }));
        (&mut self.tiering, leads)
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

        // A follower uses the leader's log start offset, so that its own clock and settings cannot delete records.
        logs.set_applies_retention(id, matches!(role, Role::Leader(_)));

        let previous = core::mem::replace(&mut replica.role, role);
        let is_leadership_change = matches!(previous, Role::Leader(_)) || matches!(replica.role, Role::Leader(_));
        if is_leadership_change || !matches!(previous, Role::Offline) {
            self.role_changes.push((id, is_leadership_change));
        }

        // The limits that a leader derived from its followers end with the role.
        let log = logs.partition(id);
        logs.set_replicated_end(id, high_watermark(log).max(log.log_start()));
        logs.set_retained_from(id, None);
        logs.set_follower_producer_reserve(id, None);
    }

    /// Records the [`LogStore::producer_reserve`] of the follower on a session.
    pub(crate) fn set_producer_reserve(&mut self, logs: &mut LogStore, session: ConnectionId, reserve: Option<u32>) {
        let before = match reserve {
            Some(reserve) => self.producer_reserves.insert(session, reserve),
            None => self.producer_reserves.remove(&session),
        };
        if before == reserve {
            return;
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
        let reserves = leader.followers.iter().filter_map(|follower| self.producer_reserves.get(&follower.session?));
        logs.set_follower_producer_reserve(id, reserves.min().copied());
    }

    pub(crate) fn take_offline(&mut self, logs: &mut LogStore, id: PartitionId) {
        self.set_role(logs, id, Role::Offline);
    }

    /// Recomputes a leader's high watermark and expands its ISR, after a follower or the metadata changed.
    pub(crate) fn advance(&mut self, cx: &mut ReplicaContext<'_>, id: PartitionId) {
        let Some(Replica { role: Role::Leader(leader), .. }) = self.replicas.get_mut(id) else {
            return;
        };
        let log = cx.logs.partition(id);
        let previous = high_watermark(log);
        leader.update_joining(log, cx.image, &self.avoided);
        cx.logs.set_replicated_end(id, leader.replicated_end(log));

        let log = cx.logs.partition(id);
        leader.assert_high_watermark(log, previous);
        let has_proposal = leader.propose_expansion(log, cx.image, &self.avoided.low_disk);
        if log.config().cleanup_policy.compact {
            cx.logs.set_retained_from(id, leader.retained_from());
        }
        if has_proposal {
            self.unsent_proposals.insert(id);
        }
        if !self.producer_reserves.is_empty() {
            self.update_producer_admission(cx.logs, id);
        }
    }
}
