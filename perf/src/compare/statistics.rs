//! Confidence bounds for the ratio of two sets of measurements: Student's t on their logarithms.
//!
//! A whole run is one measurement. Its seconds or records are not independent, and would understate the noise.

use std::f64::consts::{FRAC_PI_2, PI};

/// An estimate of new / base, the ratio of the geometric means.
#[derive(Debug)]
pub(super) struct Ratio {
    logarithm: f64,
    standard_error: f64,
    degrees_of_freedom: usize,
}

impl Ratio {
    /// Estimates from two or more pairs of positive values. Drift that affects both values of a pair cancels out.
    pub(super) fn paired(base: &[f64], new: &[f64]) -> Self {
        assert!(base.len() == new.len() && base.len() >= 2, "a variance needs two pairs");
        let ratios: Vec<_> = base.iter().zip(new).map(|(base, new)| new / base).collect();
        let (logarithm, squares) = log_moments(&ratios);

        let degrees_of_freedom = ratios.len() - 1;
        let variance = squares / degrees_of_freedom as f64;
        Self { logarithm, standard_error: (variance / ratios.len() as f64).sqrt(), degrees_of_freedom }
    }

    /// Estimates from three or more positive values. The variance is pooled, so one side may have a single value.
    pub(super) fn independent(base: &[f64], new: &[f64]) -> Self {
        assert!(base.len() + new.len() >= 3, "a pooled variance needs three values");
        let (base_mean, base_squares) = log_moments(base);
        let (new_mean, new_squares) = log_moments(new);

        let degrees_of_freedom = base.len() + new.len() - 2;
        let variance = (base_squares + new_squares) / degrees_of_freedom as f64;
        let standard_error = (variance / base.len() as f64 + variance / new.len() as f64).sqrt();
        Self { logarithm: new_mean - base_mean, standard_error, degrees_of_freedom }
    }

    /// Returns the error of the logarithm that is exceeded, in one given direction, with `probability`.
    pub(super) fn margin(&self, probability: f64) -> f64 {
        self.standard_error * critical_value(probability, self.degrees_of_freedom)
    }

    /// Returns the change from base to new in percent, after adding a signed [`Self::margin`].
    pub(super) fn percent(&self, margin: f64) -> f64 {
        (self.logarithm + margin).exp_m1() * 100.0
    }
}

/// Returns the mean of the logarithms, and the sum of their squared deviations from it.
fn log_moments(values: &[f64]) -> (f64, f64) {
    let mean = values.iter().map(|value| value.ln()).sum::<f64>() / values.len() as f64;
    (mean, values.iter().map(|value| (value.ln() - mean).powi(2)).sum())
}

/// Returns the value that Student's t exceeds with `probability`.
fn critical_value(probability: f64, degrees_of_freedom: usize) -> f64 {
    // Bisect the angle, which unlike t has a finite range.
    let mut low = 0.0;
    let mut high = FRAC_PI_2;
    for _ in 0..50 {
        let angle = (low + high) / 2.0;
        if central_probability(angle, degrees_of_freedom) < 1.0 - 2.0 * probability {
            low = angle;
        } else {
            high = angle;
        }
    }
    (degrees_of_freedom as f64).sqrt() * high.tan()
}

/// Returns the probability of |t| < sqrt(degrees_of_freedom) * tan(angle). See Abramowitz and Stegun, 26.7.3 and 26.7.4.
fn central_probability(angle: f64, degrees_of_freedom: usize) -> f64 {
    let (sin, cos) = angle.sin_cos();
    let is_even = degrees_of_freedom.is_multiple_of(2);

    let mut sum = 0.0;
    let mut term = if is_even { 1.0 } else { cos };
    for power in (degrees_of_freedom % 2..degrees_of_freedom - 1).step_by(2) {
        sum += term;
        term *= cos * cos * (power + 1) as f64 / (power + 2) as f64;
    }
    if is_even { sin * sum } else { 2.0 / PI * (angle + sin * sum) }
}

/// Returns the median of one or more values.
pub(super) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len().is_multiple_of(2) { (values[middle - 1] + values[middle]) / 2.0 } else { values[middle] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_values_match_published_tables() {
        for (probability, degrees_of_freedom, expected) in
            [(0.05, 1, 6.314), (0.005, 2, 9.925), (0.025, 3, 3.182), (0.001, 9, 4.297), (0.05, 120, 1.658)]
        {
            let value = critical_value(probability, degrees_of_freedom);
            assert!((value - expected).abs() < 0.001, "{value} instead of {expected}");
        }
    }
}
