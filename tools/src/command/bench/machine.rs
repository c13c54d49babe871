//! `corelog bench machine`: single-core receive, send and synced-write throughput of bare I/O loops.
//!
//! The loop and the other end of its loopback socket run on separate cores if possible. CPU time is reported for the
//! loop's thread, and for the whole machine minus the other end.

mod journal;
mod sockets;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_engine::runtime::backend::IoBackend;
use corelog_engine::runtime::clock::thread_cpu_us;
use corelog_perf::cost::{Sample, own_context_switches};
use corelog_perf::machine::{LOOP, WORKLOAD, unix_time};
use corelog_perf::outcome::{Cost, Machine, Outcome};
use corelog_perf::{Error, Result};

/// Options of `corelog bench machine`.
#[derive(Clone, Debug, Args)]
pub(super) struct MachineLimits {
    /// Directory on the disk to measure; holds a temporary 64 MiB file
    #[arg(long = "dir", value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Duration of each loop, in seconds or with a unit (500ms, 2m)
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = seconds)]
    duration: Duration,
    /// Core to pin the loops to; the other end of a socket uses the next core
    #[arg(long, value_name = "CORE", default_value_t = 0)]
    pin: usize,
}

fn seconds(text: &str) -> Result<Duration> {
    let duration = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => humantime::parse_duration(text).ok(),
    };
    let duration = duration.filter(|duration| (0.01..=3600.0).contains(&duration.as_secs_f64()));
    duration.ok_or_else(|| Error::Options("expected a duration between 0.01 and 3600 seconds".to_owned()))
}

impl MachineLimits {
    /// Runs each loop until done or `stop` is set, passing its name to the callback first. On error, `outcomes` holds
    /// the completed loops.
    pub(super) fn run(
        &self,
        stop: &AtomicBool,
        mut on_start: impl FnMut(&str),
        outcomes: &mut Vec<Outcome>,
    ) -> Result<()> {
        let file = journal::PreparedFile::create(&self.dir)?;
        let sockets = sockets::CASES.iter().map(Case::Socket);
        for case in sockets.chain(journal::CASES.iter().map(Case::Journal)) {
            on_start(case.name());
            let mut outcome = match case {
                Case::Socket(case) => sockets::measure(self, stop, case)?,
                Case::Journal(case) => journal::measure(self, stop, &file, case)?,
            };

            let is_stopped = stop.load(Ordering::Relaxed);
            outcome.interrupted = is_stopped.then(|| Error::Interrupted.to_string());
            outcomes.push(outcome);
            if is_stopped {
                break;
            }
        }
        Ok(())
    }

    fn should_continue(&self, started: Instant, stop: &AtomicBool) -> bool {
        started.elapsed() < self.duration && !stop.load(Ordering::Relaxed)
    }

    fn outcome(&self, name: &str, bare_loop: &str, size: usize) -> Outcome {
        let options = [(LOOP, bare_loop.to_owned()), ("size", size.to_string()), ("pin", self.pin.to_string())];
        Outcome {
            name: name.to_owned(),
            workload: WORKLOAD.to_owned(),
            broker: "bare loop".to_owned(),
            started_ms: i64::try_from(unix_time().as_millis()).unwrap_or(i64::MAX),
            io_backend: IoBackend::detect().to_string(),
            machine: Machine::detect(),
            options: options.map(|(key, value)| (key.to_owned(), value)).into(),
            ..Outcome::default()
        }
    }
}

#[derive(Clone, Copy)]
enum Case {
    Socket(&'static sockets::Case),
    Journal(&'static journal::Case),
}

impl Case {
    fn name(self) -> &'static str {
        match self {
            Self::Socket(case) => case.name,
            Self::Journal(case) => case.name,
        }
    }
}

/// Measures the CPU usage of the calling thread.
struct CpuMeter {
    sample: Sample,
    thread_us: u64,
    context_switches: u64,
}

impl CpuMeter {
    fn begin() -> Result<Self> {
        let sample = Sample::take(std::process::id())?;
        let context_switches = own_context_switches()?;
        Ok(Self { sample, thread_us: thread_cpu_us(), context_switches })
    }

    fn end(&self) -> Result<Cost> {
        let thread = (thread_cpu_us() - self.thread_us) as f64 / 1e6;
        let process = self.sample.until(&Sample::take(std::process::id())?);
        Ok(Cost {
            cpu_process: thread,
            // `cpu_machine` excludes this whole process, so add the loop's thread back.
            cpu_machine: process.cpu_machine + thread,
            context_switches: own_context_switches()? - self.context_switches,
            ..Cost::default()
        })
    }
}

/// Pins the calling thread to the `core`-th available core, wrapping around.
fn pin_to_core(core: usize) {
    if let Some(cores) = core_affinity::get_core_ids().filter(|cores| !cores.is_empty()) {
        // Failure only makes the results noisier.
        core_affinity::set_for_current(cores[core % cores.len()]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use corelog_perf::run::Run;

    #[test]
    fn every_loop_moves_bytes_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let limits = MachineLimits { dir: dir.path().to_owned(), duration: Duration::from_millis(50), pin: 0 };
        let mut started = Vec::new();
        let mut outcomes = Vec::new();
        limits.run(&AtomicBool::new(false), |name| started.push(name.to_owned()), &mut outcomes).unwrap();
        assert_eq!(outcomes.iter().map(|outcome| outcome.name.clone()).collect::<Vec<_>>(), started);
        for outcome in outcomes {
            assert!(outcome.traffic().bytes > 0 && outcome.seconds >= 0.05, "{outcome:?}");
            let is_write = outcome.options[LOOP] == "write";
            assert_eq!(Run::new(outcome).unwrap().latency("write").is_some(), is_write);
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn stops_on_interrupt() {
        let dir = tempfile::tempdir().unwrap();
        let limits = MachineLimits { dir: dir.path().to_owned(), duration: Duration::from_secs(3600), pin: 0 };
        let stop = AtomicBool::new(false);
        let mut outcomes = Vec::new();
        limits.run(&stop, |_| stop.store(true, Ordering::Relaxed), &mut outcomes).unwrap();
        assert!(matches!(&outcomes[..], [only] if only.interrupted.is_some()), "{outcomes:?}");
    }
}
