//! Broker resource usage from `/proc`: CPU time, memory, context switches and system calls.
//!
//! Kernel workers are not charged to any process, so CPU time is also reported for the whole machine minus the load
//! generator. That number is meaningful only on an otherwise idle machine.

use procfs::process::{Process, Status};
use procfs::{CpuTime, CurrentSI, KernelStats};

use crate::outcome;
use crate::{Error, Result};

/// Snapshot of the broker's and the machine's counters.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// CPU seconds of the broker, of this process, and of the whole machine.
    broker: f64,
    load: f64,
    machine: f64,
    resident_peak: u64,
    resident: u64,
    context_switches: u64,
    io_calls: Option<u64>,
}

impl Sample {
    /// Reads the counters now. Fails if there is no process `pid`.
    pub fn take(pid: u32) -> Result<Self> {
        let missing = |error| Error::context(format!("cannot inspect process {pid} (is the broker running?)"), error);
        let process = Process::new(pid.cast_signed()).map_err(missing)?;
        let status = process.status().map_err(missing)?;

        // Context switches are counted per thread, and threads may exit during the scan.
        let threads = process.tasks()?.flatten().filter_map(|thread| thread.status().ok());
        Ok(Self {
            broker: process_seconds(&process)?,
            load: process_seconds(&Process::myself()?)?,
            machine: busy_seconds(&KernelStats::current()?.total),
            resident_peak: status.vmhwm.unwrap_or(0) * 1024,
            resident: status.vmrss.unwrap_or(0) * 1024,
            context_switches: threads.map(|status| switches(&status)).sum(),
            io_calls: process.io().ok().map(|io| io.syscr + io.syscw),
        })
    }

    /// The broker's resident memory in bytes.
    pub(crate) fn resident(&self) -> u64 {
        self.resident
    }

    /// Returns the usage between this sample and a later one of the same process.
    pub fn until(&self, later: &Self) -> outcome::Cost {
        let spent = |earlier: f64, later: f64| (later - earlier).max(0.0);
        outcome::Cost {
            cpu_process: spent(self.broker, later.broker),
            cpu_machine: spent(self.machine - self.load, later.machine - later.load),
            resident_peak: later.resident_peak,
            resident: later.resident,
            // The sum can decrease when threads exit.
            context_switches: later.context_switches.saturating_sub(self.context_switches),
            io_calls: self.io_calls.zip(later.io_calls).map(|(earlier, later)| later.saturating_sub(earlier)),
        }
    }
}

/// Measures a broker's resource usage from one moment on. Without a process id, it measures nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CostMeter {
    start: Option<(u32, Sample)>,
}

impl CostMeter {
    /// Takes the first sample. Fails if there is no process `pid`.
    pub(crate) fn start(pid: Option<u32>) -> Result<Self> {
        let Some(pid) = pid else { return Ok(Self { start: None }) };
        Ok(Self { start: Some((pid, Sample::take(pid)?)) })
    }

    /// Returns the usage since the start. Fails if the process has exited.
    pub(crate) fn read(&self) -> Result<Option<outcome::Cost>> {
        let Some((pid, start)) = self.start else { return Ok(None) };
        Ok(Some(start.until(&Sample::take(pid)?)))
    }
}

/// Infers the I/O backend of a local process of any broker from its open descriptors.
pub(crate) fn io_backend(pid: u32) -> Option<&'static str> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let targets: Vec<_> = entries.filter_map(|entry| entry.ok()?.path().read_link().ok()).collect();

    let has = |name: &str| targets.iter().any(|target| target.as_os_str() == name);
    if has("anon_inode:[io_uring]") {
        Some("io_uring")
    } else if has("anon_inode:[eventpoll]") {
        Some("epoll")
    } else {
        None
    }
}

/// Voluntary and involuntary context switches of the calling thread.
pub fn own_context_switches() -> Result<u64> {
    Ok(switches(&Process::myself()?.task_from_tid(nix::unistd::gettid().as_raw())?.status()?))
}

/// CPU steal time of all cores; 0 outside virtual machines.
pub(crate) fn steal_seconds() -> f64 {
    seconds(KernelStats::current().ok().and_then(|stats| stats.total.steal).unwrap_or(0))
}

fn seconds(ticks: u64) -> f64 {
    ticks as f64 / procfs::ticks_per_second() as f64
}

fn process_seconds(process: &Process) -> Result<f64> {
    let stat = process.stat()?;
    Ok(seconds(stat.utime + stat.stime))
}

fn busy_seconds(cpu: &CpuTime) -> f64 {
    seconds(cpu.user + cpu.nice + cpu.system + cpu.irq.unwrap_or(0) + cpu.softirq.unwrap_or(0))
}

fn switches(status: &Status) -> u64 {
    status.voluntary_ctxt_switches.unwrap_or(0) + status.nonvoluntary_ctxt_switches.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    #[test]
    fn busy_time_excludes_idle_iowait_and_steal() {
        let text = b"cpu  100 10 200 9999 888 40 50 7 0 0\nctxt 1\nbtime 1\nprocesses 1\n";
        let stats: KernelStats = procfs::FromReadSI::from_read(&text[..], procfs::current_system_info()).unwrap();
        assert_eq!(busy_seconds(&stats.total), 4.0);
    }

    #[test]
    fn measures_child_process_usage() {
        // Use a single-threaded child: this process loses counts whenever another test's thread exits.
        let echo = "while read -r line; do echo \"$line\"; done";
        let mut child =
            Command::new("sh").args(["-c", echo]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut to = child.stdin.take().unwrap();
        let from = child.stdout.take().unwrap();
        let mut from = BufReader::new(from).lines();
        let mut ask = || {
            to.write_all(b"again\n").unwrap();
            assert_eq!(from.next().unwrap().unwrap(), "again");
        };
        ask();
        let earlier = Sample::take(child.id()).unwrap();
        (0..10).for_each(|_| ask());
        let cost = earlier.until(&Sample::take(child.id()).unwrap());
        drop(to);
        child.wait().unwrap();
        assert!(cost.context_switches > 0, "{cost:?}");
        assert!(cost.resident > 0 && cost.resident_peak >= cost.resident, "{cost:?}");
        assert!(cost.io_calls.is_none_or(|calls| calls >= 10), "{cost:?}");
    }

    #[test]
    fn missing_process_is_an_error() {
        assert!(Sample::take(u32::MAX).unwrap_err().to_string().contains("is the broker running?"));
    }
}
