//! The changes of `corelog.key.partitioner` that a shard's leaders have proposed, and the producers that wait for them.
//!
//! A change takes effect only if the config still has the value that its proposer saw. The first of several concurrent
//! ones therefore wins, and none overwrites an operator's.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Instant, Micros};
use corelog_metadata::{MetadataImage, MetadataRecord};
use corelog_wire::ids::TopicId;
use corelog_wire::partitioner::PARTITIONER_CONFIG;

/// The time after which an undecided change is submitted again.
const RETRY_INTERVAL: Micros = Micros::from_secs(1);
/// The number of submissions after which producers stop waiting for a change.
const AWAITED_SUBMISSIONS_MAX: u32 = 5;

#[derive(Debug)]
struct Change {
    expected: Option<String>,
    value: String,
    submissions: u32,
    submit_at: Instant,
}

/// At most one undecided change per topic.
#[derive(Debug, Default)]
pub struct PartitionerChanges {
    changes: BTreeMap<TopicId, Change>,
    /// The connections whose Produce requests wait for the next [`Self::poll`].
    waiting: BTreeSet<ConnectionId>,
    deadline: Option<Instant>,
}

impl PartitionerChanges {
    /// Proposes a value, unless the topic has an undecided change.
    pub fn propose(&mut self, image: &MetadataImage, topic_id: TopicId, value: String) {
        if self.changes.contains_key(&topic_id) {
            return;
        }
        let Some(topic) = image.topic_by_id(topic_id) else { return };
        let expected = topic.configs().get(PARTITIONER_CONFIG).cloned();
        self.changes.insert(topic_id, Change { expected, value, submissions: 0, submit_at: Instant::ZERO });
        self.deadline = Some(Instant::ZERO);
    }

    /// Makes a connection wait for the change of a topic. Returns `false` if that is overdue.
    pub fn try_wait(&mut self, topic_id: TopicId, connection: ConnectionId) -> bool {
        let may_wait = self.changes.get(&topic_id).is_some_and(|change| change.submissions <= AWAITED_SUBMISSIONS_MAX);
        if may_wait {
            self.waiting.insert(connection);
        }
        may_wait
    }

    /// Returns whether an earlier request of the connection waits.
    #[inline]
    pub fn is_waiting(&self, connection: ConnectionId) -> bool {
        !self.waiting.is_empty() && self.waiting.contains(&connection)
    }

    /// Handles a change of a topic's configs.
    pub fn handle_config_change(&mut self, topic_id: TopicId) {
        if self.changes.contains_key(&topic_id) {
            self.deadline = Some(Instant::ZERO);
        }
    }

    /// Returns the deadline for [`Self::poll`].
    #[inline]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Drops the decided changes, and returns the records to submit. The caller must resume all waiting requests.
    pub fn poll(&mut self, now: Instant, image: &MetadataImage) -> Vec<MetadataRecord> {
        self.waiting.clear();
        self.changes.retain(|topic_id, change| {
            let topic = image.topic_by_id(*topic_id);
            topic.is_some_and(|topic| topic.configs().get(PARTITIONER_CONFIG) == change.expected.as_ref())
        });

        let mut records = Vec::new();
        for (topic_id, change) in self.changes.iter_mut().filter(|(_, change)| change.submit_at <= now) {
            change.submissions = change.submissions.saturating_add(1);
            change.submit_at = now + RETRY_INTERVAL;
            records.push(MetadataRecord::ReplaceTopicConfig {
                topic_id: *topic_id,
                key: PARTITIONER_CONFIG.into(),
                expected: change.expected.clone(),
                value: change.value.clone(),
            });
        }
        self.deadline = self.changes.values().map(|change| change.submit_at).min();
        records
    }
}
