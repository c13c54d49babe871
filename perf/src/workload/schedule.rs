//! Schedule workload: fills a schedule with records that are due at a fixed rate, and measures how late they reach a
//! consumer of its target. The clocks of the broker and of this machine must agree.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use corelog_client::consumer::{Position, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::producer::EnqueueError;
use corelog_client::wire::record_batch::{NewRecord, Record};
use corelog_client::wire::schedule::{DELIVER_AT_HEADER, ID_HEADER, TARGET_CONFIG};
use hdrhistogram::Histogram;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::cost::CostMeter;
use crate::load::interval_stats::histogram;
use crate::load::worker_pool::Measurement;
use crate::machine::unix_time;
use crate::outcome::{Outcome, Traffic};
use crate::{Error, Result};

/// The rate of filling that the default `--lead` allows for, in records per second.
const FILL_RATE: f64 = 250_000.0;
/// The run fails if no record arrives for this long although some are due.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of `corelog bench schedule`.
#[derive(Clone, Debug, Args)]
pub struct Schedule {
    /// Records that are still pending at the end of the run
    #[arg(long, value_name = "RECORDS", default_value = "1000000", value_parser = clap::value_parser!(u64).range(..=1 << 40))]
    pending: u64,
    /// Records that become due per second
    #[arg(long, value_name = "RECORDS", default_value = "50000", value_parser = clap::value_parser!(u64).range(1..=1 << 24))]
    rate: u64,
    /// Order of the due times in the schedule
    #[arg(long, value_name = "ORDER", default_value = "scattered")]
    order: Order,
    /// Give every record a corelog-schedule-id
    #[arg(long)]
    ids: bool,
    /// Value size
    #[arg(long, value_name = "BYTES", default_value = "100", value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    record_size: u32,
    /// Time from the start until the first record is due, within which the schedule must be filled [default: 2, and 4
    /// per million records]
    #[arg(long, value_name = "SECONDS")]
    lead: Option<u32>,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Order {
    /// As with a fixed delay
    Ascending,
    /// Records that are due together are spread over the whole log
    Scattered,
}

/// The due times of a run. Records are numbered in that order.
struct Timetable {
    first_due_ms: u64,
    rate: u64,
    /// The numbers at which the warm-up, the measurement and the schedule end.
    warmed_up: u64,
    measured: u64,
    total: u64,
}

impl Timetable {
    fn due_ms(&self, number: u64) -> u64 {
        self.first_due_ms + number * 1_000 / self.rate
    }
}

/// The records that the consumer has received.
struct Arrivals {
    /// By number, up to the end of the measurement.
    has_arrived: Vec<bool>,
    count: u64,
    lateness: Histogram<u64>,
    /// Unix time of the latest arrival; initially, when the first record is due.
    latest_at: Duration,
}

impl Arrivals {
    fn new(timetable: &Timetable) -> Self {
        Self {
            has_arrived: vec![false; timetable.measured as usize],
            count: 0,
            lateness: histogram(),
            latest_at: Duration::from_millis(timetable.first_due_ms),
        }
    }

    fn handle_read(&mut self, timetable: &Timetable, event: ReadEvent) -> Result<()> {
        let fetched = match event {
            ReadEvent::Fetched(fetched) => fetched,
            ReadEvent::Failed { error, .. } => return Err(Error::context("cannot read the target", error)),
        };

        let now = unix_time();
        let flow = fetched.records(|record| match self.handle_record(timetable, record, now) {
            Ok(()) => ControlFlow::Continue(()),
            Err(error) => ControlFlow::Break(error),
        });
        match flow.map_err(Error::protocol)? {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(error) => Err(error),
        }
    }

    fn handle_record(&mut self, timetable: &Timetable, record: &Record<'_>, now: Duration) -> Result<()> {
        self.latest_at = now;

        let key = record.key.and_then(|key| key.try_into().ok());
        let number = key.map(u64::from_be_bytes).filter(|number| *number < timetable.total);
        let number = number.ok_or_else(|| Error::Aborted("the target has a record of another writer".to_owned()))?;
        let Some(late) = now.checked_sub(Duration::from_millis(timetable.due_ms(number))) else {
            return Err(Error::Aborted(format!("record {number} arrived early by this machine's clock")));
        };

        let Some(has_arrived) = self.has_arrived.get_mut(number as usize) else { return Ok(()) };
        if std::mem::replace(has_arrived, true) {
            return Err(Error::Aborted(format!("record {number} arrived twice")));
        }
        self.count += 1;
        if number >= timetable.warmed_up {
            self.lateness.saturating_record(late.as_nanos() as u64);
        }
        Ok(())
    }
}

impl Schedule {
    /// Runs the workload. `--topic` is the target, and the schedule has the same name with the suffix `-schedule`.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.validate_untimed()?;
        let timing = self.run.timing()?;
        self.run.pin_thread()?;

        let mut options = TopicOptions { topic: format!("{}-schedule", self.topic.topic), ..self.topic.clone() };
        options.configs.push((TARGET_CONFIG.to_owned(), self.topic.topic.clone()));
        with_topic(bench, &self.topic, |bench, target| {
            with_topic(bench, &options, |bench, schedule| {
                if !target.is_new || !schedule.is_new {
                    return Err(Error::Options("this workload needs new topics; use --replace".to_owned()));
                }
                let timetable = self.timetable(timing.warm_up, timing.duration);
                schedule.check_disk_space(&mut bench.driver, timetable.total * u64::from(self.record_size))?;

                let started_at = Instant::now();
                self.fill(bench, schedule, &timetable)?;
                let fill_rate = timetable.total as f64 / started_at.elapsed().as_secs_f64();
                let measured = self.measure(bench, target, &timetable, pid)?;

                let recorded = RecordedOptions::default()
                    .with("pending", self.pending)
                    .with("rate", self.rate)
                    .with("order", format!("{:?}", self.order).to_lowercase())
                    .with("ids", self.ids)
                    .with("record-size", self.record_size)
                    .with("partitions", schedule.leaders.len());
                let mut outcome = outcome("schedule", &self.run, recorded, measured);
                outcome.metrics = [("records scheduled per s".to_owned(), fill_rate)].into();
                Ok(outcome)
            })
        })
    }

    fn timetable(&self, warm_up: Duration, duration: Duration) -> Timetable {
        let records = |time: Duration| (time.as_secs_f64() * self.rate as f64) as u64;
        let warmed_up = records(warm_up);
        let measured = warmed_up + records(duration).max(1);
        let total = measured + self.pending;

        let lead = Duration::from_secs_f64(self.lead.map_or(2.0 + total as f64 / FILL_RATE, f64::from));
        Timetable { first_due_ms: (unix_time() + lead).as_millis() as u64, rate: self.rate, warmed_up, measured, total }
    }

    /// Produces all records, and waits for their acknowledgements.
    fn fill(&self, bench: &Bench<'_>, schedule: &Topic, timetable: &Timetable) -> Result<()> {
        let mut driver = Driver::new(bench.client_config());
        let poll = |driver: &mut Driver| {
            driver.poll(POLL_INTERVAL);
            while let Some(delivery) = driver.client_mut().0.take_delivery() {
                delivery.result.map_err(|error| Error::context("cannot fill the schedule", error))?;
            }
            if unix_time() >= Duration::from_millis(timetable.first_due_ms) {
                return Err(Error::Aborted("records are due before the schedule is full; raise --lead".to_owned()));
            }
            if bench.is_stopped() { Err(interrupted()) } else { Ok(()) }
        };

        let stride = match self.order {
            Order::Ascending => 1,
            Order::Scattered => scattering_stride(timetable.total),
        };
        let value = vec![b'v'; self.record_size as usize];
        let timestamp = unix_time().as_millis() as i64;
        let mut number = 0_u64;
        for _ in 0..timetable.total {
            let key = number.to_be_bytes();
            let due = timetable.due_ms(number).to_string();
            let headers =
                [(DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes())), (ID_HEADER.as_bytes(), Some(&b"id"[..]))];
            let headers = &headers[..1 + usize::from(self.ids)];
            let record = NewRecord { timestamp, key: Some(&key), value: Some(&value), headers };
            loop {
                let (client, now) = driver.client_mut();
                match client.produce(now, &schedule.name, None, &record, number) {
                    Ok(()) => break,
                    Err(EnqueueError::Full | EnqueueError::MetadataUnavailable) => poll(&mut driver)?,
                    Err(EnqueueError::UnknownPartition) => unreachable!("the client chooses the partition"),
                }
            }
            number = (number + stride) % timetable.total;
        }

        while !driver.client().is_drained() {
            poll(&mut driver)?;
        }
        Ok(())
    }

    /// Consumes the target until every record that is due within the measurement has arrived.
    fn measure(
        &self,
        bench: &Bench<'_>,
        target: &Topic,
        timetable: &Timetable,
        pid: Option<u32>,
    ) -> Result<Measurement> {
        let mut driver = Driver::new(bench.client_config());
        for partition in 0..target.leaders.len() {
            driver.client_mut().0.assign(&target.name, partition as i32, Position::Beginning);
        }

        let begin = Duration::from_millis(timetable.due_ms(timetable.warmed_up));
        let mut arrivals = Arrivals::new(timetable);
        let mut meter = None;
        let mut measured = Measurement::default();
        while arrivals.count < timetable.measured && measured.interrupted.is_none() {
            driver.poll(POLL_INTERVAL);
            while let Some(event) = driver.client_mut().0.take_read() {
                arrivals.handle_read(timetable, event)?;
            }

            let now = unix_time();
            if meter.is_none() && now >= begin {
                meter = Some(CostMeter::start(pid)?);
            }
            if now > arrivals.latest_at + STALL_TIMEOUT {
                measured.interrupted = Some(format!("no record arrived for {STALL_TIMEOUT:?}"));
            } else if bench.is_stopped() {
                measured.interrupted = Some("interrupted".to_owned());
            }
        }

        let records = arrivals.lateness.len();
        if records == 0 {
            return Err(measured.interrupted.map_or_else(interrupted, Error::Aborted));
        }
        measured.seconds = arrivals.latest_at.saturating_sub(begin).as_secs_f64();
        measured.stats.output = Traffic { records, bytes: records * u64::from(self.record_size) };
        measured.stats.times.insert("late delivery", arrivals.lateness);
        if let Some(meter) = meter {
            measured.cost = meter.read()?;
        }
        Ok(measured)
    }
}

fn interrupted() -> Error {
    Error::Aborted("interrupted before any record was measured".to_owned())
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Returns a step that visits every number below `total` once, and spreads neighbouring numbers evenly.
fn scattering_stride(total: u64) -> u64 {
    // Multiples of the golden ratio are the most evenly spread.
    let mut stride = (total as f64 * 0.618_033_988_75) as u64;
    while gcd(stride, total) != 1 {
        stride += 1;
    }
    stride
}
