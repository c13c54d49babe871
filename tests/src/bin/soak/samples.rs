//! Samples a node's resource usage from `/proc`, the data directory and `/metrics`, and the cluster's latency.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_tests::harness::broker::{Broker, http_get};
use procfs::process::Process;

use crate::SAMPLE_INTERVAL;
use crate::latency::Latencies;
use crate::trend::Tolerance;

/// The topic without retention. Its records do not count as disk usage, which must otherwise stay flat.
pub(crate) const KEPT_TOPIC: &str = "kept";

const MIB: f64 = 1_048_576.0;

/// A sampled metric and its growth tolerance.
pub(crate) struct Metric {
    /// Includes the unit.
    pub(crate) name: &'static str,
    pub(crate) tolerance: Tolerance,
}

/// The metrics, in the order of the values in a [`Sample`].
pub(crate) const METRICS: [Metric; 7] = [
    // Without the pages of the executable: the kernel reclaims those at any time, which would hide a leak.
    Metric { name: "anonymous MiB", tolerance: Tolerance { relative: 0.03, absolute: 0.0 } },
    Metric { name: "descriptors", tolerance: Tolerance { relative: 0.03, absolute: 2.0 } },
    // The count includes transient io_uring workers.
    Metric { name: "threads", tolerance: Tolerance { relative: 0.0, absolute: 2.0 } },
    Metric { name: "disk MiB", tolerance: Tolerance { relative: 0.1, absolute: 0.0 } },
    Metric { name: "shard 0 MiB", tolerance: Tolerance { relative: 0.05, absolute: 1.0 } },
    Metric { name: "shard 1 MiB", tolerance: Tolerance { relative: 0.05, absolute: 1.0 } },
    Metric { name: "p99 ms", tolerance: Tolerance { relative: 0.25, absolute: 2.0 } },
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
        Ok([
            status.rssanon.ok_or_else(|| Error::other("process status has no RssAnon"))? as f64 / 1024.0,
            process.fd_count().map_err(Error::other)? as f64,
            status.threads as f64,
            (allocated(&self.data)? as f64 - sum(&page, "kafka_log_log_size", "topic", KEPT_TOPIC)) / MIB,
            sum(&page, "corelog_shard_memory_bytes", "shard", "0") / MIB,
            sum(&page, "corelog_shard_memory_bytes", "shard", "1") / MIB,
            self.latencies.take_p99().unwrap_or(SAMPLE_INTERVAL).as_secs_f64() * 1e3,
        ])
    }
}

/// Returns the disk usage of a directory in bytes, ignoring concurrently deleted files.
fn allocated(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let size = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
            Ok(metadata) => Ok(metadata.blocks() * 512),
            Err(error) => Err(error),
        };
        match size {
            Ok(size) => bytes += size,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Returns the sum of the samples of `family` whose `label` has `value`.
fn sum(page: &str, family: &str, label: &str, value: &str) -> f64 {
    let start = format!("{family}{{");
    let pair = format!("{label}=\"{value}\"");
    let samples = page.lines().filter(|line| line.starts_with(&start) && line.contains(&pair));
    samples.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}
