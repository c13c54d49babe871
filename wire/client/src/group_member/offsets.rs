//! A group member's OffsetFetch and OffsetCommit requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::TopicId;

use super::coordinator::{ErrorAction, classify, malformed};
use super::{GroupError, GroupEvent, GroupMember, NextOffsets, Phase};
use crate::cluster::Cluster;
use crate::connection::Response;
use crate::consumer::{Consumer, Position};
use crate::groups::{self, TopicPartitions, TopicRef};

/// Last OffsetCommit and OffsetFetch version that identifies topics by name.
const TOPIC_NAME_VERSION_MAX: i16 = 9;

impl GroupMember {
    /// Returns whether the member has a generation and no blocking request is in flight.
    fn can_send_offset_requests(&self) -> bool {
        let is_in_generation = matches!(self.phase, Phase::Stable | Phase::Revoking { .. } | Phase::Leaving { .. })
            && self.generation >= 0;
        is_in_generation && self.phase_request.is_none()
    }

    /// Fetches the committed offsets of newly assigned partitions.
    pub(super) fn fetch_offsets(&mut self, now: Duration, cluster: &mut Cluster) {
        if self.fetch.is_some() || !self.can_send_offset_requests() || matches!(self.phase, Phase::Leaving { .. }) {
            return;
        }
        let unresolved = self.owned.iter().filter(|(_, owned)| !owned.has_position).map(|(key, _)| key);
        let (topics, version_max) = group_by_topic(cluster, unresolved);
        if topics.is_empty() {
            return;
        }
        let group = &self.config.group_id;
        let deadline = cluster.request_deadline(now);
        let sent = self.send(now, cluster, ApiKey::OffsetFetch, version_max, deadline, |header| {
            groups::encode_offset_fetch(header, group, Some(&topics), true)
        });
        // Any coordinator that supports JoinGroup also supports OffsetFetch.
        if let Ok(Some(serial)) = sent {
            self.fetch = Some(serial);
            self.next_serial += 1;
        }
    }

    pub(super) fn handle_offset_fetch_response(
        &mut self,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let fetched = groups::read_offset_fetch(response).map_err(|error| malformed(ApiKey::OffsetFetch, error))?;
        if !fetched.error.is_none() {
            return Ok(fetched.error);
        }
        let mut last_error = ErrorCode::NONE;
        for entry in fetched.partitions {
            let topic: Option<Arc<str>> = match &entry.topic {
                TopicRef::Name(name) => Some(name.as_str().into()),
                TopicRef::Id(id) => {
                    self.topics.iter().find(|topic| cluster.metadata.topic_id(topic) == Some(*id)).cloned()
                }
            };
            let Some(key) = topic.map(|topic| (topic, entry.partition)) else { continue };
            let Some(owned) = self.owned.get_mut(&key).filter(|owned| !owned.has_position) else { continue };
            if !entry.error.is_none() {
                last_error = entry.error;
                continue;
            }
            owned.has_position = true;
            owned.topic_id = cluster.metadata.topic_id(&key.0).unwrap_or_default();
            owned.committed = (entry.offset >= 0).then_some(entry.offset);
            let position = owned.committed.map_or(self.config.reset, Position::Offset);
            consumer.assign(cluster, &key.0, key.1, position);
        }
        if self.owned.values().any(|owned| !owned.has_position) && last_error.is_none() {
            // Retry the partitions that the response omitted.
            last_error = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        }
        if last_error == ErrorCode::UNKNOWN_TOPIC_ID || last_error == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION {
            cluster.metadata.mark_stale();
        }
        Ok(last_error)
    }

    /// Commits the processed offsets if a commit is due.
    pub(super) fn commit_offsets(&mut self, now: Duration, cluster: &mut Cluster) {
        let is_due = match self.phase {
            Phase::Revoking { has_committed, .. } | Phase::Leaving { has_committed, .. } => {
                !has_committed && self.config.commit_interval.is_some()
            }
            _ => self.config.commit_interval.is_some() && self.commit_at <= now,
        };
        if self.commit.is_some() || !(is_due || self.is_commit_requested) || !self.can_send_offset_requests() {
            return;
        }
        for ((topic, _), owned) in &mut self.owned {
            let id = cluster.metadata.topic_id(topic);
            if !owned.topic_id.is_zero() && id.is_some_and(|id| id != owned.topic_id) {
                // Do not commit offsets of a deleted topic to its recreated successor.
                owned.consumed = None;
            }
        }
        let next_at = now + self.config.commit_interval.unwrap_or_default();
        let uncommitted: BTreeMap<(Arc<str>, i32), (i64, i32)> =
            self.owned.iter().filter_map(|(key, owned)| Some((key.clone(), owned.uncommitted()?))).collect();
        if uncommitted.is_empty() {
            (self.commit_at, self.is_commit_requested) = (next_at, false);
            return;
        }
        let (topics, version_max) = group_by_topic(cluster, uncommitted.keys());
        let entries: Vec<Vec<OffsetCommitRequestPartition<'_>>> = topics
            .iter()
            .map(|topic| {
                let entry = |partition: &i32| {
                    let (offset, leader_epoch) = uncommitted[&(topic.name.clone(), *partition)];
                    OffsetCommitRequestPartition {
                        partition_index: *partition,
                        committed_offset: offset,
                        committed_leader_epoch: leader_epoch,
                        committed_metadata: Some(""),
                    }
                };
                topic.partitions.iter().map(entry).collect()
            })
            .collect();
        let topics: Vec<_> = topics
            .iter()
            .zip(&entries)
            .map(|(TopicPartitions { name, id, .. }, entries)| OffsetCommitRequestTopic {
                name,
                topic_id: *id,
                partitions: entries.into(),
            })
            .collect();
        let request = OffsetCommitRequest {
            group_id: &self.config.group_id,
            generation_id_or_member_epoch: self.generation,
            member_id: &self.member_id,
            group_instance_id: self.config.instance_id.as_deref(),
            retention_time_ms: -1,
            topics: (&topics).into(),
        };
        let deadline = cluster.request_deadline(now);
        let sent = self
            .send(now, cluster, ApiKey::OffsetCommit, version_max, deadline, |header| encode_request(header, &request));
        match sent {
            Ok(Some(serial)) => {
                self.next_serial += 1;
                (self.commit_at, self.is_commit_requested) = (next_at, false);
                let offsets = uncommitted.into_iter().map(|(key, (offset, _))| (key, offset)).collect();
                self.commit = Some((serial, offsets));
            }
            Ok(None) => {}
            Err(error) => {
                (self.commit_at, self.is_commit_requested) = (next_at, false);
                self.abandon_commit();
                self.emit(GroupEvent::CommitFailed(error));
            }
        }
    }

    pub(super) fn handle_commit_response(
        &mut self,
        response: &Response,
        offsets: &NextOffsets,
    ) -> Result<ErrorCode, GroupError> {
        let response: OffsetCommitResponse<'_> =
            response.decode().map_err(|error| malformed(ApiKey::OffsetCommit, error))?;
        let errors = response.topics.iter().flat_map(|topic| topic.partitions).map(|partition| partition.error_code);
        let mut errors = errors.filter(|error| !error.is_none());
        let Some(first) = errors.next() else {
            for (key, offset) in offsets {
                if let Some(owned) = self.owned.get_mut(key) {
                    owned.committed = Some(*offset);
                }
            }
            // A cooperative member keeps consuming, so stop after one commit.
            if let Phase::Revoking { revoked, has_committed, .. } = &mut self.phase
                && revoked.is_empty()
            {
                *has_committed = true;
            }
            return Ok(ErrorCode::NONE);
        };
        // Membership errors take precedence over partition errors.
        let is_membership_error = |error: &ErrorCode| {
            matches!(classify(*error), ErrorAction::Rediscover | ErrorAction::Rejoin | ErrorAction::Evicted { .. })
                || *error == ErrorCode::FENCED_INSTANCE_ID
        };
        let error = std::iter::once(first).chain(errors).find(is_membership_error).unwrap_or(first);
        let is_unknown_topic = matches!(error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID);
        match classify(error) {
            // Retry once the leader's SyncGroup completes the rebalance. A leaving leader never sends one.
            ErrorAction::Rejoin if matches!(self.phase, Phase::Leaving { .. }) && self.leader_state.is_none() => {
                self.final_commit_error = Some(error);
            }
            ErrorAction::Rejoin => {
                if matches!(self.phase, Phase::Leaving { .. }) {
                    self.emit(GroupEvent::CommitFailed(GroupError::Rejected(ApiKey::OffsetCommit, error)));
                }
                self.abandon_commit();
            }
            ErrorAction::Fatal if is_membership_error(&error) => {}
            // Do not delay revoking or leaving for a non-retriable error or a deleted topic.
            ErrorAction::Fatal => {
                self.abandon_commit();
                self.emit(GroupEvent::CommitFailed(GroupError::Rejected(ApiKey::OffsetCommit, error)));
                return Ok(ErrorCode::NONE);
            }
            ErrorAction::Retry if is_unknown_topic => {
                self.abandon_commit();
                return Ok(ErrorCode::NONE);
            }
            // Retry after the backoff.
            _ => self.is_commit_requested = true,
        }
        Ok(error)
    }

    /// Lets revoking or leaving proceed without a successful commit.
    fn abandon_commit(&mut self) {
        if let Phase::Revoking { has_committed, .. } | Phase::Leaving { has_committed, .. } = &mut self.phase {
            *has_committed = true;
        }
    }
}

/// Groups partitions by topic. Also returns the highest usable API version, which depends on whether all topic ids are
/// known.
fn group_by_topic<'a>(
    cluster: &Cluster,
    keys: impl Iterator<Item = &'a (Arc<str>, i32)>,
) -> (Vec<TopicPartitions>, i16) {
    let with_id = |(name, partitions): (&Arc<str>, Vec<i32>)| {
        let id = cluster.metadata.topic_id(name).unwrap_or(TopicId::ZERO);
        TopicPartitions { name: name.clone(), id, partitions }
    };
    let topics: Vec<_> = super::subscription::by_topic(keys).into_iter().map(with_id).collect();
    let version_max = if topics.iter().all(|topic| !topic.id.is_zero()) { i16::MAX } else { TOPIC_NAME_VERSION_MAX };
    (topics, version_max)
}
