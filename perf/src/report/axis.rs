//! Chart axis scales and ticks.

use crate::number;

/// Max/min ratio at which an axis becomes logarithmic.
const LOGARITHMIC_FROM: f64 = 25.0;
/// Approximate number of ticks.
const TICKS: f64 = 5.0;

/// An axis from `low` to `high`.
#[derive(Clone, Debug)]
pub(super) struct Axis {
    /// Label, including the unit.
    pub(super) title: String,
    /// Bounds; log10 of the values on a logarithmic axis.
    pub(super) low: f64,
    pub(super) high: f64,
    pub(super) logarithmic: bool,
    /// Tick positions (0 to 1) and labels.
    pub(super) ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Linear axis from zero to the first tick that covers all values.
    pub(super) fn linear(title: &str, values: impl Iterator<Item = f64>) -> Self {
        let largest = Some(values.fold(0.0, f64::max)).filter(|largest| *largest > 0.0).unwrap_or(1.0);
        let step = step(largest);
        let count = (largest / step - 1e-9).ceil().max(1.0);
        let ticks = (0..=count as u32).map(|i| (f64::from(i) / count, number::short(f64::from(i) * step))).collect();
        Self { title: title.to_owned(), low: 0.0, high: count * step, logarithmic: false, ticks }
    }

    /// Time axis that ends at the largest value.
    pub(super) fn time(title: &str, values: impl Iterator<Item = f64>) -> Self {
        let end = values.fold(0.0, f64::max).max(1e-3);
        let step = step(end);
        let ticks = (0..=(end / step + 1e-9) as u32).map(|i| f64::from(i) * step);
        let ticks = ticks.map(|value| (value / end, number::short(value))).collect();
        Self { title: title.to_owned(), low: 0.0, high: end, logarithmic: false, ticks }
    }

    /// Linear axis, or logarithmic if the values span a wide range.
    pub(super) fn fitting(title: &str, values: impl Iterator<Item = f64> + Clone) -> Self {
        let smallest = values.clone().filter(|value| *value > 0.0).fold(f64::INFINITY, f64::min);
        let largest = values.clone().fold(0.0, f64::max);
        if !smallest.is_finite() || largest / smallest < LOGARITHMIC_FROM {
            return Self::linear(title, values);
        }
        let mut low = step_down(smallest);
        let mut high = step_up(largest);
        low = low.log10();
        high = high.log10();
        let between = (low.floor() as i32..=high.ceil() as i32).flat_map(|power| {
            let factors: &[f64] = if high - low < 4.0 { &[1.0, 2.0, 5.0] } else { &[1.0] };
            factors.iter().map(move |factor| factor * 10_f64.powi(power))
        });
        let ticks = between.map(|value| ((value.log10() - low) / (high - low), number::short(value)));
        let ticks = ticks.filter(|(position, _)| (-1e-9..=1.0 + 1e-9).contains(position)).collect();
        Self { title: format!("{title}, logarithmic"), low, high, logarithmic: true, ticks }
    }

    /// Percentile axis with evenly spaced nines. Values are log10(1 / (1 - percentile)).
    pub(super) fn percentiles(values: impl Iterator<Item = f64>) -> Self {
        let high = values.fold(1.0, f64::max);
        let nines = (1..=high as usize).map(|nines| {
            let digits = nines.saturating_sub(2);
            (nines as f64, format!("{:.digits$}%", 100.0 - 100.0 * 10_f64.powi(-(nines as i32))))
        });
        let ticks = [(0.0, "0%".to_owned()), (2_f64.log10(), "50%".to_owned())].into_iter().chain(nines);
        let ticks = ticks.map(|(position, label)| (position / high, label)).collect();
        Self { title: "percentile".to_owned(), low: 0.0, high, logarithmic: false, ticks }
    }

    /// Maps a value to a position from 0 to 1.
    pub(super) fn position(&self, value: f64) -> f64 {
        let value = if self.logarithmic { value.max(f64::MIN_POSITIVE).log10() } else { value };
        ((value - self.low) / (self.high - self.low)).clamp(0.0, 1.0)
    }
}

/// Tick spacing: 1, 2 or 5 times a power of ten.
fn step(largest: f64) -> f64 {
    step_up(largest / TICKS * 0.8)
}

/// Rounds up within the series 1, 2, 5, 10, 20, ...
fn step_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let factor = [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= value * (1.0 - 1e-9));
    factor.unwrap_or(10.0) * power
}

/// Rounds down within the same series.
fn step_down(value: f64) -> f64 {
    let power = 10_f64.powf(value.log10().floor());
    let factor = [5.0, 2.0].into_iter().find(|factor| factor * power <= value * (1.0 + 1e-9));
    factor.unwrap_or(1.0) * power
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label(axis: &Axis) -> Vec<&str> {
        axis.ticks.iter().map(|(_, label)| label.as_str()).collect()
    }

    #[test]
    fn ticks_are_round_numbers() {
        let axis = Axis::linear("records/s", [0.0, 1_230_000.0].into_iter());
        assert_eq!(label(&axis), ["0", "200k", "400k", "600k", "800k", "1M", "1.2M", "1.4M"]);
        assert_eq!(axis.position(700_000.0), 0.5);
        assert_eq!(label(&Axis::linear("ms", [].into_iter())), ["0", "0.2", "0.4", "0.6", "0.8", "1"]);
        assert_eq!(label(&Axis::time("s", [59.0].into_iter())), ["0", "10", "20", "30", "40", "50"]);
    }

    #[test]
    fn wide_range_is_logarithmic() {
        let axis = Axis::fitting("ms", [0.21, 16.0].into_iter());
        assert_eq!(label(&axis), ["0.2", "0.5", "1", "2", "5", "10", "20"]);
        assert!((axis.position(2.0) - 0.5).abs() < 1e-9 && axis.position(0.0) == 0.0);
        assert!(!Axis::fitting("ms", [1.0, 5.0].into_iter()).logarithmic);
    }

    #[test]
    fn nines_are_evenly_spaced() {
        let axis = Axis::percentiles([4.5].into_iter());
        assert_eq!(label(&axis), ["0%", "50%", "90%", "99%", "99.9%", "99.99%"]);
        assert!((axis.ticks[3].0 - 2.0 / 4.5).abs() < 1e-9);
    }
}
