//! Ended transactions that still hold back the last stable offset, because their marker is not yet committed.

use alloc::collections::VecDeque;

use corelog_base::types::Offset;

/// Further markers are merged into the newest entry, which only delays the last stable offset.
const MARKERS_MAX: usize = 1_024;

/// The markers that the high watermark may not have passed, oldest first. Each has its offset and the first offset of the
/// oldest transaction that was open just before it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnstableMarkers(VecDeque<(Offset, Offset)>);

impl UnstableMarkers {
    /// Records a marker that ended a transaction.
    pub(crate) fn push(&mut self, marker: Offset, first_unstable: Offset) {
        if self.0.len() < MARKERS_MAX {
            self.0.push_back((marker, first_unstable));
        } else if let Some((newest, _)) = self.0.back_mut() {
            *newest = marker;
        }
    }

    /// Returns the first unstable offset just before the first marker at or above `high_watermark`.
    #[inline]
    pub(crate) fn first_unstable(&self, high_watermark: Offset) -> Option<Offset> {
        let at = self.0.partition_point(|(marker, _)| *marker < high_watermark);
        self.0.get(at).map(|(_, first_unstable)| *first_unstable)
    }

    /// Forgets the markers below `high_watermark`.
    pub(crate) fn drop_before(&mut self, high_watermark: Offset) {
        while self.0.pop_front_if(|(marker, _)| *marker < high_watermark).is_some() {}
        if self.0.is_empty() {
            self.0.shrink_to(4);
        }
    }

    /// Iterates over the markers in `from..to`.
    pub(crate) fn between(&self, from: Offset, to: Offset) -> impl Iterator<Item = (Offset, Offset)> {
        self.0.iter().copied().filter(move |(marker, _)| (from..to).contains(marker))
    }
}

impl FromIterator<(Offset, Offset)> for UnstableMarkers {
    fn from_iter<I: IntoIterator<Item = (Offset, Offset)>>(markers: I) -> Self {
        Self(markers.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflow_delays_the_last_stable_offset() {
        let mut markers = UnstableMarkers::default();
        let count = 2 * MARKERS_MAX as i64;
        (0..count).for_each(|number| markers.push(Offset(2 * number + 1), Offset(2 * number)));
        assert_eq!(markers.0.len(), MARKERS_MAX);
        assert_eq!(markers.first_unstable(Offset(3)), Some(Offset(2)));
        assert_eq!(markers.first_unstable(Offset(2 * count - 1)), Some(Offset(count - 2)));
        assert_eq!(markers.first_unstable(Offset(2 * count)), None);
    }
}
