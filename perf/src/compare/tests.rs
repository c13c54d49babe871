//! Verdicts for synthetic runs, and their error rates under seeded noise.

use fastrand::Rng;

use super::*;
use crate::outcome::{Cost, Outcome, Traffic, Trial};
use crate::workload::options;

/// An end-to-end run with three compared metrics: both rates, and the CPU cost.
fn run(rate_in: f64, rate_out: f64, cpu: f64) -> Run {
    let traffic = |rate: f64| Traffic { records: (rate * 1e6) as u64, bytes: 1_000_000_000 };
    let outcome = Outcome {
        name: "a".to_owned(),
        workload: "end-to-end".to_owned(),
        seconds: 1.0,
        input: traffic(rate_in),
        output: traffic(rate_out),
        cost: Some(Cost { cpu_process: cpu, ..Cost::default() }),
        ..Outcome::default()
    };
    Run::new(outcome).unwrap()
}

/// Three equal runs.
fn steady(edit: impl Fn(&mut Outcome)) -> Vec<Run> {
    let mut run = run(1.0, 1.0, 1.0);
    edit(&mut run.outcome);
    vec![run; 3]
}

fn compare(base: &[Run], new: &[Run], criteria: &str) -> Summary {
    judge(&Runs::by_workload(base, new).unwrap(), &options::parse(criteria.split_whitespace()).unwrap())
}

#[track_caller]
fn assert_fails(summary: Summary, reason: &str) {
    let is_expected = |check: &Check| check.verdict == Verdict::Failed && check.message().contains(reason);
    assert!(summary.verdict() == Verdict::Failed && summary.checks.iter().any(is_expected), "{summary:#?}");
}

#[test]
fn broker_that_delivers_nothing_fails() {
    let broken = steady(|outcome| outcome.output.records = 0);
    assert_fails(compare(&steady(|_| {}), &broken, ""), "new run 1 consumed no records");
    assert_fails(compare(&broken, &broken, ""), "base run 1 consumed no records");
    assert_fails(compare(&[], &broken, "--min in-records-per-s=1"), "consumed no records");
}

#[test]
fn one_incomplete_run_fails() {
    let with = |edit: fn(&mut Outcome)| {
        let mut new = steady(|_| {});
        edit(&mut new[1].outcome);
        compare(&steady(|_| {}), &new, "")
    };
    assert_eq!(with(|_| {}).verdict(), Verdict::Passed);
    assert_fails(with(|outcome| outcome.cost = None), "cpu-s-per-gb FAILED: missing from new run 2");
    assert_fails(with(|outcome| outcome.input.records = 0), "new run 2 produced no records");
    assert_fails(with(|outcome| outcome.interrupted = Some("lost".to_owned())), "new run 2 ended early: lost");
    assert_eq!(compare(&[], &[], "").verdict(), Verdict::Failed);
}

#[test]
fn verdict_follows_direction_and_threshold() {
    for (new, criteria, expected) in [
        (run(1.5, 1.5, 0.5), "", Verdict::Passed),
        (run(0.96, 1.0, 1.04), "", Verdict::Passed),
        (run(0.94, 1.0, 1.0), "", Verdict::Regressed),
        (run(1.0, 1.0, 1.06), "", Verdict::Regressed),
        (run(0.94, 1.0, 1.06), "--threshold 7", Verdict::Passed),
        (run(1.0, 1.0, 2.0), "--metrics in-records-per-s", Verdict::Passed),
        (run(1.0, 1.0, 1.0), "--metrics misspelt", Verdict::Failed),
        (run(1.0, 1.0, 0.0), "", Verdict::Inconclusive),
    ] {
        let summary = compare(&steady(|_| {}), &[new], criteria);
        assert_eq!(summary.verdict(), expected, "{summary:#?}");
    }
}

#[test]
fn tail_latency_has_its_own_threshold() {
    let [base, new] = [1.0, 1.1].map(|slowness| vec![Run::new(crate::test_data::outcome("a", slowness)).unwrap(); 2]);
    assert_eq!(compare(&base, &new, "--metrics ack-p50-ms").verdict(), Verdict::Regressed);
    assert_eq!(compare(&base, &new, "--metrics ack-p99-ms").verdict(), Verdict::Passed);
    assert_eq!(compare(&base, &new, "--metrics ack-p99-ms --tail-threshold 5").verdict(), Verdict::Regressed);
}

#[test]
fn search_is_judged_by_its_rate() {
    let search = |rate: f64| {
        steady(|outcome| {
            outcome.trials.push(Trial::default());
            outcome.set_metric("sustainable records/s", rate);
            outcome.cost.as_mut().unwrap().cpu_process = rate;
        })
    };
    assert_eq!(compare(&search(1.0), &search(2.0), "").verdict(), Verdict::Passed);
    assert_eq!(compare(&search(2.0), &search(1.0), "").verdict(), Verdict::Regressed);
    assert_fails(compare(&search(1.0), &search(0.0), ""), "sustainable-records-per-s FAILED: 0 in a new run");
}

#[test]
fn limits_apply_to_every_new_run() {
    let new = [run(1.0, 1.0, 1.0), run(0.5, 1.0, 3.0), run(1.0, 1.0, 1.0)];
    assert_eq!(compare(&[], &new, "--max cpu-s-per-gb=3 --min in-records-per-s=5e5").verdict(), Verdict::Passed);
    assert_fails(compare(&[], &new, "--max cpu-s-per-gb=2"), "3.00 in new run 2");
    assert_fails(compare(&[], &new, "--min in-records-per-s=6e5"), "500,000 in new run 2");
    assert_fails(compare(&[], &new, "--max ack-p99-ms=1"), "missing from new run 1, which has in-records-per-s, ");

    let mut required = steady(|outcome| outcome.options = [("required-out".to_owned(), "1000".to_owned())].into());
    assert_eq!(compare(&[], &required, "").verdict(), Verdict::Passed);
    required[1].outcome.output.records = 999;
    assert_fails(compare(&[], &required, ""), "999 records/s out (required 1,000)");
}

#[test]
fn workloads_are_matched_by_name() {
    let a = steady(|_| {});
    let b = steady(|outcome| outcome.name = "b".to_owned());
    let both = [&a[..], &b[..]].concat();
    assert_eq!(compare(&a, &b, "").verdict(), Verdict::Passed);
    assert_eq!(compare(&both, &both, "").checks.len(), 8);
    assert_fails(compare(&both, &a, ""), "b: runs FAILED: only the base has runs");
    assert_eq!(Runs::by_workload(&a, &both).unwrap_err().to_string(), "no base run is named \"b\"");
}

#[test]
fn joined_runs_have_all_samples() {
    let one = Run::new(crate::test_data::outcome("a", 1.0)).unwrap();
    let joined = Runs::by_workload(&[], &[one.clone(), one.clone()]).unwrap()[0].joined().unwrap();
    let saved = Run::new(joined[0].outcome.clone()).unwrap();
    assert_eq!(saved.latency("ack").unwrap().len(), 2 * one.latency("ack").unwrap().len());
    assert_eq!(saved.outcome.output.records, 2 * one.outcome.output.records);
    assert_eq!(saved.outcome.timeline.last().unwrap().until, 40.0);
}

#[test]
fn reports_escape_their_text() {
    let summary = compare(&[], &steady(|outcome| outcome.interrupted = Some("<a|b>\n\"&\x1b".to_owned())), "");
    assert!(summary.markdown().ends_with("early: &lt;a\\|b&gt; &quot;&amp;  |\n"), "{}", summary.markdown());
    assert!(summary.junit().contains("early: &lt;a|b&gt; &quot;&amp; </failure>"), "{}", summary.junit());
}

/// Simulated comparisons. The metrics have independent noise, which gives the most false alarms.
#[derive(Clone, Copy, Debug)]
struct Experiment {
    comparisons: u32,
    /// Runs per side.
    runs: i64,
    is_paired: bool,
    /// Standard deviation of a metric's logarithm.
    noise: f64,
    /// Probability that a value is doubled.
    outliers: f64,
    /// Growth of all values from one pair to the next.
    drift: f64,
    /// Factor of the new side's CPU cost. The other metrics do not change.
    slowdown: f64,
}

const QUIET: Experiment =
    Experiment { comparisons: 1000, runs: 10, is_paired: true, noise: 0.02, outliers: 0.0, drift: 0.0, slowdown: 1.0 };

impl Experiment {
    /// Asserts the share of the comparisons that end with `verdict`.
    #[track_caller]
    fn assert_rate(self, verdict: Verdict, expected: std::ops::RangeInclusive<f64>) {
        let criteria = options::parse([]).unwrap();
        let mut rng = Rng::with_seed(7);
        let mut count = 0;
        for _ in 0..self.comparisons {
            let base = self.side(&mut rng, 0, 1.0);
            let new = self.side(&mut rng, if self.is_paired { 1 } else { 1000 }, self.slowdown);
            let runs = Runs { name: String::new(), base, new };
            assert_eq!(runs.is_paired(), self.is_paired);
            count += u32::from(judge(&[runs], &criteria).verdict() == verdict);
        }

        let rate = f64::from(count) / f64::from(self.comparisons);
        assert!(expected.contains(&rate), "{verdict:?} at a rate of {rate} in {self:?}");
    }

    fn side(self, rng: &mut Rng, start_ms: i64, slowdown: f64) -> Vec<Run> {
        let mut runs = Vec::new();
        for pair in 0..self.runs {
            let mut value = || {
                let normal = (0..12).map(|_| rng.f64()).sum::<f64>() - 6.0;
                let outlier = if rng.f64() < self.outliers { 2.0 } else { 1.0 };
                outlier * (self.noise * normal + self.drift * pair as f64).exp()
            };
            let mut run = run(value(), value(), slowdown * value());
            run.outcome.started_ms = start_ms + 2 * pair;
            runs.push(run);
        }
        runs
    }
}

// The ranges around the two nominal rates are 2.5 standard errors of 1,000 comparisons.

#[test]
#[ignore = "full tier"]
fn false_alarms_are_two_percent_over_all_metrics() {
    Experiment { noise: 0.3, ..QUIET }.assert_rate(Verdict::Regressed, 0.009..=0.031);
    let few_runs = Experiment { comparisons: 4000, noise: 0.3, runs: 3, is_paired: false, ..QUIET };
    few_runs.assert_rate(Verdict::Regressed, 0.009..=0.031);
    Experiment { noise: 0.05, outliers: 0.1, ..QUIET }.assert_rate(Verdict::Regressed, 0.0..=0.02);
}

#[test]
fn regression_at_the_threshold_passes_five_percent() {
    let slower = Experiment { noise: 0.01, slowdown: 1.05, runs: 4, ..QUIET };
    slower.assert_rate(Verdict::Passed, 0.033..=0.067);
    Experiment { is_paired: false, ..slower }.assert_rate(Verdict::Passed, 0.033..=0.067);
}

#[test]
fn detects_fifteen_percent_in_five_percent_noise_and_drift() {
    Experiment { noise: 0.05, drift: 0.1, slowdown: 1.15, ..QUIET }.assert_rate(Verdict::Regressed, 0.95..=1.0);
}

#[test]
#[ignore = "full tier"]
fn equal_sides_pass_only_if_the_noise_is_low() {
    QUIET.assert_rate(Verdict::Passed, 0.98..=1.0);
    Experiment { noise: 0.3, ..QUIET }.assert_rate(Verdict::Inconclusive, 0.95..=1.0);
}
