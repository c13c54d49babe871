//! Runs one row on one deployment. Results have the format that `corelog bench` prints.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::deployment::{Deployment, Setup};
use super::rows::{ACKNOWLEDGED_BYTES, Background, CPU_PER_GIGABYTE, KEYED_RECORD_BYTES, Load, Row};
use super::warm_up::{Decision, WarmUpRun, decide};
use crate::error::{Error, Result};
use crate::perf::device::{Direction, Writes};
use crate::perf::jit::compiler_time;
use crate::perf::keyed::{KEYS, KeyedProducer};
use crate::perf::launcher::{Launcher, RECORD_BYTES, Server};
use crate::perf::medians::{find_value, format_number};
use crate::process::{self, CpuTime};
use crate::workspace::read_log;

const LOAD_CORE: &str = "1";

const WARM_UP_RUN_SECONDS: u64 = 10;

/// One run of a row's load.
pub(super) struct Run {
    /// Seconds of load before the measurement.
    pub(super) lead_in: u64,
    pub(super) seconds: u64,
    /// The file to which `corelog bench` appends its result.
    pub(super) results: Option<PathBuf>,
}

/// Makes Corelog create its journal files.
pub(super) fn fill_journal(deployment: &mut Deployment<'_>) -> Result<()> {
    // More than the journal holds.
    let records = if deployment.setup == Setup::Unlimited { 6_000_000 } else { 1_500_000 };
    let arguments = format!("consume --fill {records} --warm-up 0 --duration 0.2");
    process::output(&mut deployment.launcher.bench(&arguments, &deployment.address))?;

    deployment.flush()?;
    Ok(())
}

/// Creates the topic of a row that writes. Fills the topic and the caches of any other row.
pub(super) fn prepare(deployment: &mut Deployment<'_>, row: &Row) -> Result<()> {
    let Some(mut options) = row.topic_options() else {
        run_load(deployment, row, &Run { lead_in: 0, seconds: 3, results: None })?;
        return Ok(());
    };

    if deployment.competitor.flushes_messages {
        options += " -c flush.messages=1";
    }
    deployment.topic(&format!("create {} {options}", row.name))?;

    // This waits for the leaders.
    count_offsets(deployment, row)?;
    Ok(())
}

/// Repeats the row's load until Kafka's CPU cost is steady, and returns whether it is. No run starts after `limit`.
pub(super) fn warm_up_kafka(deployment: &mut Deployment<'_>, row: &Row, limit: Duration) -> Result<bool> {
    let pid = deployment.pid()?;
    let run = Run { lead_in: 1, seconds: WARM_UP_RUN_SECONDS.min(limit.as_secs()), results: None };
    let started = Instant::now();

    let mut runs = Vec::new();
    loop {
        let cpu_before = CpuTime::of(pid)?.own;
        let compiler_before = compiler_time(pid)?;
        let output = run_load(deployment, row, &run)?;
        let cpu = CpuTime::of(pid)?.own - cpu_before;
        let compiler_share = compiler_time(pid)?.saturating_sub(compiler_before).div_duration_f64(cpu);
        deployment.trim()?;

        // A load without records, such as joining a group, does the same work in each run.
        let (cost, unit) = match find_value(&output, CPU_PER_GIGABYTE)? {
            Some(cost) => (cost, "CPU-s/GB"),
            None => (cpu.as_secs_f64(), "CPU-s"),
        };
        let elapsed = started.elapsed();
        eprintln!("  warm-up, {elapsed:.0?}: {} {unit}, JIT {:.0}%", format_number(cost), 100.0 * compiler_share);

        runs.push(WarmUpRun { cost, compiler_share });
        match decide(&runs, elapsed, limit) {
            Decision::Continue => {}
            Decision::Steady => return Ok(true),
            Decision::TimedOut => return Ok(false),
        }
    }
}

/// Measures a row after [`prepare`], and deletes the topics that it has written.
pub(super) fn measure(deployment: &mut Deployment<'_>, row: &Row, run: &Run) -> Result<String> {
    if row.partitions.is_none() {
        deployment.sync()?;
        return run_load(deployment, row, run);
    }

    let output = match row.load {
        Load::Drain => run_load(deployment, row, run)?,
        _ => measure_writes(deployment, row, run)?,
    };
    deployment.delete_topic(row.name)?;
    if row.background.is_some() {
        deployment.delete_topic("background")?;
    }
    Ok(output)
}

/// Runs the load with the disk's limits, and adds the device's metrics.
fn measure_writes(deployment: &mut Deployment<'_>, row: &Row, run: &Run) -> Result<String> {
    let offsets_before = count_offsets(deployment, row)?;
    let background = row.background.map(|kind| start_background(deployment, kind)).transpose()?;
    deployment.sync()?;

    deployment.set_limited(Direction::Write, true)?;
    let before = deployment.writes();
    let started = Instant::now();
    let mut output = run_load(deployment, row, run)?;
    let elapsed = started.elapsed();
    let after = deployment.writes();

    // Without the limits, Corelog would copy much of its backlog before the flush.
    if deployment.competitor.is_kafka() {
        deployment.set_limited(Direction::Write, false)?;
    }

    if let Some(background) = background {
        output += &stop_background(deployment, background)?;
    }
    let record_bytes = (count_offsets(deployment, row)? - offsets_before) as f64 * row.bytes_per_offset;
    let flushed = deployment.flush()?;
    deployment.set_limited(Direction::Write, false)?;
    let written_back = deployment.await_write_back();
    let acknowledged = find_value(&output, ACKNOWLEDGED_BYTES)?.unwrap_or(0.0);

    // Every node stores every record, so the node that wrote most is the bottleneck.
    let nodes = (0..before.len()).map(|node| DeviceUsage {
        elapsed,
        during: after[node].since(before[node]),
        deferred_bytes: flushed[node].since(after[node]).bytes,
        backlog_bytes: written_back[node].since(flushed[node]).bytes,
    });
    if let Some(usage) = nodes.max_by_key(DeviceUsage::total_bytes) {
        for (name, value) in usage.metrics(record_bytes, acknowledged, deployment.disk_rate) {
            output += &format!("{}\tDevice\t{name}\t{value}\n", deployment.competitor.name);
        }
    }
    Ok(output)
}

/// The writes of one device that a run caused.
struct DeviceUsage {
    elapsed: Duration,
    during: Writes,
    /// Written only by the flush after the run.
    deferred_bytes: u64,
    /// Written after that, from the journal. Under a lasting load, retention would have deleted these records first.
    backlog_bytes: u64,
}

impl DeviceUsage {
    fn total_bytes(&self) -> u64 {
        self.during.bytes + self.deferred_bytes
    }

    /// `record_bytes` includes the lead-in. `acknowledged` is the rate after it, in MB/s.
    fn metrics(&self, record_bytes: f64, acknowledged: f64, disk_rate: Option<u64>) -> Vec<(&'static str, f64)> {
        let seconds = self.elapsed.as_secs_f64();
        let amplification = self.total_bytes() as f64 / record_bytes;
        let mut metrics = vec![
            ("record GB, with the lead-in", record_bytes / 1e9),
            ("bytes per record byte", amplification),
            ("writes/s", self.during.count as f64 / seconds),
            ("MB/s", self.during.bytes as f64 / 1e6 / seconds),
            ("MB unwritten at the end", self.deferred_bytes as f64 / 1e6),
            ("MB of backlog written when idle", self.backlog_bytes as f64 / 1e6),
        ];

        if let Some(disk_rate) = disk_rate {
            // Records that expire in the page cache are never written, but would be with a longer retention.
            let at_limit = disk_rate as f64 / 1e6 / amplification.max(1.0);
            metrics.push(("sustainable record MB/s", acknowledged.min(at_limit)));
        }
        metrics
    }
}

/// Returns the sum of the end offsets of the row's topic.
fn count_offsets(deployment: &Deployment<'_>, row: &Row) -> Result<u64> {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        match deployment.launcher.count_offsets(row.name, &deployment.address) {
            Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(100)),
            result => return result,
        }
    }
}

fn run_load(deployment: &mut Deployment<'_>, row: &Row, run: &Run) -> Result<String> {
    let Run { lead_in, seconds, .. } = *run;
    let launcher = deployment.launcher;
    let arguments = match row.load {
        Load::Run(arguments) => format!("run {arguments} --warm-up {lead_in} --duration {seconds}"),
        Load::Bench(arguments) => format!("{arguments} --warm-up {lead_in} --duration {seconds}"),
        Load::ColdBench(arguments) => {
            evict_from_page_cache(launcher, &deployment.data_directory())?;
            // The run is short enough that no record is read twice.
            format!("{arguments} --warm-up 0 --duration 1")
        }
        Load::Kcat { topic } => return consume_with_kcat(deployment, topic),
        // These producers end after a number of records: 100 MB for each second of the run.
        Load::Keyed(producer) => return produce_keyed(deployment, producer, row.name, seconds * KEYS),
        Load::Drain => return drain(deployment, row),
        Load::Recovery => return recover(deployment, row, seconds),
    };

    let mut bench = bench_command(deployment, row, &arguments)?;
    if let Some(results) = &run.results {
        bench.arg("--output").arg(results);
    }
    process::output(&mut bench)
}

fn bench_command(deployment: &Deployment<'_>, row: &Row, arguments: &str) -> Result<Command> {
    let launcher = deployment.launcher;
    let address = if row.uses_tls() { &deployment.tls_address } else { &deployment.address };
    let mut bench = launcher.bench(arguments, address);
    bench.args(["--broker-pid", &deployment.pid()?.to_string(), "--pin", LOAD_CORE]);
    bench.args(["--name", deployment.competitor.name]);

    if deployment.competitor.is_kafka() {
        let durability = if deployment.competitor.flushes_messages { "on stable storage" } else { "written" };
        bench.args(["--broker", "Apache Kafka", "--durability", durability]);
    }
    if row.uses_tls() {
        bench.arg("--command-config").arg(launcher.work().join("client.properties"));
    }
    if let Some(partitions) = row.partitions {
        bench.args(["--existing", "--topic", row.name, "--partitions", &partitions.to_string()]);
    }
    Ok(bench)
}

fn produce_keyed(deployment: &Deployment<'_>, producer: KeyedProducer, topic: &str, records: u64) -> Result<String> {
    let Deployment { launcher, address, .. } = deployment;
    let mut command = producer.command(launcher, Some(LOAD_CORE), address, topic, records, KEYED_RECORD_BYTES)?;

    measure_client(deployment, "Acknowledged", || {
        launcher.spawn("producer", &mut command)?.wait_for_success()?;
        Ok(records as usize * KEYED_RECORD_BYTES)
    })
}

/// Fills the row's topic and restarts the broker. Then reads it with reads limited: first one partition, then all.
fn drain(deployment: &mut Deployment<'_>, row: &Row) -> Result<String> {
    let fill = "run partitions-100 --rate max --subscriptions 0 --warm-up 0 --duration 12";
    process::output(&mut bench_command(deployment, row, fill)?)?;
    deployment.flush()?;
    deployment.await_write_back();
    deployment.set_limited(Direction::Read, true)?;

    evict_from_page_cache(deployment.launcher, &deployment.data_directory())?;
    let one = consume_with_kcat(deployment, row.name)?.replace("\tReceived\t", "\tOne partition\t");

    // The run is short enough that no record is read twice.
    evict_from_page_cache(deployment.launcher, &deployment.data_directory())?;
    let all = process::output(&mut bench_command(deployment, row, "consume --warm-up 0 --duration 8")?)?;

    deployment.set_limited(Direction::Read, false)?;
    Ok(one + &all)
}

/// Kills the broker under full load, and measures the time from its next start until it is ready.
fn recover(deployment: &mut Deployment<'_>, row: &Row, seconds: u64) -> Result<String> {
    let mut bench = bench_command(deployment, row, &format!("produce --duration {}", seconds + 60))?;
    let producer = deployment.launcher.spawn("producer", &mut bench)?;
    thread::sleep(Duration::from_secs(seconds));
    producer.require_running()?;
    deployment.kill();
    drop(producer);

    let started = Instant::now();
    deployment.start()?;
    Ok(format!("{}\tRecovery\tseconds\t{}\n", deployment.competitor.name, started.elapsed().as_secs_f64()))
}

/// Fills the topic `background`, and starts a client of it.
fn start_background(deployment: &mut Deployment<'_>, kind: Background) -> Result<Server> {
    let launcher = deployment.launcher;
    let arguments = match kind {
        Background::Reader => {
            // More than the tail cache can hold.
            let records = if deployment.setup == Setup::Unlimited { 15_000_000 } else { 5_000_000 };
            let fill = format!("consume --topic background --keep --fill {records} --warm-up 0 --duration 1");
            process::output(&mut launcher.bench(&fill, &deployment.address))?;
            "consume".to_owned()
        }
        Background::Compaction => {
            // A segment rolls every second, after which the cleaner processes the 20 MB of live records.
            let configs = "-c cleanup.policy=compact -c segment.bytes=1048576 -c min.cleanable.dirty.ratio=0.01";
            deployment.topic(&format!("create background -p 1 {configs}"))?;

            let load = "run partitions-100 --partitions 1 --producers 1 --subscriptions 0 --linger 100";
            let fill = format!("{load} --keys round-robin:{KEYS} --rate {KEYS} --warm-up 0 --duration 1");
            process::output(launcher.bench(&fill, &deployment.address).args(["--topic", "background"]))?;
            format!("{load} --keys uniform:{KEYS} --rate 5000")
        }
    };
    deployment.flush()?;

    // The idle scheduling class keeps this client from delaying the measured one on the same core.
    let mut bench = launcher.command("chrt", Some(LOAD_CORE));
    bench.args(["--idle", "0"]).arg(&launcher.corelog).arg("bench").args(arguments.split(' '));
    bench.args(["--topic", "background", "--warm-up", "0", "--duration", "3600", "--bootstrap", &deployment.address]);
    launcher.spawn("background", &mut bench)
}

/// Returns the rate of the background client, since a broker could protect its producers by starving it.
fn stop_background(deployment: &Deployment<'_>, client: Server) -> Result<String> {
    client.require_running()?;
    client.signal(Signal::SIGINT);
    // An interrupted run prints its result and fails.
    let _ = client.wait_for_success();

    let log = read_log(&deployment.launcher.output.join("background.log"))?;
    let Some((_, rate)) = log.lines().find_map(|line| line.split_once("\tMB/s\t")) else {
        return Err(Error::Message(format!("the background client made no progress: {log}")));
    };
    Ok(format!("{}\tBackground client\tMB/s\t{rate}\n", deployment.competitor.name))
}

/// Reads partition 0 of a topic.
fn consume_with_kcat(deployment: &Deployment<'_>, topic: &str) -> Result<String> {
    // The format prints one byte for each record.
    let mut kcat = deployment.launcher.command("kcat", Some(LOAD_CORE));
    kcat.args(["-C", "-q", "-e", "-b", &deployment.address, "-t", topic, "-p", "0", "-o", "beginning", "-f", "\\n"]);
    kcat.args(["-X", "fetch.wait.max.ms=10"]);
    // librdkafka pauses for a second whenever its queue is full.
    kcat.args(["-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2000000"]);

    measure_client(deployment, "Received", || Ok(process::output(&mut kcat)?.len() * RECORD_BYTES))
}

/// Measures a client other than `corelog bench`. `client` runs it, and returns the bytes of its keys and values.
fn measure_client(
    deployment: &Deployment<'_>,
    direction: &str,
    client: impl FnOnce() -> Result<usize>,
) -> Result<String> {
    let name = deployment.competitor.name;
    let pid = deployment.pid()?;

    let cpu_before = CpuTime::of(pid)?.own;
    let started = Instant::now();
    let bytes = client()? as f64;
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = (CpuTime::of(pid)?.own - cpu_before).as_secs_f64();

    let rate = bytes / 1e6 / seconds;
    let cost = cpu_seconds / (bytes / 1e9);
    Ok(format!("{name}\t{direction}\tMB/s\t{rate}\n{name}\tCPU seconds per GB\tprocess\t{cost}\n"))
}

/// Evicts the large segments at or below `path`.
pub(super) fn evict_from_page_cache(launcher: &Launcher<'_>, path: &Path) -> Result<()> {
    let arguments = "-name *.log -size +1M -exec dd status=none iflag=nocache count=0 if={} ;";
    process::run(launcher.workspace.command("find").arg(path).args(arguments.split(' ')))
}

/// Reads a file with dd, and returns the rate that it reports, such as `1.2 GB/s`.
pub(super) fn read_rate(launcher: &Launcher<'_>, file: &Path, flags: &str) -> Result<String> {
    let script = format!(r#"dd "if=$1" of=/dev/null bs=4M {flags} 2>&1"#);
    let mut shell = launcher.workspace.command("sh");
    let report = process::output(shell.args(["-c", &script, "sh"]).arg(file))?;
    Ok(report.trim_end().rsplit(", ").next().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_writes_count_against_the_broker() {
        let during = Writes { count: 100, bytes: 500_000_000 };
        let usage =
            DeviceUsage { elapsed: Duration::from_secs(10), during, deferred_bytes: 2_000_000_000, backlog_bytes: 0 };
        let metrics = usage.metrics(2e9, 200.0, Some(125_000_000));
        assert!(metrics.contains(&("bytes per record byte", 1.25)));
        assert!(metrics.contains(&("sustainable record MB/s", 100.0)));
    }

    #[test]
    fn sustainable_rate_exceeds_neither_the_device_nor_the_acknowledged_rate() {
        let during = Writes { count: 100, bytes: 1_000_000_000 };
        let usage = DeviceUsage { elapsed: Duration::from_secs(10), during, deferred_bytes: 0, backlog_bytes: 0 };
        assert!(usage.metrics(2e9, 200.0, Some(125_000_000)).contains(&("sustainable record MB/s", 125.0)));
        assert!(usage.metrics(1e9, 80.0, Some(125_000_000)).contains(&("sustainable record MB/s", 80.0)));
    }
}
