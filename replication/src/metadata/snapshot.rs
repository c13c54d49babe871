//! Metadata snapshot serialization.
//!
//! A snapshot is a 16-byte header (little-endian u32 format version, then zeros) followed by an `rkyv` archive of
//! `Snapshot`. The types in this module define the on-disk format, so changing them requires a new version.
//! Format 4 pairs `Snapshot` with the brokers that have listeners other than `PLAINTEXT`, and is written only if there
//! are any.
//!
//! The enclosing file is checksummed. Loading still validates the archive structure and the image invariants, so no
//! input can cause a panic or produce an invalid image.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::image::{BrokerImage, MetadataImage, SnapshotParts};
use super::record::{BrokerEndpoint, PartitionAssignment};
use super::replay::ApplyError;
use super::resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
use super::topic::TopicImage;
use crate::ids::{
    BrokerId, DirectoryId, Incarnation, LeaderEpoch, MetadataOffset, PartitionEpoch, PartitionIndex, ProducerId,
    TopicId,
};
use crate::limits;

const FORMAT: u32 = 3;
const ENDPOINTS_FORMAT: u32 = 4;
const HEADER_BYTES: usize = 16;

/// An error loading a metadata snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SnapshotError {
    #[error("unsupported metadata snapshot format {0} (expected {FORMAT} or {ENDPOINTS_FORMAT})")]
    UnknownFormat(u32),
    #[error("corrupt metadata snapshot")]
    Corrupt,
    #[error("inconsistent metadata snapshot: {0}")]
    Inconsistent(ApplyError),
}

#[derive(Archive, Serialize, Deserialize)]
struct Snapshot {
    offset: u64,
    term: u64,
    topics: Vec<StoredTopic>,
    broker_configs: Vec<(String, String)>,
    brokers: Vec<StoredBroker>,
    next_producer_id: i64,
    features: Vec<(String, i16)>,
    per_broker_configs: Vec<(i32, String, String)>,
    group_configs: Vec<(String, String, String)>,
    client_metrics_configs: Vec<(String, String, String)>,
    quotas: Vec<StoredQuota>,
}

/// One quota. Each entity component is absent (`None`), the default (`Some(None)`) or a name.
#[derive(Archive, Serialize, Deserialize)]
struct StoredQuota {
    user: Option<Option<String>>,
    client_id: Option<Option<String>>,
    ip: Option<Option<String>>,
    key: String,
    bits: u64,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredTopic {
    name: String,
    id: [u8; 16],
    partitions: Vec<StoredPartition>,
    configs: Vec<(String, String)>,
}

/// One partition. Its index is its position in the list.
#[derive(Archive, Serialize, Deserialize)]
struct StoredPartition {
    replicas: Vec<i32>,
    leader: i32,
    leader_epoch: i32,
    partition_epoch: i32,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredBroker {
    id: i32,
    incarnation: u64,
    host: String,
    port: u16,
    directory_id: [u8; 16],
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredBrokerWithEndpoints {
    id: i32,
    incarnation: u64,
    /// Listener name, host and port.
    endpoints: Vec<(String, String, u16)>,
    directory_id: [u8; 16],
}

/// Serializes the image deterministically.
#[must_use]
pub fn to_bytes(image: &MetadataImage) -> Vec<u8> {
    let brokers: Vec<_> = image.brokers().values().filter_map(StoredBrokerWithEndpoints::of).collect();
    let (format, archive) = match brokers.is_empty() {
        true => (FORMAT, rkyv::to_bytes::<rkyv::rancor::Error>(&Snapshot::of(image))),
        false => (ENDPOINTS_FORMAT, rkyv::to_bytes(&(Snapshot::of(image), brokers))),
    };
    let archive = archive.expect("image is smaller than 2 GiB");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + archive.len());
    bytes.extend_from_slice(&format.to_le_bytes());
    bytes.resize(HEADER_BYTES, 0);
    bytes.extend_from_slice(&archive);
    bytes
}

/// Deserializes and validates an image.
pub fn from_bytes(bytes: &[u8]) -> Result<MetadataImage, SnapshotError> {
    let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(SnapshotError::Corrupt)?;
    let (format, zeros) = header.split_first_chunk::<4>().ok_or(SnapshotError::Corrupt)?;
    let format = u32::from_le_bytes(*format);
    if format != FORMAT && format != ENDPOINTS_FORMAT {
        return Err(SnapshotError::UnknownFormat(format));
    }
    if zeros.iter().any(|byte| *byte != 0) {
        return Err(SnapshotError::Corrupt);
    }
    // rkyv validates the archive in place, which requires alignment.
    let mut aligned = AlignedVec::<16>::with_capacity(body.len());
    aligned.extend_from_slice(body);
    let parts = match format {
        FORMAT => rkyv::from_bytes::<Snapshot, rkyv::rancor::Error>(&aligned).map(|snapshot| (snapshot, Vec::new())),
        _ => rkyv::from_bytes::<(Snapshot, Vec<StoredBrokerWithEndpoints>), _>(&aligned),
    };
    let (snapshot, brokers) = parts.map_err(|_| SnapshotError::Corrupt)?;
    snapshot.into_image(brokers).map_err(SnapshotError::Inconsistent)
}

impl Snapshot {
    fn of(image: &MetadataImage) -> Self {
        let own = |(key, value): (&String, &String)| (key.clone(), value.clone());
        let per_broker = image.per_broker_configs().iter();
        let mut snapshot = Self {
            offset: image.offset().0,
            term: image.term(),
            topics: image.topics().map(|topic| StoredTopic::of(topic)).collect(),
            broker_configs: image.broker_configs().iter().map(own).collect(),
            brokers: image.brokers().values().filter_map(StoredBroker::of).collect(),
            next_producer_id: image.next_producer_id().0,
            features: image.features().iter().map(|(name, level)| (name.clone(), *level)).collect(),
            per_broker_configs: per_broker.map(|((id, key), value)| (id.0, key.clone(), value.clone())).collect(),
            group_configs: Vec::new(),
            client_metrics_configs: Vec::new(),
            quotas: Vec::new(),
        };
        for (resource, configs) in image.resource_configs() {
            let of_kind = match resource {
                ConfigResource::Group(_) => &mut snapshot.group_configs,
                ConfigResource::ClientMetrics(_) => &mut snapshot.client_metrics_configs,
            };
            let name = resource.name();
            of_kind.extend(configs.iter().map(|(key, value)| (name.to_string(), key.clone(), value.clone())));
        }
        for (entity, limits) in image.quotas() {
            snapshot.quotas.extend(limits.iter().map(|(key, limit)| StoredQuota::of(entity, key, *limit)));
        }
        snapshot
    }

    fn into_image(self, brokers: Vec<StoredBrokerWithEndpoints>) -> Result<MetadataImage, ApplyError> {
        let Self { per_broker_configs, group_configs, client_metrics_configs, quotas, .. } = self;
        let groups = group_configs.into_iter().map(|(name, key, value)| (ConfigResource::Group(name), key, value));
        let metrics = client_metrics_configs.into_iter();
        let metrics = metrics.map(|(name, key, value)| (ConfigResource::ClientMetrics(name), key, value));
        if self.offset > limits::LOG_NUMBER_MAX || self.term > limits::LOG_NUMBER_MAX {
            return Err(ApplyError::Malformed("the offset or term is out of range"));
        }
        let topics = self.topics.into_iter().map(StoredTopic::into_image).collect::<Result<_, _>>()?;
        let brokers = brokers.into_iter().map(StoredBrokerWithEndpoints::into_image);
        MetadataImage::from_parts(SnapshotParts {
            offset: MetadataOffset(self.offset),
            term: self.term,
            topics,
            broker_configs: self.broker_configs,
            per_broker_configs: (per_broker_configs.into_iter())
                .map(|(broker, key, value)| (BrokerId(broker), key, value))
                .collect(),
            brokers: self.brokers.into_iter().map(StoredBroker::into_image).chain(brokers).collect(),
            next_producer_id: ProducerId(self.next_producer_id),
            features: self.features,
            resource_configs: groups.chain(metrics).collect(),
            quotas: quotas.into_iter().map(StoredQuota::into_limit).collect(),
        })
    }
}

impl StoredQuota {
    fn of(entity: &QuotaEntity, key: &str, limit: QuotaLimit) -> Self {
        let part = |name: &Option<QuotaName>| name.as_ref().map(|name| name.as_option().map(ToString::to_string));
        Self {
            user: part(&entity.user),
            client_id: part(&entity.client_id),
            ip: part(&entity.ip),
            key: key.to_string(),
            bits: limit.bits(),
        }
    }

    fn into_limit(self) -> (QuotaEntity, String, QuotaLimit) {
        let part = |name: Option<Option<String>>| name.map(|name| QuotaName::from_option(name.as_deref()));
        let entity = QuotaEntity { user: part(self.user), client_id: part(self.client_id), ip: part(self.ip) };
        (entity, self.key, QuotaLimit::from_bits(self.bits))
    }
}

impl StoredTopic {
    fn of(topic: &TopicImage) -> Self {
        Self {
            name: topic.name().to_string(),
            id: topic.id().0,
            partitions: topic.partitions().iter().map(StoredPartition::of).collect(),
            configs: topic.configs().iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        }
    }

    fn into_image(self) -> Result<Arc<TopicImage>, ApplyError> {
        let partitions = self.partitions.into_iter().enumerate();
        let partitions =
            partitions.map(|(index, partition)| partition.into_assignment(index)).collect::<Result<_, _>>()?;
        let configs: BTreeMap<String, String> = self.configs.into_iter().collect();
        TopicImage::new(&self.name, TopicId(self.id), partitions, configs).map(Arc::new)
    }
}

impl StoredPartition {
    fn of(partition: &PartitionAssignment) -> Self {
        Self {
            replicas: partition.replicas.iter().map(|replica| replica.0).collect(),
            leader: partition.leader.0,
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
        }
    }

    fn into_assignment(self, index: usize) -> Result<PartitionAssignment, ApplyError> {
        Ok(PartitionAssignment {
            index: PartitionIndex(i32::try_from(index)?),
            replicas: self.replicas.into_iter().map(BrokerId).collect(),
            leader: BrokerId(self.leader),
            leader_epoch: LeaderEpoch(self.leader_epoch),
            partition_epoch: PartitionEpoch(self.partition_epoch),
        })
    }
}

impl StoredBroker {
    fn of(broker: &BrokerImage) -> Option<Self> {
        BrokerEndpoint::only_default(&broker.endpoints).map(|endpoint| Self {
            id: broker.id.0,
            incarnation: broker.incarnation.0,
            host: endpoint.host.clone(),
            port: endpoint.port,
            directory_id: broker.directory_id.0,
        })
    }

    fn into_image(self) -> BrokerImage {
        BrokerImage {
            id: BrokerId(self.id),
            incarnation: Incarnation(self.incarnation),
            endpoints: [BrokerEndpoint::plaintext(self.host, self.port)].into(),
            directory_id: DirectoryId(self.directory_id),
        }
    }
}

impl StoredBrokerWithEndpoints {
    fn of(broker: &BrokerImage) -> Option<Self> {
        BrokerEndpoint::only_default(&broker.endpoints).is_none().then(|| Self {
            id: broker.id.0,
            incarnation: broker.incarnation.0,
            endpoints: broker.endpoints.iter().map(|it| (it.listener.clone(), it.host.clone(), it.port)).collect(),
            directory_id: broker.directory_id.0,
        })
    }

    fn into_image(self) -> BrokerImage {
        let endpoint = |(listener, host, port)| BrokerEndpoint { listener, host, port };
        BrokerImage {
            id: BrokerId(self.id),
            incarnation: Incarnation(self.incarnation),
            endpoints: self.endpoints.into_iter().map(endpoint).collect(),
            directory_id: DirectoryId(self.directory_id),
        }
    }
}
