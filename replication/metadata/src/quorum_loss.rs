//! Continuing from one node's metadata after the permanent loss of the quorum.
//!
//! Later entries may have been committed, and brokers and clients may remember their effects. Every counter therefore
//! skips ahead, so that no offset, term, epoch or producer id is assigned twice.

use alloc::sync::Arc;

use crate::facts::BranchPoint;
use crate::image::MetadataImage;

const OFFSETS_SKIPPED: u64 = 1 << 20;
const TERMS_SKIPPED: u64 = 10_000;
const EPOCHS_SKIPPED: i32 = 100_000;
const PRODUCER_IDS_SKIPPED: i64 = 1 << 32;

impl MetadataImage {
    /// Skips the history that may follow this image. `term` is the highest term that the node has seen.
    ///
    /// The result must be stored as a snapshot. Other nodes receive it as one, which replaces their logs.
    pub fn skip_lost_history(&mut self, term: u64, wall_ms: i64) {
        let point = BranchPoint { offset: self.offset, term: self.term, wall_ms, is_forced: true };
        self.restore(&self.branch_record(point)).expect("a fact always applies");

        // A node that has refused other forced quorums has seen their terms. Their ranges are skipped too.
        let refused = (term.saturating_sub(self.term) + TERMS_SKIPPED / 2) / TERMS_SKIPPED;
        let ranges = u8::try_from(refused + 1).unwrap_or(u8::MAX);
        let epochs = EPOCHS_SKIPPED * i32::from(ranges);

        self.offset.0 += OFFSETS_SKIPPED * u64::from(ranges);
        self.term = self.term.max(term) + TERMS_SKIPPED;
        self.next_producer_id.0 = self.next_producer_id.0.saturating_add(PRODUCER_IDS_SKIPPED * i64::from(ranges));

        let tracks_recovery = self.tracks_recovery();
        for topic in self.topics.values_mut() {
            for partition in Arc::make_mut(&mut Arc::make_mut(topic).partitions) {
                partition.leader_epoch.0 = partition.leader_epoch.0.saturating_add(epochs);
                partition.partition_epoch.0 = partition.partition_epoch.0.saturating_add(epochs);

                // The ISR may be outdated, so the operator has accepted the equivalent of an unclean election.
                if tracks_recovery {
                    partition.recovery.unclean_epoch = partition.leader_epoch;
                }
            }
        }
    }
}
