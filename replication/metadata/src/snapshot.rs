//! Metadata snapshot serialization.
//!
//! A snapshot is a 16-byte header (little-endian u32 format version, then zeros) followed by an `rkyv` archive of
//! `Snapshot`. The types in this module define the on-disk format, so changing them requires a new version.
//! Format 5 pairs `Snapshot` with `ClusterState`. Format 6 adds batches of encoded records, such as ACLs, and is written
//! only if there are any. Formats 3 and 4 are only read: 3 is `Snapshot` alone, and 4 pairs it
//! with the brokers that have listeners other than `PLAINTEXT`.
//!
//! The enclosing file is checksummed. Loading still validates the archive structure and the image invariants, so no
//! input can cause a panic or produce an invalid image.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::broker::{BrokerEndpoint, BrokerImage, NodeImage};
use crate::error::ApplyError;
use crate::ids::{
    BrokerEpoch, BrokerId, DirectoryId, Incarnation, LeaderEpoch, MetadataOffset, PartitionEpoch, PartitionIndex,
    ProducerId, TopicId,
};
use crate::image::{MetadataImage, SnapshotParts};
use crate::partition::{BrokerList, PartitionAssignment};
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
use crate::topic::TopicImage;
use crate::{encoding, limits};

const OLDEST_FORMAT: u32 = 3;
const ENDPOINTS_FORMAT: u32 = 4;
const CLUSTER_FORMAT: u32 = 5;
const FORMAT: u32 = 6;
const HEADER_BYTES: usize = 16;

/// An error loading a metadata snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SnapshotError {
    #[error("unsupported metadata snapshot format {0} (expected {OLDEST_FORMAT} to {FORMAT})")]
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
    /// Empty since format 5.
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
    /// -1 if there is none.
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

/// The state that format 5 added.
#[derive(Default, Archive, Serialize, Deserialize)]
struct ClusterState {
    brokers: Vec<StoredRegistration>,
    unregistered: Vec<(i32, [u8; 16])>,
    nodes: Vec<StoredNode>,
    /// By topic id and partition. Omits the partitions whose state is that of a new one.
    replica_states: Vec<([u8; 16], i32, StoredReplicaState)>,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredRegistration {
    broker: StoredBrokerWithEndpoints,
    rack: Option<String>,
    shard_count: u32,
    epoch: u64,
    is_fenced: bool,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredNode {
    id: i32,
    directory_id: [u8; 16],
    peer_host: String,
    peer_port: u16,
    is_controller: bool,
    is_voter_excluded: bool,
    peer_version: u16,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredReplicaState {
    isr: Vec<i32>,
    elr: Vec<i32>,
    last_known_elr: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
    assigned: Vec<(i32, u64)>,
}

type ReplicaStates = BTreeMap<([u8; 16], i32), StoredReplicaState>;

/// Serializes the image deterministically.
#[must_use]
pub fn to_bytes(image: &MetadataImage) -> Vec<u8> {
    let snapshot = Snapshot::of(image);
    let cluster = ClusterState::of(image);
    let records = image.replayed_records();
    let encode = |batch| encoding::encode(batch).expect("each record came from an entry");
    let batches: Vec<Vec<u8>> = encoding::split(&records).into_iter().map(encode).collect();

    let (format, archive) = if batches.is_empty() {
        (CLUSTER_FORMAT, rkyv::to_bytes::<rkyv::rancor::Error>(&(snapshot, cluster)))
    } else {
        (FORMAT, rkyv::to_bytes(&(snapshot, cluster, batches)))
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
    if !(OLDEST_FORMAT..=FORMAT).contains(&format) {
        return Err(SnapshotError::UnknownFormat(format));
    }
    if zeros.iter().any(|byte| *byte != 0) {
        return Err(SnapshotError::Corrupt);
    }

    // rkyv validates the archive in place, which requires alignment.
    let mut aligned = AlignedVec::<16>::with_capacity(body.len());
    aligned.extend_from_slice(body);
    let Contents { snapshot, cluster, batches } =
        Contents::decode(format, &aligned).map_err(|_| SnapshotError::Corrupt)?;

    let mut image = snapshot.into_image(cluster).map_err(SnapshotError::Inconsistent)?;
    for batch in batches {
        let records = encoding::decode(&batch).map_err(|_| SnapshotError::Corrupt)?;
        image.restore(&records).map_err(SnapshotError::Inconsistent)?;
    }
    Ok(image)
}

/// The contents of an archive in any supported format.
struct Contents {
    snapshot: Snapshot,
    cluster: ClusterState,
    /// Encoded records, which are replayed into the image.
    batches: Vec<Vec<u8>>,
}

impl Contents {
    fn decode(format: u32, archive: &[u8]) -> Result<Self, rkyv::rancor::Error> {
        use rkyv::rancor::Error;

        match format {
            OLDEST_FORMAT => {
                let snapshot = rkyv::from_bytes::<Snapshot, Error>(archive)?;
                Ok(Self { snapshot, cluster: ClusterState::default(), batches: Vec::new() })
            }
            ENDPOINTS_FORMAT => {
                let (snapshot, brokers) =
                    rkyv::from_bytes::<(Snapshot, Vec<StoredBrokerWithEndpoints>), Error>(archive)?;
                let upgrade =
                    |broker| StoredRegistration { broker, rack: None, shard_count: 1, epoch: 0, is_fenced: false };
                let brokers = brokers.into_iter().map(upgrade).collect();
                Ok(Self { snapshot, cluster: ClusterState { brokers, ..ClusterState::default() }, batches: Vec::new() })
            }
            CLUSTER_FORMAT => {
                let (snapshot, cluster) = rkyv::from_bytes::<(Snapshot, ClusterState), Error>(archive)?;
                Ok(Self { snapshot, cluster, batches: Vec::new() })
            }
            _ => {
                let (snapshot, cluster, batches) =
                    rkyv::from_bytes::<(Snapshot, ClusterState, Vec<Vec<u8>>), Error>(archive)?;
                Ok(Self { snapshot, cluster, batches })
            }
        }
    }
}

impl ClusterState {
    fn of(image: &MetadataImage) -> Self {
        let mut replica_states = Vec::new();
        for topic in image.topics() {
            for partition in topic.partitions() {
                if let Some(state) = StoredReplicaState::of(partition) {
                    replica_states.push((topic.id().0, partition.index.0, state));
                }
            }
        }
        Self {
            brokers: image.brokers().values().map(StoredRegistration::of).collect(),
            unregistered: image.unregistered.iter().map(|(id, directory)| (id.0, directory.0)).collect(),
            nodes: image.nodes().values().map(StoredNode::of).collect(),
            replica_states,
        }
    }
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
            brokers: Vec::new(),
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

    fn into_image(self, cluster: ClusterState) -> Result<MetadataImage, ApplyError> {
        let Self { per_broker_configs, group_configs, client_metrics_configs, quotas, .. } = self;
        let groups = group_configs.into_iter().map(|(name, key, value)| (ConfigResource::Group(name), key, value));
        let metrics = client_metrics_configs.into_iter();
        let metrics = metrics.map(|(name, key, value)| (ConfigResource::ClientMetrics(name), key, value));
        if self.offset > limits::LOG_NUMBER_MAX || self.term > limits::LOG_NUMBER_MAX {
            return Err(ApplyError::Malformed("the offset or term is out of range"));
        }
        if self.offset == 0 && self.term != 0 {
            return Err(ApplyError::Malformed("an image without entries has a term"));
        }

        let mut states = cluster.replica_states.into_iter().map(|(id, index, state)| ((id, index), state)).collect();
        let topics = self.topics.into_iter().map(|topic| topic.into_image(&mut states)).collect::<Result<_, _>>()?;
        let brokers = cluster.brokers.into_iter().map(StoredRegistration::into_image);

        MetadataImage::from_parts(SnapshotParts {
            offset: MetadataOffset(self.offset),
            term: self.term,
            topics,
            broker_configs: self.broker_configs,
            per_broker_configs: (per_broker_configs.into_iter())
                .map(|(broker, key, value)| (BrokerId(broker), key, value))
                .collect(),
            brokers: self.brokers.into_iter().map(StoredBroker::into_image).chain(brokers).collect(),
            unregistered: cluster.unregistered.into_iter().map(|(id, it)| (BrokerId(id), DirectoryId(it))).collect(),
            nodes: cluster.nodes.into_iter().map(StoredNode::into_image).collect(),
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

    fn into_image(self, states: &mut ReplicaStates) -> Result<Arc<TopicImage>, ApplyError> {
        let restore = |(index, partition): (i32, StoredPartition)| {
            partition.into_assignment(index, states.remove(&(self.id, index)))
        };
        let partitions = (0..=i32::MAX).zip(self.partitions).map(restore).collect();
        let configs: BTreeMap<String, String> = self.configs.into_iter().collect();
        TopicImage::new(&self.name, TopicId(self.id), partitions, configs).map(Arc::new)
    }
}

impl StoredPartition {
    fn of(partition: &PartitionAssignment) -> Self {
        Self {
            replicas: store_ids(&partition.replicas),
            leader: partition.leader.map_or(-1, |id| id.0),
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
        }
    }

    fn into_assignment(self, index: i32, state: Option<StoredReplicaState>) -> PartitionAssignment {
        let partition = PartitionAssignment {
            leader: Some(BrokerId(self.leader)).filter(|id| id.0 != -1),
            leader_epoch: LeaderEpoch(self.leader_epoch),
            partition_epoch: PartitionEpoch(self.partition_epoch),
            ..PartitionAssignment::new(PartitionIndex(index), &load_ids(self.replicas))
        };
        let Some(state) = state else { return partition };
        PartitionAssignment {
            isr: load_ids(state.isr),
            elr: load_ids(state.elr),
            last_known_elr: load_ids(state.last_known_elr),
            adding: load_ids(state.adding),
            removing: load_ids(state.removing),
            assigned: state.assigned.into_iter().map(|(id, offset)| (BrokerId(id), offset)).collect(),
            ..partition
        }
    }
}

impl StoredReplicaState {
    /// Returns `None` if the state is that of a new partition.
    fn of(partition: &PartitionAssignment) -> Option<Self> {
        // With a full ISR there is a leader, so both kinds of ELR are empty.
        let is_default =
            partition.isr == partition.replicas && !partition.is_reassigning() && partition.assigned.is_empty();
        if is_default {
            return None;
        }

        Some(Self {
            isr: store_ids(&partition.isr),
            elr: store_ids(&partition.elr),
            last_known_elr: store_ids(&partition.last_known_elr),
            adding: store_ids(&partition.adding),
            removing: store_ids(&partition.removing),
            assigned: partition.assigned.iter().map(|(id, offset)| (id.0, *offset)).collect(),
        })
    }
}

fn store_ids(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

fn load_ids(ids: Vec<i32>) -> BrokerList {
    ids.into_iter().map(BrokerId).collect()
}

impl StoredBroker {
    fn into_image(self) -> BrokerImage {
        BrokerImage {
            id: BrokerId(self.id),
            incarnation: Incarnation(self.incarnation),
            endpoints: [BrokerEndpoint::plaintext(self.host, self.port)].into(),
            directory_id: DirectoryId(self.directory_id),
            shard_count: 1,
            ..BrokerImage::default()
        }
    }
}

impl StoredRegistration {
    fn of(image: &BrokerImage) -> Self {
        let broker = StoredBrokerWithEndpoints {
            id: image.id.0,
            incarnation: image.incarnation.0,
            endpoints: image.endpoints.iter().map(|it| (it.listener.clone(), it.host.clone(), it.port)).collect(),
            directory_id: image.directory_id.0,
        };
        Self {
            broker,
            rack: image.rack.clone(),
            shard_count: image.shard_count,
            epoch: image.epoch.0,
            is_fenced: image.is_fenced,
        }
    }

    fn into_image(self) -> BrokerImage {
        let Self { broker, rack, shard_count, epoch, is_fenced } = self;
        let endpoint = |(listener, host, port)| BrokerEndpoint { listener, host, port };
        BrokerImage {
            id: BrokerId(broker.id),
            incarnation: Incarnation(broker.incarnation),
            endpoints: broker.endpoints.into_iter().map(endpoint).collect(),
            directory_id: DirectoryId(broker.directory_id),
            rack,
            shard_count,
            epoch: BrokerEpoch(epoch),
            is_fenced,
        }
    }
}

impl StoredNode {
    fn of(node: &NodeImage) -> Self {
        let NodeImage { id, directory_id, peer_host, peer_port, is_controller, is_voter_excluded, peer_version } =
            node.clone();
        Self {
            id: id.0,
            directory_id: directory_id.0,
            peer_host,
            peer_port,
            is_controller,
            is_voter_excluded,
            peer_version,
        }
    }

    fn into_image(self) -> NodeImage {
        let Self { id, directory_id, peer_host, peer_port, is_controller, is_voter_excluded, peer_version } = self;
        let id = BrokerId(id);
        let directory_id = DirectoryId(directory_id);
        NodeImage { id, directory_id, peer_host, peer_port, is_controller, is_voter_excluded, peer_version }
    }
}
