//! The machine of a benchmark: its hardware, kernel and cores, and the keys that identify its measured limits.

use std::time::{Duration, UNIX_EPOCH};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use procfs::{CpuInfo, Current, Meminfo};

use crate::outcome::Machine;

/// The [`workload`](crate::outcome::Outcome::workload) of the results of `corelog bench machine`.
pub const WORKLOAD: &str = "machine";
/// The key in their [`options`](crate::outcome::Outcome::options) that identifies the loop.
pub const LOOP: &str = "loop";

/// Returns the ids of the cores this process may run on.
pub fn cores() -> Vec<usize> {
    core_affinity::get_core_ids().unwrap_or_default().into_iter().map(|core| core.id).collect()
}

/// Raises this process's limit on open files as far as possible, and returns it.
pub(crate) fn raise_open_files() -> nix::Result<u64> {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit)?;
    Ok(hard_limit)
}

/// Returns the time since the Unix epoch by this machine's clock.
pub fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Machine {
    /// Describes this machine. Unavailable values are left empty.
    pub fn detect() -> Self {
        let cpus = CpuInfo::current().ok();
        // ARM reports no model name.
        let name = cpus.as_ref().and_then(|cpus| cpus.model_name(0));
        Self {
            processor: name.unwrap_or(std::env::consts::ARCH).to_owned(),
            cores: cpus.as_ref().map_or(0, CpuInfo::num_cores) as u32,
            memory: Meminfo::current().map_or(0, |memory| memory.mem_total),
            kernel: std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_current_machine() {
        let here = Machine::detect();
        assert!(here.cores > 0 && here.memory > 0 && !here.kernel.is_empty(), "{here:?}");
    }
}
