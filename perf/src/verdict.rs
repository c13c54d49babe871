//! Checks a result against the rates that its workload requires.

use crate::metrics::{percentiles_ms, rates};
use crate::outcome::Outcome;
use crate::warnings::SATURATED_PERCENT;
use crate::workload::GENERATOR_CPU_PERCENT;
use crate::{histogram, number};

/// Whether a run reached its required rates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Whether the run was complete and reached every required rate.
    pub is_passed: bool,
    /// One line that starts with `PASS` or `FAIL`, and gives the achieved and required rates and the end-to-end p99.
    pub text: String,
}

/// Judges a result by its options `required-in` and `required-out`, which are in records per second.
///
/// Returns `None` if it has neither, or is only a part of a distributed run.
pub fn of(outcome: &Outcome) -> Option<Verdict> {
    if outcome.part.is_some() {
        return None;
    }

    let mut is_passed = outcome.interrupted.is_none();
    let mut results = Vec::new();
    for (option, direction, traffic) in [("required-in", "in", outcome.input), ("required-out", "out", outcome.output)]
    {
        let Some(required) = outcome.options.get(option) else { continue };
        // No rate meets an unreadable requirement.
        let required = required.parse().unwrap_or(f64::INFINITY);
        // Rounding up could show a failure with two equal numbers.
        let achieved = rates(traffic, outcome.seconds).map_or(0.0, |(records, _)| records.floor());

        is_passed &= achieved >= required;
        results.push(format!("{} records/s {direction} (required {})", number::show(achieved), number::show(required)));
    }
    if results.is_empty() {
        return None;
    }
    if let Some(p99) = end_to_end_p99_ms(outcome) {
        results.push(format!("end-to-end p99 {} ms", number::show(p99)));
    }

    let mut sentences = vec![format!("{}: {}.", if is_passed { "PASS" } else { "FAIL" }, results.join(", "))];
    if outcome.interrupted.is_some() {
        sentences.push("The run ended early.".to_owned());
    }
    let generator_percent = outcome.metrics.get(GENERATOR_CPU_PERCENT).copied().unwrap_or(0.0);
    if !is_passed && generator_percent >= SATURATED_PERCENT {
        sentences.push(format!(
            "The load generator's CPU was {generator_percent:.0}% busy and may be the limit; give it more cores with --pin."
        ));
    }
    Some(Verdict { is_passed, text: sentences.join(" ") })
}

fn end_to_end_p99_ms(outcome: &Outcome) -> Option<f64> {
    let latency = outcome.latencies.iter().find(|latency| latency.name == "end to end")?;
    let times = histogram::decode(&latency.histogram).ok()?;
    let [_, p99, ..] = percentiles_ms(&times);
    if times.is_empty() { None } else { Some(p99) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{Latency, Part};

    /// Returns a run of 10 seconds that requires 1,000 records/s in and 2,000 out.
    fn outcome(records_in: u64, records_out: u64) -> Outcome {
        let mut outcome = Outcome { seconds: 10.0, ..Outcome::default() };
        outcome.options.insert("required-in".to_owned(), "1000".to_owned());
        outcome.options.insert("required-out".to_owned(), "2000".to_owned());
        outcome.input.records = records_in;
        outcome.output.records = records_out;
        outcome
    }

    #[track_caller]
    fn assert_fails(outcome: &Outcome, expected: &str) {
        let Verdict { is_passed, text } = of(outcome).unwrap();
        assert!(!is_passed && text.starts_with("FAIL: ") && text.contains(expected), "{text}");
    }

    #[test]
    fn passes_at_the_required_rates() {
        let mut times = crate::load::interval_stats::histogram();
        times.record_n(1_000_000, 90).unwrap();
        times.record_n(12_000_000, 10).unwrap();
        let mut outcome = outcome(10_000, 25_000);
        outcome.latencies.push(Latency { name: "end to end".to_owned(), histogram: histogram::encode(&times) });
        outcome.set_metric(GENERATOR_CPU_PERCENT, 99.0);

        let text =
            "PASS: 1,000 records/s in (required 1,000), 2,500 records/s out (required 2,000), end-to-end p99 12.0 ms.";
        assert_eq!(of(&outcome), Some(Verdict { is_passed: true, text: text.to_owned() }));
    }

    #[test]
    fn fails_below_either_rate_or_if_interrupted() {
        assert_fails(&outcome(9_999, 20_000), "999 records/s in");
        assert_fails(&outcome(10_000, 19_999), "1,999 records/s out");
        assert_fails(&Outcome { seconds: 0.0, ..outcome(10_000, 20_000) }, " 0 records/s in");
        assert_fails(&Outcome { interrupted: Some("x".to_owned()), ..outcome(10_000, 20_000) }, "ended early");
    }

    #[test]
    fn failure_mentions_a_saturated_generator() {
        let mut outcome = outcome(1, 1);
        outcome.set_metric(GENERATOR_CPU_PERCENT, 50.0);
        assert!(!of(&outcome).unwrap().text.contains("generator"));
        outcome.set_metric(GENERATOR_CPU_PERCENT, 97.2);
        assert_fails(&outcome, "CPU was 97% busy");
    }

    #[test]
    fn needs_a_requirement_and_a_whole_run() {
        assert_eq!(of(&Outcome::default()), None);
        assert_eq!(of(&Outcome { part: Some(Part::default()), ..outcome(1, 1) }), None);
    }
}
