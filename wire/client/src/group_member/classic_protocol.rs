//! Membership through JoinGroup, SyncGroup, Heartbeat and LeaveGroup, in which the group leader assigns the partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use corelog_wire::api::leave_group::{LeaveGroupRequest, MemberIdentity};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::TopicId;

use super::assignor::{Assignor, Member, PartitionCounts};
use super::coordinator::{CoordinatorLink, RequestKind, RequestOptions};
use super::membership::{Membership, Phase, millis};
use super::offsets::OwnedOffsets;
use super::subscription::{Partitions, Subscription, decode_assignment, encode_assignment};
use super::{GroupError, GroupEvent};
use crate::cluster::Cluster;
use crate::connection::Response;
use crate::limits::{GROUP_MEMBERS_MAX, GROUP_METADATA_BYTES_MAX, RESPONSE_GRACE};

const PROTOCOL_TYPE: &str = "consumer";

/// First LeaveGroup version that uses `members` instead of `member_id`.
const BATCHED_LEAVE_VERSION: i16 = 3;

/// The topics of all members. The leader watches them, since the coordinator does not rebalance when they change.
#[derive(Debug)]
struct WatchedTopics {
    topics: BTreeSet<Arc<str>>,
    /// The partition counts at the last assignment.
    assigned_counts: PartitionCounts,
    /// Value of [`Cluster::changes`] at the last comparison.
    seen_changes: u64,
}

impl WatchedTopics {
    fn new(members: &[Member], cluster: &mut Cluster) -> Self {
        let subscribed = members.iter().flat_map(|member| &member.subscription.topics);
        let topics = subscribed.map(|topic| cluster.metadata.track(topic)).collect();
        Self { topics, assigned_counts: PartitionCounts::new(), seen_changes: cluster.changes }
    }

    /// Returns whether every topic has metadata or an error.
    fn are_known(&self, cluster: &Cluster) -> bool {
        self.topics.iter().all(|name| cluster.metadata.topic(name).is_some_and(|topic| topic.error.is_some()))
    }

    /// Returns the current partition counts of the topics that exist.
    fn counts(&self, cluster: &Cluster) -> PartitionCounts {
        let mut counts = PartitionCounts::new();
        for name in &self.topics {
            let Some(topic) = cluster.metadata.topic(name) else { continue };
            let is_deleted = topic.error == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            if count > 0 && !is_deleted {
                counts.insert(name.clone(), count);
            }
        }
        counts
    }

    /// Records the current partition counts as those of the assignment.
    fn record_counts(&mut self, cluster: &Cluster) {
        self.assigned_counts = self.counts(cluster);
        self.seen_changes = cluster.changes;
    }

    /// Returns whether metadata that is new since the last call differs from that of the assignment.
    fn poll_changed(&mut self, cluster: &Cluster) -> bool {
        if self.seen_changes == cluster.changes {
            return false;
        }
        self.seen_changes = cluster.changes;
        self.counts(cluster) != self.assigned_counts
    }
}

/// The state that only the classic protocol has.
#[derive(Debug)]
pub(super) struct ClassicProtocol {
    /// The assignor that the coordinator chose for the generation.
    assignor: Assignor,
    /// The generation in which the owned partitions were assigned.
    assignment_generation: Option<i32>,
    /// Present while this member is the group leader.
    watched: Option<WatchedTopics>,
}

impl ClassicProtocol {
    pub(super) fn new(assignor: Assignor) -> Self {
        Self { assignor, assignment_generation: None, watched: None }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.watched.is_some()
    }

    pub(super) fn forget_assignment(&mut self) {
        self.assignment_generation = None;
        self.watched = None;
    }

    /// Sends the request that the current phase requires.
    pub(super) fn poll(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &mut Membership,
        offsets: &OwnedOffsets,
    ) -> Result<(), GroupError> {
        self.poll_assignment(now, cluster, membership);

        if membership.is_stable() {
            if let Some(watched) = &mut self.watched
                && watched.poll_changed(cluster)
            {
                membership.rejoin(now, offsets.partitions(), "topic metadata changed");
                return Ok(());
            }
            return poll_heartbeat(now, cluster, coordinator, membership);
        }

        if coordinator.is_in_flight(RequestKind::PhaseChange) {
            return Ok(());
        }
        let is_sent = match &membership.phase {
            Phase::Joining => self.send_join(now, cluster, coordinator, membership, offsets)?,
            Phase::Syncing { assignments } => self.send_sync(now, cluster, coordinator, membership, assignments)?,
            phase if offsets.is_ready_to_leave(phase) => send_leave(now, cluster, coordinator, membership)?,
            _ => false,
        };
        if is_sent {
            membership.renewal_sent_at = now;
        }
        Ok(())
    }

    fn send_join(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &Membership,
        offsets: &OwnedOffsets,
    ) -> Result<bool, GroupError> {
        let config = &membership.config;
        let subscription = Subscription {
            topics: membership.topics.clone(),
            owned: offsets.partitions().cloned().collect(),
            generation: self.assignment_generation,
        };
        let metadata = subscription.encode();
        let mut protocols = Vec::new();
        for assignor in &config.assignors {
            protocols.push(JoinGroupRequestProtocol { name: assignor.name(), metadata: &metadata });
        }

        let request = JoinGroupRequest {
            group_id: &config.group_id,
            session_timeout_ms: millis(config.session_timeout),
            rebalance_timeout_ms: millis(config.rebalance_timeout),
            member_id: &membership.member_id,
            group_instance_id: config.instance_id.as_deref(),
            protocol_type: PROTOCOL_TYPE,
            protocols: (&protocols).into(),
            reason: Some(membership.join_reason).filter(|reason| !reason.is_empty()),
        };
        let options = rebalance_options(now, cluster, membership);
        coordinator.send(now, cluster, options, &request)
    }

    pub(super) fn handle_join_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        membership: &mut Membership,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let response: JoinGroupResponse<'_> =
            response.decode().map_err(|error| GroupError::malformed(ApiKey::JoinGroup, error))?;
        match response.error_code {
            ErrorCode::NONE => {}
            // The first JoinGroup only obtains the member id (KIP-394). The next one follows without a backoff.
            ErrorCode::MEMBER_ID_REQUIRED if membership.member_id.is_empty() && !response.member_id.is_empty() => {
                membership.member_id = response.member_id.to_owned();
                return Ok(ErrorCode::NONE);
            }
            error => return Ok(error),
        }

        let invalid = |reason: &str| GroupError::malformed(ApiKey::JoinGroup, reason);
        let name = response.protocol_name.unwrap_or_default();
        let Some(assignor) = membership.config.assignors.iter().find(|assignor| assignor.name() == name) else {
            return Err(invalid(&format!("unsupported assignor {name:?}")));
        };
        self.assignor = *assignor;
        if response.protocol_type.is_some_and(|protocol_type| protocol_type != PROTOCOL_TYPE) {
            return Err(invalid("not a consumer group"));
        }
        if response.generation_id < 0 || response.member_id.is_empty() {
            return Err(invalid("missing generation or member id"));
        }

        membership.generation = response.generation_id;
        membership.member_id = response.member_id.to_owned();
        if response.leader != response.member_id {
            self.watched = None;
            membership.phase = Phase::Syncing { assignments: Vec::new() };
            return Ok(ErrorCode::NONE);
        }

        let members = decode_members(&response)?;
        let watched = self.watched.insert(WatchedTopics::new(&members, cluster));
        if response.skip_assignment {
            // A returning static leader keeps the assignment but must still watch the metadata (KIP-814).
            watched.record_counts(cluster);
            membership.phase = Phase::Syncing { assignments: Vec::new() };
        } else {
            membership.phase = Phase::Assigning { members, until: cluster.request_deadline(now) };
        }
        Ok(ErrorCode::NONE)
    }

    /// In [`Phase::Assigning`], runs the assignor once the topics are known or the wait for them has timed out.
    fn poll_assignment(&mut self, now: Duration, cluster: &Cluster, membership: &mut Membership) {
        let Phase::Assigning { members, until } = &membership.phase else { return };
        let watched = self.watched.as_mut().expect("a leader knows the topics of its group");
        if now < *until && !watched.are_known(cluster) {
            return;
        }

        watched.record_counts(cluster);
        let assigned = self.assignor.assign(members, &watched.assigned_counts);
        let mut assignments = Vec::new();
        for (member, partitions) in members.iter().zip(&assigned) {
            assignments.push((member.id.clone(), encode_assignment(partitions)));
        }
        membership.phase = Phase::Syncing { assignments };
    }

    fn send_sync(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &Membership,
        assignments: &[(String, Vec<u8>)],
    ) -> Result<bool, GroupError> {
        let mut entries = Vec::new();
        for (member_id, assignment) in assignments {
            entries.push(SyncGroupRequestAssignment { member_id, assignment });
        }

        let request = SyncGroupRequest {
            group_id: &membership.config.group_id,
            generation_id: membership.generation,
            member_id: &membership.member_id,
            group_instance_id: membership.config.instance_id.as_deref(),
            protocol_type: Some(PROTOCOL_TYPE),
            protocol_name: Some(self.assignor.name()),
            assignments: (&entries).into(),
        };
        let options = rebalance_options(now, cluster, membership);
        coordinator.send(now, cluster, options, &request)
    }

    pub(super) fn handle_sync_response(
        &mut self,
        now: Duration,
        membership: &mut Membership,
        offsets: &mut OwnedOffsets,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let malformed = |error| GroupError::malformed(ApiKey::SyncGroup, error);
        let response: SyncGroupResponse<'_> = response.decode().map_err(malformed)?;
        if !response.error_code.is_none() {
            return Ok(response.error_code);
        }
        let assigned = decode_assignment(response.assignment).map_err(malformed)?;
        if !assigned.iter().all(|(topic, _)| membership.topics.contains(topic)) {
            // A static member that restarts with a new subscription first receives its old assignment.
            return Ok(ErrorCode::REBALANCE_IN_PROGRESS);
        }

        self.assignment_generation = Some(membership.generation);
        membership.confirm_renewal();
        membership.heartbeat_at = now + membership.config.heartbeat_interval;
        offsets.restart_commit_interval(now, membership);

        let revoked: Partitions = offsets.partitions().filter(|key| !assigned.contains(*key)).cloned().collect();
        let added: Vec<_> = assigned.into_iter().filter(|key| !offsets.owns(key)).collect();
        for key in &added {
            // A classic assignment has no topic ids. The id is set together with the start position.
            offsets.add(key.clone(), TopicId::ZERO);
        }
        membership.emit(GroupEvent::Assigned(added));

        if revoked.is_empty() {
            membership.phase = Phase::Stable;
        } else {
            // Revoke, then rejoin so that the partitions can be reassigned (KIP-429).
            membership.join_reason = "partitions were revoked";
            membership.begin_revoke(now, revoked);
        }
        Ok(ErrorCode::NONE)
    }
}

/// Returns the options of JoinGroup and SyncGroup, whose deadline allows for the wait for the other members.
fn rebalance_options(now: Duration, cluster: &Cluster, membership: &Membership) -> RequestOptions {
    let mut options = RequestOptions::new(RequestKind::PhaseChange, now, cluster);
    options.deadline = options.deadline.max(now + membership.config.rebalance_timeout + RESPONSE_GRACE);
    options
}

/// Decodes the member list of a JoinGroup response. A malformed subscription counts as empty.
fn decode_members(response: &JoinGroupResponse<'_>) -> Result<Vec<Member>, GroupError> {
    let bytes: usize = response.members.iter().map(|member| member.metadata.len()).sum();
    if response.members.len() > GROUP_MEMBERS_MAX || bytes > GROUP_METADATA_BYTES_MAX {
        let reason = format!("group too large: {} members with {bytes} bytes of metadata", response.members.len());
        return Err(GroupError::malformed(ApiKey::JoinGroup, reason));
    }

    let members = response.members.iter().map(|member| Member {
        id: member.member_id.to_owned(),
        instance_id: member.group_instance_id.map(str::to_owned),
        subscription: Subscription::decode(member.metadata).unwrap_or_default(),
    });
    Ok(members.collect())
}

/// Sends a heartbeat if one is due.
fn poll_heartbeat(
    now: Duration,
    cluster: &mut Cluster,
    coordinator: &mut CoordinatorLink,
    membership: &mut Membership,
) -> Result<(), GroupError> {
    if coordinator.is_in_flight(RequestKind::Heartbeat) || membership.heartbeat_at > now {
        return Ok(());
    }

    let request = HeartbeatRequest {
        group_id: &membership.config.group_id,
        generation_id: membership.generation,
        member_id: &membership.member_id,
        group_instance_id: membership.config.instance_id.as_deref(),
    };
    let options = RequestOptions::new(RequestKind::Heartbeat, now, cluster);
    if coordinator.send(now, cluster, options, &request)? {
        membership.renewal_sent_at = now;
        membership.heartbeat_at = now + membership.config.heartbeat_interval;
    }
    Ok(())
}

pub(super) fn handle_heartbeat_response(
    membership: &mut Membership,
    response: &Response,
) -> Result<ErrorCode, GroupError> {
    let response: HeartbeatResponse =
        response.decode().map_err(|error| GroupError::malformed(ApiKey::Heartbeat, error))?;

    // A loading coordinator accepts all heartbeats, so success does not revive a session that may have expired.
    let gap_max = membership.config.session_timeout / 2;
    let is_alive = membership.renewed_at.is_some_and(|renewed_at| membership.renewal_sent_at < renewed_at + gap_max);
    if response.error_code.is_none() && is_alive && membership.is_stable() {
        membership.confirm_renewal();
    }
    Ok(response.error_code)
}

fn send_leave(
    now: Duration,
    cluster: &mut Cluster,
    coordinator: &mut CoordinatorLink,
    membership: &Membership,
) -> Result<bool, GroupError> {
    let members = [MemberIdentity {
        member_id: &membership.member_id,
        group_instance_id: None,
        reason: Some("the consumer is being closed"),
    }];
    let options = RequestOptions::new(RequestKind::PhaseChange, now, cluster);
    coordinator.send_with(now, cluster, options, ApiKey::LeaveGroup, |header| {
        let is_batched = header.request_api_version >= BATCHED_LEAVE_VERSION;
        let request = LeaveGroupRequest {
            group_id: &membership.config.group_id,
            member_id: if is_batched { "" } else { &membership.member_id },
            members: if is_batched { (&members).into() } else { Array::EMPTY },
        };
        encode_request(header, &request)
    })
}
