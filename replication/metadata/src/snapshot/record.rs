//! The records that rebuild an image.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::broker::BrokerImage;
use crate::codec::{DecodeError, EncodeError, Field, encoded};
use crate::error::ApplyError;
use crate::ids::{BrokerId, DirectoryId, LeaderEpoch, MetadataOffset, ProducerId, TopicId};
use crate::image::MetadataImage;
use crate::limits;
use crate::partition::PartitionAssignment;
use crate::record::MetadataRecord;
use crate::remote::{RemoteChange, RemoteRecord};
use crate::topic::TopicImage;

encoded! {
    /// A record of the log, or state that the log derives from commands and that no record of it can set.
    pub(crate) enum SnapshotRecord: u8, else InvalidFlag {
        Log(record: MetadataRecord) = 1,
        Broker(broker: BrokerImage) = 2,
        UnregisteredBroker(id: BrokerId, directory_id: DirectoryId) = 3,
        NextProducerId(id: ProducerId) = 4,
        /// Follows the configs and feature levels of the cluster, which would change its partitions.
        Topic {
            name: String,
            id: TopicId,
            partitions: Vec<PartitionState>,
            configs: BTreeMap<String, String>,
        } = 5,
    }
}

/// A partition as in a `Topic` record, then a flag and its other fields, unless those are as in a new partition.
pub(crate) struct PartitionState(pub(crate) PartitionAssignment);

impl Field for PartitionState {
    fn write(&self, out: &mut Vec<u8>) -> Result<(), EncodeError> {
        let Self(partition) = self;
        let has_replica_state = *partition != partition.without_replica_state();
        partition.write(out)?;
        has_replica_state.write(out)?;
        if !has_replica_state {
            return Ok(());
        }

        partition.isr.write(out)?;
        partition.elr.write(out)?;
        partition.last_known_elr.write(out)?;
        partition.adding.write(out)?;
        partition.removing.write(out)?;
        partition.assigned.write(out)?;
        partition.shards.write(out)?;
        partition.recovery.write(out)
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut partition = PartitionAssignment::read(input)?;
        if bool::read(input)? {
            partition.isr = Field::read(input)?;
            partition.elr = Field::read(input)?;
            partition.last_known_elr = Field::read(input)?;
            partition.adding = Field::read(input)?;
            partition.removing = Field::read(input)?;
            partition.assigned = Field::read(input)?;
            partition.shards = Field::read(input)?;
            partition.recovery = Field::read(input)?;
        }
        Ok(Self(partition))
    }
}

/// Returns the records from which [`load`] rebuilds `image`.
pub(crate) fn records_of(image: &MetadataImage) -> Vec<SnapshotRecord> {
    let mut records: Vec<_> = log_records(image).into_iter().map(SnapshotRecord::Log).collect();
    records.push(SnapshotRecord::NextProducerId(image.next_producer_id));
    records.extend(image.brokers.values().cloned().map(SnapshotRecord::Broker));
    for (id, directory_id) in &image.unregistered {
        records.push(SnapshotRecord::UnregisteredBroker(*id, *directory_id));
    }
    for topic in image.topics() {
        records.push(SnapshotRecord::Topic {
            name: topic.name.to_string(),
            id: topic.id,
            partitions: topic.partitions.iter().cloned().map(PartitionState).collect(),
            configs: topic.configs.clone(),
        });
    }
    records
}

/// Returns the part of the state that records of the log can set.
pub(crate) fn log_records(image: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records: Vec<_> = image.nodes.values().cloned().map(MetadataRecord::RegisterNode).collect();
    for (name, level) in image.features.clone() {
        records.push(MetadataRecord::FeatureLevel { name, level });
    }

    for (key, value) in image.broker_configs.clone() {
        records.push(MetadataRecord::BrokerConfig { key, value: Some(value) });
    }
    for ((broker_id, key), value) in image.per_broker_configs.clone() {
        records.push(MetadataRecord::PerBrokerConfig { broker_id, key, value: Some(value) });
    }
    for (resource, configs) in &image.resource_configs {
        for (key, value) in configs.clone() {
            records.push(MetadataRecord::ResourceConfig { resource: resource.clone(), key, value: Some(value) });
        }
    }
    for (entity, limits) in &image.quotas {
        for (key, limit) in limits.clone() {
            records.push(MetadataRecord::ClientQuota { entity: entity.clone(), key, value: Some(limit) });
        }
    }

    records.extend(image.facts.clone().into_list().into_iter().map(MetadataRecord::Fact));
    records.extend(image.acls.iter().cloned().map(MetadataRecord::Acl));
    records.extend(image.credentials.records().map(MetadataRecord::Credential));
    for (&(topic_id, partition), log) in &image.remote_logs {
        for change in log.parts().map(RemoteChange::Load) {
            let record = RemoteRecord { topic_id, partition, leader_epoch: LeaderEpoch(0), version: 0, change };
            records.push(MetadataRecord::Remote(Arc::new(record)));
        }
    }
    records
}

/// Validates `records` and builds the image at `offset` from them.
pub(crate) fn load(offset: u64, term: u64, records: Vec<SnapshotRecord>) -> Result<MetadataImage, ApplyError> {
    if offset.max(term) > limits::LOG_NUMBER_MAX {
        return Err(ApplyError::Malformed("the offset or term is out of range"));
    }
    if offset == 0 && term != 0 {
        return Err(ApplyError::Malformed("an image without entries has a term"));
    }

    let mut image = MetadataImage::default();
    image.offset = MetadataOffset(offset);
    image.term = term;

    let mut encoded = Vec::new();
    for record in records {
        // Imported records have not been encoded yet, and the next snapshot must not fail.
        encoded.clear();
        record.write(&mut encoded).map_err(|_| ApplyError::Malformed("a string is too long"))?;
        load_record(&mut image, record)?;
    }
    Ok(image)
}

fn load_record(image: &mut MetadataImage, record: SnapshotRecord) -> Result<(), ApplyError> {
    match record {
        SnapshotRecord::Log(record) => image.restore(&record)?,
        SnapshotRecord::Broker(broker) => {
            broker.check()?;
            image.brokers.insert(broker.id, broker);
        }
        SnapshotRecord::UnregisteredBroker(id, directory_id) => {
            image.unregistered.insert(id, directory_id);
        }
        SnapshotRecord::NextProducerId(id) => {
            if id.0 < 0 {
                return Err(ApplyError::Malformed("a producer id is negative"));
            }
            image.next_producer_id = id;
        }
        SnapshotRecord::Topic { name, id, partitions, configs } => {
            if image.topic_by_name(&name).is_some() {
                return Err(ApplyError::TopicExists(name));
            }
            if image.topic_by_id(id).is_some() {
                return Err(ApplyError::TopicIdExists(id));
            }
            let partitions = partitions.into_iter().map(|state| state.0).collect();
            image.insert_topic(Arc::new(TopicImage::new(&name, id, partitions, configs)?));
        }
    }
    Ok(())
}
