//! Compares the copy rate of `corelog migrate` with that of MirrorMaker 2.

use std::fs;
use std::time::Instant;

use super::launcher::{ANY_PORT, Broker, Launcher, RECORD_BYTES, Server};
use crate::error::{Error, Result, parse_count};
use crate::process;
use crate::workspace::Workspace;

pub(crate) const USAGE: &str = "\
Compares the copy rate of `corelog migrate` with that of MirrorMaker 2 (4.3.1). Prints a Markdown table.

usage: cargo xtask migration [--records N] [--partitions N]     (default: 5,000,000 records of 200 bytes, in 8 partitions)

Both copy the same topic from one Kafka node into a new Corelog node, and all processes share the machine. The time of
`corelog migrate` includes its start. That of MirrorMaker begins with its first copied record, and it gets large batches.
CORELOG_BIN names a binary to use instead of a new release build. Logs are kept under target/migration.";

const TOPIC: &str = "copied";

const MIRROR_MAKER_PROPERTIES: &str = "\
clusters=source,target
source->target.enabled=true
replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max=4
emit.heartbeats.enabled=false
emit.checkpoints.enabled=false
sync.topic.acls.enabled=false
target.producer.batch.size=524288
target.producer.linger.ms=20
source.consumer.max.poll.records=5000
replication.factor=1
checkpoints.topic.replication.factor=1
heartbeats.topic.replication.factor=1
offset-syncs.topic.replication.factor=1
offset.storage.replication.factor=1
status.storage.replication.factor=1
config.storage.replication.factor=1
";

struct Measurement {
    seconds: f64,
    records: u64,
    /// Of the tool, since its start.
    cpu_seconds: f64,
}

impl Measurement {
    fn records_per_second(&self) -> f64 {
        self.records as f64 / self.seconds
    }

    fn table_row(&self, tool: &str) -> String {
        let rate = self.records_per_second();
        let megabytes = rate * RECORD_BYTES as f64 / 1e6;
        format!("| {tool} | {:.1} | {rate:.0} | {megabytes:.0} | {:.1} |\n", self.seconds, self.cpu_seconds)
    }
}

struct Comparison<'a> {
    launcher: &'a Launcher<'a>,
    source: Broker,
    /// The number of records in the source.
    total: u64,
}

pub(crate) fn run(workspace: &Workspace, arguments: &[String]) -> Result<()> {
    let mut records = 5_000_000;
    let mut partitions = 8;
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--records" => records = parse_count(arguments.next(), USAGE)?,
            "--partitions" => partitions = parse_count(arguments.next(), USAGE)?,
            _ => return Err(Error::Usage(USAGE)),
        }
    }

    let launcher = Launcher::new(workspace, "migration")?;
    launcher.run_shell_functions("dependencies.sh", "install_pipeline mirror")?;
    let source = launcher.start_plaintext_kafka("kafka", None, "1g")?;

    // Reading the topic also warms up Kafka's fetch path for both tools.
    let fill =
        format!("consume --fill {records} --partitions {partitions} --topic {TOPIC} --keep --warm-up 0 --duration 2");
    process::run(launcher.bench(&fill, &source.address).stdout(fs::File::create(launcher.output.join("fill.log"))?))?;
    let total = launcher.count_offsets(TOPIC, &source.address)?;
    if total == 0 {
        return Err(Error::Message("cannot count the records in Kafka".to_owned()));
    }

    let comparison = Comparison { launcher: &launcher, source, total };
    let migrate = comparison.measure_migrate()?;
    let mirror_maker = comparison.measure_mirror_maker()?;

    let speedup = migrate.records_per_second() / mirror_maker.records_per_second();
    let mut table = String::from("| tool | seconds | records/s | MB/s of values | CPU-s of the tool |\n");
    table += "|---|---:|---:|---:|---:|\n";
    table += &migrate.table_row("`corelog migrate`");
    table += &mirror_maker.table_row("MirrorMaker 2");
    table += &format!("\n`corelog migrate` copies {speedup:.1} times as fast (target: 3).\n");

    print!("{table}");
    Ok(fs::write(launcher.output.join("table.md"), table)?)
}

impl Comparison<'_> {
    fn measure_migrate(&self) -> Result<Measurement> {
        let target = self.start_target()?;
        let mut command = self.launcher.workspace.command(&self.launcher.corelog);
        command.args(["migrate", "--from", &self.source.address, "--bootstrap", &target.address]);

        let started = Instant::now();
        let tool = self.launcher.spawn("migrate", &mut command)?;
        self.finish_copy(&tool, &target, started, self.total)
    }

    fn measure_mirror_maker(&self) -> Result<Measurement> {
        let target = self.start_target()?;
        let properties = self.launcher.work().join("mirror.properties");
        let clusters = format!(
            "source.bootstrap.servers={}\ntarget.bootstrap.servers={}\nsource->target.topics={TOPIC}\n",
            self.source.address, target.address
        );
        fs::write(&properties, clusters + MIRROR_MAKER_PROPERTIES)?;

        let workspace = self.launcher.workspace;
        let mut java = workspace.command("java");
        java.args(["-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]);
        java.arg("-cp").arg(workspace.target.join("clients/pipelines/mirror/*"));
        java.arg("org.apache.kafka.connect.mirror.MirrorMaker").arg(properties).args(["--clusters", "target"]);
        let tool = self.launcher.spawn("mirror", &mut java)?;

        let copied = self.wait_for_records(&tool, &target, 1)?;
        if copied >= self.total {
            return Err(Error::Message("too few records to time MirrorMaker".to_owned()));
        }
        self.finish_copy(&tool, &target, Instant::now(), self.total - copied)
    }

    fn start_target(&self) -> Result<Broker> {
        let target = self.launcher.start_corelog("target", &self.launcher.corelog, None, &ANY_PORT)?;
        self.launcher.sync()?;
        Ok(target)
    }

    /// Waits until the target is complete. At the time `started`, it lacked this many `records`.
    fn finish_copy(&self, tool: &Server, target: &Broker, started: Instant, records: u64) -> Result<Measurement> {
        self.wait_for_records(tool, target, self.total)?;
        let seconds = started.elapsed().as_secs_f64();
        Ok(Measurement { seconds, records, cpu_seconds: tool.cpu_time()?.as_secs_f64() })
    }

    /// Waits until the target has at least `minimum` records, and returns their number.
    fn wait_for_records(&self, tool: &Server, target: &Broker, minimum: u64) -> Result<u64> {
        tool.wait_for(|| {
            let count = self.launcher.count_offsets(TOPIC, &target.address).ok()?;
            if count >= minimum { Some(count) } else { None }
        })
    }
}
