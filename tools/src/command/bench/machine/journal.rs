//! Sequential synced-write benchmark that mimics the journal.
//!
//! The file is preallocated and zeroed to avoid filesystem metadata updates. Writes use `O_DIRECT` and `RWF_DSYNC`.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use corelog_engine::runtime::bare::BareRing;
use corelog_perf::histogram::encode;
use corelog_perf::outcome::{Latency, Outcome, Traffic};
use corelog_perf::{Error, Result};
use hdrhistogram::Histogram;
use nix::fcntl::{FallocateFlags, OFlag, fallocate};

use super::{CpuMeter, MachineLimits, pin_to_core};

/// Same size as a journal file.
const FILE_BYTES: u64 = 64 << 20;
/// Upper bound of the latency histogram, in nanoseconds.
const LATENCY_MAX: u64 = 60_000_000_000;

/// Parameters of one write loop.
pub(super) struct Case {
    pub(super) name: &'static str,
    size: usize,
    /// Queue depth.
    depth: usize,
}

pub(super) const CASES: &[Case] = &[
    Case { name: "machine, synced 64 KiB", size: 64 << 10, depth: 1 },
    Case { name: "machine, synced 64 KiB, depth 4", size: 64 << 10, depth: 4 },
    Case { name: "machine, synced 256 KiB", size: 256 << 10, depth: 1 },
    Case { name: "machine, synced 256 KiB, depth 4", size: 256 << 10, depth: 4 },
];

/// Preallocated file, deleted on drop.
pub(super) struct PreparedFile {
    path: PathBuf,
}

impl PreparedFile {
    pub(super) fn create(dir: &Path) -> Result<Self> {
        let path = dir.join(format!("corelog-bench-{}.journal", std::process::id()));
        let to_error = Error::at_path(&path);
        let mut file = File::create_new(&path).map_err(&to_error)?;
        let prepared = Self { path: path.clone() };

        fallocate(&file, FallocateFlags::empty(), 0, FILE_BYTES as i64).map_err(|error| to_error(error.into()))?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..FILE_BYTES >> 20 {
            file.write_all(&zeros).map_err(&to_error)?;
        }
        file.sync_all().map_err(&to_error)?;
        Ok(prepared)
    }
}

impl Drop for PreparedFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

pub(super) fn measure(limits: &MachineLimits, stop: &AtomicBool, file: &PreparedFile, case: &Case) -> Result<Outcome> {
    // Use a new thread to leave the caller's CPU affinity unchanged.
    let measured = std::thread::scope(|threads| threads.spawn(|| run(limits, stop, &file.path, case)).join());
    measured.expect("loop thread panicked")
}

fn run(limits: &MachineLimits, stop: &AtomicBool, path: &Path, case: &Case) -> Result<Outcome> {
    pin_to_core(limits.pin);
    let to_error = Error::at_path(path);
    let open = |flags: OFlag| OpenOptions::new().write(true).custom_flags(flags.bits()).open(path);
    // Like the broker, fall back to buffered writes.
    let file = open(OFlag::O_DIRECT).or_else(|_| open(OFlag::empty())).map_err(&to_error)?;
    let mut ring = BareRing::new(file.into(), case.depth, case.size).map_err(&to_error)?;

    let mut latencies = Histogram::<u64>::new_with_bounds(1, LATENCY_MAX, 3).expect("valid bounds");
    let mut outcome = limits.outcome(case.name, "write", case.size);
    outcome.durability = "on stable storage".to_owned();
    outcome.options.insert("depth".to_owned(), case.depth.to_string());

    let mut offsets = (0..FILE_BYTES / case.size as u64).map(|block| block * case.size as u64).cycle();
    let mut next_offset = || offsets.next().expect("cycle is infinite");

    let meter = CpuMeter::begin()?;
    let start_time = Instant::now();
    let mut started = vec![start_time; case.depth];
    for (buffer, at) in started.iter_mut().enumerate() {
        *at = Instant::now();
        ring.write_durably(buffer, next_offset());
    }

    let mut traffic = Traffic::default();
    let mut in_flight = case.depth;
    while in_flight > 0 {
        let (buffer, bytes) = ring.wait().map_err(&to_error)?;
        if bytes != case.size {
            return Err(Error::Aborted(format!("{}: short write: {bytes} of {} bytes", path.display(), case.size)));
        }
        latencies.saturating_record(u64::try_from(started[buffer].elapsed().as_nanos()).unwrap_or(u64::MAX));
        traffic.records += 1;
        traffic.bytes += bytes as u64;

        if limits.should_continue(start_time, stop) {
            started[buffer] = Instant::now();
            ring.write_durably(buffer, next_offset());
        } else {
            in_flight -= 1;
        }
    }

    outcome.seconds = start_time.elapsed().as_secs_f64();
    outcome.cost = Some(meter.end()?);
    outcome.input = traffic;
    outcome.latencies = vec![Latency { name: "write".to_owned(), histogram: encode(&latencies) }];
    Ok(outcome)
}
