//! Metadata record types. See [`crate::encoding`] for their format and [`crate::replay`] for how they apply.
//!
//! Ids, placements and initial epochs are chosen before a record is proposed, which keeps replay deterministic.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::acl::AclBinding;

use crate::broker::{BrokerEndpoint, BrokerImage, NodeImage, PreviousShutdown};
use crate::credentials::CredentialRecord;
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation, PartitionIndex, ProducerId, TopicId};
use crate::partition::{IsrChange, LeaderTransfer, PartitionAssignment, ShardAssignment, ShardMove};
use crate::recovery::{LogReport, RecoveryState};
use crate::remote::RemoteRecord;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit};

/// A metadata change. The records of one log entry apply atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataRecord {
    /// Creates a topic. The name and id must be unused.
    Topic {
        /// The topic name.
        name: String,
        /// The non-zero topic id.
        topic_id: TopicId,
        /// The partitions, with contiguous indexes from 0. Only index, replicas, leader and epochs are stored; the ISR
        /// consists of the replicas that are unfenced when the record is applied.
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
    /// Sets a topic config override if it has the expected value, and otherwise does nothing.
    ReplaceTopicConfig {
        /// The topic.
        topic_id: TopicId,
        /// The config name.
        key: String,
        /// The value that the proposer saw, or `None` if there was no override.
        expected: Option<String>,
        /// The unparsed new value.
        value: String,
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
    /// Registers a broker at startup and unfences it. Repeating a registration only unfences the broker.
    RegisterBroker {
        /// The broker.
        broker_id: BrokerId,
        /// Must not be lower than the registered incarnation of the same directory.
        incarnation: Incarnation,
        /// One endpoint per listener, with distinct listener names.
        endpoints: Vec<BrokerEndpoint>,
        /// The id of the data directory.
        directory_id: DirectoryId,
        /// `broker.rack`.
        rack: Option<String>,
        /// The number of shards. Older single brokers recorded 0, which counts as 1.
        shard_count: u32,
        /// Decides whether the broker's replicas stay eligible to lead. With another directory id, none does.
        previous: PreviousShutdown,
    },
    /// Treats some replicas of a restarting broker as [`PreviousShutdown::DataLoss`] treats all. Precedes its registration.
    ReplicasLost {
        /// The broker.
        broker_id: BrokerId,
        /// The partitions. Those of which it is no replica are skipped.
        partitions: Vec<(TopicId, PartitionIndex)>,
    },
    /// Reports a broker's logs for the elections of partitions without a leader. A report for a partition with a leader states
    /// that the leader lacks committed records, and elects the broker if it is a candidate, or else lists it as
    /// [ahead](RecoveryState::ahead). A report is skipped if an epoch is stale. Requires peer protocol version 5 on all nodes.
    ReportLogs {
        /// The broker.
        broker_id: BrokerId,
        /// The registration of the reporting process.
        epoch: BrokerEpoch,
        /// The reports, which apply independently.
        reports: Vec<LogReport>,
    },
    /// Restores [`PartitionAssignment::recovery`]. Valid only in a snapshot.
    LoadRecovery {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: PartitionIndex,
        /// The state.
        state: RecoveryState,
    },
    /// Fences brokers: removes them from all ISRs and elects new leaders.
    FenceBrokers {
        /// The brokers. Those with a stale epoch are skipped.
        brokers: Vec<(BrokerId, BrokerEpoch)>,
    },
    /// Unfences a broker, which can then be elected for the offline partitions that have it in their ELR.
    UnfenceBroker {
        /// The broker.
        broker_id: BrokerId,
        /// The record is skipped if this is stale.
        epoch: BrokerEpoch,
    },
    /// Fences a broker and removes its registration. Its replicas remain assigned.
    UnregisterBroker {
        /// A registered broker.
        broker_id: BrokerId,
    },
    /// Adds or updates a cluster member.
    RegisterNode(NodeImage),
    /// Removes a cluster member, if it exists.
    UnregisterNode {
        /// The node.
        node_id: BrokerId,
    },
    /// Changes ISRs. A change is skipped unless `leader` leads the partition at the given partition epoch. Otherwise it
    /// bumps that epoch, even if its additions are dropped.
    AlterIsr {
        /// The requesting broker.
        leader: BrokerId,
        /// The changes, which apply independently.
        changes: Vec<IsrChange>,
    },
    /// Elects leaders (KIP-460). Partitions where that is not possible or not needed are skipped.
    ElectLeaders {
        /// Whether to elect any unfenced replica of an offline partition, or one that is ahead, instead of the preferred replica.
        is_unclean: bool,
        /// The partitions.
        partitions: Vec<(TopicId, PartitionIndex)>,
    },
    /// Moves leaderships to in-sync followers. The previous leaders stay in the ISR. A transfer is skipped if its epoch is
    /// stale or its successor is not in sync. Requires peer protocol version 2 on all nodes.
    TransferLeaders {
        /// The requesting broker.
        leader: BrokerId,
        /// The transfers, which apply independently.
        transfers: Vec<LeaderTransfer>,
    },
    /// Moves replicas of a broker to other shards. A move is skipped if its epoch is stale. Requires peer protocol version 4 on
    /// all nodes.
    MoveToShards {
        /// The requesting broker.
        broker_id: BrokerId,
        /// The moves, which apply independently.
        moves: Vec<ShardMove>,
    },
    /// Restores [`PartitionAssignment::shards`]. Valid only in a snapshot.
    LoadShards {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: PartitionIndex,
        /// The assignments.
        shards: Vec<ShardAssignment>,
    },
    /// Starts, replaces or cancels a reassignment (KIP-455). Skipped if the partition does not exist.
    Reassign {
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: PartitionIndex,
        /// The new replicas, or `None` to cancel.
        target: Option<Vec<BrokerId>>,
    },
    /// Makes a corrupt replica start again from an empty log. Skipped unless the ISR has another member.
    ResetReplica {
        /// The replica's broker.
        broker_id: BrokerId,
        /// The topic.
        topic_id: TopicId,
        /// The partition.
        partition: PartitionIndex,
        /// The record is skipped unless this is the replica's [`PartitionAssignment::assigned_at`].
        assigned_at: u64,
    },
    /// Sets the cluster-wide `min.insync.replicas` unless it is set. As in Kafka, static values then have no effect,
    /// because all nodes must use the same minimum.
    DefaultMinIsr(u32),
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
    /// Changes a SCRAM credential or a delegation token.
    Credential(CredentialRecord),
    /// Sets or removes a client quota (KIP-546).
    ClientQuota {
        /// The entity.
        entity: QuotaEntity,
        /// The quota key.
        key: String,
        /// The positive quota value, or `None` to remove it.
        value: Option<QuotaLimit>,
    },
    /// Adds an ACL, unless it exists.
    Acl(Arc<AclBinding>),
    /// Removes an ACL, if it exists.
    RemoveAcl(Arc<AclBinding>),
    /// Changes a partition's remote log. Requires [`crate::remote::REMOTE_PEER_VERSION`] on all nodes.
    Remote(Arc<RemoteRecord>),
}

impl BrokerImage {
    /// Returns the record that registers this broker. Ignores `epoch` and `is_fenced`.
    #[must_use]
    pub fn registration(&self, previous: PreviousShutdown) -> MetadataRecord {
        let Self { id, incarnation, endpoints, directory_id, rack, shard_count, .. } = self.clone();
        MetadataRecord::RegisterBroker {
            broker_id: id,
            incarnation,
            endpoints,
            directory_id,
            rack,
            shard_count,
            previous,
        }
    }
}
