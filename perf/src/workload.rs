//! Workloads of `corelog bench`.
//!
//! A workload deletes the topics it created, even on failure. If it fails after measurement has started, it returns a
//! partial [`Outcome`] marked as interrupted instead of an error.

pub mod clients;
pub mod commits;
pub mod connections;
pub mod consume;
pub mod failover;
pub mod fill;
pub mod gateway;
pub mod generator;
pub mod groups;
pub mod options;
pub mod partitions;
pub mod produce;
pub mod queue;
pub mod recovery;
pub mod registry;
pub mod schedule;
pub mod topic;
pub mod transactions;

use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;

use crate::cost::io_backend;
use crate::histogram;
use crate::load::worker::OVERDUE;
use crate::load::worker_pool::{self, Measurement, Progress, RunConfig, WorkerSpec};
use crate::outcome::{Latency, Machine, NEVER, Outcome};
use crate::{Error, Result};
use options::{RecordedOptions, RunOptions, TopicOptions};
use topic::Topic;

/// Metric name for the load generator's CPU utilization. Near 100, the generator is the bottleneck.
pub const GENERATOR_CPU_PERCENT: &str = "load generator CPU %";

/// Metric name for the longest time between two acknowledgements on one producer connection or partition.
pub const LONGEST_GAP_MS: &str = "longest gap between acks, ms";

/// Metric name for CPU steal time, which causes stalls unrelated to the broker.
const STEAL_PERCENT: &str = "CPU steal %";

/// Execution context of a workload.
pub struct Bench<'a> {
    /// Client for admin requests.
    pub driver: Driver,
    /// Bootstrap servers.
    pub bootstrap: Vec<Address>,
    /// Set to interrupt the run.
    pub stop: &'a AtomicBool,
    /// Progress callback.
    pub progress: &'a mut dyn FnMut(&Progress),
}

impl Bench<'_> {
    /// Returns the configuration of a further client of the same cluster.
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig { security: self.driver.security().clone(), ..ClientConfig::new(self.bootstrap.clone()) }
    }

    /// Runs the workers; see [`worker_pool::run`].
    pub fn measure(&mut self, workers: Vec<WorkerSpec>, timing: &RunConfig) -> Result<Measurement> {
        worker_pool::run(workers, timing, self.stop, self.progress)
    }
}

/// Creates an HTTP client that ignores the proxy settings of the environment.
fn http_agent(timeout: Duration) -> ureq::Agent {
    ureq::Agent::config_builder().timeout_global(Some(timeout)).proxy(None).build().into()
}

/// Prepares the topic, runs `work` and cleans up.
fn with_topic(
    bench: &mut Bench<'_>,
    options: &TopicOptions,
    work: impl FnOnce(&mut Bench<'_>, &Topic) -> Result<Outcome>,
) -> Result<Outcome> {
    let topic = Topic::prepare(&mut bench.driver, options)?;
    let result = topic.durability(&mut bench.driver).and_then(|durability| {
        let mut outcome = work(bench, &topic)?;
        if let Some(durability) = durability {
            let detected = [(&mut outcome.broker, "Corelog"), (&mut outcome.durability, durability)];
            for (field, text) in detected.into_iter().filter(|(field, _)| field.is_empty()) {
                text.clone_into(field);
            }
        }
        Ok(outcome)
    });
    let cleaned = topic.clean_up(&mut bench.driver, options);
    let left = |reason: &Error| format!("topic {} was not deleted ({reason})", topic.name);
    match (result, cleaned) {
        (result, Ok(())) => result,
        // Report the run's error first.
        (Err(error), Err(reason)) => Err(Error::Aborted(format!("{error}; {}", left(&reason)))),
        (Ok(mut outcome), Err(reason)) => {
            let interrupted = outcome.interrupted.take().map(|error| format!("{error}; "));
            outcome.interrupted = Some(interrupted.unwrap_or_default() + &left(&reason));
            Ok(outcome)
        }
    }
}

/// Builds the result fields common to all workloads.
pub fn outcome(workload: &str, run: &RunOptions, options: RecordedOptions, measured: Measurement) -> Outcome {
    let is_acknowledged = options.0.get("acks").is_none_or(|acks| acks != "0");
    let mut outcome = Outcome {
        name: run.name.clone().unwrap_or_else(|| workload.to_owned()),
        workload: workload.to_owned(),
        broker: run.broker.clone().unwrap_or_default(),
        durability: if is_acknowledged { run.durability.clone().unwrap_or_default() } else { NEVER.to_owned() },
        io_backend: run.broker_pid.and_then(io_backend).unwrap_or_default().to_owned(),
        machine: Machine::detect(),
        options: options.0,
        seconds: measured.seconds,
        input: measured.stats.input,
        output: measured.stats.output,
        timeline: measured.timeline.clone(),
        cost: measured.cost,
        interrupted: measured.interrupted.clone(),
        ..Outcome::default()
    };
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    outcome.started_ms = since.as_millis() as i64 - (measured.seconds * 1000.0) as i64;
    let latencies = measured.stats.times.iter();
    outcome.latencies = latencies
        .map(|(name, times)| Latency { name: (*name).to_owned(), histogram: histogram::encode(times) })
        .collect();
    outcome.metrics.insert(GENERATOR_CPU_PERCENT.to_owned(), measured.generator_utilization() * 100.0);
    if measured.stats.longest_gap > 0 {
        outcome.metrics.insert(LONGEST_GAP_MS.to_owned(), measured.stats.longest_gap as f64 / 1e6);
    }
    if measured.steal > 0.0 {
        let available = measured.seconds * f64::from(outcome.machine.cores.max(1));
        outcome.metrics.insert(STEAL_PERCENT.to_owned(), measured.steal / available * 100.0);
    }
    let overdue = measured.stats.counts.get(OVERDUE).copied().unwrap_or(0);
    if overdue > 0 {
        outcome.metrics.insert("records overdue at the end".to_owned(), overdue as f64);
    }
    outcome
}
