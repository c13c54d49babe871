//! Restart workload: measures produce downtime and checks that acknowledged records survive.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use corelog_client::wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::record_batch::{BatchBuilder, NewRecord};

use super::fill::{FillOptions, read_back};
use super::options::{RecordOptions, RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::child::spawn;
use crate::load::interval_stats::Window;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::load::schedule::Due;
use crate::load::worker_pool::{Measurement, Progress};
use crate::outcome::{Interval, Outcome};
use crate::{Error, Result};

const PRODUCE_VERSION: i16 = 7;

/// Time limit for the broker to stop and come back.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

/// A probe that takes longer counts as an outage.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

const RECONNECT_BACKOFF: Duration = Duration::from_millis(1);

/// Probes must succeed for this long before each restart.
const STEADY_PERIOD: Duration = Duration::from_secs(1);

/// Options of `corelog bench recovery`.
#[derive(Clone, Debug, Args)]
pub struct Recovery {
    /// Shell command that restarts the broker [default: wait for an external restart]
    #[arg(long, value_name = "COMMAND")]
    restart: Option<String>,
    /// Number of restarts; --duration, --warm-up and --broker-pid are ignored. With --verify, the prefilled records are
    /// checked after the last restart
    #[arg(long, value_name = "N", default_value = "3", value_parser = clap::value_parser!(u32).range(1..))]
    times: u32,
    #[command(flatten)]
    fill: FillOptions,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

/// Produces single records to partition 0 to detect outages.
struct Probe<'a> {
    topic: &'a Topic,
    stop: &'a AtomicBool,
    pipeline: Option<Pipeline<'a>>,
    /// Last acknowledged offset.
    last: Option<i64>,
    acknowledged_at: Instant,
}

impl Recovery {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        // Do not pin this thread: the restarted broker would inherit its affinity.
        self.run.process()?;
        with_topic(bench, &self.topic, |bench, topic| {
            self.fill.fill(bench, topic, &self.records)?;
            let written = self.records.verify.then(|| topic.range(&mut bench.driver)).transpose()?;
            let stop = bench.stop;
            let mut probe = Probe { topic, stop, pipeline: None, last: None, acknowledged_at: Instant::now() };
            let window = Window { begins: 0, ends: u64::MAX, interval: 1 };
            let mut measured = Measurement::default();
            let start_time = Instant::now();
            for time in 0..self.times {
                let took = match self.measure_restart(bench, &mut probe) {
                    Ok(took) => took,
                    Err(error) if time == 0 => return Err(error),
                    Err(error) => {
                        measured.interrupted = Some(error.to_string());
                        break;
                    }
                };
                let nanoseconds = took.as_nanos() as u64;
                measured.stats.time(&window, "recovery", Due::now(0, 1), nanoseconds);
                let latencies = [("recovery".to_owned(), [nanoseconds; 4])].into();
                let interval = Interval { until: start_time.elapsed().as_secs_f64(), latencies, ..Interval::default() };
                let seconds = took.as_secs_f64();
                (bench.progress)(&Progress { is_measured: true, seconds, interval: interval.clone() });
                measured.timeline.push(interval);
            }
            measured.seconds = start_time.elapsed().as_secs_f64();
            let written = if measured.interrupted.is_none() { written } else { None };
            let checked = written.map(|(begin, end)| read_back(bench, topic, &begin, &end)).transpose();
            let checked = checked.unwrap_or_else(|error| {
                measured.interrupted = Some(error.to_string());
                None
            });
            let recorded = RecordedOptions::default()
                .with("restart", self.restart.as_deref().unwrap_or("external"))
                .with("fill", self.fill.fill)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("recovery", &self.run, recorded.records(&self.records), measured);
            outcome.metrics.clear();
            if let Some(records) = checked {
                outcome.metrics.insert("records read back".to_owned(), records as f64);
            }
            Ok(outcome)
        })
    }

    /// Returns the time between the last acknowledgement before a restart and the first after it.
    fn measure_restart(&self, bench: &Bench<'_>, probe: &mut Probe<'_>) -> Result<Duration> {
        let start_time = Instant::now();
        while start_time.elapsed() < STEADY_PERIOD {
            probe.send().map_err(|error| match bench.stop.load(Ordering::Relaxed) {
                true => Error::Interrupted,
                false => Error::context("broker unavailable before the restart", error),
            })?;
        }
        let mut restarting = self.restart.as_deref().map(run_shell).transpose()?;
        let mut down_since = None;
        loop {
            let last = probe.acknowledged_at;
            match probe.send() {
                Ok(()) => {
                    if let Some(since) = down_since {
                        return Ok(probe.acknowledged_at.duration_since(since));
                    }
                }
                Err(error @ Error::Verification(_)) => return Err(error),
                Err(_) => {
                    down_since.get_or_insert(last);
                    std::thread::sleep(RECONNECT_BACKOFF);
                }
            }
            if bench.stop.load(Ordering::Relaxed) {
                return Err(Error::Interrupted);
            }
            let status = restarting.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = status.filter(|status| !status.success()) {
                return Err(Error::Process(format!("--restart command failed with {status}")));
            }
            if start_time.elapsed() > RESTART_TIMEOUT {
                let what = if down_since.is_some() { "did not recover" } else { "was not restarted" };
                return Err(Error::Timeout(format!("the broker {what} within {RESTART_TIMEOUT:?}")));
            }
        }
    }
}

pub(super) fn run_shell(command: &str) -> Result<Child> {
    let mut shell = Command::new("sh");
    spawn(shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::null()))
        .map_err(|error| Error::context(format!("cannot run `{command}`"), error))
}

impl Probe<'_> {
    /// Sends a record and waits for its acknowledgement. Fails with [`Error::Verification`] if an offset is reused.
    fn send(&mut self) -> Result<()> {
        let mut pipeline = match self.pipeline.take() {
            Some(pipeline) => pipeline,
            None => Pipeline::open(&self.topic.leaders[0], REQUEST_TIMEOUT, self.stop)?,
        };
        let offset = self.call(&mut pipeline)?;
        self.pipeline = Some(pipeline);
        if let Some(last) = self.last.filter(|last| offset <= *last) {
            let message = format!("acknowledged records are lost: offset {offset} was assigned after offset {last}");
            return Err(Error::Verification(message));
        }
        self.last = Some(offset);
        self.acknowledged_at = Instant::now();
        Ok(())
    }

    fn call(&self, pipeline: &mut Pipeline<'_>) -> Result<i64> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut batch = BatchBuilder::new();
        let timestamp = since.as_millis() as i64;
        batch.append(&NewRecord { timestamp, value: Some(b"are you there?"), ..Default::default() });
        let batch = batch.build();
        let data = [PartitionProduceData { index: 0, records: Some(&batch) }];
        let name = &self.topic.name;
        let topics = [TopicProduceData { name, partition_data: (&data).into(), ..Default::default() }];
        let timeout_ms = REQUEST_TIMEOUT.as_millis() as i32;
        let request = ProduceRequest { acks: -1, timeout_ms, topic_data: (&topics).into(), ..Default::default() };
        let response_bytes = pipeline.call(&frame(PRODUCE_VERSION, &request)?)?;
        let response: ProduceResponse<'_> = read(response_bytes, ApiKey::Produce, PRODUCE_VERSION)?;
        let partitions = response.responses.iter().flat_map(|topic| topic.partition_responses.iter());
        match partitions.map(|response_bytes| (response_bytes.error_code, response_bytes.base_offset)).next() {
            Some((error, offset)) if error.is_none() => Ok(offset),
            Some((error, _)) => Err(Error::Rejected { request: "Produce".to_owned(), code: error }),
            None => Err(Error::Protocol("partition missing from Produce response".to_owned())),
        }
    }
}
