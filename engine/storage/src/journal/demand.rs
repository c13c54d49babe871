//! Recent peak of the demand for journal files. Preparing a file is expensive, so the ring keeps it between bursts.

use corelog_base::types::{Instant, Micros};

/// The files that a ring needs for special purposes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Demand {
    /// Files that extend the reserve.
    pub(super) reserve: usize,
    /// Free files for one fragmented batch.
    pub(super) batch: usize,
}

impl Demand {
    fn max(self, other: Self) -> Self {
        Self { reserve: self.reserve.max(other.reserve), batch: self.batch.max(other.batch) }
    }
}

/// The highest demand in the current and the previous time window.
#[derive(Debug, Default)]
pub(super) struct PeakDemand {
    current: Demand,
    /// `None` during the first window.
    previous: Option<Demand>,
    window_end: Option<Instant>,
}

impl PeakDemand {
    pub(super) fn record(&mut self, demand: Demand) {
        self.current = self.current.max(demand);
    }

    /// Records `demand` and returns the peak of the last one to two windows, or `None` until one `window` has passed.
    pub(super) fn advance(&mut self, now: Instant, window: Micros, demand: Demand) -> Option<Demand> {
        self.record(demand);

        let next_end = now.saturating_add(window);
        if now >= *self.window_end.get_or_insert(next_end) {
            self.previous = Some(self.current);
            self.current = demand;
            self.window_end = Some(next_end);
        }
        Some(self.previous?.max(self.current))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peak_lasts_one_to_two_windows() {
        let mut peak = PeakDemand::default();
        let mut reserve_at = |now, reserve| {
            peak.advance(Instant(now), Micros(10), Demand { reserve, batch: 0 }).map(|peak| peak.reserve)
        };
        assert_eq!(reserve_at(100, 0), None, "the demand before the start is unknown");
        assert_eq!(reserve_at(109, 5), None);
        assert_eq!(reserve_at(110, 1), Some(5));
        assert_eq!(reserve_at(119, 0), Some(5));
        assert_eq!(reserve_at(120, 0), Some(1));
        assert_eq!(reserve_at(121, 3), Some(3));
        assert_eq!(reserve_at(130, 0), Some(3));
        assert_eq!(reserve_at(140, 0), Some(0));
    }
}
