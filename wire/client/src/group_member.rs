//! Consumer group member for the classic, consumer (KIP-848) and streams (KIP-1071) protocols.
//!
//! ```text
//! classic:            Joining -> (leader: Assigning ->) Syncing -> Stable -> Revoking -> Joining ...
//! consumer, streams:  Joining -> Stable -> Revoking -> Stable ...
//! all:                any phase -> Leaving -> Closed
//! ```
//!
//! Invariants:
//! - Delivery is at least once: only offsets [marked as consumed](crate::client::Client::mark_consumed) are
//!   committed, and an owner's commits never move backwards.
//! - A partition is read only between its assignment and its revocation. Revoking first tries to commit, within a time
//!   limit, and then discards buffered records.
//! - At most one request of each kind is in flight. Nothing is queued behind JoinGroup or SyncGroup, which may block
//!   for long.
//! - Every retry backs off. A malformed response ends the membership with an error.
//!
//! Each part of the state has its own module. `GroupMember` routes responses to them and makes the transitions that
//! involve several.
//!
//! | Module | State |
//! |---|---|
//! | `membership` | The phase, member id, generation and session, which all protocols share |
//! | `coordinator` | The coordinator's address, the retry backoff and the requests in flight |
//! | `offsets` | The owned partitions and their offsets |
//! | `classic_protocol` | The assignor and the leader's view of the topics |
//! | `consumer_protocol`, `streams_protocol` | The target assignment |

pub mod assignor;
mod classic_protocol;
mod consumer_protocol;
mod coordinator;
mod membership;
mod offsets;
pub(crate) mod streams_protocol;
pub mod subscription;

use std::sync::Arc;
use std::time::Duration;

use assignor::Assignor;
use classic_protocol::ClassicProtocol;
use consumer_protocol::ConsumerProtocol;
use coordinator::{CoordinatorLink, ErrorAction, RequestKind, classify};
pub(crate) use coordinator::{CoordinatorLookup, find_coordinator, read_coordinator};
use corelog_wire::api::leave_group::LeaveGroupResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use membership::{Membership, Phase};
use offsets::OwnedOffsets;

use crate::cluster::Cluster;
use crate::connection::{ConnectionError, Response, SendError};
use crate::consumer::{Consumer, Position};
use crate::limits::TOPIC_NAME_BYTES_MAX;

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

impl GroupError {
    fn malformed(api: ApiKey, reason: impl std::fmt::Display) -> Self {
        Self::Malformed(format!("malformed {api} response: {reason}"))
    }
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

/// A member of a group. It assigns its partitions to the client's [`Consumer`].
#[derive(Debug)]
pub(crate) struct GroupMember {
    membership: Membership,
    coordinator: CoordinatorLink,
    offsets: OwnedOffsets,
    /// Unused unless the protocol is [`GroupProtocol::Classic`].
    classic_protocol: ClassicProtocol,
    /// Unused if the protocol is [`GroupProtocol::Classic`].
    consumer_protocol: ConsumerProtocol,
    /// Whether the application is still processing records.
    is_busy: bool,
}

impl GroupMember {
    /// Creates a member. Panics if there is no assignor, `reset` is an absolute offset, or a topic name is too long.
    pub(crate) fn new(config: GroupConfig, cluster: &mut Cluster) -> Self {
        assert!(!config.assignors.is_empty(), "at least one assignor is required");
        assert!(!matches!(config.reset, Position::Offset(_)), "the reset position must not be an offset");
        assert!(config.topics.iter().all(|topic| topic.len() <= TOPIC_NAME_BYTES_MAX), "topic name too long");

        let preferred_assignor = config.assignors[0];
        Self {
            membership: Membership::new(config, cluster),
            coordinator: CoordinatorLink::default(),
            offsets: OwnedOffsets::default(),
            classic_protocol: ClassicProtocol::new(preferred_assignor),
            consumer_protocol: ConsumerProtocol::default(),
            is_busy: false,
        }
    }

    /// Marks the records below `next` as processed and returns whether the partition is owned.
    pub(crate) fn mark_consumed(
        &mut self,
        topic: &str,
        partition: i32,
        next: i64,
        leader_epoch: i32,
        topic_id: Option<TopicId>,
    ) -> bool {
        self.offsets.mark_consumed(&(topic.into(), partition), next, leader_epoch, topic_id)
    }

    /// Discards a partition's offsets after an out-of-range reset.
    pub(crate) fn reset_partition(&mut self, cluster: &Cluster, topic: &Arc<str>, partition: i32) {
        let topic_id = cluster.metadata.topic_id(topic).unwrap_or_default();
        self.offsets.reset_partition(&(topic.clone(), partition), topic_id);
    }

    pub(crate) fn request_commit(&mut self) {
        self.offsets.request_commit();
    }

    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        self.is_busy = is_busy;
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    pub(crate) fn is_revoking(&self) -> bool {
        matches!(&self.membership.phase, Phase::Revoking { revoked, .. } if !revoked.is_empty())
    }

    /// Returns whether all processed offsets are committed.
    pub(crate) fn is_committed(&self) -> bool {
        self.offsets.is_committed()
    }

    /// Returns whether the member is stable and has fetched all committed offsets.
    pub(crate) fn is_stable(&self) -> bool {
        self.membership.is_stable() && !self.consumer_protocol.is_reconciling() && self.offsets.has_all_positions()
    }

    pub(crate) fn renewed_at(&self) -> Option<Duration> {
        self.membership.renewed_at
    }

    /// Returns whether JoinGroup or SyncGroup is in flight.
    pub(crate) fn is_waiting_for_members(&self) -> bool {
        matches!(self.membership.phase, Phase::Joining | Phase::Syncing { .. })
            && self.coordinator.is_in_flight(RequestKind::PhaseChange)
    }

    /// Describes the failure of the coordinator connection, if any.
    pub(crate) fn stall_reason(&self, cluster: &Cluster) -> Option<String> {
        self.coordinator.failure(cluster)
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.membership.phase, Phase::Closed)
    }

    pub(crate) fn partitions(&self) -> impl Iterator<Item = &(Arc<str>, i32)> {
        self.offsets.partitions()
    }

    pub(crate) fn owns(&self, topic: &Arc<str>, partition: i32) -> bool {
        self.offsets.owns(&(topic.clone(), partition))
    }

    pub(crate) fn reset(&self) -> Position {
        self.membership.config.reset
    }

    pub(crate) fn take_event(&mut self) -> Option<GroupEvent> {
        self.membership.take_event()
    }

    pub(crate) fn event_count(&self) -> u64 {
        self.membership.event_count()
    }

    pub(crate) fn emit(&mut self, event: GroupEvent) {
        self.membership.emit(event);
    }

    /// Stops consuming, then commits and leaves within `timeout`.
    pub(crate) fn leave(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer, timeout: Duration) {
        if self.membership.is_leaving() || self.is_closed() {
            return;
        }

        for (topic, partition) in self.offsets.partitions() {
            consumer.unassign(topic, *partition);
        }
        let is_commit_done = !self.membership.auto_commits();
        self.membership.phase = Phase::Leaving { until: now + timeout, is_commit_done };
        self.coordinator.cancel_phase_change(cluster);
    }

    /// Advances the state machine and sends the requests that are due.
    pub(crate) fn poll(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        loop {
            let phase = std::mem::discriminant(&self.membership.phase);
            if let Err(error) = self.poll_phase(now, cluster, consumer) {
                self.fail(cluster, consumer, error);
            }

            // A new phase may have work to do immediately.
            if std::mem::discriminant(&self.membership.phase) == phase {
                break;
            }
        }
    }

    /// Does the work of the current phase. An error ends the membership.
    fn poll_phase(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) -> Result<(), GroupError> {
        // These transitions must happen even if the coordinator is unreachable.
        match self.membership.phase {
            Phase::Closed => return Ok(()),
            Phase::Revoking { until, .. } if until <= now => {
                self.finish_revoke(consumer);
                return Ok(());
            }
            Phase::Leaving { until, .. } if until <= now || self.can_leave_silently() => {
                self.finish_leave(cluster, GroupError::TimedOut);
                return Ok(());
            }
            _ => {}
        }

        if self.coordinator.is_unreachable(now, cluster) {
            self.lose_coordinator(now, cluster);
        }
        if self.coordinator.is_backing_off(now) {
            return Ok(());
        }
        if !self.coordinator.is_known() {
            return self.coordinator.discover(now, cluster, &self.membership.config.group_id);
        }

        self.offsets.poll_fetch(now, cluster, &mut self.coordinator, &self.membership);
        self.offsets.poll_commit(now, cluster, &mut self.coordinator, &mut self.membership);

        if matches!(self.membership.phase, Phase::Revoking { .. }) {
            if self.can_finish_revoke() {
                self.finish_revoke(consumer);
            }
            Ok(())
        } else if self.membership.is_classic() {
            self.classic_protocol.poll(now, cluster, &mut self.coordinator, &mut self.membership, &self.offsets)
        } else {
            self.consumer_protocol.poll(now, cluster, &mut self.coordinator, &mut self.membership, &mut self.offsets)
        }
    }

    /// Returns whether a leaving member has nothing more to send to the coordinator.
    fn can_leave_silently(&self) -> bool {
        // A static member stays in the group, so that its successor gets the partitions without a rebalance (KIP-345).
        let is_static = self.membership.is_classic() && self.membership.config.instance_id.is_some();
        self.membership.member_id.is_empty() || (is_static && self.offsets.is_ready_to_leave(&self.membership.phase))
    }

    /// Returns whether the member is revoking and need not wait for a commit any longer.
    fn can_finish_revoke(&self) -> bool {
        let Phase::Revoking { revoked, is_commit_done, .. } = &self.membership.phase else { return false };
        if *is_commit_done {
            return true;
        }

        // Records that the application is still processing would otherwise be consumed again by the next owner.
        if self.is_busy && !revoked.is_empty() {
            return false;
        }
        !self.membership.auto_commits() || self.offsets.are_committed(revoked)
    }

    /// Handles the response to the request with `serial`, or the failure of its connection.
    pub(crate) fn handle_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        serial: u64,
        result: &Result<Response, ConnectionError>,
    ) {
        // Responses to abandoned requests are ignored.
        let Some(kind) = self.coordinator.complete(serial) else { return };
        let Ok(response) = result else {
            // FindCoordinator goes to any broker, so its failure says nothing about the coordinator.
            if kind == RequestKind::FindCoordinator {
                self.coordinator.back_off(now);
            } else {
                self.lose_coordinator(now, cluster);
            }
            return;
        };

        match self.dispatch_response(now, cluster, consumer, kind, response) {
            Ok(error) => self.handle_error_code(now, cluster, consumer, response.api, error),
            Err(error) => self.fail(cluster, consumer, error),
        }
    }

    /// Passes a response to the part that sent the request. Returns the error code that remains to be handled.
    fn dispatch_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        kind: RequestKind,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let Self { membership, coordinator, offsets, classic_protocol, consumer_protocol, .. } = self;
        match kind {
            RequestKind::FindCoordinator => {
                coordinator.handle_lookup_response(now, cluster, response)?;
                Ok(ErrorCode::NONE)
            }
            RequestKind::OffsetFetch => offsets.handle_fetch_response(now, cluster, consumer, membership, response),
            RequestKind::OffsetCommit => {
                offsets.handle_commit_response(membership, classic_protocol.is_leader(), response)
            }
            RequestKind::Heartbeat if membership.is_classic() => {
                classic_protocol::handle_heartbeat_response(membership, response)
            }
            RequestKind::Heartbeat => consumer_protocol.handle_heartbeat_response(now, membership, offsets, response),
            RequestKind::PhaseChange => match membership.phase {
                Phase::Joining => classic_protocol.handle_join_response(now, cluster, membership, response),
                Phase::Syncing { .. } => classic_protocol.handle_sync_response(now, membership, offsets, response),
                Phase::Leaving { .. } => Ok(self.handle_leave_response(cluster, response)),
                Phase::Assigning { .. } | Phase::Stable | Phase::Revoking { .. } | Phase::Closed => Ok(ErrorCode::NONE),
            },
        }
    }

    /// Completes leaving, unless the response has a retriable error, which is returned.
    fn handle_leave_response(&mut self, cluster: &mut Cluster, response: &Response) -> ErrorCode {
        let decoded = if response.api == ApiKey::LeaveGroup {
            response.decode::<LeaveGroupResponse<'_>>().map(|left| left.error_code)
        } else {
            consumer_protocol::HeartbeatResponse::decode(response).map(|left| left.error_code)
        };
        let error = decoded.unwrap_or(ErrorCode::NONE);
        if matches!(classify(error), ErrorAction::Retry | ErrorAction::Rediscover) {
            return error;
        }

        self.finish_leave(cluster, GroupError::Rejected(response.api, error));
        ErrorCode::NONE
    }

    /// Reacts to the error code of a coordinator response.
    fn handle_error_code(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        api: ApiKey,
        error: ErrorCode,
    ) {
        match classify(error) {
            ErrorAction::Proceed => {}
            ErrorAction::Retry => self.coordinator.back_off(now),
            ErrorAction::Rediscover => self.lose_coordinator(now, cluster),
            ErrorAction::Rejoin => {
                self.coordinator.back_off(now);
                self.membership.rejoin(now, self.offsets.partitions(), "the group is rebalancing");
            }
            ErrorAction::Evicted { .. } if self.membership.is_leaving() => {
                self.finish_leave(cluster, GroupError::Rejected(api, error));
            }
            ErrorAction::Evicted { keeps_id } => {
                self.lose_partitions(consumer);
                self.membership.handle_eviction(keeps_id);
                self.coordinator.back_off(now);
            }
            ErrorAction::Fatal => self.fail(cluster, consumer, GroupError::Rejected(api, error)),
        }
    }

    /// Abandons the requests in flight and schedules rediscovery after a backoff.
    fn lose_coordinator(&mut self, now: Duration, cluster: &mut Cluster) {
        self.abandon_requests();
        self.coordinator.disconnect(now, cluster);

        // An interrupted sync cannot be resumed.
        if matches!(self.membership.phase, Phase::Assigning { .. } | Phase::Syncing { .. }) {
            self.membership.phase = Phase::Joining;
        }
    }

    fn abandon_requests(&mut self) {
        self.coordinator.abandon_requests();
        self.offsets.abandon_commit();
    }

    /// Unassigns the revoked partitions and, in the classic protocol, rejoins.
    fn finish_revoke(&mut self, consumer: &mut Consumer) {
        let revoked = self.membership.finish_revoke();
        for key in &revoked {
            let (topic, partition) = key;
            consumer.unassign(topic, *partition);
            self.offsets.remove(key);
        }

        if !revoked.is_empty() {
            self.emit(GroupEvent::Revoked(revoked.into_iter().collect()));
        }
    }

    /// Drops all partitions without a commit, since they may already have a new owner.
    fn lose_partitions(&mut self, consumer: &mut Consumer) {
        let lost = self.offsets.remove_all();
        for (topic, partition) in &lost {
            consumer.unassign(topic, *partition);
        }

        self.classic_protocol.forget_assignment();
        self.consumer_protocol = ConsumerProtocol::default();
        self.abandon_requests();

        if !lost.is_empty() {
            self.emit(GroupEvent::Lost(lost));
        }
    }

    /// Ends the membership with a fatal error.
    fn fail(&mut self, cluster: &mut Cluster, consumer: &mut Consumer, error: GroupError) {
        if self.membership.is_leaving() {
            return self.finish_leave(cluster, error);
        }

        self.lose_partitions(consumer);
        self.close(cluster);
        self.emit(GroupEvent::Failed(error));
    }

    /// Completes leaving. If offsets remain uncommitted, reports a commit failure with `reason`.
    fn finish_leave(&mut self, cluster: &mut Cluster, reason: GroupError) {
        assert!(self.membership.is_leaving(), "only a leaving member finishes leaving");

        if !self.offsets.is_ready_to_leave(&self.membership.phase) {
            // The error that made the commit retry until the timeout is the more useful one.
            let reason = match (reason, self.offsets.final_commit_error()) {
                (GroupError::TimedOut, Some(error)) => GroupError::Rejected(ApiKey::OffsetCommit, error),
                (reason, _) => reason,
            };
            self.emit(GroupEvent::CommitFailed(reason));
        }

        self.offsets.remove_all();
        self.close(cluster);
        self.emit(GroupEvent::Left);
    }

    fn close(&mut self, cluster: &mut Cluster) {
        self.membership.phase = Phase::Closed;
        self.coordinator.close(cluster);
    }

    /// Returns the time of the next required [`Self::poll`].
    pub(crate) fn deadline(&self, now: Duration) -> Option<Duration> {
        let phase_deadline = match &self.membership.phase {
            Phase::Closed => return None,
            Phase::Revoking { until, .. } | Phase::Leaving { until, .. } | Phase::Assigning { until, .. } => {
                Some(*until)
            }
            Phase::Stable if !self.coordinator.is_in_flight(RequestKind::Heartbeat) => {
                Some(self.membership.heartbeat_at)
            }
            Phase::Stable | Phase::Joining | Phase::Syncing { .. } => None,
        };
        let commit_deadline = self.offsets.deadline(&self.membership);

        // Work that is already due waits for a connection or a response, either of which triggers a poll.
        let deadlines = [Some(self.coordinator.backoff_until()), phase_deadline, commit_deadline];
        deadlines.into_iter().flatten().filter(|at| *at > now).min()
    }
}
