//! Fail-over workload: produces at a fixed rate through a fault and measures the longest gap per partition.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;

use super::clients::{add_consumers, add_producers, new_load};
use super::options::{RecordedOptions, RunOptions, SendOptions, TopicOptions, parse};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::child::spawn_shell;
use crate::load::spec::{LoadSpec, Reading};
use crate::load::worker_pool::{Progress, RunConfig};
use crate::outcome::Outcome;
use crate::server::pause;
use crate::{Error, Result};

/// Reporting interval, short enough to show a fast fail-over.
const INTERVAL: Duration = Duration::from_millis(200);

/// Time that `--until-recovered` keeps measuring after the recovery.
const AFTER_RECOVERY: Duration = Duration::from_secs(2);

/// Options of `corelog bench failover`.
#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Shell command that causes the fault, such as "kill -9 4711" [default: none, for an external fault]
    #[arg(long, value_name = "COMMAND")]
    fault: Option<String>,
    /// Time of the fault after the warm-up
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = clap::value_parser!(u32).range(0..=86_400))]
    fault_at: u32,
    /// End before --duration, two seconds after the fault is over and every partition has acknowledged a record
    #[arg(long)]
    until_recovered: bool,
    /// Total 200-byte records per second, sent to the partitions in turn with acks=all
    #[arg(long, value_name = "RECORDS", default_value = "400", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

impl Failover {
    fn inject_fault(&self) -> Result<()> {
        let Some(command) = &self.fault else { return Ok(()) };
        let status = spawn_shell(command)?.wait().map_err(Error::other)?;
        if status.success() { Ok(()) } else { Err(Error::Process(format!("--fault command failed with {status}"))) }
    }

    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let timing = RunConfig { interval: INTERVAL, ..self.run.timing()? };
        let fault_at = Duration::from_secs(self.fault_at.into());
        if fault_at >= timing.duration {
            return Err(Error::Options("--fault-at must be less than --duration".to_owned()));
        }

        with_topic(bench, &self.topic, |bench, topic| {
            let load = self.load(bench, topic)?;
            let mut generator = bench.connect(&load, &timing)?;
            let control = generator.control();

            let start_time = Instant::now();
            let fault_over_at = OnceLock::new();
            let mut progress = |progress: &Progress| {
                (bench.progress)(progress);
                let has_recovered = fault_over_at.get().is_some_and(|at| control.have_all_acknowledged_since(*at));
                if self.until_recovered && has_recovered {
                    control.end_at(start_time.elapsed() + AFTER_RECOVERY);
                }
            };

            let is_run_over = AtomicBool::new(false);
            let (measured, fault_result) = std::thread::scope(|scope| {
                let injector = scope.spawn(|| {
                    if pause(timing.warm_up + fault_at, &is_run_over).is_err() {
                        return Ok(());
                    }
                    let result = self.inject_fault();
                    fault_over_at.get_or_init(|| start_time.elapsed());
                    result
                });

                let measured = generator.measure(Some(self.rate), &timing, bench.stop, &mut progress);
                is_run_over.store(true, Ordering::Relaxed);
                (measured, injector.join().expect("the fault thread panicked"))
            });
            fault_result?;

            let recorded = RecordedOptions::default()
                .with("rate", self.rate)
                .with("partitions", topic.leaders.len())
                .with("fault-at", self.fault_at);
            Ok(outcome("failover", &self.run, recorded, measured?))
        })
    }

    /// Describes one idempotent producer, and a consumer that verifies its records.
    fn load(&self, bench: &mut Bench<'_>, topic: &Topic) -> Result<LoadSpec> {
        let mut load = new_load(bench, topic, &parse(["--verify"])?)?;
        let sending = SendOptions { clients: 1, rate: Some(self.rate), idempotent: true, ..SendOptions::default() };
        add_producers(&mut load, &sending, None)?;
        load.producers[0].probes_partitions = true;

        let (_, end) = topic.range(&mut bench.driver)?;
        add_consumers(&mut load, 1, &end, Reading::Tail);
        Ok(load)
    }
}
