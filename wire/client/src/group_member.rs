//! Consumer group member for the classic rebalance protocol, and for the [consumer protocol](consumer_protocol).
//!
//! ```text
//! Joining -> (leader: Assigning ->) Syncing -> Stable -> Revoking -> Joining ...
//! any phase -> Leaving -> Closed
//! ```
//!
//! Invariants:
//! - Delivery is at least once: only offsets [marked as consumed](GroupMember::mark_consumed) are committed, and an
//!   owner's commits never move backwards.
//! - A partition is read only between its assignment and its revocation. Revoking first tries to commit, within a time
//!   limit, and then discards buffered records.
//! - At most one request of each kind is in flight. Nothing is queued behind JoinGroup or SyncGroup, which may block
//!   for long.
//! - Every retry backs off. A malformed response ends the membership with an error.

pub mod assignor;
mod consumer_protocol;
mod coordinator;
mod membership;
mod offsets;
pub(crate) mod streams_protocol;
pub mod subscription;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use assignor::{Assignor, Member, PartitionCounts};
use consumer_protocol::Reconciliation;
pub(crate) use coordinator::{CoordinatorLookup, find_coordinator, read_coordinator};
use coordinator::{ErrorAction, classify};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use subscription::Partitions;

use crate::address::Address;
use crate::cluster::Cluster;
use crate::connection::{ConnectionError, Response, SendError};
use crate::consumer::{Consumer, Position};
use crate::limits::{COMMIT_BEFORE_REBALANCE_MAX, RETRY_BACKOFF, TOPIC_NAME_BYTES_MAX};

/// The rebalance protocol (`group.protocol`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupProtocol {
    /// JoinGroup and SyncGroup, with assignment by the group leader.
    Classic,
    /// KIP-848. The broker's settings replace the assignors, session timeout and heartbeat interval. A static member
    /// waits until its predecessor has left or expired.
    Consumer {
        /// An id that no other member has, or has had.
        member_id: String,
    },
    /// KIP-1071, with one stateful subtopology for each topic. Otherwise like [`Self::Consumer`].
    Streams {
        /// An id that no other member has, or has had.
        member_id: String,
        /// Members with the same process id do not hold the same task.
        process_id: String,
    },
}

/// Consumer group configuration.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// The `group.id`.
    pub group_id: String,
    /// The `group.instance.id` of a static member (KIP-345), which sends no LeaveGroup and keeps its partitions if it
    /// restarts within the session timeout.
    pub instance_id: Option<String>,
    /// The rebalance protocol.
    pub protocol: GroupProtocol,
    /// Subscribed topics.
    pub topics: Vec<String>,
    /// Supported assignors in order of preference. Rebalancing is cooperative only if all of them are.
    pub assignors: Vec<Assignor>,
    /// Time without a heartbeat after which the coordinator evicts the member.
    pub session_timeout: Duration,
    /// Time that the coordinator waits for the member to rejoin.
    pub rebalance_timeout: Duration,
    /// Time between heartbeats.
    pub heartbeat_interval: Duration,
    /// Auto-commit interval. Also enables commits before revoking and leaving. With `None`, commits are
    /// [explicit](crate::client::Client::commit_group).
    pub commit_interval: Option<Duration>,
    /// Start position if the committed offset is missing or out of range (`auto.offset.reset`). Must not be
    /// [`Position::Offset`].
    pub reset: Position,
}

impl GroupConfig {
    /// Uses the Java consumer's defaults, except that it resets to the beginning and offers all assignors.
    pub fn new(group_id: &str, topics: Vec<String>) -> Self {
        Self {
            group_id: group_id.to_owned(),
            instance_id: None,
            protocol: GroupProtocol::Classic,
            topics,
            assignors: Assignor::ALL.to_vec(),
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(300),
            heartbeat_interval: Duration::from_secs(3),
            commit_interval: Some(Duration::from_secs(5)),
            reset: Position::Beginning,
        }
    }
}

/// A membership or commit failure.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The coordinator returned an error.
    #[error("{0} failed with {1}")]
    Rejected(ApiKey, ErrorCode),
    /// The coordinator does not support the request.
    #[error(transparent)]
    Unsendable(SendError),
    /// A response or assignment was malformed.
    #[error("{0}")]
    Malformed(String),
    /// The coordinator did not respond in time.
    #[error("timed out waiting for the coordinator")]
    TimedOut,
}

/// A change in group membership or assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupEvent {
    /// A rebalance completed and added these partitions, possibly none.
    Assigned(Vec<(Arc<str>, i32)>),
    /// These partitions were revoked in a rebalance.
    Revoked(Vec<(Arc<str>, i32)>),
    /// The member was evicted. These partitions may already have a new owner, and uncommitted records will be consumed
    /// again.
    Lost(Vec<(Arc<str>, i32)>),
    /// The `(topic, partition, offset)` was out of range. Consumption resumes at [`GroupConfig::reset`], or at the
    /// beginning of a recreated topic.
    OutOfRange(Arc<str>, i32, i64),
    /// A commit failed. Consumption continues.
    CommitFailed(GroupError),
    /// The member left the group on request.
    Left,
    /// The membership ended with a fatal error.
    Failed(GroupError),
}

/// Offset state of an assigned partition.
#[derive(Clone, Copy, Debug, Default)]
struct OwnedPartition {
    /// Whether the committed offset has been fetched and consumption has started.
    has_position: bool,
    /// Offset after the last processed record, and that record's leader epoch.
    consumed: Option<(i64, i32)>,
    committed: Option<i64>,
    /// The topic id that the offsets belong to, or zero if unknown.
    topic_id: TopicId,
}

impl OwnedPartition {
    /// Returns the offset and leader epoch that still need committing.
    fn uncommitted(&self) -> Option<(i64, i32)> {
        self.consumed.filter(|(offset, _)| self.committed != Some(*offset))
    }
}

/// Membership state. `until` is the deadline of a phase.
#[derive(Debug)]
enum Phase {
    /// Committing before revoking partitions and rejoining.
    Revoking { revoked: Partitions, until: Duration, has_committed: bool },
    /// JoinGroup is due or in flight.
    Joining,
    /// The leader waits for the metadata of all subscribed topics.
    Assigning { members: Vec<Member>, until: Duration },
    /// SyncGroup is due or in flight. Only the leader has assignments.
    Syncing { assignments: Vec<(String, Vec<u8>)> },
    /// Consuming and heartbeating.
    Stable,
    /// Committing, then sending LeaveGroup.
    Leaving { until: Duration, has_committed: bool },
    /// The membership has ended.
    Closed,
}

/// Offsets to commit, by topic and partition.
type NextOffsets = BTreeMap<(Arc<str>, i32), i64>;

#[derive(Debug)]
pub(crate) struct GroupMember {
    config: GroupConfig,
    topics: BTreeSet<Arc<str>>,
    coordinator: Option<Address>,
    /// The previous coordinator, during rediscovery.
    lost_coordinator: Option<Address>,
    /// End of the retry backoff.
    not_before: Duration,
    phase: Phase,
    member_id: String,
    /// Generation from the last JoinGroup response, or -1.
    generation: i32,
    /// The assignor of the generation.
    assignor: Assignor,
    /// The generation in which `owned` was assigned.
    assignment_generation: Option<i32>,
    owned: BTreeMap<(Arc<str>, i32), OwnedPartition>,
    /// Present while this member is the group leader.
    leader_state: Option<LeaderState>,
    reconciliation: Reconciliation,
    /// The time at which the latest request that renews the session was sent.
    renewal_sent_at: Duration,
    /// The same for the latest one that succeeded.
    renewed_at: Option<Duration>,
    /// Serial of the in-flight FindCoordinator request.
    find_request: Option<u64>,
    /// Serial of the in-flight JoinGroup, SyncGroup or LeaveGroup request.
    phase_request: Option<u64>,
    /// Serial of the in-flight Heartbeat request.
    heartbeat: Option<u64>,
    commit: Option<(u64, NextOffsets)>,
    /// Serial of the in-flight OffsetFetch request.
    fetch: Option<u64>,
    next_serial: u64,
    heartbeat_at: Duration,
    commit_at: Duration,
    is_commit_requested: bool,
    /// The latest retriable error of the final commit.
    final_commit_error: Option<ErrorCode>,
    /// Whether the application is still processing records.
    is_busy: bool,
    /// The reason sent in JoinGroup (KIP-800).
    reason: &'static str,
    events: VecDeque<GroupEvent>,
    event_count: u64,
}

/// The group's subscribed topics and their partition counts at the last assignment.
#[derive(Debug)]
struct LeaderState {
    topics: BTreeSet<Arc<str>>,
    counts: PartitionCounts,
    seen_changes: u64,
}

impl GroupMember {
    /// Creates a member. Panics if there is no assignor, `reset` is an absolute offset, or a topic name is too long.
    pub(crate) fn new(config: GroupConfig, cluster: &mut Cluster) -> Self {
        assert!(!config.assignors.is_empty(), "at least one assignor is required");
        assert!(!matches!(config.reset, Position::Offset(_)), "the reset position must not be an offset");
        assert!(config.topics.iter().all(|topic| topic.len() <= TOPIC_NAME_BYTES_MAX), "topic name too long");
        let topics = config.topics.iter().map(|topic| cluster.metadata.track(topic)).collect();
        Self {
            assignor: config.assignors[0],
            member_id: match &config.protocol {
                GroupProtocol::Classic => String::new(),
                GroupProtocol::Consumer { member_id } | GroupProtocol::Streams { member_id, .. } => member_id.clone(),
            },
            config,
            topics,
            coordinator: None,
            lost_coordinator: None,
            not_before: Duration::ZERO,
            phase: Phase::Joining,
            generation: -1,
            assignment_generation: None,
            owned: BTreeMap::new(),
            leader_state: None,
            reconciliation: Reconciliation::default(),
            renewal_sent_at: Duration::ZERO,
            renewed_at: None,
            find_request: None,
            phase_request: None,
            heartbeat: None,
            commit: None,
            fetch: None,
            next_serial: 0,
            heartbeat_at: Duration::ZERO,
            commit_at: Duration::ZERO,
            is_commit_requested: false,
            final_commit_error: None,
            is_busy: false,
            reason: "",
            events: VecDeque::new(),
            event_count: 0,
        }
    }

    /// Marks the records below `next` as processed and returns whether the partition is owned. Ignores offsets that
    /// would move backwards, such as late calls from an earlier assignment.
    pub(crate) fn mark_consumed(
        &mut self,
        topic: &str,
        partition: i32,
        next: i64,
        leader_epoch: i32,
        topic_id: Option<TopicId>,
    ) -> bool {
        let owned = self.owned.get_mut(&(topic.into(), partition)).filter(|owned| owned.has_position);
        let is_owned = owned.is_some();
        if let Some(owned) = owned
            && owned.committed.max(owned.consumed.map(|(before, _)| before)).is_none_or(|before| next >= before)
        {
            owned.consumed = Some((next, leader_epoch));
            owned.topic_id = topic_id.unwrap_or(owned.topic_id);
        }
        is_owned
    }

    /// Discards a partition's offsets after an out-of-range reset.
    pub(crate) fn reset_partition(&mut self, cluster: &Cluster, topic: &Arc<str>, partition: i32) {
        let key = (topic.clone(), partition);
        if let Some(owned) = self.owned.get_mut(&key) {
            (owned.consumed, owned.committed) = (None, None);
            owned.topic_id = cluster.metadata.topic_id(topic).unwrap_or_default();
        }
        if let Some((_, offsets)) = &mut self.commit {
            offsets.remove(&key);
        }
    }

    pub(crate) fn request_commit(&mut self) {
        self.is_commit_requested = true;
    }

    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub(crate) fn is_revoking(&self) -> bool {
        matches!(&self.phase, Phase::Revoking { revoked, .. } if !revoked.is_empty())
    }

    /// Returns whether all processed offsets are committed.
    pub(crate) fn is_committed(&self) -> bool {
        self.commit.is_none() && self.owned.values().all(|owned| owned.uncommitted().is_none())
    }

    /// Returns whether the member is stable and has fetched all committed offsets.
    pub(crate) fn is_stable(&self) -> bool {
        matches!(self.phase, Phase::Stable) && !self.is_reconciling() && self.owned.values().all(|it| it.has_position)
    }

    fn is_classic(&self) -> bool {
        self.config.protocol == GroupProtocol::Classic
    }

    pub(crate) fn renewed_at(&self) -> Option<Duration> {
        self.renewed_at
    }

    /// Returns whether JoinGroup or SyncGroup is in flight.
    pub(crate) fn is_waiting_for_members(&self) -> bool {
        matches!(self.phase, Phase::Joining | Phase::Syncing { .. }) && self.phase_request.is_some()
    }

    /// Describes the failure of the coordinator connection, if any.
    pub(crate) fn stall_reason(&self, cluster: &Cluster) -> Option<String> {
        cluster.coordinator_failure(self.coordinator.as_ref().or(self.lost_coordinator.as_ref())?)
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &(Arc<str>, i32)> {
        self.owned.keys()
    }

    pub(crate) fn owns(&self, topic: &Arc<str>, partition: i32) -> bool {
        self.owned.contains_key(&(topic.clone(), partition))
    }

    pub(crate) fn reset(&self) -> Position {
        self.config.reset
    }

    pub(crate) fn take_event(&mut self) -> Option<GroupEvent> {
        self.events.pop_front()
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.event_count
    }

    pub(crate) fn emit(&mut self, event: GroupEvent) {
        self.event_count += 1;
        self.events.push_back(event);
    }

    /// Stops consuming, then commits and leaves within `timeout`.
    pub(crate) fn leave(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer, timeout: Duration) {
        if matches!(self.phase, Phase::Leaving { .. } | Phase::Closed) {
            return;
        }
        self.owned.keys().for_each(|(topic, partition)| consumer.unassign(topic, *partition));
        self.phase = Phase::Leaving { until: now + timeout, has_committed: self.config.commit_interval.is_none() };
        // Reconnect, since requests would queue behind a pending JoinGroup or SyncGroup.
        if self.phase_request.take().is_some()
            && let Some(coordinator) = &self.coordinator
        {
            cluster.disconnect_coordinator(coordinator);
        }
    }

    /// Advances the state machine and sends the requests that are due.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        loop {
            let phase = std::mem::discriminant(&self.phase);
            self.poll_phase(now, cluster, consumer);
            // A new phase may have work to do immediately.
            if std::mem::discriminant(&self.phase) == phase {
                break;
            }
        }
    }

    fn poll_phase(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        match self.phase {
            Phase::Closed => return,
            Phase::Revoking { until, .. } if until <= now => return self.finish_revoke(consumer),
            Phase::Leaving { until, has_committed } => {
                let is_static =
                    self.is_classic() && self.config.instance_id.is_some() && (has_committed || self.is_committed());
                if until <= now || self.member_id.is_empty() || is_static {
                    return self.finish_leave(cluster, GroupError::TimedOut);
                }
            }
            _ => {}
        }
        if !self.has_coordinator(now, cluster, consumer) || self.not_before > now {
            return;
        }
        self.fetch_offsets(now, cluster);
        self.commit_offsets(now, cluster);
        match &self.phase {
            Phase::Revoking { revoked, has_committed, .. } => {
                let is_committed = self.config.commit_interval.is_none() || self.are_committed(revoked);
                let can_revoke = revoked.is_empty() || !self.is_busy;
                if *has_committed || is_committed && can_revoke {
                    self.finish_revoke(consumer);
                }
            }
            _ if self.is_classic() => self.advance(now, cluster, consumer),
            _ => self.advance_consumer(now, cluster, consumer),
        }
    }

    /// Returns whether the revoked partitions are committed. An empty set means all partitions.
    fn are_committed(&self, revoked: &Partitions) -> bool {
        let is_selected = |key: &(Arc<str>, i32)| revoked.is_empty() || revoked.contains(key);
        self.commit.is_none()
            && self.owned.iter().all(|(key, owned)| owned.uncommitted().is_none() || !is_selected(key))
    }

    pub(crate) fn handle_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        serial: u64,
        result: &Result<Response, ConnectionError>,
    ) {
        let matches_serial = |slot: Option<u64>| slot == Some(serial);
        if matches_serial(self.find_request) {
            self.find_request = None;
            return self.handle_find_coordinator_response(now, cluster, consumer, result);
        }
        // Ignore responses to abandoned requests.
        let (is_phase_request, is_heartbeat, is_fetch) =
            (matches_serial(self.phase_request), matches_serial(self.heartbeat), matches_serial(self.fetch));
        let is_commit = matches_serial(self.commit.as_ref().map(|(serial, _)| *serial));
        if !(is_phase_request || is_heartbeat || is_fetch || is_commit) {
            return;
        }
        let committing = if is_commit { self.commit.take() } else { None };
        for (is_match, slot) in [
            (is_phase_request, &mut self.phase_request),
            (is_heartbeat, &mut self.heartbeat),
            (is_fetch, &mut self.fetch),
        ] {
            if is_match {
                *slot = None;
            }
        }
        let Ok(response) = result else { return self.lose_coordinator(now, cluster) };
        let status = if let Some((_, offsets)) = committing {
            self.handle_commit_response(response, &offsets)
        } else if is_heartbeat && self.is_classic() {
            self.handle_heartbeat_response(response)
        } else if is_heartbeat {
            self.handle_consumer_heartbeat_response(now, response)
        } else if is_fetch {
            self.handle_offset_fetch_response(cluster, consumer, response)
        } else {
            match self.phase {
                Phase::Joining => self.handle_join_response(now, cluster, response),
                Phase::Syncing { .. } => self.handle_sync_response(now, response),
                Phase::Leaving { .. } => self.handle_leave_response(cluster, response),
                _ => return,
            }
        };
        self.handle_status(now, cluster, consumer, response.api, status);
    }

    /// Reacts to the error code of a coordinator response.
    fn handle_status(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        api: ApiKey,
        status: Result<ErrorCode, GroupError>,
    ) {
        let error = match status {
            Ok(error) => error,
            Err(error) => return self.fail(cluster, consumer, error),
        };
        match classify(error) {
            ErrorAction::Proceed => {}
            ErrorAction::Retry => self.back_off(now),
            ErrorAction::Rediscover => self.lose_coordinator(now, cluster),
            ErrorAction::Rejoin => {
                self.back_off(now);
                self.rejoin(now, "the group is rebalancing");
            }
            ErrorAction::Evicted { .. } if matches!(self.phase, Phase::Leaving { .. }) => {
                self.finish_leave(cluster, GroupError::Rejected(api, error));
            }
            ErrorAction::Evicted { keeps_id } => self.handle_eviction(now, consumer, keeps_id),
            ErrorAction::Fatal => self.fail(cluster, consumer, GroupError::Rejected(api, error)),
        }
    }

    fn back_off(&mut self, now: Duration) {
        self.not_before = now + RETRY_BACKOFF;
    }

    /// Starts rejoining, unless already doing so.
    fn rejoin(&mut self, now: Duration, reason: &'static str) {
        match self.phase {
            Phase::Stable => {
                let is_cooperative = self.config.assignors.iter().all(|assignor| assignor.is_cooperative());
                let revoked = if is_cooperative { Partitions::new() } else { self.owned.keys().cloned().collect() };
                self.begin_revoke(now, revoked);
            }
            Phase::Assigning { .. } | Phase::Syncing { .. } => self.phase = Phase::Joining,
            Phase::Revoking { .. } | Phase::Joining | Phase::Leaving { .. } | Phase::Closed => return,
        }
        self.reason = reason;
    }

    fn begin_revoke(&mut self, now: Duration, revoked: Partitions) {
        self.phase = Phase::Revoking { revoked, until: now + COMMIT_BEFORE_REBALANCE_MAX, has_committed: false };
    }

    /// Unassigns the revoked partitions and, in the classic protocol, rejoins.
    fn finish_revoke(&mut self, consumer: &mut Consumer) {
        let next = if self.is_classic() { Phase::Joining } else { Phase::Stable };
        let Phase::Revoking { revoked, .. } = std::mem::replace(&mut self.phase, next) else {
            unreachable!("not revoking")
        };
        for (topic, partition) in &revoked {
            consumer.unassign(topic, *partition);
        }
        self.owned.retain(|key, _| !revoked.contains(key));
        if !revoked.is_empty() {
            self.emit(GroupEvent::Revoked(revoked.into_iter().collect()));
        }
    }

    /// Drops all partitions and rejoins after UNKNOWN_MEMBER_ID or ILLEGAL_GENERATION.
    fn handle_eviction(&mut self, now: Duration, consumer: &mut Consumer, keeps_id: bool) {
        if !keeps_id && self.is_classic() {
            self.member_id.clear();
        }
        self.generation = -1;
        self.lose_all(consumer);
        self.phase = Phase::Joining;
        self.reason = "the member was removed from the group";
        self.back_off(now);
    }

    fn lose_all(&mut self, consumer: &mut Consumer) {
        let lost: Vec<_> = std::mem::take(&mut self.owned).into_keys().collect();
        lost.iter().for_each(|(topic, partition)| consumer.unassign(topic, *partition));
        (self.assignment_generation, self.leader_state) = (None, None);
        self.reconciliation = Reconciliation::default();
        (self.phase_request, self.heartbeat, self.commit, self.fetch) = (None, None, None, None);
        if !lost.is_empty() {
            self.emit(GroupEvent::Lost(lost));
        }
    }

    /// Ends the membership with a fatal error.
    fn fail(&mut self, cluster: &mut Cluster, consumer: &mut Consumer, error: GroupError) {
        if let Phase::Leaving { .. } = self.phase {
            return self.finish_leave(cluster, error);
        }
        self.lose_all(consumer);
        self.end(cluster);
        self.emit(GroupEvent::Failed(error));
    }

    /// Completes leaving. If offsets remain uncommitted, reports a commit failure with `reason`.
    fn finish_leave(&mut self, cluster: &mut Cluster, reason: GroupError) {
        let commit_finished = matches!(self.phase, Phase::Leaving { has_committed: true, .. });
        if !commit_finished && !self.is_committed() {
            let rejected = self.final_commit_error.map(|error| GroupError::Rejected(ApiKey::OffsetCommit, error));
            let reason = rejected.filter(|_| reason == GroupError::TimedOut).unwrap_or(reason);
            self.emit(GroupEvent::CommitFailed(reason));
        }
        self.owned.clear();
        self.end(cluster);
        self.emit(GroupEvent::Left);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.phase = Phase::Closed;
        for coordinator in [self.coordinator.take(), self.lost_coordinator.take()].into_iter().flatten() {
            cluster.forget_coordinator(&coordinator);
        }
    }

    /// Returns the time of the next required [`Self::poll`].
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let phase_deadline = match &self.phase {
            Phase::Closed => return None,
            Phase::Revoking { until, .. } | Phase::Leaving { until, .. } | Phase::Assigning { until, .. } => {
                Some(*until)
            }
            Phase::Stable if self.heartbeat.is_none() => Some(self.heartbeat_at),
            Phase::Stable | Phase::Joining | Phase::Syncing { .. } => None,
        };
        let is_committing = matches!(self.phase, Phase::Stable) && self.config.commit_interval.is_some();
        let commit = (is_committing && !self.is_committed()).then_some(self.commit_at);
        let all = [Some(self.not_before), phase_deadline, commit];
        all.into_iter().flatten().filter(|at| *at > now).min()
    }
}
