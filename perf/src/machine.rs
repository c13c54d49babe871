//! Detects the hardware and kernel for benchmark results.

use procfs::{CpuInfo, Current, Meminfo};

use crate::outcome::Machine;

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
