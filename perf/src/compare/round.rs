//! One comparison run: produce throughput, tail-read throughput, then ack latency at a fixed rate.

use clap::Args;

use super::side::Broker;
use crate::metrics::{cpu_per_gigabyte, percentiles_ms, rates};
use crate::outcome::Outcome;
use crate::run::Run;
use crate::workload::Bench;
use crate::workload::consume::Consume;
use crate::workload::options;
use crate::workload::produce::Produce;
use crate::{Error, Result};

/// Number of newest records to read; small enough to be served from memory.
const TAIL_RECORDS: u64 = 200_000;

/// A compared metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metric {
    /// Name, including the unit.
    pub name: &'static str,
    /// Whether larger values are an improvement.
    pub higher_is_better: bool,
}

/// Compared metrics, in the order of [`Round::values`].
pub const METRICS: [Metric; 6] = [
    Metric { name: "in: CPU-s/GB", higher_is_better: false },
    Metric { name: "in: records/s", higher_is_better: true },
    Metric { name: "out: CPU-s/GB", higher_is_better: false },
    Metric { name: "out: records/s", higher_is_better: true },
    Metric { name: "ack p50, ms", higher_is_better: false },
    Metric { name: "ack p99, ms", higher_is_better: false },
];

/// Load parameters of a run.
#[derive(Clone, Debug)]
pub struct Load {
    /// Duration of each of the three phases.
    pub seconds: f64,
    /// Records per second in the fixed-rate phase.
    pub rate: u64,
    /// Core to pin the load generator to.
    pub core: Option<usize>,
}

/// Result of one run.
#[derive(Clone, Debug)]
pub struct Round {
    /// Value of each of [`METRICS`]; `NaN` if not measured.
    pub values: [f64; METRICS.len()],
    /// Result of the fixed-rate phase.
    pub at_rate: Outcome,
}

impl Load {
    /// Runs the three phases against `broker`. Fails if any ends early.
    pub fn run(&self, broker: &Broker, bench: &mut Bench<'_>) -> Result<Round> {
        let produce: Produce = self.workload(broker, "--keep")?;
        let input = require_complete(produce.run(bench)?)?;

        let consume: Consume = self.workload(broker, &format!("--existing --tail {TAIL_RECORDS}"))?;
        let output = require_complete(consume.run(bench)?)?;

        let produce: Produce = self.workload(broker, &format!("--existing --rate {}", self.rate))?;
        let at_rate = Run::new(require_complete(produce.run(bench)?)?)?;
        let Some((_, times)) = at_rate.latencies.first() else {
            return Err(Error::Results("no ack latency was recorded".to_owned()));
        };
        let [p50, p99, ..] = percentiles_ms(times);

        let cpu = |outcome: &Outcome| cpu_per_gigabyte(outcome).map_or(f64::NAN, |(process, _)| process);
        let records = |traffic, seconds| rates(traffic, seconds).map_or(f64::NAN, |(records, _)| records);
        let values = [
            cpu(&input),
            records(input.input, input.seconds),
            cpu(&output),
            records(output.output, output.seconds),
            p50,
            p99,
        ];
        Ok(Round { values, at_rate: at_rate.outcome })
    }

    fn workload<W: Args>(&self, broker: &Broker, options: &str) -> Result<W> {
        let seconds = self.seconds;
        let warm_up = self.seconds / 3.0;
        let mut line = format!("--duration {seconds} --warm-up {warm_up} --broker-pid {} {options}", broker.pid());
        if let Some(core) = self.core {
            line += &format!(" --pin {core}");
        }
        options::parse(line.split_whitespace())
    }
}

/// Turns an interrupted run into an error.
fn require_complete(outcome: Outcome) -> Result<Outcome> {
    match outcome.interrupted {
        Some(reason) => Err(Error::Aborted(format!("{}: {reason}", outcome.workload))),
        None => Ok(outcome),
    }
}
