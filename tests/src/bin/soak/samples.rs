//! What a broker takes of the machine, looked at from outside and through its own `/metrics`.

use std::fs;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corelog_tests::harness::broker::{Broker, page};

use crate::trend::Allowed;

const MIB: f64 = 1_048_576.0;

/// A figure: its name, and how much of it may come along while it counts as flat.
pub(crate) struct Figure {
    /// With its unit.
    pub(crate) name: &'static str,
    /// See there.
    pub(crate) allowed: Allowed,
}

/// What is looked at, in the order of [`Sample`]'s values.
pub(crate) const FIGURES: [Figure; 6] = [
    Figure { name: "resident MiB", allowed: Allowed { part: 0.03, least: 0.0 } },
    Figure { name: "descriptors", allowed: Allowed { part: 0.03, least: 2.0 } },
    // The kernel's workers of the rings count as threads; they come and go.
    Figure { name: "threads", allowed: Allowed { part: 0.0, least: 2.0 } },
    Figure { name: "disk MiB", allowed: Allowed { part: 0.1, least: 0.0 } },
    Figure { name: "shard 0 MiB", allowed: Allowed { part: 0.05, least: 1.0 } },
    Figure { name: "shard 1 MiB", allowed: Allowed { part: 0.05, least: 1.0 } },
];

/// One look at all figures.
pub(crate) type Sample = [f64; FIGURES.len()];

/// Where to look.
pub(crate) struct Place {
    process: PathBuf,
    data: PathBuf,
    metrics: SocketAddr,
}

impl Place {
    /// Of a broker that was started with metrics.
    pub(crate) fn of(broker: &Broker) -> Self {
        let process = format!("/proc/{}", broker.process_id()).into();
        Self { process, data: broker.data_dir(), metrics: broker.metrics() }
    }

    /// Looks.
    ///
    /// # Errors
    /// The broker is gone, or does not answer.
    pub(crate) fn look(&self) -> Result<Sample> {
        let status = fs::read_to_string(self.process.join("status"))?;
        let number = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse::<f64>().ok()
        };
        let missing = || Error::new(ErrorKind::InvalidData, "the system does not tell about the process");
        let page = page(self.metrics, "/metrics")?;
        Ok([
            number("VmRSS:").ok_or_else(missing)? / 1024.0,
            fs::read_dir(self.process.join("fd"))?.count() as f64,
            number("Threads:").ok_or_else(missing)?,
            allocated(&self.data)? as f64 / MIB,
            memory(&page, 0) / MIB,
            memory(&page, 1) / MIB,
        ])
    }
}

/// What files take on the disk; they may come and go meanwhile.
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

/// All memory that a shard says it uses.
fn memory(page: &str, shard: u32) -> f64 {
    let of_shard = format!("shard=\"{shard}\"");
    let samples = page.lines().filter(|line| line.starts_with("corelog_shard_memory_bytes{"));
    let samples = samples.filter(|line| line.contains(&of_shard));
    samples.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}
