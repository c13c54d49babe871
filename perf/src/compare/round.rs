//! One comparison run: produce throughput, tail-read throughput, then ack latency at a fixed rate.

use clap::{Args, Parser};

use super::side::Broker;
use crate::metrics::{cpu_per_gigabyte, rates};
use crate::outcome::Outcome;
use crate::run::Run;
use crate::workload::Bench;
use crate::workload::consume::Consume;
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

/// Parses workload options, so that the command-line defaults apply.
#[derive(Parser)]
#[command(no_binary_name = true)]
struct CommandLine<W: Args> {
    #[command(flatten)]
    workload: W,
}

impl Load {
    /// Runs the three phases against `broker`. Fails if any ends early.
    pub fn run(&self, broker: &Broker, bench: &mut Bench<'_>) -> Result<Round> {
        let input = self.workload::<Produce>(broker, "--keep")?.run(bench).and_then(require_complete)?;
        let tail = format!("--existing --tail {TAIL_RECORDS}");
        let output = self.workload::<Consume>(broker, &tail)?.run(bench).and_then(require_complete)?;
        let rate = format!("--existing --rate {}", self.rate);
        let at_rate = self.workload::<Produce>(broker, &rate)?.run(bench).and_then(require_complete)?;
        let [p50, p99] = {
            let run = Run::new(at_rate.clone())?;
            let (_, times) =
                run.latencies.first().ok_or_else(|| Error::Results("no ack latency was recorded".to_owned()))?;
            [0.5, 0.99].map(|quantile| times.value_at_quantile(quantile) as f64 / 1e6)
        };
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
        Ok(Round { values, at_rate })
    }

    fn workload<W: Args>(&self, broker: &Broker, options: &str) -> Result<W> {
        let seconds = self.seconds;
        let warm_up = self.seconds / 3.0;
        let process = broker.process();
        let pin = self.core.map_or(String::new(), |core| format!("--pin {core}"));
        let line = format!("--duration {seconds} --warm-up {warm_up} --broker-pid {process} {pin} {options}");
        let line = CommandLine::<W>::try_parse_from(line.split_whitespace());
        line.map(|line| line.workload).map_err(Error::other)
    }
}

/// Turns an interrupted run into an error.
fn require_complete(outcome: Outcome) -> Result<Outcome> {
    match outcome.interrupted {
        Some(reason) => Err(Error::Aborted(format!("{}: {reason}", outcome.workload))),
        None => Ok(outcome),
    }
}
