//! The first image of a cluster that continues that of another broker.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::ids::{MetadataOffset, ProducerId, TopicId};
use crate::image::SnapshotParts;
use crate::{ApplyError, BrokerImage, MetadataImage, MetadataRecord, PartitionAssignment, TopicImage, limits};

/// A topic with the state of its replicas, which a `Topic` record would not keep.
#[derive(Debug)]
pub struct ImportedTopic {
    /// The name.
    pub name: String,
    /// The id.
    pub id: TopicId,
    /// The partitions, with contiguous indexes from 0.
    pub partitions: Vec<PartitionAssignment>,
    /// The config overrides.
    pub configs: BTreeMap<String, String>,
}

impl MetadataImage {
    /// Builds an image at an offset and a term, and applies `records` to it. It must be stored as a snapshot.
    ///
    /// # Errors
    /// If the parts are inconsistent, or exceed a limit.
    pub fn import(
        (offset, term): (u64, u64),
        topics: Vec<ImportedTopic>,
        brokers: Vec<BrokerImage>,
        next_producer_id: ProducerId,
        records: &[MetadataRecord],
    ) -> Result<Self, ApplyError> {
        if offset.max(term) > limits::LOG_NUMBER_MAX {
            return Err(ApplyError::Malformed("the offset or term is out of range"));
        }

        let topic = |it: ImportedTopic| TopicImage::new(&it.name, it.id, it.partitions, it.configs).map(Arc::new);
        let topics = topics.into_iter().map(topic).collect::<Result<Vec<_>, _>>()?;
        let mut image = Self::from_parts(SnapshotParts {
            offset: MetadataOffset(offset),
            term,
            topics: Vec::new(),
            broker_configs: Vec::new(),
            per_broker_configs: Vec::new(),
            brokers,
            unregistered: BTreeMap::new(),
            nodes: Vec::new(),
            next_producer_id,
            features: Vec::new(),
            resource_configs: Vec::new(),
            quotas: Vec::new(),
        })?;

        // The topics come last, so that a default `min.insync.replicas` does not change their partitions.
        image.restore(records)?;
        for topic in topics {
            if image.topic_by_name(topic.name()).is_some() || image.topic_by_id(topic.id()).is_some() {
                return Err(ApplyError::TopicIdExists(topic.id()));
            }
            image.insert_topic(topic);
        }
        Ok(image)
    }
}
