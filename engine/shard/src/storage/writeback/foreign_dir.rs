//! A folder where that of a partition is to be. Mostly it is that of an older topic, which another shard puts away in a moment;
//! one that stays is somebody else's, and only a start would put it away.

use crate::storage::PartitionId;

/// What stands in the way for so long, in microseconds, stays.
const STAYS_AFTER_US: u64 = 10_000_000;

/// The first partition that has such a folder in its way, and since when in microseconds.
#[derive(Debug, Default)]
pub(super) struct ForeignFolder(Option<(PartitionId, u64)>);

impl ForeignFolder {
    /// A partition has a folder in its way. Returns whether somebody has to be told, which is so every now and then.
    /// `is_over` says of the first partition whether it needs its folder no more.
    pub(super) fn is_met(&mut self, id: PartitionId, now_us: u64, is_over: impl Fn(PartitionId) -> bool) -> bool {
        self.0.take_if(|(first, _)| is_over(*first));
        let (first, since_us) = self.0.get_or_insert((id, now_us));
        let stays = *first == id && now_us >= *since_us + STAYS_AFTER_US;
        if stays {
            *since_us = now_us;
        }
        stays
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stays_is_told_now_and_then() {
        let mut folder = ForeignFolder::default();
        let (first, second) = (PartitionId(1), PartitionId(2));
        let mut told = |id, now_s: u64, is_over: bool| folder.is_met(id, now_s * 1_000_000, |_| is_over);
        assert!(!told(first, 100, false) && !told(first, 109, false));
        assert!(told(first, 110, false) && !told(first, 111, false));
        assert!(!told(second, 119, false), "one at a time");
        assert!(told(first, 120, false));
        assert!(!told(second, 121, true) && !told(second, 130, false) && told(second, 131, false));
    }
}
