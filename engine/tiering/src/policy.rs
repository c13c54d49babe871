//! Which records a leader uploads, and which it deletes from each tier.

use corelog_base::types::{Micros, Offset};
use corelog_metadata::remote::{RemoteLog, RemoteSegment};
use corelog_storage::log::partition_log::PartitionLog;
use corelog_storage::log::segment::Segment;

/// Returns whether `value` reaches a limit, which is absent if it is negative.
fn reaches(value: u64, limit: i64) -> bool {
    u64::try_from(limit).is_ok_and(|limit| value >= limit)
}

fn is_older(now_ms: i64, newest_ms: i64, limit_ms: i64) -> bool {
    limit_ms >= 0 && now_ms.saturating_sub(newest_ms) > limit_ms
}

/// Iterates over the local segments that have records from `from` on, with their positions.
fn local_segments(log: &PartitionLog, from: Offset) -> impl Iterator<Item = (usize, &Segment)> {
    log.segments().iter().enumerate().filter(move |(_, segment)| segment.len > 0 && segment.next_offset > from)
}

/// Returns whether the local segment at position `at` is older than `local.retention.ms`.
///
/// A timestamp in the future does not count, or one record could keep all later segments on the disk (KAFKA-20609).
fn has_expired_locally(log: &PartitionLog, at: usize, now_ms: i64) -> bool {
    let newest_ms = log.newest_ms(at);
    let since_ms = if newest_ms > now_ms { log.written_ms(at) } else { newest_ms };
    is_older(now_ms, since_ms, log.config().local_retention_ms())
}

/// Returns the [`RemoteSegment::uploaded_ms`] of an upload that has just ended.
pub(crate) fn uploaded_ms(log: &PartitionLog, segment: &RemoteSegment, now_ms: i64) -> i64 {
    match local_segments(log, Offset(segment.end_offset - 1)).next() {
        Some((at, _)) if segment.max_timestamp_ms < 0 => log.written_ms(at),
        Some(_) | None => now_ms,
    }
}

/// Returns the size of the closed segments that are not uploaded completely.
pub(crate) fn lag_bytes(log: &PartitionLog, remote: &RemoteLog) -> u64 {
    let closed = local_segments(log, Offset(remote.end())).filter(|(at, _)| at + 1 < log.segments().len());
    closed.map(|(_, segment)| segment.len).sum()
}

/// Returns the offset up to which the next upload goes, if one is due. The records below `forced_end` are due in any case.
///
/// An upload covers at most the rest of one local segment, and only records whose transactions have ended.
pub(crate) fn upload_end(
    log: &PartitionLog,
    remote: &RemoteLog,
    now_ms: i64,
    forced_end: Offset,
    task_interval: Micros,
) -> Option<Offset> {
    let config = log.config();
    let from = Offset(remote.end()).max(log.log_start());
    let stable_end = log.last_stable_offset(log.committed_end());
    let (at, segment) = local_segments(log, from).next()?;
    if config.tiering.is_copy_disabled || from >= stable_end {
        return None;
    }
    if from < forced_end {
        return Some(segment.next_offset.min(stable_end));
    }
    if segment.next_offset > stable_end {
        return None;
    }

    let is_due = if at + 1 == log.segments().len() {
        // Retention would delete an idle active segment. With old timestamps a busy one looks the same, and must not
        // become a remote segment for every few batches.
        let is_recent = |last: &RemoteSegment| now_ms.abs_diff(last.uploaded_ms) < task_interval.0 / 1_000;
        has_expired_locally(log, at, now_ms) && !remote.segments.last().is_some_and(is_recent)
    } else {
        // As in Kafka, a timestamp in the future ends the lag.
        let age_ms = u64::try_from(now_ms.saturating_sub(log.newest_ms(at))).unwrap_or(u64::MAX);
        let later_bytes = log.segments().range(at + 1..).map(|later| later.len).sum();
        reaches(age_ms, config.copy_lag_ms()) || reaches(later_bytes, config.copy_lag_bytes())
    };
    is_due.then_some(segment.next_offset)
}

/// Returns the local log start offset that the start of the remote log and `local.retention.*` call for.
///
/// The store is known to have the records below `uploaded_end`.
pub(crate) fn local_start(log: &PartitionLog, remote: &RemoteLog, uploaded_end: Offset, now_ms: i64) -> Offset {
    let config = log.config();
    let mut start = log.log_start().max(Offset(remote.start));
    let mut bytes: u64 = local_segments(log, start).map(|(_, segment)| segment.len).sum();
    for (at, segment) in local_segments(log, start) {
        bytes -= segment.len;
        let has_expired = reaches(bytes, config.local_retention_bytes()) || has_expired_locally(log, at, now_ms);
        if !has_expired || segment.next_offset > uploaded_end {
            break;
        }
        start = segment.next_offset;
    }
    start.min(log.committed_end())
}

/// Returns the log start offset that `retention.ms` and `retention.bytes` call for.
pub(crate) fn log_start(log: &PartitionLog, remote: &RemoteLog, now_ms: i64) -> Offset {
    let config = log.config();
    let mut start = log.first_offset();
    if !config.cleanup_policy.delete || config.is_migrating {
        return start;
    }

    // A segment that is in both tiers must not count twice. How much of a partly uploaded one is left is not known, so the
    // total errs on the side of keeping records.
    let uploaded_end = Offset(remote.end());
    let local_only = || local_segments(log, uploaded_end);
    let counted = |segment: &Segment| if segment.base_offset < uploaded_end { 0 } else { segment.len };
    let mut bytes = log.remote_bytes();
    bytes += local_only().map(|(_, segment)| counted(segment)).sum::<u64>();
    let mut has_expired = |len: u64, newest_ms: i64| {
        bytes -= len;
        reaches(bytes, config.retention_bytes) || is_older(now_ms, newest_ms, config.retention_ms)
    };

    for segment in &remote.segments {
        let newest_ms = if segment.max_timestamp_ms >= 0 { segment.max_timestamp_ms } else { segment.uploaded_ms };
        if !has_expired(segment.bytes, newest_ms) {
            return start;
        }
        start = Offset(segment.end_offset);
    }

    // As in Kafka, a segment that waits for its upload does not expire.
    if config.tiering.is_copy_disabled {
        for (at, segment) in local_only() {
            if segment.next_offset > log.committed_end() || !has_expired(counted(segment), log.newest_ms(at)) {
                break;
            }
            start = start.max(segment.next_offset);
        }
    }
    start
}
