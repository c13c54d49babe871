//! `corelog bench cluster`: measures three local nodes of Corelog, then of Kafka.
//!
//! Each scenario gets a new cluster. A failed scenario keeps the rows that it completed and does not stop the others.

mod nodes;
mod tiering;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use corelog_client::driver::Driver;
use corelog_client::{admin, cluster_admin};
use nix::sys::signal::Signal;
use nix::sys::statvfs::statvfs;

use crate::load::context::ACK;
use crate::load::worker_pool::Progress;
use crate::metrics::percentiles_ms;
use crate::outcome::Outcome;
use crate::run::Run;
use crate::s3_server::S3Server;
use crate::workload::failover::{Failover, write_to_all};
use crate::workload::options::{TopicOptions, parse};
use crate::workload::produce::Produce;
use crate::workload::topic::{Topic, call, describe};
use crate::workload::{Bench, LONGEST_GAP_MS};
use crate::{Error, Result};
use nodes::{IDS, Nodes, System, quorum};

const TOPIC: &str = "corelog-bench";

/// Partitions and producers of the full load: two per node.
const LOAD_PARTITIONS: i32 = 6;

/// Partitions of the small idle cluster.
const FEW_PARTITIONS: i32 = 10;

const ELECTIONS_PER_REQUEST: usize = 1_000;

/// Bytes per second of full load for which disk space must be free.
const WRITE_RATE_ESTIMATE: u64 = 700_000_000;

/// Keep the disk usage of a long run bounded.
const RETENTION_SETTINGS: &[&str] = &[
    "log.retention.check.interval.ms=2000",
    "log.retention.bytes=134217728",
    "log.segment.bytes=134217728",
    "log.segment.delete.delay.ms=1000",
];

/// A group of measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Scenario {
    /// Longest gap between acknowledgements after SIGKILL and SIGTERM of a leader
    Failover,
    /// Throughput and CPU cost with replication factor 3 and acks=all
    Throughput,
    /// Idle CPU and memory with 10 and with many partitions, and fail-over and start-up with many
    Partitions,
    /// Leader changes during --load-minutes of full load
    Stability,
    /// Corelog's tiered storage: remote reads, producers' latency and replacing a node
    Tiering,
}

/// Options of `corelog bench cluster`.
#[derive(Clone, Debug, Args)]
pub struct ClusterBench {
    /// Scenarios to run
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "failover,throughput,partitions")]
    scenarios: Vec<Scenario>,
    /// Corelog binary [default: this one]
    #[arg(long, value_name = "FILE")]
    corelog: Option<PathBuf>,
    /// Additional argument of `corelog start`, such as --corelog-arg=--cores=1; may be repeated
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    corelog_arg: Vec<String>,
    /// Directory with the jars of Apache Kafka, such as libs/ of a release [default: skip Kafka]
    #[arg(long, value_name = "DIR")]
    kafka: Option<PathBuf>,
    /// Measure only this system
    #[arg(long, value_name = "SYSTEM", value_parser = ["corelog", "kafka"], requires_if("kafka", "kafka"))]
    only: Option<String>,
    /// Directory for the nodes' temporary data, on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Duration of the throughput and idle measurements, and of the warm-up before each
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Repetitions of each fail-over
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Partition count of the partitions scenario
    #[arg(long, value_name = "N", default_value = "10000", value_parser = clap::value_parser!(i32).range(20..))]
    partitions: i32,
    /// Duration of the stability scenario
    #[arg(long, value_name = "MINUTES", default_value = "10")]
    load_minutes: f64,
    /// Object store of the tiering scenario, which should be empty and not share the nodes' disk [default: in /dev/shm, with 30 ms per request]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// Data of the node that the tiering scenario replaces
    #[arg(long, value_name = "MB", default_value = "3000", value_parser = clap::value_parser!(u64).range(100..=1_000_000))]
    megabytes: u64,
}

/// Results of [`ClusterBench::run`].
#[derive(Debug, Default)]
pub struct Results {
    /// In order of measurement.
    pub rows: Vec<Row>,
    /// The runs behind the rows, for a report.
    pub outcomes: Vec<Outcome>,
    /// Errors of the failed scenarios.
    pub failures: Vec<String>,
}

/// One measurement of both systems. Repeated values are separated by commas, and a missing one is a hyphen.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Row {
    /// Name, including the unit.
    pub measurement: String,
    /// Corelog's values.
    pub corelog: String,
    /// Kafka's values.
    pub kafka: String,
}

/// Measurements without a broker, in bytes per second.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The synced writes that the disk of a directory allows, unless the flag interrupts the measurement.
    pub write: fn(&Path, &AtomicBool) -> Result<f64>,
    /// Downloads of the segments at a URL, from the benchmark's own server if it has one, with a number of requests in parallel.
    pub download: fn(&str, Option<&S3Server>, usize) -> Result<f64>,
}

/// One scenario of one system.
struct Trial<'a> {
    options: &'a ClusterBench,
    system: &'a System,
    nodes: Nodes<'a>,
    stop: &'a AtomicBool,
    limits: Limits,
    results: &'a mut Results,
    log: &'a mut dyn FnMut(&str),
}

impl ClusterBench {
    /// Runs the scenarios, passing progress lines to `log`. Fails only if the options are invalid.
    pub fn run(&self, stop: &AtomicBool, limits: Limits, log: &mut dyn FnMut(&str)) -> Result<Results> {
        let systems = self.systems()?;
        self.load_duration()?;
        std::fs::create_dir_all(&self.dir).map_err(Error::at_path(&self.dir))?;

        let mut results = Results::default();
        for &scenario in &self.scenarios {
            for system in &systems {
                let start_time = Instant::now();
                let store = match (scenario, system) {
                    (Scenario::Tiering, System::Kafka { .. }) => continue,
                    (Scenario::Tiering, System::Corelog { .. }) => Some(tiering::Store::open(self.store.as_deref())?),
                    _ => None,
                };
                let settings = match &store {
                    Some(store) => store.settings.iter().map(String::as_str).collect(),
                    None if scenario == Scenario::Stability => RETENTION_SETTINGS.to_vec(),
                    None => Vec::new(),
                };
                let variables = store.as_ref().map(tiering::Store::variables).unwrap_or_default();

                // Do not charge the previous scenario's writes to this one.
                nix::unistd::sync();
                let result = Nodes::start(system, &self.dir, &settings, variables, stop).and_then(|nodes| {
                    let trial = Trial { options: self, system, nodes, stop, limits, results: &mut results, log };
                    trial.run(scenario, store.as_ref())
                });

                let label = format!("{} {}", system.name(), format!("{scenario:?}").to_lowercase());
                let seconds = start_time.elapsed().as_secs();
                if let Err(error) = result {
                    log(&format!("{label}: {error} after {seconds} s"));
                    results.failures.push(format!("{label}: {error}"));
                } else {
                    log(&format!("{label}: done after {seconds} s"));
                }
                if stop.load(Ordering::Relaxed) {
                    return Ok(results);
                }
            }
        }
        Ok(results)
    }

    fn systems(&self) -> Result<Vec<System>> {
        let binary = match &self.corelog {
            Some(binary) => binary.clone(),
            None => std::env::current_exe().map_err(Error::other)?,
        };

        let mut systems = vec![System::Corelog { binary, arguments: self.corelog_arg.clone() }];
        if let Some(jars) = &self.kafka {
            systems.push(System::Kafka { jars: jars.clone() });
        }
        if let Some(only) = &self.only {
            systems.retain(|system| system.name().eq_ignore_ascii_case(only));
        }
        Ok(systems)
    }

    fn load_duration(&self) -> Result<Duration> {
        match Duration::try_from_secs_f64(self.load_minutes * 60.0) {
            Ok(duration) if (1..=86_400).contains(&duration.as_secs()) => Ok(duration),
            _ => Err(Error::Options("--load-minutes must be between one second and one day".to_owned())),
        }
    }
}

/// Parses the options of a workload.
fn workload<T: Args>(name: &str, arguments: &str) -> Result<T> {
    parse(arguments.split(' ').chain(["--existing", "--name", name]))
}

/// Returns the 99th percentile of the acknowledgement latency, or NaN if nothing was acknowledged.
fn ack_p99_ms(outcome: &Outcome) -> Result<f64> {
    let run = Run::new(outcome.clone())?;
    let Some(times) = run.latency(ACK) else { return Ok(f64::NAN) };
    let [_, p99, ..] = percentiles_ms(times);
    Ok(p99)
}

/// Fails if the run ended early.
fn completed(outcome: Outcome) -> Result<Outcome> {
    match outcome.interrupted {
        Some(reason) => Err(Error::Aborted(reason)),
        None => Ok(outcome),
    }
}

struct Epochs {
    /// The sum of the topic's leader epochs.
    leaders: i64,
    quorum: i32,
}

fn epochs(driver: &mut Driver) -> Result<Option<Epochs>> {
    let leaders = describe(driver, TOPIC)?.partitions.iter().map(|partition| i64::from(partition.leader_epoch)).sum();
    Ok(Some(Epochs { leaders, quorum: quorum(driver)?.leader_epoch }))
}

impl Trial<'_> {
    fn run(mut self, scenario: Scenario, store: Option<&tiering::Store>) -> Result<()> {
        let result = match scenario {
            Scenario::Failover => self.failover(),
            Scenario::Throughput => self.throughput(),
            Scenario::Partitions => self.partitions(),
            Scenario::Stability => self.stability(),
            Scenario::Tiering => tiering::run(&mut self, store.expect("the tiering scenario has a store")),
        };

        // A crash explains more than the client's error.
        self.nodes.check()?;
        result
    }

    /// Adds a value to a row of the table.
    fn record(&mut self, name: &str, value: &str) {
        (self.log)(&format!("{}: {name}: {value}", self.system.name()));

        let rows = &mut self.results.rows;
        let index = rows.iter().position(|row| row.measurement == name).unwrap_or(rows.len());
        if index == rows.len() {
            rows.push(Row { measurement: name.to_owned(), corelog: "-".to_owned(), kafka: "-".to_owned() });
        }

        let cell = match self.system {
            System::Corelog { .. } => &mut rows[index].corelog,
            System::Kafka { .. } => &mut rows[index].kafka,
        };
        *cell = if cell == "-" { value.to_owned() } else { format!("{cell}, {value}") };
    }

    fn bench<'b>(&'b self, progress: &'b mut dyn FnMut(&Progress)) -> Bench<'b> {
        Bench { driver: self.nodes.driver(), bootstrap: self.nodes.bootstrap(), stop: self.stop, progress }
    }

    fn create_topic(&mut self, name: &str, partitions: i32) -> Result<Topic> {
        self.create_topic_with(name, partitions, Vec::new())
    }

    fn create_topic_with(&mut self, name: &str, partitions: i32, configs: Vec<(String, String)>) -> Result<Topic> {
        let step = self.system.partitions_per_step();
        let options = TopicOptions {
            topic: name.to_owned(),
            partitions: Some(partitions.min(step)),
            replication_factor: Some(3),
            configs,
            ..TopicOptions::default()
        };
        let mut topic = Topic::prepare(&mut self.nodes.driver(), &options)?;
        while topic.leaders.len() < partitions as usize {
            topic = self.grow_topic(&topic, partitions.min(topic.leaders.len() as i32 + step))?;
        }

        // Returns once all replicas exist.
        write_to_all(&self.bench(&mut |_| {}), &topic, || {})?;
        self.wait_until_balanced(name)?;
        Ok(topic)
    }

    fn grow_topic(&mut self, topic: &Topic, partitions: i32) -> Result<Topic> {
        let request = admin::create_partitions(vec![(topic.name.to_string(), partitions)], false);
        let response = call(&mut self.nodes.driver(), request)?;
        for grown in admin::decode_create_partitions(&response).map_err(Error::protocol)? {
            grown.result.map_err(Error::other)?;
        }

        self.nodes.wait_for("the new partitions", |driver| {
            let grown = topic.refresh_leaders(driver)?;
            if grown.leaders.len() < partitions as usize {
                return Ok(None);
            }

            // ListOffsets succeeds once the leaders have created their logs.
            grown.range(driver)?;
            Ok(Some(grown))
        })
    }

    /// Waits until all replicas are in sync and the preferred ones lead, and returns the active controller.
    fn wait_until_balanced(&mut self, topic: &str) -> Result<i32> {
        self.nodes.wait_for("in-sync replicas and preferred leaders", |driver| {
            let partitions = describe(driver, topic)?.partitions;
            if partitions.is_empty() || partitions.iter().any(|partition| partition.isr.len() < IDS.len()) {
                return Ok(None);
            }

            let mut displaced = Vec::new();
            for partition in &partitions {
                if partition.leader != partition.replicas.first().copied() {
                    displaced.push((topic.to_owned(), partition.index));
                }
            }
            if displaced.is_empty() {
                return Ok(Some(()));
            }

            displaced.truncate(ELECTIONS_PER_REQUEST);
            call(driver, cluster_admin::elect_preferred_leaders(displaced))?;
            Ok(None)
        })?;
        self.nodes.wait_until_complete()
    }

    fn failover(&mut self) -> Result<()> {
        // Each node leads one partition.
        self.create_topic(TOPIC, 3)?;

        let cases = [Signal::SIGKILL, Signal::SIGTERM].map(|signal| [(signal, false), (signal, true)]);
        let mut stopped = None;
        for round in 1..=self.options.rounds {
            for (signal, is_controller) in cases.into_iter().flatten() {
                if let Some(id) = stopped {
                    self.nodes.spawn(id)?;
                }
                let controller = self.wait_until_balanced(TOPIC)?;

                // Prefer a node that was not just restarted.
                let candidates = IDS.into_iter().filter(|id| (*id == controller) == is_controller);
                let victim = candidates.min_by_key(|id| Some(*id) == stopped).expect("there are three nodes");
                let case = format!("{signal} of a leader{}", if is_controller { " and controller" } else { "" });
                self.measure_failover(victim, signal, &case, round)?;
                stopped = Some(victim);
            }
        }
        Ok(())
    }

    /// Stops node `victim` under load, and leaves it stopped.
    fn measure_failover(&mut self, victim: i32, signal: Signal, case: &str, round: u32) -> Result<()> {
        let name = format!("{}, {case}, round {round}", self.system.name());
        let load: Failover = workload(&name, "--rate 300 --warm-up 2 --fault-at 2 --duration 90 --until-recovered")?;

        let server = self.nodes.take(victim);
        let fault = || {
            server.signal(signal);
            server.wait_for_exit()
        };
        let outcome = completed(load.run_with(&mut self.bench(&mut |_| {}), fault)?)?;

        let gap = outcome.metrics.get(LONGEST_GAP_MS).copied().unwrap_or(f64::NAN);
        self.record(&format!("longest gap after {case}, s"), &format!("{:.2}", gap / 1e3));
        self.results.outcomes.push(outcome);
        Ok(())
    }

    /// Produces at the maximum rate.
    fn load(
        &self,
        name: &str,
        warm_up: u32,
        duration: Duration,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<Outcome> {
        let arguments =
            format!("--clients {LOAD_PARTITIONS} --warm-up {warm_up} --duration {}", duration.as_secs_f64());
        workload::<Produce>(&format!("{}, {name}", self.system.name()), &arguments)?.run(&mut self.bench(progress))
    }

    fn throughput(&mut self) -> Result<()> {
        let space = statvfs(&self.options.dir)?;
        let needed = 2 * u64::from(self.options.seconds) * WRITE_RATE_ESTIMATE;
        if space.blocks_available() * space.fragment_size() < needed {
            let needed = crate::number::bytes(needed);
            return Err(Error::Options(format!("needs {needed} of free disk space; change --dir or reduce --seconds")));
        }

        let disk = (self.limits.write)(&self.options.dir, self.stop)?;
        self.create_topic(TOPIC, LOAD_PARTITIONS)?;

        // CPU seconds and bytes written to the disk, at the end of the warm-up and of the measurement.
        let mut before = None;
        let mut after = None;
        let seconds = Duration::from_secs(self.options.seconds.into());
        let outcome = self.load("throughput", self.options.seconds, seconds, &mut |progress| {
            let sample = if progress.is_measured { &mut after } else { &mut before };
            *sample = self.nodes.usage().ok();
        });
        let outcome = completed(outcome?)?;
        let (Some(before), Some(after)) = (before, after) else {
            return Err(Error::Process("cannot read the brokers' CPU time".to_owned()));
        };

        let cpu = after.cpu - before.cpu;
        let written = after.written.saturating_sub(before.written);
        let per_second = |amount: u64| amount as f64 / outcome.seconds;
        let p99 = ack_p99_ms(&outcome)?;
        for (name, value) in [
            ("RF 3, acks=all, 200 bytes: records/s", format!("{:.0}", per_second(outcome.input.records))),
            ("  MB/s acknowledged", format!("{:.0}", per_second(outcome.input.bytes) / 1e6)),
            ("  p99 latency, ms", format!("{p99:.1}")),
            ("  CPU seconds per GB, all nodes", format!("{:.2}", cpu / (outcome.input.bytes as f64 / 1e9))),
            ("  cores used, all nodes", format!("{:.2}", cpu / outcome.seconds)),
            ("  MB/s written to files, all nodes", format!("{:.0}", per_second(written) / 1e6)),
            ("  MB/s of synced writes that the disk allows", format!("{:.0}", disk / 1e6)),
        ] {
            self.record(name, &value);
        }
        self.results.outcomes.push(outcome);
        Ok(())
    }

    fn idle(&mut self, partitions: i32) -> Result<()> {
        let seconds = Duration::from_secs(self.options.seconds.into());
        self.nodes.pause(seconds)?;

        let before = self.cpu_seconds()?;
        self.nodes.pause(seconds)?;
        let percent = (self.cpu_seconds()? - before) / seconds.as_secs_f64() * 100.0;
        self.record(
            &format!("idle CPU with {partitions} partitions, all nodes, % of a core"),
            &format!("{percent:.2}"),
        );

        let megabytes = self.nodes.usage()?.resident / IDS.len() as u64 / 1_000_000;
        self.record(&format!("resident memory with {partitions} partitions, per node, MB"), &megabytes.to_string());
        Ok(())
    }

    /// Records the duration of a step, and the CPU time of the running nodes since they had used `cpu_before` seconds.
    fn record_step(&mut self, name: &str, time: Duration, cpu_before: f64) -> Result<()> {
        let cpu = self.cpu_seconds()? - cpu_before;
        self.record(&format!("{name}, s; CPU-s"), &format!("{:.2}; {cpu:.2}", time.as_secs_f64()));
        Ok(())
    }

    fn cpu_seconds(&self) -> Result<f64> {
        Ok(self.nodes.usage()?.cpu)
    }

    fn partitions(&mut self) -> Result<()> {
        let count = self.options.partitions;
        self.create_topic("few", FEW_PARTITIONS)?;
        self.idle(FEW_PARTITIONS)?;

        let cpu = self.cpu_seconds()?;
        let start_time = Instant::now();
        let topic = self.create_topic(TOPIC, count - FEW_PARTITIONS)?;
        self.record_step(&format!("creating {count} partitions and writing to each"), start_time.elapsed(), cpu)?;
        self.idle(count)?;

        let controller = self.wait_until_balanced(TOPIC)?;
        let cpu = self.cpu_seconds()?;
        let healthy = write_to_all(&self.bench(&mut |_| {}), &topic, || {})?;
        self.record_step(&format!("writing to each of {count} partitions"), healthy, cpu)?;

        let victim = IDS.into_iter().find(|id| *id != controller).expect("there are three nodes");
        let server = self.nodes.take(victim);
        let cpu = self.cpu_seconds()?;
        let failing = write_to_all(&self.bench(&mut |_| {}), &topic, || server.signal(Signal::SIGKILL))?;
        self.record_step("  the same, from SIGKILL of a leader", failing, cpu)?;
        server.wait_for_exit()?;

        let cpu = self.cpu_seconds()?;
        let start_time = Instant::now();
        self.nodes.spawn(victim)?;
        self.nodes.wait_until_complete()?;
        self.record_step("restarting that node, until it is unfenced", start_time.elapsed(), cpu)?;

        self.nodes.wait_for("in-sync replicas", |driver| {
            let partitions = describe(driver, TOPIC)?.partitions;
            let in_sync = partitions.iter().filter(|partition| partition.isr.len() == IDS.len()).count();
            Ok((in_sync == topic.leaders.len()).then_some(()))
        })?;
        self.record_step("  until all its replicas are in sync", start_time.elapsed(), cpu)
    }

    fn stability(&mut self) -> Result<()> {
        self.create_topic(TOPIC, LOAD_PARTITIONS)?;
        let before = self.nodes.wait_for("the epochs", epochs)?;

        let duration = self.options.load_duration()?;
        let start_time = Instant::now();
        let mut errors = 0;
        let mut bytes = 0;
        let mut gap = 0.0;

        // The load generator does not retry, so it is restarted after an error.
        while let Some(left) = duration.checked_sub(start_time.elapsed()) {
            let outcome = self.load(&format!("stability {}", errors + 1), 0, left, &mut |_| {});
            if let Ok(outcome) = &outcome {
                bytes += outcome.input.bytes;
                if let Some(longest) = outcome.metrics.get(LONGEST_GAP_MS) {
                    gap = longest.max(gap);
                }
                self.results.outcomes.push(outcome.clone());
            }

            let Err(error) = outcome.and_then(completed) else { break };
            (self.log)(&format!("{}: restarting the load: {error}", self.system.name()));
            errors += 1;
            self.nodes.check()?;
            self.nodes.pause(Duration::from_secs(1))?;
        }

        let after = self.nodes.wait_for("the epochs", epochs)?;
        let name = format!("leader epoch changes in {} minutes of full load", self.options.load_minutes);
        self.record(&name, &(after.leaders - before.leaders).to_string());
        self.record("  controller elections", &(after.quorum - before.quorum).to_string());
        self.record("  producer errors", &errors.to_string());
        self.record("  longest gap between acknowledgements, s", &format!("{:.2}", gap / 1e3));
        self.record("  mean MB/s acknowledged", &format!("{:.0}", bytes as f64 / duration.as_secs_f64() / 1e6));
        Ok(())
    }
}
