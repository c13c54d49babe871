//! Standard Prometheus `process_*` metrics.

use nix::sys::resource::{Resource, getrlimit};
use nix::time::{ClockId, clock_gettime};

/// Resource usage of this process. Unavailable values are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct ProcessStats {
    /// CPU time of all threads.
    pub(super) cpu_seconds: Option<f64>,
    /// Resident memory in bytes.
    pub(super) resident_bytes: Option<u64>,
    /// Address space in bytes.
    pub(super) virtual_bytes: Option<u64>,
    pub(super) open_fds: Option<u64>,
    pub(super) max_fds: Option<u64>,
}

impl ProcessStats {
    pub(super) fn sample() -> Self {
        let process = procfs::process::Process::myself().ok();
        let statm = process.as_ref().and_then(|process| process.statm().ok());
        let time = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).ok();
        Self {
            cpu_seconds: time.map(|time| time.tv_sec() as f64 + time.tv_nsec() as f64 / 1e9),
            virtual_bytes: statm.map(|statm| statm.size * procfs::page_size()),
            resident_bytes: statm.map(|statm| statm.resident * procfs::page_size()),
            open_fds: process.and_then(|process| process.fd_count().ok()).map(|count| count as u64),
            max_fds: getrlimit(Resource::RLIMIT_NOFILE).ok().map(|(soft, _)| soft),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_values_are_available() {
        let ProcessStats { cpu_seconds, resident_bytes, virtual_bytes, open_fds, max_fds } = ProcessStats::sample();
        assert!(cpu_seconds.unwrap() > 0.0);
        assert!(resident_bytes.unwrap() > 100_000 && virtual_bytes.unwrap() > resident_bytes.unwrap());
        assert!(open_fds.unwrap() >= 3 && max_fds.unwrap() >= open_fds.unwrap());
    }
}
