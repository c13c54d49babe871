//! Paired permutation test with max-statistic correction for multiple metrics.
//!
//! Under the null hypothesis the two runs of a pair are exchangeable, and swapping them flips the sign of their log
//! ratio. The test enumerates all sign flips and counts how often any metric is as extreme as the observed one. It
//! assumes no distribution and controls the family-wise error rate.

/// Maximum number of pairs; each one doubles the work.
pub const PAIRS_MAX: usize = 18;

/// Significance level.
pub const P_VALUE_MAX: f64 = 0.05;

/// Fewest pairs that can yield a p-value within [`P_VALUE_MAX`].
pub const PAIRS_MIN: usize = 6;

const _: () = assert!(2.0 / (1_u64 << PAIRS_MIN) as f64 <= P_VALUE_MAX, "the smallest p-value must be significant");

/// Returns each metric's adjusted p-value, given its log ratio in every pair.
///
/// # Panics
/// If there are more than [`PAIRS_MAX`] pairs, or the metrics differ in length.
pub fn p_values(metrics: &[Vec<f64>]) -> Vec<f64> {
    let pairs = metrics.first().map_or(0, Vec::len);
    assert!(pairs <= PAIRS_MAX && metrics.iter().all(|ratios| ratios.len() == pairs), "invalid pair count {pairs}");

    let metrics: Vec<_> = metrics.iter().map(|ratios| normalize(ratios)).collect();
    let observed: Vec<_> = metrics.iter().map(|ratios| statistic(ratios, 0)).collect();

    let mut as_extreme = vec![0_u32; metrics.len()];
    for flips in 0..1 << pairs {
        let max_statistic = metrics.iter().map(|ratios| statistic(ratios, flips)).fold(0.0, f64::max);
        for (count, observed) in as_extreme.iter_mut().zip(&observed) {
            // Allow for floating-point rounding.
            *count += u32::from(max_statistic >= observed - 1e-9);
        }
    }
    as_extreme.into_iter().map(|count| f64::from(count) / f64::from(1_u32 << pairs)).collect()
}

/// Makes metrics comparable by dividing by the root sum of squares, which is invariant under sign flips.
fn normalize(ratios: &[f64]) -> Vec<f64> {
    let scale = ratios.iter().map(|ratio| ratio * ratio).sum::<f64>().sqrt();
    ratios.iter().map(|ratio| if scale > 0.0 { ratio / scale } else { 0.0 }).collect()
}

/// The absolute sum of the ratios, after negating those whose bit is set in `flips`.
fn statistic(ratios: &[f64], flips: u32) -> f64 {
    let mut sum = 0.0;
    for (pair, ratio) in ratios.iter().enumerate() {
        let is_flipped = flips & (1 << pair) != 0;
        sum += if is_flipped { -ratio } else { *ratio };
    }
    sum.abs()
}

#[cfg(test)]
mod tests {
    use super::*;
    use fastrand::Rng;

    /// Approximately standard normal noise.
    fn noise(rng: &mut Rng) -> f64 {
        let uniform = |rng: &mut Rng| rng.u64(..) as f64 / u64::MAX as f64;
        (0..12).map(|_| uniform(rng)).sum::<f64>() - 6.0
    }

    /// Counts significant results in 1000 trials of 6 metrics, the first of which is shifted by `shift`.
    fn found(pairs: usize, deviation: f64, shift: f64) -> usize {
        let mut rng = Rng::with_seed(7);
        let finds = |_: &usize| {
            let mut metric = |shift: f64| (0..pairs).map(|_| shift + deviation * noise(&mut rng)).collect::<Vec<_>>();
            let metrics: Vec<_> = (0..6).map(|number| metric(if number == 0 { shift } else { 0.0 })).collect();
            p_values(&metrics).iter().any(|p_value| *p_value <= P_VALUE_MAX)
        };
        (0..1000).filter(finds).count()
    }

    #[test]
    fn false_positive_rate_is_five_percent() {
        let found = found(8, 0.1, 0.0);
        assert!((20..=70).contains(&found), "{found} of 1000");
    }

    #[test]
    fn detects_ten_percent_shift_in_five_percent_noise() {
        let found = found(8, 0.05, 0.1_f64.ln_1p());
        assert!(found > 850, "{found} of 1000");
    }

    #[test]
    fn too_few_pairs_are_never_significant() {
        for pairs in 0..PAIRS_MIN {
            assert!(p_values(&[vec![5.0; pairs], vec![-5.0; pairs]]).iter().all(|p_value| *p_value > P_VALUE_MAX));
        }
        assert_eq!(p_values(&[vec![5.0; PAIRS_MIN]]), [2.0 / 64.0]);
    }

    #[test]
    fn identical_runs_have_p_value_one() {
        assert_eq!(p_values(&[vec![0.0; 8], vec![0.1; 8]]), [1.0, 2.0 / 256.0]);
        assert!(p_values(&[]).is_empty());
    }
}
