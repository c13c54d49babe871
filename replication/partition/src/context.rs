//! The shard state that replication borrows, and the addresses of other brokers' shards.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, Endpoint};
use corelog_base::io::{Action, LogLevel, PeerAddress, PeerTarget};
use corelog_base::types::{Durability, Now, ShardId, ShardTopology};
use corelog_control::metadata::Metadata;
use corelog_metadata::controller::allows_unclean_election;
use corelog_metadata::ids::{BrokerEpoch, BrokerId, PartitionIndex};
use corelog_metadata::{MetadataImage, PartitionAssignment};
use corelog_storage::LogStore;
use corelog_storage::log::partition_log::PartitionLog;
use corelog_wire::ids::TopicId;

/// The shard state that replication borrows for the duration of one event.
pub struct ReplicaContext<'a> {
    pub(crate) now: Now,
    pub(crate) topology: ShardTopology,
    pub(crate) logs: &'a mut LogStore,
    pub(crate) image: &'a MetadataImage,
    /// The epoch of this process's registration. Until it has one, no replica leads or follows.
    pub(crate) broker_epoch: Option<BrokerEpoch>,
    pub(crate) config: &'a BrokerConfig,
    /// Output for the reactor.
    pub actions: &'a mut Vec<Action>,
}

impl<'a> ReplicaContext<'a> {
    /// Borrows the state for an event at time `now`.
    #[inline]
    pub fn new(
        now: Now,
        topology: ShardTopology,
        logs: &'a mut LogStore,
        metadata: &'a Metadata,
        config: &'a BrokerConfig,
        actions: &'a mut Vec<Action>,
    ) -> Self {
        Self { now, topology, logs, image: metadata.image(), broker_epoch: metadata.broker_epoch(), config, actions }
    }

    /// Emits a line to the broker's log.
    pub(crate) fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }

    /// Returns the shard of this node that owns a partition.
    pub(crate) fn owner(&self, topic_id: TopicId, partition: &PartitionAssignment) -> ShardId {
        self.topology.owner(BrokerId(self.config.node_id), topic_id, partition)
    }

    /// Returns whether the settings of a log's topic accept the loss of committed records.
    pub(crate) fn accepts_loss(&self, log: &PartitionLog) -> bool {
        let Some(topic) = self.image.topic_by_id(log.topic_id()) else { return true };
        let by_default = self.config.replication.unclean_election_default;
        log.config().durability != Durability::Fsync
            || allows_unclean_election(self.image, topic, BrokerId(self.config.node_id), by_default)
    }

    /// Returns whether a log is listed as ahead of its leader's, and must be kept until the operator decides.
    pub(crate) fn awaits_operator(&self, log: &PartitionLog) -> bool {
        let partition = self.image.partition(log.topic_id(), PartitionIndex(log.index()));
        partition.is_some_and(|it| it.recovery.ahead.contains(&BrokerId(self.config.node_id)))
            && !self.accepts_loss(log)
    }

    /// Returns this shard's share of a node-wide rate.
    pub(crate) fn per_shard(&self, rate: u64) -> u64 {
        rate / u64::from(self.topology.shard_count)
    }
}

/// The shard that serves a partition in one registration of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LeaderShard {
    pub(crate) broker: BrokerId,
    pub(crate) broker_epoch: BrokerEpoch,
    pub(crate) shard: ShardId,
}

impl LeaderShard {
    /// Returns `None` if the partition has no leader.
    pub(crate) fn of(image: &MetadataImage, topic_id: TopicId, partition: &PartitionAssignment) -> Option<Self> {
        Self::on(image, partition.leader?, topic_id, partition)
    }

    /// Returns the shard of `broker` that owns the partition, whether or not it leads.
    pub(crate) fn on(
        image: &MetadataImage,
        broker: BrokerId,
        topic_id: TopicId,
        partition: &PartitionAssignment,
    ) -> Option<Self> {
        let broker = image.brokers().get(&broker)?;
        let topology = ShardTopology { shard_count: broker.shard_count, ..ShardTopology::SINGLE };
        Some(Self {
            broker: broker.id,
            broker_epoch: broker.epoch,
            shard: topology.owner(broker.id, topic_id, partition),
        })
    }

    /// Returns the broker's inter-broker listener if both nodes replicate through one, and otherwise its peer address.
    pub(crate) fn address(self, image: &MetadataImage, config: &BrokerConfig) -> Option<PeerAddress> {
        let node = image.nodes().get(&self.broker)?;
        let inter_broker = config
            .internal_listeners()
            .and_then(|own| image.replication_endpoint(node.id, own.inter_broker.as_deref()));
        let endpoint = match inter_broker {
            Some(listener) => Endpoint { host: listener.host.clone(), port: listener.port },
            None => Endpoint { host: node.peer_host.clone(), port: node.peer_port },
        };
        let is_inter_broker = inter_broker.is_some();
        Some(PeerAddress { node: Some(node.id), endpoint, is_inter_broker, target: PeerTarget::Shard(self.shard) })
    }
}
