//! Effective broker configuration: setting keys, derived values and cross-key validation.

mod authorizer;
mod cluster;
mod cluster_id;
mod dynamic;
mod groups;
mod ignored;
mod initial_users;
mod internal_listeners;
mod keys;
mod listeners;
mod log_dirs;
mod per_listener;
mod remote;
mod requests;
mod roles;
mod sasl;
mod services;
mod share;
mod sockets;
mod timeouts;
mod tls;
mod transactions;
mod undocumented;
mod values;

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use authorizer::AUTHORIZER_KEYS;
pub use authorizer::AuthorizerConfig;
use cluster::{CLUSTER_KEYS, MembershipKeys};
pub use cluster::{ClusterConfig, Secret};
use cluster_id::CLUSTER_ID_KEYS;
pub use cluster_id::{CLUSTER_ID_KEY, ClusterIdConfig, ClusterIdError};
pub(super) use dynamic::{Values, is_dynamic};
pub use dynamic::{broker_list_default, is_ignored, is_tls_store_key};
use groups::{GROUP_COORDINATOR_KEYS, GROUP_DEFAULT_KEYS};
use initial_users::INITIAL_USER_KEYS;
pub use initial_users::{INITIAL_USERS_KEY, InitialCredential, ScramPassword};
pub use internal_listeners::{InternalListeners, NodeLogin};
pub use keys::BROKER_KEYS;
use keys::{JOURNAL_FILE_BYTES_MAX, JOURNAL_FILE_BYTES_MIN};
pub use listeners::{Listeners, NamedEndpoint, SecurityProtocol};
use log_dirs::LOG_DIR_KEYS;
pub use log_dirs::{LogDirSet, LogDirsConfig};
pub(super) use per_listener::ListenerKey;
use remote::REMOTE_KEYS;
pub use remote::{RemoteConfig, RemoteQuota};
use requests::REQUEST_KEYS;
pub use requests::{FetchConfig, ProducersConfig, QuotasConfig, TopicsConfig};
pub use roles::{ControllerDefaults, broker_facts, internal_replication_factors};
use sasl::SASL_KEYS;
pub use sasl::{JAAS_FILE_KEY, KerberosConfig, OAuthConfig, SaslConfig, SaslListener};
use services::SERVICE_KEYS;
pub use services::ServicesConfig;
use share::SHARE_KEYS;
pub use share::ShareConfig;
use sockets::SOCKET_KEYS;
pub use sockets::{ConnectionBounds, ListenerBounds, NetworkConfig, SocketOptions};
use timeouts::{TIMEOUT_KEYS, TimeoutKeys};
pub(super) use tls::is_reloadable;
use tls::{TLS_KEYS, check_client_auth_prefixes, unknown_listener};
pub use tls::{TlsRole, TlsSettings, authenticates};
use transactions::TRANSACTION_KEYS;
pub use transactions::TransactionsConfig;
pub(super) use undocumented::is_broker_key;
pub use undocumented::tolerates_unknown;
pub use values::BrokerValues;

use super::error::{ConfigError, ConfigErrorKind, Hint};
use super::group::GroupConfig;
use super::groups::GroupsConfig;
use super::key::{ConfigKey, Effect, Value, find, set_defaults};
use super::memory::{MEMORY_BYTES_MIN, MemoryBudget};
use super::topic::{Ratio, TOPIC_KEYS, TopicBounds, TopicConfig};
use crate::limits;
use crate::types::{Micros, SHARDS_MAX};

/// A host and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Host name or IP address, without brackets. Empty to bind all interfaces or advertise the host name.
    pub host: String,
    /// Port; 0 selects a free one.
    pub port: u16,
}

impl Endpoint {
    /// Parses `HOST:PORT`, or `[ADDRESS]:PORT` for IPv6.
    pub fn parse(text: &str) -> Result<Self, ConfigErrorKind> {
        let malformed = || ConfigErrorKind::Malformed(text.into(), "HOST:PORT, such as 127.0.0.1:9092 or [::1]:9092");
        let (host, port) = text.trim().rsplit_once(':').ok_or_else(malformed)?;
        let host = match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').ok_or_else(malformed)?,
            None if host.contains([':', '/', ' ']) => return Err(malformed()),
            None => host,
        };
        Ok(Self { host: host.to_owned(), port: port.parse().map_err(|_| malformed())? })
    }

    /// Returns `true` for `0.0.0.0` and `::`, which cannot be advertised to clients.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host.as_str(), "0.0.0.0" | "::")
    }

    /// Returns `true` for `localhost` or a loopback address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse().is_ok_and(|address: core::net::IpAddr| address.is_loopback())
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// Replication and fail-over settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// `broker.rack`.
    pub rack: Option<String>,
    /// `broker.heartbeat.interval.ms`. See [`Self::heartbeat_interval`] for the value in effect.
    pub heartbeat_interval_ms: u64,
    /// `broker.session.timeout.ms`. See [`Self::session_timeout`] for the value in effect.
    pub session_timeout_ms: u64,
    timeouts: TimeoutKeys,
    /// `replica.lag.time.max.ms`.
    pub replica_lag_time_max_ms: u64,
    /// `controlled.shutdown.enable`.
    pub controlled_shutdown: bool,
    /// `auto.leader.rebalance.enable`.
    pub auto_leader_rebalance: bool,
    /// `leader.imbalance.check.interval.seconds`, in milliseconds.
    pub leader_imbalance_check_ms: u64,
    /// `unclean.leader.election.enable`: the default for topics without an override.
    pub unclean_election_default: bool,
    /// `offsets.topic.replication.factor`: the replica count that internal topics grow to.
    pub internal_replication_factor: usize,
    /// Whether `replica.selector.class` directs consumers to a replica in their rack (KIP-392).
    pub is_rack_aware_selector: bool,
    /// `leader.replication.throttled.rate`, in bytes per second for the whole node.
    pub leader_throttle: Option<u64>,
    /// `follower.replication.throttled.rate`, in bytes per second for the whole node.
    pub follower_throttle: Option<u64>,
    /// `corelog.demotion.enable`.
    pub is_demotion_enabled: bool,
    /// `corelog.shard.balance.interval.ms`; 0 disables moves between shards.
    pub shard_balance_interval_ms: u64,
    /// `corelog.balancer.mode`.
    pub balancer_mode: BalancerMode,
    /// `corelog.balancer.node.timeout.ms`.
    pub balancer_node_timeout_ms: u64,
}

/// Whether the controller moves replicas between brokers by itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BalancerMode {
    /// It does not, and keeps no record of manual reassignments.
    #[default]
    Off,
    /// It does.
    On,
    /// It starts no further move.
    Paused,
}

impl BalancerMode {
    /// The config key.
    pub const KEY: &str = "corelog.balancer.mode";

    /// Returns the mode for a valid value of the key.
    #[must_use]
    pub fn of(value: &str) -> Self {
        match value.trim() {
            "on" => Self::On,
            "paused" => Self::Paused,
            _ => Self::Off,
        }
    }
}

/// Journal sizing. File sizes are fixed when the data directory is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// The length of a journal file in bytes.
    pub file_bytes: u64,
    /// Maximum number of files in a shard's journal that recovery replays.
    pub files_max: usize,
    /// `corelog.journal.backlog.max.bytes`, per shard. `u64::MAX` leaves disk space as the limit, and 0 disables the backlog.
    pub backlog_bytes_max: u64,
    /// `corelog.journal.erase.max.ms`.
    pub erase_deadline: Option<Micros>,
    /// Least time for which a shard's journal keeps unneeded files above `files_max`.
    pub shrink_delay: Micros,
    /// Size of a metadata log file.
    pub metadata_file_bytes: u64,
    /// Maximum number of metadata log files.
    pub metadata_files_max: usize,
}

/// Log cleaner settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanerConfig {
    /// `log.cleaner.enable`.
    pub is_enabled: bool,
    /// `log.cleaner.backoff.ms`.
    pub backoff_ms: u64,
    /// `log.cleaner.dedupe.buffer.size`: offset map size, further capped by the shard's memory budget.
    pub offset_map_bytes: u64,
    /// `log.cleaner.io.buffer.load.factor`: maximum load factor of the offset map.
    pub load_factor: Ratio,
    /// `log.cleaner.io.buffer.size`: half of it is read at a time.
    pub buffer_bytes: u64,
    /// `log.cleaner.io.max.bytes.per.second`, read and written; `u64::MAX` for no limit.
    pub bytes_per_second: u64,
}

/// The stated limits of each device. A value of 0 is estimated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskLimits {
    /// `corelog.disk.bytes.per.second`.
    pub bytes_per_second: u64,
    /// `corelog.disk.operations.per.second`.
    pub operations_per_second: u64,
}

/// Scrubber settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// `corelog.scrub.bytes.per.second`, per shard; 0 disables the scrubber.
    pub bytes_per_second: u64,
    /// `corelog.scrub.interval.ms`: the least time between the starts of two passes.
    pub interval_ms: u64,
}

/// Read path for data outside the tail cache (`corelog.segment.reads`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentReads {
    /// Bypass the page cache and verify each batch before sending it.
    Direct,
    /// Read through the page cache, and splice verified ranges from it to connections without TLS.
    Splice,
}

/// When records are written from the journal to their segment files (`corelog.write.back`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteBackPolicy {
    /// Whenever the device has spare bandwidth.
    Spare,
    /// Only when something needs the files, so that records with a short retention are written once.
    Required,
}

/// The journal needs one active file, one under write-back and one spare.
const JOURNAL_FILE_COUNT_MIN: u64 = 3;
/// Journal files are named with four decimal digits.
const JOURNAL_FILE_COUNT_MAX: u64 = 9_999;
const METADATA_FILES_MAX: usize = 4;
const JOURNAL_FILE_BYTES_STEP: u64 = 4096;
/// The fragments of a batch of this many file sizes fit into the largest ring, even at the smallest file size.
const BATCH_JOURNAL_FILES_MAX: u64 = 1_000;
/// Largest difference in length between an unknown key and a suggestion.
const MISSPELLING_BYTES_MAX: usize = 4;
/// Exclusive. Kafka has the same minimum per cleaner thread.
const OFFSET_MAP_BYTES_MIN: u64 = 1 << 20;

/// Effective configuration of a broker: the settings of each component. Clones share no state.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// `node.id`.
    pub node_id: i32,
    /// The chosen cluster id.
    pub cluster_id: ClusterIdConfig,
    /// The settings for reaching other nodes; `None` if the node admits none. See [`Self::derive_cluster`].
    pub cluster: Option<ClusterConfig>,
    /// The loopback address of the controller listener of a node that admits no others, and serves only Kafka clients
    /// there. Port 0 is replaced by the bound port before recovery.
    pub client_only_controller: Option<Endpoint>,
    /// Replication and fail-over settings.
    pub replication: ReplicationConfig,
    /// `listeners` and related keys.
    pub listeners: Listeners,
    /// The log directories and their state.
    pub log_dirs: LogDirsConfig,
    /// Creation, deletion and description of topics.
    pub topics: TopicsConfig,
    /// Client connections and the size of their requests.
    pub network: NetworkConfig,
    /// Limits of Fetch requests.
    pub fetch: FetchConfig,
    /// Log cleaner settings.
    pub cleaner: CleanerConfig,
    /// `corelog.segment.reads`.
    pub segment_reads: SegmentReads,
    /// `corelog.write.back`.
    pub write_back: WriteBackPolicy,
    /// Scrubber settings.
    pub scrub: ScrubConfig,
    /// The stated limits of each device.
    pub disk_limits: DiskLimits,
    /// `corelog.syncfs.partitions.min`: partition count at which write-back switches to `syncfs`.
    pub syncfs_partitions_min: usize,
    /// `log.retention.check.interval.ms`.
    pub retention_check_interval_ms: u64,
    /// Retention of the state of idempotent producers.
    pub producers: ProducersConfig,
    /// `corelog.schedule.memory.bytes`, for the whole node, or `None` to derive it from the memory budget.
    pub schedule_memory_bytes: Option<u64>,
    /// Sample windows of quotas.
    pub quotas: QuotasConfig,
    /// `telemetry.max.bytes`.
    pub telemetry_bytes_max: usize,
    /// Consumer groups and their committed offsets.
    pub groups: GroupsConfig,
    /// ACL enforcement.
    pub authorizer: AuthorizerConfig,
    /// SASL and delegation tokens.
    pub sasl: SaslConfig,
    /// Transactional producers.
    pub transactions: TransactionsConfig,
    /// Share coordinator settings.
    pub share: ShareConfig,
    /// The schema registry and the HTTP gateway.
    pub services: ServicesConfig,
    /// Tiered storage.
    pub remote: RemoteConfig,
    /// `corelog.memory.bytes`, divided by purpose.
    pub memory: MemoryBudget,
    /// `corelog.memory.touch`: prefault the tail cache at startup.
    pub touch_memory: bool,
    /// Journal sizing.
    pub journal: JournalConfig,
    /// Configuration of a topic without overrides.
    pub topic_defaults: TopicConfig,
    /// The values from which the other fields are derived.
    pub values: BrokerValues,
    membership: MembershipKeys,
    segment_bytes_min: u64,
    journal_files_max: Option<usize>,
    unused: BTreeSet<String>,
}

impl Default for BrokerConfig {
    fn default() -> Self {
        let mut config = Self {
            node_id: 0,
            cluster_id: ClusterIdConfig::default(),
            cluster: None,
            client_only_controller: None,
            replication: ReplicationConfig::default(),
            listeners: Listeners::default(),
            log_dirs: LogDirsConfig::default(),
            topics: TopicsConfig::default(),
            network: NetworkConfig::default(),
            fetch: FetchConfig::default(),
            cleaner: CleanerConfig {
                is_enabled: false,
                backoff_ms: 0,
                offset_map_bytes: 0,
                load_factor: Ratio::default(),
                buffer_bytes: 0,
                bytes_per_second: 0,
            },
            segment_reads: SegmentReads::Splice,
            write_back: WriteBackPolicy::Spare,
            scrub: ScrubConfig { bytes_per_second: 4 << 20, interval_ms: 604_800_000 },
            disk_limits: DiskLimits::default(),
            syncfs_partitions_min: 0,
            retention_check_interval_ms: 0,
            producers: ProducersConfig::default(),
            schedule_memory_bytes: None,
            quotas: QuotasConfig::default(),
            telemetry_bytes_max: 0,
            groups: GroupsConfig::default(),
            authorizer: AuthorizerConfig::default(),
            sasl: SaslConfig::default(),
            transactions: TransactionsConfig::default(),
            share: ShareConfig::default(),
            services: ServicesConfig::default(),
            remote: RemoteConfig::default(),
            memory: MemoryBudget::from_total(0),
            touch_memory: false,
            journal: JournalConfig {
                file_bytes: 1,
                files_max: 0,
                backlog_bytes_max: u64::MAX,
                erase_deadline: None,
                shrink_delay: Micros(0),
                metadata_file_bytes: 0,
                metadata_files_max: METADATA_FILES_MAX,
            },
            topic_defaults: TopicConfig::defaults(TopicBounds::default()),
            membership: MembershipKeys::default(),
            segment_bytes_min: 0,
            journal_files_max: None,
            values: BrokerValues::default(),
            unused: BTreeSet::new(),
        };

        set_defaults(BROKER_KEYS, &mut config);
        set_defaults(LOG_DIR_KEYS, &mut config);
        set_defaults(REQUEST_KEYS, &mut config);
        set_defaults(SOCKET_KEYS, &mut config);
        set_defaults(AUTHORIZER_KEYS, &mut config);
        set_defaults(CLUSTER_KEYS, &mut config);
        set_defaults(SASL_KEYS, &mut config);
        set_defaults(TRANSACTION_KEYS, &mut config);
        set_defaults(GROUP_COORDINATOR_KEYS, &mut config);
        set_defaults(SHARE_KEYS, &mut config);
        set_defaults(REMOTE_KEYS, &mut config);
        config.derive();
        config
    }
}

impl Default for TopicConfig {
    /// Returns the configuration of a topic without overrides on a broker with the default configuration.
    fn default() -> Self {
        BrokerConfig::default().topic_defaults
    }
}

impl BrokerConfig {
    /// Sets a static value. Kafka keys that have no effect are accepted and listed by [`Self::unused`].
    ///
    /// # Errors
    /// Fails if the key is unknown or the value is invalid.
    pub fn set(&mut self, name: &str, text: &str) -> Result<(), ConfigError> {
        let name = name.trim();
        if let Some(key) = ListenerKey::parse(name) {
            self.values.per_listener.insert(key.name.clone(), key.value(text)?);
            if !key.is_honoured() {
                self.unused.insert(key.name);
            }
            self.derive();
            return Ok(());
        }

        let Some(row) = row(name) else {
            if !undocumented::is_accepted(name) {
                return Err(unknown(name));
            }
            // The engine applies the providers while it loads the file.
            if !name.starts_with("config.providers.") {
                self.unused.insert(name.to_owned());
            }
            return Ok(());
        };

        self.values.explicit.insert(row.name, row.parse(text)?);
        if has_no_effect(row) {
            self.unused.insert(name.to_owned());
        }
        self.apply_key(row.name)?;
        self.derive();
        Ok(())
    }

    /// Checks cross-key constraints. Call after the last [`Self::set`].
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.check_constraints()?;
        check_client_auth_prefixes(self)?;
        self.remote.check()?;
        for key in ["alter.config.policy.class.name", "create.topic.policy.class.name"] {
            if self.values.explicit(key).is_some_and(|class| !class.is_empty()) {
                return Err(ConfigError::new(key, "Java classes cannot be loaded; remove this key, and use ACLs"));
            }
        }
        SaslListener::all(self).map(drop)
    }

    /// Like [`Self::validate`], except for the SASL listeners, which dynamic values do not affect.
    pub(super) fn check_constraints(&self) -> Result<(), ConfigError> {
        self.topic_defaults.check(|_| true).map_err(with_broker_key)?;
        if self.topic_defaults.retention_ms == 0 {
            let message = "0 would delete all records immediately; use -1 for unlimited retention";
            return Err(ConfigError::new("log.retention.ms", message));
        }

        for (key, step) in [
            ("corelog.journal.file.bytes", self.journal.file_bytes),
            ("corelog.metadata.journal.file.bytes", self.journal.metadata_file_bytes),
        ] {
            if step % JOURNAL_FILE_BYTES_STEP != 0 {
                return Err(ConfigError::new(key, format!("{step} is not a multiple of {JOURNAL_FILE_BYTES_STEP}")));
            }
        }

        groups::check_defaults(&self.groups.defaults)?;
        let threads = self.values.effective_value("log.cleaner.threads").map_or(1, Value::number).max(1);
        if self.cleaner.offset_map_bytes / threads.unsigned_abs() <= OFFSET_MAP_BYTES_MIN {
            let message = "must be greater than 1 MiB for each of log.cleaner.threads";
            return Err(ConfigError::new("log.cleaner.dedupe.buffer.size", message));
        }

        let ConnectionBounds { total_max, rate_max, .. } = self.network.connections;
        for (key, max) in [("max.connections", total_max), ("max.connection.creation.rate", rate_max)] {
            if max == 0 {
                return Err(ConfigError::new(key, "0 would reject all connections"));
            }
        }
        if self.network.connections.per_ip_max == 0 && self.network.connections.per_ip_overrides.is_empty() {
            let message = "can be 0 only if max.connections.per.ip.overrides is set";
            return Err(ConfigError::new("max.connections.per.ip", message));
        }

        if self.values.is_set("inter.broker.listener.name") && self.values.is_set("security.inter.broker.protocol") {
            let message = "conflicts with security.inter.broker.protocol; set only one of them";
            return Err(ConfigError::new("inter.broker.listener.name", message));
        }

        // A dedicated controller serves no clients.
        if self.values.has_role("broker") {
            self.listeners.check(&self.values.inter_broker_name())?;
        }
        Ok(())
    }

    /// Checks that the memory budget allows `message.max.bytes`. A failure is only worth a warning.
    pub fn check_message_bytes(&self) -> Result<(), ConfigError> {
        self.topic_defaults.check_message_bytes().map_err(with_broker_key)
    }

    /// Uses the journal file sizes of an existing data directory, overriding the configured ones.
    ///
    /// # Errors
    /// Fails if a size is out of range or conflicts with other settings.
    pub fn use_journal_files(&mut self, file_bytes: u64, metadata_file_bytes: u64) -> Result<(), ConfigError> {
        let valid_range = JOURNAL_FILE_BYTES_MIN as u64..=JOURNAL_FILE_BYTES_MAX as u64;
        for (key, bytes) in
            [("corelog.journal.file.bytes", file_bytes), ("corelog.metadata.journal.file.bytes", metadata_file_bytes)]
        {
            if !valid_range.contains(&bytes) {
                return Err(ConfigError::new(key, format!("invalid file size {bytes} in the superblock")));
            }
        }

        self.journal.file_bytes = file_bytes;
        self.journal.metadata_file_bytes = metadata_file_bytes;
        self.derive();
        self.validate()
    }

    /// Checks that the memory budget is sufficient for `shards` shards.
    pub fn check_shards(&self, shards: u32) -> Result<(), ConfigError> {
        let needed = u64::from(shards) * MEMORY_BYTES_MIN;
        if self.memory.total >= needed {
            return Ok(());
        }

        let available = self.memory.total >> 20;
        let per_shard = MEMORY_BYTES_MIN >> 20;
        let needed = needed >> 20;
        let message = format!(
            "{available} MiB are not enough for {shards} shards at {per_shard} MiB each; raise --memory to \
             {needed} MiB or lower --cores"
        );
        Err(ConfigError::new("corelog.memory.bytes", message))
    }

    /// Returns the default shard count: one per core, limited by the memory budget.
    #[must_use]
    pub fn shards_for(&self, cores: usize) -> u32 {
        let memory_limit = usize::try_from(self.memory.total / MEMORY_BYTES_MIN).unwrap_or(usize::MAX);
        cores.min(memory_limit).clamp(1, SHARDS_MAX as usize) as u32
    }

    /// Returns the configuration of one of `shards` shards. Memory and the default journal size are divided evenly; the
    /// frame budget stays node-wide.
    #[must_use]
    pub fn for_shard(mut self, shards: u32) -> Self {
        assert!(shards > 0, "a node has at least one shard");
        if shards == 1 {
            return self;
        }
        self.memory = self.memory.per_shard(u64::from(shards));
        self.derive();
        self
    }

    /// Returns the interval at which logs are checked for expired segments and producers, in milliseconds. One pass does
    /// both, so the shorter of the two settings applies.
    #[must_use]
    pub fn expiration_check_interval_ms(&self) -> u64 {
        let producers = self.values.effective_value("producer.id.expiration.check.interval.ms");
        producers.map_or(u64::MAX, Value::unsigned).min(self.retention_check_interval_ms)
    }

    /// Returns the node's partition limit, derived from the memory budget.
    #[must_use]
    pub fn partitions_max(&self) -> usize {
        let capacity = self.memory.total / limits::PARTITIONS_MEMORY_DIVISOR / limits::PARTITION_BYTES;
        usize::try_from(capacity).unwrap_or(usize::MAX).clamp(limits::PARTITION_LIMIT_MIN, limits::PARTITIONS_MAX)
    }

    /// Returns the keys that were set but have no effect.
    pub fn unused(&self) -> impl Iterator<Item = &str> {
        let orphans = self.values.per_listener.keys().filter(|key| unknown_listener(self, key).is_some());
        let keys = self.unused.iter().chain(orphans.filter(|key| !self.unused.contains(*key)));
        let has_unused_dir = self.log_dirs.has_unused_metadata_log_dir(&self.values);
        keys.map(String::as_str).chain(has_unused_dir.then_some(log_dirs::METADATA_LOG_DIR))
    }

    /// Like [`BrokerValues::explicit`], but treats `node.id` and `broker.id` as aliases.
    pub(super) fn static_value(&self, name: &str) -> Option<String> {
        let is_id = |name: &str| matches!(name, "node.id" | "broker.id");
        if is_id(name) && self.values.explicit.keys().any(|set| is_id(set)) {
            return Some(self.node_id.to_string());
        }
        self.values.explicit(name)
    }

    /// Applies a key's effective value, or its default.
    pub(super) fn apply_key(&mut self, name: &'static str) -> Result<(), ConfigError> {
        let row = row(name).expect("key is known");
        match &row.effect {
            Effect::Field(set) => {
                let value = match (self.values.effective_value(name), row.default) {
                    (Some(value), _) => value.clone(),
                    (None, Some(default)) => row.parse(default)?,
                    (None, None) => return Ok(()),
                };
                set(self, &value).map_err(|kind| ConfigError::new(name, kind))
            }
            Effect::TopicDefault => self.set_topic_default(name),
            Effect::Ignored => Ok(()),
        }
    }

    /// Recomputes the topic defaults that have `name` as a synonym.
    fn set_topic_default(&mut self, name: &str) -> Result<(), ConfigError> {
        for row in TOPIC_KEYS.iter().filter(|row| row.synonyms.iter().any(|synonym| synonym.name == name)) {
            let Some(text) = self.values.topic_default(row) else { continue };
            // The topic key's range may differ from the broker key's.
            let value = row.parse(&text).map_err(|error| ConfigError::new(name, error.kind))?;
            self.topic_defaults.apply(row, &value).map_err(|error| ConfigError::new(name, error.kind))?;
        }
        Ok(())
    }

    /// Recomputes the derived fields.
    pub(super) fn derive(&mut self) {
        let balancer_mode = self.values.effective_value(BalancerMode::KEY).map(|value| BalancerMode::of(value.text()));
        self.replication.balancer_mode = balancer_mode.unwrap_or_default();
        self.replication.leader_throttle =
            self.values.effective_value("leader.replication.throttled.rate").map(Value::unsigned);
        self.replication.follower_throttle =
            self.values.effective_value("follower.replication.throttled.rate").map(Value::unsigned);
        self.log_dirs.move_throttle =
            self.values.effective_value("replica.alter.log.dirs.io.max.bytes.per.second").map(Value::unsigned);

        let files =
            (self.memory.journal / self.journal.file_bytes).clamp(JOURNAL_FILE_COUNT_MIN, JOURNAL_FILE_COUNT_MAX);
        let files = usize::try_from(files).expect("at most four digits");
        self.journal.files_max = self.journal_files_max.unwrap_or(files);

        self.groups.defaults = GroupConfig::from_synonyms(|name| self.values.effective_value(name));
        self.network.connections.listeners = sockets::listener_bounds(self);

        // As in Kafka, nothing is compacted without a cleaner thread.
        let has_threads = self.values.effective_value("log.cleaner.threads").is_none_or(|threads| threads.number() > 0);
        self.cleaner.is_enabled =
            has_threads && self.values.effective_value("log.cleaner.enable").is_none_or(Value::boolean);

        let memory_limit = (self.memory.total / limits::REQUEST_MEMORY_DIVISOR).min(limits::BATCH_BYTES_MAX as u64);
        self.network.request_bytes_max = self.network.socket_request_bytes_max.min(memory_limit as usize);
        self.network.queued_bytes_max = sockets::queued_request_bytes_max(self);
        self.topic_defaults.bounds = TopicBounds {
            segment_bytes_min: self.segment_bytes_min,
            message_bytes_max: memory_limit.min(self.journal.file_bytes * BATCH_JOURNAL_FILES_MAX),
            memory_message_bytes_max: memory_limit,
            socket_request_bytes_max: self.network.socket_request_bytes_max as u64,
            has_remote_storage: self.remote.is_enabled,
        };
    }
}

/// Returns `true` if neither the key nor any topic key that it supplies a default for has an effect.
fn has_no_effect(row: &ConfigKey<BrokerConfig>) -> bool {
    let is_synonym_of =
        |topic_key: &ConfigKey<TopicConfig>| topic_key.synonyms.iter().any(|synonym| synonym.name == row.name);
    match row.effect {
        Effect::Ignored => !internal_listeners::is_for_nodes(row.name),
        Effect::Field(_) => false,
        Effect::TopicDefault => {
            TOPIC_KEYS.iter().filter(|row| is_synonym_of(row)).all(|row| matches!(row.effect, Effect::Ignored))
        }
    }
}

/// Looks up a broker key, including ignored ones.
pub(super) fn row(name: &str) -> Option<&'static ConfigKey<BrokerConfig>> {
    rows().find(|row| row.name == name)
}

/// Iterates over all broker keys, including ignored ones.
pub(super) fn rows() -> impl Iterator<Item = &'static ConfigKey<BrokerConfig>> {
    let groups = GROUP_COORDINATOR_KEYS.iter().chain(GROUP_DEFAULT_KEYS);
    BROKER_KEYS
        .iter()
        .chain(LOG_DIR_KEYS)
        .chain(REQUEST_KEYS)
        .chain(CLUSTER_KEYS)
        .chain(TIMEOUT_KEYS)
        .chain(TRANSACTION_KEYS)
        .chain(AUTHORIZER_KEYS)
        .chain(groups)
        .chain(TLS_KEYS)
        .chain(SASL_KEYS)
        .chain(SHARE_KEYS)
        .chain(SERVICE_KEYS)
        .chain(REMOTE_KEYS)
        .chain(SOCKET_KEYS)
        .chain(CLUSTER_ID_KEYS)
        .chain(INITIAL_USER_KEYS)
        .chain(ignored::keys())
}

/// Replaces the topic key in `error` with its broker synonym.
fn with_broker_key(error: ConfigError) -> ConfigError {
    let row = find(TOPIC_KEYS, &error.key).expect("error names a topic key");
    let key = row.synonyms.first().map_or(row.name, |synonym| synonym.name);
    ConfigError::new(key, error.kind)
}

/// Returns the error for an unknown broker key, with the most useful hint.
fn unknown(name: &str) -> ConfigError {
    if let Some(key) = undocumented::replacement(name) {
        return ConfigError::new(name, ConfigErrorKind::UnknownKey("broker", Hint::Similar(key)));
    }
    if let Some(topic) = find(TOPIC_KEYS, name) {
        let hint = topic.synonyms.first().map_or(Hint::TopicKey, |synonym| Hint::Synonym(synonym.name));
        return ConfigError::new(name, ConfigErrorKind::UnknownKey("broker", hint));
    }
    // A vendor's key is often one of Kafka's with a prefix, which is no misspelling.
    let is_plausible =
        |known: &&str| known.len().abs_diff(name.len()) <= MISSPELLING_BYTES_MAX && !name.ends_with(known);
    let known = rows().map(|row| row.name).chain(undocumented::UNUSED.iter().copied());
    ConfigError::unknown(name, "broker", known.filter(is_plausible))
}
