//! The metadata that both brokers can represent, and its conversion from and to Corelog's image.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corelog_metadata::credentials::CredentialRecord;
use corelog_metadata::ids::{BrokerId, LeaderEpoch, PartitionEpoch, PartitionIndex, ProducerId, TopicId};
use corelog_metadata::{
    BrokerImage, BrokerList, Fact, ImportedTopic, MetadataImage, MetadataRecord, PartitionAssignment, encoding,
};
use rkyv::{Archive, Deserialize, Serialize};

use crate::Error;

/// Names of Kafka's features.
pub(crate) const METADATA_VERSION: &str = "metadata.version";
pub(crate) const ELR_VERSION: &str = "eligible.leader.replicas.version";

/// The level of `metadata.version` in Kafka 3.9.
pub(crate) const METADATA_VERSION_3_9: i16 = 21;

/// The metadata of a stopped cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Cluster {
    pub(crate) position: Position,
    /// Empty in a log of Kafka with a static quorum.
    pub(crate) voters: Vec<Voter>,
    pub(crate) topics: Vec<Topic>,
    pub(crate) next_producer_id: i64,
    /// Empty if the cluster has never run on Kafka.
    pub(crate) kafka_features: BTreeMap<String, i16>,
    /// Batches of Corelog's records for the other configs, and for ACLs, credentials and quotas.
    pub(crate) settings: Vec<Vec<u8>>,
}

/// The end of a metadata log. As in Raft, the greater one is more recent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) epoch: u32,
    pub(crate) end_offset: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) id: i32,
    /// Its host and port, unless only the configuration has them.
    pub(crate) address: Option<(String, u16)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Topic {
    pub(crate) name: String,
    pub(crate) id: [u8; 16],
    pub(crate) configs: BTreeMap<String, String>,
    pub(crate) partitions: Vec<Partition>,
    /// Whether some of its records may be only in an object store.
    pub(crate) is_tiered: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Partition {
    pub(crate) replicas: Vec<i32>,
    pub(crate) isr: Vec<i32>,
    pub(crate) elr: Vec<i32>,
    pub(crate) last_known_elr: Vec<i32>,
    pub(crate) adding: Vec<i32>,
    pub(crate) removing: Vec<i32>,
    pub(crate) leader_epoch: i32,
    pub(crate) partition_epoch: i32,
    /// The [identities](PartitionAssignment::assigned_at) of Corelog's replicas.
    pub(crate) assigned: Vec<(i32, u64)>,
}

/// The end of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct LogEnd {
    /// The leader epoch of its last batch, unless it has none.
    pub(crate) epoch: Option<i32>,
    pub(crate) offset: i64,
}

impl LogEnd {
    pub(crate) const EMPTY: Self = Self { epoch: None, offset: 0 };

    /// Retention may have emptied one replica and not yet another, which leaves only the offsets to compare.
    fn is_behind(self, other: Self) -> bool {
        match (self.epoch, other.epoch) {
            (Some(own), Some(others)) => (own, self.offset) < (others, other.offset),
            _ => self.offset < other.offset,
        }
    }
}

impl Partition {
    /// Returns the replicas that should have all committed records.
    pub(crate) fn eligible(&self) -> Vec<i32> {
        if self.isr.is_empty() && self.elr.is_empty() {
            self.last_known_elr.clone()
        } else {
            [&self.isr[..], &self.elr].concat()
        }
    }

    /// Returns the replicas that may lead next, in the order of the assignment. `end_of` is `None` for an absent node.
    ///
    /// These are the members of the ISR and ELR with the most recent log. If any member has all committed records, so has that
    /// log, however the others were stopped. It also has the most records that were written with `acks=1`.
    pub(crate) fn successors(&self, end_of: impl Fn(i32) -> Option<LogEnd>) -> Vec<i32> {
        let eligible = self.eligible();
        let candidates: Vec<i32> = self.replicas.iter().copied().filter(|id| eligible.contains(id)).collect();

        let ends: Vec<(i32, LogEnd)> = candidates.iter().filter_map(|id| Some((*id, end_of(*id)?))).collect();
        let best = ends.iter().map(|(_, end)| *end).reduce(|best, end| if best.is_behind(end) { end } else { best });
        match best {
            Some(best) => ends.into_iter().filter(|(_, end)| !end.is_behind(best)).map(|(id, _)| id).collect(),
            None => candidates,
        }
    }

    /// Returns the leader epoch with which the other broker starts. Clients do not follow one that goes back.
    pub(crate) fn next_leader_epoch(&self, end_of: impl Fn(i32) -> Option<LogEnd>) -> i32 {
        let written = self.replicas.iter().filter_map(|id| end_of(*id)?.epoch);
        written.fold(self.leader_epoch, i32::max).saturating_add(1)
    }

    /// Returns whether `node` still has the replica that it had at metadata offset `identity`.
    pub(crate) fn has_replica(&self, node: i32, identity: u64) -> bool {
        self.replicas.contains(&node) && self.assigned.iter().all(|(id, at)| *id != node || *at <= identity)
    }

    fn of(assignment: &PartitionAssignment) -> Self {
        let ids = |list: &BrokerList| list.iter().map(|id| id.0).collect();
        Self {
            replicas: ids(&assignment.replicas),
            isr: ids(&assignment.isr),
            elr: ids(&assignment.elr),
            // Corelog lists replicas there that are known to lack records.
            last_known_elr: Vec::new(),
            adding: ids(&assignment.adding),
            removing: ids(&assignment.removing),
            leader_epoch: assignment.leader_epoch.0,
            partition_epoch: assignment.partition_epoch.0,
            assigned: assignment.assigned.iter().map(|(id, offset)| (id.0, *offset)).collect(),
        }
    }

    /// Returns the partition without a leader. One of its successors is elected when they register.
    fn to_assignment(&self, index: i32, end_of: impl Fn(i32) -> Option<LogEnd>) -> PartitionAssignment {
        let list = |ids: &[i32]| ids.iter().copied().map(BrokerId).collect::<BrokerList>();
        PartitionAssignment {
            index: PartitionIndex(index),
            replicas: list(&self.replicas),
            leader: None,
            leader_epoch: LeaderEpoch(self.next_leader_epoch(&end_of)),
            partition_epoch: PartitionEpoch(self.partition_epoch.saturating_add(1)),
            isr: BrokerList::new(),
            elr: list(&self.successors(&end_of)),
            last_known_elr: BrokerList::new(),
            adding: list(&self.adding),
            removing: list(&self.removing),
            assigned: Default::default(),
            shards: Vec::new(),
            recovery: Default::default(),
        }
    }
}

impl Cluster {
    /// Captures Corelog's metadata.
    pub(crate) fn of(image: &MetadataImage, voters: &[BrokerId]) -> Self {
        let address = |id| image.nodes().get(id).map(|node| (node.peer_host.clone(), node.peer_port));
        let tiered: BTreeSet<TopicId> = image.remote_logs().keys().map(|(id, _)| *id).collect();
        let topics = image.topics().map(|topic| Topic {
            name: topic.name().to_owned(),
            id: topic.id().0,
            configs: topic.configs().clone(),
            partitions: topic.partitions().iter().map(Partition::of).collect(),
            is_tiered: tiered.contains(&topic.id()),
        });

        Self {
            position: Position {
                epoch: u32::try_from(image.term()).unwrap_or(u32::MAX),
                end_offset: image.offset().0 + 1,
            },
            voters: voters.iter().map(|id| Voter { id: id.0, address: address(id) }).collect(),
            topics: topics.collect(),
            next_producer_id: image.next_producer_id().0,
            kafka_features: image.facts().kafka_features.clone().unwrap_or_default(),
            settings: encode_settings(image),
        }
    }

    /// Returns whether the feature levels are those of a release before Kafka 4.0.
    pub(crate) fn is_kafka_3(&self) -> bool {
        self.kafka_features.get(METADATA_VERSION).is_some_and(|level| *level <= METADATA_VERSION_3_9)
    }

    /// Returns the records of [`Self::settings`].
    pub(crate) fn settings(&self) -> Result<Vec<MetadataRecord>, Error> {
        let batches: Result<Vec<_>, _> = self.settings.iter().map(|batch| encoding::decode(batch)).collect();
        Ok(batches.map_err(|error| Error::damaged("the metadata", error))?.concat())
    }

    /// Builds Corelog's first image. Its offset is above Kafka's, by which clients order the feature levels. `min_isr` applies
    /// unless the cluster has a default.
    pub(crate) fn to_image(
        &self,
        brokers: Vec<BrokerImage>,
        min_isr: u32,
        end_of: impl Fn(i32, ([u8; 16], i32)) -> Option<LogEnd>,
    ) -> Result<MetadataImage, Error> {
        let mut topics = Vec::new();
        for topic in &self.topics {
            let assignment =
                |(index, it): (i32, &Partition)| it.to_assignment(index, |id| end_of(id, (topic.id, index)));
            topics.push(ImportedTopic {
                name: topic.name.clone(),
                id: TopicId(topic.id),
                partitions: (0..).zip(&topic.partitions).map(assignment).collect(),
                configs: topic.configs.clone(),
            });
        }

        let mut records = self.settings()?;
        records.push(MetadataRecord::DefaultMinIsr(min_isr));
        records.push(MetadataRecord::Fact(Fact::KafkaFeatures(Some(self.kafka_features.clone()))));

        let Position { epoch, end_offset } = self.position;
        let position = (end_offset.saturating_add(1), u64::from(epoch) + 1);
        let image = MetadataImage::import(position, topics, brokers, ProducerId(self.next_producer_id), &records);
        image.map_err(|error| Error::blocked(format!("Corelog cannot represent the metadata: {error}")))
    }

    /// Returns the nodes that must take part in a conversion: the voters, and those with a replica.
    pub(crate) fn members(&self) -> BTreeSet<i32> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.flat_map(|it| it.replicas.iter().copied()).chain(self.voters.iter().map(|it| it.id)).collect()
    }
}

/// Encodes all of an image's configs other than those of topics, and its ACLs, credentials and quotas.
pub(crate) fn encode_settings(image: &MetadataImage) -> Vec<Vec<u8>> {
    let mut records = Vec::new();
    for (key, value) in image.broker_configs() {
        records.push(MetadataRecord::BrokerConfig { key: key.clone(), value: Some(value.clone()) });
    }
    for ((broker_id, key), value) in image.per_broker_configs().iter().filter(|((_, key), _)| !key.starts_with('#')) {
        let value = Some(value.clone());
        records.push(MetadataRecord::PerBrokerConfig { broker_id: *broker_id, key: key.clone(), value });
    }
    for (resource, configs) in image.resource_configs() {
        for (key, value) in configs {
            let value = Some(value.clone());
            records.push(MetadataRecord::ResourceConfig { resource: resource.clone(), key: key.clone(), value });
        }
    }
    for (entity, limits) in image.quotas() {
        for (key, limit) in limits {
            records.push(MetadataRecord::ClientQuota { entity: entity.clone(), key: key.clone(), value: Some(*limit) });
        }
    }

    let credentials = image.credentials();
    let users = credentials.scram_users().map(|(user, it)| CredentialRecord::SetScram(user.to_owned(), it.clone()));
    let tokens = credentials.tokens().values().cloned().map(CredentialRecord::CreateToken);
    records.extend(users.chain(tokens).map(MetadataRecord::Credential));
    records.extend(image.acls().iter().map(Arc::clone).map(MetadataRecord::Acl));

    encode_records(&records)
}

/// Encodes records that were part of an image.
pub(crate) fn encode_records(records: &[MetadataRecord]) -> Vec<Vec<u8>> {
    let encode = |batch| encoding::encode(batch).expect("each record has been encoded before");
    encoding::split(records).into_iter().map(encode).collect()
}
