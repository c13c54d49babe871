//! The `tiering` scenario. Each measurement is set against one without tiered storage, on the same nodes.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use corelog_client::admin;
use corelog_client::driver::Driver;

use super::nodes::IDS;
use super::{Trial, ack_p99_ms, completed, workload};
use crate::s3_server::S3Server;
use crate::workload::consume::Consume;
use crate::workload::fill::FillOptions;
use crate::workload::options::{RecordOptions, parse};
use crate::workload::produce::Produce;
use crate::workload::topic::{Topic, call, delete, describe};
use crate::{Error, Result};

/// The delay of each request to a temporary store.
const LATENCY: Duration = Duration::from_millis(30);
const PARALLEL_DOWNLOADS: usize = 8;
/// Each node leads one.
const PARTITIONS: i32 = 3;
/// The segments of a filled partition. At most two of them, or 5%, stay local.
const SEGMENTS: u64 = 40;
/// Records per second while the latency is measured.
const RATE: u32 = 100_000;
const LATENCY_ROUNDS: usize = 5;
/// Exceeds the session timeout. Until the session of the killed process ends, no other data directory may take its id.
const REPLACEMENT_DELAY: Duration = Duration::from_secs(5);

/// The object store.
pub(super) struct Store {
    url: String,
    /// The directory to delete afterwards, if the store is temporary.
    directory: Option<PathBuf>,
    /// Serves that directory.
    server: Option<S3Server>,
    /// The nodes' settings, as `KEY=VALUE`.
    pub(super) settings: Vec<String>,
}

impl Store {
    /// Uses the store at `url`, or else a new directory in memory.
    pub(super) fn open(url: Option<&str>) -> Result<Self> {
        let temporary = format!("/dev/shm/corelog-bench-{}", std::process::id());
        let directory = url.is_none().then(|| PathBuf::from(&temporary));
        let mut server = None;
        if let Some(directory) = &directory {
            server = Some(S3Server::start(directory, LATENCY).map_err(Error::other)?);
            fs::create_dir(directory).map_err(Error::at_path(directory))?;
        }

        let url = url.unwrap_or(S3Server::URL).to_owned();
        let settings = vec![
            "remote.log.storage.system.enable=true".to_owned(),
            format!("corelog.remote.storage.url={url}"),
            "remote.log.manager.task.interval.ms=1000".to_owned(),
            "log.retention.check.interval.ms=1000".to_owned(),
            "log.segment.delete.delay.ms=1000".to_owned(),
        ];
        Ok(Self { url, directory, server, settings })
    }

    /// Returns the environment variables that the nodes need.
    pub(super) fn variables(&self) -> Vec<(String, String)> {
        self.server.as_ref().map(S3Server::variables).unwrap_or_default()
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Some(directory) = &self.directory {
            let _ = fs::remove_dir_all(directory);
        }
    }
}

pub(super) fn run(trial: &mut Trial<'_>, store: &Store) -> Result<()> {
    read(trial, store)?;
    produce(trial)?;

    let plain = replace_node(trial, false)?;
    let tiered = replace_node(trial, true)?;
    trial.record(&format!("replacing a node with {} MB, s", trial.options.megabytes), &format!("{plain:.2}"));
    trial.record("  if 95% of that is remote, s", &format!("{tiered:.2}"));
    trial.record("  ratio (target: at most 0.2)", &format!("{:.2}", tiered / plain));
    Ok(())
}

fn partition_bytes(trial: &Trial<'_>) -> u64 {
    trial.options.megabytes * 1_000_000 / PARTITIONS as u64
}

fn segment_bytes(trial: &Trial<'_>) -> u64 {
    (partition_bytes(trial) / SEGMENTS).max(1 << 20)
}

/// Creates a topic with these `KEY=VALUE` settings.
fn create(trial: &mut Trial<'_>, name: &str, partitions: i32, settings: &str) -> Result<Topic> {
    let settings = format!("segment.bytes={} {settings}", segment_bytes(trial));
    let pairs = settings.split(' ').filter_map(|setting| setting.split_once('='));
    trial.create_topic_with(name, partitions, pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

fn fill(trial: &mut Trial<'_>, topic: &Topic) -> Result<()> {
    let records: RecordOptions = parse([])?;
    let count = partition_bytes(trial) * topic.leaders.len() as u64 / records.record_size.mean() as u64;
    FillOptions { fill: count }.append(&mut trial.bench(&mut |_| {}), topic, &records)
}

/// Waits until no node has more than `bytes` of a topic.
fn wait_for_uploads(trial: &mut Trial<'_>, topic: &str, bytes: u64) -> Result<()> {
    let local_bytes = |driver: &mut Driver, id| -> Result<u64> {
        let response = call(driver, admin::describe_log_dirs(id))?;
        let dirs = admin::decode_describe_log_dirs(&response).map_err(Error::protocol)?.map_err(Error::other)?;
        let replicas = dirs.iter().flat_map(|dir| &dir.replicas).filter(|replica| replica.topic == topic);
        Ok(replicas.map(|replica| replica.bytes.unsigned_abs()).sum())
    };
    trial.nodes.wait_for("the uploads", |driver| {
        let sizes = IDS.into_iter().map(|id| local_bytes(driver, id)).collect::<Result<Vec<_>>>()?;
        Ok(sizes.iter().all(|size| *size <= bytes).then_some(()))
    })
}

/// One consumer reads one partition, all of which is remote, again and again.
fn read(trial: &mut Trial<'_>, store: &Store) -> Result<()> {
    let topic = create(trial, "read", 1, "remote.storage.enable=true local.retention.ms=1000")?;
    fill(trial, &topic)?;
    wait_for_uploads(trial, "read", 0)?;
    nix::unistd::sync();

    let raw = (trial.limits.download)(&store.url, store.server.as_ref(), PARALLEL_DOWNLOADS)?;
    let arguments = format!("--topic read --consumers 1 --read-bytes --warm-up 1 --duration {}", trial.options.seconds);
    let outcome = completed(workload::<Consume>("remote read", &arguments)?.run(&mut trial.bench(&mut |_| {}))?)?;
    let consumed = outcome.output.bytes as f64 / outcome.seconds;

    trial.record(&format!("{PARALLEL_DOWNLOADS} parallel downloads, MB/s"), &format!("{:.0}", raw / 1e6));
    trial.record("  one consumer of remote records, MB/s", &format!("{:.0}", consumed / 1e6));
    trial.record("  ratio (target: at least 0.7)", &format!("{:.2}", consumed / raw));
    trial.results.outcomes.push(outcome);
    delete(&mut trial.nodes.driver(), "read")
}

/// Produces in turn to two topics that delete their local segments alike. One of them uploads the segments first.
fn produce(trial: &mut Trial<'_>) -> Result<()> {
    let kept = segment_bytes(trial);
    create(trial, "plain", PARTITIONS, &format!("retention.bytes={kept}"))?;
    create(trial, "tiered", PARTITIONS, &format!("remote.storage.enable=true local.retention.bytes={kept}"))?;
    nix::unistd::sync();

    let mut p99s = [Vec::new(), Vec::new()];
    for round in 1..=LATENCY_ROUNDS {
        // A disk that slows down under sustained writes must not always count against the same topic.
        let mut turns: Vec<_> = ["plain", "tiered"].into_iter().zip(&mut p99s).collect();
        turns.rotate_left(round % 2);

        for (topic, p99s) in turns {
            let seconds = trial.options.seconds;
            let arguments = format!(
                "--topic {topic} --clients {PARTITIONS} --rate {RATE} --linger 2 --warm-up 2 --duration {seconds}"
            );
            let load = workload::<Produce>(&format!("{topic}, round {round}"), &arguments)?;
            let outcome = completed(load.run(&mut trial.bench(&mut |_| {}))?)?;
            let p99 = ack_p99_ms(&outcome)?;
            (trial.log)(&format!("{}: p99 {p99:.1} ms", outcome.name));
            p99s.push(p99);
            trial.results.outcomes.push(outcome);
        }
    }

    let [plain, tiered] = p99s.map(|mut p99s| {
        p99s.sort_by(f64::total_cmp);
        p99s[LATENCY_ROUNDS / 2]
    });
    trial.record(&format!("producers' p99 at {RATE} records/s, ms"), &format!("{plain:.1}"));
    trial.record("  with uploads, ms", &format!("{tiered:.1}"));
    trial.record("  ratio (target: at most 1.5)", &format!("{:.2}", tiered / plain));

    delete(&mut trial.nodes.driver(), "plain")?;
    delete(&mut trial.nodes.driver(), "tiered")
}

/// Returns the seconds from the start of an emptied node until its replicas are in sync.
fn replace_node(trial: &mut Trial<'_>, is_tiered: bool) -> Result<f64> {
    let name = if is_tiered { "replaced-tiered" } else { "replaced-plain" };
    let tiering = format!("remote.storage.enable=true local.retention.bytes={}", segment_bytes(trial));
    let topic = create(trial, name, PARTITIONS, if is_tiered { &tiering } else { "" })?;
    fill(trial, &topic)?;
    if is_tiered {
        wait_for_uploads(trial, name, 2 * segment_bytes(trial) * PARTITIONS as u64)?;
    }

    let has_in_sync = |count: usize| {
        move |driver: &mut Driver| {
            let partitions = describe(driver, name)?.partitions;
            let all_match = partitions.iter().all(|partition| partition.isr.len() == count);
            Ok((all_match && !partitions.is_empty()).then_some(()))
        }
    };
    let controller = trial.wait_until_balanced(name)?;
    let victim = IDS.into_iter().find(|id| *id != controller).expect("there are three nodes");
    trial.nodes.destroy(victim)?;
    trial.nodes.wait_for("the node to leave the ISRs", has_in_sync(IDS.len() - 1))?;
    nix::unistd::sync();
    trial.nodes.pause(REPLACEMENT_DELAY)?;

    let start_time = Instant::now();
    trial.nodes.spawn(victim)?;
    trial.nodes.wait_for("in-sync replicas", has_in_sync(IDS.len()))?;
    let seconds = start_time.elapsed().as_secs_f64();

    trial.nodes.wait_until_complete()?;
    delete(&mut trial.nodes.driver(), name)?;
    Ok(seconds)
}
