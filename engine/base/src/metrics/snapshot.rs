//! Point-in-time copies of a shard's metrics.

use alloc::string::String;
use alloc::vec::Vec;

use corelog_wire::ids::TopicId;

use super::{
    ClusterStats, CommitStats, ElectionCounts, Histogram, LogCounts, PartitionCounts, QuotaStats, RequestStats,
    WindowStats,
};
use crate::types::Offset;

/// The counters and gauges of one shard's tiered storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct TieringStats {
    /// Requests to the object store.
    pub requests: u64,
    /// Requests that failed, or returned wrong bytes.
    pub errors: u64,
    /// Bytes written to the store and verified.
    pub uploaded_bytes: u64,
    /// Bytes read from the store into the cache.
    pub downloaded_bytes: u64,
    /// Memory of the cache and of its downloads, in bytes.
    pub cache_bytes: u64,
    /// Size of the remote segments of the partitions that the shard leads, in bytes.
    pub remote_bytes: u64,
    /// Size of their closed local segments that are not uploaded yet, in bytes.
    pub lag_bytes: u64,
}

/// The counters and gauges of the schedules that one shard leads.
#[derive(Clone, Debug, Default)]
pub struct ScheduleStats {
    /// Records that their target has committed.
    pub delivered: u64,
    /// Invalid records, which were stored before their topic became a schedule.
    pub skipped: u64,
    /// Bytes of log that were read, after decompression.
    pub scanned_bytes: u64,
    /// Microseconds from a record's due time, or its append if that was later, until its target has committed it.
    pub lateness: Histogram,
    /// Memory of the indexes and of the records in flight, in bytes.
    pub memory_bytes: u64,
    /// The loaded partitions, up to the cardinality limit.
    pub partitions: Vec<SchedulePartitionStats>,
}

/// The backlog of one partition of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchedulePartitionStats {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Records that are not delivered yet. Of those that are not in memory, replaced ones count too.
    pub pending: u64,
    /// Milliseconds for which the next record has been due, or 0.
    pub overdue_ms: i64,
}

/// The counters and gauges of one shard.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Requests completed on this shard's connections.
    pub requests: RequestStats,
    /// Connections and requests.
    pub server: ServerStats,
    /// Recently used quotas, indexed by [`super::QuotaKind`].
    pub quotas: [Vec<QuotaStats>; 4],
    /// The number of those that exceed the cardinality limit.
    pub quotas_omitted: usize,
    /// Replication gauges and counters.
    pub replication: ReplicationStats,
    /// Tiered storage.
    pub tiering: TieringStats,
    /// Scheduled delivery.
    pub schedules: ScheduleStats,
    /// Logs and journal.
    pub logs: LogStats,
    /// Commits of the journal.
    pub commits: CommitStats,
    /// Node-wide values, reported only by the metadata shard.
    pub node: Option<NodeStats>,
    /// Quorum and controller values, reported only by the control plane of a cluster node.
    pub control: Option<ControlStats>,
    /// From the control plane: the id of each demoted broker, and the reason.
    pub demotions: Vec<(i32, String)>,
    /// From the control plane: the topic, partition and offsets of this node's corrupt records that it could not repair.
    pub unrepaired: Vec<(String, i32, core::ops::Range<i64>)>,
    /// Cluster-wide values, reported only by the active controller.
    pub cluster: Option<ClusterStats>,
    /// Sum over all partitions, including deleted ones.
    pub total: PartitionCounts,
    /// Replicas that this shard stores.
    pub partition_count: u64,
    /// Topics with partitions here, in the order of their creation.
    pub topics: Vec<TopicStats>,
    /// Per-partition values. The cardinality limit applies separately to leaders and to other replicas.
    pub partitions: Vec<PartitionStats>,
    /// The number of leaders in [`Self::partitions`].
    pub listed_leaders: usize,
    /// Number of groups that this shard coordinates.
    pub group_count: u64,
    /// Per-group values, except for groups with very long ids.
    pub groups: Vec<GroupSnapshot>,
    /// Topic, partition and high watermark of in-sync replicas that are not listed, and of the partitions of this shard's groups
    /// that have no in-sync replica on this node.
    pub other_high_watermarks: Vec<(String, i32, Offset)>,
    /// Log compaction.
    pub cleaner: CleanerStats,
    /// Totals over all share groups.
    pub share: ShareCounts,
    /// ShareFetch and ShareAcknowledge requests, including those for deleted topics.
    pub share_requests: ShareRequestCounts,
    /// The same for each existing topic that has had one.
    pub share_topics: Vec<(String, ShareRequestCounts)>,
    /// Open share sessions.
    pub share_sessions: u64,
    /// The loaded share partitions, up to the cardinality limit.
    pub share_partitions: Vec<SharePartitionStats>,
    /// All share partitions whose state this shard coordinates, whether or not they are loaded.
    pub share_progress: Vec<ShareProgress>,
}

/// Numbers of offsets that the share partitions of a shard have processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    /// Acquired, including redeliveries.
    pub acquired: u64,
    /// Accepted by a member.
    pub accepted: u64,
    /// Released by a member.
    pub released: u64,
    /// Rejected by a member.
    pub rejected: u64,
    /// Renewed by a member.
    pub renewed: u64,
    /// Written to a dead-letter topic.
    pub dead_letters: u64,
}

/// Completed requests of share consumers, counted once for each topic in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareRequestCounts {
    /// Requests that fetch records.
    pub fetches: u64,
    /// Of those, requests in which a partition failed.
    pub failed_fetches: u64,
    /// Requests with acknowledgements.
    pub acknowledgements: u64,
    /// Of those, requests in which the acknowledgements of a partition failed.
    pub failed_acknowledgements: u64,
}

impl ShareRequestCounts {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.fetches += other.fetches;
        self.failed_fetches += other.failed_fetches;
        self.acknowledgements += other.acknowledgements;
        self.failed_acknowledgements += other.failed_acknowledgements;
    }
}

/// Groups with longer ids have only totals, because the id would be repeated as a label of every partition.
pub const GROUP_LABEL_BYTES_MAX: usize = 256;

/// The stored progress of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareProgress {
    /// The group id.
    pub group: String,
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The start offset plus the finished records after it. The lag is the rest up to the high watermark.
    pub finished: Offset,
    /// The age of the first unfinished record in milliseconds, if it is known.
    pub lag_ms: Option<i64>,
}

/// The progress of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharePartitionStats {
    /// The group id.
    pub group: String,
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset below which all records are finished.
    pub start_offset: Offset,
    /// Locked offsets.
    pub acquired: i64,
    /// Records that are known to wait for an earlier one with the same key.
    pub blocked: i64,
    /// Keys whose backlog is left in the log, and is not counted as blocked.
    pub deferred_keys: i64,
    /// Unfinished offsets below the high watermark.
    pub lag: i64,
}

/// Replication gauges and counters of one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStats {
    /// The estimated work for the replicas, by which a node balances its shards, in bytes per second.
    pub load: u64,
    /// Partitions that wait to leave this shard or to arrive.
    pub moving_partitions: u64,
    /// Partitions that this shard leads.
    pub leaders: u64,
    /// Of those, partitions whose ISR is smaller than their replication factor.
    pub under_replicated: u64,
    /// Of those, partitions whose ISR is below `min.insync.replicas`.
    pub under_min_isr: u64,
    /// Of those, partitions whose ISR is exactly `min.insync.replicas`.
    pub at_min_isr: u64,
    /// Of those, partitions that are being reassigned.
    pub reassigning: u64,
    /// Of those, partitions with a transaction that has been idle for longer than any timeout allows (KIP-664).
    pub late_transactions: u64,
    /// Corrupt replicas that wait for repair.
    pub corrupt_replicas: u64,
    /// Replicas that need an offline log directory.
    pub offline_replicas: u64,
    /// Offline log directories. Only the first shard counts them.
    pub offline_log_dirs: u64,
    /// Producer ids that the replicas track, counted per replica.
    pub producer_ids: u64,
    /// ISR changes that removed a follower.
    pub isr_shrinks: u64,
    /// ISR changes that added a follower.
    pub isr_expands: u64,
    /// Proposed ISR changes that the controller did not apply.
    pub failed_isr_updates: u64,
    /// Followed partitions whose last append failed.
    pub failed_partitions: u64,
    /// The largest number of offsets by which a follower trails this shard's log end.
    pub follower_lag_max: u64,
    /// Record bytes appended as a follower.
    pub bytes_in: u64,
    /// Record bytes sent to followers.
    pub bytes_out: u64,
    /// The part of `bytes_in` for replicas that a reassignment is adding.
    pub reassignment_bytes_in: u64,
    /// The part of `bytes_out` for such replicas.
    pub reassignment_bytes_out: u64,
}

/// Connection and request gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerStats {
    /// Open connections.
    pub connections: u64,
    /// Delayed operations in the purgatory.
    pub requests_waiting: u64,
    /// Produce requests blocked by log back-pressure.
    pub blocked_produce_requests: u64,
    /// Fetches that wait for memory.
    pub fetches_waiting_for_memory: u64,
    /// Connections blocked until the client reads pending responses.
    pub send_blocked_connections: u64,
    /// Bytes held by fetch reads and by unsent large responses.
    pub read_bytes: u64,
    /// Bytes of requests forwarded to other shards.
    pub forwarded_bytes: u64,
    /// Connections with a zero-copy send in progress.
    pub splicing_connections: u64,
}

/// Counters of reads from segment files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadCounts {
    /// Bytes returned as file ranges.
    pub zero_copy_bytes: u64,
    /// Bytes that were not read, because an earlier read had verified them.
    pub unread_bytes: u64,
    /// Fetches that found their data already read ahead.
    pub read_ahead_hits: u64,
    /// Times that a batch in the page cache failed verification and was read again with direct I/O.
    pub page_cache_bypasses: u64,
}

/// Progress and findings of the scrubber.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Bytes read.
    pub bytes: u64,
    /// Completed passes over all replicas.
    pub passes: u64,
    /// Corrupt files found, once per pass.
    pub errors: u64,
    /// Corrupt files found by the last pass, or by the current one if that is more.
    pub corrupt_files: u64,
}

/// The I/O scheduler's model of a device. All shards on the device report the same values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceStats {
    /// The stated or estimated write throughput.
    pub bytes_per_second: u64,
    /// The stated or estimated rate of write operations.
    pub operations_per_second: u64,
    /// The write throughput that is left for background work.
    pub spare_bytes_per_second: u64,
    /// The least time between small commits of any shards, or 0.
    pub commit_interval_us: u64,
}

/// Storage gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Counters.
    pub counts: LogCounts,
    /// Size of the tail cache, clean and dirty.
    pub tail_bytes: u64,
    /// Memory limit of the tail cache.
    pub tail_bytes_max: u64,
    /// Bytes awaiting write-back to segments.
    pub dirty_bytes: u64,
    /// Write-back, checkpoint and deletion jobs in flight.
    pub write_back_jobs: u64,
    /// The device of the shard's journal.
    pub device: DeviceStats,
    /// Total time for which the device stalled commits, in microseconds.
    pub commit_stall_us: u64,
    /// Memory held by segment reads in flight.
    pub read_bytes: u64,
    /// Memory held by indexes of sealed segments.
    pub index_bytes: u64,
    /// Counters of segment reads.
    pub reads: ReadCounts,
    /// The scrubber.
    pub scrub: ScrubStats,
    /// Segment files that are open for reads and responses.
    pub open_segments: u64,
    /// Journal files that recovery would replay.
    pub journal_files_used: u64,
    /// Maximum number of journal files that recovery replays.
    pub journal_files_max: u64,
    /// Journal space in use.
    pub journal_used_bytes: u64,
    /// Size of one journal file.
    pub journal_file_bytes: u64,
    /// Bytes submitted to disk by journal commits.
    pub journal_written_bytes: u64,
    /// Size of the backlog: records whose write-back was deferred, and which are read from the journal.
    pub backlog_bytes: u64,
    /// Journal files that are kept only for the backlog.
    pub backlog_files: u64,
    /// Bytes copied from the journal to segments.
    pub backlog_written_bytes: u64,
    /// Bytes read from the journal for readers.
    pub backlog_read_bytes: u64,
    /// The time since the oldest deletion whose records may remain in the journal.
    pub unerased_seconds: u64,
    /// Journal bytes buffered or being written.
    pub journal_unwritten_bytes: u64,
    /// Whether produce requests are rejected for lack of disk space.
    pub is_disk_full: bool,
    /// Free space of the file system; 0 until first measured.
    pub volume_free_bytes: u64,
    /// Size of the file system; 0 until first measured.
    pub volume_bytes: u64,
}

/// Cluster metadata gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// The node id.
    pub node_id: i32,
    /// Topics.
    pub topics: u64,
    /// Partitions of all topics.
    pub partitions: u64,
    /// The last applied offset of the metadata log.
    pub metadata_offset: u64,
}

/// Gauges of the control plane, as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ControlStats {
    /// Whether this node is the active controller.
    pub is_active_controller: bool,
    /// Whether this node receives no metadata while other brokers may have taken over its partitions.
    pub is_isolated: bool,
    /// The number of demoted brokers.
    pub demoted_brokers: u64,
    /// The latency by which the controller compares this node with its peers, in microseconds.
    pub disk_latency_us: u64,
    /// The reassignments that the balancer has started while this node was the active controller.
    pub balancer_moves: u64,
    /// Node id of the active controller, if known.
    pub controller_id: Option<i32>,
    /// Partitions without a leader.
    pub offline_partitions: u64,
    /// Registered brokers that are not fenced.
    pub active_brokers: u64,
    /// Registered brokers that are fenced.
    pub fenced_brokers: u64,
    /// Voters of the metadata quorum.
    pub voters: u64,
    /// Whether this node is one of them.
    pub is_voter: bool,
    /// The current Raft term.
    pub term: u64,
    /// The last applied offset of the metadata log.
    pub metadata_offset: u64,
    /// The last offset of the metadata log, committed or not.
    pub last_offset: u64,
    /// Elections while this node was the active controller.
    pub elections: ElectionCounts,
    /// The term of the last entry of the metadata log.
    pub last_term: u64,
    /// The node that this one voted for in the current term.
    pub vote: Option<i32>,
    /// Members of the quorum that do not vote.
    pub observers: u64,
    /// Whether this leader has proposed a membership change that is not yet applied.
    pub is_changing_membership: bool,
    /// Active controllers that this node has seen, counted once per term.
    pub new_controllers: u64,
    /// Metadata records committed as the leader.
    pub appended_records: WindowStats,
    /// Metadata records committed as another member.
    pub fetched_records: WindowStats,
    /// Microseconds from this leader's append of an entry until its commit.
    pub commit_latency: WindowStats,
    /// Microseconds from the start of this node's campaign until it knows a leader.
    pub election_latency: WindowStats,
    /// The node's progress after a restart, and the effect of stopping it.
    pub restart: RestartStats,
}

/// The state of a node with regard to a rolling restart, according to its own metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestartStats {
    /// Whether the node is a fenced broker.
    pub is_fenced: bool,
    /// Its replicas that are outside the ISR of a partition with a leader, except those that a reassignment is adding.
    pub lagging_replicas: u64,
    /// Partitions that need this node for their minimum ISR until another replica is in sync again.
    pub dependent_partitions: u64,
    /// Partitions that need it although all their replicas are in sync.
    pub partitions_without_spare: u64,
    /// Whether the quorum needs this node for its majority until another voter returns.
    pub is_quorum_dependent: bool,
    /// Whether the quorum needs it although all voters run.
    pub is_quorum_without_spare: bool,
}

/// Totals over consecutively stored partitions of one topic. A topic may have several entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicStats {
    /// Topic id.
    pub id: TopicId,
    /// Topic name.
    pub name: String,
    /// Number of those partitions that this shard leads.
    pub partitions: u64,
    /// Sum of their counters.
    pub counts: PartitionCounts,
}

/// Size and offsets of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStats {
    /// Index into [`MetricsSnapshot::topics`].
    pub topic: usize,
    /// Partition index.
    pub index: i32,
    /// Log size, including data awaiting write-back.
    pub bytes: u64,
    /// Number of segments.
    pub segments: u64,
    /// First offset of the log.
    pub log_start_offset: Offset,
    /// Offset of the next record.
    pub log_end_offset: Offset,
    /// Offsets below it are visible.
    pub high_watermark: Offset,
    /// Offsets below it are visible with `read_committed`.
    pub last_stable_offset: Offset,
    /// Number of open transactions at the log end.
    pub open_transactions: u32,
    /// Whether this replica leads.
    pub is_leader: bool,
    /// Whether this replica is in the ISR, so that its high watermark is close to the leader's.
    pub is_in_sync: bool,
    /// Whether this is the preferred replica.
    pub is_preferred: bool,
    /// Number of replicas, including those that a reassignment adds.
    pub replicas: usize,
    /// Number of replicas without those.
    pub replication_factor: usize,
    /// Size of the ISR.
    pub in_sync_replicas: usize,
    /// The effective `min.insync.replicas`.
    pub min_isr: usize,
}

/// State and committed offsets of one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupSnapshot {
    /// Group id.
    pub group: String,
    /// Group type, as in ListGroups.
    pub group_type: &'static str,
    /// State name, as in ListGroups.
    pub state: &'static str,
    /// Group epoch, or the generation of a classic group.
    pub epoch: i32,
    /// Number of members.
    pub members: u64,
    /// Committed offsets, sorted by topic.
    pub committed: Vec<CommittedStats>,
}

/// The position of a consumer group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedStats {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The committed offset.
    pub offset: Offset,
    /// The age of the next record in milliseconds, if it is known.
    pub lag_ms: Option<i64>,
}

/// Log compaction counters, and gauges as of the last check.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct CleanerStats {
    /// Completed compactions.
    pub cleanings: u64,
    /// Bytes read from segments, including reads to build the offset map.
    pub bytes_read: u64,
    /// Bytes written to cleaned segments.
    pub bytes_written: u64,
    /// Partitions eligible for compaction.
    pub cleanable_partitions: u64,
    /// Partitions that cannot be compacted, for example due to corruption.
    pub uncleanable_partitions: u64,
    /// Their dirty bytes.
    pub uncleanable_bytes: u64,
    /// Highest dirty ratio of any partition, from 0 to 1.
    pub max_dirty_ratio: f64,
    /// Unix time of the last completed compaction; 0 if none.
    pub last_cleaned_ms: i64,
}
