//! Corelog-specific metrics of each shard and its reactor.

use std::fmt::Error;

use super::Families;
use crate::metrics::aggregator::Page;
use crate::metrics::collector::ReactorSnapshot;
use crate::runtime::backend::IoBackend;

type Accessor = fn(&ReactorSnapshot) -> u64;
/// Name, help text and accessor of a per-shard metric.
type ShardFamily = (&'static str, &'static str, Accessor);

const COUNTERS: &[ShardFamily] = &[
    ("corelog_shard_iterations", "Event loop iterations.", |reactor| reactor.counts.iterations),
    ("corelog_shard_slow_iterations", "Event loop iterations longer than 1 ms.", |reactor| {
        reactor.counts.slow_iterations
    }),
    ("corelog_shard_sleeps", "Times the reactor blocked while idle.", |reactor| reactor.counts.sleeps),
    ("corelog_shard_completions", "Completed I/O operations.", |reactor| reactor.counts.completions),
    ("corelog_shard_messages", "Messages received from other shards.", |reactor| reactor.counts.messages),
    ("corelog_shard_ring_enters", "io_uring_enter or epoll_wait system calls.", |reactor| reactor.ring_enters),
    ("corelog_shard_connections_accepted", "Connections accepted.", |reactor| reactor.counts.connections.accepted),
    ("corelog_shard_connections_rejected", "Connections rejected by a quota.", |reactor| {
        reactor.counts.connections.rejected
    }),
    ("corelog_shard_connection_errors", "Connections closed due to a client error.", |reactor| {
        reactor.counts.connections.faulty
    }),
    ("corelog_shard_connections_moved", "Connections that moved here from another shard.", |reactor| {
        reactor.counts.connections.moved
    }),
    ("corelog_shard_tls_handshakes", "Completed TLS handshakes.", |reactor| reactor.counts.connections.tls_handshakes),
    ("corelog_shard_tls_handshake_errors", "Failed TLS handshakes.", |reactor| reactor.counts.connections.tls_failures),
    ("corelog_shard_request_frames", "Request frames received.", |reactor| reactor.counts.connections.frames),
    ("corelog_shard_commits", "Journal commits.", |reactor| reactor.shard.commits.count()),
    ("corelog_shard_journal_written_bytes", "Bytes submitted to disk by journal commits.", |reactor| {
        reactor.shard.logs.journal_written_bytes
    }),
    ("corelog_shard_backlog_written_bytes", "Bytes of the backlog copied from the journal to segments.", |reactor| {
        reactor.shard.logs.backlog_written_bytes
    }),
    ("corelog_shard_backlog_read_bytes", "Bytes of the backlog read from the journal for readers.", |reactor| {
        reactor.shard.logs.backlog_read_bytes
    }),
    ("corelog_shard_tail_hits", "Reads served from the tail cache.", |reactor| reactor.shard.logs.counts.tail_hits),
    ("corelog_shard_tail_misses", "Reads served from segment files.", |reactor| reactor.shard.logs.counts.tail_misses),
    ("corelog_shard_segment_read_bytes", "Bytes fetched from segment files.", |reactor| {
        reactor.shard.logs.counts.segment_bytes
    }),
    ("corelog_shard_zero_copy_bytes", "Bytes fetched as file ranges.", |reactor| {
        reactor.shard.logs.reads.zero_copy_bytes
    }),
    ("corelog_shard_preverified_bytes", "Bytes fetched as file ranges that an earlier read had verified.", |reactor| {
        reactor.shard.logs.reads.unread_bytes
    }),
    ("corelog_shard_read_ahead_hits", "Fetches that found their data already read ahead.", |reactor| {
        reactor.shard.logs.reads.read_ahead_hits
    }),
    (
        "corelog_shard_page_cache_bypasses",
        "Cached pages that failed verification and were read again directly.",
        |reactor| reactor.shard.logs.reads.page_cache_bypasses,
    ),
    ("corelog_shard_scrub_read_bytes", "Bytes read by the scrubber.", |reactor| reactor.shard.logs.scrub.bytes),
    ("corelog_shard_scrub_passes", "Completed scrubs of all replicas.", |reactor| reactor.shard.logs.scrub.passes),
    ("corelog_shard_scrub_errors", "Corrupt files found by the scrubber.", |reactor| reactor.shard.logs.scrub.errors),
    ("corelog_shard_remote_requests", "Requests to the object store.", |reactor| reactor.shard.tiering.requests),
    ("corelog_shard_remote_errors", "Requests to the object store that failed or returned wrong bytes.", |reactor| {
        reactor.shard.tiering.errors
    }),
    ("corelog_shard_remote_uploaded_bytes", "Bytes written to the object store and verified.", |reactor| {
        reactor.shard.tiering.uploaded_bytes
    }),
    ("corelog_shard_remote_downloaded_bytes", "Bytes of remote segments read from the object store.", |reactor| {
        reactor.shard.tiering.downloaded_bytes
    }),
    ("corelog_shard_cleanings", "Completed log compactions.", |reactor| reactor.shard.cleaner.cleanings),
    ("corelog_shard_cleaner_read_bytes", "Bytes read by compaction.", |reactor| reactor.shard.cleaner.bytes_read),
    ("corelog_shard_cleaner_written_bytes", "Bytes written by compaction.", |reactor| {
        reactor.shard.cleaner.bytes_written
    }),
];

const GAUGES: &[ShardFamily] = &[
    ("corelog_shard_ring_in_flight", "Operations in flight on the ring.", |reactor| reactor.ring_in_flight),
    ("corelog_shard_ring_backlog", "Operations waiting for submission queue space.", |reactor| reactor.ring_overflow),
    ("corelog_shard_connections", "Open connections.", |reactor| reactor.connections),
    ("corelog_shard_frames_waiting", "Requests over 16 KiB waiting for memory.", |reactor| reactor.frames_waiting),
    ("corelog_shard_requests_waiting", "Delayed operations in the purgatory.", |reactor| {
        reactor.shard.server.requests_waiting
    }),
    ("corelog_shard_blocked_produce_requests", "Produce requests blocked by log back-pressure.", |reactor| {
        reactor.shard.server.blocked_produce_requests
    }),
    ("corelog_shard_fetches_waiting_for_memory", "Fetch requests waiting for read memory.", |reactor| {
        reactor.shard.server.fetches_waiting_for_memory
    }),
    (
        "corelog_shard_send_blocked_connections",
        "Connections blocked until the client reads pending responses.",
        |reactor| reactor.shard.server.send_blocked_connections,
    ),
    ("corelog_shard_splicing_connections", "Connections with a zero-copy send in progress.", |reactor| {
        reactor.shard.server.splicing_connections
    }),
    ("corelog_shard_open_segments", "Segment files that are open for reads and responses.", |reactor| {
        reactor.shard.logs.open_segments
    }),
    ("corelog_shard_scrub_corrupt_files", "Corrupt files found by the last or the current scrub.", |reactor| {
        reactor.shard.logs.scrub.corrupt_files
    }),
    ("corelog_shard_remote_cache_bytes", "Memory of cached and downloading remote objects.", |reactor| {
        reactor.shard.tiering.cache_bytes
    }),
    ("corelog_shard_remote_log_bytes", "Size of the remote segments of the partitions led here.", |reactor| {
        reactor.shard.tiering.remote_bytes
    }),
    (
        "corelog_shard_remote_copy_lag_bytes",
        "Closed segments of tiered partitions that await their upload.",
        |reactor| reactor.shard.tiering.lag_bytes,
    ),
    ("corelog_shard_journal_files_used", "Journal files that recovery would replay.", |reactor| {
        reactor.shard.logs.journal_files_used
    }),
    ("corelog_shard_journal_files_max", "Maximum number of journal files that recovery replays.", |reactor| {
        reactor.shard.logs.journal_files_max
    }),
    ("corelog_shard_journal_used_bytes", "Journal space in use, without the backlog.", |reactor| {
        reactor.shard.logs.journal_used_bytes
    }),
    ("corelog_shard_journal_capacity_bytes", "Maximum journal size, without the backlog.", |reactor| {
        reactor.shard.logs.journal_files_max * reactor.shard.logs.journal_file_bytes
    }),
    ("corelog_shard_journal_unwritten_bytes", "Journal bytes buffered or being written.", |reactor| {
        reactor.shard.logs.journal_unwritten_bytes
    }),
    ("corelog_shard_backlog_bytes", "Records in the journal whose write-back to segments was deferred.", |reactor| {
        reactor.shard.logs.backlog_bytes
    }),
    ("corelog_shard_load", "Estimated work for the shard's replicas, in bytes per second.", |reactor| {
        reactor.shard.replication.load
    }),
    ("corelog_shard_moving_partitions", "Partitions that wait to leave the shard or to arrive.", |reactor| {
        reactor.shard.replication.moving_partitions
    }),
    ("corelog_shard_backlog_files", "Journal files that are kept only for the backlog.", |reactor| {
        reactor.shard.logs.backlog_files
    }),
    (
        "corelog_shard_unerased_seconds",
        "Age of the oldest deletion whose records may remain in the journal.",
        |reactor| reactor.shard.logs.unerased_seconds,
    ),
    ("corelog_shard_dirty_bytes", "Bytes awaiting write-back to segments.", |reactor| reactor.shard.logs.dirty_bytes),
    ("corelog_shard_write_back_jobs", "Write-back, checkpoint and deletion jobs in flight.", |reactor| {
        reactor.shard.logs.write_back_jobs
    }),
    (
        "corelog_shard_io_spare_bytes_per_second",
        "Write throughput of the journal's disk that is left for the background work of all shards.",
        |reactor| reactor.shard.logs.device.spare_bytes_per_second,
    ),
    (
        "corelog_shard_io_capacity_bytes_per_second",
        "Stated or recently reached write throughput of the journal's disk.",
        |reactor| reactor.shard.logs.device.bytes_per_second,
    ),
    (
        "corelog_shard_io_capacity_operations_per_second",
        "Stated or recently reached write operations of the journal's disk.",
        |reactor| reactor.shard.logs.device.operations_per_second,
    ),
    ("corelog_shard_tail_capacity_bytes", "Memory limit of the tail cache.", |reactor| {
        reactor.shard.logs.tail_bytes_max
    }),
    ("corelog_shard_disk_full", "1 while produce requests are rejected for lack of disk space.", |reactor| {
        u64::from(reactor.shard.logs.is_disk_full)
    }),
    ("corelog_shard_partitions", "Replicas stored by the shard.", |reactor| reactor.shard.partition_count),
    ("corelog_shard_groups", "Consumer groups coordinated by the shard.", |reactor| reactor.shard.group_count),
    ("corelog_shard_cleanable_partitions", "Partitions eligible for compaction at the last check.", |reactor| {
        reactor.shard.cleaner.cleanable_partitions
    }),
    ("corelog_shard_uncleanable_partitions", "Partitions that cannot be compacted.", |reactor| {
        reactor.shard.cleaner.uncleanable_partitions
    }),
];

/// Memory usage by `purpose` label. Large request buffers are node-wide and reported separately.
const MEMORY: [(&str, Accessor); 6] = [
    ("tail", |reactor| reactor.shard.logs.tail_bytes),
    ("reads", |reactor| reactor.shard.logs.read_bytes),
    ("responses", |reactor| reactor.shard.server.read_bytes),
    ("indexes", |reactor| reactor.shard.logs.index_bytes),
    ("forwarded_requests", |reactor| reactor.shard.server.forwarded_bytes),
    ("partial_requests", |reactor| reactor.partial_request_bytes),
];

pub(super) fn encode(page: &Page, out: &mut Families<'_>) -> Result<(), Error> {
    // Like the ready line, report epoll if any shard has fallen back to it.
    let backends = page.snapshots().map(|(_, snapshot)| snapshot.io_backend);
    if let Some(backend) = backends.max_by_key(|backend| *backend == IoBackend::Epoll) {
        let mut family = out.gauge("corelog_io_backend", "I/O backend in use: io_uring or epoll. Always 1.")?;
        family.sample(&[("backend", &backend.to_string())], 1)?;
    }
    let mut family =
        out.gauge("corelog_shard_responding", "1 if the shard responded to this scrape within a second.")?;
    for (shard, (_, responds)) in page.shards.iter().enumerate() {
        family.sample(&[("shard", &shard.to_string())], u64::from(*responds))?;
    }
    let mut family = out.counter("corelog_shard_cpu_seconds", "CPU time of the shard's thread.")?;
    for (shard, reactor) in page.snapshots() {
        family.sample_f64(&[("shard", &shard.to_string())], reactor.cpu_us as f64 / 1e6)?;
    }
    let mut family = out.counter("corelog_shard_commit_stall_seconds", "Time for which the disk stalled commits.")?;
    for (shard, reactor) in page.snapshots() {
        family.sample_f64(&[("shard", &shard.to_string())], reactor.shard.logs.commit_stall_us as f64 / 1e6)?;
    }
    let mut family = out.gauge(
        "corelog_shard_commit_interval_seconds",
        "Least time between small commits to the journal's disk; 0 unless its limit is known.",
    )?;
    for (shard, reactor) in page.snapshots() {
        family
            .sample_f64(&[("shard", &shard.to_string())], reactor.shard.logs.device.commit_interval_us as f64 / 1e6)?;
    }
    for (name, help, value) in COUNTERS {
        let mut family = out.counter(name, help)?;
        for (shard, reactor) in page.snapshots() {
            family.sample(&[("shard", &shard.to_string())], value(reactor))?;
        }
    }
    for (name, help, value) in GAUGES {
        let mut family = out.gauge(name, help)?;
        for (shard, reactor) in page.snapshots() {
            family.sample(&[("shard", &shard.to_string())], value(reactor))?;
        }
    }
    let mut family = out.gauge("corelog_shard_memory_bytes", "Memory in use, by purpose.")?;
    for (shard, reactor) in page.snapshots() {
        for (purpose, bytes) in MEMORY {
            family.sample(&[("shard", &shard.to_string()), ("purpose", purpose)], bytes(reactor))?;
        }
    }
    // The budget is node-wide, so every reactor reports the total.
    if let Some(bytes) = page.snapshots().map(|(_, reactor)| reactor.frame_bytes).max() {
        out.gauge("corelog_frame_memory_bytes", "Memory held by requests over 16 KiB.")?.sample(&[], bytes)?;
    }
    let mut family =
        out.histogram("corelog_shard_commit_seconds", "Journal commit latency, from submission until durable.")?;
    for (shard, reactor) in page.snapshots() {
        family.sample(&[("shard", &shard.to_string())], reactor.shard.commits.latency())?;
    }
    if let Some(logs) = page.snapshots().map(|(_, reactor)| reactor.shard.logs).find(|logs| logs.volume_bytes > 0) {
        out.gauge("corelog_volume_free_bytes", "Free space of the data directory's file system.")?
            .sample(&[], logs.volume_free_bytes)?;
        out.gauge("corelog_volume_bytes", "Size of the data directory's file system.")?
            .sample(&[], logs.volume_bytes)?;
    }
    Ok(())
}
