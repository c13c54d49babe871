//! Per-shard counters, histograms and the [`MetricsSnapshot`] that carries them to other threads.
//!
//! Only the shard's thread touches the counters, so recording needs neither atomics nor allocation. Counters never
//! decrease, and no broker decision depends on them.

mod cluster;
mod commits;
mod histogram;
mod load;
mod quotas;
mod requests;
mod snapshot;
mod window;

pub use cluster::{BrokerState, ClusterStats, ElectionCounts};
pub use commits::CommitStats;
use corelog_wire::record_batch::InvalidRecords;
pub use histogram::Histogram;
pub use load::LoadSource;
pub use quotas::{QUOTA_STATS_MAX, QuotaKind, QuotaStats};
pub use requests::{ApiStats, Received, RequestStats, VERSIONS_MAX};
pub use snapshot::{
    CleanerStats, CommittedStats, ControlStats, DeviceStats, GROUP_LABEL_BYTES_MAX, GroupSnapshot, LogStats,
    MetricsSnapshot, NodeStats, PartitionStats, ReadCounts, ReplicationStats, RestartStats, SchedulePartitionStats,
    ScheduleStats, ScrubStats, ServerStats, ShareCounts, SharePartitionStats, ShareProgress, ShareRequestCounts,
    TieringStats, TopicStats,
};
pub use window::{Window, WindowStats};

/// Traffic counters of one partition. Kafka has them per topic, in `kafka.server:type=BrokerTopicMetrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionCounts {
    /// Records appended.
    pub records_in: u64,
    /// Bytes of batches appended, as they are stored.
    pub bytes_in: u64,
    /// Bytes of batches that were rejected as too large.
    pub bytes_rejected: u64,
    /// Bytes of batches read for consumers.
    pub bytes_out: u64,
    /// Produce requests, successful or failed. Duplicates are not counted.
    pub produce_requests: u64,
    /// Failed produce requests.
    pub failed_produce_requests: u64,
    /// Fetch requests that read the log.
    pub fetch_requests: u64,
    /// Failed fetch requests.
    pub failed_fetch_requests: u64,
}

impl PartitionCounts {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.records_in += other.records_in;
        self.bytes_in += other.bytes_in;
        self.bytes_rejected += other.bytes_rejected;
        self.bytes_out += other.bytes_out;
        self.produce_requests += other.produce_requests;
        self.failed_produce_requests += other.failed_produce_requests;
        self.fetch_requests += other.fetch_requests;
        self.failed_fetch_requests += other.failed_fetch_requests;
    }

    /// Raises each counter to at least its value in `before`.
    pub fn raise_to(&mut self, before: &Self) {
        self.records_in = self.records_in.max(before.records_in);
        self.bytes_in = self.bytes_in.max(before.bytes_in);
        self.bytes_rejected = self.bytes_rejected.max(before.bytes_rejected);
        self.bytes_out = self.bytes_out.max(before.bytes_out);
        self.produce_requests = self.produce_requests.max(before.produce_requests);
        self.failed_produce_requests = self.failed_produce_requests.max(before.failed_produce_requests);
        self.fetch_requests = self.fetch_requests.max(before.fetch_requests);
        self.failed_fetch_requests = self.failed_fetch_requests.max(before.failed_fetch_requests);
    }

    /// Records a segment read of `len` bytes, or a failed one if `None`.
    #[inline]
    pub fn record_fetch(&mut self, len: Option<usize>) {
        self.failed_fetch_requests += u64::from(len.is_none());
        self.bytes_out += len.unwrap_or(0) as u64;
    }
}

/// Shard-wide storage counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCounts {
    /// Accumulated counters of deleted partitions.
    pub removed: PartitionCounts,
    /// Reads served from the tail cache.
    pub tail_hits: u64,
    /// Reads served from segment files.
    pub tail_misses: u64,
    /// Bytes fetched from segment files, including zero-copy sends.
    pub segment_bytes: u64,
    /// Validation failures of produced batches.
    pub invalid: InvalidRecords,
    /// Checks of conditional produce.
    pub conditional: ConditionalCounts,
    /// Warnings about idempotent producers that raise their epoch.
    pub epoch_bumps: EpochBumpCounts,
}

/// Warnings about idempotent producers that raise their epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EpochBumpCounts {
    /// A producer whose conditional batch was refused has also written to another partition.
    pub mixed_producers: u64,
    /// The first batch of an epoch resembles one of the previous epoch.
    pub suspected_duplicates: u64,
}

/// Produced batches that name an expected offset, by the result of the check. Duplicates are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConditionalCounts {
    /// Every record would get its expected offset.
    pub met: u64,
    /// A record would get another offset.
    pub unmet: u64,
    /// A header is not an offset.
    pub malformed: u64,
}
