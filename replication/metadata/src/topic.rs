//! Topic metadata.
//!
//! Invariant: partition indexes are contiguous from 0.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::error::ApplyError;
use crate::ids::{PartitionIndex, TopicId};
use crate::partition::PartitionAssignment;
use crate::{limits, topic_name};

/// A topic's partitions and config overrides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    pub(crate) name: Arc<str>,
    pub(crate) id: TopicId,
    /// Reference-counted so that config changes do not copy the partitions.
    pub(crate) partitions: Arc<Vec<PartitionAssignment>>,
    pub(crate) configs: BTreeMap<String, String>,
}

impl TopicImage {
    /// The topic name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The topic id.
    #[must_use]
    pub fn id(&self) -> TopicId {
        self.id
    }

    /// The partitions in index order. Never empty.
    #[must_use]
    pub fn partitions(&self) -> &[PartitionAssignment] {
        &self.partitions
    }

    /// One partition.
    #[must_use]
    pub fn partition(&self, index: PartitionIndex) -> Option<&PartitionAssignment> {
        let position = usize::try_from(index.0).ok()?;
        self.partitions.get(position)
    }

    /// The config overrides.
    #[must_use]
    pub fn configs(&self) -> &BTreeMap<String, String> {
        &self.configs
    }

    /// Validates and builds a topic from a record or snapshot.
    pub(crate) fn new(
        name: &str,
        id: TopicId,
        partitions: Vec<PartitionAssignment>,
        configs: BTreeMap<String, String>,
    ) -> Result<Self, ApplyError> {
        if id == TopicId::ZERO {
            return Err(ApplyError::Malformed("the topic id is zero"));
        }
        if topic_name::validate(name).is_err() {
            return Err(ApplyError::Malformed("invalid topic name"));
        }
        check_partitions(0, &partitions)?;
        Ok(Self { name: Arc::from(name), id, partitions: Arc::new(partitions), configs })
    }

    /// Replaces an existing partition and returns its old state.
    pub(crate) fn replace_partition(&mut self, new: PartitionAssignment) -> PartitionAssignment {
        let position = usize::try_from(new.index.0).expect("the partition exists");
        core::mem::replace(&mut Arc::make_mut(&mut self.partitions)[position], new)
    }

    pub(crate) fn add_partitions(&mut self, partitions: &[PartitionAssignment]) -> Result<(), ApplyError> {
        let present = self.partitions.len();
        if partitions.first().is_some_and(|first| usize::try_from(first.index.0) != Ok(present)) {
            return Err(ApplyError::UnexpectedPartitionIndex(self.id, partitions[0].index));
        }
        check_partitions(present, partitions)?;
        Arc::make_mut(&mut self.partitions).extend_from_slice(partitions);
        Ok(())
    }
}

/// Validates partitions to be appended after `present` existing ones.
fn check_partitions(present: usize, partitions: &[PartitionAssignment]) -> Result<(), ApplyError> {
    if partitions.is_empty() || present.saturating_add(partitions.len()) > limits::PARTITIONS_PER_TOPIC_MAX {
        return Err(ApplyError::Malformed("invalid partition count"));
    }
    for (position, partition) in (present..).zip(partitions) {
        check_partition(position, partition)?;
    }
    Ok(())
}

fn check_partition(position: usize, partition: &PartitionAssignment) -> Result<(), ApplyError> {
    if usize::try_from(partition.index.0)? != position {
        return Err(ApplyError::Malformed("partition indexes are not contiguous from 0"));
    }
    partition.check()
}
