//! Fixed resource limits. Reaching one causes back-pressure or an error response.
//!
//! Configurable limits are in `config`. Those that clients share have a [reserve](crate::fair_limit) for small holders.

use crate::types::Micros;

/// In-flight requests per connection before reading pauses. Large, because librdkafka pipelines deeply and one group
/// commit completes hundreds of small requests.
pub const PIPELINED_REQUESTS_MAX: usize = 256;

/// Bytes of in-flight requests and queued responses per connection; one message may overshoot. Fetched records are
/// excluded, because a fetch reads only once its response is next in order.
pub const PIPELINED_BYTES_MAX: usize = 4 << 20;

/// Frames that the reactor may still deliver on a paused connection before the connection is closed.
pub const INPUT_QUEUE_FRAMES_MAX: usize = 4_096;

/// Topics plus partitions per request, to bound memory amplification. Exceeding it closes the connection.
pub const REQUEST_ENTRIES_MAX: usize = 110_000;

/// Queued requests dispatched per event loop iteration.
pub const REQUESTS_PER_ITERATION_MAX: usize = 256;

/// Bytes of responses to Metadata and the other describing APIs that are built before other requests get their turn. The
/// last response may exceed it. Metadata takes about 26 bytes per partition.
pub const LARGE_RESPONSE_BYTES_PER_ITERATION: usize = 128 << 10;

/// Long polls that read new records per iteration. Produce requests are received and committed between such slices.
pub const WOKEN_FETCHES_PER_ITERATION: usize = 32;

/// Partitions per incremental fetch session (KIP-227). Larger fetches get no session.
pub const FETCH_SESSION_PARTITIONS_MAX: usize = 50_000;

/// Fetch sessions, and share sessions, may each use 1/N of the node's memory.
pub const SESSIONS_MEMORY_DIVISOR: u64 = 16;

/// Delayed requests may use 1/N of the node's memory before long polls end early, and twice that before connections close.
pub const DELAYED_MEMORY_DIVISOR: u64 = 16;

/// Minimum idle time or age before a fetch session can be evicted. Same as in Kafka.
pub const FETCH_SESSION_EVICTION_MS: u64 = 120_000;

/// Lower bound on the timeout of an acks=all produce request. Kafka acknowledges from memory, so clients may use
/// timeouts shorter than a sync.
pub const PRODUCE_WAIT_MS_MIN: u64 = 1_000;

/// Lower bound on the timeout for creating topics, deleting topics and deleting records.
pub const CREATION_WAIT_MS_MIN: u64 = 1_000;

/// Longest wait of a Metadata or FindCoordinator request for the creation of a topic in a cluster.
pub const AUTO_CREATION_WAIT_MS_MAX: i64 = 1_000;

/// Upper bound on client-supplied timeouts (one day), so that deadlines cannot overflow.
pub const WAIT_MS_MAX: u64 = 86_400_000;

/// ApiVersions requests that a connection may send before it authenticates.
pub const UNAUTHENTICATED_API_VERSIONS_MAX: usize = 4;

/// Longest session lifetime that is reported (100 years). Java clients convert it to nanoseconds.
pub const SESSION_LIFETIME_MS_MAX: u64 = 100 * 365 * 86_400_000;

/// Longest name of a SASL user.
pub const USER_NAME_BYTES_MAX: usize = 1024;

/// Longest SCRAM salt.
pub const SCRAM_SALT_BYTES_MAX: usize = 1024;

/// SCRAM credentials in a cluster. Every shard holds a copy.
pub const SCRAM_CREDENTIALS_MAX: usize = 100_000;

/// Changes in one AlterUserScramCredentials request, which becomes one metadata entry.
pub const SCRAM_CHANGES_MAX: usize = 2_000;

/// Delegation tokens in a cluster. Finding one by its HMAC takes linear time.
pub const DELEGATION_TOKENS_MAX: usize = 10_000;

/// Renewers of one delegation token.
pub const TOKEN_RENEWERS_MAX: usize = 32;

/// Warnings about bad-request disconnects per [`CLOSE_WARNING_INTERVAL`]. Others are logged at DEBUG.
pub const CLOSE_WARNINGS_MAX: u32 = 200;
/// See [`CLOSE_WARNINGS_MAX`].
pub const CLOSE_WARNING_INTERVAL: Micros = Micros::from_secs(10);

/// Recompression budget per event loop iteration. Produce requests beyond it resume in the next iteration. A larger
/// batch is recompressed on the worker thread.
pub const REENCODED_BYTES_PER_ITERATION: usize = 64 << 10;

/// Bytes of decompression output that cost one byte of the recompression budget.
pub const DECOMPRESSED_BYTES_PER_REENCODED: usize = 16;

/// Bytes of decompression input that cost one byte of the recompression budget.
pub const COMPRESSED_BYTES_PER_REENCODED: usize = 4;

/// Bytes of a large Produce request that cost one byte of the recompression budget.
pub const APPENDED_BYTES_PER_REENCODED: usize = 64;

/// Further cost of each batch in a large Produce request, in bytes of the recompression budget.
pub const APPENDED_BATCH_BYTES: usize = 16;

/// Cost of rejecting a batch, in bytes of the recompression budget.
pub const REJECTED_BATCH_BYTES: usize = 256;

/// Record errors that one shard reports per produce response.
pub const RECORD_ERRORS_MAX: usize = 1_000;

/// Upper bound on the node's partition limit.
pub const PARTITIONS_MAX: usize = 1_000_000;

/// Lower bound on the node's partition limit.
pub const PARTITION_LIMIT_MIN: usize = 20_000;

/// Estimated memory of an empty partition.
pub const PARTITION_BYTES: u64 = 1_100;
/// Partitions may use 1/N of the node's memory.
pub const PARTITIONS_MEMORY_DIVISOR: u64 = 4;

/// Estimated memory of one idempotent producer's state in a partition: five batches each at the log end and at the
/// flushed offset.
pub const PRODUCER_STATE_BYTES: usize = 1 << 10;
/// Producer states may use 1/N of a shard's memory.
pub const PRODUCER_STATE_MEMORY_DIVISOR: usize = 8;
/// Lower bound on the producer state limit.
pub const PRODUCER_STATE_LIMIT_MIN: usize = 16_384;

const _: () = assert!(PIPELINED_REQUESTS_MAX >= 2 && PIPELINED_BYTES_MAX >= 2, "half of each limit must be nonzero");
// One request can name a group, the largest topic and all its partitions.
const _: () = assert!(corelog_metadata::limits::PARTITIONS_PER_TOPIC_MAX + 2 <= REQUEST_ENTRIES_MAX);

/// Smaller responses are not charged to the read budget while being sent.
pub const RESPONSE_COUNTED_BYTES_MIN: usize = 16 << 10;

/// One fetch response may use 1/N of the read budget, unless a single batch is larger.
pub const READ_MEMORY_DIVISOR: usize = 4;

/// The requests forwarded to one shard may use 1/N of the frame budget, and those to all shards three times that.
pub const FORWARDED_MEMORY_DIVISOR: u64 = 8;

/// Lower bound on the bytes that one shard may forward to another.
pub const FORWARDED_BYTES_MIN: usize = 32 << 10;

/// Timeout of a read on another shard, so that a stalled shard does not block the rest of a fetch.
pub const SUBREQUEST_TIMEOUT: Micros = Micros::from_secs(5);

/// Read size granted to a fetch while slow clients hold the read budget.
pub const SMALL_READ_BYTES: usize = 64 << 10;

/// Unsuccessful retries of blocked fetches each time read memory is released.
pub const BLOCKED_READ_RETRIES_MAX: usize = 16;

/// Clients per shard whose quota usage is tracked.
pub const QUOTA_CLIENTS_MAX: usize = 10_000;

/// Total size of the tracked client ids, each of which can be 32 KB.
pub const QUOTA_NAMES_BYTES_MAX: usize = 1 << 20;

/// Cap on the configured number of quota windows.
pub const QUOTA_WINDOWS_MAX: u32 = 1_000;

/// Unknown keys among the dynamic configs of one broker, or of all.
pub const UNKNOWN_CONFIGS_MAX: usize = 256;

/// Size of the name and value of such a key.
pub const UNKNOWN_CONFIG_BYTES_MAX: usize = 32 << 10;

/// Keys with a listener prefix among the dynamic configs of one broker, or of all.
pub const LISTENER_CONFIGS_MAX: usize = 4_096;

/// Terms of a regular expression for topic names, with counted repetitions written out. Any expression without those fits,
/// because a string of the protocol has at most 32,767 bytes.
pub const TOPIC_PATTERN_TERMS_MAX: usize = 40_000;

/// Terms of a regular expression for other text.
pub const TEXT_PATTERN_TERMS_MAX: usize = 4_000;

/// Cost of compiling a regular expression, in units of about one term. Case folding and Unicode classes add to it.
pub const PATTERN_COST_MAX: usize = 200_000;

/// Cost and length of a regular expression that a shard compiles itself. Others go to its worker thread.
pub const LIGHT_PATTERN_COST_MAX: usize = 1_000;

/// Terms of a regular expression times bytes of text that a shard matches itself for one request.
pub const LIGHT_MATCH_STEPS_MAX: usize = 1 << 20;

/// Terms of a regular expression times bytes of text that the worker thread matches for one request.
pub const MATCH_STEPS_MAX: usize = 1 << 30;

/// Length of a client id that the patterns of client metrics subscriptions can match.
pub const MATCHED_CLIENT_ID_BYTES_MAX: usize = 1_024;

/// Compiled size of a regular expression, per permitted term.
pub const PATTERN_BYTES_PER_TERM: usize = 160;

/// Client metrics subscriptions. Every shard holds their compiled patterns.
pub const CLIENT_METRICS_MAX: usize = 100;

/// Match patterns per client metrics subscription.
pub const CLIENT_METRICS_MATCHES_MAX: usize = 12;

/// Topic names parsed from member subscriptions per generation. A group with more is treated as subscribed to all
/// topics, so its offsets do not expire while it has members.
pub const GROUP_TOPICS_READ_MAX: usize = 500_000;

/// Groups per shard. Creating more fails with COORDINATOR_NOT_AVAILABLE.
pub const GROUPS_PER_SHARD_MAX: usize = 100_000;

/// Input partitions of a streams topology. A group with more is not ready.
pub const STREAMS_PARTITIONS_MAX: usize = 100_000;

/// Committed offsets per group. Committing more fails with INVALID_COMMIT_OFFSET_SIZE.
pub const OFFSETS_PER_GROUP_MAX: usize = 200_000;

/// Groups and committed offsets may use 1/N of the node's memory. Applies to new entries, not to loading.
pub const OFFSETS_MEMORY_DIVISOR: u64 = 8;

/// Member metadata may use 1/N of the node's memory. A separate budget, so that abandoned groups cannot block joins.
pub const MEMBERS_MEMORY_DIVISOR: u64 = 16;

/// Transactional ids may use 1/N of the node's memory, including their open transactions.
pub const TRANSACTIONS_MEMORY_DIVISOR: u64 = 32;

/// Operations of one transactional id that may wait for its previous transaction. More get CONCURRENT_TRANSACTIONS.
pub const HELD_TRANSACTION_OPERATIONS_MAX: usize = 10_000;

/// Minimum interval between warnings that group memory is exhausted.
pub const GROUPS_FULL_WARNING_INTERVAL: Micros = Micros::from_secs(60);

/// Coordinator records that may wait for log capacity. Further writes get a retriable error.
pub const UNWRITTEN_GROUP_BYTES_MAX: usize = 8 << 20;

/// Uncommitted coordinator records per partition, beyond which writes get a retriable error.
pub const UNCOMMITTED_GROUP_BYTES_MAX: usize = 4 << 20;

/// Target size of a batch of coordinator records. A larger write gets its own batch.
pub const GROUP_BATCH_BYTES: usize = 128 << 10;

/// Records of one consumer or share group per batch. Larger changes are not atomic.
pub const GROUP_WRITE_BYTES_MAX: usize = 1 << 20;

/// Members, partitions and topics that assignors and regular expressions process per event loop iteration. The last
/// assignment may exceed it.
pub const GROUP_WORK_PER_ITERATION: usize = 10_000;

/// Bytes of `__consumer_offsets` loaded per event loop iteration, unless a single batch is larger.
pub const GROUP_LOAD_BYTES_PER_ITERATION: usize = 1 << 20;

/// Partitions of `__consumer_offsets` loaded concurrently.
pub const GROUP_LOADS_MAX: usize = 4;

/// Groups and offsets checked for expiration, or activated after loading, per event loop iteration.
pub const GROUPS_SCANNED_PER_ITERATION: usize = 1_000;

/// Group timers fired per event loop iteration.
pub const GROUP_TIMERS_PER_ITERATION: usize = 256;

/// Pending members per group (KIP-394). At the limit, the one closest to expiry is evicted.
pub const GROUP_PENDING_MEMBERS_MAX: usize = 10_000;

/// Configs per response, and members, offsets or producers per event loop iteration, counting duplicates. Further
/// entries of large responses get an error.
pub const DESCRIBED_BYTES_MAX: usize = 64 << 20;

/// The members, offsets and producers may also use at most 1/N of the node's memory.
pub const DESCRIBED_MEMORY_DIVISOR: u64 = 8;

/// A response up to this size is never refused for lack of memory.
pub const SMALL_RESPONSE_BYTES: usize = 64 << 10;

/// Telemetry client instances per shard.
pub const TELEMETRY_INSTANCES_MAX: usize = 16_384;

/// Decompressed size of a telemetry push, as a multiple of `telemetry.max.bytes`.
pub const TELEMETRY_DECOMPRESSED_MAX: usize = 10;

/// Approximate length of the log line for a telemetry push.
pub const TELEMETRY_LOGGED_BYTES: usize = 4_096;

/// Combined stored length of a client's software name and version.
pub const SOFTWARE_NAME_BYTES_MAX: usize = 256;

/// Upper bound on the size of a record batch, whatever the configuration. Every node can receive one from its leader.
pub const BATCH_BYTES_MAX: usize = 1 << 30;

/// Decompressed size of a batch that is only scanned, in constant memory. Bounds the time that one batch takes.
pub const SCANNED_BATCH_BYTES_MAX: usize = 1 << 30;

/// One request or record batch may take 1/N of the node's memory.
pub const REQUEST_MEMORY_DIVISOR: u64 = 4;

/// A batch or response above this size may exceed the budget of a shard, and is accounted for separately.
pub const OVERSIZED_BYTES: usize = 4 << 20;

/// Size of a coordinator's atomic write of several records, each of which is limited by `max.message.bytes`.
pub const CHANGE_SET_BYTES_MAX: usize = 32 << 20;

/// Log directories of a node.
pub const LOG_DIRS_MAX: usize = 255;

/// Size of a request in which invalid UTF-8 is replaced. The copy can be three times as large.
pub const REPAIRED_REQUEST_BYTES_MAX: usize = 8 << 20;

/// Maximum size of a journal file.
pub const JOURNAL_FILE_BYTES_MAX: u64 = 4 << 30;

/// The share coordinator, and the loaded share partitions, may each use 1/N of the node's memory.
pub const SHARE_MEMORY_DIVISOR: u64 = 16;

/// Estimated memory of a loaded share partition, without its group id and window.
pub const SHARE_PARTITION_BYTES: usize = 1 << 10;

/// Offsets from a share partition's start offset that can be acquired, if a batch extends beyond the lock limit.
pub const SHARE_WINDOW_MAX: i64 = 20_000;

/// Ranges of offsets in the stored state of a share partition. A snapshot of this size fits into a batch.
pub const SHARE_STATE_BATCHES_MAX: usize = 30_000;

/// Runs of unfinished records with one key that a share partition indexes. Each needs up to three ranges of the stored
/// state: its first record, its other records, and the finished ones after it.
pub const SHARE_KEY_RUNS_MAX: usize = SHARE_STATE_BATCHES_MAX / 3;

/// The runs that a share partition may index when the shard's memory for them is used up.
pub const SHARE_KEY_RUNS_MIN: usize = 64;

/// The keys of a share partition whose backlog may be left out of its index.
pub const SHARE_DEFERRED_KEYS_MAX: usize = 1_000;

/// Estimated memory of a run, with its part of the window.
pub const SHARE_KEY_RUN_BYTES: u64 = 256;

/// Cap on a share partition's start offset, so that offsets in its window cannot overflow.
pub const SHARE_START_OFFSET_MAX: i64 = i64::MAX / 2;

/// Share partitions per partition of `__share_group_state` whose snapshots are written together before pruning.
pub const SHARE_SWEEP_ENTRIES: usize = 128;
