//! Runs one row on one deployment. Results have the format that `corelog bench` prints.

use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::deployment::{Deployment, Setup};
use super::rows::{Background, Load, Row};
use crate::error::{Error, Result};
use crate::perf::device::{BYTES_PER_SECOND, Writes};
use crate::perf::keyed::{KEYS, KeyedProducer};
use crate::perf::launcher::{Launcher, RECORD_BYTES, Server};
use crate::process::{self, CpuTime};
use crate::workspace::read_log;

const LOAD_CORE: &str = "1";

/// The keyed producers end after a number of records: this many for each second of the run.
const KEYED_RECORDS_PER_SECOND: u64 = 5 * KEYS;

/// Makes the JVM compile the write path, and Corelog create its journal files.
pub(super) fn warm_up_deployment(deployment: &mut Deployment<'_>, kafka_seconds: u64) -> Result<()> {
    let arguments = if deployment.competitor.is_kafka() {
        format!("produce --batch-bytes 4400 --warm-up 0 --duration {kafka_seconds}")
    } else {
        // More than the journal holds.
        let records = if deployment.setup == Setup::Unlimited { 6_000_000 } else { 1_500_000 };
        format!("consume --fill {records} --warm-up 0 --duration 0.2")
    };
    process::output(&mut deployment.launcher.bench(&arguments, &deployment.address))?;

    deployment.flush()?;
    Ok(())
}

/// Measures a row for `seconds`, after running it for `warm_up` seconds unless that is zero.
pub(super) fn measure(deployment: &mut Deployment<'_>, row: &Row, warm_up: u64, seconds: u64) -> Result<String> {
    if let Some(options) = row.topic {
        deployment.topic(&format!("create {} {options}", row.name))?;
        // This waits for the leaders.
        count_offsets(deployment, row)?;
    }
    if warm_up > 0 {
        run_load(deployment, row, warm_up, false)?;
    }
    if row.topic.is_none() {
        deployment.sync()?;
        return run_load(deployment, row, seconds, true);
    }

    let output = measure_writes(deployment, row, seconds)?;
    deployment.topic(&format!("delete {}", row.name))?;
    if row.background.is_some() {
        deployment.topic("delete background")?;
    }
    Ok(output)
}

/// Runs the load with the disk's limits, and adds the device's metrics.
fn measure_writes(deployment: &mut Deployment<'_>, row: &Row, seconds: u64) -> Result<String> {
    let offsets_before = count_offsets(deployment, row)?;
    let background = row.background.map(|kind| start_background(deployment, kind)).transpose()?;
    deployment.sync()?;

    deployment.set_limited(true)?;
    let before = deployment.writes();
    let started = Instant::now();
    let mut output = run_load(deployment, row, seconds, true)?;
    let elapsed = started.elapsed();
    let after = deployment.writes();
    deployment.set_limited(false)?;

    if let Some(background) = background {
        output += &stop_background(deployment, background)?;
    }
    let record_bytes = (count_offsets(deployment, row)? - offsets_before) as f64 * row.bytes_per_offset;
    let flushed = deployment.flush()?;

    // Every node stores every record, so the node that wrote most is the bottleneck.
    let nodes = (0..before.len()).map(|node| DeviceUsage {
        elapsed,
        during: after[node].since(before[node]),
        deferred_bytes: flushed[node].since(after[node]).bytes,
    });
    if let Some(usage) = nodes.max_by_key(DeviceUsage::total_bytes) {
        for (name, value) in usage.metrics(record_bytes, deployment.setup) {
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
}

impl DeviceUsage {
    fn total_bytes(&self) -> u64 {
        self.during.bytes + self.deferred_bytes
    }

    fn metrics(&self, record_bytes: f64, setup: Setup) -> Vec<(&'static str, f64)> {
        let seconds = self.elapsed.as_secs_f64();
        let mut metrics = vec![
            ("bytes per record byte", self.total_bytes() as f64 / record_bytes),
            ("writes/s", self.during.count as f64 / seconds),
            ("MB/s", self.during.bytes as f64 / 1e6 / seconds),
            ("MB unwritten at the end", self.deferred_bytes as f64 / 1e6),
        ];

        if setup != Setup::Unlimited {
            let seconds_at_limit = self.total_bytes() as f64 / BYTES_PER_SECOND as f64;
            metrics.push(("sustainable record MB/s", record_bytes / 1e6 / seconds.max(seconds_at_limit)));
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

fn run_load(deployment: &mut Deployment<'_>, row: &Row, seconds: u64, is_measured: bool) -> Result<String> {
    let launcher = deployment.launcher;
    let arguments = match row.load {
        Load::Bench(arguments) => format!("{arguments} --warm-up {} --duration {seconds}", u8::from(is_measured)),
        Load::ColdBench(arguments) => {
            evict_from_page_cache(launcher, &deployment.data_directory())?;
            // The run is short enough that no record is read twice.
            format!("{arguments} --warm-up 0 --duration 1")
        }
        Load::Kcat { topic } => return consume_with_kcat(deployment, topic),
        Load::Keyed(producer) => {
            produce_keyed(deployment, producer, row.name, seconds * KEYED_RECORDS_PER_SECOND)?;
            return Ok(String::new());
        }
        Load::Recovery => return recover(deployment, row, seconds),
    };

    let mut bench = bench_command(deployment, row, &arguments)?;
    if is_measured {
        bench.arg("--output").arg(launcher.output.join("runs.json"));
    }
    process::output(&mut bench)
}

fn bench_command(deployment: &Deployment<'_>, row: &Row, arguments: &str) -> Result<Command> {
    let launcher = deployment.launcher;
    let address = if row.uses_tls() { &deployment.tls_address } else { &deployment.address };
    let mut bench = launcher.bench(arguments, address);
    bench.args(["--broker-pid", &deployment.pid()?.to_string(), "--pin", LOAD_CORE]);
    bench.args(["--name", deployment.competitor.name]);

    if row.uses_tls() {
        bench.arg("--command-config").arg(launcher.work().join("client.properties"));
    }
    if row.topic.is_some() {
        bench.args(["--existing", "--topic", row.name]);
    }
    Ok(bench)
}

fn produce_keyed(deployment: &Deployment<'_>, producer: KeyedProducer, topic: &str, records: u64) -> Result<()> {
    let mut command = producer.command(deployment.launcher, Some(LOAD_CORE), &deployment.address, topic, records)?;
    deployment.launcher.spawn("producer", &mut command)?.wait_for_success()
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
            produce_keyed(deployment, KeyedProducer::Librdkafka, "background", KEYS)?;
            format!("produce --clients 1 --rate 5000 --linger 100 --keys uniform:{KEYS}")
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

/// Reads partition 0 of a topic, and returns metrics in the format of `corelog bench`.
fn consume_with_kcat(deployment: &Deployment<'_>, topic: &str) -> Result<String> {
    let name = deployment.competitor.name;
    let pid = deployment.pid()?;

    // The format prints one byte for each record.
    let mut kcat = deployment.launcher.command("kcat", Some(LOAD_CORE));
    kcat.args(["-C", "-q", "-e", "-b", &deployment.address, "-t", topic, "-p", "0", "-o", "beginning", "-f", "\\n"]);
    kcat.args(["-X", "fetch.wait.max.ms=10"]);
    // librdkafka pauses for a second whenever its queue is full.
    kcat.args(["-X", "queued.min.messages=10000000", "-X", "queued.max.messages.kbytes=2000000"]);

    let cpu_before = CpuTime::of(pid)?.own;
    let started = Instant::now();
    let records = process::output(&mut kcat)?.len();
    let seconds = started.elapsed().as_secs_f64();
    let cpu_seconds = (CpuTime::of(pid)?.own - cpu_before).as_secs_f64();

    let bytes = (records * RECORD_BYTES) as f64;
    let rate = bytes / 1e6 / seconds;
    let cost = cpu_seconds / (bytes / 1e9);
    Ok(format!("{name}\tReceived\tMB/s\t{rate}\n{name}\tCPU seconds per GB\tprocess\t{cost}\n"))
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
        let usage = DeviceUsage { elapsed: Duration::from_secs(10), during, deferred_bytes: 2_000_000_000 };
        let metrics = usage.metrics(2e9, Setup::Limited);
        assert!(metrics.contains(&("bytes per record byte", 1.25)));
        assert!(metrics.contains(&("sustainable record MB/s", 100.0)));
    }
}
