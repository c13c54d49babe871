//! Classifies each metric of a comparison as better, worse or unchanged.

use serde::Serialize;

use super::round::{METRICS, Metric};
use super::significance::{P_VALUE_MAX, PAIRS_MIN, p_values};
use crate::number;

/// Smallest relative change that is reported, regardless of significance.
pub const RATIO_MIN: f64 = 0.05;

/// Verdict for one metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Change {
    /// Insignificant or below [`RATIO_MIN`].
    None,
    /// Significant improvement.
    Better,
    /// Significant regression.
    Worse,
}

impl Change {
    fn classify(metric: Metric, ratio: f64, p_value: f64) -> Self {
        let is_large = ratio.max(1.0 / ratio) > 1.0 + RATIO_MIN;
        if !is_large || p_value > P_VALUE_MAX {
            return Self::None;
        }

        let is_higher = ratio > 1.0;
        if is_higher == metric.higher_is_better { Self::Better } else { Self::Worse }
    }
}

/// Comparison of one metric.
#[derive(Clone, Debug, Serialize)]
pub struct MetricComparison {
    /// Metric name.
    pub name: &'static str,
    /// The median of each side.
    pub medians: [f64; 2],
    /// Geometric mean of new/base over all pairs.
    pub ratio: f64,
    /// Adjusted p-value.
    pub p_value: f64,
    /// Verdict.
    pub change: Change,
}

/// Comparison of all metrics.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// Metrics that were measured in every run.
    pub metrics: Vec<MetricComparison>,
    /// Number of completed pairs.
    pub pairs: usize,
}

impl Comparison {
    /// Compares paired runs, omitting metrics that are missing from any run.
    ///
    /// # Panics
    /// If the sides have different numbers of runs.
    pub fn of(sides: &[Vec<[f64; METRICS.len()]>; 2]) -> Self {
        let [base, new] = sides;
        let pairs = base.len();
        assert_eq!(pairs, new.len(), "runs come in pairs");

        // Indexes into `METRICS`, and the log ratio of each such metric in every pair.
        let mut measured = Vec::new();
        let mut log_ratios = Vec::new();
        for index in 0..METRICS.len() {
            let ratios: Vec<_> = base.iter().zip(new).map(|(base, new)| (new[index] / base[index]).ln()).collect();
            if ratios.iter().all(|ratio| ratio.is_finite()) {
                measured.push(index);
                log_ratios.push(ratios);
            }
        }

        let mut metrics = Vec::new();
        for (position, p_value) in p_values(&log_ratios).into_iter().enumerate() {
            let index = measured[position];
            let ratio = (log_ratios[position].iter().sum::<f64>() / pairs as f64).exp();
            let medians = [base, new].map(|runs| median(runs.iter().map(|values| values[index]).collect()));
            let change = Change::classify(METRICS[index], ratio, p_value);
            metrics.push(MetricComparison { name: METRICS[index].name, medians, ratio, p_value, change });
        }
        Self { metrics, pairs }
    }

    /// Describes the regressions, if any.
    pub fn worse(&self) -> Option<String> {
        let mut regressions = Vec::new();
        for metric in &self.metrics {
            if metric.change == Change::Worse {
                regressions.push(format!("{} {:+.0}%", metric.name, metric.percent()));
            }
        }
        if regressions.is_empty() { None } else { Some(regressions.join(", ")) }
    }

    /// Returns table rows: name, both medians, change, p-value, verdict.
    pub fn rows(&self) -> Vec<[String; 6]> {
        let row = |metric: &MetricComparison| {
            let verdict = match metric.change {
                Change::None => "same",
                Change::Better => "better",
                Change::Worse => "WORSE",
            };
            [
                metric.name.to_owned(),
                number::show(metric.medians[0]),
                number::show(metric.medians[1]),
                format!("{:+.1}%", metric.percent()),
                format!("{:.1}%", metric.p_value * 100.0),
                verdict.to_owned(),
            ]
        };
        self.metrics.iter().map(row).collect()
    }

    /// Returns a footnote that explains the verdict criteria.
    pub fn note(&self) -> String {
        if self.pairs < PAIRS_MIN {
            return format!(
                "{} pairs are only a smoke test; detecting a change needs at least {PAIRS_MIN}",
                self.pairs
            );
        }

        let percent = RATIO_MIN * 100.0;
        let p_value = P_VALUE_MAX * 100.0;
        format!(
            "changes above {percent:.0}% with p <= {p_value:.0}% are reported (permutation test, {} pairs)",
            self.pairs
        )
    }
}

impl MetricComparison {
    /// Change from base to new, in percent.
    pub fn percent(&self) -> f64 {
        (self.ratio - 1.0) * 100.0
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len().is_multiple_of(2) { (values[middle - 1] + values[middle]) / 2.0 } else { values[middle] }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds pairs with the given new/base ratios and a drift common to both sides.
    fn pairs(count: usize, ratios: [f64; METRICS.len()]) -> [Vec<[f64; METRICS.len()]>; 2] {
        let base = |pair: usize| [1.0 + pair as f64 / 10.0; METRICS.len()];
        let new = |pair: usize| std::array::from_fn(|metric| base(pair)[metric] * ratios[metric]);
        [(0..count).map(base).collect(), (0..count).map(new).collect()]
    }

    fn changes(comparison: &Comparison) -> Vec<Change> {
        comparison.metrics.iter().map(|metric| metric.change).collect()
    }

    #[test]
    fn verdict_follows_metric_direction() {
        let comparison = Comparison::of(&pairs(8, [1.1, 1.1, 0.9, 0.9, 1.04, 1.0]));
        let expected = [Change::Worse, Change::Better, Change::Better, Change::Worse, Change::None, Change::None];
        assert_eq!(changes(&comparison), expected);
        assert_eq!(comparison.worse().unwrap(), "in: CPU-s/GB +10%, out: records/s -10%");
        assert_eq!(comparison.rows()[0][3..], ["+10.0%", "0.8%", "WORSE"]);
    }

    #[test]
    fn single_pair_reports_no_change() {
        let comparison = Comparison::of(&pairs(1, [100.0; METRICS.len()]));
        assert_eq!((comparison.worse(), comparison.metrics.len()), (None, METRICS.len()));
        assert!(comparison.note().starts_with("1 pairs are only a smoke test"));
    }

    #[test]
    fn unmeasured_metric_is_omitted() {
        let mut sides = pairs(8, [1.5; METRICS.len()]);
        sides[1][3][0] = f64::NAN;
        assert_eq!(Comparison::of(&sides).metrics[0].name, "in: records/s");
    }

    #[test]
    fn json_has_metrics_with_p_values() {
        let json = serde_json::to_value(Comparison::of(&pairs(8, [1.5; METRICS.len()]))).unwrap();
        assert_eq!(json["metrics"][0]["p_value"], 2.0 / 256.0);
    }
}
