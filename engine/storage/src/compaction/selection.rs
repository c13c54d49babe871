//! Selection of the partitions and segments to compact (Kafka's `LogCleanerManager`).

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use corelog_base::config::Ratio;
use corelog_base::types::Offset;

use crate::log::aborted;
use crate::log::index::OFFSET_ENTRY_BYTES;
use crate::log::partition_log::PartitionLog;

/// The cleanable range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogToClean {
    /// First offset that has not been compacted.
    pub(super) first_dirty: Offset,
    /// End offset of the last cleanable segment.
    pub(super) bound: Offset,
    /// Size of the cleanable segments that are not clean.
    pub(super) dirty_bytes: u64,
    /// Dirty bytes as a fraction of all bytes below `bound`.
    pub(super) ratio: Ratio,
    /// Whether `min.cleanable.dirty.ratio` or `max.compaction.lag.ms` is exceeded.
    pub(super) is_due: bool,
    /// Whether `max.compaction.lag.ms` is exceeded.
    is_overdue: bool,
}

/// The order of compaction, greatest first: partitions beyond `max.compaction.lag.ms`, then by dirty ratio.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    is_overdue: bool,
    ratio: Ratio,
}

impl LogToClean {
    pub(super) fn priority(&self) -> Priority {
        Priority { is_overdue: self.is_overdue, ratio: self.ratio }
    }
}

/// Returns whether the active segment must be rolled, because its first batch was appended more than
/// `max.compaction.lag.ms` ago. Record timestamps are ignored, or loading old records would roll in every round.
pub(super) fn is_active_overdue(p: &PartitionLog, now_ms: i64) -> bool {
    let active = p.active();
    !p.is_truncating() && active.len > 0 && active.created_ms < now_ms.saturating_sub(p.config.max_compaction_lag_ms)
}

/// Returns the cleanable range below the last stable offset for the high watermark `end`, or `None` if it has no dirty
/// data. With `checkpointed`, only segments whose base offset is below it are considered.
pub(super) fn log_to_clean(
    p: &PartitionLog,
    end: Offset,
    checkpointed: Option<Offset>,
    now_ms: i64,
) -> Option<LogToClean> {
    let config = &p.config;
    let end = p.last_stable_offset(end);
    let known = p.compaction.first_dirty;
    let first_dirty = if (p.log_start..=p.log_end).contains(&known) { known } else { p.log_start };

    let min_lag_ms = config.min_compaction_lag_ms;
    let is_recent = |index| min_lag_ms > 0 && p.newest_ms(index) > now_ms.saturating_sub(min_lag_ms);
    let active = p.active().base_offset;

    let mut bound = first_dirty;
    let mut clean_bytes = 0;
    let mut dirty_bytes = 0;
    let mut oldest_ms = i64::MAX;
    for (index, segment) in p.segments.iter().enumerate() {
        let is_clean = segment.next_offset <= first_dirty;
        let is_cleanable = segment.base_offset < active
            && segment.next_offset <= end
            && checkpointed.is_none_or(|checkpointed| segment.base_offset < checkpointed)
            && (is_clean || !is_recent(index));
        if !is_cleanable {
            break;
        }
        if is_clean {
            clean_bytes += segment.len;
            continue;
        }
        dirty_bytes += segment.len;
        bound = segment.next_offset;
        // Record timestamps may be missing or in the future, so the time of the first append counts too.
        for ms in [segment.first_timestamp_ms, segment.created_ms] {
            if ms > 0 && segment.len > 0 {
                oldest_ms = oldest_ms.min(ms);
            }
        }
    }
    if dirty_bytes == 0 {
        return None;
    }

    let ratio = Ratio::of(dirty_bytes, clean_bytes + dirty_bytes);
    let is_overdue = oldest_ms < now_ms.saturating_sub(config.max_compaction_lag_ms);
    let is_due = is_overdue || ratio > config.min_cleanable_dirty_ratio;
    Some(LogToClean { first_dirty, bound, dirty_bytes, ratio, is_due, is_overdue })
}

/// Groups consecutive segments, up to the one containing `last`, so that each group fits one output segment. Returns
/// their base offsets.
pub(super) fn groups(p: &PartitionLog, last: Offset) -> VecDeque<Vec<Offset>> {
    let config = &p.config;
    let index_bytes = |len: u64| (len / config.index_interval_bytes.max(1) + 1) * OFFSET_ENTRY_BYTES as u64;

    let mut groups: VecDeque<Vec<Offset>> = VecDeque::new();
    let mut group_bytes = 0;
    let mut group_aborted = 0;
    for segment in p.segments.iter().take_while(|s| s.base_offset <= last) {
        // The output is assumed to be as large as its sources.
        group_bytes += segment.len;
        group_aborted += segment.aborted.count;

        if let Some(group) = groups.back_mut()
            && group_aborted <= aborted::ENTRIES_MAX
            && group_bytes <= config.segment_bytes
            && index_bytes(group_bytes) <= config.segment_index_bytes
            && segment.next_offset - 1 - group[0] <= i64::from(i32::MAX)
        {
            group.push(segment.base_offset);
        } else {
            groups.push_back(Vec::from([segment.base_offset]));
            group_bytes = segment.len;
            group_aborted = segment.aborted.count;
        }
    }
    groups
}

/// Upper bound on the size of one of the [`groups`], and thus on the extra disk space a job needs.
pub(super) fn group_bytes_max(p: &PartitionLog) -> u64 {
    let longest = p.segments.iter().map(|s| s.len).max().unwrap_or(0);
    p.size_bytes().min(longest.max(p.config.segment_bytes))
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use corelog_base::config::TopicConfig;
    use corelog_wire::ids::TopicId;

    use super::*;
    use crate::log::segment::Segment;
    use crate::{FlushPoint, PartitionId};

    const NOW: i64 = 1_000_000;

    /// Builds a log from `(length, age)` pairs, ten offsets per segment, plus an active segment.
    fn partition(segments: &[(u64, i64)]) -> PartitionLog {
        let topic = String::from("t");
        let mut p = PartitionLog::new(PartitionId(0), TopicId([1; 16]), topic, 0, 4_096, TopicConfig::default());
        p.segments.clear();
        for (&(len, age_ms), base) in segments.iter().zip((0..).step_by(10)) {
            p.segments.push_back(Segment {
                next_offset: Offset(base + 10),
                len,
                first_timestamp_ms: NOW - age_ms - 5,
                max_timestamp_ms: NOW - age_ms,
                ..Segment::new(Offset(base), 0)
            });
        }
        let end = segments.len() as i64 * 10;
        p.segments.push_back(Segment { next_offset: Offset(end + 5), len: 7, ..Segment::new(Offset(end), 0) });
        p.flushed = FlushPoint::begin(Offset(end));
        p.log_end = Offset(end + 5);
        p.durable_end = Offset(end + 5);
        p
    }

    fn summary(p: &PartitionLog) -> Option<(i64, i64, u64, bool)> {
        log_to_clean(p, p.durable_end, None, NOW)
            .map(|d| (d.first_dirty.0, d.bound.0, (d.ratio.fraction() * 100.0) as u64, d.is_due))
    }

    #[test]
    fn excludes_active_and_uncommitted_segments() {
        let mut p = partition(&[(100, 50), (100, 40), (200, 30)]);
        assert_eq!(summary(&p), Some((0, 30, 100, true)));
        p.compaction.first_dirty = Offset(20);
        assert_eq!(summary(&p), Some((20, 30, 50, false)), "the ratio must be exceeded");
        assert_eq!(log_to_clean(&p, p.durable_end, None, NOW).map(|d| d.dirty_bytes), Some(200));
        p.config.min_cleanable_dirty_ratio = Ratio::new(0.49);
        assert_eq!(summary(&p), Some((20, 30, 50, true)));
        p.durable_end = Offset(29);
        assert_eq!(summary(&p), None);
        p.compaction.first_dirty = Offset(12);
        assert_eq!(summary(&p), Some((12, 20, 50, true)), "a segment that is clean in part is dirty");
        p.log_start = Offset(15);
        assert_eq!(summary(&p).map(|d| d.0), Some(15));
        p.compaction.first_dirty = Offset(1_000);
        assert_eq!(summary(&p).map(|d| d.0), Some(15), "first_dirty is past the log end");
        assert_eq!(log_to_clean(&p, p.durable_end, Some(Offset(10)), NOW), None, "it is in no checkpoint yet");
    }

    #[test]
    fn honors_min_and_max_compaction_lag() {
        let mut p = partition(&[(100, 50), (100, 40), (100, 30)]);
        p.config.min_compaction_lag_ms = 40;
        assert_eq!(summary(&p), Some((0, 20, 100, true)));
        p.config.min_compaction_lag_ms = 100;
        assert_eq!(summary(&p), None);
        p.segments[1].max_timestamp_ms = -1;
        p.segments[2].created_ms = NOW - 100;
        assert_eq!(summary(&p), None, "the first is too new");
        p.segments[0].max_timestamp_ms = NOW - 101;
        assert_eq!(summary(&p), Some((0, 20, 100, true)), "falls back to the next segment's creation time");
        p.segments[2].created_ms = NOW - 99;
        assert_eq!(summary(&p), Some((0, 10, 100, true)));
        p.segments[2].created_ms = NOW - 30;
        p.config.min_compaction_lag_ms = 0;
        p.compaction.first_dirty = Offset(20);
        assert_eq!(summary(&p), Some((20, 30, 33, false)));
        p.config.max_compaction_lag_ms = 35;
        assert!(!summary(&p).is_some_and(|d| d.3));
        p.config.max_compaction_lag_ms = 34;
        assert!(summary(&p).is_some_and(|d| d.3), "its first record is 35 ms old");

        let priority = |p: &PartitionLog| log_to_clean(p, p.durable_end, None, NOW).unwrap().priority();
        assert!(priority(&p) > priority(&partition(&[(100, 50)])), "it precedes a dirtier partition");

        p.segments[2].first_timestamp_ms = NOW + 1_000;
        assert!(!summary(&p).is_some_and(|d| d.3));
        p.config.max_compaction_lag_ms = 29;
        assert!(summary(&p).is_some_and(|d| d.3), "it was appended 30 ms ago");
    }

    #[test]
    fn groups_small_segments() {
        let mut p = partition(&[(100, 0), (100, 0), (0, 0), (250, 0), (60, 0), (60, 0)]);
        p.config.segment_bytes = 300;
        assert_eq!(
            groups(&p, Offset(59)),
            [Vec::from([0, 10, 20].map(Offset)), Vec::from([30].map(Offset)), Vec::from([40, 50].map(Offset))]
        );
        assert_eq!(group_bytes_max(&p), 300);
        assert_eq!(
            groups(&p, Offset(15)),
            [Vec::from([0, 10].map(Offset))],
            "up to the segment that holds the last offset"
        );
        p.config.segment_bytes = 90;
        assert_eq!(group_bytes_max(&p), 250, "that of the longest segment");
        p.config.segment_bytes = 1_000;
        assert_eq!(group_bytes_max(&p), 100 + 100 + 250 + 60 + 60 + 7);
        p.config.segment_index_bytes = 8;
        p.config.index_interval_bytes = 150;
        assert_eq!(groups(&p, Offset(59)).len(), 4);
        p.config.segment_index_bytes = 1 << 20;
        let far = i64::from(i32::MAX) + 1;
        p.segments[5].next_offset = Offset(far + 1);
        assert_eq!(groups(&p, Offset(59)).len(), 2, "an index holds offsets of 31 bits");
    }
}
