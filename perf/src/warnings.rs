//! Finds reasons why a result may not show the broker's steady performance.

use std::collections::{BTreeMap, BTreeSet};

use crate::outcome::{Interval, Outcome};

/// CPU utilization from which the load generator is the limit.
pub(crate) const SATURATED_PERCENT: f64 = 90.0;

/// From this utilization, a generator that is busier than the broker may be the limit: its clients also wait for responses.
const BUSY_PERCENT: f64 = 60.0;

/// The ratios between the last two quarters of a run from which a value is drifting.
const RATE_DRIFT: f64 = 1.1;
const LATENCY_DRIFT: f64 = 1.25;

/// With fewer intervals in a quarter, drift cannot be told from noise.
const QUARTER_INTERVALS_MIN: usize = 3;

/// Returns the warnings about a result whose generator threads were `generator_percent` busy.
pub(crate) fn of(outcome: &Outcome, generator_percent: f64) -> BTreeSet<String> {
    let mut warnings = drift(&outcome.timeline);

    let is_closed_loop = outcome.options.get("rate").is_none_or(|rate| rate == "max");
    let is_busier = outcome.cost.is_none_or(|cost| generator_percent > 100.0 * cost.cpu_process / outcome.seconds);
    if generator_percent >= SATURATED_PERCENT {
        warnings.insert("The load generator was the limit; give it more cores with --pin.".to_owned());
    } else if generator_percent >= BUSY_PERCENT && is_closed_loop && is_busier {
        warnings.insert("The load generator may have been the limit; give it more cores with --pin.".to_owned());
    }
    warnings
}

fn drift(timeline: &[Interval]) -> BTreeSet<String> {
    let mut series: BTreeMap<String, (f64, Vec<f64>)> = BTreeMap::new();
    let mut add = |name: String, ratio, value| series.entry(name).or_insert((ratio, Vec::new())).1.push(value);
    let mut begin = 0.0;
    for interval in timeline {
        add("produce rate".to_owned(), RATE_DRIFT, interval.records_in as f64 / (interval.until - begin));
        add("consume rate".to_owned(), RATE_DRIFT, interval.records_out as f64 / (interval.until - begin));
        for (name, [p50, p99, ..]) in &interval.latencies {
            add(format!("p50 of {name}"), LATENCY_DRIFT, *p50 as f64);
            add(format!("p99 of {name}"), LATENCY_DRIFT, *p99 as f64);
        }
        begin = interval.until;
    }

    let mut warnings = BTreeSet::new();
    for (name, (ratio, values)) in series {
        if let Some(trend) = trend(&values, ratio) {
            warnings.insert(format!("The {name} was still {trend} at the end; run for longer."));
        }
    }
    warnings
}

/// Compares the last two quarters. Their medians must differ by `ratio`, and their interquartile ranges must not overlap.
fn trend(values: &[f64], ratio: f64) -> Option<&'static str> {
    let length = values.len() / 4;
    if length < QUARTER_INTERVALS_MIN {
        return None;
    }
    let [earlier, last] = [2, 1].map(|from_end| {
        let mut quarter = values[values.len() - from_end * length..][..length].to_vec();
        quarter.sort_by(f64::total_cmp);
        [length / 4, length / 2, length - 1 - length / 4].map(|index| quarter[index])
    });

    let is_above = |[lower, median, _]: [f64; 3], [_, other_median, other_upper]: [f64; 3]| {
        median > other_median * ratio && lower > other_upper
    };
    if is_above(last, earlier) { Some("rising") } else { is_above(earlier, last).then_some("falling") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Cost;

    /// Returns the warnings about a minute with this rate and p50 in each second.
    fn drifting(rate: fn(u64) -> u64, p50: fn(u64) -> u64) -> String {
        let interval = |second| Interval {
            until: second as f64,
            records_in: rate(second),
            latencies: [("ack".to_owned(), [p50(second), 1, 1, 1])].into(),
            ..Interval::default()
        };
        drift(&(1..=60).map(interval).collect::<Vec<_>>()).into_iter().collect()
    }

    #[test]
    fn reports_a_late_drop_and_a_growing_queue() {
        assert!(
            drifting(|second| if second < 48 { 120 } else { 36 }, |_| 5).contains("produce rate was still falling")
        );
        assert!(drifting(|_| 120, |second| second).contains("p50 of ack was still rising"));
    }

    #[test]
    fn ignores_early_changes_spikes_and_noise() {
        assert_eq!(drifting(|second| second.min(20), |second| if second > 58 { 900 } else { 5 }), "");
        assert_eq!(drifting(|second| 50 + second % 2 * 100, |second| 1 + second * 7 % 10), "");
    }

    #[test]
    fn reports_a_generator_that_is_saturated_or_busier_than_the_broker() {
        let warnings = |generator_percent, cpu_process| {
            let outcome =
                Outcome { seconds: 100.0, cost: Some(Cost { cpu_process, ..Cost::default() }), ..Outcome::default() };
            of(&outcome, generator_percent).into_iter().collect::<String>()
        };
        assert!(warnings(97.0, 50.0).contains("was the limit"));
        assert!(warnings(75.0, 50.0).contains("may have been the limit"));
        assert_eq!(warnings(75.0, 99.0) + &warnings(30.0, 10.0), "");
    }
}
