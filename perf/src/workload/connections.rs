//! Connection scaling workload: connect rate, memory per connection and fairness.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::wire::compression::Compression;

use super::clients::{ConsumerSpec, add_consumers, add_producers, worker_specs};
use super::options::{
    CountOptions, FetchOptions, RecordOptions, RecordedOptions, RunOptions, SendOptions, TopicOptions,
};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::load::connect_latency::SocketPool;
use crate::load::distribution::{Keys, Sizes};
use crate::load::worker::ClientTotal;
use crate::load::worker_pool::{Measurement, RunConfig, WorkerSpec};
use crate::load::{connect_latency, storm};
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Delay between connecting and sampling the broker's memory.
const SETTLE_DELAY: Duration = Duration::from_millis(500);

/// Options of `corelog bench connections`.
#[derive(Clone, Debug, Args)]
pub struct Connections {
    /// Total number of connections
    #[arg(long, value_name = "N", default_value = "2000", value_parser = clap::value_parser!(u32).range(1..))]
    connections: u32,
    /// Number of idle connections; of the rest, half produce and half consume
    #[arg(long, value_name = "N", default_value = "0")]
    idle: u32,
    /// Total records per second [default: closed loop, one record in flight per producer]
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Meanwhile, repeatedly open this many further connections at once, with their TLS handshakes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    storm: Option<u32>,
    /// Value size, as for produce
    #[arg(long, value_name = "BYTES", default_value = "200")]
    record_size: Sizes,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    count: CountOptions,
}

impl Connections {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let timing = self.count.timing(&self.run)?;
        let Some(active) = self.connections.checked_sub(self.idle) else {
            return Err(Error::Options("--idle exceeds --connections".to_owned()));
        };
        if active == 1 {
            return Err(Error::Options(
                "--connections minus --idle must be 0 or at least 2 (a producer and a consumer)".to_owned(),
            ));
        }

        with_topic(bench, &self.topic, |bench, topic| {
            let before = self.run.resident()?;
            let start_time = Instant::now();
            let brokers: Vec<_> = topic.leaders.iter().cloned().cycle().take(self.connections as usize).collect();
            let (mut sockets, times) = connect_latency::open(&brokers)?;
            let seconds = start_time.elapsed().as_secs_f64();
            std::thread::sleep(SETTLE_DELAY);
            let idle = self.run.resident()?;

            // The connections that no client takes stay open in `sockets`.
            let workers = self.workers(bench, topic, &mut sockets, active)?;
            let (mut measured, storm_rate) = self.measure(bench, topic, workers, &timing)?;
            let under_load = measured.cost.map(|cost| cost.resident as f64);
            measured.stats.times.insert("connect", times);
            let served = std::mem::take(&mut measured.served);

            let recorded = RecordedOptions::default()
                .with("connections", self.connections)
                .with("idle", self.idle)
                .with("storm", self.storm.unwrap_or(0))
                .with("rate", self.rate.map_or("one at a time".to_owned(), |rate| rate.to_string()))
                .with("record-size", &self.record_size)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("connections", &self.run, recorded, measured);

            outcome.set_metric("connections opened/s", f64::from(self.connections) / seconds);
            if let Some(rate) = storm_rate {
                outcome.set_metric("storm connections/s", rate);
            }
            for (name, now) in [("KB per idle connection", idle), ("KB per connection at the end", under_load)] {
                if let (Some(before), Some(now)) = (before, now) {
                    outcome.set_metric(name, (now - before).max(0.0) / 1000.0 / f64::from(self.connections));
                }
            }
            add_fairness_metrics(&mut outcome, &served);
            Ok(outcome)
        })
    }

    /// Turns `active` of the connections into producers and consumers.
    fn workers(
        &self,
        bench: &mut Bench<'_>,
        topic: &Topic,
        sockets: &mut SocketPool,
        active: u32,
    ) -> Result<Vec<WorkerSpec>> {
        let mut workers = worker_specs(topic, self.run.threads());
        if active == 0 {
            return Ok(workers);
        }

        let sending = SendOptions { clients: active / 2, rate: self.rate, in_flight: 1, ..SendOptions::default() };
        let producer_config = sending.producer_config(&topic.name, &self.records())?;

        let (_, end) = topic.range(&mut bench.driver)?;
        let consumers = ConsumerSpec::tail((active - sending.clients) as usize, &end);
        let consumer_config = Arc::new(FetchOptions::default().consumer_config(&topic.name));

        add_consumers(&mut workers, topic, sockets, &consumer_config, &consumers)?;
        add_producers(&mut workers, &mut bench.driver, topic, sockets, &sending, &producer_config, None)?;
        Ok(workers)
    }

    /// Runs the workers. With `--storm`, also returns the storm's connections per second.
    fn measure(
        &self,
        bench: &mut Bench<'_>,
        topic: &Topic,
        workers: Vec<WorkerSpec>,
        timing: &RunConfig,
    ) -> Result<(Measurement, Option<f64>)> {
        let Some(size) = self.storm else { return Ok((bench.measure(workers, timing)?, None)) };

        let is_done = AtomicBool::new(false);
        let start_time = Instant::now();
        std::thread::scope(|scope| {
            let storm = scope.spawn(|| storm::run(&topic.leaders, size as usize, &is_done));
            let measured = bench.measure(workers, timing);
            is_done.store(true, Ordering::Relaxed);

            let mut measured = measured?;
            let times = storm.join().expect("the storm does not panic")?;
            let rate = times.len() as f64 / start_time.elapsed().as_secs_f64();
            measured.stats.times.insert("storm connect", times);
            Ok((measured, Some(rate)))
        })
    }

    fn records(&self) -> RecordOptions {
        RecordOptions {
            record_size: self.record_size.clone(),
            keys: Keys::None,
            // At a fixed rate, batch the backlog; otherwise send single records.
            batch_bytes: if self.rate.is_some() { 64 << 10 } else { 1 },
            compression: Compression::None,
            verify: false,
        }
    }
}

/// Adds the extremes of the clients' record counts, which show whether the broker starves some connections.
fn add_fairness_metrics(outcome: &mut Outcome, clients: &[ClientTotal]) {
    for (name, is_producer) in [("acknowledged", true), ("received", false)] {
        let records = clients.iter().filter(|client| client.is_producer == is_producer).map(|client| client.records);
        if let (Some(min), Some(max)) = (records.clone().min(), records.max()) {
            outcome.set_metric(&format!("fewest records {name} by a client"), min as f64);
            outcome.set_metric(&format!("most records {name} by a client"), max as f64);
        }
    }
}
