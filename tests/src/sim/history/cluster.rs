//! The part of the history that only a cluster has.

use std::ops::ControlFlow;

use corelog_client::consumer::Fetched;
use corelog_metadata::PartitionAssignment;
use corelog_metadata::ids::PartitionIndex;

use super::History;

/// The topic that stores committed offsets.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

impl History {
    /// Allows a partition to lose committed records from now on.
    pub fn set_lossy(&mut self, topic: &str, partition: i32) {
        self.has_been_lossy = true;
        self.lossy.entry(topic.to_owned()).or_default().insert(partition);
    }

    /// Whether any partition may have lost committed records.
    pub fn may_lose_committed(&self) -> bool {
        self.has_been_lossy || self.allows_data_loss
    }

    /// Forgets the lossy partitions of a deleted topic.
    pub fn clear_lossy(&mut self, topic: &str) {
        self.lossy.remove(topic);
    }

    /// Checks only that the fetched records were sent.
    pub(super) fn check_integrity(&mut self, fetched: &Fetched) {
        let result = fetched.records(|record| match self.identify(record) {
            Ok(_) => ControlFlow::Continue(()),
            Err(reason) => ControlFlow::Break(reason),
        });
        if let Some(reason) = result.map_or_else(|error| Some(error.to_string()), ControlFlow::break_value) {
            self.fail(format!("{}-{}: {reason}", fetched.topic, fetched.partition));
        }
    }

    /// Returns true if the partition may have lost committed records.
    pub fn is_lossy(&self, topic: &str, partition: i32) -> bool {
        self.lossy.get(topic).is_some_and(|partitions| partitions.contains(&partition))
    }

    /// Records the highest high watermark that any replica has had.
    pub fn set_committed(&mut self, topic: &str, partition: i32, offset: i64) {
        if let Some(known) = self.partition(topic, partition) {
            known.committed = offset;
        }
    }

    /// Returns the highest high watermark that any replica has had.
    pub fn committed_end(&self, topic: &str, partition: i32) -> i64 {
        self.topics.get(topic).and_then(|it| it.partitions.get(partition as usize)).map_or(0, |it| it.committed)
    }

    /// Checks that the offsets below `end`, which a client has seen, are committed.
    pub fn check_committed(&mut self, topic: &str, partition: i32, end: i64, action: &str) {
        let is_checked = self.is_cluster && !self.is_lossy(topic, partition);
        if let Some(committed) = self.partition(topic, partition).map(|it| it.committed)
            && is_checked
        {
            self.check(end <= committed, || {
                format!("{topic}-{partition}: offsets below {end} were {action}, but only {committed} are committed")
            });
        }
    }

    /// Records that DeleteRecords for `offset` succeeded with low watermark `low`.
    pub fn records_deleted(&mut self, topic: &str, partition: i32, offset: i64, low: i64) {
        self.check(low >= offset, || {
            format!("{topic}-{partition}: low watermark {low} is below the requested {offset}")
        });
        if let Some(known) = self.partition(topic, partition) {
            known.deleted_below = known.deleted_below.max(offset);
        }
    }

    /// Returns the highest offset for which DeleteRecords succeeded.
    pub fn deleted_below(&self, topic: &str, partition: i32) -> i64 {
        self.topics.get(topic).and_then(|it| it.partitions.get(partition as usize)).map_or(0, |it| it.deleted_below)
    }

    /// Returns the partition of the offsets topic that stores `group`.
    pub fn offsets_partition(&self, group: &str) -> Option<&PartitionAssignment> {
        self.coordinator_partition(OFFSETS_TOPIC, group)
    }

    /// Returns the partition of a coordinator's topic that stores `key`.
    pub fn coordinator_partition(&self, topic: &str, key: &str) -> Option<&PartitionAssignment> {
        let topic = self.metadata.topic_by_name(topic)?;
        let hash = key.bytes().fold(0, |hash: i32, byte| hash.wrapping_mul(31).wrapping_add(byte.into()));
        topic.partition(PartitionIndex(hash.checked_abs().unwrap_or(0) % topic.partitions().len() as i32))
    }
}
