//! Restart workload: measures produce downtime and checks that acknowledged records survive.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::record_batch::{BatchBuilder, NewRecord};

use super::fill::{FillOptions, read_back};
use super::options::{RecordOptions, RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::child::spawn_shell;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::machine::unix_time;
use crate::outcome::Outcome;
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
        self.run.validate_untimed()?;

        with_topic(bench, &self.topic, |bench, topic| {
            self.fill.fill(bench, topic, &self.records)?;
            let written = if self.records.verify { Some(topic.range(&mut bench.driver)?) } else { None };

            let stop = bench.stop;
            let mut probe = Probe { topic, stop, pipeline: None, last: None, acknowledged_at: Instant::now() };
            let mut round = |bench: &Bench<'_>| self.measure_restart(bench, &mut probe);
            let mut measured = bench.measure_rounds("recovery", self.times, Instant::now(), &mut round)?;

            let mut verified = None;
            if let Some((begin, end)) = written
                && measured.interrupted.is_none()
            {
                match read_back(bench, topic, &self.records, &begin, &end) {
                    Ok(records) => verified = Some(records),
                    Err(error) => measured.interrupted = Some(error.to_string()),
                }
            }

            let recorded = RecordedOptions::default()
                .with("restart", self.restart.as_deref().unwrap_or("external"))
                .with("fill", self.fill.fill)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("recovery", &self.run, recorded.records(&self.records), measured);
            outcome.metrics.clear();
            if let Some(records) = verified {
                outcome.set_metric("records read back", records as f64);
            }
            Ok(outcome)
        })
    }

    /// Returns the time between the last acknowledgement before a restart and the first after it.
    fn measure_restart(&self, bench: &Bench<'_>, probe: &mut Probe<'_>) -> Result<Duration> {
        let start_time = Instant::now();
        while start_time.elapsed() < STEADY_PERIOD {
            match probe.send() {
                Ok(()) => {}
                Err(_) if bench.is_stopped() => return Err(Error::Interrupted),
                Err(error) => return Err(Error::context("broker unavailable before the restart", error)),
            }
        }

        let mut restarting = self.restart.as_deref().map(spawn_shell).transpose()?;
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

            if bench.is_stopped() {
                return Err(Error::Interrupted);
            }
            if let Some(child) = &mut restarting
                && let Ok(Some(status)) = child.try_wait()
                && !status.success()
            {
                return Err(Error::Process(format!("--restart command failed with {status}")));
            }
            if start_time.elapsed() > RESTART_TIMEOUT {
                let what = if down_since.is_some() { "did not recover" } else { "was not restarted" };
                return Err(Error::Timeout(format!("the broker {what} within {RESTART_TIMEOUT:?}")));
            }
        }
    }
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

        if let Some(last) = self.last
            && offset <= last
        {
            let message = format!("acknowledged records are lost: offset {offset} was assigned after offset {last}");
            return Err(Error::Verification(message));
        }
        self.last = Some(offset);
        self.acknowledged_at = Instant::now();
        Ok(())
    }

    fn call(&self, pipeline: &mut Pipeline<'_>) -> Result<i64> {
        let mut batch = BatchBuilder::new();
        let timestamp = unix_time().as_millis() as i64;
        batch.append(&NewRecord { timestamp, value: Some(b"are you there?"), ..Default::default() });
        let batch = batch.build();

        let data = [PartitionProduceData { index: 0, records: Some(&batch) }];
        let name = &self.topic.name;
        let topics = [TopicProduceData { name, partition_data: (&data).into(), ..Default::default() }];
        let timeout_ms = REQUEST_TIMEOUT.as_millis() as i32;
        let request = ProduceRequest { acks: -1, timeout_ms, topic_data: (&topics).into(), ..Default::default() };

        let response_bytes = pipeline.call(&frame(PRODUCE_VERSION, &request)?)?;
        let response: ProduceResponse<'_> = read(response_bytes, ApiKey::Produce, PRODUCE_VERSION)?;
        match response.responses.iter().flat_map(|topic| topic.partition_responses.iter()).next() {
            Some(partition) if partition.error_code.is_none() => Ok(partition.base_offset),
            Some(partition) => Err(Error::Rejected { request: "Produce".to_owned(), code: partition.error_code }),
            None => Err(Error::protocol("partition missing from Produce response")),
        }
    }
}
