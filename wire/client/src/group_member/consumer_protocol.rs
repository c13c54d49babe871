//! Membership through ConsumerGroupHeartbeat (KIP-848), in which the coordinator assigns the partitions.
//!
//! One request joins, renews the session and leaves, depending on its member epoch, which takes the place of the
//! generation. A response may carry a target assignment, which the member reconciles in three steps:
//!
//! 1. Commit and revoke the owned partitions that are not in the target.
//! 2. Add the target's other partitions, once the metadata has the names for their topic ids.
//! 3. Report the owned partitions in a heartbeat. Only then does the coordinator reassign the revoked ones.
//!
//! As in the Java client, a heartbeat has only the fields that changed, or all of them after an error. The
//! [streams protocol](super::streams_protocol) uses the same steps with another request.

use std::collections::BTreeMap;
use std::time::Duration;

use corelog_wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH,
    TopicPartitions,
};
use corelog_wire::api::streams_group_heartbeat::StreamsGroupHeartbeatResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::encoder::{EncodeError, Segments};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::ids::TopicId;

use super::coordinator::{CoordinatorLink, RequestKind, RequestOptions};
use super::membership::{Membership, Phase, millis};
use super::offsets::OwnedOffsets;
use super::streams_protocol::{StreamsHeartbeat, TaskAssignment};
use super::subscription::Partitions;
use super::{GroupError, GroupEvent, GroupProtocol};
use crate::cluster::Cluster;
use crate::connection::Response;

/// The partitions that the coordinator wants the member to own, as sorted `(topic id, partition)` pairs.
type Target = Vec<(TopicId, i32)>;

/// The assignment in a heartbeat response.
enum Assignment {
    Partitions(Target),
    Tasks(TaskAssignment),
}

/// A ConsumerGroupHeartbeat or StreamsGroupHeartbeat response.
pub(super) struct HeartbeatResponse {
    pub(super) error_code: ErrorCode,
    member_epoch: i32,
    heartbeat_interval_ms: i32,
    assignment: Option<Assignment>,
}

impl HeartbeatResponse {
    pub(super) fn decode(response: &Response) -> Result<Self, DecodeError> {
        if response.api == ApiKey::StreamsGroupHeartbeat {
            let response: StreamsGroupHeartbeatResponse<'_> = response.decode()?;
            return Ok(Self {
                error_code: response.error_code,
                member_epoch: response.member_epoch,
                heartbeat_interval_ms: response.heartbeat_interval_ms,
                assignment: TaskAssignment::from_response(&response).map(Assignment::Tasks),
            });
        }

        let response: ConsumerGroupHeartbeatResponse<'_> = response.decode()?;
        let assignment = response.assignment.map(|assignment| {
            let mut target = Target::new();
            for topic in assignment.topic_partitions.iter() {
                target.extend(topic.partitions.iter().map(|partition| (topic.topic_id, partition)));
            }
            target.sort_unstable();
            Assignment::Partitions(target)
        });
        Ok(Self {
            error_code: response.error_code,
            member_epoch: response.member_epoch,
            heartbeat_interval_ms: response.heartbeat_interval_ms,
            assignment,
        })
    }
}

/// The state that only the consumer and streams protocols have.
#[derive(Debug, Default)]
pub(super) struct ConsumerProtocol {
    /// The latest assignment, until the member has adopted it.
    target: Option<Target>,
    /// The latest active tasks of a streams member, until the ids of their topics are known. They then become the target.
    unresolved_tasks: Option<Partitions>,
    /// The standby tasks of a streams member, which it only reports back.
    standby_tasks: Partitions,
    /// Whether the last heartbeat succeeded. Cleared when one is sent, so that a lost response counts as an error.
    is_synchronized: bool,
    /// Whether the member has adopted an assignment and not reported it yet.
    must_confirm: bool,
}

impl ConsumerProtocol {
    /// Returns whether the member has an assignment that it has not adopted yet.
    pub(super) fn is_reconciling(&self) -> bool {
        self.target.is_some() || self.unresolved_tasks.is_some()
    }

    /// Adopts a new assignment and sends the heartbeat that is due.
    pub(super) fn poll(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &mut Membership,
        offsets: &mut OwnedOffsets,
    ) -> Result<(), GroupError> {
        // The response may change both the epoch and the target.
        if coordinator.is_in_flight(RequestKind::Heartbeat) || coordinator.is_in_flight(RequestKind::PhaseChange) {
            return Ok(());
        }

        if membership.is_stable() {
            self.resolve_tasks(cluster);
            self.reconcile(now, cluster, membership, offsets);
        }

        let Some(epoch) = self.due_heartbeat_epoch(now, membership, offsets) else { return Ok(()) };
        if self.send_heartbeat(now, cluster, coordinator, membership, offsets, epoch)? {
            membership.renewal_sent_at = now;
            self.is_synchronized = false;
            self.must_confirm = false;
        }
        Ok(())
    }

    /// Makes the active tasks the target once the ids of their topics are known.
    fn resolve_tasks(&mut self, cluster: &mut Cluster) {
        let Some(tasks) = &self.unresolved_tasks else { return };

        let mut target = Target::new();
        for (topic, partition) in tasks {
            let Some(topic_id) = cluster.metadata.topic_id(topic) else {
                cluster.metadata.mark_stale();
                return;
            };
            target.push((topic_id, *partition));
        }
        target.sort_unstable();

        self.target = Some(target);
        self.unresolved_tasks = None;
    }

    /// Revokes the partitions that are not in the target or, if there are none, adds the target's new ones.
    fn reconcile(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        membership: &mut Membership,
        offsets: &mut OwnedOffsets,
    ) {
        let Some(target) = &self.target else { return };
        // After a lost response, the target may be out of date.
        if !self.is_synchronized {
            return;
        }

        let mut revoked = Partitions::new();
        for (key, topic_id) in offsets.topic_ids() {
            let (_, partition) = key;
            if target.binary_search(&(topic_id, *partition)).is_err() {
                revoked.insert(key.clone());
            }
        }
        if !revoked.is_empty() {
            // The target stays, so reconciliation continues when the member is stable again.
            membership.begin_revoke(now, revoked);
            return;
        }

        let mut names = BTreeMap::new();
        for name in &membership.topics {
            if let Some(topic_id) = cluster.metadata.topic_id(name) {
                names.insert(topic_id, name);
            }
        }
        let mut added = BTreeMap::new();
        for (topic_id, partition) in target {
            // The target is adopted as a whole, so one unknown topic delays all of it.
            let Some(&name) = names.get(topic_id) else {
                cluster.metadata.mark_stale();
                return;
            };
            let key = (name.clone(), *partition);
            if !offsets.owns(&key) {
                added.insert(key, *topic_id);
            }
        }

        for (key, topic_id) in &added {
            offsets.add(key.clone(), *topic_id);
        }
        self.target = None;
        self.must_confirm = true;
        membership.emit(GroupEvent::Assigned(added.into_keys().collect()));
    }

    /// Returns the member epoch of the heartbeat that is due, if one is.
    fn due_heartbeat_epoch(&self, now: Duration, membership: &Membership, offsets: &OwnedOffsets) -> Option<i32> {
        // A retry or a confirmation does not wait for the heartbeat interval.
        let is_due = !self.is_synchronized || self.must_confirm || membership.heartbeat_at <= now;
        let is_static = membership.config.instance_id.is_some();
        match &membership.phase {
            Phase::Joining => Some(JOIN_EPOCH),
            Phase::Stable if is_due => Some(membership.generation),
            phase if offsets.is_ready_to_leave(phase) => Some(if is_static { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH }),
            _ => None,
        }
    }

    /// Sends the heartbeat of the configured protocol. Returns `false` if the connection is not ready.
    fn send_heartbeat(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &Membership,
        offsets: &OwnedOffsets,
        epoch: i32,
    ) -> Result<bool, GroupError> {
        let is_leaving = epoch < JOIN_EPOCH;
        let is_full = epoch == JOIN_EPOCH || (!is_leaving && !self.is_synchronized);
        let reports_owned = is_full || self.must_confirm;

        let kind = if is_leaving { RequestKind::PhaseChange } else { RequestKind::Heartbeat };
        let options = RequestOptions::new(kind, now, cluster);
        if let GroupProtocol::Streams { process_id, .. } = &membership.config.protocol {
            let active = &offsets.partitions().cloned().collect();
            let standby = &self.standby_tasks;
            let heartbeat = StreamsHeartbeat { membership, active, standby, process_id, epoch, reports_owned };
            coordinator
                .send_with(now, cluster, options, ApiKey::StreamsGroupHeartbeat, |header| heartbeat.encode(header))
        } else {
            let heartbeat = ConsumerHeartbeat { membership, offsets, epoch, is_full, reports_owned };
            coordinator
                .send_with(now, cluster, options, ApiKey::ConsumerGroupHeartbeat, |header| heartbeat.encode(header))
        }
    }

    /// Handles the response to a heartbeat that joins or stays in the group.
    pub(super) fn handle_heartbeat_response(
        &mut self,
        now: Duration,
        membership: &mut Membership,
        offsets: &mut OwnedOffsets,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let api = response.api;
        let response = HeartbeatResponse::decode(response).map_err(|error| GroupError::malformed(api, error))?;
        match response.error_code {
            ErrorCode::NONE if response.member_epoch > JOIN_EPOCH => {}
            ErrorCode::NONE => return Err(GroupError::malformed(api, "invalid member epoch")),
            // The group was deleted or became a classic group after it had removed the member.
            ErrorCode::GROUP_ID_NOT_FOUND if membership.generation > JOIN_EPOCH => {
                return Ok(ErrorCode::FENCED_MEMBER_EPOCH);
            }
            // Like a fenced member, an unknown one rejoins with the same id.
            ErrorCode::UNKNOWN_MEMBER_ID => return Ok(ErrorCode::FENCED_MEMBER_EPOCH),
            error => return Ok(error),
        }

        match response.assignment {
            Some(Assignment::Partitions(target)) => self.target = Some(target),
            Some(Assignment::Tasks(tasks)) => self.handle_tasks(tasks, offsets),
            None => {}
        }

        if matches!(membership.phase, Phase::Joining) {
            membership.phase = Phase::Stable;
            offsets.restart_commit_interval(now, membership);
        }

        self.is_synchronized = true;
        membership.generation = response.member_epoch;
        membership.confirm_renewal();
        let interval_ms = response.heartbeat_interval_ms.max(1).unsigned_abs();
        membership.heartbeat_at = now + Duration::from_millis(interval_ms.into());
        Ok(ErrorCode::NONE)
    }

    fn handle_tasks(&mut self, tasks: TaskAssignment, offsets: &OwnedOffsets) {
        let was_reconciling = self.target.take().is_some();

        // The coordinator repeats the assignment in response to a confirmation. Confirming that again would not end.
        let is_repeated =
            !was_reconciling && tasks.standby == self.standby_tasks && offsets.partitions().eq(&tasks.active);
        self.unresolved_tasks = if is_repeated { None } else { Some(tasks.active) };
        self.standby_tasks = tasks.standby;
    }
}

/// The contents of a ConsumerGroupHeartbeat request.
struct ConsumerHeartbeat<'a> {
    membership: &'a Membership,
    offsets: &'a OwnedOffsets,
    epoch: i32,
    /// Whether to include the subscription and the rebalance timeout.
    is_full: bool,
    /// Whether to include the owned partitions.
    reports_owned: bool,
}

impl ConsumerHeartbeat<'_> {
    fn encode(&self, header: &RequestHeader<'_>) -> Result<Segments, EncodeError> {
        let config = &self.membership.config;
        let subscribed: Vec<&str> = self.membership.topics.iter().map(|name| &**name).collect();

        let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        for ((_, partition), topic_id) in self.offsets.topic_ids() {
            by_topic.entry(topic_id).or_default().push(*partition);
        }
        let mut owned = Vec::new();
        for (topic_id, partitions) in &by_topic {
            owned.push(TopicPartitions { topic_id: *topic_id, partitions: partitions.into() });
        }

        // Null and -1 mean that a field is unchanged.
        let request = ConsumerGroupHeartbeatRequest {
            group_id: &config.group_id,
            member_id: &self.membership.member_id,
            member_epoch: self.epoch,
            instance_id: config.instance_id.as_deref(),
            rebalance_timeout_ms: if self.is_full { millis(config.rebalance_timeout) } else { -1 },
            subscribed_topic_names: if self.is_full { Some((&subscribed).into()) } else { None },
            topic_partitions: if self.reports_owned { Some((&owned).into()) } else { None },
            ..Default::default()
        };
        encode_request(header, &request)
    }
}
