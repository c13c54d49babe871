//! The leader epoch cache: the start offset of each leader epoch (KIP-101).
//!
//! Epochs and start offsets increase strictly. The cache is derived from the batches and exported as Kafka's
//! `leader-epoch-checkpoint` file.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;

use corelog_base::types::{LeaderEpoch, Offset};

/// The protocol's value for an unknown epoch.
const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);

/// The start of one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The leader epoch, not negative.
    pub epoch: LeaderEpoch,
    /// The offset of the first record written in it.
    pub start_offset: Offset,
}

/// All leader epochs that still have records, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    starts: Vec<EpochStart>,
}

impl LeaderEpochs {
    /// Records that a batch of `epoch` begins at `offset`. Only the first batch of an epoch changes anything.
    pub fn append(&mut self, epoch: LeaderEpoch, offset: Offset) {
        match self.starts.last() {
            Some(last) if last.epoch >= epoch => {
                assert!(last.epoch == epoch, "a log never goes back to an older leader epoch");
            }
            Some(last) if last.start_offset == offset => {
                // The previous epoch has no records left.
                self.starts.pop();
                self.append(epoch, offset);
            }
            _ => self.starts.push(EpochStart { epoch, start_offset: offset }),
        }
    }

    /// The epoch in which the record at `offset` was written, or `None` before the first.
    #[inline]
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        let after = self.starts.partition_point(|s| s.start_offset <= offset);
        after.checked_sub(1).map(|i| self.starts[i].epoch)
    }

    /// The newest epoch with records.
    #[inline]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.starts.last().map(|s| s.epoch)
    }

    /// Returns the largest known epoch at or below `epoch` (or `epoch` itself if there is none) and its end offset,
    /// like Kafka's `LeaderEpochFileCache.endOffsetFor`. Returns `None` for an undefined or future epoch.
    pub fn end_of(
        &self,
        epoch: LeaderEpoch,
        leader_epoch: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        assert!(self.latest().is_none_or(|latest| latest <= leader_epoch), "no batch has a future epoch");
        if epoch == NO_EPOCH || epoch > leader_epoch {
            return None;
        }
        if epoch == leader_epoch {
            return Some((epoch, log_end));
        }

        let after = self.starts.partition_point(|s| s.epoch <= epoch);
        // Until it has records, the current epoch starts at the log end.
        let end = self.starts.get(after).map_or(log_end, |next| next.start_offset);
        let found = after.checked_sub(1).map_or(epoch, |at| self.starts[at].epoch);
        Some((found, end))
    }

    /// Drops the epochs that end before `log_start` and moves the start of the first remaining one there.
    pub fn drop_before(&mut self, log_start: Offset) {
        let after = self.starts.partition_point(|s| s.start_offset <= log_start);
        if after > 0 {
            self.starts.drain(..after - 1);
            self.starts[0].start_offset = log_start;
        }
    }

    /// The epochs, oldest first.
    #[inline]
    pub fn starts(&self) -> &[EpochStart] {
        &self.starts
    }

    /// Restores the cache from a checkpoint.
    pub fn restore(starts: Vec<EpochStart>) -> Self {
        Self { starts }
    }

    /// The content of Kafka's `leader-epoch-checkpoint` file, limited to epochs that begin before `end_offset`.
    pub fn to_checkpoint_file(&self, end_offset: Offset) -> String {
        let kept = self.starts.iter().filter(|s| s.start_offset < end_offset);
        let mut text = format!("0\n{}\n", kept.clone().count());
        for start in kept {
            writeln!(text, "{} {}", start.epoch, start.start_offset).expect("writing to a String cannot fail");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maps_offsets_to_epochs() {
        let mut epochs = LeaderEpochs::default();
        epochs.append(LeaderEpoch(1), Offset(0));
        epochs.append(LeaderEpoch(1), Offset(5));
        epochs.append(LeaderEpoch(4), Offset(10));
        assert_eq!(epochs.epoch_at(Offset(9)), Some(LeaderEpoch(1)));
        assert_eq!(epochs.epoch_at(Offset(10)), Some(LeaderEpoch(4)));
        epochs.append(LeaderEpoch(5), Offset(10));
        assert_eq!(epochs.epoch_at(Offset(10)), Some(LeaderEpoch(5)));
        assert_eq!(epochs.to_checkpoint_file(Offset(11)), "0\n2\n1 0\n5 10\n");
        assert_eq!(epochs.to_checkpoint_file(Offset(10)), "0\n1\n1 0\n");
        epochs.drop_before(Offset(7));
        assert_eq!(epochs.epoch_at(Offset(7)), Some(LeaderEpoch(1)));
        assert_eq!(epochs.epoch_at(Offset(6)), None);
        epochs.drop_before(Offset(12));
        assert_eq!(epochs.starts(), &[EpochStart { epoch: LeaderEpoch(5), start_offset: Offset(12) }]);
    }
}
