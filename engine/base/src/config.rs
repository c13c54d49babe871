//! Broker, topic, group and client metrics configuration.
//!
//! Each key is one row of a table such as [`BROKER_KEYS`] or [`TOPIC_KEYS`]: name, type, range, default, documentation
//! and setter. Parsing, defaults and DescribeConfigs all derive from these tables.
//!
//! Names are unique within a table, and every default is valid. Keys can be set in any order;
//! [`BrokerConfig::validate`] checks cross-key constraints afterwards.

mod broker;
mod description;
mod dynamic;
mod error;
mod groups;
mod ignored;
mod key;
mod loggers;
mod memory;
mod nearest;
mod resource;
mod topic;
mod undocumented;

pub use broker::{
    AuthorizerConfig, BROKER_KEYS, BrokerConfig, CleanerConfig, ClusterConfig, ConnectionBounds, Endpoint,
    JAAS_FILE_KEY, JournalConfig, Listeners, NamedEndpoint, OAuthConfig, ReplicationConfig, SaslConfig, SaslListener,
    ScrubConfig, Secret, SecurityProtocol, SegmentReads, ShareConfig, TlsRole, TlsSettings, TransactionsConfig,
};
pub use description::{ConfigDescription, ConfigSynonym, describe_broker, describe_cluster, describe_topic};
pub use dynamic::{broker_list_default, is_ignored, is_tls_store_key};
pub use error::{ConfigError, ConfigErrorKind, Hint};
pub use groups::{ConsumerAssignor, GroupsConfig};
pub use key::{ConfigKey, Effect, Kind, Synonym, Value};
pub use loggers::{LOG_LEVELS, LOGGERS, Loggers};
pub use memory::{MEMORY_BYTES_MIN, MemoryBudget};
pub use nearest::nearest;
pub use resource::{
    ClientMetricsConfig, GroupConfig, MatchField, MembershipConfig, ShareOffsetReset, check_group,
    client_metrics_list_default, describe_client_metrics, describe_group, group_list_default, is_ignored_for_groups,
};
pub use topic::{CleanupPolicy, Ratio, TOPIC_KEYS, ThrottledReplicas, TopicBounds, TopicConfig};
pub use undocumented::tolerates_unknown;

#[cfg(test)]
mod tests;
