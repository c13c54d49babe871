//! Detects a foreign directory occupying a partition's path.
//!
//! Such a conflict is normally brief: another shard is removing a deleted topic of the same name. A persistent one is
//! reported to the operator.

use crate::storage::PartitionId;
use crate::types::{Instant, Micros};

/// Time before a conflict is reported, and between reports.
const REPORT_AFTER: Micros = Micros::from_secs(10);

/// The first blocked partition, and the time of its first conflict or last report.
#[derive(Debug, Default)]
pub(super) struct ForeignFolder(Option<(PartitionId, Instant)>);

impl ForeignFolder {
    /// Records a conflict and returns whether to report it. `is_over` tells whether a partition's conflict is resolved.
    pub(super) fn is_met(&mut self, id: PartitionId, now: Instant, is_over: impl Fn(PartitionId) -> bool) -> bool {
        self.0.take_if(|(first, _)| is_over(*first));
        let (first, since) = self.0.get_or_insert((id, now));
        let stays = *first == id && now >= *since + REPORT_AFTER;
        if stays {
            *since = now;
        }
        stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_persistent_conflict_periodically() {
        let mut folder = ForeignFolder::default();
        let (first, second) = (PartitionId(1), PartitionId(2));
        let mut told = |id, now_s: u64, is_over: bool| folder.is_met(id, Instant(now_s * 1_000_000), |_| is_over);
        assert!(!told(first, 100, false) && !told(first, 109, false));
        assert!(told(first, 110, false) && !told(first, 111, false));
        assert!(!told(second, 119, false), "one at a time");
        assert!(told(first, 120, false));
        assert!(!told(second, 121, true) && !told(second, 130, false) && told(second, 131, false));
    }
}
