//! Metadata record types. See [`crate::encoding`] for their format and [`crate::replay`] for how they apply.
//!
//! Ids, placements and initial epochs are chosen before a record is proposed, which keeps replay deterministic.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_wire::acl::AclBinding;

use crate::broker::{BrokerEndpoint, BrokerImage, NodeImage, PreviousShutdown};
use crate::codec::encoded;
use crate::credentials::CredentialRecord;
use crate::facts::Fact;
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation, PartitionIndex, ProducerId, TopicId};
use crate::partition::{IsrChange, LeaderTransfer, PartitionAssignment, ShardAssignment, ShardMove};
use crate::recovery::LogReport;
use crate::remote::RemoteRecord;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit};

encoded! {
    /// A metadata change. The records of one log entry apply atomically.
    ///
    /// The tag of a record is its kind and the version of its fields.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum MetadataRecord: (u8, u8), else UnknownRecord {
        /// Creates a topic. The name and id must be unused.
        Topic {
            /// The topic name.
            name: String,
            /// The non-zero topic id.
            topic_id: TopicId,
            /// The partitions, with contiguous indexes from 0. Only index, replicas, leader and epochs are stored; the ISR
            /// consists of the replicas that are unfenced when the record is applied.
            partitions: Vec<PartitionAssignment>,
        } = (1, 1),
        /// Adds partitions to a topic.
        AddPartitions {
            /// The topic.
            topic_id: TopicId,
            /// The new partitions, with contiguous indexes following the existing ones.
            partitions: Vec<PartitionAssignment>,
        } = (9, 1),
        /// Deletes a topic and its configs.
        RemoveTopic {
            /// The topic.
            topic_id: TopicId,
        } = (2, 1),
        /// Sets or removes a topic config override.
        TopicConfig {
            /// The topic.
            topic_id: TopicId,
            /// The config name.
            key: String,
            /// The unparsed value, or `None` to remove it.
            value: Option<String>,
        } = (3, 1),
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
        } = (27, 1),
        /// Sets or removes a cluster-wide broker config.
        BrokerConfig {
            /// The config name.
            key: String,
            /// The unparsed value, or `None` to remove it.
            value: Option<String>,
        } = (4, 1),
        /// Sets or removes a per-broker config, which takes precedence over the cluster-wide value.
        PerBrokerConfig {
            /// The broker.
            broker_id: BrokerId,
            /// The config name.
            key: String,
            /// The unparsed value, or `None` to remove it.
            value: Option<String>,
        } = (4, 2),
        /// Allocates `first_producer_id..next_producer_id` to a broker. The block must start at the image's next id, so
        /// only one of two concurrent allocations applies.
        ProducerIdBlock {
            /// The owner.
            broker_id: BrokerId,
            /// The first id of the block.
            first_producer_id: ProducerId,
            /// The exclusive end of the block.
            next_producer_id: ProducerId,
        } = (5, 1),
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
        } = (6, 3),
        /// Treats some replicas of a restarting broker as [`PreviousShutdown::DataLoss`] treats all. Precedes its registration.
        ReplicasLost {
            /// The broker.
            broker_id: BrokerId,
            /// The partitions. Those of which it is no replica are skipped.
            partitions: Vec<(TopicId, PartitionIndex)>,
        } = (22, 1),
        /// Reports a broker's logs for the elections of partitions without a leader. A report for a partition with a leader states
        /// that the leader lacks committed records, and elects the broker if it is a candidate, or else lists it as
        /// [ahead](crate::RecoveryState::ahead). A report is skipped if an epoch is stale. Requires [`crate::Feature::LogRecovery`].
        ReportLogs {
            /// The broker.
            broker_id: BrokerId,
            /// The registration of the reporting process.
            epoch: BrokerEpoch,
            /// The reports, which apply independently.
            reports: Vec<LogReport>,
        } = (30, 1),
        /// Fences brokers: removes them from all ISRs and elects new leaders.
        FenceBrokers {
            /// The brokers. Those with a stale epoch are skipped.
            brokers: Vec<(BrokerId, BrokerEpoch)>,
        } = (12, 1),
        /// Unfences a broker, which can then be elected for the offline partitions that have it in their ELR.
        UnfenceBroker {
            /// The broker.
            broker_id: BrokerId,
            /// The record is skipped if this is stale.
            epoch: BrokerEpoch,
        } = (13, 1),
        /// Fences a broker and removes its registration. Its replicas remain assigned.
        UnregisterBroker {
            /// A registered broker.
            broker_id: BrokerId,
        } = (14, 1),
        /// Adds or updates a cluster member.
        RegisterNode(node: NodeImage) = (15, 1),
        /// Removes a cluster member, if it exists.
        UnregisterNode {
            /// The node.
            node_id: BrokerId,
        } = (16, 1),
        /// Changes ISRs. A change is skipped unless `leader` leads the partition at the given partition epoch. Otherwise it
        /// bumps that epoch, even if its additions are dropped.
        AlterIsr {
            /// The requesting broker.
            leader: BrokerId,
            /// The changes, which apply independently.
            changes: Vec<IsrChange>,
        } = (17, 1),
        /// Elects leaders (KIP-460). Partitions where that is not possible or not needed are skipped.
        ElectLeaders {
            /// Whether to elect any unfenced replica of an offline partition, or one that is ahead, instead of the preferred replica.
            is_unclean: bool,
            /// The partitions.
            partitions: Vec<(TopicId, PartitionIndex)>,
        } = (18, 1),
        /// Moves leaderships to in-sync followers. The previous leaders stay in the ISR. A transfer is skipped if its epoch is
        /// stale or its successor is not in sync.
        TransferLeaders {
            /// The requesting broker.
            leader: BrokerId,
            /// The transfers, which apply independently.
            transfers: Vec<LeaderTransfer>,
        } = (26, 1),
        /// Moves replicas of a broker to other shards. A move is skipped if its epoch is stale.
        MoveToShards {
            /// The requesting broker.
            broker_id: BrokerId,
            /// The moves, which apply independently.
            moves: Vec<ShardMove>,
        } = (28, 1),
        /// Restores [`PartitionAssignment::shards`]. Valid only in a snapshot of release 0.4.0.
        LoadShards {
            /// The topic.
            topic_id: TopicId,
            /// The partition.
            partition: PartitionIndex,
            /// The assignments.
            shards: Vec<ShardAssignment>,
        } = (29, 1),
        /// Starts, replaces or cancels a reassignment (KIP-455). Skipped if the partition does not exist.
        Reassign {
            /// The topic.
            topic_id: TopicId,
            /// The partition.
            partition: PartitionIndex,
            /// The new replicas, or `None` to cancel.
            target: Option<Vec<BrokerId>>,
        } = (19, 1),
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
        } = (20, 1),
        /// Lets a [corrupt](crate::RecoveryState::corrupt) replica follow again, because its log is now a prefix of the leader's.
        /// Requires [`crate::Feature::BatchRepair`].
        ReplicaRepaired {
            /// The replica's broker.
            broker_id: BrokerId,
            /// The record is skipped if this is stale, since a later process may have lost further records.
            epoch: BrokerEpoch,
            /// The topic.
            topic_id: TopicId,
            /// The partition.
            partition: PartitionIndex,
        } = (34, 1),
        /// Starts a leader epoch in which every replica [truncates](crate::RecoveryState::truncations) its log, even below the
        /// high watermark. Requires [`crate::Feature::MirrorEpochs`].
        TruncateLogs {
            /// The topic.
            topic_id: TopicId,
            /// The highest log end offset of each partition, by index.
            ends: Vec<i64>,
        } = (37, 1),
        /// Sets the cluster-wide `min.insync.replicas` unless it is set. As in Kafka, static values then have no effect,
        /// because all nodes must use the same minimum.
        DefaultMinIsr(count: u32) = (21, 1),
        /// Bumps the leader epoch of every partition the broker leads. After an unclean shutdown, this distinguishes new
        /// records from lost ones that had the same offsets.
        RaiseLeaderEpochs {
            /// The leader.
            broker_id: BrokerId,
        } = (7, 1),
        /// Sets a finalized feature level (KIP-584). Level 0 disables the feature.
        FeatureLevel {
            /// The feature.
            name: String,
            /// The level; not negative.
            level: i16,
        } = (8, 1),
        /// Sets or removes a group or client metrics config.
        ResourceConfig {
            /// The resource.
            resource: ConfigResource,
            /// The config name.
            key: String,
            /// The unparsed value, or `None` to remove it.
            value: Option<String>,
        } = (10, 1),
        /// Changes a SCRAM credential or a delegation token.
        Credential(record: CredentialRecord) = (25, 1),
        /// Sets or removes a client quota (KIP-546).
        ClientQuota {
            /// The entity.
            entity: QuotaEntity,
            /// The quota key.
            key: String,
            /// The positive quota value, or `None` to remove it.
            value: Option<QuotaLimit>,
        } = (11, 1),
        /// Adds an ACL, unless it exists.
        Acl(acl: Arc<AclBinding>) = (23, 1),
        /// Removes an ACL, if it exists.
        RemoveAcl(acl: Arc<AclBinding>) = (24, 1),
        /// Changes a partition's remote log.
        Remote(record: Arc<RemoteRecord>) = (32, 1),
        /// Sets or removes a fact.
        Fact(fact: Fact) = (33, 1),
    }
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
