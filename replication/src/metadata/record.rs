//! Metadata record types. See [`super::encoding`] for their format and [`super::replay`] for how they apply.
//!
//! Ids, placements and initial epochs are chosen before a record is proposed, which keeps replay deterministic.

use alloc::string::String;
use alloc::vec::Vec;

use super::resource::{ConfigResource, QuotaEntity, QuotaLimit};
use crate::ids::{
    BrokerId, DirectoryId, Incarnation, LeaderEpoch, PartitionEpoch, PartitionIndex, ProducerId, TopicId,
};

/// The replicas and leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionAssignment {
    /// The partition index.
    pub index: PartitionIndex,
    /// Distinct broker ids, preferred leader first.
    pub replicas: Vec<BrokerId>,
    /// The leader, one of the replicas.
    pub leader: BrokerId,
    /// Bumped on each leader change and after an unclean shutdown of the leader.
    pub leader_epoch: LeaderEpoch,
    /// Bumped on every change to the partition.
    pub partition_epoch: PartitionEpoch,
}

/// The advertised address of one listener of a broker (KIP-103).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerEndpoint {
    /// The listener name.
    pub listener: String,
    /// The advertised host.
    pub host: String,
    /// The advertised port.
    pub port: u16,
}

impl BrokerEndpoint {
    const DEFAULT_LISTENER: &str = "PLAINTEXT";

    /// Returns an endpoint of the default listener, `PLAINTEXT`.
    #[must_use]
    pub fn plaintext(host: impl Into<String>, port: u16) -> Self {
        Self { listener: Self::DEFAULT_LISTENER.into(), host: host.into(), port }
    }

    /// Returns the default listener's endpoint if it is the only one. Such a registration is stored without names.
    pub(super) fn only_default(endpoints: &[Self]) -> Option<&Self> {
        endpoints.first().filter(|first| endpoints.len() == 1 && first.listener == Self::DEFAULT_LISTENER)
    }
}

/// A metadata change. The records of one log entry apply atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRecord {
    /// Creates a topic. The name and id must be unused.
    Topic {
        /// The topic name.
        name: String,
        /// The non-zero topic id.
        topic_id: TopicId,
        /// The partitions, with contiguous indexes from 0.
        partitions: Vec<PartitionAssignment>,
    },
    /// Adds partitions to a topic.
    AddPartitions {
        /// The topic.
        topic_id: TopicId,
        /// The new partitions, with contiguous indexes following the existing ones.
        partitions: Vec<PartitionAssignment>,
    },
    /// Deletes a topic and its configs.
    RemoveTopic {
        /// The topic.
        topic_id: TopicId,
    },
    /// Sets or removes a topic config override.
    TopicConfig {
        /// The topic.
        topic_id: TopicId,
        /// The config name.
        key: String,
        /// The unparsed value, or `None` to remove it.
        value: Option<String>,
    },
    /// Sets or removes a cluster-wide broker config.
    BrokerConfig {
        /// The config name.
        key: String,
        /// The unparsed value, or `None` to remove it.
        value: Option<String>,
    },
    /// Sets or removes a per-broker config, which takes precedence over the cluster-wide value.
    PerBrokerConfig {
        /// The broker.
        broker_id: BrokerId,
        /// The config name.
        key: String,
        /// The unparsed value, or `None` to remove it.
        value: Option<String>,
    },
    /// Allocates `first_producer_id..next_producer_id` to a broker. The block must start at the image's next id, so
    /// only one of two concurrent allocations applies.
    ProducerIdBlock {
        /// The owner.
        broker_id: BrokerId,
        /// The first id of the block.
        first_producer_id: ProducerId,
        /// The exclusive end of the block.
        next_producer_id: ProducerId,
    },
    /// Registers a broker at startup.
    RegisterBroker {
        /// The broker.
        broker_id: BrokerId,
        /// Must not be lower than the registered incarnation.
        incarnation: Incarnation,
        /// One endpoint per listener, with distinct listener names.
        endpoints: Vec<BrokerEndpoint>,
        /// The id of the data directory.
        directory_id: DirectoryId,
    },
    /// Bumps the leader epoch of every partition the broker leads. After an unclean shutdown, this distinguishes new
    /// records from lost ones that had the same offsets.
    RaiseLeaderEpochs {
        /// The leader.
        broker_id: BrokerId,
    },
    /// Sets a finalized feature level (KIP-584). Level 0 disables the feature.
    FeatureLevel {
        /// The feature.
        name: String,
        /// The level; not negative.
        level: i16,
    },
    /// Sets or removes a group or client metrics config.
    ResourceConfig {
        /// The resource.
        resource: ConfigResource,
        /// The config name.
        key: String,
        /// The unparsed value, or `None` to remove it.
        value: Option<String>,
    },
    /// Sets or removes a client quota (KIP-546).
    ClientQuota {
        /// The entity.
        entity: QuotaEntity,
        /// The quota key.
        key: String,
        /// The positive quota value, or `None` to remove it.
        value: Option<QuotaLimit>,
    },
}
