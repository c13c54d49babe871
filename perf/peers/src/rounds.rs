//! Merges a broker's rounds. Histograms are added, so percentiles cover all records.

use corelog_perf::histogram;
use corelog_perf::outcome::{Cost, Outcome};
use corelog_perf::{Error, Result};

/// Merges `rounds` into one result, or `None` if empty. Fails on an invalid histogram.
pub fn merge(rounds: Vec<Outcome>) -> Result<Option<Outcome>> {
    let mut rounds = rounds.into_iter();
    let Some(mut all) = rounds.next() else { return Ok(None) };
    for round in rounds {
        for latency in round.latencies {
            match all.latencies.iter_mut().find(|known| known.name == latency.name) {
                Some(known) => {
                    let mut sum = histogram::decode(&known.histogram)?;
                    let other = histogram::decode(&latency.histogram)?;
                    sum.add(&other).map_err(|error| Error::context(format!("histograms of {}", known.name), error))?;
                    known.histogram = histogram::encode(&sum);
                }
                None => all.latencies.push(latency),
            }
        }

        for mut interval in round.timeline {
            interval.until += all.seconds;
            all.timeline.push(interval);
        }
        all.seconds += round.seconds;
        all.input += round.input;
        all.output += round.output;
        all.cost = all.cost.zip(round.cost).map(|(sum, cost)| add(sum, cost));

        for (name, value) in round.metrics {
            let worst = all.metrics.entry(name).or_insert(value);
            *worst = worst.max(value);
        }
        all.interrupted = all.interrupted.or(round.interrupted);
    }
    Ok(Some(all))
}

fn add(one: Cost, other: Cost) -> Cost {
    Cost {
        cpu_process: one.cpu_process + other.cpu_process,
        cpu_machine: one.cpu_machine + other.cpu_machine,
        resident_peak: one.resident_peak.max(other.resident_peak),
        resident: one.resident.max(other.resident),
        context_switches: one.context_switches + other.context_switches,
        io_calls: one.io_calls.zip(other.io_calls).map(|(one, other)| one + other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_perf::load::interval_stats;
    use corelog_perf::outcome::{Interval, Latency, Traffic};

    fn round(ack: u64, records: u64) -> Outcome {
        let mut times = interval_stats::histogram();
        times.record(ack).unwrap();
        Outcome {
            seconds: 2.0,
            input: Traffic { records, bytes: records * 200 },
            latencies: vec![Latency { name: "ack".to_owned(), histogram: histogram::encode(&times) }],
            timeline: vec![Interval { until: 2.0, ..Interval::default() }],
            cost: Some(Cost { cpu_process: 1.0, resident_peak: records, ..Cost::default() }),
            ..Outcome::default()
        }
    }

    #[test]
    fn sums_counters_and_histograms() {
        let all = merge(vec![round(1000, 10), round(9000, 30)]).unwrap().unwrap();
        assert_eq!((all.seconds, all.input.records, all.timeline[1].until), (4.0, 40, 4.0));
        let times = histogram::decode(&all.latencies[0].histogram).unwrap();
        assert_eq!((times.len(), times.min() < 1001, times.max() >= 9000), (2, true, true));
        let cost = all.cost.unwrap();
        assert_eq!((cost.cpu_process, cost.resident_peak), (2.0, 30));
        assert!(merge(Vec::new()).unwrap().is_none());
    }

    #[test]
    fn propagates_interruption() {
        let broken = Outcome { interrupted: Some("the broker died".to_owned()), ..round(1, 1) };
        assert!(merge(vec![round(1, 1), broken]).unwrap().unwrap().interrupted.is_some());
    }
}
