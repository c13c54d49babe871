//! Workloads of `corelog bench`.
//!
//! A workload deletes the topics it created, even on failure. If it fails after measurement has started, it returns a
//! partial [`Outcome`] marked as interrupted instead of an error.

mod clients;
pub mod commits;
pub mod connections;
pub mod consume;
pub mod failover;
pub mod fill;
pub mod gateway;
pub mod groups;
pub mod options;
pub mod produce;
pub mod properties;
pub mod queue;
pub mod registry;
pub mod run;
pub mod schedule;
pub mod topic;
pub mod transactions;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use hdrhistogram::Histogram;

use crate::cost::{CostMeter, io_backend};
use crate::histogram;
use crate::load::generator::Generator;
use crate::load::interval_stats::{self, OVERDUE};
use crate::load::spec::LoadSpec;
use crate::load::worker_pool::{Measurement, Progress, RunConfig};
use crate::machine::unix_time;
use crate::outcome::{Interval, Latency, Machine, NEVER, Outcome};
use crate::{Error, Result};
use options::{RecordedOptions, RunOptions, TopicOptions};
use topic::Topic;

/// Metric name for the load generator's CPU utilization. Near 100, the generator is the bottleneck.
pub const GENERATOR_CPU_PERCENT: &str = "load generator CPU %";

/// Metric name for the longest time between two acknowledgements of one producer or partition.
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

    /// Like [`Self::client_config`], but bootstraps from the advertised addresses. That saves each client an idle connection.
    fn load_client_config(&self) -> ClientConfig {
        let mut config = ClientConfig { client_id: crate::load::CLIENT_ID.to_owned(), ..self.client_config() };
        let advertised = self.driver.client().metadata().brokers().map(|(_, address)| address.clone());
        config.bootstrap.splice(..0, advertised);
        config
    }

    /// Connects the clients of `load`, with a worker for each core of `timing`.
    fn connect(&self, load: &LoadSpec, timing: &RunConfig) -> Result<Generator> {
        let mut generator = Generator::new(load, timing.cores.len(), self.stop)?;
        generator.await_ready(None, self.stop)?;
        Ok(generator)
    }

    /// Connects the clients of `load` for one [measurement](Generator::measure).
    fn measure(&mut self, load: &LoadSpec, rate: Option<u64>, timing: &RunConfig) -> Result<Measurement> {
        self.connect(load, timing)?.measure(rate, timing, self.stop, self.progress)
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Measures `calls`, which makes blocking requests and returns their latencies. These are stored under `name`.
    fn measure_calls(
        &self,
        name: &'static str,
        broker_pid: Option<u32>,
        calls: impl FnOnce() -> Result<Histogram<u64>>,
    ) -> Result<Measurement> {
        let meter = CostMeter::start(broker_pid)?;
        let start_time = Instant::now();
        let times = calls()?;
        let seconds = start_time.elapsed().as_secs_f64();

        let mut measured = Measurement { seconds, cost: meter.read()?, ..Measurement::default() };
        measured.stats.times.insert(name, times);
        if self.is_stopped() {
            measured.interrupted = Some(Error::Interrupted.to_string());
        }
        Ok(measured)
    }

    /// Measures slow operations, such as rebalances, each of which becomes an interval of the timeline. That begins at
    /// `start_time`. `round` performs one and returns its latency. Fails only if the first round does.
    fn measure_rounds(
        &mut self,
        name: &'static str,
        rounds: u32,
        start_time: Instant,
        round: &mut dyn FnMut(&Self) -> Result<Duration>,
    ) -> Result<Measurement> {
        let mut measured = Measurement::default();
        let mut times = interval_stats::histogram();
        for _ in 0..rounds {
            let latency = match round(self) {
                Ok(latency) => latency,
                Err(error) if times.is_empty() => return Err(error),
                Err(error) => {
                    measured.interrupted = Some(error.to_string());
                    break;
                }
            };
            let nanoseconds = latency.as_nanos() as u64;
            times.saturating_record(nanoseconds);

            let latencies = [(name.to_owned(), [nanoseconds; 4])].into();
            let interval = Interval { until: start_time.elapsed().as_secs_f64(), latencies, ..Interval::default() };
            measured.timeline.push(interval.clone());
            (self.progress)(&Progress { is_measured: true, seconds: latency.as_secs_f64(), interval });
        }

        measured.seconds = start_time.elapsed().as_secs_f64();
        measured.stats.times.insert(name, times);
        Ok(measured)
    }
}

/// Creates an HTTP client that ignores the proxy settings of the environment.
pub(crate) fn http_agent(timeout: Duration) -> ureq::Agent {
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

        if !topic.is_new
            && (!options.configs.is_empty() || options.replication_factor.is_some())
            && outcome.part.is_none()
        {
            outcome
                .warnings
                .insert("The topic existed, and has kept its own configs and replicas; see --replace.".to_owned());
        }

        // Only Corelog has a durability config. Labels from the command line take precedence.
        if let Some(durability) = durability {
            if outcome.broker.is_empty() {
                outcome.broker = "Corelog".to_owned();
            }
            if outcome.durability.is_empty() {
                outcome.durability = durability.to_owned();
            }
        }
        Ok(outcome)
    });

    let cleanup = topic.clean_up(&mut bench.driver, options);
    after_cleanup(result, cleanup.map_err(|reason| format!("topic {} was not deleted ({reason})", topic.name)))
}

/// Adds the failure to delete a run's topics to its result.
fn after_cleanup(result: Result<Outcome>, cleanup: Result<(), String>) -> Result<Outcome> {
    let Err(not_deleted) = cleanup else { return result };

    // Report the run's error first.
    let mut outcome = result.map_err(|error| Error::Aborted(format!("{error}; {not_deleted}")))?;
    outcome.interrupted = match outcome.interrupted {
        Some(error) => Some(format!("{error}; {not_deleted}")),
        None => Some(not_deleted),
    };
    Ok(outcome)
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
        started_ms: unix_time().as_millis() as i64 - (measured.seconds * 1000.0) as i64,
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
    for (name, times) in &measured.stats.times {
        outcome.latencies.push(Latency { name: (*name).to_owned(), histogram: histogram::encode(times) });
    }

    outcome.set_metric(GENERATOR_CPU_PERCENT, measured.generator_utilization() * 100.0);
    if measured.stats.longest_gap > 0 {
        outcome.set_metric(LONGEST_GAP_MS, measured.stats.longest_gap as f64 / 1e6);
    }
    if measured.steal > 0.0 {
        let available = measured.seconds * f64::from(outcome.machine.cores.max(1));
        outcome.set_metric(STEAL_PERCENT, measured.steal / available * 100.0);
    }
    if measured.verified > 0 {
        outcome.set_metric("records verified", measured.verified as f64);
    }
    let overdue = measured.stats.counter(OVERDUE);
    if overdue > 0 {
        outcome.set_metric("records overdue at the end", overdue as f64);
    }
    outcome.warnings = crate::warnings::of(&outcome, measured.generator_demand() * 100.0);
    outcome
}
