//! Detects a foreign directory occupying a partition's path.
//!
//! Such a conflict is normally brief: another shard is removing a deleted topic of the same name. A persistent one is
//! reported to the operator.

use corelog_base::types::{Instant, Micros};

use crate::PartitionId;

/// Time before a conflict is reported, and between reports.
const REPORT_AFTER: Micros = Micros::from_secs(10);

/// The first blocked partition, and the time of its first conflict or last report.
#[derive(Debug, Default)]
pub(super) struct ForeignDir(Option<(PartitionId, Instant)>);

impl ForeignDir {
    /// Records a conflict and returns whether to report it. `is_resolved` tells whether a partition's conflict has
    /// ended.
    pub(super) fn record_conflict(
        &mut self,
        id: PartitionId,
        now: Instant,
        is_resolved: impl Fn(PartitionId) -> bool,
    ) -> bool {
        self.0.take_if(|(first, _)| is_resolved(*first));
        let (first, since) = self.0.get_or_insert((id, now));
        let is_persistent = *first == id && now >= *since + REPORT_AFTER;
        if is_persistent {
            *since = now;
        }
        is_persistent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_persistent_conflict_periodically() {
        let mut dir = ForeignDir::default();
        let first = PartitionId(1);
        let second = PartitionId(2);
        let mut reports =
            |id, now_s: u64, is_resolved: bool| dir.record_conflict(id, Instant(now_s * 1_000_000), |_| is_resolved);
        assert!(!reports(first, 100, false) && !reports(first, 109, false));
        assert!(reports(first, 110, false) && !reports(first, 111, false));
        assert!(!reports(second, 119, false), "one at a time");
        assert!(reports(first, 120, false));
        assert!(!reports(second, 121, true) && !reports(second, 130, false) && reports(second, 131, false));
    }
}
