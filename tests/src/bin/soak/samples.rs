//! Samples the broker's resource usage from `/proc`, the data directory and `/metrics`.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_tests::harness::broker::{Broker, page};
use procfs::process::Process;

use crate::trend::Allowed;

const MIB: f64 = 1_048_576.0;

/// A sampled metric and its growth tolerance.
pub(crate) struct Figure {
    /// Includes the unit.
    pub(crate) name: &'static str,
    pub(crate) allowed: Allowed,
}

/// The metrics, in the order of the values in a [`Sample`].
pub(crate) const FIGURES: [Figure; 6] = [
    Figure { name: "resident MiB", allowed: Allowed { part: 0.03, least: 0.0 } },
    Figure { name: "descriptors", allowed: Allowed { part: 0.03, least: 2.0 } },
    // The count includes transient io_uring workers.
    Figure { name: "threads", allowed: Allowed { part: 0.0, least: 2.0 } },
    Figure { name: "disk MiB", allowed: Allowed { part: 0.1, least: 0.0 } },
    Figure { name: "shard 0 MiB", allowed: Allowed { part: 0.05, least: 1.0 } },
    Figure { name: "shard 1 MiB", allowed: Allowed { part: 0.05, least: 1.0 } },
];

/// One value per metric.
pub(crate) type Sample = [f64; FIGURES.len()];

/// Takes samples of one broker.
pub(crate) struct Place {
    pid: i32,
    data: PathBuf,
    metrics: SocketAddr,
}

impl Place {
    /// The broker must have its metrics endpoint enabled.
    pub(crate) fn of(broker: &Broker) -> Self {
        Self { pid: broker.process_id() as i32, data: broker.data_dir(), metrics: broker.metrics() }
    }

    /// Takes a sample.
    ///
    /// # Errors
    /// If the broker has exited or does not respond.
    pub(crate) fn look(&self) -> Result<Sample> {
        let process = Process::new(self.pid).map_err(Error::other)?;
        let status = process.status().map_err(Error::other)?;
        let page = page(self.metrics, "/metrics")?;
        Ok([
            status.vmrss.ok_or_else(|| Error::other("process status has no VmRSS"))? as f64 / 1024.0,
            process.fd_count().map_err(Error::other)? as f64,
            status.threads as f64,
            allocated(&self.data)? as f64 / MIB,
            memory(&page, 0) / MIB,
            memory(&page, 1) / MIB,
        ])
    }
}

/// Returns the disk usage of a directory in bytes, ignoring concurrently deleted files.
fn allocated(folder: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let taken = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => allocated(&entry.path()),
            Ok(metadata) => Ok(metadata.blocks() * 512),
            Err(error) => Err(error),
        };
        match taken {
            Ok(taken) => bytes += taken,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}

/// Returns the total memory in bytes that a shard reports.
fn memory(page: &str, shard: u32) -> f64 {
    let of_shard = format!("shard=\"{shard}\"");
    let samples = page.lines().filter(|line| line.starts_with("corelog_shard_memory_bytes{"));
    let samples = samples.filter(|line| line.contains(&of_shard));
    samples.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}
