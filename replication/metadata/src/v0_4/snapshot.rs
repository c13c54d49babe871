//! The snapshots of release 0.4.0: a little-endian u32 format version, 12 zeros and an `rkyv` archive.
//!
//! Format 5 pairs `Snapshot` with `ClusterState`. Format 6 adds batches of encoded records, and is written only if there are any.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use rkyv::rancor::Error;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::facts::{downgrade, upgrade};
use crate::broker::{BrokerEndpoint, BrokerImage, NodeImage};
use crate::encoding;
use crate::ids::{
    BrokerEpoch, BrokerId, DirectoryId, Incarnation, LeaderEpoch, PartitionEpoch, PartitionIndex, ProducerId, TopicId,
};
use crate::image::MetadataImage;
use crate::partition::{BrokerList, PartitionAssignment};
use crate::record::MetadataRecord;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit, QuotaName};
use crate::snapshot::record::{PartitionState, SnapshotRecord, log_records};
use crate::topic::TopicImage;

const WITHOUT_BATCHES: u32 = 5;
const WITH_BATCHES: u32 = 6;
pub(crate) const FORMATS: [u32; 2] = [WITHOUT_BATCHES, WITH_BATCHES];
const PADDING: [u8; 12] = [0; 12];

#[derive(Default, Archive, Serialize, Deserialize)]
struct Snapshot {
    offset: u64,
    term: u64,
    topics: Vec<StoredTopic>,
    broker_configs: Vec<(String, String)>,
    /// Always empty. Its alignment is part of the format.
    unused: Vec<u64>,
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
    /// Listener name, host and port.
    endpoints: Vec<(String, String, u16)>,
    directory_id: [u8; 16],
}

#[derive(Archive, Serialize, Deserialize)]
struct ClusterState {
    brokers: Vec<StoredRegistration>,
    unregistered: Vec<(i32, [u8; 16])>,
    nodes: Vec<StoredNode>,
    /// By topic id and partition. Omits the partitions whose state is that of a new one.
    replica_states: Vec<([u8; 16], i32, StoredReplicaState)>,
}

#[derive(Archive, Serialize, Deserialize)]
struct StoredRegistration {
    broker: StoredBroker,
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

pub(crate) fn write(image: &MetadataImage) -> Vec<u8> {
    let mut snapshot = Snapshot {
        offset: image.offset().0,
        term: image.term(),
        topics: image.topics().map(|topic| StoredTopic::of(topic)).collect(),
        next_producer_id: image.next_producer_id().0,
        ..Snapshot::default()
    };
    let mut records: Vec<_> =
        downgrade(&log_records(image)).into_iter().filter_map(|record| snapshot.store(record)).collect();
    for topic in image.topics.values() {
        for moved in topic.partitions().iter().filter(|partition| !partition.shards.is_empty()) {
            let shards = moved.shards.clone();
            records.push(MetadataRecord::LoadShards { topic_id: topic.id, partition: moved.index, shards });
        }
    }

    let cluster = ClusterState::of(image);
    let encode = |batch| encoding::encode(batch).expect("each record came from an entry");
    let batches: Vec<Vec<u8>> = encoding::split(&records).into_iter().map(encode).collect();
    let (format, archive) = if batches.is_empty() {
        (WITHOUT_BATCHES, rkyv::to_bytes::<Error>(&(snapshot, cluster)))
    } else {
        (WITH_BATCHES, rkyv::to_bytes(&(snapshot, cluster, batches)))
    };
    [&format.to_le_bytes()[..], &PADDING, &archive.expect("image is smaller than 2 GiB")].concat()
}

/// Returns the offset, the term and the records in the bytes after the format version, unless they are corrupt.
pub(crate) fn read(format: u32, bytes: &[u8]) -> Option<((u64, u64), Vec<SnapshotRecord>)> {
    // rkyv validates the archive in place, which requires alignment.
    let mut archive = AlignedVec::<16>::new();
    archive.extend_from_slice(bytes.strip_prefix(&PADDING)?);
    let (mut snapshot, cluster, batches) = if format == WITH_BATCHES {
        rkyv::from_bytes::<(Snapshot, ClusterState, Vec<Vec<u8>>), Error>(&archive).ok()?
    } else {
        let (snapshot, cluster) = rkyv::from_bytes::<(Snapshot, ClusterState), Error>(&archive).ok()?;
        (snapshot, cluster, Vec::new())
    };

    let mut log = upgrade(snapshot.take_records());
    log.extend(cluster.nodes.into_iter().map(|node| MetadataRecord::RegisterNode(node.into_image())));
    let mut moved = BTreeMap::new();
    for batch in batches {
        for record in encoding::decode(&batch).ok()? {
            if let MetadataRecord::LoadShards { topic_id, partition, shards } = record {
                moved.insert((topic_id.0, partition.0), shards);
            } else {
                log.push(record);
            }
        }
    }

    let mut records: Vec<_> = log.into_iter().map(SnapshotRecord::Log).collect();
    records.push(SnapshotRecord::NextProducerId(ProducerId(snapshot.next_producer_id)));
    records.extend(cluster.brokers.into_iter().map(|broker| SnapshotRecord::Broker(broker.into_image())));
    for (id, directory_id) in cluster.unregistered {
        records.push(SnapshotRecord::UnregisteredBroker(BrokerId(id), DirectoryId(directory_id)));
    }

    let mut states: BTreeMap<_, _> =
        cluster.replica_states.into_iter().map(|(id, index, state)| ((id, index), state)).collect();
    for StoredTopic { name, id, partitions: stored, configs } in snapshot.topics {
        let mut partitions = Vec::new();
        for (index, stored) in (0..=i32::MAX).zip(stored) {
            let mut partition = stored.into_assignment(index, states.remove(&(id, index)));
            partition.shards = moved.remove(&(id, index)).unwrap_or_default();
            partitions.push(PartitionState(partition));
        }
        records.push(SnapshotRecord::Topic {
            name,
            id: TopicId(id),
            partitions,
            configs: configs.into_iter().collect(),
        });
    }
    Some(((snapshot.offset, snapshot.term), records))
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
    /// Stores a record in its field, or returns it if it belongs in the batches.
    fn store(&mut self, record: MetadataRecord) -> Option<MetadataRecord> {
        match record {
            MetadataRecord::FeatureLevel { name, level } => self.features.push((name, level)),
            MetadataRecord::BrokerConfig { key, value } => self.broker_configs.push((key, value?)),
            MetadataRecord::PerBrokerConfig { broker_id, key, value } => {
                self.per_broker_configs.push((broker_id.0, key, value?))
            }
            MetadataRecord::ResourceConfig { resource, key, value } => match resource {
                ConfigResource::Group(name) => self.group_configs.push((name, key, value?)),
                ConfigResource::ClientMetrics(name) => self.client_metrics_configs.push((name, key, value?)),
            },
            MetadataRecord::ClientQuota { entity, key, value } => {
                self.quotas.push(StoredQuota::of(&entity, &key, value?))
            }
            // `ClusterState` has the nodes.
            MetadataRecord::RegisterNode(_) => {}
            other => return Some(other),
        }
        None
    }

    /// Reverses [`Self::store`].
    fn take_records(&mut self) -> Vec<MetadataRecord> {
        let mut records: Vec<_> = self.quotas.drain(..).map(StoredQuota::into_record).collect();
        for (name, level) in self.features.drain(..) {
            records.push(MetadataRecord::FeatureLevel { name, level });
        }
        for (key, value) in self.broker_configs.drain(..) {
            records.push(MetadataRecord::BrokerConfig { key, value: Some(value) });
        }
        for (id, key, value) in self.per_broker_configs.drain(..) {
            records.push(MetadataRecord::PerBrokerConfig { broker_id: BrokerId(id), key, value: Some(value) });
        }

        let config = |resource, key, value| MetadataRecord::ResourceConfig { resource, key, value: Some(value) };
        for (name, key, value) in self.group_configs.drain(..) {
            records.push(config(ConfigResource::Group(name), key, value));
        }
        for (name, key, value) in self.client_metrics_configs.drain(..) {
            records.push(config(ConfigResource::ClientMetrics(name), key, value));
        }
        records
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

    fn into_record(self) -> MetadataRecord {
        let part = |name: Option<Option<String>>| name.map(|name| QuotaName::from_option(name.as_deref()));
        let entity = QuotaEntity { user: part(self.user), client_id: part(self.client_id), ip: part(self.ip) };
        MetadataRecord::ClientQuota { entity, key: self.key, value: Some(QuotaLimit::from_bits(self.bits)) }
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

impl StoredRegistration {
    fn of(image: &BrokerImage) -> Self {
        let broker = StoredBroker {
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
