//! Fixed limits and timeouts.

use std::time::Duration;

/// Maximum response size, well above Kafka's default `fetch.max.bytes` of 55 MiB.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Minimum read buffer size, so that one read can return several small responses. A benchmark has thousands of these buffers.
pub const READ_BYTES_MIN: usize = 16 << 10;

/// Maximum in-flight Produce requests per broker. Brokers deduplicate only a producer's last five batches.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 5;

/// Delay before retrying a request.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Cap of the reconnect backoff, which doubles starting from [`RETRY_BACKOFF`].
pub const RECONNECT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Lower bound when MESSAGE_TOO_LARGE shrinks the batch size. Equals Kafka's default `batch.size`.
pub const SPLIT_BATCH_BYTES_MIN: usize = 16 << 10;

/// Timeout for establishing a TCP connection.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before the next bootstrap address is tried in parallel.
pub const NEXT_BOOTSTRAP_AFTER: Duration = Duration::from_secs(1);

/// Delay before falling back to a host's next resolved address. Allows for one SYN retransmission.
pub const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(2500);

/// Interval of periodic metadata refreshes (`metadata.max.age.ms`).
pub const METADATA_AGE_MAX: Duration = Duration::from_secs(300);

/// Interval at which queued batches are checked for delivery timeouts.
pub const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum decompressed size of a fetched batch.
pub const DECOMPRESSED_BATCH_BYTES_MAX: usize = 1 << 30;

/// Time limit for the commit before a rebalance, which delays the whole group.
pub const COMMIT_BEFORE_REBALANCE_MAX: Duration = Duration::from_secs(5);

/// Time allowed for a JoinGroup response beyond the rebalance timeout.
pub const RESPONSE_GRACE: Duration = Duration::from_secs(5);

/// Maximum group size that the leader accepts.
pub const GROUP_MEMBERS_MAX: usize = 100_000;

/// Maximum total size of a group's subscriptions.
pub const GROUP_METADATA_BYTES_MAX: usize = 64 << 20;

/// Longest topic name that a subscription can encode. Brokers allow only 249 bytes.
pub const TOPIC_NAME_BYTES_MAX: usize = 32_767;
