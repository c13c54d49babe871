//! Worker pool: runs the load generator threads and aggregates their statistics.
//!
//! All workers use the same clock and measurement window. If one fails, all stop, and the partial result is marked as
//! interrupted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::BufWriter;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, SystemTime};

use super::context::Clock;
use super::interval_stats::{BACKLOG, GENERATOR_CPU, GENERATOR_WAIT, IntervalStats, LATE, OVERDUE, Window};
use super::schedule::SECOND;
use super::worker::{ClientTotal, IntervalReport};
use crate::cost::{CostMeter, steal_seconds};
use crate::histogram::IntervalLog;
use crate::outcome::{Cost, Interval};
use crate::{Error, Result};

/// A longer time line is halved by joining neighbouring intervals.
const TIMELINE_INTERVALS_MAX: usize = 2000;

/// Timing, CPU affinity and instrumentation of a run.
#[derive(Clone, Debug)]
pub struct RunConfig {
    /// Unmeasured time at the start.
    pub warm_up: Duration,
    /// Maximum measured time.
    pub duration: Duration,
    /// If set, the load generator ends after the first interval by which each client has this many measured records.
    pub until_records: Option<u64>,
    /// Reporting interval.
    pub interval: Duration,
    /// Core of each worker; workers without an entry are not pinned.
    pub cores: Vec<usize>,
    /// Process whose resource usage is sampled.
    pub broker_pid: Option<u32>,
    /// Path of the `.hlog` interval log.
    pub log: Option<PathBuf>,
}

impl RunConfig {
    fn window(&self) -> Window {
        // The limit keeps sums of times from overflowing.
        let nanoseconds = |duration: Duration| duration.as_nanos().min(u128::from(u64::MAX / 4)) as u64;
        let begins = nanoseconds(self.warm_up);
        Window { begins, ends: begins + nanoseconds(self.duration), interval: nanoseconds(self.interval).max(1) }
    }

    fn create_log(&self) -> Result<Option<IntervalLog<BufWriter<File>>>> {
        let Some(path) = &self.log else { return Ok(None) };
        let failed = |error| Error::context(format!("cannot write to {}", path.display()), error);

        let file = BufWriter::new(File::create(path).map_err(failed)?);
        let log = IntervalLog::begin(file, SystemTime::now() + self.warm_up).map_err(failed)?;
        Ok(Some(log))
    }
}

/// Progress update, emitted once per interval.
#[derive(Clone, Debug)]
pub struct Progress {
    /// False during warm-up.
    pub is_measured: bool,
    /// Interval length.
    pub seconds: f64,
    /// Interval statistics.
    pub interval: Interval,
}

/// Aggregated measurements of a run.
#[derive(Clone, Debug, Default)]
pub struct Measurement {
    /// Totals over the measurement window.
    pub stats: IntervalStats,
    /// Per-interval statistics.
    pub timeline: Vec<Interval>,
    /// Measured duration.
    pub seconds: f64,
    /// Number of workers.
    pub threads: usize,
    /// Broker resource usage.
    pub cost: Option<Cost>,
    /// CPU steal time, in seconds.
    pub steal: f64,
    /// Per-client totals, including warm-up.
    pub served: Vec<ClientTotal>,
    /// The number of acknowledged records that were verified, including those of the warm-up.
    pub verified: u64,
    /// Reason for ending early, if any.
    pub interrupted: Option<String>,
}

/// Runs the workers that `threads` creates, until they finish or `stop` is set.
///
/// Each worker must send an [`IntervalReport`] per interval and on exit, and return when its flag is set or soon after
/// the window ends.
///
/// # Errors
/// If the run fails before measurement starts. Later failures are reported in [`Measurement::interrupted`].
pub fn run_threads<Work>(
    timing: &RunConfig,
    stop: &AtomicBool,
    progress: &mut dyn FnMut(&Progress),
    threads: impl FnOnce(Clock, Window, &Sender<IntervalReport>) -> Result<Vec<Work>>,
) -> Result<Measurement>
where
    Work: FnOnce(&AtomicBool) -> Result<()> + Send,
{
    run_threads_until(timing, &AtomicU64::new(u64::MAX), stop, progress, threads)
}

/// Like [`run_threads`], but the window ends at the time in `ends` if that is earlier.
pub(super) fn run_threads_until<Work: FnOnce(&AtomicBool) -> Result<()> + Send>(
    timing: &RunConfig,
    ends: &AtomicU64,
    stop: &AtomicBool,
    progress: &mut dyn FnMut(&Progress),
    threads: impl FnOnce(Clock, Window, &Sender<IntervalReport>) -> Result<Vec<Work>>,
) -> Result<Measurement> {
    let window = timing.window();
    let (sender, reports) = channel();
    let clock = Clock::start();
    let workers = threads(clock, window, &sender)?;
    // The channel must disconnect when the last worker exits.
    drop(sender);

    let measured = Measurement { threads: workers.len(), ..Measurement::default() };
    let mut aggregator = Aggregator {
        window,
        ends,
        timeline: Timeline::default(),
        open: BTreeMap::new(),
        measured,
        log: timing.create_log()?,
    };
    let abort = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (index, work) in workers.into_iter().enumerate() {
            let core = timing.cores.get(index).copied();
            threads.push(scope.spawn(move || {
                let result = pin(core).and_then(|()| work(abort));
                if result.is_err() {
                    abort.store(true, Ordering::Relaxed);
                }
                result
            }));
        }

        let collected = aggregator.collect(&reports, &clock, timing.broker_pid, stop, abort, progress);
        abort.store(true, Ordering::Relaxed);
        for thread in threads {
            if let Err(error) = thread.join().expect("worker panicked") {
                aggregator.measured.interrupted = Some(error.to_string());
                break;
            }
        }
        collected
    })?;

    let measured = Measurement { timeline: aggregator.timeline.intervals, ..aggregator.measured };
    if measured.seconds == 0.0
        && let Some(reason) = measured.interrupted
    {
        return Err(Error::Aborted(reason));
    }
    Ok(measured)
}

/// Pins the calling thread to `core`, if given, and minimizes its timer slack.
pub fn pin(core: Option<usize>) -> Result<()> {
    // Best effort: the default slack would add up to 50 µs to measured latencies.
    let _ = nix::sys::prctl::set_timerslack(1);
    match core {
        Some(id) if !core_affinity::set_for_current(core_affinity::CoreId { id }) => {
            Err(Error::Options(format!("cannot pin the load generator to core {id}; choose another with --pin")))
        }
        _ => Ok(()),
    }
}

/// Resource counters at the start of the measurement window.
struct StartUsage {
    meter: CostMeter,
    steal: f64,
}

/// A time line of bounded size.
#[derive(Default)]
struct Timeline {
    intervals: Vec<Interval>,
    /// The number of reporting intervals so far.
    count: usize,
    /// Each entry covers 2 to this power of them.
    halvings: u32,
}

impl Timeline {
    fn push(&mut self, interval: Interval) {
        if self.count >> self.halvings == TIMELINE_INTERVALS_MAX {
            self.halvings += 1;
            let mut old = std::mem::take(&mut self.intervals).into_iter();
            while let (Some(mut first), Some(second)) = (old.next(), old.next()) {
                first.add(&second);
                self.intervals.push(first);
            }
        }

        match self.intervals.get_mut(self.count >> self.halvings) {
            Some(last) => last.add(&interval),
            None => self.intervals.push(interval),
        }
        self.count += 1;
    }
}

/// Merges the workers' interval reports.
struct Aggregator<'a> {
    window: Window,
    ends: &'a AtomicU64,
    timeline: Timeline,
    /// Incomplete intervals: number of reports received, and their sum.
    open: BTreeMap<i64, (usize, IntervalStats)>,
    measured: Measurement,
    log: Option<IntervalLog<BufWriter<File>>>,
}

impl Aggregator<'_> {
    /// Receives reports until all workers have exited, and samples resource usage at both ends of the window.
    fn collect(
        &mut self,
        reports: &Receiver<IntervalReport>,
        clock: &Clock,
        broker_pid: Option<u32>,
        stop: &AtomicBool,
        abort: &AtomicBool,
        progress: &mut dyn FnMut(&Progress),
    ) -> Result<()> {
        let mut start_usage = None;
        let mut ended_at = None;
        loop {
            let now = clock.now();
            self.window.ends = self.window.ends.min(self.ends.load(Ordering::SeqCst));
            if now >= self.window.begins && start_usage.is_none() {
                start_usage = Some(StartUsage { meter: CostMeter::start(broker_pid)?, steal: steal_seconds() });
            }
            if now >= self.window.ends && ended_at.is_none() {
                ended_at = Some(self.window.ends);
                self.record_usage(start_usage.as_ref());
            }
            if stop.load(Ordering::Relaxed) && !abort.swap(true, Ordering::Relaxed) {
                self.measured.interrupted = Some(Error::Interrupted.to_string());
            }

            let next = [self.window.begins, self.window.ends].into_iter().find(|at| *at > now).unwrap_or(u64::MAX);
            match reports.recv_timeout(Duration::from_nanos((next - now).min(SECOND / 10))) {
                Ok(report) => self.add_report(report, clock.now(), progress),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }

        let now = clock.now();
        if ended_at.is_none() {
            self.record_usage(start_usage.as_ref());
        }
        let end = ended_at.unwrap_or(now);
        self.measured.seconds = end.saturating_sub(self.window.begins) as f64 / SECOND as f64;

        for (interval, (_, stats)) in std::mem::take(&mut self.open) {
            self.close(interval, &stats, if interval == LATE { now } else { end }, progress);
        }
        Ok(())
    }

    /// Takes the final resource sample. If the broker has exited, the clients report that error.
    fn record_usage(&mut self, start: Option<&StartUsage>) {
        let Some(start) = start else { return };
        self.measured.steal = steal_seconds() - start.steal;
        self.measured.cost = start.meter.read().unwrap_or(None);
    }

    fn add_report(&mut self, report: IntervalReport, now: u64, progress: &mut dyn FnMut(&Progress)) {
        // A worker may begin another interval before it learns of an earlier end.
        self.window.ends = self.window.ends.min(self.ends.load(Ordering::SeqCst));
        let is_late = self.window.end_of(report.interval - 1) >= self.window.ends;

        let (count, stats) = self.open.entry(if is_late { LATE } else { report.interval }).or_default();
        *count += 1;
        stats.add(&report.stats);
        self.measured.served.extend(report.served);

        if *count == self.measured.threads && !is_late {
            let stats = std::mem::take(stats);
            self.open.remove(&report.interval);
            self.close(report.interval, &stats, self.window.end_of(report.interval).min(now), progress);
        }
    }

    /// Finalizes an interval and reports progress.
    fn close(&mut self, interval: i64, stats: &IntervalStats, end: u64, progress: &mut dyn FnMut(&Progress)) {
        let seconds = |nanoseconds: u64| nanoseconds as f64 / SECOND as f64;
        if interval == LATE {
            // Responses after the window count towards latency but not throughput.
            let mut late = IntervalStats {
                times: stats.times.clone(),
                longest_gap: stats.longest_gap,
                ..IntervalStats::default()
            };
            late.count(OVERDUE, stats.counter(OVERDUE));
            self.write_log(&late, self.window.ends.min(end), end);
            self.measured.stats.add(&late);
            return;
        }

        let begin = if interval == i64::MIN { 0 } else { self.window.end_of(interval - 1) };
        let update = Progress {
            is_measured: interval >= 0,
            seconds: seconds(end.saturating_sub(begin)),
            interval: Interval {
                until: seconds(end) - seconds(self.window.begins),
                records_in: stats.input.records,
                records_out: stats.output.records,
                latencies: stats.percentiles(),
                backlog: stats.counter(BACKLOG),
                events: stats.events.clone(),
            },
        };
        progress(&update);

        if interval >= 0 {
            self.write_log(stats, begin, end);
            self.measured.stats.add(stats);
            self.timeline.push(update.interval);
        }
    }

    /// Appends to the interval log, if enabled.
    fn write_log(&mut self, stats: &IntervalStats, begin: u64, end: u64) {
        let since = Duration::from_nanos(begin.saturating_sub(self.window.begins));
        let length = Duration::from_nanos(end.saturating_sub(begin));
        for (name, times) in &stats.times {
            if let Some(log) = &mut self.log
                && let Err(error) = log.interval(name, since, length, times)
            {
                self.log = None;
                self.measured.interrupted = Some(Error::context("cannot write the latency log", error).to_string());
            }
        }
    }
}

impl Measurement {
    /// Mean CPU utilization of the workers. Near 1, the load generator is the bottleneck.
    pub fn generator_utilization(&self) -> f64 {
        self.share_of_workers(GENERATOR_CPU)
    }

    /// Like [`Self::generator_utilization`], with the time that the workers waited for a core that they share.
    pub(crate) fn generator_demand(&self) -> f64 {
        self.generator_utilization() + self.share_of_workers(GENERATOR_WAIT)
    }

    fn share_of_workers(&self, counter: &'static str) -> f64 {
        self.stats.counter(counter) as f64 / SECOND as f64 / (self.seconds.max(1e-9) * self.threads.max(1) as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_line_of_a_day_is_bounded_and_keeps_totals_and_spikes() {
        let mut timeline = Timeline::default();
        for second in 1..=86_400 {
            let latencies = [("ack".to_owned(), [if second == 777 { 900 } else { 1 }; 4])].into();
            timeline.push(Interval { until: f64::from(second), records_in: 10, latencies, ..Interval::default() });
        }

        let intervals = timeline.intervals;
        assert_eq!(intervals.len(), 86_400 / 64);
        assert!(intervals.iter().all(|interval| interval.records_in == 640));
        assert_eq!((intervals[12].until, intervals[12].latencies["ack"]), (832.0, [900; 4]));
    }

    #[test]
    fn utilization_counts_only_started_workers() {
        let timing = RunConfig {
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(3600),
            until_records: None,
            interval: Duration::from_secs(1),
            // More cores than workers.
            cores: vec![0, 0, 0, 0],
            broker_pid: None,
            log: None,
        };
        let busy = |reports: &Sender<IntervalReport>| {
            let reports = reports.clone();
            move |_: &AtomicBool| {
                let mut stats = IntervalStats::default();
                stats.count(GENERATOR_CPU, SECOND);
                reports.send(IntervalReport { interval: 0, stats, served: Vec::new() }).map_err(Error::other)
            }
        };
        let threads = |_, _, reports: &Sender<IntervalReport>| Ok(vec![busy(reports), busy(reports)]);
        let mut measured = run_threads(&timing, &AtomicBool::new(false), &mut |_| {}, threads).unwrap();
        measured.seconds = 1.0;
        assert_eq!((measured.threads, measured.generator_utilization()), (2, 1.0));
    }
}
