//! Broker, topic, group and client metrics configuration.
//!
//! Each key is one row of a table such as [`BROKER_KEYS`] or [`TOPIC_KEYS`]: name, type, range, default, documentation
//! and setter. Parsing, defaults and DescribeConfigs all derive from these tables.
//!
//! Names are unique within a table, and every default is valid. Keys can be set in any order;
//! [`BrokerConfig::validate`] checks cross-key constraints afterwards.
//!
//! # Direction of imports
//!
//! Each module imports only from the rows below its own:
//!
//! | Modules | Contents |
//! |---|---|
//! | `description` | DescribeConfigs entries of all resource types |
//! | `overrides` | Applies the overrides of a topic or group, within the broker's bounds |
//! | `broker` | [`BrokerConfig`]: static and dynamic values, and the defaults of topics and groups |
//! | `groups` | The settings of the group coordinator |
//! | `topic`, `group`, `client_metrics` | The keys and effective values of one resource |
//! | `key`, `memory`, `loggers` | Key definitions and value parsing; the memory budget; log levels |
//! | `error` | Errors, with suggestions from `nearest` |

mod broker;
mod client_metrics;
mod description;
mod error;
mod group;
mod groups;
mod key;
mod loggers;
mod memory;
mod nearest;
mod overrides;
mod topic;

pub use broker::DiskLimits;
pub use broker::{
    AuthorizerConfig, BROKER_KEYS, BalancerMode, BrokerConfig, BrokerValues, CLUSTER_ID_KEY, CleanerConfig,
    ClusterConfig, ClusterIdConfig, ClusterIdError, ConnectionBounds, ControllerDefaults, Endpoint, FetchConfig,
    INITIAL_USERS_KEY, InitialCredential, InternalListeners, JAAS_FILE_KEY, JournalConfig, KerberosConfig,
    ListenerBounds, Listeners, LogDirSet, LogDirsConfig, NamedEndpoint, NetworkConfig, NodeLogin, OAuthConfig,
    ProducersConfig, QuotasConfig, RemoteConfig, RemoteQuota, ReplicationConfig, SaslConfig, SaslListener,
    ScramPassword, ScrubConfig, Secret, SecurityProtocol, SegmentReads, ServicesConfig, ShareConfig, SocketOptions,
    TlsRole, TlsSettings, TopicsConfig, TransactionsConfig, WriteBackPolicy, authenticates, broker_facts,
    broker_list_default, internal_replication_factors, is_ignored, is_tls_store_key, tolerates_unknown,
};
pub use client_metrics::{ClientMetricsConfig, MatchField, client_metrics_list_default};
pub use description::{
    ConfigDescription, ConfigSynonym, describe_broker, describe_client_metrics, describe_cluster, describe_group,
    describe_topic, described_topic_keys, value_at,
};
pub use error::{ConfigError, ConfigErrorKind, Hint};
pub use group::{
    GroupConfig, MembershipConfig, ShareOffsetReset, ShareOrder, group_list_default, is_ignored_for_groups,
};
pub use groups::{ConsumerAssignor, GroupsConfig};
pub use key::{ConfigKey, Effect, Kind, Synonym, Value};
pub use loggers::{LOG_LEVELS, LOGGERS, Loggers};
pub use memory::{MEMORY_BYTES_MIN, MemoryBudget};
pub use nearest::nearest;
pub use overrides::check_group;
pub use topic::{
    CleanupPolicy, KeyPartitioning, LOST_OFFSETS_CONFIG, Ratio, ScheduleConfig, TOPIC_KEYS, ThrottledReplicas,
    TieringConfig, TopicBounds, TopicConfig,
};

#[cfg(test)]
mod tests;
