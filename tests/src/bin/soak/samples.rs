//! Samples a node's resource usage from `/proc`, the data directory and `/metrics`, and the cluster's latency.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_tests::harness::broker::{Broker, http_get};
use procfs::process::Process;

use crate::latency::Latencies;
use crate::trend::Tolerance;
use crate::{SAMPLE_INTERVAL, SHARDS};

/// The topic without retention. Its records do not count as disk usage, which must otherwise stay flat.
pub(crate) const KEPT_TOPIC: &str = "kept";

const MIB: f64 = 1_048_576.0;

/// A sampled metric and its check.
pub(crate) struct Metric {
    /// Includes the unit.
    pub(crate) name: &'static str,
    pub(crate) check: Check,
}

/// What a metric must do in the second half of a run.
#[derive(Clone, Copy)]
pub(crate) enum Check {
    Flat(Tolerance),
    MedianAtMost(f64),
}

const fn flat(relative: f64, absolute: f64) -> Check {
    Check::Flat(Tolerance { relative, absolute })
}

/// The metrics, in the order of the values in a [`Sample`].
pub(crate) const METRICS: [Metric; 8] = [
    // Without the pages of the executable: the kernel reclaims those at any time, which would hide a leak.
    Metric { name: "anonymous MiB", check: flat(0.03, 0.0) },
    Metric { name: "descriptors", check: flat(0.03, 2.0) },
    // The count includes transient io_uring workers.
    Metric { name: "threads", check: flat(0.0, 2.0) },
    // Without the journals, whose steps of a whole file would hide a leak or look like one. The backlog's archive does count.
    Metric { name: "disk MiB", check: flat(0.1, 0.0) },
    // Of the largest journal. It has three files, and keeps up to three more that a burst has needed (docs/operations.md).
    Metric { name: "journal files", check: Check::MedianAtMost(6.0) },
    Metric { name: "shard 0 MiB", check: flat(0.05, 1.0) },
    Metric { name: "shard 1 MiB", check: flat(0.05, 1.0) },
    Metric { name: "p99 ms", check: flat(0.25, 2.0) },
];

/// One value per metric.
pub(crate) type Sample = [f64; METRICS.len()];

/// Takes samples of one broker.
pub(crate) struct Sampler<'a> {
    latencies: &'a Latencies,
    pid: i32,
    data: PathBuf,
    metrics: SocketAddr,
}

impl<'a> Sampler<'a> {
    /// The broker must have its metrics endpoint enabled.
    pub(crate) fn new(broker: &Broker, latencies: &'a Latencies) -> Self {
        Self { latencies, pid: broker.process_id() as i32, data: broker.data_dir(), metrics: broker.metrics() }
    }

    /// Takes a sample.
    ///
    /// # Errors
    /// If the broker has exited or does not respond.
    pub(crate) fn sample(&self) -> Result<Sample> {
        let process = Process::new(self.pid).map_err(Error::other)?;
        let status = process.status().map_err(Error::other)?;
        let page = http_get(self.metrics, "/metrics")?;

        let files = files_in(&self.data)?;
        let is_in_journal = |file: &File, shard| file.is_in_journal(&self.data, shard);
        let others = files.iter().filter(|file| !(0..SHARDS).any(|shard| is_in_journal(file, shard)));
        let other_bytes: u64 = others.map(|file| file.allocated_bytes).sum();
        let journal_files = (0..SHARDS).map(|shard| files.iter().filter(|file| is_in_journal(file, shard)).count());

        Ok([
            status.rssanon.ok_or_else(|| Error::other("process status has no RssAnon"))? as f64 / 1024.0,
            process.fd_count().map_err(Error::other)? as f64,
            status.threads as f64,
            (other_bytes as f64 - sum(&page, "kafka_log_log_size", "topic", KEPT_TOPIC)) / MIB,
            journal_files.max().unwrap_or(0) as f64,
            sum(&page, "corelog_shard_memory_bytes", "shard", "0") / MIB,
            sum(&page, "corelog_shard_memory_bytes", "shard", "1") / MIB,
            self.latencies.take_p99().unwrap_or(SAMPLE_INTERVAL).as_secs_f64() * 1e3,
        ])
    }
}

/// A file that takes disk space.
struct File {
    path: PathBuf,
    allocated_bytes: u64,
}

impl File {
    /// A file that the journal has given up keeps its name and one block, and does not count.
    fn is_in_journal(&self, data: &Path, shard: u32) -> bool {
        let has_journal_name = self.path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("journal-"));
        let is_of_shard = self.path.starts_with(data.join(format!("shard-{shard}")));
        has_journal_name && is_of_shard && self.allocated_bytes as f64 > MIB
    }
}

/// Returns the files below a directory, without those that are deleted meanwhile.
fn files_in(dir: &Path) -> Result<Vec<File>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => files_in(&entry.path()),
            Ok(metadata) => Ok(vec![File { path: entry.path(), allocated_bytes: metadata.blocks() * 512 }]),
            Err(error) => Err(error),
        };
        match found {
            Ok(found) => files.extend(found),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

/// Returns the sum of the samples of `family` whose `label` has `value`.
fn sum(page: &str, family: &str, label: &str, value: &str) -> f64 {
    let start = format!("{family}{{");
    let pair = format!("{label}=\"{value}\"");
    let samples = page.lines().filter(|line| line.starts_with(&start) && line.contains(&pair));
    samples.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}
