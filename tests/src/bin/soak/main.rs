//! Soak test: runs three nodes under a fixed-rate mixed load and faults, to detect leaks and data loss.
//!
//! Small memory and segment limits make the nodes reach a steady state within minutes. The test passes if resource
//! usage and latency are flat or within their bounds in the second half, and no reader misses an acknowledged record.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use clap::Parser;
use corelog_tests::harness::broker::Options;
use corelog_tests::harness::cluster::Cluster;
use corelog_wire::compression::Compression;
use disk::Disk;
use faults::SAMPLED_NODE;
use latency::Latencies;
use run_control::RunControl;
use samples::{Check, KEPT_TOPIC, METRICS, Metric, Sample, Sampler};
use topic::{Progress, Topic, connect, create};
use trend::{Trend, median};

mod churn;
mod disk;
mod faults;
mod latency;
mod reader;
mod run_control;
mod samples;
mod topic;
mod trend;
mod writer;

/// Generous, so that it catches hangs without failing on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// An empty topic for fetches that wait.
const QUIET_TOPIC: &str = "quiet";

const NODES: i32 = 3;
const SHARDS: u32 = 2;

/// Number of consumer group members.
const MEMBERS: u64 = 3;

/// The lines of each node's log that a failure shows.
const LOG_LINES: usize = 40;

/// Totals for the final report.
#[derive(Default)]
struct Counts {
    records: u64,
    kept_records: u64,
    retention_resets: u64,
    topics: u64,
    connections: u64,
    faults: u64,
}

/// Run a cluster under sustained load and faults, and check for leaks and data loss
#[derive(Parser)]
#[command(name = "soak")]
struct Arguments {
    /// Duration of the load
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
    /// Write limit of each node's disk. Without root privileges, it is only stated to the nodes
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    disk_mb_per_s: u32,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match soak(Duration::from_secs(60 * arguments.minutes), arguments.disk_mb_per_s) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            println!("FAILED: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the test. Returns true if all metrics pass their checks.
fn soak(length: Duration, disk_mb_per_s: u32) -> Result<bool, String> {
    let mut options = Options::new()
        .cores(SHARDS)
        .argument("--memory")
        .argument("128M")
        .metrics()
        .set("log.retention.check.interval.ms", "5000")
        .set("log.cleaner.backoff.ms", "5000")
        .set("producer.id.expiration.ms", "60000")
        .set("group.initial.rebalance.delay.ms", "200")
        .set("offsets.topic.num.partitions", "4")
        .set("offsets.topic.segment.bytes", "1048576")
        .set("offsets.retention.minutes", "1")
        // A coordinator that loses all its groups restarts this timer, so it must be shorter than the time between faults.
        .set("offsets.retention.check.interval.ms", "10000")
        .set("default.replication.factor", "3")
        .set("min.insync.replicas", "2")
        .set("leader.imbalance.check.interval.seconds", "5");

    let mut disks = Vec::new();
    if nix::unistd::geteuid().is_root() {
        for _ in 0..NODES {
            disks.push(Disk::mount(length, disk_mb_per_s).map_err(|error| format!("cannot mount a volume: {error}"))?);
        }
    } else {
        println!("note: limited volumes need root privileges; the nodes only schedule their I/O for the limit");
        options = options.set("corelog.disk.bytes.per.second", &format!("{disk_mb_per_s}000000"));
    }

    let mut cluster = Cluster::new(NODES, options);
    for id in 1..=NODES {
        let options = match disks.get(id as usize - 1) {
            Some(disk) => disk.apply_to(cluster.options(id)),
            None => cluster.options(id),
        };
        cluster.spawn(id, options);
    }
    cluster.wait_ready();

    let topics = topics();
    let mut driver = connect(&cluster.node(SAMPLED_NODE).bootstrap(), |_| {})?;
    for topic in &topics {
        create(&mut driver, topic.name, topic.partitions, topic.configs)?;
    }
    create(&mut driver, QUIET_TOPIC, 1, &[])?;
    let short_lived = [("retention.ms", "60000"), ("segment.ms", "15000")];
    create(&mut driver, latency::TOPIC, latency::PARTITIONS, &short_lived)?;
    drop(driver);

    let control = RunControl::new(length);
    let counts = Mutex::new(Counts::default());
    let samples = load(&control, &mut cluster, &topics, &counts);
    if let Some(mut failure) = control.into_failure() {
        for id in cluster.ids() {
            let log = cluster.node(id).stderr();
            let lines: Vec<_> = log.lines().collect();
            failure += &format!("\nnode {id}:\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
        }
        return Err(failure);
    }

    for id in cluster.ids() {
        let status = cluster.node_mut(id).stop();
        if !status.success() {
            return Err(format!("node {id} exited with {status}:\n{}", cluster.node(id).stderr()));
        }
    }

    let Counts { records, kept_records, retention_resets, topics, connections, faults } =
        counts.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{records} records read, none lost ({retention_resets} offset resets due to retention); {faults} faults; churned \
         {topics} topics and groups and {connections} connections"
    );
    println!("{kept_records} kept records read by a lagging consumer, and again at the end");
    Ok(report(&samples))
}

fn topics() -> [Topic; 5] {
    use Compression::{Gzip, Lz4, None, Snappy, Zstd};
    let by_size = &[("segment.bytes", "1048576"), ("retention.bytes", "12582912")];
    let by_time = &[("segment.bytes", "1048576"), ("retention.ms", "60000"), ("segment.ms", "15000")];
    let compacted = &[
        ("segment.bytes", "1048576"),
        ("segment.ms", "15000"),
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.3"),
    ];
    let mut kept = Topic::new(KEPT_TOPIC, &[("segment.bytes", "16777216"), ("retention.ms", "-1")], &[None], 0);
    kept.records_per_second = 300;
    [
        Topic::new("plain", by_size, &[None], 0),
        Topic::new("grouped", by_size, &[None, Lz4], 0),
        Topic::new("compressed", by_time, &[Zstd, Gzip, Snappy, Lz4], 0),
        Topic::new("compacted", compacted, &[None, Zstd], 2_000),
        kept,
    ]
}

/// Runs all workloads to completion and returns the resource samples.
fn load(
    control: &RunControl,
    cluster: &mut Cluster,
    topics: &[Topic; 5],
    counts: &Mutex<Counts>,
) -> Vec<(f64, Sample)> {
    let latencies = &Latencies::default();
    let sampler = Sampler::new(cluster.node(SAMPLED_NODE), latencies);
    let address = cluster.node(SAMPLED_NODE).address();
    let bootstrap = cluster.node(SAMPLED_NODE).bootstrap();
    let bootstrap = bootstrap.as_str();
    let [plain, grouped, compressed, compacted, kept] = topics;
    let group = &Mutex::new(Progress::from_first(grouped, true));
    let count = |add: &dyn Fn(&mut Counts)| add(&mut counts.lock().unwrap_or_else(PoisonError::into_inner));
    let count = &count;
    thread::scope(|scope| {
        for topic in topics {
            spawn_worker(scope, control, move || writer::write(control, bootstrap, topic));
        }
        for topic in [plain, grouped, compressed] {
            spawn_worker(scope, control, move || {
                let progress = reader::follow(control, bootstrap, topic)?;
                count(&|counts| {
                    counts.records += progress.records;
                    counts.retention_resets += progress.retention_resets;
                });
                Ok(())
            });
        }
        spawn_worker(scope, control, move || {
            reader::reread_periodically(control, bootstrap, &[plain, compressed, compacted])
        });
        spawn_worker(scope, control, move || {
            let records = reader::fall_behind_repeatedly(control, bootstrap, kept)?;
            count(&|counts| counts.kept_records = records);
            Ok(())
        });
        for member in 0..MEMBERS {
            spawn_worker(scope, control, move || reader::run_group_member(control, bootstrap, grouped, group, member));
        }
        spawn_worker(scope, control, move || {
            let total = churn::churn_topics(control, bootstrap)?;
            count(&|counts| counts.topics = total);
            Ok(())
        });
        spawn_worker(scope, control, move || {
            let total = churn::churn_connections(control, address, QUIET_TOPIC)?;
            count(&|counts| counts.connections = total);
            Ok(())
        });
        spawn_worker(scope, control, move || latencies.measure(control, bootstrap));
        spawn_worker(scope, control, move || {
            let total = faults::inject(control, cluster, latencies)?;
            count(&|counts| counts.faults = total);
            Ok(())
        });
        collect_samples(control, &sampler)
    })
}

/// Runs `job` on a new thread. A failure ends the whole run.
fn spawn_worker<'scope>(
    scope: &'scope thread::Scope<'scope, '_>,
    control: &'scope RunControl,
    job: impl FnOnce() -> Result<(), String> + Send + 'scope,
) {
    scope.spawn(move || {
        if let Err(failure) = job() {
            control.fail(failure);
        }
    });
}

/// Samples the broker until the run ends, printing one sample per minute.
fn collect_samples(control: &RunControl, sampler: &Sampler<'_>) -> Vec<(f64, Sample)> {
    let mut samples = Vec::new();
    println!("minute{}", METRICS.iter().map(|metric| format!("{:>14}", metric.name)).collect::<String>());
    let mut minute = 0;
    while control.pause(SAMPLE_INTERVAL) {
        let sample = match sampler.sample() {
            Ok(sample) => sample,
            Err(error) => {
                control.fail(format!("failed to sample the broker: {error}"));
                break;
            }
        };
        let elapsed = control.elapsed().as_secs_f64();
        samples.push((elapsed, sample));
        if elapsed as u64 / 60 > minute {
            minute = elapsed as u64 / 60;
            println!("{minute:>6}{}", sample.iter().map(|value| format!("{value:>14.1}")).collect::<String>());
        }
    }
    samples
}

/// Prints each metric's verdict on the second half of the run. Returns true if all pass.
fn report(samples: &[(f64, Sample)]) -> bool {
    let second_half = &samples[samples.len() / 2..];
    let mut has_passed = true;
    for (index, Metric { name, check }) in METRICS.iter().enumerate() {
        let points: Vec<_> = second_half.iter().map(|(at, sample)| (*at, sample[index])).collect();
        let Some((description, is_ok)) = judge(&points, *check) else {
            println!("{name}: too few samples");
            return false;
        };
        println!("{name}: {description}: {}", if is_ok { "ok" } else { "FAILED" });
        has_passed &= is_ok;
    }
    println!("{}", if has_passed { "passed" } else { "FAILED" });
    has_passed
}

/// Describes a metric's `(time, value)` points, and returns whether they pass. Returns `None` if there are too few.
fn judge(points: &[(f64, f64)], check: Check) -> Option<(String, bool)> {
    match check {
        Check::Flat(tolerance) => {
            let Trend { median, growth, is_flat } = Trend::estimate(points, tolerance)?;
            Some((format!("{median:.1}, {growth:+.1} in the second half"), is_flat))
        }
        Check::MedianAtMost(limit) => {
            let median = median(points.iter().map(|point| point.1).collect())?;
            Some((format!("{median:.1} of at most {limit}"), median <= limit))
        }
    }
}
