//! Leak detection by trend estimation.
//!
//! Uses the Theil-Sen estimator (the median of all pairwise slopes), which tolerates about a quarter of outliers.

/// The growth up to which a metric counts as flat. The larger limit applies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance {
    /// Fraction of the median.
    pub(crate) relative: f64,
    /// In the metric's unit.
    pub(crate) absolute: f64,
}

/// The trend of a metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Trend {
    pub(crate) median: f64,
    /// Estimated growth between the first and last sample.
    pub(crate) growth: f64,
    /// Whether the growth is negative or within the tolerance.
    pub(crate) is_flat: bool,
}

impl Trend {
    /// Fits `(time, value)` points in time order. Returns `None` for fewer than two.
    pub(crate) fn estimate(points: &[(f64, f64)], tolerance: Tolerance) -> Option<Self> {
        let first = points.first()?;
        let last = points.last()?;
        let pairs = points.iter().enumerate().flat_map(|(index, a)| points[index + 1..].iter().map(move |b| (a, b)));
        let slope = median(pairs.filter(|(a, b)| b.0 > a.0).map(|(a, b)| (b.1 - a.1) / (b.0 - a.0)).collect())?;
        let median = median(points.iter().map(|point| point.1).collect())?;
        let growth = slope * (last.0 - first.0);
        Some(Self { median, growth, is_flat: growth <= tolerance.absolute.max(tolerance.relative * median) })
    }
}

/// Returns the upper median, or `None` if there are no values.
pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    let middle = values.len() / 2;
    (!values.is_empty()).then(|| *values.select_nth_unstable_by(middle, f64::total_cmp).1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOLERANCE: Tolerance = Tolerance { relative: 0.03, absolute: 1.0 };

    /// A point every five seconds for a quarter of an hour; every seventh is a burst.
    fn points(value: impl Fn(f64) -> f64) -> Vec<(f64, f64)> {
        let noise = |index: i32| f64::from(index * 37 % 11) - 5.0 + if index % 7 == 0 { 40.0 } else { 0.0 };
        (0..180).map(|index| (f64::from(index) * 5.0, value(f64::from(index) * 5.0) + noise(index))).collect()
    }

    #[test]
    fn distinguishes_leak_from_noise() {
        assert!(Trend::estimate(&points(|_| 150.0), TOLERANCE).unwrap().is_flat);
        assert!(Trend::estimate(&points(|seconds| 150.0 - seconds / 10.0), TOLERANCE).unwrap().is_flat);
        let leak = Trend::estimate(&points(|seconds| 150.0 + seconds / 60.0), TOLERANCE).unwrap();
        assert!(!leak.is_flat && (13.0..17.0).contains(&leak.growth), "{leak:?}");
    }

    #[test]
    fn handles_few_samples() {
        let tolerance = Tolerance { relative: 0.0, absolute: 1.0 };
        assert!(Trend::estimate(&[(0.0, 60.0), (1.0, 61.0)], tolerance).unwrap().is_flat);
        assert!(!Trend::estimate(&[(0.0, 60.0), (1.0, 61.0), (2.0, 62.0)], tolerance).unwrap().is_flat);
        assert_eq!(Trend::estimate(&[(0.0, 60.0)], tolerance), None);
    }
}
