//! Membership requests: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use corelog_wire::api::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberIdentity};
use corelog_wire::api::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;

use super::assignor::{Member, PartitionCounts};
use super::consumer_protocol::decode_heartbeat;
use super::coordinator::{ErrorAction, classify, malformed};
use super::subscription::{Partitions, Subscription, decode_assignment, encode_assignment};
use super::{GroupError, GroupEvent, GroupMember, LeaderState, OwnedPartition, Phase};
use crate::cluster::Cluster;
use crate::connection::Response;
use crate::consumer::Consumer;
use crate::limits::{GROUP_MEMBERS_MAX, GROUP_METADATA_BYTES_MAX, RESPONSE_GRACE};

const PROTOCOL_TYPE: &str = "consumer";

/// First LeaveGroup version that uses `members` instead of `member_id`.
const BATCHED_LEAVE_VERSION: i16 = 3;

pub(super) fn millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

impl GroupMember {
    /// Sends the request that the current phase requires.
    pub(super) fn advance(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        if let Phase::Assigning { until, .. } = self.phase
            && (until <= now || self.has_topic_metadata(cluster))
        {
            self.assign(cluster);
        }
        let is_in_flight = self.phase_request.is_some();
        let sent = match &self.phase {
            Phase::Joining if !is_in_flight => self.send_join(now, cluster),
            Phase::Syncing { assignments } if !is_in_flight => self.send_sync(now, cluster, assignments),
            Phase::Leaving { has_committed, .. } if !is_in_flight && (*has_committed || self.is_committed()) => {
                self.send_leave(now, cluster)
            }
            Phase::Stable => return self.poll_heartbeat(now, cluster, consumer),
            _ => return,
        };
        match sent {
            Ok(Some(serial)) => {
                (self.phase_request, self.renewal_sent_at) = (Some(serial), now);
                self.next_serial += 1;
            }
            Ok(None) => {}
            Err(error) => self.fail(cluster, consumer, error),
        }
    }

    /// Returns the deadline for JoinGroup and SyncGroup, which wait for the other members.
    fn rebalance_deadline(&self, now: Duration, cluster: &Cluster) -> Duration {
        cluster.request_deadline(now).max(now + self.config.rebalance_timeout + RESPONSE_GRACE)
    }

    fn send_join(&self, now: Duration, cluster: &mut Cluster) -> Result<Option<u64>, GroupError> {
        let subscription = Subscription {
            topics: self.topics.clone(),
            owned: self.owned.keys().cloned().collect(),
            generation: self.assignment_generation,
        };
        let metadata = subscription.encode();
        let to_protocol =
            |assignor: &super::Assignor| JoinGroupRequestProtocol { name: assignor.name(), metadata: &metadata };
        let protocols: Vec<_> = self.config.assignors.iter().map(to_protocol).collect();
        let request = JoinGroupRequest {
            group_id: &self.config.group_id,
            session_timeout_ms: millis(self.config.session_timeout),
            rebalance_timeout_ms: millis(self.config.rebalance_timeout),
            member_id: &self.member_id,
            group_instance_id: self.config.instance_id.as_deref(),
            protocol_type: PROTOCOL_TYPE,
            protocols: (&protocols).into(),
            reason: Some(self.reason).filter(|reason| !reason.is_empty()),
        };
        let deadline = self.rebalance_deadline(now, cluster);
        self.send(now, cluster, ApiKey::JoinGroup, i16::MAX, deadline, |header| encode_request(header, &request))
    }

    pub(super) fn handle_join_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let invalid = |reason: &str| malformed(ApiKey::JoinGroup, reason);
        let response: JoinGroupResponse<'_> = response.decode().map_err(|error| malformed(ApiKey::JoinGroup, error))?;
        match response.error_code {
            ErrorCode::NONE => {}
            ErrorCode::MEMBER_ID_REQUIRED if self.member_id.is_empty() && !response.member_id.is_empty() => {
                self.member_id = response.member_id.to_owned();
                return Ok(ErrorCode::NONE);
            }
            error => return Ok(error),
        }
        let name = response.protocol_name.unwrap_or_default();
        let chosen = self.config.assignors.iter().find(|assignor| assignor.name() == name);
        self.assignor = *chosen.ok_or_else(|| invalid(&format!("unsupported assignor {name:?}")))?;
        if response.protocol_type.is_some_and(|of| of != PROTOCOL_TYPE) {
            return Err(invalid("not a consumer group"));
        }
        if response.generation_id < 0 || response.member_id.is_empty() {
            return Err(invalid("missing generation or member id"));
        }
        self.generation = response.generation_id;
        self.member_id = response.member_id.to_owned();
        if response.leader != response.member_id {
            self.leader_state = None;
            self.phase = Phase::Syncing { assignments: Vec::new() };
            return Ok(ErrorCode::NONE);
        }
        let members = members(&response)?;
        let topics: BTreeSet<Arc<str>> = members
            .iter()
            .flat_map(|member| &member.subscription.topics)
            .map(|topic| cluster.metadata.track(topic))
            .collect();
        self.leader_state = Some(LeaderState { topics, counts: PartitionCounts::new(), seen_changes: cluster.changes });
        if response.skip_assignment {
            // A returning static leader keeps the assignment but must still watch the metadata (KIP-814).
            self.snapshot_topics(cluster);
            self.phase = Phase::Syncing { assignments: Vec::new() };
        } else {
            self.phase = Phase::Assigning { members, until: cluster.request_deadline(now) };
        }
        Ok(ErrorCode::NONE)
    }

    /// Returns whether every subscribed topic has metadata or an error.
    fn has_topic_metadata(&self, cluster: &Cluster) -> bool {
        let is_known = |topic: &Arc<str>| cluster.metadata.topic(topic).is_some_and(|topic| topic.error.is_some());
        self.leader_state.as_ref().is_none_or(|leader_state| leader_state.topics.iter().all(is_known))
    }

    /// Returns the current partition counts of the group's topics.
    fn counts(leader_state: &LeaderState, cluster: &Cluster) -> PartitionCounts {
        let count = |topic: &Arc<str>| {
            let known = cluster.metadata.topic(topic)?;
            let is_deleted = known.error == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            let count = i32::try_from(known.partitions.len()).unwrap_or(i32::MAX);
            (count > 0 && !is_deleted).then(|| (topic.clone(), count))
        };
        leader_state.topics.iter().filter_map(count).collect()
    }

    /// Records the partition counts, to detect later changes.
    fn snapshot_topics(&mut self, cluster: &Cluster) {
        if let Some(leader_state) = &mut self.leader_state {
            (leader_state.counts, leader_state.seen_changes) = (Self::counts(leader_state, cluster), cluster.changes);
        }
    }

    /// Runs the assignor and moves to [`Phase::Syncing`].
    fn assign(&mut self, cluster: &Cluster) {
        let Phase::Assigning { members, .. } = &self.phase else { unreachable!("only a leader assigns") };
        let leader_state = self.leader_state.as_ref().expect("a leader knows the topics of its group");
        let assigned = self.assignor.assign(members, &Self::counts(leader_state, cluster));
        let encoded = members.iter().zip(&assigned).map(|(member, of)| (member.id.clone(), encode_assignment(of)));
        self.phase = Phase::Syncing { assignments: encoded.collect() };
        self.snapshot_topics(cluster);
    }

    fn send_sync(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        assignments: &[(String, Vec<u8>)],
    ) -> Result<Option<u64>, GroupError> {
        let entries =
            assignments.iter().map(|(member_id, assignment)| SyncGroupRequestAssignment { member_id, assignment });
        let assignments: Vec<_> = entries.collect();
        let request = SyncGroupRequest {
            group_id: &self.config.group_id,
            generation_id: self.generation,
            member_id: &self.member_id,
            group_instance_id: self.config.instance_id.as_deref(),
            protocol_type: Some(PROTOCOL_TYPE),
            protocol_name: Some(self.assignor.name()),
            assignments: (&assignments).into(),
        };
        let deadline = self.rebalance_deadline(now, cluster);
        self.send(now, cluster, ApiKey::SyncGroup, i16::MAX, deadline, |header| encode_request(header, &request))
    }

    pub(super) fn handle_sync_response(&mut self, now: Duration, response: &Response) -> Result<ErrorCode, GroupError> {
        let undecodable = |error| malformed(ApiKey::SyncGroup, error);
        let response: SyncGroupResponse<'_> = response.decode().map_err(undecodable)?;
        if !response.error_code.is_none() {
            return Ok(response.error_code);
        }
        let assigned = decode_assignment(response.assignment).map_err(undecodable)?;
        if !assigned.iter().all(|(topic, _)| self.topics.contains(topic)) {
            // A static member that restarts with a new subscription first receives its old assignment.
            return Ok(ErrorCode::REBALANCE_IN_PROGRESS);
        }
        self.assignment_generation = Some(self.generation);
        self.renewed_at = Some(self.renewal_sent_at);
        self.heartbeat_at = now + self.config.heartbeat_interval;
        self.commit_at = now + self.config.commit_interval.unwrap_or_default();
        let revoked: Partitions = self.owned.keys().filter(|key| !assigned.contains(*key)).cloned().collect();
        let added: Vec<_> = assigned.into_iter().filter(|key| !self.owned.contains_key(key)).collect();
        self.owned.extend(added.iter().map(|key| (key.clone(), OwnedPartition::default())));
        self.emit(GroupEvent::Assigned(added));
        if revoked.is_empty() {
            self.phase = Phase::Stable;
        } else {
            // Revoke, then rejoin so that the partitions can be reassigned (KIP-429).
            self.reason = "partitions were revoked";
            self.begin_revoke(now, revoked);
        }
        Ok(ErrorCode::NONE)
    }

    /// Sends heartbeats. The leader also rejoins when partition counts change.
    fn poll_heartbeat(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        if let Some(leader_state) = &mut self.leader_state
            && leader_state.seen_changes != cluster.changes
        {
            leader_state.seen_changes = cluster.changes;
            if Self::counts(leader_state, cluster) != leader_state.counts {
                return self.rejoin(now, "topic metadata changed");
            }
        }
        if self.heartbeat.is_some() || self.heartbeat_at > now {
            return;
        }
        let request = HeartbeatRequest {
            group_id: &self.config.group_id,
            generation_id: self.generation,
            member_id: &self.member_id,
            group_instance_id: self.config.instance_id.as_deref(),
        };
        let deadline = cluster.request_deadline(now);
        let sent =
            self.send(now, cluster, ApiKey::Heartbeat, i16::MAX, deadline, |header| encode_request(header, &request));
        match sent {
            Ok(None) => {}
            Ok(serial) => {
                (self.heartbeat, self.renewal_sent_at) = (serial, now);
                self.next_serial += 1;
                self.heartbeat_at = now + self.config.heartbeat_interval;
            }
            Err(error) => self.fail(cluster, consumer, error),
        }
    }

    pub(super) fn handle_heartbeat_response(&mut self, response: &Response) -> Result<ErrorCode, GroupError> {
        let response: HeartbeatResponse = response.decode().map_err(|error| malformed(ApiKey::Heartbeat, error))?;
        // A loading coordinator accepts all heartbeats, so success does not revive a session that may have expired.
        let is_alive = self.renewed_at.is_some_and(|at| self.renewal_sent_at < at + self.config.session_timeout / 2);
        if response.error_code.is_none() && is_alive && matches!(self.phase, Phase::Stable) {
            self.renewed_at = Some(self.renewal_sent_at);
        }
        Ok(response.error_code)
    }

    fn send_leave(&self, now: Duration, cluster: &mut Cluster) -> Result<Option<u64>, GroupError> {
        let member = MemberIdentity {
            member_id: &self.member_id,
            group_instance_id: None,
            reason: Some("the consumer is being closed"),
        };
        let deadline = cluster.request_deadline(now);
        self.send(now, cluster, ApiKey::LeaveGroup, i16::MAX, deadline, |header| {
            let is_batched = header.request_api_version >= BATCHED_LEAVE_VERSION;
            let members = [member];
            let request = LeaveGroupRequest {
                group_id: &self.config.group_id,
                member_id: if is_batched { "" } else { &self.member_id },
                members: if is_batched { (&members).into() } else { Array::EMPTY },
            };
            encode_request(header, &request)
        })
    }

    /// Completes leaving, unless the error is retriable.
    pub(super) fn handle_leave_response(
        &mut self,
        cluster: &mut Cluster,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let error = match response.api {
            ApiKey::LeaveGroup => response.decode().map(|it: LeaveGroupResponse<'_>| it.error_code),
            _ => decode_heartbeat(response).map(|(it, _)| it.error_code),
        };
        let error = error.unwrap_or(ErrorCode::NONE);
        if matches!(classify(error), ErrorAction::Retry | ErrorAction::Rediscover) {
            return Ok(error);
        }
        self.finish_leave(cluster, GroupError::Rejected(response.api, error));
        Ok(ErrorCode::NONE)
    }
}

/// Decodes the member list of a JoinGroup response. A malformed subscription counts as empty.
fn members(response: &JoinGroupResponse<'_>) -> Result<Vec<Member>, GroupError> {
    let bytes: usize = response.members.iter().map(|member| member.metadata.len()).sum();
    if response.members.len() > GROUP_MEMBERS_MAX || bytes > GROUP_METADATA_BYTES_MAX {
        let reason = format!("group too large: {} members with {bytes} bytes of metadata", response.members.len());
        return Err(malformed(ApiKey::JoinGroup, reason));
    }
    let member = |member: corelog_wire::api::join_group::JoinGroupResponseMember<'_>| Member {
        id: member.member_id.to_owned(),
        instance_id: member.group_instance_id.map(str::to_owned),
        subscription: Subscription::decode(member.metadata).unwrap_or_default(),
    };
    Ok(response.members.iter().map(member).collect())
}
