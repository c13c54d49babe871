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
    /// Limit on the address space in bytes.
    pub(super) virtual_bytes_max: Option<u64>,
    /// Unix time of the process's start.
    pub(super) start_seconds: Option<u64>,
    /// The counters of `/proc/self/io`, by the names that Kafka gives them.
    pub(super) io: Option<[(&'static str, u64); 7]>,
    pub(super) open_fds: Option<u64>,
    pub(super) max_fds: Option<u64>,
}

impl ProcessStats {
    pub(super) fn sample() -> Self {
        let process = procfs::process::Process::myself().ok();
        let statm = process.as_ref().and_then(|process| process.statm().ok());
        let time = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).ok();
        let io = process.as_ref().and_then(|process| process.io().ok());
        let started = process.as_ref().and_then(|process| process.stat().ok()).zip(procfs::boot_time_secs().ok());
        Self {
            virtual_bytes_max: getrlimit(Resource::RLIMIT_AS).ok().map(|(soft, _)| soft),
            start_seconds: started.map(|(stat, boot)| boot + stat.starttime / procfs::ticks_per_second()),
            io: io.map(|io| {
                [
                    ("read_bytes", io.read_bytes),
                    ("write_bytes", io.write_bytes),
                    ("cancelled_write_bytes", io.cancelled_write_bytes),
                    ("rchar", io.rchar),
                    ("wchar", io.wchar),
                    ("syscr", io.syscr),
                    ("syscw", io.syscw),
                ]
            }),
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
        let ProcessStats { cpu_seconds, resident_bytes, virtual_bytes, open_fds, max_fds, start_seconds, .. } =
            ProcessStats::sample();
        let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        assert!((now - 86_400..=now + 1).contains(&start_seconds.unwrap()));
        assert!(cpu_seconds.unwrap() > 0.0);
        assert!(resident_bytes.unwrap() > 100_000 && virtual_bytes.unwrap() > resident_bytes.unwrap());
        assert!(open_fds.unwrap() >= 3 && max_fds.unwrap() >= open_fds.unwrap());
    }
}
