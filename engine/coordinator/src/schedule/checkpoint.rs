//! The order of delivery, and the set of records that were delivered.
//!
//! Records are delivered by [`Position`], so a round finishes all records up to some position, among those that it knew.
//! That is a [`DeliveredRange`]. A record that is appended later lies outside of it, whatever its due time, so no
//! clock decides whether a record was delivered.

use alloc::vec::Vec;

use corelog_base::types::Offset;
use corelog_wire::record_batch::Record;
use corelog_wire::schedule::{CheckpointValue, DeliveredRange, Round, ScheduleHeaders};

/// The place of a record in the order of delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) due_ms: i64,
    pub(super) offset: Offset,
}

impl Position {
    /// Follows the position of every record.
    pub(super) const MAX: Self = Self::end_of(i64::MAX);

    /// Returns the position that follows all records that are due by `due_ms`.
    pub(super) const fn end_of(due_ms: i64) -> Self {
        Self { due_ms, offset: Offset::MAX }
    }

    pub(super) fn of(record: &Record<'_>, headers: &ScheduleHeaders<'_>, delay_ms: i64) -> Self {
        Self { due_ms: headers.due_ms(record.timestamp, delay_ms), offset: Offset(record.offset) }
    }

    /// Returns the last position that `range` includes.
    pub(super) fn last_of(range: &DeliveredRange) -> Self {
        Self { due_ms: range.last_due_ms, offset: Offset(range.last_offset) }
    }
}

/// The records that were delivered, as a union of ranges.
///
/// A new range usually includes all earlier ones. It does not if it ends at an earlier position, because overdue records
/// arrived or the clock was set back, or if the delay has grown.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivered(Vec<DeliveredRange>);

impl Delivered {
    pub(super) fn contains(&self, record: &Record<'_>, headers: &ScheduleHeaders<'_>) -> bool {
        self.0.iter().any(|range| {
            let is_known = record.offset < range.end_offset;
            is_known && Position::of(record, headers, range.delay_ms) <= Position::last_of(range)
        })
    }

    /// Adds a range, and forgets those that it includes or that end at or below `start`.
    pub(super) fn insert(&mut self, new: DeliveredRange, start: Offset) {
        // The last position in terms of the append time, which applies to records without a due time of their own.
        let last_appended =
            |range: &DeliveredRange| (range.last_due_ms.saturating_sub(range.delay_ms), range.last_offset);
        self.0.retain(|old| {
            let is_included = old.end_offset <= new.end_offset
                && Position::last_of(old) <= Position::last_of(&new)
                && last_appended(old) <= last_appended(&new);
            !is_included && old.end_offset > start.0
        });
        self.0.push(new);
    }

    pub(super) fn range_count(&self) -> usize {
        self.0.len()
    }
}

/// The progress of a partition, as stored in its log.
#[derive(Clone, Debug, Default)]
pub(super) struct Checkpoint {
    /// All records below this offset are finished.
    pub(super) start: Offset,
    /// Does not include the records of `round`.
    pub(super) delivered: Delivered,
    /// A round that may be unfinished.
    pub(super) round: Option<Round>,
}

impl Checkpoint {
    /// Returns `None` if the value is invalid.
    pub(super) fn from_value(value: &CheckpointValue<'_>) -> Option<Self> {
        let round = value.rounds.first();
        let is_valid =
            |round: Round| round.target_partitions > 0 && round.producer_id >= 0 && round.producer_epoch >= 0;
        if value.rounds.len() > 1 || !round.is_none_or(is_valid) {
            return None;
        }
        Some(Self { start: Offset(value.start_offset), delivered: Delivered(value.delivered.iter().collect()), round })
    }

    pub(super) fn to_batch(&self, now_ms: i64) -> Vec<u8> {
        let delivered = (&self.delivered.0).into();
        CheckpointValue { start_offset: self.start.0, delivered, rounds: self.round.as_slice().into() }.to_batch(now_ms)
    }
}
