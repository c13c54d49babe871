//! Prefills a topic before a run and verifies it afterwards.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;

use corelog_client::offsets::Offsets;

use super::Bench;
use super::clients::{ConsumerSpec, add_consumers, add_producers, worker_specs};
use super::options::{FetchOptions, RecordOptions, SendOptions};
use super::topic::{Topic, wait_until};
use crate::load::connect_latency::SocketPool;
use crate::load::consumer::ReadMode;
use crate::load::producer::ProducerConfig;
use crate::load::worker_pool::{Progress, RunConfig, WorkerSpec};
use crate::{Error, Result};

/// Effectively no time limit.
const FILL_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// Prefill options.
#[derive(Clone, Debug, Args)]
pub struct FillOptions {
    /// Number of records to write first if the topic is empty
    #[arg(long, value_name = "RECORDS", default_value = "5000000", value_parser = clap::value_parser!(u64).range(1..))]
    pub fill: u64,
}

impl FillOptions {
    /// Fills the topic if it is empty.
    pub fn fill(&self, bench: &mut Bench<'_>, topic: &Topic, records: &RecordOptions) -> Result<()> {
        let (begin, end) = topic.range(&mut bench.driver)?;
        if begin == end { self.append(bench, topic, records) } else { Ok(()) }
    }

    /// Writes the records, whatever the topic has already.
    pub(crate) fn append(&self, bench: &mut Bench<'_>, topic: &Topic, records: &RecordOptions) -> Result<()> {
        let bytes = self.fill * records.record_size.mean() as u64;
        topic.check_disk_space(&mut bench.driver, bytes)?;

        let sending = SendOptions::default();
        let producer_config = sending.producer_config(&topic.name, records)?;
        write(bench, topic, &sending, producer_config, self.fill)
    }
}

/// Produces `records` records without measuring.
pub fn write(
    bench: &mut Bench<'_>,
    topic: &Topic,
    sending: &SendOptions,
    producer_config: Arc<ProducerConfig>,
    records: u64,
) -> Result<()> {
    let mut workers = worker_specs(topic, 1);
    add_producers(
        &mut workers,
        &mut bench.driver,
        topic,
        &mut SocketPool::default(),
        sending,
        &producer_config,
        Some(records),
    )?;
    work_until_done(bench, workers).map_err(|error| Error::context("cannot fill the topic", error))
}

/// Verifies the records from `begin` to `end` and returns their count. Fails if any is missing or corrupt.
pub fn read_back(bench: &mut Bench<'_>, topic: &Topic, begin: &Offsets, end: &Offsets) -> Result<u64> {
    let topic = topic.refresh_leaders(&mut bench.driver)?;
    wait_for_end_offsets(bench, &topic, end)?;

    let mut workers = worker_specs(&topic, 1);
    let clients = topic.leaders.len();
    let consumers =
        ConsumerSpec { clients, mode: ReadMode::Once, from: begin, end, is_verified: true, is_catch_up: false };
    let consumer_config = Arc::new(FetchOptions::default().consumer_config(&topic.name));
    add_consumers(&mut workers, &topic, &mut SocketPool::default(), &consumer_config, &consumers)?;
    work_until_done(bench, workers).map_err(|error| Error::context("read-back failed", error))?;

    Ok(end.iter().map(|(partition, end)| (end - begin[partition]).max(0) as u64).sum())
}

/// Fails unless every partition reaches `end`. A new leader's high watermark may lag until its followers have fetched.
fn wait_for_end_offsets(bench: &mut Bench<'_>, topic: &Topic, end: &Offsets) -> Result<()> {
    let mut lagging = None;
    wait_until(&mut bench.driver, |driver| {
        let (_, current) = topic.range(driver)?;
        lagging = end.iter().find(|(partition, end)| current[*partition] < **end);
        Ok(lagging.is_none().then_some(()))
    })?;

    let Some((partition, end)) = lagging else { return Ok(()) };
    Err(Error::Verification(format!("acknowledged records are lost: partition {partition} ends before offset {end}")))
}

/// Runs clients with a finite amount of work to completion.
fn work_until_done(bench: &mut Bench<'_>, workers: Vec<WorkerSpec>) -> Result<()> {
    let timing = RunConfig {
        warm_up: Duration::ZERO,
        duration: FILL_TIMEOUT,
        until_records: None,
        interval: Duration::from_secs(1),
        cores: Vec::new(),
        broker_pid: None,
        log: None,
    };

    let progress = &mut *bench.progress;
    let mut not_measured = |update: &Progress| progress(&Progress { is_measured: false, ..update.clone() });
    let measured = crate::load::worker_pool::run(workers, &timing, bench.stop, &mut not_measured)?;
    match measured.interrupted {
        Some(reason) => Err(Error::Aborted(reason)),
        None => Ok(()),
    }
}
