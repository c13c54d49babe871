//! Decides which batches of another copy may fill a hole.
//!
//! Batches with the same offset and leader epoch were written by the same append (KIP-101), so any replica is a source, whether
//! or not it is in sync. Only compaction makes their records differ.

use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

use bytes::Bytes;
use corelog_base::types::{LeaderEpoch, Offset};
use corelog_wire::record_batch::{self, RecordBatch};
use rkyv::{Archive, Deserialize, Serialize};

use super::markers::given_up;
use crate::log::partition_log::PartitionLog;
use crate::log::segment::{Hole, Segment};

/// Size limit of an [`Excerpt`], unless one batch is larger.
pub const EXCERPT_BYTES_MAX: u32 = 1 << 20;

/// The part of a hole that a repair needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The whole hole. It has no bytes if it is the gap after its segment.
    pub hole: Hole,
    /// The first offset that is needed.
    pub from: Offset,
    /// The end of the previous batch. It is lower than `from` if the log starts within the hole.
    pub(super) floor: Offset,
}

/// Verified batches of another copy of a log, from [`Wanted::from`] on.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Excerpt {
    /// Whole batches. Empty if the copy has no further one.
    pub batches: Vec<u8>,
    /// Below this offset, the copy is known to lack only records that were removed on purpose.
    pub complete_end: Offset,
    /// The copy's [`crate::log::compaction_state::CompactionState::compacted_end`].
    pub compacted_end: Offset,
    /// The offset below which the copy has no superseded records.
    pub first_dirty: Offset,
}

/// The new contents of a hole, from [`Wanted::from`] up to `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    /// The offset at which the repair continues.
    pub end: Offset,
    /// The contents.
    pub kind: PatchKind,
}

/// The contents of a [`Patch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// The batches that the segment had.
    Identical(Bytes),
    /// Batches of a copy that may be compacted differently. There may be none.
    Equivalent(Bytes),
    /// No copy was found, so reads of these offsets keep failing.
    Missing,
    /// No copy was found, and the operator has given the records up.
    GivenUp,
}

/// The reason why an excerpt yields no patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unusable {
    /// The copy lacks the records below this offset too.
    LacksUntil(Offset),
    /// The copy may have the records, but they cannot be combined with the rest of this log.
    Incompatible,
}

impl Wanted {
    /// Returns the offsets that are needed.
    pub fn offsets(&self) -> Range<Offset> {
        self.from..self.hole.offsets.end
    }

    /// Returns whether the hole is a gap that recovery has left.
    pub fn is_gap(&self) -> bool {
        self.hole.bytes.is_empty()
    }

    /// Returns the number of bytes to read from a copy. In a compacted one, only a further batch shows where the hole ends.
    pub fn read_bytes(&self, log: &PartitionLog) -> u32 {
        let segment = &log.segments[log.segment_of(self.hole.segment)];
        let offsets = |range: Range<Offset>| (range.end - range.start).unsigned_abs().max(1);
        let bytes_per_offset = segment.len.div_ceil(offsets(segment.base_offset..segment.next_offset));
        let estimate = bytes_per_offset.saturating_mul(offsets(self.offsets()));
        let bytes = if self.is_gap() {
            estimate
        } else if is_sparse(segment) {
            if log.config.cleanup_policy.compact { u64::MAX } else { estimate }
        } else {
            self.hole.bytes.end - self.hole.bytes.start
        };
        bytes.clamp(1, EXCERPT_BYTES_MAX.into()) as u32
    }

    /// Takes as much of `excerpt` as belongs into the hole. `is_last_resort` prefers an inexact state of compaction to the
    /// loss of the records.
    ///
    /// # Errors
    /// Not even the first offset is covered.
    pub fn select(
        &self,
        log: &PartitionLog,
        excerpt: &Excerpt,
        now_ms: i64,
        is_last_resort: bool,
    ) -> Result<Patch, Unusable> {
        let segment = &log.segments[log.segment_of(self.hole.segment)];
        let (mut batches, end) = self.matching_batches(log, excerpt)?;
        if self.is_gap() {
            // A copy that has given these offsets up may have further markers before the gap, so this log must derive its own.
            batches.retain(|it| {
                let offsets = Offset(it.base_offset())..Offset(it.next_offset());
                !it.attributes().is_control() || given_up(log, offsets).next().is_none()
            });
        }

        let bytes_of = |batches: &[RecordBatch<'_>]| batches.iter().map(RecordBatch::size).sum::<usize>();
        let copy = |len: usize| Bytes::copy_from_slice(&excerpt.batches[..len]);

        // Compaction only removes records, so a copy that has the size of the whole hole has the same ones.
        let len = bytes_of(&batches);
        if (self.from..end) == self.hole.offsets && len as u64 == self.hole.bytes.end - self.hole.bytes.start && len > 0
        {
            return Ok(Patch { end, kind: PatchKind::Identical(copy(len)) });
        }

        let may_skip = !self.is_gap() && (log.config.cleanup_policy.compact || is_sparse(segment));
        let (count, end) = if may_skip && (end <= excerpt.complete_end || (is_last_resort && len > 0)) {
            (batches.len(), end)
        } else {
            self.consecutive(&batches, end)?
        };

        // Between two leader epochs, the log cannot tell these batches from diverged ones. Such a gap can only be given up.
        if self.possible_epochs(log, self.from).is_some_and(|epochs| epochs.start() < epochs.end()) {
            return Err(Unusable::Incompatible);
        }

        let batches = &batches[..count];
        let has_transactions = batches.iter().any(|batch| batch.attributes().is_transactional());

        // An expired tombstone or marker is gone from one log, while the other may have the records that it applies to.
        let state = &log.compaction;
        let is_compacted = self.from < excerpt.compacted_end;
        let may_lack = is_compacted && (end > state.first_dirty || self.from < log.producers.transactional_end);
        let cleaned_end =
            if segment.cleaned > 0 && state.first_dirty >= end { state.first_dirty } else { state.compacted_end };
        let may_exceed = is_sparse(segment) && self.from < cleaned_end && excerpt.first_dirty < cleaned_end;
        let written_ms = segment.created_ms.min(segment.first_timestamp_ms);
        let may_have_expired = now_ms.saturating_sub(written_ms) >= log.config.delete_retention_ms;

        // The index entry of an aborted transaction is removed without any delay.
        let is_unsafe =
            (may_exceed && has_transactions) || ((may_lack || may_exceed) && may_have_expired && !is_last_resort);
        if is_unsafe && log.config.cleanup_policy.compact {
            return Err(Unusable::Incompatible);
        }

        let bytes = copy(bytes_of(batches));
        let is_identical = !is_sparse(segment) && !is_compacted;
        Ok(Patch { end, kind: if is_identical { PatchKind::Identical(bytes) } else { PatchKind::Equivalent(bytes) } })
    }

    /// Returns the leader epochs that the lost batch at `offset` may have had. A new one may have started anywhere in a gap.
    fn possible_epochs(&self, log: &PartitionLog, offset: Offset) -> Option<RangeInclusive<LeaderEpoch>> {
        let last = if self.is_gap() { self.hole.offsets.end } else { offset };
        Some(log.epochs.epoch_at(offset)?..=log.epochs.epoch_at(last)?)
    }

    /// Returns the first batches of `excerpt` that belong into the hole, and the offset up to which the copy has no others.
    fn matching_batches<'a>(
        &self,
        log: &PartitionLog,
        excerpt: &'a Excerpt,
    ) -> Result<(Vec<RecordBatch<'a>>, Offset), Unusable> {
        let end = self.hole.offsets.end;
        let mut batches = Vec::new();
        let mut next = self.floor;
        for batch in record_batch::batches(&excerpt.batches) {
            let batch = batch.ok().filter(RecordBatch::has_valid_crc).ok_or(Unusable::Incompatible)?;
            let base = Offset(batch.base_offset());
            if base >= end {
                return Ok((batches, end));
            }

            let batch_end = Offset(batch.next_offset());
            let epoch = LeaderEpoch(batch.partition_leader_epoch());
            let has_diverged = self.possible_epochs(log, base.max(self.from)).is_some_and(|it| !it.contains(&epoch));
            if has_diverged || base < next || batch_end <= base.max(self.from) || batch_end > end {
                return match (batches.is_empty(), has_diverged || batch.record_count() == 0) {
                    (true, true) => Err(Unusable::LacksUntil(if has_diverged { end } else { batch_end })),
                    (true, false) => Err(Unusable::Incompatible),
                    (false, _) => Ok((batches, next)),
                };
            }

            next = batch_end;
            batches.push(batch);
        }

        let covered_end = if batches.is_empty() { end } else { next };
        Ok((batches, covered_end))
    }

    /// Returns the number of `batches` that leave no offset without records, and their end.
    fn consecutive(&self, batches: &[RecordBatch<'_>], end: Offset) -> Result<(usize, Offset), Unusable> {
        let mut next = self.from;
        let mut count = 0;
        while let Some(batch) =
            batches.get(count).filter(|it| Offset(it.base_offset()) <= next && it.record_count() > 0)
        {
            next = Offset(batch.next_offset());
            count += 1;
        }
        if count > 0 {
            return Ok((count, next));
        }

        let first = batches.iter().find(|batch| batch.record_count() > 0);
        Err(Unusable::LacksUntil(first.map_or(end, |batch| Offset(batch.base_offset()))))
    }
}

fn is_sparse(segment: &Segment) -> bool {
    segment.cleaned > 0 || segment.has_gaps
}
