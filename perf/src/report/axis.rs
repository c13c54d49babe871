//! Chart axes, as coordinates for `plotters`.

use std::ops::Range;

use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::coord::types::RangedCoordf64;

use crate::number;

/// Max/min ratio at which an axis becomes logarithmic.
const LOGARITHMIC_FROM: f64 = 25.0;
/// A logarithmic axis with fewer powers of ten than this also has ticks at twice and five times each power.
const SPARSE_TICKS_FROM: f64 = 4.0;
/// Space beyond the extreme values of a logarithmic axis, in powers of ten.
const LOGARITHMIC_MARGIN: f64 = 0.1;

/// How values are placed on an axis and labelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scale {
    Linear,
    Logarithmic,
    /// Evenly spaced nines. Values are log10(1 / (1 - percentile)).
    Percentile,
}

impl Scale {
    /// The name by which `hover.js` knows the scale.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Linear => "linear",
            Self::Logarithmic => "logarithmic",
            Self::Percentile => "percentile",
        }
    }
}

/// An axis from `low` to `high`. One type serves all scales, so that the drawing code is compiled once.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    /// Label, including the unit.
    pub(super) title: String,
    /// Bounds; log10 of the values on a logarithmic axis.
    pub(super) low: f64,
    pub(super) high: f64,
    pub(super) scale: Scale,
}

impl Axis {
    /// Linear axis from zero to slightly above the largest value.
    pub(super) fn linear(title: &str, values: impl Iterator<Item = f64>) -> Self {
        let largest = values.fold(0.0, f64::max);
        let high = if largest > 0.0 { largest * 1.05 } else { 1.0 };
        Self { title: title.to_owned(), low: 0.0, high, scale: Scale::Linear }
    }

    /// Time axis that ends at `seconds`.
    pub(super) fn time(seconds: f64) -> Self {
        Self { title: "seconds".to_owned(), low: 0.0, high: seconds.max(1e-3), scale: Scale::Linear }
    }

    /// Linear axis, or logarithmic if the values span a wide range.
    pub(super) fn fitting(title: &str, values: impl Iterator<Item = f64> + Clone) -> Self {
        let smallest = values.clone().filter(|value| *value > 0.0).fold(f64::INFINITY, f64::min);
        let largest = values.clone().fold(0.0, f64::max);
        if !smallest.is_finite() || largest / smallest < LOGARITHMIC_FROM {
            return Self::linear(title, values);
        }
        Self {
            title: format!("{title}, logarithmic"),
            low: smallest.log10() - LOGARITHMIC_MARGIN,
            high: largest.log10() + LOGARITHMIC_MARGIN,
            scale: Scale::Logarithmic,
        }
    }

    /// Percentile axis that reaches at least 90%.
    pub(super) fn percentiles(values: impl Iterator<Item = f64>) -> Self {
        Self { title: "percentile".to_owned(), low: 0.0, high: values.fold(1.0, f64::max), scale: Scale::Percentile }
    }

    /// Formats the value of a tick.
    pub(super) fn label(&self, value: f64) -> String {
        if self.scale != Scale::Percentile {
            return number::short(value);
        }
        let digits = (value as usize).saturating_sub(2);
        format!("{:.digits$}%", 100.0 - 100.0 * 10_f64.powf(-value))
    }

    /// The logarithmic coordinate of `plotters` can leave an axis with a single tick, because it has only powers of ten.
    fn logarithmic_ticks(&self) -> Vec<f64> {
        let factors: &[f64] = if self.high - self.low < SPARSE_TICKS_FROM { &[1.0, 2.0, 5.0] } else { &[1.0] };
        let mut ticks = Vec::new();
        for power in self.low.floor() as i32..=self.high.floor() as i32 {
            ticks.extend(factors.iter().map(|factor| factor * 10_f64.powi(power)));
        }
        ticks.retain(|tick| self.range().contains(tick));
        ticks
    }
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, pixels: (i32, i32)) -> i32 {
        let value = if self.scale == Scale::Logarithmic { value.max(f64::MIN_POSITIVE).log10() } else { *value };
        RangedCoordf64::from(self.low..self.high).map(&value.clamp(self.low, self.high), pixels)
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.max_num_points() == 0 {
            return Vec::new();
        }
        match self.scale {
            Scale::Linear => RangedCoordf64::from(self.range()).key_points(hint),
            Scale::Logarithmic => self.logarithmic_ticks(),
            Scale::Percentile => {
                let median = 2_f64.log10();
                [0.0, median].into_iter().chain((1..=self.high as u32).map(f64::from)).collect()
            }
        }
    }

    fn range(&self) -> Range<f64> {
        match self.scale {
            Scale::Logarithmic => 10_f64.powf(self.low)..10_f64.powf(self.high),
            Scale::Linear | Scale::Percentile => self.low..self.high,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIXELS: (i32, i32) = (0, 900);

    fn labels(axis: &Axis) -> Vec<String> {
        axis.key_points(8_usize).into_iter().map(|value| axis.label(value)).collect()
    }

    #[test]
    fn ticks_are_round_numbers() {
        let axis = Axis::linear("records/s", [0.0, 1_230_000.0].into_iter());
        assert_eq!(labels(&axis), ["0", "200k", "400k", "600k", "800k", "1M", "1.2M"]);
        assert_eq!(labels(&Axis::linear("ms", [].into_iter()))[..3], ["0", "0.2", "0.4"]);
        assert_eq!(labels(&Axis::time(59.0)), ["0", "10", "20", "30", "40", "50"]);
        assert_eq!(Axis::time(60.0).map(&30.0, PIXELS), 450);
    }

    #[test]
    fn wide_range_is_logarithmic() {
        let axis = Axis::fitting("ms", [0.2, 20.0].into_iter());
        assert_eq!(labels(&axis), ["0.2", "0.5", "1", "2", "5", "10", "20"]);
        assert_eq!([0.0, 2.0].map(|value| axis.map(&value, PIXELS)), [0, 450]);
        assert_eq!(Axis::fitting("ms", [1.0, 5.0].into_iter()).scale, Scale::Linear);
    }

    #[test]
    fn nines_are_evenly_spaced() {
        let axis = Axis::percentiles([4.5].into_iter());
        assert_eq!(labels(&axis), ["0%", "50%", "90%", "99%", "99.9%", "99.99%"]);
        assert_eq!([1.0, 2.0, 3.0].map(|nines| axis.map(&nines, PIXELS)), [200, 400, 600]);
    }
}
