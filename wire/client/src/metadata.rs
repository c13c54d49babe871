//! Cluster metadata cache and refresh scheduling.
//!
//! Invariants:
//! - Only [tracked](Metadata::track) topics are requested and cached.
//! - A failed request or a retriable topic error keeps the cached leaders.
//! - A partition's leader epoch never decreases while its topic keeps its id (KIP-320).
//! - At most one request is in flight, and requests are at least [`RETRY_BACKOFF`] apart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corelog_wire::api::metadata::{MetadataResponse, MetadataResponseTopic};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;

use crate::address::Address;
use crate::limits::{METADATA_AGE_MAX, RETRY_BACKOFF};

/// Cached partition metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Partition {
    /// The leader's broker id, if it has one.
    pub leader: Option<i32>,
    /// The leader's epoch, or -1.
    pub leader_epoch: i32,
}

/// Cached topic metadata.
#[derive(Clone, Debug, Default)]
pub struct Topic {
    /// Topic id, or zero if unknown.
    pub id: TopicId,
    /// Error code from the last response, or `None` before the first.
    pub error: Option<ErrorCode>,
    /// Partitions by index; empty if unknown.
    pub partitions: Vec<Partition>,
}

impl Topic {
    fn read(topic: &MetadataResponseTopic<'_>) -> Self {
        let mut partitions = Vec::new();
        for partition in topic.partitions {
            let Ok(index) = usize::try_from(partition.partition_index) else { continue };
            // Valid indexes are below the entry count. This also bounds the allocation.
            if index >= topic.partitions.len() {
                continue;
            }
            if index >= partitions.len() {
                partitions.resize(index + 1, Partition { leader: None, leader_epoch: -1 });
            }
            let leader = (partition.leader_id >= 0).then_some(partition.leader_id);
            partitions[index] = Partition { leader, leader_epoch: partition.leader_epoch };
        }
        Self { id: topic.topic_id, error: Some(topic.error_code), partitions }
    }

    /// Restores the partitions for which `previous` has a newer leader epoch.
    ///
    /// A broker whose metadata lags names a deposed leader, which may not know that yet either. It would answer a fetch
    /// beyond its own log end with `OFFSET_OUT_OF_RANGE`, and the consumer would give up a valid position.
    fn keep_newer_leaders(&mut self, previous: &Self) {
        // The epochs of a recreated topic start again, and only the id tells it from its predecessor.
        if self.id.is_zero() || self.id != previous.id {
            return;
        }
        for (partition, known) in self.partitions.iter_mut().zip(&previous.partitions) {
            if (0..known.leader_epoch).contains(&partition.leader_epoch) {
                *partition = *known;
            }
        }
    }

    /// Returns whether every partition has a leader or the topic has a non-retriable error.
    fn is_resolved(&self) -> bool {
        match self.error {
            Some(ErrorCode::NONE) => self.partitions.iter().all(|partition| partition.leader.is_some()),
            Some(error) => !error.is_retriable(),
            None => false,
        }
    }
}

/// Cached brokers, topics and partition leaders.
#[derive(Debug)]
pub struct Metadata {
    brokers: BTreeMap<i32, Address>,
    cluster_id: Option<String>,
    controller_id: Option<i32>,
    topics: BTreeMap<Arc<str>, Topic>,
    updated_at: Option<Duration>,
    requested_at: Option<Duration>,
    is_stale: bool,
    is_in_flight: bool,
}

impl Default for Metadata {
    fn default() -> Self {
        Self::new()
    }
}

impl Metadata {
    /// Creates an empty cache that is due for a refresh.
    pub fn new() -> Self {
        Self {
            brokers: BTreeMap::new(),
            cluster_id: None,
            controller_id: None,
            topics: BTreeMap::new(),
            updated_at: None,
            requested_at: None,
            is_stale: true,
            is_in_flight: false,
        }
    }

    /// Includes a topic in future refreshes and returns its interned name.
    pub fn track(&mut self, topic: &str) -> Arc<str> {
        if let Some((name, _)) = self.topics.get_key_value(topic) {
            return name.clone();
        }
        let name: Arc<str> = topic.into();
        self.topics.insert(name.clone(), Topic::default());
        self.is_stale = true;
        name
    }

    /// Returns a tracked topic.
    pub fn topic(&self, topic: &str) -> Option<&Topic> {
        self.topics.get(topic)
    }

    /// Returns a topic's partition count, if known.
    pub fn partition_count(&self, topic: &str) -> Option<usize> {
        self.topics.get(topic).map(|topic| topic.partitions.len()).filter(|count| *count > 0)
    }

    /// Returns a partition's leader id and leader epoch.
    pub fn leader(&self, topic: &str, partition: i32) -> Option<(i32, i32)> {
        let partition = self.topics.get(topic)?.partitions.get(usize::try_from(partition).ok()?)?;
        partition.leader.map(|leader| (leader, partition.leader_epoch))
    }

    /// Returns a topic's id, if known.
    pub fn topic_id(&self, topic: &str) -> Option<TopicId> {
        self.topics.get(topic).map(|topic| topic.id).filter(|id| !id.is_zero())
    }

    /// Returns a broker's advertised address.
    pub fn broker(&self, id: i32) -> Option<&Address> {
        self.brokers.get(&id)
    }

    /// The brokers by id.
    pub fn brokers(&self) -> impl Iterator<Item = (i32, &Address)> {
        self.brokers.iter().map(|(id, address)| (*id, address))
    }

    /// The controller's broker id.
    pub fn controller(&self) -> Option<i32> {
        self.controller_id
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster_id.as_deref()
    }

    /// Returns whether any refresh has succeeded.
    pub fn is_known(&self) -> bool {
        self.updated_at.is_some()
    }

    /// Returns whether a refresh that completed after `since` did not list the broker.
    pub(crate) fn is_broker_absent(&self, id: i32, since: Duration) -> bool {
        self.updated_at.is_some_and(|at| at > since) && !self.brokers.contains_key(&id)
    }

    /// Applies the current leader from a Produce or Fetch response (KIP-951). Returns whether the hint is newer than
    /// the request, which was sent to `previous`, so that a retry needs no backoff.
    pub(crate) fn apply_leader_hint(&mut self, topic: &str, partition: i32, hint: (i32, i32), previous: i32) -> bool {
        let (leader, leader_epoch) = hint;
        let index = usize::try_from(partition).ok();
        let Some(known) = index.and_then(|index| self.topics.get_mut(topic)?.partitions.get_mut(index)) else {
            return false;
        };

        if leader >= 0 && leader_epoch > known.leader_epoch {
            *known = Partition { leader: Some(leader), leader_epoch };
            return true;
        }

        // An earlier response in the pipeline carried the same hint.
        leader != previous && *known == Partition { leader: Some(leader), leader_epoch }
    }

    /// Records a broker's address, unless its port is invalid.
    pub(crate) fn apply_endpoint_hint(&mut self, id: i32, host: &str, port: i32) {
        if let Ok(port) = u16::try_from(port) {
            self.brokers.insert(id, Address::new(host, port));
        }
    }

    /// Schedules an early refresh.
    pub fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Returns the time of the next refresh, or `None` while one is in flight.
    pub fn due_at(&self) -> Option<Duration> {
        if self.is_in_flight {
            return None;
        }
        let expires_at = self.updated_at.map_or(Duration::ZERO, |at| at + METADATA_AGE_MAX);
        let backoff_until = self.requested_at.map_or(Duration::ZERO, |at| at + RETRY_BACKOFF);
        Some(if self.is_stale { backoff_until } else { expires_at.max(backoff_until) })
    }

    pub(crate) fn tracked_topics(&self) -> Vec<Arc<str>> {
        self.topics.keys().cloned().collect()
    }

    pub(crate) fn mark_requested(&mut self, now: Duration) {
        self.requested_at = Some(now);
        self.is_in_flight = true;
        self.is_stale = false;
    }

    pub(crate) fn mark_failed(&mut self) {
        self.is_in_flight = false;
        self.is_stale = true;
    }

    /// Updates the cache from a response.
    pub(crate) fn apply(&mut self, now: Duration, response: &MetadataResponse<'_>) {
        self.is_in_flight = false;
        if !response.error_code.is_none() {
            self.is_stale = true;
            return;
        }

        self.updated_at = Some(now);
        self.cluster_id = response.cluster_id.map(str::to_owned).or(self.cluster_id.take());
        self.controller_id = (response.controller_id >= 0).then_some(response.controller_id);

        self.brokers.clear();
        for broker in response.brokers {
            self.apply_endpoint_hint(broker.node_id, broker.host, broker.port);
        }

        for topic in response.topics {
            let Some(known) = topic.name.and_then(|name| self.topics.get_mut(name)) else { continue };
            let previous = std::mem::replace(known, Topic::read(&topic));
            known.keep_newer_leaders(&previous);

            // The cached leaders may still be right, and they report it if they are not.
            let is_retriable = !topic.error_code.is_none() && topic.error_code.is_retriable();
            if is_retriable && !previous.partitions.is_empty() {
                known.partitions = previous.partitions;
            }
        }
        self.is_stale |= self.topics.values().any(|topic| !topic.is_resolved());
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api::metadata::{MetadataResponseBroker, MetadataResponsePartition};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn broker(node_id: i32, port: i32) -> MetadataResponseBroker<'static> {
        MetadataResponseBroker { node_id, host: "h", port, rack: None }
    }

    fn partition(partition_index: i32, leader_id: i32) -> MetadataResponsePartition<'static> {
        MetadataResponsePartition { partition_index, leader_id, leader_epoch: 5, ..Default::default() }
    }

    fn apply(
        metadata: &mut Metadata,
        now: Duration,
        error_code: ErrorCode,
        partitions: &[MetadataResponsePartition<'_>],
    ) {
        let brokers = [broker(1, 9092), broker(2, 9093)];
        let topics = [MetadataResponseTopic {
            error_code,
            name: Some("t"),
            topic_id: TopicId([7; 16]),
            partitions: partitions.into(),
            ..Default::default()
        }];
        let response = MetadataResponse {
            brokers: (&brokers).into(),
            cluster_id: Some("c"),
            controller_id: 2,
            topics: (&topics).into(),
            ..Default::default()
        };
        metadata.mark_requested(now);
        metadata.apply(now, &response);
    }

    #[test]
    fn caches_until_max_age() {
        let mut metadata = Metadata::new();
        assert_eq!(metadata.due_at(), Some(Duration::ZERO));
        metadata.track("t");
        apply(&mut metadata, SECOND, ErrorCode::NONE, &[partition(1, 1), partition(0, 2)]);
        assert_eq!(metadata.partition_count("t"), Some(2));
        assert_eq!((metadata.leader("t", 0), metadata.leader("t", 1)), (Some((2, 5)), Some((1, 5))));
        assert_eq!((metadata.leader("t", 2), metadata.leader("t", -1), metadata.leader("u", 0)), (None, None, None));
        assert_eq!(metadata.broker(2), Some(&Address::new("h", 9093)));
        assert_eq!((metadata.controller(), metadata.cluster_id()), (Some(2), Some("c")));
        assert_eq!(metadata.topic_id("t"), Some(TopicId([7; 16])));
        assert_eq!(metadata.due_at(), Some(SECOND + METADATA_AGE_MAX));
        metadata.mark_stale();
        assert_eq!(metadata.due_at(), Some(SECOND + RETRY_BACKOFF));
    }

    #[test]
    fn ignores_an_older_leader_epoch_of_the_same_topic() {
        let mut metadata = Metadata::new();
        metadata.track("t");
        apply(&mut metadata, SECOND, ErrorCode::NONE, &[partition(0, 1)]);

        let deposed = [MetadataResponsePartition { leader_epoch: 4, ..partition(0, 2) }];
        apply(&mut metadata, 2 * SECOND, ErrorCode::NONE, &deposed);
        assert_eq!(metadata.leader("t", 0), Some((1, 5)));

        // The cached topic was deleted, and the response describes its successor.
        metadata.topics.get_mut("t").unwrap().id = TopicId([6; 16]);
        apply(&mut metadata, 3 * SECOND, ErrorCode::NONE, &deposed);
        assert_eq!(metadata.leader("t", 0), Some((2, 4)));
    }

    #[test]
    fn refreshes_unresolved_topics_early() {
        let mut metadata = Metadata::new();
        metadata.track("t");
        apply(&mut metadata, SECOND, ErrorCode::LEADER_NOT_AVAILABLE, &[]);
        assert_eq!(metadata.due_at(), Some(SECOND + RETRY_BACKOFF));
        apply(&mut metadata, 2 * SECOND, ErrorCode::NONE, &[partition(0, -1)]);
        assert_eq!(metadata.leader("t", 0), None);
        assert_eq!(metadata.due_at(), Some(2 * SECOND + RETRY_BACKOFF));
        apply(&mut metadata, 3 * SECOND, ErrorCode::TOPIC_AUTHORIZATION_FAILED, &[]);
        assert_eq!(metadata.due_at(), Some(3 * SECOND + METADATA_AGE_MAX));
    }

    #[test]
    fn topic_tracked_during_request_is_refreshed() {
        let mut metadata = Metadata::new();
        metadata.mark_requested(SECOND);
        assert_eq!(metadata.due_at(), None);
        metadata.track("t");
        metadata.mark_failed();
        assert_eq!(metadata.due_at(), Some(SECOND + RETRY_BACKOFF));
        assert_eq!(metadata.tracked_topics().len(), 1);
    }

    #[test]
    fn retriable_error_keeps_leaders() {
        let mut metadata = Metadata::new();
        metadata.track("t");
        apply(&mut metadata, SECOND, ErrorCode::NONE, &[partition(0, 1)]);
        apply(&mut metadata, SECOND, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, &[]);
        assert_eq!(metadata.leader("t", 0), Some((1, 5)));
        assert_eq!(metadata.topic("t").unwrap().error, Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    }

    #[test]
    fn ignores_invalid_partition_indexes() {
        let mut metadata = Metadata::new();
        metadata.track("t");
        apply(&mut metadata, SECOND, ErrorCode::NONE, &[partition(i32::MAX, 1), partition(-1, 1), partition(0, 1)]);
        assert_eq!(metadata.partition_count("t"), Some(1));
    }
}
