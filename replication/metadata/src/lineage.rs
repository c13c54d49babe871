//! Detects a metadata log that has gone back in time.
//!
//! Raft assumes that a leader has all committed entries. A forced quorum breaks that, and so do voters that were restored
//! from a backup. A node that followed such a leader would take lost topics and replicas for deleted ones, truncate to
//! outdated partition leaders, and apply old retention settings.
//!
//! The metadata therefore lists its *branch points*: the positions at which a controller has continued from its disk. A node
//! that is past a branch point, and does not know it, has applied entries that the leader lacks.

use alloc::vec::Vec;

use crate::facts::{BranchPoint, Fact};
use crate::ids::MetadataOffset;
use crate::image::MetadataImage;
use crate::record::MetadataRecord;

/// Older branch points are forgotten.
const BRANCH_POINTS_MAX: usize = 32;

fn list_record(points: &[BranchPoint]) -> MetadataRecord {
    MetadataRecord::Fact(Fact::BranchPoints(Some(points.to_vec())))
}

impl MetadataImage {
    /// Returns the record that adds a branch point. It must be the entry after `point.offset`.
    #[must_use]
    pub fn branch_record(&self, point: BranchPoint) -> MetadataRecord {
        let mut points = self.branch_points();
        points.push(point);

        list_record(&points[points.len().saturating_sub(BRANCH_POINTS_MAX)..])
    }

    /// Returns a record that repeats the branch points, if there are any.
    #[must_use]
    pub fn repeated_branch_record(&self) -> Option<MetadataRecord> {
        let points = self.branch_points();
        if points.is_empty() { None } else { Some(list_record(&points)) }
    }

    /// Returns whether a leader's snapshot lacks entries that this image has applied.
    #[must_use]
    pub fn diverges_from(&self, snapshot: &Self) -> bool {
        let points = snapshot.branch_points();
        if snapshot.offset < self.offset { self.has_bypassed_recent(points) } else { self.has_bypassed(&points) }
    }

    /// Returns whether a snapshot comes from a forced quorum that this image does not belong to.
    pub(crate) fn is_superseded_by(&self, snapshot: &Self) -> bool {
        let known = self.branch_points();
        snapshot.branch_points().iter().any(|point| point.is_forced && !known.contains(point))
    }

    /// Returns whether a log with this record lacks entries that this image has applied.
    pub(crate) fn conflicts_with_record(&self, record: &MetadataRecord) -> bool {
        let MetadataRecord::Fact(Fact::BranchPoints(Some(points))) = record else { return false };
        self.has_bypassed_recent(points.clone())
    }

    /// Like [`Self::has_bypassed`], for a list that may be old, and have points that this image has forgotten since.
    fn has_bypassed_recent(&self, mut points: Vec<BranchPoint>) -> bool {
        let known = self.branch_points();
        if known.len() >= BRANCH_POINTS_MAX {
            points.retain(|point| point.offset >= known[0].offset);
        }
        self.has_bypassed(&points)
    }

    /// Returns whether a log with an entry of `term` at `offset` lacks the last entry of this image. Terms never decrease.
    pub(crate) fn conflicts_with_entry(&self, offset: MetadataOffset, term: u64) -> bool {
        (offset <= self.offset && term > self.term) || (offset >= self.offset && term < self.term)
    }

    /// Returns the most recent branch points, oldest first.
    #[must_use]
    pub fn branch_points(&self) -> Vec<BranchPoint> {
        self.facts.branch_points.clone().unwrap_or_default()
    }

    /// Returns whether this image has gone past one of `points` on another branch.
    fn has_bypassed(&self, points: &[BranchPoint]) -> bool {
        let known = self.branch_points();
        points.iter().any(|point| {
            // A forced quorum also keeps uncommitted entries, so it can be longer than the history that replaced them.
            let is_past = self.offset > point.offset || self.term > point.term;
            is_past && !known.contains(point)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(image: &mut MetadataImage, term: u64) {
        image.apply(image.offset.next(), term, &[]).unwrap();
    }

    fn restart(image: &mut MetadataImage, wall_ms: i64) -> MetadataRecord {
        append(image, image.term + 1);
        let record =
            image.branch_record(BranchPoint { offset: image.offset, term: image.term, wall_ms, is_forced: false });
        image.apply(image.offset.next(), image.term, core::slice::from_ref(&record)).unwrap();
        record
    }

    #[test]
    fn one_history_never_diverges_from_itself() {
        let mut image = MetadataImage::default();
        let mut images = Vec::new();
        let mut records = Vec::new();
        for start in 0..2 * BRANCH_POINTS_MAX as i64 {
            records.push(restart(&mut image, start));
            images.push(image.clone());
        }

        assert_eq!(image.branch_points().len(), BRANCH_POINTS_MAX);
        for earlier in &images {
            assert!(!earlier.diverges_from(&image) && !image.diverges_from(earlier));
            assert!(!records.iter().any(|record| earlier.conflicts_with_record(record)));
        }
    }

    #[test]
    fn two_starts_from_one_backup_diverge() {
        for starts in [1, BRANCH_POINTS_MAX] {
            let mut original = MetadataImage::default();
            let mut restored = original.clone();
            for _ in 0..starts {
                restart(&mut original, 1);
            }

            let record = restart(&mut restored, 2);
            assert!(original.conflicts_with_record(&record));
            assert!(original.diverges_from(&restored) && !original.is_superseded_by(&restored));
        }
    }

    #[test]
    fn forced_quorum_diverges_only_from_newer_images() {
        let mut older = MetadataImage::default();
        append(&mut older, 1);
        let mut survivor = older.clone();
        append(&mut survivor, 1);
        let mut longer = survivor.clone();
        append(&mut longer, 1);
        let mut in_later_term = older.clone();
        append(&mut in_later_term, 2);

        let mut forced = survivor.clone();
        forced.skip_lost_history(1, 0);
        assert!(!older.diverges_from(&forced) && !survivor.diverges_from(&forced));
        assert!(longer.diverges_from(&forced) && in_later_term.diverges_from(&forced));
        assert!(longer.is_superseded_by(&forced));

        // The operator corrects the choice. The second quorum must not reuse the producer ids of the first.
        longer.skip_lost_history(forced.term + 1, 1);
        assert_eq!(longer.next_producer_id.0, 2 * forced.next_producer_id.0);
    }
}
