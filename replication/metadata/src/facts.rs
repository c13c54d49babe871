//! Facts: state that a node publishes for the others, and that replay only stores.
//!
//! A setting is absent while it has its default value.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::encoded;
use crate::ids::{BrokerEpoch, BrokerId, DirectoryId, Incarnation, MetadataOffset, PartitionIndex, TopicId};

/// Declares each fact's tag, its variant of [`Fact`] and its field of [`Facts`].
macro_rules! facts {
    (
        keyed { $($(#[$map_doc:meta])* $map_tag:literal $keyed:ident, $map:ident: $key:ty => $map_value:ty;)* }
        single { $($(#[$doc:meta])* $tag:literal $single:ident, $field:ident: $value:ty;)* }
    ) => {
        encoded! {
            /// Sets one of the [`Facts`], or removes it if the value is `None`.
            #[derive(Clone, Debug, PartialEq, Eq)]
            pub enum Fact: u8, else InvalidFlag {
                $($(#[$map_doc])* $keyed(key: $key, value: Option<$map_value>) = $map_tag,)*
                $($(#[$doc])* $single(value: Option<$value>) = $tag,)*
            }
        }

        /// The facts in a metadata image. Those of a broker outlive its registration.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Facts {
            $($(#[$map_doc])* pub $map: BTreeMap<$key, $map_value>,)*
            $($(#[$doc])* pub $field: Option<$value>,)*
        }

        impl Facts {
            /// Returns whether applying `fact` would change nothing.
            #[must_use]
            pub fn contains(&self, fact: &Fact) -> bool {
                match fact {
                    $(Fact::$keyed(key, value) => self.$map.get(key) == value.as_ref(),)*
                    $(Fact::$single(value) => self.$field == *value,)*
                }
            }

            /// Applies `fact`, and returns the fact that undoes it.
            pub(crate) fn replace(&mut self, fact: Fact) -> Fact {
                match fact {
                    $(Fact::$keyed(key, Some(value)) => Fact::$keyed(key, self.$map.insert(key, value)),)*
                    $(Fact::$keyed(key, None) => Fact::$keyed(key, self.$map.remove(&key)),)*
                    $(Fact::$single(value) => Fact::$single(core::mem::replace(&mut self.$field, value)),)*
                }
            }

            /// Returns the facts that are set.
            pub(crate) fn into_list(self) -> Vec<Fact> {
                let mut list = Vec::new();
                $(list.extend(self.$map.into_iter().map(|(key, value)| Fact::$keyed(key, Some(value))));)*
                $(list.extend(self.$field.map(|value| Fact::$single(Some(value))));)*
                list
            }
        }
    };
}

facts! {
    keyed {
        /// A broker's static `cordoned.log.dirs`.
        1 CordonedLogDirs, cordoned_log_dirs: BrokerId => String;
        /// A broker's number of log directories, unless that is 1.
        2 LogDirCount, log_dir_counts: BrokerId => u32;
        /// The listener on which a broker accepts replicas, unless that is a peer listener.
        3 InterBrokerListener, inter_broker_listeners: BrokerId => String;
        /// A broker's `offsets.topic.replication.factor`.
        4 OffsetsFactor, offsets_factors: BrokerId => u16;
        /// A broker's `transaction.state.log.replication.factor`.
        5 TransactionStateFactor, transaction_state_factors: BrokerId => u16;
        /// A broker's `share.coordinator.state.topic.replication.factor`.
        6 ShareStateFactor, share_state_factors: BrokerId => u16;
        /// The reason for which a broker is [demoted](crate::demotion).
        7 Demotion, demotions: BrokerId => String;
        /// The replicas in a broker's failed log directories.
        8 OfflineReplicas, offline_replicas: BrokerId => OfflineReplicas;
        /// A partition that an operator has reassigned, with the brokers that it was moved from.
        9 Pin, pins: (TopicId, PartitionIndex) => Vec<(BrokerId, BrokerEpoch)>;
        /// The corrupt records of a replica for which its broker has found no intact copy.
        16 Unrepaired, unrepaired: (BrokerId, (TopicId, PartitionIndex)) => Vec<UnrepairedRange>;
    }
    single {
        /// The active controller's `num.partitions`.
        10 NumPartitions, num_partitions: i32;
        /// The active controller's `default.replication.factor`.
        11 DefaultReplicationFactor, default_replication_factor: i16;
        /// The active controller's `delete.topic.enable`.
        12 DeleteTopics, delete_topics: bool;
        /// The most recent branch points, oldest first.
        13 BranchPoints, branch_points: Vec<BranchPoint>;
        /// The feature levels that an adopted cluster had under Kafka.
        14 KafkaFeatures, kafka_features: BTreeMap<String, i16>;
        /// The key of the object that identifies the object store.
        15 StoreIdentity, store_identity: String;
    }
}

encoded! {
    /// The offline replicas of one registration of a broker. The next registration makes them obsolete.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct OfflineReplicas {
        /// The data directory and the incarnation that registered.
        pub registration: (DirectoryId, Incarnation),
        /// The identity of each replica, by topic id and partition.
        pub replicas: BTreeMap<(TopicId, i32), u64>,
    }
}

encoded! {
    /// A position from which another history may have continued too.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct BranchPoint {
        /// The last entry before the branch.
        pub offset: MetadataOffset,
        /// The term of that entry.
        pub term: u64,
        /// Unix time in milliseconds. It tells two starts from the same backup apart.
        pub wall_ms: i64,
        /// Whether the quorum was forced, so that no later offset or epoch is also used by another history.
        pub is_forced: bool,
    }
}

encoded! {
    /// Consecutive offsets that a replica cannot read.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct UnrepairedRange {
        /// The first offset.
        pub start: i64,
        /// The offset after the last one.
        pub end: i64,
        /// Whether every other replica, and the object store, is known to lack them too.
        pub is_lost: bool,
    }
}
