//! The partitions that a member owns, their offsets, and the OffsetFetch and OffsetCommit requests for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use super::coordinator::{CoordinatorLink, ErrorAction, RequestKind, RequestOptions, classify};
use super::membership::{Membership, Phase};
use super::subscription::{Partitions, by_topic};
use super::{GroupError, GroupEvent};
use crate::cluster::Cluster;
use crate::connection::Response;
use crate::consumer::{Consumer, Position};
use crate::offset_fetch::{self, TOPIC_NAME_VERSION_MAX, TopicPartitions, TopicRef};

/// The longest wait for metadata with the leader epoch of a committed offset. The epoch of an offset that was copied from
/// another cluster may never appear.
const LEADER_EPOCH_WAIT_MAX: Duration = Duration::from_secs(10);

/// A topic name and a partition index.
type PartitionKey = (Arc<str>, i32);

/// The offset after the last processed record, and that record's leader epoch.
#[derive(Clone, Copy, Debug)]
struct ConsumedOffset {
    next: i64,
    leader_epoch: i32,
}

/// Offset state of an assigned partition.
#[derive(Clone, Copy, Debug, Default)]
struct OwnedPartition {
    /// Whether the committed offset has been fetched and consumption has started.
    has_position: bool,
    /// The time at which the committed offset was first fetched.
    first_fetched_at: Option<Duration>,
    consumed: Option<ConsumedOffset>,
    committed: Option<i64>,
    /// The topic id that the offsets belong to, or zero if unknown.
    topic_id: TopicId,
}

impl OwnedPartition {
    /// Returns the offset that still needs committing.
    fn uncommitted(&self) -> Option<ConsumedOffset> {
        self.consumed.filter(|consumed| self.committed != Some(consumed.next))
    }
}

/// The owned partitions and the state of their commits.
#[derive(Debug, Default)]
pub(super) struct OwnedOffsets {
    owned: BTreeMap<PartitionKey, OwnedPartition>,
    /// The offsets of the OffsetCommit request in flight.
    committing: Option<BTreeMap<PartitionKey, ConsumedOffset>>,
    /// The time of the next automatic commit.
    commit_at: Duration,
    /// Whether a commit is due regardless of `commit_at`.
    is_commit_requested: bool,
    /// The latest retriable error of the commit before leaving.
    final_commit_error: Option<ErrorCode>,
}

impl OwnedOffsets {
    /// Returns the owned partitions in order.
    pub(super) fn partitions(&self) -> impl Iterator<Item = &PartitionKey> {
        self.owned.keys()
    }

    /// Returns the owned partitions in order, with the ids of their topics.
    pub(super) fn topic_ids(&self) -> impl Iterator<Item = (&PartitionKey, TopicId)> {
        self.owned.iter().map(|(key, owned)| (key, owned.topic_id))
    }

    pub(super) fn owns(&self, key: &PartitionKey) -> bool {
        self.owned.contains_key(key)
    }

    /// Adds a partition. Consumption starts once its committed offset has been fetched.
    pub(super) fn add(&mut self, key: PartitionKey, topic_id: TopicId) {
        let previous = self.owned.insert(key, OwnedPartition { topic_id, ..Default::default() });
        assert!(previous.is_none(), "an owned partition keeps its offsets");
    }

    pub(super) fn remove(&mut self, key: &PartitionKey) {
        self.owned.remove(key);
    }

    pub(super) fn remove_all(&mut self) -> Vec<PartitionKey> {
        std::mem::take(&mut self.owned).into_keys().collect()
    }

    pub(super) fn has_all_positions(&self) -> bool {
        self.owned.values().all(|owned| owned.has_position)
    }

    /// Marks the records below `next` as processed. Returns whether the partition is owned and being consumed.
    pub(super) fn mark_consumed(
        &mut self,
        key: &PartitionKey,
        next: i64,
        leader_epoch: i32,
        topic_id: Option<TopicId>,
    ) -> bool {
        let Some(owned) = self.owned.get_mut(key) else { return false };
        if !owned.has_position {
            return false;
        }

        // A late call from an earlier assignment must not move the offset backwards.
        let highest = owned.committed.max(owned.consumed.map(|consumed| consumed.next));
        if highest.is_none_or(|highest| next >= highest) {
            owned.consumed = Some(ConsumedOffset { next, leader_epoch });
            owned.topic_id = topic_id.unwrap_or(owned.topic_id);
        }
        true
    }

    /// Discards a partition's offsets, so that lower ones can be marked as consumed.
    pub(super) fn reset_partition(&mut self, key: &PartitionKey, topic_id: TopicId) {
        if let Some(owned) = self.owned.get_mut(key) {
            owned.consumed = None;
            owned.committed = None;
            owned.topic_id = topic_id;
        }

        // The response to the commit in flight would restore the old offset.
        if let Some(committing) = &mut self.committing {
            committing.remove(key);
        }
    }

    /// Returns whether all processed offsets are committed.
    pub(super) fn is_committed(&self) -> bool {
        self.committing.is_none() && self.owned.values().all(|owned| owned.uncommitted().is_none())
    }

    /// Returns whether the processed offsets of `revoked` are committed. An empty set means all partitions.
    pub(super) fn are_committed(&self, revoked: &Partitions) -> bool {
        if revoked.is_empty() {
            return self.is_committed();
        }
        let mut owned = revoked.iter().filter_map(|key| self.owned.get(key));
        self.committing.is_none() && owned.all(|owned| owned.uncommitted().is_none())
    }

    /// Returns whether `phase` is [`Phase::Leaving`] and no longer waits for a commit.
    pub(super) fn is_ready_to_leave(&self, phase: &Phase) -> bool {
        let Phase::Leaving { is_commit_done, .. } = phase else { return false };
        *is_commit_done || self.is_committed()
    }

    pub(super) fn final_commit_error(&self) -> Option<ErrorCode> {
        self.final_commit_error
    }

    pub(super) fn request_commit(&mut self) {
        self.is_commit_requested = true;
    }

    pub(super) fn restart_commit_interval(&mut self, now: Duration, membership: &Membership) {
        self.commit_at = now + membership.config.commit_interval.unwrap_or_default();
    }

    /// Forgets the commit in flight. Its offsets remain uncommitted.
    pub(super) fn abandon_commit(&mut self) {
        self.committing = None;
    }

    /// Returns the time of the next automatic commit, if there is something to commit.
    pub(super) fn deadline(&self, membership: &Membership) -> Option<Duration> {
        let is_needed = membership.is_stable() && membership.auto_commits() && !self.is_committed();
        if is_needed { Some(self.commit_at) } else { None }
    }

    /// Fetches the committed offsets of newly assigned partitions.
    pub(super) fn poll_fetch(
        &self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &Membership,
    ) {
        if !can_send(RequestKind::OffsetFetch, coordinator, membership) || membership.is_leaving() {
            return;
        }
        let unresolved = self.owned.iter().filter(|(_, owned)| !owned.has_position).map(|(key, _)| key);
        let topics = group_by_topic(cluster, unresolved);
        if topics.is_empty() {
            return;
        }

        let options = request_options(RequestKind::OffsetFetch, now, cluster, &topics);
        // The error is ignored: any coordinator that supports JoinGroup also supports OffsetFetch.
        let _ = coordinator.send_with(now, cluster, options, ApiKey::OffsetFetch, |header| {
            offset_fetch::encode_offset_fetch(header, &membership.config.group_id, Some(&topics), true)
        });
    }

    /// Starts consuming the partitions whose committed offsets the response has.
    pub(super) fn handle_fetch_response(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        consumer: &mut Consumer,
        membership: &Membership,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let fetched = offset_fetch::read_offset_fetch(response)
            .map_err(|error| GroupError::malformed(ApiKey::OffsetFetch, error))?;
        if !fetched.error.is_none() {
            return Ok(fetched.error);
        }

        let mut last_error = ErrorCode::NONE;
        for entry in fetched.partitions {
            let Some(topic) = topic_name(cluster, membership, &entry.topic) else { continue };
            let Some(owned) = self.owned.get_mut(&(topic.clone(), entry.partition)) else { continue };
            if owned.has_position {
                continue;
            }
            if !entry.error.is_none() {
                last_error = entry.error;
                continue;
            }

            // A deposed leader may not have the offset, and its OFFSET_OUT_OF_RANGE would reset the position (KIP-320).
            let known_epoch = cluster.metadata.leader(&topic, entry.partition).map_or(-1, |(_, epoch)| epoch);
            let wait_until = *owned.first_fetched_at.get_or_insert(now) + LEADER_EPOCH_WAIT_MAX;
            if known_epoch < entry.leader_epoch && now < wait_until {
                cluster.metadata.mark_stale();
                continue;
            }

            owned.has_position = true;
            owned.topic_id = cluster.metadata.topic_id(&topic).unwrap_or_default();
            owned.committed = if entry.offset >= 0 { Some(entry.offset) } else { None };
            let position = owned.committed.map_or(membership.config.reset, Position::Offset);
            consumer.assign(cluster, &topic, entry.partition, position);
        }

        if last_error.is_none() && !self.has_all_positions() {
            // Any retriable error makes the member back off before it asks for the remaining partitions.
            last_error = ErrorCode::COORDINATOR_LOAD_IN_PROGRESS;
        }
        if is_unknown_topic(last_error) {
            cluster.metadata.mark_stale();
        }
        Ok(last_error)
    }

    /// Commits the processed offsets if a commit is due.
    pub(super) fn poll_commit(
        &mut self,
        now: Duration,
        cluster: &mut Cluster,
        coordinator: &mut CoordinatorLink,
        membership: &mut Membership,
    ) {
        if !self.is_commit_due(now, membership) || !can_send(RequestKind::OffsetCommit, coordinator, membership) {
            return;
        }
        assert!(self.committing.is_none(), "the offsets of a commit are kept only while it is in flight");

        self.forget_recreated_topics(cluster);
        let mut uncommitted = BTreeMap::new();
        for (key, owned) in &self.owned {
            if let Some(consumed) = owned.uncommitted() {
                uncommitted.insert(key.clone(), consumed);
            }
        }

        if !uncommitted.is_empty() {
            match send_commit(now, cluster, coordinator, membership, &uncommitted) {
                Ok(true) => self.committing = Some(uncommitted),
                // The commit stays due until the connection is ready.
                Ok(false) => return,
                Err(error) => {
                    membership.stop_waiting_for_commit();
                    membership.emit(GroupEvent::CommitFailed(error));
                }
            }
        }
        self.restart_commit_interval(now, membership);
        self.is_commit_requested = false;
    }

    fn is_commit_due(&self, now: Duration, membership: &Membership) -> bool {
        let is_auto_commit_due = match membership.phase {
            Phase::Revoking { is_commit_done, .. } | Phase::Leaving { is_commit_done, .. } => !is_commit_done,
            _ => self.commit_at <= now,
        };
        self.is_commit_requested || (membership.auto_commits() && is_auto_commit_due)
    }

    /// Discards the consumed offsets of deleted topics, which must not be committed to successors of the same name.
    fn forget_recreated_topics(&mut self, cluster: &Cluster) {
        for ((topic, _), owned) in &mut self.owned {
            let current_id = cluster.metadata.topic_id(topic);
            if !owned.topic_id.is_zero() && current_id.is_some_and(|id| id != owned.topic_id) {
                owned.consumed = None;
            }
        }
    }

    /// Handles an OffsetCommit response. `is_leader` is whether the member leads a classic group.
    pub(super) fn handle_commit_response(
        &mut self,
        membership: &mut Membership,
        is_leader: bool,
        response: &Response,
    ) -> Result<ErrorCode, GroupError> {
        let sent = self.committing.take().expect("a commit is in flight");
        let response: OffsetCommitResponse<'_> =
            response.decode().map_err(|error| GroupError::malformed(ApiKey::OffsetCommit, error))?;
        if let Some(error) = commit_error(&response) {
            return Ok(self.handle_commit_error(membership, is_leader, error));
        }

        for (key, consumed) in sent {
            if let Some(owned) = self.owned.get_mut(&key) {
                owned.committed = Some(consumed.next);
            }
        }

        // A cooperative member keeps consuming, so there may always be more to commit. It rejoins after one commit.
        if matches!(&membership.phase, Phase::Revoking { revoked, .. } if revoked.is_empty()) {
            membership.stop_waiting_for_commit();
        }
        Ok(ErrorCode::NONE)
    }

    /// Decides whether to retry a failed commit. Returns the error code that the membership must react to.
    fn handle_commit_error(&mut self, membership: &mut Membership, is_leader: bool, error: ErrorCode) -> ErrorCode {
        let failed = GroupEvent::CommitFailed(GroupError::Rejected(ApiKey::OffsetCommit, error));
        match classify(error) {
            // Retry once the leader's SyncGroup completes the rebalance. A leaving leader never sends one.
            ErrorAction::Rejoin if membership.is_leaving() && !is_leader => self.final_commit_error = Some(error),
            ErrorAction::Rejoin => {
                if membership.is_leaving() {
                    membership.emit(failed);
                }
                membership.stop_waiting_for_commit();
            }
            // The error ends the membership.
            ErrorAction::Fatal if is_membership_error(error) => {}
            // Do not delay revoking or leaving for a non-retriable error or a deleted topic.
            ErrorAction::Fatal => {
                membership.stop_waiting_for_commit();
                membership.emit(failed);
                return ErrorCode::NONE;
            }
            ErrorAction::Retry if is_unknown_topic(error) => {
                membership.stop_waiting_for_commit();
                return ErrorCode::NONE;
            }
            // Retry after the backoff.
            ErrorAction::Proceed | ErrorAction::Retry | ErrorAction::Rediscover | ErrorAction::Evicted { .. } => {
                self.is_commit_requested = true;
            }
        }
        error
    }
}

/// Returns whether an offset request of `kind` can be sent. It would queue behind a JoinGroup or SyncGroup.
fn can_send(kind: RequestKind, coordinator: &CoordinatorLink, membership: &Membership) -> bool {
    membership.is_in_generation()
        && !coordinator.is_in_flight(kind)
        && !coordinator.is_in_flight(RequestKind::PhaseChange)
}

/// Sends OffsetCommit. Returns `false` if the connection is not ready.
fn send_commit(
    now: Duration,
    cluster: &mut Cluster,
    coordinator: &mut CoordinatorLink,
    membership: &Membership,
    offsets: &BTreeMap<PartitionKey, ConsumedOffset>,
) -> Result<bool, GroupError> {
    let topics = group_by_topic(cluster, offsets.keys());
    let mut partitions_by_topic: Vec<Vec<_>> = Vec::new();
    for topic in &topics {
        let partitions = topic.partitions.iter().map(|&partition_index| {
            let consumed = offsets[&(topic.name.clone(), partition_index)];
            OffsetCommitRequestPartition {
                partition_index,
                committed_offset: consumed.next,
                committed_leader_epoch: consumed.leader_epoch,
                committed_metadata: Some(""),
            }
        });
        partitions_by_topic.push(partitions.collect());
    }
    let mut entries = Vec::new();
    for (topic, partitions) in topics.iter().zip(&partitions_by_topic) {
        entries.push(OffsetCommitRequestTopic { name: &topic.name, topic_id: topic.id, partitions: partitions.into() });
    }

    let request = OffsetCommitRequest {
        group_id: &membership.config.group_id,
        generation_id_or_member_epoch: membership.generation,
        member_id: &membership.member_id,
        group_instance_id: membership.config.instance_id.as_deref(),
        retention_time_ms: -1,
        topics: (&entries).into(),
    };
    let options = request_options(RequestKind::OffsetCommit, now, cluster, &topics);
    coordinator.send(now, cluster, options, &request)
}

/// Returns the first membership error of a response, or else its first error.
fn commit_error(response: &OffsetCommitResponse<'_>) -> Option<ErrorCode> {
    let mut first = None;
    for partition in response.topics.iter().flat_map(|topic| topic.partitions) {
        let error = partition.error_code;
        if is_membership_error(error) {
            return Some(error);
        }
        if first.is_none() && !error.is_none() {
            first = Some(error);
        }
    }
    first
}

/// Returns whether `error` is about the member or its coordinator, and not about one partition.
fn is_membership_error(error: ErrorCode) -> bool {
    matches!(classify(error), ErrorAction::Rediscover | ErrorAction::Rejoin | ErrorAction::Evicted { .. })
        || error == ErrorCode::FENCED_INSTANCE_ID
}

fn is_unknown_topic(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID)
}

/// Returns the name of a topic in a response, or `None` for an id that no subscribed topic has.
fn topic_name(cluster: &Cluster, membership: &Membership, topic: &TopicRef) -> Option<Arc<str>> {
    match topic {
        TopicRef::Name(name) => Some(name.as_str().into()),
        TopicRef::Id(id) => membership.topics.iter().find(|name| cluster.metadata.topic_id(name) == Some(*id)).cloned(),
    }
}

/// Groups partitions by topic. An unknown topic id is zero.
fn group_by_topic<'a>(cluster: &Cluster, keys: impl Iterator<Item = &'a PartitionKey>) -> Vec<TopicPartitions> {
    let mut topics = Vec::new();
    for (name, partitions) in by_topic(keys) {
        let id = cluster.metadata.topic_id(name).unwrap_or(TopicId::ZERO);
        topics.push(TopicPartitions { name: name.clone(), id, partitions });
    }
    topics
}

/// Returns the options of a request for `topics`, whose version identifies them by name if an id is unknown.
fn request_options(kind: RequestKind, now: Duration, cluster: &Cluster, topics: &[TopicPartitions]) -> RequestOptions {
    let mut options = RequestOptions::new(kind, now, cluster);
    if topics.iter().any(|topic| topic.id.is_zero()) {
        options.version_max = TOPIC_NAME_VERSION_MAX;
    }
    options
}
