//! Runs one phase against one broker.
//!
//! Kafka-compatible brokers use the `corelog bench` workloads; the others use [`crate::native`].

use std::cell::RefCell;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Args, FromArgMatches};
use corelog_client::address::Address;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_perf::load::context::ACK;
use corelog_perf::load::worker_pool::{self, Progress};
use corelog_perf::outcome::Outcome;
use corelog_perf::server::Server;
use corelog_perf::terminal;
use corelog_perf::workload::options::{RecordedOptions, RunOptions};
use corelog_perf::workload::{Bench, consume, outcome, produce, queue};
use corelog_perf::{Error, Result};

use crate::environment::Environment;
use crate::native::recorder::Recorder;
use crate::native::{self, Client, PhaseConfig, RecordCounts};
use crate::phase::{Phase, QUEUES, RECORD_BYTES};
use crate::progress;

/// Records that each share group reads in [`Phase::Queue`].
const SHARE_GROUP_RECORDS: u64 = 2_000_000;

/// Durations, rate and CPU affinity.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Unmeasured time before each phase.
    pub warm_up: Duration,
    /// Measured time per phase and round.
    pub duration: Duration,
    /// Records per second in [`Phase::EndToEnd`].
    pub rate: u64,
    /// Broker cores in `taskset` syntax.
    pub broker_cores: String,
    /// Core of the load generator.
    pub load_core: usize,
}

/// One phase against one running broker.
pub struct Load<'a> {
    /// Phase to run.
    pub phase: Phase,
    /// Broker process.
    pub server: &'a RefCell<Server>,
    /// Broker ports.
    pub ports: &'a [u16],
    /// Records written by [`Phase::Produce`]; used by native clients only.
    pub filled: &'a Mutex<RecordCounts>,
    /// Whether consumed records can be read again.
    pub supports_replay: bool,
    /// Directories of the benchmark.
    pub environment: &'a Environment,
    /// Run settings.
    pub plan: &'a Plan,
    /// Set to interrupt the run.
    pub stop: &'a AtomicBool,
}

impl Load<'_> {
    /// Runs the phase as a `corelog bench` workload with the given topic configs.
    pub fn with_bench(&self, settings: &[(&str, &str)]) -> Result<Outcome> {
        let mut line = self.run_options(self.plan.warm_up);
        let mut option = |name: &str, value: String| line.extend([format!("--{name}"), value]);
        option("record-size", RECORD_BYTES.to_string());
        option("topic", self.phase.topic().to_owned());
        if self.phase != Phase::Consume {
            option("partitions", self.phase.queues().to_string());
            for (key, value) in settings {
                option("topic-config", format!("{key}={value}"));
            }
        }
        match self.phase {
            Phase::Produce => line.push("--keep".to_owned()),
            Phase::Consume => line.push("--existing".to_owned()),
            Phase::EndToEnd => option("rate", self.plan.rate.to_string()),
            Phase::Queue => {
                option("consumers", QUEUES.to_string());
                option("fill", SHARE_GROUP_RECORDS.to_string());
            }
        }

        self.supervise(|stop, progress| {
            let bootstrap = vec![Address { host: "127.0.0.1".to_owned(), port: self.ports[0] }];
            let driver = Driver::new(ClientConfig::new(bootstrap.clone()));
            let mut bench = Bench { driver, bootstrap, stop, progress };
            match self.phase {
                Phase::Produce => parse::<produce::Produce>(&line).run(&mut bench),
                Phase::Consume => parse::<consume::Consume>(&line).run(&mut bench),
                Phase::EndToEnd => parse::<produce::EndToEnd>(&line).run(&mut bench),
                Phase::Queue => parse::<queue::Queue>(&line).run(&mut bench),
            }
        })
    }

    /// Runs the phase with a native-protocol client.
    pub fn with_native_client<C: Client>(&self, connect: impl AsyncFnOnce() -> Result<C> + Send) -> Result<Outcome> {
        self.run_native(self.phase, connect)
    }

    /// Writes the backlog of [`Phase::Queue`] with a native-protocol client.
    pub fn fill<C: Client>(&self, connect: impl AsyncFnOnce() -> Result<C> + Send) -> Result<()> {
        match self.run_native(Phase::Produce, connect)?.interrupted {
            Some(reason) => Err(Error::Aborted(reason)),
            None => Ok(()),
        }
    }

    /// Runs the clients of `phase` on the queues of [`Self::phase`].
    fn run_native<C: Client>(&self, phase: Phase, connect: impl AsyncFnOnce() -> Result<C> + Send) -> Result<Outcome> {
        // A warm-up would drain a queue that cannot be replayed.
        let warm_up = if phase.reads_backlog() && !self.supports_replay { Duration::ZERO } else { self.plan.warm_up };
        let run: RunOptions = parse(&self.run_options(warm_up));
        let timing = run.timing()?;

        let rate = self.plan.rate;
        let filled = self.filled;
        let supports_replay = self.supports_replay;
        let queues = self.phase.queues();
        let names = std::array::from_fn(|client| format!("{}-{}", self.phase.topic(), client % queues));

        self.supervise(|stop, progress| {
            let measured = worker_pool::run_threads(&timing, stop, progress, |clock, window, reports| {
                let reports = reports.clone();
                Ok(vec![move |abort: &AtomicBool| {
                    let recorder = Recorder::new(clock, window, reports);
                    let mut filled = filled.lock().expect("lock poisoned");
                    let config = PhaseConfig { phase, names, rate, filled: *filled, supports_replay, abort };
                    *filled = native::run_phase(&config, recorder, connect)?;
                    Ok(())
                }])
            })?;

            let recorded = RecordedOptions::default().with("record-size", RECORD_BYTES).with("queues", queues);
            let mut outcome = outcome(self.phase.name(), &run, recorded, measured);
            outcome.latencies.retain(|latency| C::STORES_RECORDS || latency.name != ACK);
            Ok(outcome)
        })
    }

    /// Builds the command line for [`RunOptions`].
    fn run_options(&self, warm_up: Duration) -> Vec<String> {
        let options = [
            ("warm-up", warm_up.as_secs_f64().to_string()),
            ("duration", self.plan.duration.as_secs_f64().to_string()),
            ("pin", self.plan.load_core.to_string()),
            ("broker-pid", self.server.borrow().pid().to_string()),
        ];
        let options = options.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]);
        ["bench".to_owned()].into_iter().chain(options).collect()
    }

    /// Runs a phase until the broker exits or its disk is nearly full. Either takes precedence over client errors.
    fn supervise(
        &self,
        run: impl FnOnce(&AtomicBool, &mut dyn FnMut(&Progress)) -> Result<Outcome>,
    ) -> Result<Outcome> {
        let abort = AtomicBool::new(false);
        let failure = RefCell::new(None::<Error>);
        let check = || {
            let mut failure = failure.borrow_mut();
            if failure.is_none() {
                *failure = self.check_broker().err();
            }
            abort.fetch_or(failure.is_some() || self.stop.load(Ordering::Relaxed), Ordering::Relaxed);
        };

        let result = run(&abort, &mut |progress| {
            progress::status(&terminal::progress(progress));
            check();
        });
        check();

        match (result, failure.take()) {
            (Err(_), Some(failure)) => Err(failure),
            (Ok(outcome), Some(failure)) => Ok(Outcome { interrupted: Some(failure.to_string()), ..outcome }),
            (result, None) => result,
        }
    }

    fn check_broker(&self) -> Result<()> {
        self.server.borrow_mut().check()?;
        self.environment.check_disk_space()
    }
}

/// Parses workload options, so that the command-line defaults apply.
fn parse<W: Args + FromArgMatches>(line: &[String]) -> W {
    let matches = W::augment_args(clap::Command::new("bench")).get_matches_from(line);
    W::from_arg_matches(&matches).expect("arguments were validated")
}
