//! The first image of a cluster that continues that of another broker.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::ids::{ProducerId, TopicId};
use crate::snapshot::record::{PartitionState, SnapshotRecord, load};
use crate::{ApplyError, BrokerImage, MetadataImage, MetadataRecord, PartitionAssignment};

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
        let mut all: Vec<_> = brokers.into_iter().map(SnapshotRecord::Broker).collect();
        all.push(SnapshotRecord::NextProducerId(next_producer_id));
        all.extend(records.iter().cloned().map(SnapshotRecord::Log));
        for ImportedTopic { name, id, partitions, configs } in topics {
            let partitions = partitions.into_iter().map(PartitionState).collect();
            all.push(SnapshotRecord::Topic { name, id, partitions, configs });
        }
        load(offset, term, all)
    }
}
