//! Runs one row on one broker. Loads are child processes, so that they can overlap and can be other clients.
//!
//! Every run has new nodes: two processes of one binary can differ in speed for as long as they live, and repeated runs against
//! them would take that for a regression.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use corelog_client::admin;
use corelog_client::driver::Driver;
use corelog_client::security::Security;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::signal::Signal;

use super::Row;
use super::step::{Action, Load, Step, Target};
use super::usage::{Counters, CpuTime, Observed, Usage};
use crate::launcher::volume::Direction;
use crate::launcher::{Broker, Cluster, Setup, Software};
use crate::machine::unix_time;
use crate::outcome::{Machine, Outcome, STEP, Traffic};
use crate::server::{self, Server, pause};
use crate::workload::options::DEFAULT_TOPIC;
use crate::workload::topic::{self, call, describe};
use crate::{Error, Result, run};

/// A disk that writes less than this in a second is idle.
const IDLE_BYTES_MAX: f64 = 1e6;
const SETTLE_SECONDS_MAX: u32 = 3600;

/// A JVM is warm if the CPU costs of two consecutive runs are within this ratio, and its compiler has at most this share of them.
const WARM_COST_RATIO_MAX: f64 = 1.1;
const WARM_COMPILER_SHARE_MAX: f64 = 0.05;

/// The environment in which rows run.
#[derive(Clone, Copy, Debug)]
pub struct Harness<'a> {
    /// The `corelog` binary that generates the load for all brokers.
    pub corelog: &'a Path,
    /// The parent of the nodes' temporary directories.
    pub dir: &'a Path,
    /// The clients' `--command-config`.
    pub command_config: Option<&'a Path>,
    /// The TLS and SASL settings in that file.
    pub security: &'a Security,
    /// Set to interrupt the run.
    pub stop: &'a AtomicBool,
}

impl Harness<'_> {
    /// Runs a row on new nodes of `broker`, which is the side `name` of a comparison. Returns the results of the measured steps.
    ///
    /// # Errors
    /// If a step fails, or a node exits by itself.
    pub fn run(&self, row: &Row, name: &str, broker: &Broker) -> Result<Vec<Outcome>> {
        if self.stop.load(Ordering::Relaxed) {
            return Err(Error::Interrupted);
        }
        let is_secured = self.security.tls.is_some() || self.security.sasl.is_some();
        if is_secured && !matches!(broker.software, Software::Command(_)) {
            return Err(Error::Options(
                "with TLS or SASL in --command-config, give a command containing {port}".to_owned(),
            ));
        }
        if row.setup.has_tls && self.command_config.is_some() {
            return Err(Error::Options("a row with TLS has its own --command-config".to_owned()));
        }

        let description = format!("{} ({name})", broker.describe()?);
        let cluster = Cluster::launch(broker, &row.setup, self.dir, self.security, self.stop)
            .map_err(|error| Error::context(format!("cannot start the {name} broker"), error))?;
        let mut runner = Runner {
            harness: *self,
            row,
            broker,
            background: Vec::new(),
            source: None,
            cluster,
            write_limit: 0,
            common: Outcome { broker: description, ..Outcome::default() },
            outcomes: Vec::new(),
        };

        for step in &row.steps {
            let result = runner.run_step(step).map_err(|error| step.annotate(error));
            // A crash explains more than the client's error.
            runner.cluster.check().and(result)?;
        }
        runner.end_background(true)?;
        Ok(runner.outcomes)
    }
}

/// A running load.
struct Client<'a> {
    process: Server,
    load: &'a Load,
    /// The file to which `corelog bench` writes its result.
    results: PathBuf,
    is_interrupted: bool,
}

struct Runner<'a> {
    harness: Harness<'a>,
    row: &'a Row,
    broker: &'a Broker,
    /// Declared before the clusters, so that the clients end first.
    background: Vec<(&'a Step, Client<'a>)>,
    source: Option<Cluster<'a>>,
    cluster: Cluster<'a>,
    /// In MB/s, and 0 without one.
    write_limit: u32,
    /// The broker, options and warnings that every further result gets.
    common: Outcome,
    outcomes: Vec<Outcome>,
}

impl<'a> Runner<'a> {
    fn run_step(&mut self, step: &'a Step) -> Result<()> {
        if step.label.is_none() || matches!(step.action, Action::Background { .. }) {
            return self.perform(step).map(drop);
        }

        let started_ms = unix_time().as_millis() as i64;
        let mut counters_before = self.counters()?;
        if let Some(counters) = &mut counters_before {
            // A background load has continued during the scrape.
            counters.offsets = self.topic_counters()?.offsets;
        }
        let before = self.usage()?;
        let reported = self.perform(step)?;
        let after = self.usage()?;
        let counters = counters_before.zip(self.counters()?);
        if self.row.setup.volume.is_some() {
            self.sync()?;
        }
        let observed = Observed { before, after, synced: self.usage()?, counters };
        if let (Some((_, counters)), Software::Corelog(..)) = (&observed.counters, &self.broker.software) {
            let missing = self.row.counters.keys().filter(|label| !counters.has(label));
            self.common.warnings.extend(missing.map(|label| format!("The nodes have no counter of {label}.")));
        }

        let mut outcome = reported.unwrap_or_else(|| Outcome { workload: STEP.to_owned(), ..Outcome::default() });
        let traffic = outcome.traffic();
        let record_bytes = self.row.record_bytes.unwrap_or(traffic.bytes as f64 / traffic.records.max(1) as f64);
        // Records that are appended during a consumer's step are not its work.
        let mut records =
            if outcome.output.records > 0 && outcome.input.records == 0 { 0 } else { observed.appended() };
        if !matches!(step.action, Action::Run(Load::Bench { .. })) {
            let traffic = |records: u64| Traffic { records, bytes: (records as f64 * record_bytes) as u64 };
            outcome.input = traffic(records);
            outcome.output = traffic(outcome.output.records);
            outcome.seconds = observed.seconds();
            outcome.started_ms = started_ms;
            outcome.machine = Machine::detect();
            outcome.options.insert(STEP.to_owned(), step.text.clone());
            records = outcome.traffic().records;
        }
        observed.add_metrics(&mut outcome, records as f64, record_bytes, self.write_limit.into());
        self.record(step, outcome);
        Ok(())
    }

    /// Keeps the result of a step, if that is measured.
    fn record(&mut self, step: &Step, mut outcome: Outcome) {
        let Some(label) = &step.label else { return };
        let Row { name, setup, .. } = self.row;
        if !name.is_empty() {
            outcome.name = if label.is_empty() { name.clone() } else { format!("{name}, {label}") };
            // Saved runs are compared only if their options are equal.
            outcome.options.extend(setup.options());
        }
        outcome.broker.clone_from(&self.common.broker);
        outcome.options.extend(self.common.options.clone());
        outcome.warnings.extend(self.common.warnings.clone());
        self.outcomes.push(outcome);
    }

    /// Returns the result that the step's client has reported, if any.
    fn perform(&mut self, step: &'a Step) -> Result<Option<Outcome>> {
        let Harness { corelog, dir, security, stop, .. } = self.harness;
        match &step.action {
            Action::Run(load) => return self.finish(self.spawn(load, false)?),
            Action::Background { idle, load } => self.background.push((step, self.spawn(load, *idle)?)),
            Action::WarmUp { limit, load } => self.warm_up(load, *limit)?,
            Action::Wait => self.end_background(false)?,
            Action::Sleep { time } => pause(*time, stop)?,
            Action::AwaitRecords { count } => {
                self.wait_until("the records", |driver| Ok(Counters::of_topic(driver)?.offsets >= *count))?
            }
            Action::AwaitSize { megabytes } => {
                self.wait_until("the topic to shrink", |driver| {
                    Ok(local_bytes(driver)? <= i64::from(*megabytes) * 1_000_000)
                })?;
            }
            Action::Settle => self.settle()?,
            Action::Evict => {
                self.sync()?;
                self.cluster.nodes.iter().try_for_each(|node| evict(&node.data())).map_err(Error::other)?;
            }
            Action::Limit { direction, megabytes, operations } => {
                for volume in self.cluster.nodes.iter().flat_map(|node| &node.volume) {
                    volume.limit(*direction, *megabytes, *operations)?;
                }
                if *direction == Direction::Write {
                    self.write_limit = *megabytes;
                }
                let option = format!("{direction:?}-limit").to_lowercase();
                self.common.options.insert(option, format!("{megabytes} MB/s, {operations} operations/s"));
            }
            Action::Stop { nodes } => self.stop(*nodes, Signal::SIGTERM)?,
            Action::Kill { nodes } => self.stop(*nodes, Signal::SIGKILL)?,
            Action::Wipe => {
                for node in self.cluster.nodes.iter().filter(|node| node.server.is_none()) {
                    fs::remove_dir_all(node.data()).map_err(Error::at_path(&node.dir))?;
                }
            }
            Action::Start { adopt } => {
                let adopting = Software::Corelog(corelog.to_owned(), vec!["--adopt".to_owned()]);
                self.cluster.start(if *adopt { &adopting } else { &self.broker.software })?;
                self.wait_until("in-sync replicas", |driver| {
                    let partitions = describe(driver, DEFAULT_TOPIC)?.partitions;
                    let is_in_sync = partitions.iter().all(|partition| partition.isr.len() == partition.replicas.len());
                    // A leader has an end offset once it has loaded its log.
                    Ok(is_in_sync && Counters::of_topic(driver).is_ok())
                })?;
            }
            Action::Source { broker } => {
                self.source = Some(Cluster::launch(&broker.parse()?, &Setup::default(), dir, security, stop)?);
            }
        }
        Ok(None)
    }

    /// Waits for `condition`, unless a background load fails first.
    fn wait_until(&mut self, what: &str, condition: impl Fn(&mut Driver) -> Result<bool>) -> Result<()> {
        self.cluster.wait_for(what, |driver| {
            if let Some(error) = self.background.iter().find_map(|(_, client)| client.process.has_succeeded().err()) {
                return Ok(Some(Err(error)));
            }
            Ok(condition(driver)?.then_some(Ok(())))
        })?
    }

    fn spawn(&self, load: &'a Load, is_idle: bool) -> Result<Client<'a>> {
        let Self { harness, cluster, row, .. } = self;
        let results = cluster.dir().join(format!("load-{:x}.json", fastrand::u64(..)));
        let is_pinned =
            matches!(load, Load::Bench { arguments } if arguments.iter().any(|word| word.starts_with("--pin")));
        let cores = if is_pinned { None } else { row.load_cores.as_deref() };

        let mut command = server::command(Path::new("env"), cores);
        if is_idle {
            command.args(["chrt", "--idle", "0"]);
        }
        match load {
            Load::Bench { arguments } => {
                // On one core, Kafka needs minutes to create thousands of partitions.
                command
                    .arg(harness.corelog)
                    .arg("bench")
                    .args(arguments)
                    .args(["--timeout=300", "--output"])
                    .arg(&results);
                command.args(cores.map(|cores| format!("--pin={cores}")));
                if let [node] = &cluster.nodes[..] {
                    command.args(node.server.as_ref().map(|server| format!("--broker-pid={}", server.pid())));
                }
            }
            Load::Shell { words } | Load::Producer { words } | Load::Consumer { words } => {
                command.args(["bash", "-o", "pipefail", "-c", &words.join(" ")]);
            }
        }

        let tls_config = cluster.dir().join("client.properties");
        let config = if row.setup.has_tls { Some(tls_config.as_path()) } else { harness.command_config };
        command.env_remove("CORELOG_PROFILE").envs(config.map(|file| ("CORELOG_COMMAND_CONFIG", file)));
        command
            .env("CORELOG", harness.corelog)
            .env("CORELOG_BOOTSTRAP", cluster.bootstrap())
            .env("TOPIC", DEFAULT_TOPIC);
        command.env("WORK", cluster.dir()).envs(self.source.as_ref().map(|source| ("SOURCE", source.bootstrap())));
        Ok(Client {
            process: Server::start(&mut command, &results.with_extension("log"))?,
            load,
            results,
            is_interrupted: false,
        })
    }

    /// Waits for a load to succeed, and returns the result that it has reported.
    fn finish(&mut self, client: Client<'_>) -> Result<Option<Outcome>> {
        let status = loop {
            match client.process.has_succeeded() {
                Ok(false) => self.cluster.check().and_then(|()| pause(server::POLL_INTERVAL, self.harness.stop))?,
                status => break status,
            }
        };

        let mut outcome = Outcome::default();
        match client.load {
            // A run also fails if the row interrupts it, or if it misses its required rates, which the comparison judges.
            Load::Bench { .. } if status.is_ok() || client.results.exists() => {
                outcome = run::read(&[&client.results])?.swap_remove(0).outcome;
                return match outcome.interrupted.take() {
                    Some(reason) if !client.is_interrupted || reason != Error::Interrupted.to_string() => {
                        Err(Error::Aborted(format!("ended early: {reason}")))
                    }
                    _ => Ok(Some(outcome)),
                };
            }
            Load::Bench { .. } | Load::Shell { .. } => return status.map(|_| None),
            Load::Producer { .. } => outcome.workload = "produce".to_owned(),
            Load::Consumer { .. } => {
                let tail = client.process.log_tail();
                outcome.workload = "consume".to_owned();
                outcome.output.records = tail.rsplit("; ").next().and_then(|line| line.parse().ok()).unwrap_or(0);
            }
        }
        status.map(|_| Some(outcome))
    }

    /// Collects the results of the background loads. With `interrupts`, they need not end by themselves.
    fn end_background(&mut self, interrupts: bool) -> Result<()> {
        for (step, mut client) in std::mem::take(&mut self.background) {
            if interrupts && !client.process.has_succeeded().map_err(|error| step.annotate(error))? {
                if step.label.is_none() {
                    client.process.signal(Signal::SIGKILL);
                    continue;
                }
                // The background jobs of a shell script ignore SIGINT, and so do their children.
                client.process.signal(Signal::SIGTERM);
                client.is_interrupted = true;
            }
            if let Some(outcome) = self.finish(client).map_err(|error| step.annotate(error))? {
                self.record(step, outcome);
            }
        }
        Ok(())
    }

    /// No run starts after `limit`.
    fn warm_up(&mut self, load: &'a Load, limit: Duration) -> Result<()> {
        let start_time = Instant::now();
        let mut previous_cost = f64::INFINITY;
        loop {
            let before = self.usage()?;
            let outcome = self.finish(self.spawn(load, false)?)?;
            let cpu = CpuTime::between(&before.nodes, &self.usage()?.nodes);

            // A load without records, such as joining a group, does the same work in each run.
            let cost = cpu.total / outcome.map_or(1, |outcome| outcome.traffic().records.max(1)) as f64;
            let is_jvm = before.nodes.values().any(|time| time.compiler > 0.0);
            if !is_jvm || is_warm(previous_cost, cost, cpu) {
                return Ok(());
            }
            if start_time.elapsed() >= limit {
                self.common.warnings.insert("The JVM's warm-up had not ended.".to_owned());
                return Ok(());
            }
            previous_cost = cost;
        }
    }

    fn stop(&mut self, target: Target, signal: Signal) -> Result<()> {
        let count = self.cluster.nodes.len();
        let indexes = match target {
            Target::All => (0..count).collect(),
            Target::Controller => vec![self.cluster.controller()?],
            Target::Standby => vec![(self.cluster.controller()? + 1) % count],
        };

        let servers: Vec<_> = indexes.into_iter().filter_map(|index| self.cluster.nodes[index].server.take()).collect();
        for server in &servers {
            server.signal(signal);
        }
        servers.into_iter().try_for_each(Server::wait_for_exit)
    }

    fn settle(&self) -> Result<()> {
        for _ in 0..SETTLE_SECONDS_MAX {
            self.sync()?;
            let before = self.usage()?;
            pause(Duration::from_secs(1), self.harness.stop)?;
            if self.usage()?.disk_since(&before, |disk| disk.bytes_written) < IDLE_BYTES_MAX {
                return Ok(());
            }
        }
        Err(Error::Timeout("the nodes keep writing".to_owned()))
    }

    /// Writes the dirty pages of the nodes' file systems.
    fn sync(&self) -> Result<()> {
        for node in &self.cluster.nodes {
            nix::unistd::syncfs(File::open(node.disk()).map_err(Error::at_path(&node.dir))?)?;
        }
        Ok(())
    }

    fn usage(&self) -> Result<Usage> {
        Usage::take(&self.cluster, &self.background.iter().map(|(_, client)| client.process.pid()).collect::<Vec<_>>())
    }

    fn topic_counters(&mut self) -> Result<Counters> {
        self.cluster.wait_for("the end offsets", |driver| Counters::of_topic(driver).map(Some))
    }

    /// Returns `None` while a node is stopped.
    fn counters(&mut self) -> Result<Option<Counters>> {
        if self.cluster.running().count() < self.cluster.nodes.len() {
            return Ok(None);
        }
        let mut counters = self.topic_counters()?;

        if let Software::Corelog(..) = self.broker.software {
            for (node, server) in self.cluster.running() {
                if self.row.setup.has_metrics {
                    counters.scrape(node, &self.row.counters)?;
                }
                if self.row.setup.counts_instructions {
                    counters.count_instructions(node, server.pid())?;
                }
            }
        }
        Ok(Some(counters))
    }
}

/// While the JIT compiler takes all spare time of the broker's core, the cost at a fixed rate is constant but not final.
fn is_warm(previous_cost: f64, cost: f64, cpu: CpuTime) -> bool {
    cost.max(previous_cost) < cost.min(previous_cost) * WARM_COST_RATIO_MAX
        && cpu.compiler < cpu.total * WARM_COMPILER_SHARE_MAX
}

/// Returns the most bytes of the topic that any node has on its disks.
fn local_bytes(driver: &mut Driver) -> Result<i64> {
    let mut most = 0;
    for broker in topic::cluster(driver)?.brokers {
        let response = call(driver, admin::describe_log_dirs(broker.id))?;
        let dirs = admin::decode_describe_log_dirs(&response).map_err(Error::protocol)?.map_err(Error::other)?;
        let replicas = dirs.iter().flat_map(|dir| &dir.replicas).filter(|replica| replica.topic == DEFAULT_TOPIC);
        most = replicas.map(|replica| replica.bytes).sum::<i64>().max(most);
    }
    Ok(most)
}

fn evict(path: &Path) -> io::Result<()> {
    let result = if path.is_dir() {
        fs::read_dir(path).and_then(|mut entries| entries.try_for_each(|entry| evict(&entry?.path())))
    } else {
        File::open(path).and_then(|file| Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?))
    };
    // A running node deletes files.
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jvm_is_warm_when_two_costs_agree_and_the_compiler_is_idle() {
        let idle = CpuTime { total: 1.0, compiler: 0.01 };
        assert!(is_warm(4.2, 4.0, idle));
        assert!(!is_warm(4.0, 4.0, CpuTime { compiler: 0.3, ..idle }));
        for (previous, last) in [(f64::INFINITY, 4.0), (4.5, 4.0), (4.0, 4.5), (0.0, 0.0)] {
            assert!(!is_warm(previous, last, idle), "{previous} {last}");
        }
    }
}
