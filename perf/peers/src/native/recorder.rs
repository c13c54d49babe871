//! Statistics of the native-protocol clients, reported once per interval.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;

use corelog_perf::load::context::{ACK, Clock, END_TO_END};
use corelog_perf::load::interval_stats::{GENERATOR_CPU, GRACE_PERIOD, IntervalStats, OVERDUE, Window};
use corelog_perf::load::schedule::{Due, SECOND};
use corelog_perf::load::worker::IntervalReport;
use corelog_perf::{Error, Result};
use nix::time::ClockId;
use tokio::time::sleep;

use crate::phase::RECORD_BYTES;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Records throughput and latency for all clients on the thread.
pub struct Recorder {
    clock: Clock,
    window: Window,
    reports: Sender<IntervalReport>,
    stats: RefCell<IntervalStats>,
    interval: Cell<i64>,
    cpu: Cell<u64>,
    acknowledged: Cell<u64>,
    arrived: Cell<u64>,
}

impl Recorder {
    /// Creates an empty recorder.
    pub fn new(clock: Clock, window: Window, reports: Sender<IntervalReport>) -> Self {
        Self {
            clock,
            window,
            reports,
            stats: RefCell::default(),
            interval: Cell::new(window.interval_of(0)),
            cpu: Cell::new(cpu_time()),
            acknowledged: Cell::new(0),
            arrived: Cell::new(0),
        }
    }

    /// Nanoseconds since the run started.
    pub fn now(&self) -> u64 {
        self.clock.now()
    }

    /// Nanoseconds until the measurement window ends.
    pub fn left(&self) -> u64 {
        self.window.ends.saturating_sub(self.now())
    }

    /// End of the measurement window.
    pub fn ends(&self) -> u64 {
        self.window.ends
    }

    /// Whether the measurement window has ended.
    pub fn is_over(&self) -> bool {
        self.left() == 0
    }

    /// Records the acknowledgement of a batch.
    pub fn acknowledged(&self, due: Due) {
        let now = self.now();
        let mut stats = self.stats.borrow_mut();
        stats.input.records += due.count;
        stats.input.bytes += due.count * RECORD_BYTES as u64;
        stats.time(&self.window, ACK, due, now);
        self.acknowledged.set(self.acknowledged.get() + due.count);
    }

    /// Records the time waited so far as the latency of an unacknowledged batch.
    pub fn record_abandoned(&self, due: Due) {
        let mut stats = self.stats.borrow_mut();
        let now = self.now();
        stats.time(&self.window, ACK, due, now);
        stats.count(OVERDUE, due.count);
        // If consumers are running, they have waited at least as long.
        if self.arrived.get() > 0 {
            stats.time(&self.window, END_TO_END, due, now);
        }
    }

    /// Counts a consumed record.
    pub fn seen(&self, record: &[u8]) {
        let mut stats = self.stats.borrow_mut();
        stats.output.records += 1;
        stats.output.bytes += record.len() as u64;
    }

    /// Counts a consumed record and its end-to-end latency since the scheduled send time `due`.
    pub fn arrived(&self, record: &[u8], due: u64) {
        self.seen(record);
        let now = self.now();
        self.stats.borrow_mut().time(&self.window, END_TO_END, Due::now(due, 1), now);
        self.arrived.set(self.arrived.get() + 1);
    }

    /// Waits until all acknowledged records are consumed. Fails after the grace period.
    pub async fn await_delivery(&self) -> Result<()> {
        let start_time = self.now();
        while self.arrived.get() < self.acknowledged.get() {
            if self.now() > start_time + GRACE_PERIOD {
                let missing = self.acknowledged.get() - self.arrived.get();
                return Err(Error::Timeout(format!(
                    "{missing} acknowledged records did not arrive within {} s",
                    GRACE_PERIOD / SECOND
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Reports at the end of each interval until `abort` is set.
    pub async fn report_periodically(&self, abort: &AtomicBool) {
        while !abort.load(Ordering::Relaxed) {
            let interval = self.window.interval_of(self.now());
            if interval != self.interval.get() {
                self.report_interval();
                self.interval.set(interval);
            }
            let end = Duration::from_nanos(self.window.end_of(interval).saturating_sub(self.now()));
            sleep(end.min(POLL_INTERVAL)).await;
        }
    }

    /// Sends and resets the current statistics.
    pub fn report_interval(&self) {
        let cpu = cpu_time();
        let mut stats = self.stats.take();
        stats.count(GENERATOR_CPU, cpu - self.cpu.replace(cpu));
        // The receiver is gone if the run was aborted.
        let _ = self.reports.send(IntervalReport { interval: self.interval.get(), stats, served: Vec::new() });
    }
}

/// CPU time of this process, in nanoseconds: clients may have threads of their own.
fn cpu_time() -> u64 {
    let time = ClockId::CLOCK_PROCESS_CPUTIME_ID.now().expect("process CPU clock is available");
    time.tv_sec() as u64 * SECOND + time.tv_nsec() as u64
}
