//! Joins the results of the processes of a distributed run.

use std::collections::{BTreeMap, BTreeSet};

use hdrhistogram::Histogram;

use crate::decoded::Run;
use crate::outcome::{Interval, Latency, Outcome, Part};
use crate::{Error, Result, histogram, number};

/// Metric name for the number of parts of a merged result.
const PROCESSES: &str = "load generator processes";
/// Intervals whose ends differ by less than this many seconds end at the same time.
const ROUNDING_ERROR: f64 = 1e-6;
/// Maximum number of missing parts that an error lists.
const LISTED_MAX: usize = 10;

/// Replaces the parts of each distributed run by one result, at the position of the first. Other runs are unchanged.
///
/// Parts belong together if they have the same name and [`Part::start_ms`]. Histograms and traffic are added exactly. The result
/// lasts as long as the longest part, has the machine of part 0, and is interrupted if any part is.
///
/// # Errors
/// If a part is missing or repeated, or the parts differ in their options or labels.
pub fn merge(runs: Vec<Run>) -> Result<Vec<Run>> {
    let mut groups: Vec<Vec<Run>> = Vec::new();
    for run in runs {
        match groups.iter_mut().find(|group| belong_together(&group[0].outcome, &run.outcome)) {
            Some(group) => group.push(run),
            None => groups.push(vec![run]),
        }
    }

    let mut merged = Vec::new();
    for group in groups {
        let first = &group[0].outcome;
        let Some(part) = first.part else {
            merged.extend(group);
            continue;
        };
        let context = format!("cannot merge the run \"{}\" of {}", first.name, number::date(part.start_ms));
        merged.push(join(group).map_err(|error| Error::context(context, error))?);
    }
    Ok(merged)
}

fn belong_together(one: &Outcome, other: &Outcome) -> bool {
    let (Some(part), Some(other_part)) = (one.part, other.part) else { return false };
    one.name == other.name && part.start_ms == other_part.start_ms
}

fn part_of(outcome: &Outcome) -> Part {
    outcome.part.expect("only parts are joined")
}

fn join(mut runs: Vec<Run>) -> Result<Run> {
    runs.sort_by_key(|run| part_of(&run.outcome).index);
    let parts: Vec<&Outcome> = runs.iter().map(|run| &run.outcome).collect();
    check_complete(&parts)?;
    check_same_settings(&parts)?;

    let mut whole = parts[0].clone();
    whole.part = None;
    for part in &parts[1..] {
        whole.started_ms = whole.started_ms.min(part.started_ms);
        whole.seconds = whole.seconds.max(part.seconds);
        whole.input += part.input;
        whole.output += part.output;
        whole.warnings.extend(part.warnings.clone());

        // A cost is that of one broker under the load of all parts, so a sum could count it twice.
        if part.cost.map(|cost| cost.cpu_process) > whole.cost.map(|cost| cost.cpu_process) {
            whole.cost = part.cost;
            whole.io_backend.clone_from(&part.io_backend);
        }
    }

    whole.interrupted = interruptions(&parts);
    whole.latencies = latencies(&runs)?;
    whole.timeline = timeline(&parts);
    whole.metrics = metrics(&parts, whole.seconds);
    Run::new(whole)
}

/// Checks that each index occurs exactly once.
fn check_complete(parts: &[&Outcome]) -> Result<()> {
    let count = part_of(parts[0]).count;
    let mut indexes = BTreeSet::new();
    for outcome in parts {
        let part = part_of(outcome);
        let label = format!("part {}/{}", part.index, part.count);
        if part.count != count || part.index >= count {
            return Err(Error::Results(format!("{label} does not belong to a run of {count} parts")));
        }
        if !indexes.insert(part.index) {
            return Err(Error::Results(format!("{label} occurs twice")));
        }
    }

    let missing_count = count as usize - indexes.len();
    if missing_count == 0 {
        return Ok(());
    }
    let missing = (0..count).filter(|index| !indexes.contains(index));
    let mut labels: Vec<_> = missing.take(LISTED_MAX).map(|index| format!("{index}/{count}")).collect();
    if missing_count > LISTED_MAX {
        labels.push("...".to_owned());
    }
    Err(Error::Results(format!(
        "missing part {}; give the results of all parts, which need the same name and --start-at",
        labels.join(", ")
    )))
}

fn check_same_settings(parts: &[&Outcome]) -> Result<()> {
    let expected = settings(parts[0]);
    for (index, part) in parts.iter().enumerate() {
        let actual = settings(part);
        let mut names = expected.keys().chain(actual.keys());
        if let Some(name) = names.find(|name| expected.get(*name) != actual.get(*name)) {
            let show =
                |value: Option<&String>| value.map_or_else(|| "not set".to_owned(), |text| format!("\"{text}\""));
            let expected = show(expected.get(name));
            let actual = show(actual.get(name));
            return Err(Error::Results(format!("--{name} is {expected} in part 0, but {actual} in part {index}")));
        }
    }
    Ok(())
}

/// Returns the options and labels by flag name.
fn settings(part: &Outcome) -> BTreeMap<String, String> {
    let mut settings = part.options.clone();
    settings.insert("broker".to_owned(), part.broker.clone());
    settings.insert("durability".to_owned(), part.durability.clone());
    settings
}

fn interruptions(parts: &[&Outcome]) -> Option<String> {
    let mut reasons = Vec::new();
    for (index, part) in parts.iter().enumerate() {
        if let Some(reason) = &part.interrupted {
            reasons.push(format!("part {index} after {} s: {reason}", number::short(part.seconds)));
        }
    }
    if reasons.is_empty() { None } else { Some(reasons.join("; ")) }
}

fn latencies(parts: &[Run]) -> Result<Vec<Latency>> {
    let mut sums: BTreeMap<&String, Histogram<u64>> = BTreeMap::new();
    for (name, times) in parts.iter().flat_map(|part| &part.latencies) {
        let sum = sums.entry(name).or_insert_with(|| Histogram::new_from(times));
        sum.add(times).map_err(|error| Error::context(format!("latency \"{name}\""), error))?;
    }
    Ok(sums.into_iter().map(|(name, sum)| Latency { name: name.clone(), histogram: histogram::encode(&sum) }).collect())
}

/// Adds the timelines on the intervals of the longest. Timelines are coarsened as they grow, by joining neighbours, so each interval
/// of another part lies within one of these.
fn timeline(parts: &[&Outcome]) -> Vec<Interval> {
    let end = |part: &Outcome| part.timeline.last().map_or(0.0, |interval| interval.until);
    let longest = parts.iter().max_by(|one, other| end(one).total_cmp(&end(other))).expect("a run has a part");
    let mut sums: Vec<_> =
        longest.timeline.iter().map(|interval| Interval { until: interval.until, ..Interval::default() }).collect();

    for part in parts {
        let mut intervals = part.timeline.iter().peekable();
        for sum in &mut sums {
            let mut share = Interval::default();
            while let Some(interval) = intervals.next_if(|interval| interval.until < sum.until + ROUNDING_ERROR) {
                share.add(interval);
            }

            // `add` keeps the higher backlog, but each part has its own.
            let backlog = sum.backlog + share.backlog;
            sum.add(&share);
            sum.backlog = backlog;
        }
    }
    sums
}

/// How the parts' values of a metric combine.
#[derive(Clone, Copy)]
enum Rule {
    Sum,
    Highest,
    /// Events per second of the part's own duration.
    Rate,
    /// Records per unit of another quantity, such as batches.
    RecordsPerUnit,
    /// The time until all parts have completed something. Undefined unless all did.
    Completion,
}

impl Rule {
    fn of(metric: &str) -> Option<Self> {
        match metric {
            "records overdue at the end" | "backlog at the end, records" | "records verified" => Some(Self::Sum),
            // One saturated or stalled process distorts the whole run, and an average would hide it.
            "load generator CPU %" | "CPU steal %" | "longest gap between acks, ms" => Some(Self::Highest),
            "Produce requests/s" | "Fetch requests/s" => Some(Self::Rate),
            "records per batch" | "records per generator CPU second" => Some(Self::RecordsPerUnit),
            "backlog drained in, s" => Some(Self::Completion),
            _ => None,
        }
    }

    /// Returns the value for a whole run of `seconds`, if it is defined.
    fn apply(self, metric: &str, parts: &[&Outcome], seconds: f64) -> Option<f64> {
        let values: Vec<_> = parts.iter().filter_map(|part| Some((*part, *part.metrics.get(metric)?))).collect();
        let value = match self {
            Self::Sum => values.iter().map(|(_, value)| value).sum(),
            Self::Completion if values.len() < parts.len() => return None,
            Self::Highest | Self::Completion => values.iter().map(|(_, value)| *value).fold(0.0, f64::max),
            Self::Rate => values.iter().map(|(part, rate)| rate * part.seconds).sum::<f64>() / seconds,
            Self::RecordsPerUnit => {
                let mut records = 0.0;
                let mut units = 0.0;
                for (part, ratio) in values.iter().filter(|(_, ratio)| *ratio > 0.0) {
                    records += part.input.records as f64;
                    units += part.input.records as f64 / ratio;
                }
                records / units
            }
        };
        value.is_finite().then_some(value)
    }
}

fn metrics(parts: &[&Outcome], seconds: f64) -> BTreeMap<String, f64> {
    let mut metrics = BTreeMap::from([(PROCESSES.to_owned(), parts.len() as f64)]);
    let names: BTreeSet<_> = parts.iter().flat_map(|part| part.metrics.keys()).collect();
    for name in names {
        if let Some(rule) = Rule::of(name) {
            if let Some(value) = rule.apply(name, parts, seconds) {
                metrics.insert(name.clone(), value);
            }
            continue;
        }

        // A newer version may have written the metric. Guessing a rule or omitting it would mislead.
        for (index, part) in parts.iter().enumerate() {
            if let Some(value) = part.metrics.get(name) {
                metrics.insert(format!("{name} (part {index})"), *value);
            }
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::{Cost, Traffic};

    fn part(index: u32, count: u32) -> Outcome {
        let part = Some(Part { index, count, start_ms: 60_000 });
        Outcome { name: "load".to_owned(), seconds: 10.0, part, ..Outcome::default() }
    }

    fn try_merge(outcomes: &[Outcome]) -> Result<Vec<Run>> {
        merge(outcomes.iter().map(|outcome| Run::new(outcome.clone()).unwrap()).collect())
    }

    fn merged(parts: &[Outcome]) -> Run {
        let [run] = try_merge(parts).unwrap().try_into().unwrap();
        run
    }

    #[track_caller]
    fn assert_rejected(parts: &[Outcome], expected: &str) {
        let message = try_merge(parts).unwrap_err().to_string();
        assert!(message.starts_with("cannot merge the run \"load\" of 1970-01-01T00:01:00Z: "), "{message}");
        assert!(message.contains(expected), "{message}");
    }

    #[test]
    fn histogram_equals_that_of_a_single_process() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut expected = crate::load::interval_stats::histogram();
        let mut parts = [part(2, 3), part(0, 3), part(1, 3)];
        for (part, slowest) in parts.iter_mut().zip([1 << 35, 1 << 15, 1 << 25]) {
            let mut times = Histogram::new_from(&expected);
            for _ in 0..1_000 {
                let time = rng.u64(1..slowest);
                times.record(time).unwrap();
                expected.record(time).unwrap();
            }
            part.latencies.push(Latency { name: "ack".to_owned(), histogram: histogram::encode(&times) });
            part.input = Traffic { records: 1_000, bytes: 7_000 };
        }
        parts[2].latencies.push(Latency { name: "end to end".to_owned(), histogram: histogram::encode(&expected) });
        parts[2].output = Traffic { records: 5, bytes: 35 };

        let run = merged(&parts);
        assert!(run.latency("ack") == Some(&expected) && run.latency("end to end") == Some(&expected));
        assert_eq!(run.outcome.input, Traffic { records: 3_000, bytes: 21_000 });
        assert_eq!(run.outcome.output, parts[2].output);
        assert_eq!((run.outcome.part, run.outcome.interrupted), (None, None));
    }

    #[test]
    fn keeps_different_runs_apart_and_in_order() {
        let plain = Outcome { part: None, ..part(0, 1) };
        let later = Outcome { part: Some(Part { index: 0, count: 1, start_ms: 61_000 }), ..part(0, 1) };
        let renamed = Outcome { name: "other".to_owned(), ..part(0, 1) };
        let runs = try_merge(&[plain.clone(), part(1, 2), later, plain, renamed, part(0, 2)]).unwrap();
        let processes: Vec<_> = runs.iter().map(|run| run.outcome.metrics.get(PROCESSES).copied()).collect();
        assert_eq!(processes, [None, Some(2.0), Some(1.0), None, Some(1.0)]);
    }

    #[test]
    fn rejects_incomplete_and_inconsistent_parts() {
        assert_rejected(&[part(1, 3)], "missing part 0/3, 2/3;");
        assert_rejected(&[part(0, u32::MAX)], "10/4294967295, ...;");
        assert_rejected(&[part(1, 2), part(0, 2), part(1, 2)], "part 1/2 occurs twice");
        assert_rejected(&[part(0, 2), part(1, 3)], "part 1/3 does not belong to a run of 2 parts");
        assert_rejected(&[part(0, 2), part(2, 2)], "part 2/2 does not belong");

        let faster = Outcome { options: [("rate".to_owned(), "5".to_owned())].into(), ..part(1, 2) };
        assert_rejected(&[part(0, 2), faster], "--rate is not set in part 0, but \"5\" in part 1");
        assert_rejected(&[part(0, 2), Outcome { broker: "Kafka".to_owned(), ..part(1, 2) }], "--broker is");
    }

    #[test]
    fn interrupted_part_marks_the_result() {
        let short = Outcome { seconds: 4.0, interrupted: Some("no response".to_owned()), ..part(1, 2) };
        let whole = merged(&[part(0, 2), short]).outcome;
        assert_eq!((whole.seconds, whole.interrupted.as_deref()), (10.0, Some("part 1 after 4 s: no response")));
    }

    #[test]
    fn adds_timelines_of_different_length_and_resolution() {
        let interval = |until, records_in, backlog, latency| Interval {
            until,
            records_in,
            records_out: 2 * records_in,
            backlog,
            latencies: [("ack".to_owned(), [latency; 4])].into(),
            ..Interval::default()
        };
        let mut parts = [part(0, 3), part(1, 3), part(2, 3)];
        parts[0].timeline = vec![interval(1.0, 1, 3, 9), interval(2.0 + 1e-12, 2, 4, 1), interval(2.5, 4, 5, 1)];
        parts[0].timeline[2].events.insert("leader change".to_owned());
        parts[1].timeline = vec![interval(2.0, 10, 10, 5), interval(4.0, 20, 20, 6), interval(5.0, 30, 30, 7)];

        let mut expected = [interval(2.0 + 1e-12, 13, 14, 9), interval(4.0, 24, 25, 6), interval(5.0, 30, 30, 7)];
        expected[1].events.insert("leader change".to_owned());
        assert_eq!(merged(&parts).outcome.timeline, expected);
    }

    #[test]
    fn combines_each_metric_by_its_rule() {
        let combine = |name: &str, values: &[f64]| {
            let mut parts = [Outcome { seconds: 5.0, ..part(0, 2) }, part(1, 2)];
            parts[0].input.records = 100;
            parts[1].input.records = 500;
            for (part, value) in parts.iter_mut().zip(values) {
                part.set_metric(name, *value);
            }
            merged(&parts).outcome.metrics
        };
        for (name, values, expected) in [
            ("records verified", &[1.0, 2.0][..], Some(3.0)),
            ("records overdue at the end", &[7.0], Some(7.0)),
            ("load generator CPU %", &[99.0, 20.0], Some(99.0)),
            ("Produce requests/s", &[10.0, 30.0], Some(35.0)),
            ("records per batch", &[4.0, 100.0], Some(20.0)),
            ("records per batch", &[0.0, 0.0], None),
            ("backlog drained in, s", &[3.0, 4.0], Some(4.0)),
            ("backlog drained in, s", &[3.0], None),
        ] {
            assert_eq!(combine(name, values).get(name).copied(), expected, "{name}");
        }
        assert_eq!(combine("joules", &[1.0, 2.0])["joules (part 1)"], 2.0);
    }

    #[test]
    fn counts_the_broker_once() {
        let mut parts = [part(0, 3), part(1, 3), part(2, 3)];
        parts[1].cost = Some(Cost { cpu_process: 5.1, ..Cost::default() });
        parts[1].io_backend = "epoll".to_owned();
        parts[2].cost = Some(Cost { cpu_process: 5.0, ..Cost::default() });
        let whole = merged(&parts).outcome;
        assert_eq!((whole.cost, whole.io_backend.as_str()), (parts[1].cost, "epoll"));
    }
}
