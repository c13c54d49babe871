//! Soak test: runs a broker under a fixed-rate mixed load to detect leaks and data loss.
//!
//! Small memory and segment limits make the broker reach a steady state within minutes. The test passes if resource
//! usage is flat over the second half of the run and no reader misses an acknowledged record.

use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use clap::Parser;
use corelog_tests::harness::broker::{ANY_PORT, Broker, Options, new_work_dir, shard_metrics};
use corelog_wire::compression::Compression;
use run_control::RunControl;
use samples::{METRICS, Metric, Sample, Sampler};
use topic::{Progress, Topic, connect, create};
use trend::Trend;

mod churn;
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

/// Number of consumer group members.
const MEMBERS: u64 = 3;

/// Totals for the final report.
#[derive(Default)]
struct Counts {
    records: u64,
    retention_resets: u64,
    topics: u64,
    connections: u64,
}

/// Run a broker under sustained load and check for leaks and data loss
#[derive(Parser)]
#[command(name = "soak")]
struct Arguments {
    /// Duration of the load
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    minutes: u64,
}

fn main() -> ExitCode {
    match soak(Duration::from_secs(60 * Arguments::parse().minutes)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(failure) => {
            println!("FAILED: {failure}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the test. Returns true if all metrics stayed flat.
fn soak(length: Duration) -> Result<bool, String> {
    let options = Options::new()
        .cores(2)
        .argument("--memory")
        .argument("128M")
        .metrics()
        .set("log.retention.check.interval.ms", "5000")
        .set("log.cleaner.backoff.ms", "5000")
        .set("producer.id.expiration.ms", "60000")
        .set("group.initial.rebalance.delay.ms", "200")
        .set("offsets.topic.num.partitions", "4")
        .set("offsets.topic.segment.bytes", "1048576")
        .set("offsets.retention.minutes", "1");
    let mut broker = options
        .try_start(new_work_dir(), ANY_PORT)
        .map_err(|failure| format!("broker failed to start: {failure:?}"))?;
    let topics = topics();
    let mut driver = connect(&broker.bootstrap(), |_| {})?;
    for topic in &topics {
        create(&mut driver, topic.name, topic.partitions, topic.configs)?;
    }
    create(&mut driver, QUIET_TOPIC, 1, &[])?;
    drop(driver);

    let control = RunControl::new(length);
    let counts = Mutex::new(Counts::default());
    let samples = load(&control, &broker, &topics, &counts);
    if let Some(failure) = control.into_failure() {
        let metrics_text = shard_metrics(broker.metrics()).unwrap_or_else(|error| format!("unavailable: {error}"));
        return Err(format!("{failure}\nbroker metrics:\n{metrics_text}\nbroker stderr:\n{}", broker.stderr()));
    }
    let status = broker.stop();
    if !status.success() {
        return Err(format!("broker exited with {status}:\n{}", broker.stderr()));
    }
    let Counts { records, retention_resets, topics, connections } =
        counts.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{records} records read, none lost ({retention_resets} offset resets due to retention); churned {topics} \
         topics and groups and {connections} connections"
    );
    Ok(report(&samples))
}

fn topics() -> [Topic; 4] {
    use Compression::{Gzip, Lz4, None, Snappy, Zstd};
    let by_size = &[("segment.bytes", "1048576"), ("retention.bytes", "12582912")];
    let by_time = &[("segment.bytes", "1048576"), ("retention.ms", "60000"), ("segment.ms", "15000")];
    let compacted = &[
        ("segment.bytes", "1048576"),
        ("segment.ms", "15000"),
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.3"),
    ];
    [
        Topic::new("plain", by_size, &[(false, None)], 0),
        Topic::new("idempotent", by_size, &[(true, None), (true, Lz4)], 0),
        Topic::new("compressed", by_time, &[(true, Zstd), (true, Gzip), (true, Snappy), (true, Lz4)], 0),
        Topic::new("compacted", compacted, &[(true, None), (true, Zstd)], 2_000),
    ]
}

/// Runs all workloads to completion and returns the resource samples.
fn load(control: &RunControl, broker: &Broker, topics: &[Topic; 4], counts: &Mutex<Counts>) -> Vec<(f64, Sample)> {
    let address = broker.address();
    let bootstrap = broker.bootstrap();
    let bootstrap = bootstrap.as_str();
    let [plain, idempotent, compressed, compacted] = topics;
    let group = &Mutex::new(Progress::from_first(idempotent, true));
    let count = |add: &dyn Fn(&mut Counts)| add(&mut counts.lock().unwrap_or_else(PoisonError::into_inner));
    let count = &count;
    thread::scope(|scope| {
        for topic in topics {
            spawn_worker(scope, control, move || writer::write(control, bootstrap, topic));
        }
        for topic in [plain, idempotent, compressed] {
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
        for member in 0..MEMBERS {
            spawn_worker(scope, control, move || {
                reader::run_group_member(control, bootstrap, idempotent, group, member)
            });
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
        collect_samples(control, &Sampler::new(broker))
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

/// Samples the broker until the run ends, printing one row per minute.
fn collect_samples(control: &RunControl, sampler: &Sampler) -> Vec<(f64, Sample)> {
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

/// Prints each metric's trend over the second half of the run. Returns true if all are flat.
fn report(samples: &[(f64, Sample)]) -> bool {
    let second_half = &samples[samples.len() / 2..];
    let mut is_flat = true;
    for (index, Metric { name, tolerance: allowed }) in METRICS.iter().enumerate() {
        let points: Vec<_> = second_half.iter().map(|(at, sample)| (*at, sample[index])).collect();
        let Some(trend) = Trend::estimate(&points, *allowed) else {
            println!("{name}: too few samples");
            return false;
        };
        let Trend { median, growth, is_flat: metric_is_flat } = trend;
        println!(
            "{name}: {median:.1}, {growth:+.1} in the second half: {}",
            if metric_is_flat { "flat" } else { "GROWS" }
        );
        is_flat &= metric_is_flat;
    }
    println!("{}", if is_flat { "flat" } else { "NOT FLAT" });
    is_flat
}
