//! Metadata deltas, which are published to the shards.
//!
//! A delta is the net effect of a whole entry. A topic created and deleted in one entry does not appear, and a created
//! topic includes the configs set in the same entry.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::broker::BrokerImage;
use crate::ids::{BrokerId, MetadataOffset, PartitionIndex, ProducerId, TopicId};
use crate::partition::PartitionAssignment;
use crate::resource::{ConfigResource, QuotaEntity, QuotaLimit};
use crate::topic::TopicImage;

/// The net effect of one log entry. No-op entries yield an empty delta so that shards can track the applied offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataDelta {
    /// The entry's offset. Deltas are delivered in order, without gaps except across a snapshot.
    pub offset: MetadataOffset,
    /// The changes. Topic deletions come first, so that a name is released before it is reused.
    pub changes: Vec<MetadataChange>,
}

/// A single change to the image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataChange {
    /// A topic was deleted. Holds its last state.
    TopicDeleted(Arc<TopicImage>),
    /// A topic was created.
    TopicCreated(Arc<TopicImage>),
    /// An existing topic's config overrides changed.
    TopicConfigChanged {
        /// The updated topic.
        topic: Arc<TopicImage>,
        /// The changed or removed keys, sorted.
        keys: Vec<String>,
    },
    /// Partitions were added to an existing topic.
    PartitionsAdded {
        /// The updated topic.
        topic: Arc<TopicImage>,
        /// The index of the first new partition.
        first: PartitionIndex,
    },
    /// The partition epochs of existing partitions were bumped.
    PartitionsChanged {
        /// The updated topic.
        topic: Arc<TopicImage>,
        /// The affected partitions, sorted.
        partitions: Vec<PartitionIndex>,
        /// Their states before the entry, in the same order.
        previous: Vec<PartitionAssignment>,
    },
    /// A cluster-wide broker config changed.
    BrokerConfigChanged {
        /// The key.
        key: String,
        /// The new value, or `None` if removed.
        value: Option<String>,
    },
    /// A per-broker config changed.
    PerBrokerConfigChanged {
        /// The broker.
        broker_id: BrokerId,
        /// The key.
        key: String,
        /// The new value, or `None` if removed.
        value: Option<String>,
    },
    /// A broker registered, or its registration changed. This includes fencing and unfencing.
    BrokerRegistered(BrokerImage),
    /// A broker's registration was removed.
    BrokerUnregistered(BrokerId),
    /// The remote log of a partition changed. Its topic may have been deleted.
    RemoteLogChanged(TopicId, PartitionIndex),
    /// The demoted brokers changed. Other facts are in no delta: shards look them up in the image.
    DemotionsChanged,
    /// ACLs were added or removed.
    AclsChanged,
    /// The cluster members changed.
    NodesChanged,
    /// All producer ids below this one are allocated.
    NextProducerIdRaised(ProducerId),
    /// A finalized feature level changed. Level 0 means disabled.
    FeatureLevelChanged {
        /// The feature.
        name: String,
        /// The level.
        level: i16,
    },
    /// A group's or client metrics subscription's configs changed.
    ResourceConfigChanged {
        /// The resource.
        resource: ConfigResource,
        /// All remaining overrides.
        configs: BTreeMap<String, String>,
    },
    /// An entity's quotas changed.
    ClientQuotaChanged {
        /// The entity.
        entity: QuotaEntity,
        /// All remaining quotas.
        limits: BTreeMap<String, QuotaLimit>,
    },
}
