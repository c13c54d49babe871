//! Membership through ConsumerGroupHeartbeat (KIP-848), in which the coordinator assigns the partitions.
//!
//! The member epoch takes the place of the generation. As in the Java client, a heartbeat has only the fields that
//! changed, or all of them after an error.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH,
    TopicPartitions,
};
use corelog_wire::api::streams_group_heartbeat::StreamsGroupHeartbeatResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::TopicId;

use super::coordinator::malformed;
use super::membership::millis;
use super::streams_protocol::Tasks;
use super::subscription::Partitions;
use super::{GroupError, GroupEvent, GroupMember, GroupProtocol, OwnedPartition, Phase};
use crate::cluster::Cluster;
use crate::connection::Response;
use crate::consumer::Consumer;

/// The state that only the consumer protocol has.
#[derive(Debug, Default)]
pub(super) struct Reconciliation {
    /// The latest assignment, sorted, until the member has adopted it.
    pub(super) target: Option<Vec<(TopicId, i32)>>,
    pub(super) tasks: Tasks,
    /// Whether the coordinator is known to have the subscription. Cleared while a heartbeat is in flight.
    is_synchronized: bool,
    /// Whether the member has adopted an assignment and not said so yet.
    must_confirm: bool,
}

/// Decodes the response to either heartbeat. That of the streams protocol is also returned as it is.
pub(super) fn decode_heartbeat(
    response: &Response,
) -> Result<(ConsumerGroupHeartbeatResponse<'_>, Option<StreamsGroupHeartbeatResponse<'_>>), DecodeError> {
    if response.api != ApiKey::StreamsGroupHeartbeat {
        return Ok((response.decode()?, None));
    }
    let streams: StreamsGroupHeartbeatResponse<'_> = response.decode()?;
    let StreamsGroupHeartbeatResponse { error_code, member_epoch, heartbeat_interval_ms, .. } = streams;
    Ok((
        ConsumerGroupHeartbeatResponse { error_code, member_epoch, heartbeat_interval_ms, ..Default::default() },
        Some(streams),
    ))
}

impl GroupMember {
    /// Adopts a new assignment and sends the heartbeat that is due.
    pub(super) fn advance_consumer(&mut self, now: Duration, cluster: &mut Cluster, consumer: &mut Consumer) {
        if self.heartbeat.is_some() || self.phase_request.is_some() {
            return;
        }
        let epoch = match self.phase {
            Phase::Joining => JOIN_EPOCH,
            Phase::Leaving { has_committed, .. } if has_committed || self.is_committed() => {
                if self.config.instance_id.is_some() { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH }
            }
            Phase::Stable => {
                self.resolve_tasks(cluster);
                self.reconcile(now, cluster);
                let Reconciliation { is_synchronized, must_confirm, .. } = self.reconciliation;
                if !matches!(self.phase, Phase::Stable) || is_synchronized && !must_confirm && now < self.heartbeat_at {
                    return;
                }
                self.generation
            }
            _ => return,
        };
        match self.send_consumer_heartbeat(now, cluster, epoch) {
            Ok(None) => {}
            Ok(serial) => {
                *(if epoch < JOIN_EPOCH { &mut self.phase_request } else { &mut self.heartbeat }) = serial;
                self.next_serial += 1;
                self.renewal_sent_at = now;
                (self.reconciliation.is_synchronized, self.reconciliation.must_confirm) = (false, false);
            }
            Err(error) => self.fail(cluster, consumer, error),
        }
    }

    /// Revokes the partitions that are not in the target, or else takes its new ones.
    fn reconcile(&mut self, now: Duration, cluster: &mut Cluster) {
        // After a lost response, the target may be out of date.
        let Some(target) = self.reconciliation.target.as_ref().filter(|_| self.reconciliation.is_synchronized) else {
            return;
        };
        let revoked =
            self.owned.iter().filter(|((_, index), it)| target.binary_search(&(it.topic_id, *index)).is_err());
        let revoked: Partitions = revoked.map(|(key, _)| key.clone()).collect();
        if !revoked.is_empty() {
            return self.begin_revoke(now, revoked);
        }
        let names: BTreeMap<_, _> =
            self.topics.iter().filter_map(|name| Some((cluster.metadata.topic_id(name)?, name))).collect();
        let named = target.iter().map(|(id, index)| Some(((Arc::clone(names.get(id)?), *index), *id)));
        let Some(mut added) = named.collect::<Option<BTreeMap<_, _>>>() else { return cluster.metadata.mark_stale() };
        added.retain(|key, _| !self.owned.contains_key(key));
        self.owned.extend(
            added.iter().map(|(key, id)| (key.clone(), OwnedPartition { topic_id: *id, ..Default::default() })),
        );
        (self.reconciliation.target, self.reconciliation.must_confirm) = (None, true);
        self.emit(GroupEvent::Assigned(added.into_keys().collect()));
    }

    fn send_consumer_heartbeat(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        epoch: i32,
    ) -> Result<Option<u64>, GroupError> {
        let is_full = epoch == JOIN_EPOCH || epoch > JOIN_EPOCH && !self.reconciliation.is_synchronized;
        if let GroupProtocol::Streams { process_id, .. } = &self.config.protocol {
            return self.send_streams_heartbeat(
                now,
                cluster,
                epoch,
                process_id,
                is_full || self.reconciliation.must_confirm,
            );
        }
        let names: Vec<&str> = self.topics.iter().map(|name| &**name).collect();
        let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        self.owned.iter().for_each(|((_, index), it)| by_topic.entry(it.topic_id).or_default().push(*index));
        let owned: Vec<_> =
            by_topic.iter().map(|(id, it)| TopicPartitions { topic_id: *id, partitions: it.into() }).collect();
        let request = ConsumerGroupHeartbeatRequest {
            group_id: &self.config.group_id,
            member_id: &self.member_id,
            member_epoch: epoch,
            instance_id: self.config.instance_id.as_deref(),
            rebalance_timeout_ms: if is_full { millis(self.config.rebalance_timeout) } else { -1 },
            subscribed_topic_names: is_full.then(|| (&names).into()),
            topic_partitions: (is_full || self.reconciliation.must_confirm).then(|| (&owned).into()),
            ..Default::default()
        };
        let deadline = cluster.request_deadline(now);
        self.send(now, cluster, ApiKey::ConsumerGroupHeartbeat, i16::MAX, deadline, |header| {
            encode_request(header, &request)
        })
    }

    pub(super) fn handle_consumer_heartbeat_response(
        &mut self,
        now: Duration,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let api = response.api;
        let (response, streams) = decode_heartbeat(response).map_err(|error| malformed(api, error))?;
        match response.error_code {
            ErrorCode::NONE if response.member_epoch > JOIN_EPOCH => {}
            ErrorCode::NONE => return Err(malformed(api, "invalid member epoch")),
            // The group was deleted or became a classic group after it had removed the member.
            ErrorCode::GROUP_ID_NOT_FOUND if self.generation > JOIN_EPOCH => return Ok(ErrorCode::FENCED_MEMBER_EPOCH),
            ErrorCode::UNKNOWN_MEMBER_ID => return Ok(ErrorCode::FENCED_MEMBER_EPOCH),
            error => return Ok(error),
        }
        streams.iter().for_each(|response| self.handle_tasks(response));
        if let Some(assignment) = response.assignment {
            let topics = assignment.topic_partitions.iter();
            let mut target: Vec<_> =
                topics.flat_map(|it| it.partitions.iter().map(move |index| (it.topic_id, index))).collect();
            target.sort_unstable();
            self.reconciliation.target = Some(target);
        }
        if matches!(self.phase, Phase::Joining) {
            self.phase = Phase::Stable;
            self.commit_at = now + self.config.commit_interval.unwrap_or_default();
        }
        self.reconciliation.is_synchronized = true;
        self.generation = response.member_epoch;
        self.renewed_at = Some(self.renewal_sent_at);
        self.heartbeat_at = now + Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into());
        Ok(ErrorCode::NONE)
    }

    /// Returns whether the member has an assignment that it has not adopted yet.
    pub(super) fn is_reconciling(&self) -> bool {
        self.reconciliation.target.is_some() || self.reconciliation.tasks.active.is_some()
    }
}
