//! The shard state that tiering borrows.

use alloc::format;
use alloc::vec::Vec;
use core::fmt::Display;

use corelog_base::config::BrokerConfig;
use corelog_base::io::{Action, LogLevel};
use corelog_base::types::{LeaderEpoch, Micros, Now, ShardTopology};
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_storage::{LogStore, PartitionId};
use corelog_wire::ids::TopicId;

/// A partition, whether or not it still exists.
pub(crate) type Key = (TopicId, PartitionIndex);

/// The time after which a proposal is submitted again, or failed work is retried.
pub(crate) const RETRY_DELAY: Micros = Micros::from_secs(1);

/// The shard state that [`crate::Tiering::poll`] borrows.
pub struct Context<'a> {
    /// The time.
    pub now: Now,
    /// The shard's position in its node.
    pub topology: ShardTopology,
    /// The local logs.
    pub logs: &'a mut LogStore,
    /// The metadata.
    pub image: &'a MetadataImage,
    /// The shard's configuration.
    pub config: &'a BrokerConfig,
    /// Whether this process is registered as a broker. Until then its metadata may be old, and it leads nothing.
    pub is_registered: bool,
    /// Tells whether a replica serves as the leader.
    pub is_serving: &'a dyn Fn(PartitionId) -> bool,
    /// Output for the reactor.
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(crate) fn key(&self, id: PartitionId) -> Key {
        let log = self.logs.partition(id);
        (log.topic_id(), PartitionIndex(log.index()))
    }

    /// Returns `None` if the partition's topic is deleted.
    pub(crate) fn leader_epoch(&self, (topic_id, index): Key) -> Option<LeaderEpoch> {
        self.image.partition(topic_id, index).map(|partition| partition.leader_epoch)
    }

    /// Returns whether the metadata names this broker as the leader of a partition.
    pub(crate) fn is_elected(&self, (topic_id, index): Key) -> bool {
        let leader = self.image.partition(topic_id, index).and_then(|partition| partition.leader);
        self.is_registered && leader == Some(BrokerId(self.config.node_id))
    }

    /// Returns whether this shard owns a partition, whose topic may have been deleted.
    pub(crate) fn owns(&self, (topic_id, index): (TopicId, PartitionIndex)) -> bool {
        let Some(partition) = self.image.partition(topic_id, index) else {
            return self.topology.initially_owns(topic_id, index.0);
        };
        self.topology.owner(BrokerId(self.config.node_id), topic_id, partition) == self.topology.shard_id
    }

    /// Returns the memory of the read cache. Uploads use the other half of the budget.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.config.memory.remote as usize / 2
    }

    /// Returns the size that a chunk should have.
    pub(crate) fn chunk_bytes(&self) -> usize {
        self.config.remote.chunk_bytes.min(self.cache_bytes() / 16)
    }

    pub(crate) fn log(&mut self, level: LogLevel, id: PartitionId, message: impl Display) {
        let log = self.logs.partition(id);
        self.actions.push(Action::Log { level, message: format!("{}-{}: {message}", log.topic(), log.index()) });
    }

    /// Logs a message about an object or a directory of the store.
    pub(crate) fn log_store(&mut self, level: LogLevel, key: &str, message: impl Display) {
        self.actions.push(Action::Log { level, message: format!("object store: {key}: {message}") });
    }
}
