//! Measures how Corelog's costs grow with the number of shards and of partitions.

use std::process::Command;

use super::counters::{scrape, sum};
use super::keyed::{KEYS, KeyedProducer};
use super::launcher::{ANY_PORT, Launcher, RECORD_BYTES, Server, free_ports};
use super::medians::format_number;
use crate::error::{Error, Result, parse_count};
use crate::process::{self, TemporaryDirectory};
use crate::workspace::{Workspace, read_log};

pub(crate) const USAGE: &str = "\
Measures how Corelog's costs grow with the number of shards and of partitions.

usage: cargo xtask scale [SUITE [COUNT...]]

  instructions  instructions per keyed record, by shard count (default: 1 2 8 32); needs valgrind and kcat
  messages      cross-shard messages per keyed record, for the same counts; needs kcat
  partitions    memory, idle CPU, fail-over and start-up of three nodes (default: 10000 100000)

CORELOG_BIN names a binary to use instead of a new release build. Callgrind's profiles are saved under target/scale.";

const SHARD_COUNTS: &[u64] = &[1, 2, 8, 32];
const PARTITION_COUNTS: &[u64] = &[10_000, 100_000];

const TOPIC: &str = "keyed";
/// The same for every shard count, so that the producers send the same batches.
const PARTITIONS: u64 = 64;
const RECORDS: u64 = 3 * KEYS;
const PRODUCERS: [KeyedProducer; 2] = [KeyedProducer::Librdkafka, KeyedProducer::Java];

struct Suite {
    name: &'static str,
    default_counts: &'static [u64],
    measure: fn(&Launcher<'_>, u64) -> Result<()>,
}

const SUITES: &[Suite] = &[
    Suite { name: "instructions", default_counts: SHARD_COUNTS, measure: count_instructions },
    Suite { name: "messages", default_counts: SHARD_COUNTS, measure: count_messages },
    Suite { name: "partitions", default_counts: PARTITION_COUNTS, measure: measure_partitions },
];

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let counts = arguments.iter().skip(1).map(|count| parse_count(Some(count), USAGE)).collect::<Result<Vec<_>>>()?;
    let suites: Vec<_> =
        SUITES.iter().filter(|suite| arguments.first().is_none_or(|name| name == suite.name)).collect();
    if suites.is_empty() {
        return Err(Error::Usage(USAGE));
    }

    let launcher = Launcher::new(workspace, "scale")?;
    for suite in suites {
        let counts = if counts.is_empty() { suite.default_counts } else { &counts };
        for count in counts {
            (suite.measure)(&launcher, *count)?;
        }
    }
    Ok(())
}

/// A broker with the topic, to which records have already been written.
struct ShardedBroker<'a> {
    launcher: &'a Launcher<'a>,
    address: String,
    server: Server,
    _directory: TemporaryDirectory,
}

impl<'a> ShardedBroker<'a> {
    /// `start` is a `corelog start` command, to which this adds the common options.
    fn start(launcher: &'a Launcher<'a>, start: &mut Command, shards: u64) -> Result<Self> {
        let directory = TemporaryDirectory::create(launcher.work().join("data"))?;
        start.args(ANY_PORT).arg("--data-dir").arg(directory.path());
        start.args(["--cores", &shards.to_string(), "--memory", "4G"]);
        // With the default size, 32 shards would first write gigabytes of zeros.
        start.args(["--set", "corelog.journal.file.bytes=8388608"]);

        let server = launcher.spawn(&format!("shards-{shards}"), start)?;
        let broker = Self { launcher, address: server.wait_until_ready()?, server, _directory: directory };
        launcher.topic(&format!("create {TOPIC} -p {PARTITIONS}"), &broker.address)?;
        broker.produce(KeyedProducer::Librdkafka, KEYS)?;
        Ok(broker)
    }

    fn produce(&self, producer: KeyedProducer, records: u64) -> Result<()> {
        let mut command = producer.command(self.launcher, None, &self.address, TOPIC, records, RECORD_BYTES)?;
        self.launcher.spawn("producer", &mut command)?.wait_for_success()
    }

    /// The Java producer exits with status 0 even if records have failed.
    fn require_all_records(&self) -> Result<()> {
        let expected = KEYS + PRODUCERS.len() as u64 * RECORDS;
        let stored = self.launcher.count_offsets(TOPIC, &self.address)?;
        if stored == expected { Ok(()) } else { Err(Error::Message(format!("{stored} of {expected} records stored"))) }
    }
}

/// Uses Callgrind, because many virtual machines have no performance counters.
fn count_instructions(launcher: &Launcher<'_>, shards: u64) -> Result<()> {
    let profile = launcher.output.join(format!("shards-{shards}.callgrind"));
    let mut command = launcher.workspace.command("valgrind");
    command.args(["--tool=callgrind", "--instr-atstart=no", "--max-threads=2000", &vgdb_prefix(launcher)]);
    command.arg(format!("--callgrind-out-file={}", profile.display()));
    // Valgrind's support for io_uring is incomplete.
    command.arg(&launcher.corelog).args(["start", "--io-backend", "epoll", "--metrics", "off"]);

    let broker = ShardedBroker::start(launcher, &mut command, shards)?;
    control_callgrind(launcher, &broker.server, "instrumentation on")?;

    for (dump, producer) in (1..).zip(PRODUCERS) {
        broker.produce(producer, RECORDS)?;
        // This also resets the counts.
        control_callgrind(launcher, &broker.server, "dump")?;

        let instructions = sum(&read_log(&profile.with_extension(format!("callgrind.{dump}")))?, "totals:")?;
        report(shards, producer, "instructions per record", instructions / RECORDS as f64);
    }
    broker.require_all_records()
}

fn count_messages(launcher: &Launcher<'_>, shards: u64) -> Result<()> {
    let [port] = free_ports()?;
    let mut command = launcher.workspace.command(&launcher.corelog);
    command.args(["start", "--metrics", &format!("127.0.0.1:{port}")]);
    let broker = ShardedBroker::start(launcher, &mut command, shards)?;

    for producer in PRODUCERS {
        let before = scrape(port)?;
        broker.produce(producer, RECORDS)?;
        let after = scrape(port)?;

        let increase = |counter| -> Result<f64> { Ok(sum(&after, counter)? - sum(&before, counter)?) };
        let messages = increase("corelog_shard_messages_total")?;
        report(shards, producer, "messages per record", messages / RECORDS as f64);
        report(shards, producer, "messages per request", messages / increase("corelog_shard_request_frames_total")?);
        report(shards, producer, "records per commit", RECORDS as f64 / increase("corelog_shard_commits_total")?);
    }
    broker.require_all_records()
}

fn report(shards: u64, producer: KeyedProducer, metric: &str, value: f64) {
    println!("shards: {shards}\t{}\t{metric}\t{}", producer.name(), format_number(value));
}

fn measure_partitions(launcher: &Launcher<'_>, partitions: u64) -> Result<()> {
    let mut bench = launcher.workspace.command(&launcher.corelog);
    bench.args(["bench", "cluster", "--scenarios", "partitions", "--partitions", &partitions.to_string()]);
    bench.args(["--seconds", "5", "--corelog-arg=--memory=4G", "--corelog-arg=--cores=1"]);
    process::run(bench.arg("--dir").arg(launcher.work()))
}

/// A killed Valgrind does not remove its pipes, so they belong in the work directory.
fn vgdb_prefix(launcher: &Launcher<'_>) -> String {
    format!("--vgdb-prefix={}/vgdb", launcher.work().display())
}

fn control_callgrind(launcher: &Launcher<'_>, broker: &Server, request: &str) -> Result<()> {
    let mut vgdb = launcher.workspace.command("vgdb");
    vgdb.arg(vgdb_prefix(launcher)).arg(format!("--pid={}", broker.id())).args(request.split(' '));
    launcher.spawn("vgdb", &mut vgdb)?.wait_for_success()
}
