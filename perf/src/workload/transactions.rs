//! Transaction workload: each producer commits transactions back to back on a thread of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::client::ClientConfig;
use corelog_client::driver::Driver;
use corelog_client::transactional_producer::{TransactionConfig, TransactionVersion, TransactionalProducer};
use corelog_client::wire::api::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::record_batch::NewRecord;
use hdrhistogram::Histogram;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::cost::CostMeter;
use crate::load::CLIENT_ID;
use crate::load::endpoint::Endpoint;
use crate::load::interval_stats::histogram;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::load::worker_pool::{Measurement, RunConfig, pin};
use crate::machine::unix_time;
use crate::outcome::Outcome;
use crate::{Error, Result};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Time that an interrupted run allows for ending its transactions, which would otherwise block consumers until they
/// time out.
const GRACE_PERIOD: Duration = Duration::from_secs(15);

/// Options of `corelog bench transactions`.
#[derive(Clone, Debug, Args)]
pub struct Transactions {
    /// Number of producers, each with its own transactional id and connections
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Records per transaction, spread evenly over the partitions
    #[arg(long, value_name = "N", default_value = "10", value_parser = clap::value_parser!(u16).range(1..))]
    records: u16,
    /// Value size
    #[arg(long, value_name = "BYTES", default_value = "200")]
    record_size: u16,
    /// Transaction protocol: 1, or 2 for KIP-890 [default: 2 if the broker offers it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i16).range(1..=2))]
    transaction_version: Option<i16>,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

/// Signals from the coordinating thread to the producers.
#[derive(Default)]
struct Signals {
    is_measuring: AtomicBool,
    /// No further transaction begins.
    is_finished: AtomicBool,
    /// Outstanding requests are abandoned.
    is_abandoned: AtomicBool,
}

/// A producer and the records that it writes in every transaction.
struct Producer<'a> {
    client: TransactionalProducer<'a>,
    /// The partition of each record.
    partitions: Vec<i32>,
    value: Vec<u8>,
}

/// Results of the transactions that ended during the measurement.
struct Tally {
    commit_times: Histogram<u64>,
    transaction_times: Histogram<u64>,
    concurrent_responses: u64,
    error: Option<Error>,
}

impl Tally {
    fn new() -> Self {
        Self { commit_times: histogram(), transaction_times: histogram(), concurrent_responses: 0, error: None }
    }

    fn merge(mut self, other: Self) -> Self {
        self.commit_times += other.commit_times;
        self.transaction_times += other.transaction_times;
        self.concurrent_responses += other.concurrent_responses;
        self.error = self.error.or(other.error);
        self
    }

    fn run(&mut self, mut producer: Producer<'_>, signals: &Signals) -> Result<()> {
        while !signals.is_finished.load(Ordering::Relaxed) {
            let begin_time = Instant::now();
            let timestamp = unix_time().as_millis() as i64;
            let record = NewRecord { timestamp, value: Some(&producer.value), ..NewRecord::default() };
            producer.client.send(producer.partitions.iter().map(|partition| (*partition, record)))?;

            let commit_time = Instant::now();
            producer.client.commit()?;
            let concurrent_responses = producer.client.take_concurrent_responses();
            if signals.is_measuring.load(Ordering::Relaxed) {
                self.commit_times.saturating_record(commit_time.elapsed().as_nanos() as u64);
                self.transaction_times.saturating_record(begin_time.elapsed().as_nanos() as u64);
                self.concurrent_responses += concurrent_responses;
            }
        }
        Ok(())
    }
}

impl Transactions {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        self.run.validate_untimed()?;
        let timing = self.run.timing()?;

        with_topic(bench, &self.topic, |bench, topic| {
            let offered = broker_version(&topic.leaders[0], bench.stop)?;
            let version = self.transaction_version.unwrap_or(offered);
            if version > offered {
                return Err(Error::Options(format!("the broker does not offer transaction version {version}")));
            }

            let signals = Signals::default();
            let mut producers = Vec::new();
            for index in 0..usize::from(self.clients) {
                producers.push(self.start_producer(bench, topic, version, index, &signals)?);
            }
            let (mut measured, tally) = measure(producers, &timing, &signals, bench.stop)?;

            let count = tally.commit_times.len();
            let error = if bench.is_stopped() { Some(Error::Interrupted) } else { tally.error };
            if count == 0 {
                return Err(error.unwrap_or(Error::Timeout("no transaction ended within --duration".to_owned())));
            }
            measured.interrupted = error.map(|error| error.to_string());
            measured.stats.times.insert("commit", tally.commit_times);
            measured.stats.times.insert("transaction", tally.transaction_times);

            let recorded = RecordedOptions::default()
                .with("clients", self.clients)
                .with("records", self.records)
                .with("record-size", self.record_size)
                .with("transaction-version", version)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("transactions", &self.run, recorded, measured);

            let count = count as f64;
            outcome.metrics.clear();
            outcome.set_metric("transactions/s", count / outcome.seconds);
            outcome.set_metric("CONCURRENT_TRANSACTIONS responses", tally.concurrent_responses as f64);
            if let Some(cost) = outcome.cost {
                outcome.set_metric("CPU us per transaction, process", cost.cpu_process * 1e6 / count);
                outcome.set_metric("CPU us per transaction, machine", cost.cpu_machine * 1e6 / count);
            }
            Ok(outcome)
        })
    }

    /// Starts the producer with this index. Its partitions continue where those of the previous producer end.
    fn start_producer<'a, 'b: 'a>(
        &self,
        bench: &Bench<'b>,
        topic: &Topic,
        version: i16,
        index: usize,
        signals: &'a Signals,
    ) -> Result<Producer<'a>> {
        let driver = Driver::new(ClientConfig { client_id: CLIENT_ID.to_owned(), ..bench.client_config() });
        let config = TransactionConfig {
            version: if version == 1 { TransactionVersion::V1 } else { TransactionVersion::V2 },
            request_timeout: REQUEST_TIMEOUT,
            interrupt: Some(bench.stop),
            ..TransactionConfig::new(&format!("{}-{index}", topic.name), &topic.name)
        };
        let mut client = TransactionalProducer::start(driver, config)?;

        // From now on, an interrupted run lets the open transaction end. Retries so far are not part of the result.
        client.set_interrupt(&signals.is_abandoned);
        client.take_concurrent_responses();

        let records = usize::from(self.records);
        let partitions =
            (index * records..).take(records).map(|record| (record % topic.leaders.len()) as i32).collect();
        Ok(Producer { client, partitions, value: vec![b'x'; self.record_size.into()] })
    }
}

/// Returns the highest transaction version that the broker offers.
fn broker_version(broker: &Endpoint, stop: &AtomicBool) -> Result<i16> {
    /// The first version of ApiVersions with features.
    const VERSION: i16 = 3;

    let request = ApiVersionsRequest {
        client_software_name: CLIENT_ID,
        client_software_version: env!("CARGO_PKG_VERSION"),
        ..Default::default()
    };
    let mut pipeline = Pipeline::open(broker, REQUEST_TIMEOUT, stop)?;
    let response_bytes = pipeline.call(&frame(VERSION, &request)?)?;
    let response: ApiVersionsResponse<'_> = read(response_bytes, ApiKey::ApiVersions, VERSION)?;

    let feature = response.finalized_features.iter().find(|feature| feature.name == "transaction.version");
    Ok(feature.map_or(1, |feature| feature.max_version_level.clamp(1, 2)))
}

/// Runs the producers until time runs out, one of them fails or `stop` is set.
fn measure(
    producers: Vec<Producer<'_>>,
    timing: &RunConfig,
    signals: &Signals,
    stop: &AtomicBool,
) -> Result<(Measurement, Tally)> {
    thread::scope(|scope| {
        let mut cores = timing.cores.iter().copied().cycle();
        let spawn = |producer| {
            let core = cores.next();
            scope.spawn(move || {
                let mut tally = Tally::new();
                tally.error = pin(core).and_then(|()| tally.run(producer, signals)).err();
                tally
            })
        };
        let threads: Vec<_> = producers.into_iter().map(spawn).collect();
        let ends_early = || stop.load(Ordering::Relaxed) || threads.iter().any(ScopedJoinHandle::is_finished);

        wait(timing.warm_up, ends_early);
        // An error can be returned only after the producers have been stopped.
        let meter = CostMeter::start(timing.broker_pid);
        let start_time = Instant::now();
        signals.is_measuring.store(!ends_early(), Ordering::Relaxed);
        wait(timing.duration, || meter.is_err() || ends_early());
        signals.is_measuring.store(false, Ordering::Relaxed);
        let seconds = start_time.elapsed().as_secs_f64();
        let cost = meter.map(|meter| meter.read().unwrap_or(None));

        signals.is_finished.store(true, Ordering::Relaxed);
        let have_ended = || threads.iter().all(ScopedJoinHandle::is_finished);
        wait(Duration::MAX, || have_ended() || stop.load(Ordering::Relaxed));
        wait(GRACE_PERIOD, have_ended);
        signals.is_abandoned.store(true, Ordering::Relaxed);

        let tallies = threads.into_iter().map(|thread| thread.join().expect("producers do not panic"));
        let tally = tallies.fold(Tally::new(), Tally::merge);
        Ok((Measurement { seconds, cost: cost?, ..Measurement::default() }, tally))
    })
}

/// Sleeps for `duration`, or until `condition` holds.
fn wait(duration: Duration, condition: impl Fn() -> bool) {
    let start_time = Instant::now();
    while let Some(remaining) = duration.checked_sub(start_time.elapsed())
        && !condition()
    {
        thread::sleep(remaining.min(POLL_INTERVAL));
    }
}
