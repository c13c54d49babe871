//! Size and count limits for metadata.

/// Maximum topic name length. `<topic>-<partition>` must fit in a 255-byte directory name.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Maximum new partitions per CreateTopics or CreatePartitions request, as in Kafka.
pub const PARTITIONS_PER_REQUEST_MAX: usize = 10_000;

/// Maximum partitions per topic. Bounds the cost of copy-on-write updates.
pub const PARTITIONS_PER_TOPIC_MAX: usize = 100_000;

/// Maximum replication factor.
pub const REPLICAS_PER_PARTITION_MAX: usize = 15;

/// Maximum replicas of a partition during a reassignment, when it has both the old and the new ones.
pub const REPLICAS_WHILE_REASSIGNING_MAX: usize = 2 * REPLICAS_PER_PARTITION_MAX;

/// Maximum partitions that one entry of elections or reassignments changes.
pub const PARTITION_CHANGES_PER_ENTRY_MAX: usize = 1000;

/// Maximum offline replicas that a broker publishes. They fit into the entry of its registration.
pub const OFFLINE_REPLICAS_MAX: usize = 10_000;

/// Maximum length of a string in a record, the same as in the wire protocol.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Maximum encoded size of a log entry.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Maximum records per log entry.
pub const RECORDS_PER_ENTRY_MAX: usize = 16_384;

/// Maximum size of uncommitted proposals. Further proposals are rejected.
pub const UNCOMMITTED_BYTES_MAX: usize = 16 << 20;

/// Entries of the log after which a snapshot is due.
pub const SNAPSHOT_AFTER_ENTRIES: usize = 20_000;

/// Bytes of the log after which a snapshot is due.
pub const SNAPSHOT_AFTER_BYTES: usize = 8 << 20;

/// Entries of the log at which appends are rejected until a snapshot is taken.
pub const LOG_ENTRIES_MAX: usize = 8 * SNAPSHOT_AFTER_ENTRIES;

/// Bytes of the log at which appends are rejected until a snapshot is taken.
pub const LOG_BYTES_MAX: usize = 8 * SNAPSHOT_AFTER_BYTES;

/// Maximum size of a snapshot received from the leader. The snapshot format has the same limit.
pub const SNAPSHOT_BYTES_MAX: u64 = 2 << 30;

/// Maximum number of voters and learners.
pub const QUORUM_MEMBERS_MAX: usize = 1024;

/// Maximum encoded size of a message between quorum nodes.
pub const QUORUM_MESSAGE_BYTES_MAX: usize = 4 * ENTRY_BYTES_MAX;

/// Maximum total size of unsent quorum messages. Further messages are dropped.
pub const QUORUM_OUTBOX_BYTES_MAX: usize = 32 << 20;

/// Maximum attempts to generate a topic id that is neither reserved nor in use.
pub const TOPIC_ID_ATTEMPTS_MAX: usize = 16;

/// Maximum valid log offset or term.
pub const LOG_NUMBER_MAX: u64 = 1 << 62;

/// Maximum number of client quota entities.
pub const QUOTA_ENTITIES_MAX: usize = 10_000;

/// Maximum combined number of group and client metrics config resources.
pub const CONFIG_RESOURCES_MAX: usize = 10_000;

/// Maximum size of one resource's configs or one entity's quotas. The name counts once per key, as in a snapshot.
pub const RESOURCE_CONFIG_BYTES_MAX: usize = 16 << 10;

/// Maximum total size of the ACLs, each counted as 128 bytes plus its strings: about 200,000 typical ones.
pub const ACL_BYTES_MAX: usize = 32 << 20;

/// Maximum ACLs that the filters of one DeleteAcls request examine together.
pub const ACLS_SCANNED_PER_REQUEST_MAX: usize = 10_000_000;

/// Bytes of an encoded partition besides its replicas: index, leader, two epochs, count.
const PARTITION_BYTES: usize = 4 * 5;

const _: () = assert!(
    PARTITIONS_PER_REQUEST_MAX * (PARTITION_BYTES + 4 * REPLICAS_PER_PARTITION_MAX) + 1024 <= ENTRY_BYTES_MAX,
    "the largest topic fits into one entry"
);
const _: () =
    assert!(PARTITIONS_PER_REQUEST_MAX <= PARTITIONS_PER_TOPIC_MAX, "a request must not exceed the topic limit");
const _: () = assert!(ENTRY_BYTES_MAX <= UNCOMMITTED_BYTES_MAX, "the largest entry can be proposed");
