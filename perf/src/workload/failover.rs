//! Fail-over workload: produces at a fixed rate through a fault and measures the longest gap per partition.
//!
//! Unlike the load generator's producers, this one is a complete idempotent client that retries and follows leaders.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::driver::Driver;
use corelog_client::producer::Delivery;
use corelog_client::wire::record_batch::NewRecord;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, GENERATOR_CPU_PERCENT, outcome, with_topic};
use crate::child::spawn_shell;
use crate::load::CLIENT_ID;
use crate::load::context::{ACK, Clock};
use crate::load::interval_stats::{IntervalStats, Window};
use crate::load::schedule::{Due, SECOND, Schedule};
use crate::load::worker::IntervalReport;
use crate::load::worker_pool::{RunConfig, run_threads};
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Reporting interval, short enough to show a fast fail-over.
const INTERVAL: Duration = Duration::from_millis(200);

const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time that `--until-recovered` keeps measuring after the recovery, in nanoseconds.
const AFTER_RECOVERY: u64 = 2 * SECOND;

const VALUE: [u8; 200] = [b'x'; 200];

/// Options of `corelog bench failover`.
#[derive(Clone, Debug, Args)]
pub struct Failover {
    /// Shell command that causes the fault, such as "kill -9 4711" [default: none, for an external fault]
    #[arg(long, value_name = "COMMAND")]
    fault: Option<String>,
    /// Time of the fault after the warm-up
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = clap::value_parser!(u32).range(0..=86_400))]
    fault_at: u32,
    /// End before --duration, two seconds after the fault is over and every partition has acknowledged a record
    #[arg(long)]
    until_recovered: bool,
    /// Total 200-byte records per second, sent to the partitions in turn with acks=all
    #[arg(long, value_name = "RECORDS", default_value = "400", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

impl Failover {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        self.run_with(bench, || {
            let Some(command) = &self.fault else { return Ok(()) };
            let status = spawn_shell(command)?.wait().map_err(Error::other)?;
            if !status.success() {
                return Err(Error::Process(format!("--fault command failed with {status}")));
            }
            Ok(())
        })
    }

    /// Like [`Self::run`], with `fault` instead of `--fault`. It runs on a thread of its own.
    pub fn run_with(&self, bench: &mut Bench<'_>, fault: impl FnOnce() -> Result<()> + Send) -> Result<Outcome> {
        let timing = RunConfig { interval: INTERVAL, ..self.run.timing()? };
        let fault_at = Duration::from_secs(self.fault_at.into());
        if fault_at >= timing.duration {
            return Err(Error::Options("--fault-at must be less than --duration".to_owned()));
        }

        with_topic(bench, &self.topic, |bench, topic| {
            let driver = connect(bench, topic)?;
            let is_fault_over = &AtomicBool::new(false);
            let is_run_over = AtomicBool::new(false);
            let (measured, fault_result) = std::thread::scope(|scope| {
                let injector = scope.spawn(|| {
                    if !sleep_unless(timing.warm_up + fault_at, &is_run_over) {
                        return Ok(());
                    }
                    let result = fault();
                    is_fault_over.store(self.until_recovered, Ordering::Relaxed);
                    result
                });

                let measured = run_threads(&timing, bench.stop, bench.progress, |clock, window, reports| {
                    let probe = Probe::new(driver, topic, self.rate, clock, window);
                    let reports = reports.clone();
                    Ok(vec![move |abort: &AtomicBool| probe.work(&reports, is_fault_over, abort)])
                });
                is_run_over.store(true, Ordering::Relaxed);
                (measured, injector.join().expect("the fault thread panicked"))
            });
            fault_result?;

            let recorded = RecordedOptions::default()
                .with("rate", self.rate)
                .with("partitions", topic.leaders.len())
                .with("fault-at", self.fault_at);
            let mut outcome = outcome("failover", &self.run, recorded, measured?);
            outcome.metrics.remove(GENERATOR_CPU_PERCENT);
            Ok(outcome)
        })
    }
}

/// Sleeps for `time`. Returns false if it was cancelled first.
fn sleep_unless(time: Duration, is_cancelled: &AtomicBool) -> bool {
    let start_time = Instant::now();
    while let Some(remaining) = time.checked_sub(start_time.elapsed()) {
        if is_cancelled.load(Ordering::Relaxed) {
            return false;
        }
        sleep(remaining.min(POLL_INTERVAL));
    }
    true
}

/// Connects a producer that does not linger and knows the topic's partitions.
fn connect(bench: &Bench<'_>, topic: &Topic) -> Result<Driver> {
    let mut config = bench.client_config();
    CLIENT_ID.clone_into(&mut config.client_id);
    config.producer.linger = Duration::ZERO;
    config.producer.delivery_timeout = DELIVERY_TIMEOUT;

    let mut driver = Driver::new(config);
    driver.client_mut().0.track_topic(&topic.name);
    let known = driver.until(DELIVERY_TIMEOUT, |client| {
        client.refresh_metadata();
        client.metadata().partition_count(&topic.name).filter(|count| *count >= topic.leaders.len())
    });
    if known.is_none() {
        return Err(Error::Timeout(format!("no metadata for topic {}", topic.name)));
    }
    Ok(driver)
}

/// Queues a record, and returns false if the buffer is full.
fn enqueue(driver: &mut Driver, topic: &Topic, partition: usize, timestamp: i64, token: u64) -> bool {
    let record = NewRecord { timestamp, value: Some(&VALUE), ..Default::default() };
    let (client, now) = driver.client_mut();
    client.produce(now, &topic.name, Some(partition as i32), &record, token).is_ok()
}

fn base_offset(delivery: &Delivery) -> Result<i64> {
    delivery.result.clone().map_err(|error| Error::context(format!("partition {}", delivery.partition), error))
}

/// Calls `start`, writes one record to every partition, and returns the time until all are acknowledged.
pub(crate) fn write_to_all(bench: &Bench<'_>, topic: &Topic, start: impl FnOnce()) -> Result<Duration> {
    let mut driver = connect(bench, topic)?;
    let clock = Clock::start();
    start();

    let mut queued = 0;
    while queued < topic.leaders.len() || !driver.client().is_drained() {
        while queued < topic.leaders.len() && enqueue(&mut driver, topic, queued, clock.wall_ms(0), 0) {
            queued += 1;
        }
        driver.poll(POLL_INTERVAL);
        while let Some(delivery) = driver.client_mut().0.take_delivery() {
            base_offset(&delivery)?;
        }

        if bench.is_stopped() {
            return Err(Error::Interrupted);
        }
        if u128::from(clock.now()) > 2 * DELIVERY_TIMEOUT.as_nanos() {
            return Err(Error::Timeout("not all partitions acknowledged a record".to_owned()));
        }
    }
    Ok(Duration::from_nanos(clock.now()))
}

/// The latest acknowledgement of a partition.
#[derive(Clone, Copy)]
struct Acknowledged {
    at: u64,
    /// Scheduled send time of the last record.
    due: u64,
    next_offset: i64,
}

struct Partition {
    schedule: Schedule,
    /// Unacknowledged records. Later ones wait for them, so that an outage leaves a few large batches to catch up on.
    outstanding: u64,
    latest: Option<Acknowledged>,
}

impl Partition {
    /// Whether a record that was due at or after `time` has been acknowledged.
    fn has_recovered_since(&self, time: u64) -> bool {
        self.latest.is_some_and(|latest| latest.due >= time)
    }

    /// Whether all records that are due before `ends` have been acknowledged.
    fn is_done(&self, ends: u64) -> bool {
        self.outstanding == 0 && self.schedule.due_at(0) >= ends
    }
}

struct Probe<'a> {
    driver: Driver,
    topic: &'a Topic,
    clock: Clock,
    window: Window,
    stats: IntervalStats,
    partitions: Vec<Partition>,
}

impl<'a> Probe<'a> {
    fn new(driver: Driver, topic: &'a Topic, rate: u64, clock: Clock, window: Window) -> Self {
        let clients = topic.leaders.len() as u64;
        let partition = |client| {
            let schedule = Schedule { rate, clients, client, begins: 0, linger: 0, taken: 0 };
            Partition { schedule, outstanding: 0, latest: None }
        };
        let partitions = (0..clients).map(partition).collect();
        Self { driver, topic, clock, window, stats: IntervalStats::default(), partitions }
    }

    fn work(mut self, reports: &Sender<IntervalReport>, is_fault_over: &AtomicBool, abort: &AtomicBool) -> Result<()> {
        let mut interval = self.window.interval_of(0);
        let mut fault_over_at = None;
        let mut ends = self.window.ends;
        loop {
            let result = self.poll(ends);
            let now = self.clock.now();
            if is_fault_over.load(Ordering::Relaxed) {
                let since = *fault_over_at.get_or_insert(now);
                if self.partitions.iter().all(|partition| partition.has_recovered_since(since)) {
                    ends = ends.min(now + AFTER_RECOVERY);
                }
            }

            let is_done = now >= ends && self.partitions.iter().all(|partition| partition.is_done(ends));
            let is_last = is_done || result.is_err() || abort.load(Ordering::Relaxed);
            if is_last || self.window.interval_of(now) != interval {
                // The receiver is gone if the run was aborted.
                let _ =
                    reports.send(IntervalReport { interval, stats: std::mem::take(&mut self.stats), served: vec![] });
                interval = self.window.interval_of(now);
            }
            if is_last {
                return result;
            }
        }
    }

    /// Sends the records that are due before `ends` and processes acknowledgements.
    fn poll(&mut self, ends: u64) -> Result<()> {
        let now = self.clock.now();
        let mut wait = POLL_INTERVAL;
        for (index, partition) in self.partitions.iter_mut().enumerate().filter(|(_, state)| state.outstanding == 0) {
            while let due = partition.schedule.due_at(0)
                && due < ends
            {
                if due > now {
                    wait = wait.min(Duration::from_nanos(due - now));
                    break;
                }
                if !enqueue(&mut self.driver, self.topic, index, self.clock.wall_ms(now), due) {
                    break;
                }
                partition.schedule.take(1);
                partition.outstanding += 1;
            }
        }

        self.driver.poll(wait);
        while let Some(delivery) = self.driver.client_mut().0.take_delivery() {
            self.record(&delivery)?;
        }
        Ok(())
    }

    fn record(&mut self, delivery: &Delivery) -> Result<()> {
        let now = self.clock.now();
        let offset = base_offset(delivery)?;
        let records = delivery.tokens.len() as u64;
        let due = delivery.tokens.last().copied().unwrap_or(now);
        let latest = Acknowledged { at: now, due, next_offset: offset.saturating_add_unsigned(records) };

        let partition = &mut self.partitions[delivery.partition as usize];
        partition.outstanding -= records;
        if let Some(previous) = partition.latest.replace(latest) {
            // The offset of a deduplicated retry may be unknown.
            if (0..previous.next_offset).contains(&offset) {
                return Err(Error::Verification(format!(
                    "acknowledged records are lost: offset {offset} of partition {} was assigned twice",
                    delivery.partition
                )));
            }

            // The part of a gap that lies in the warm-up does not count.
            let gap = now.saturating_sub(previous.at.max(self.window.begins));
            self.stats.longest_gap = self.stats.longest_gap.max(gap);
        }

        self.stats.input.records += records;
        self.stats.input.bytes += records * VALUE.len() as u64;
        for due in &delivery.tokens {
            self.stats.time(&self.window, ACK, Due::now(*due, 1), now);
        }
        Ok(())
    }
}
