//! Connection scaling workload: connect rate, memory per connection and fairness.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::wire::compression::Compression;

use super::clients::{add_consumers, add_producers, new_load};
use super::options::{CountOptions, RecordOptions, RecordedOptions, RunOptions, SendOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::load::distribution::{Keys, Sizes};
use crate::load::spec::{LoadSpec, Reading};
use crate::load::worker::ClientTotal;
use crate::load::worker_pool::{Measurement, RunConfig};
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
    /// Number of idle connections; of the rest, half produce and half consume. In a cluster, these connect to each leader that they need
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

            // Clients replace the active connections with their own.
            sockets.truncate(self.idle as usize);
            let load = self.load(bench, topic, active)?;
            let (mut measured, storm_rate) = self.measure(bench, topic, &load, &timing)?;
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

    /// Describes `active` producers and consumers.
    fn load(&self, bench: &mut Bench<'_>, topic: &Topic, active: u32) -> Result<LoadSpec> {
        let mut load = new_load(bench, topic, &self.records())?;
        if active == 0 {
            return Ok(load);
        }

        let sending = SendOptions { clients: active / 2, rate: self.rate, in_flight: 1, ..SendOptions::default() };
        add_producers(&mut load, &sending, None)?;
        let (_, end) = topic.range(&mut bench.driver)?;
        add_consumers(&mut load, active - sending.clients, &end, Reading::Tail);
        Ok(load)
    }

    /// Runs the load. With `--storm`, also returns the storm's connections per second.
    fn measure(
        &self,
        bench: &mut Bench<'_>,
        topic: &Topic,
        load: &LoadSpec,
        timing: &RunConfig,
    ) -> Result<(Measurement, Option<f64>)> {
        let mut generator = bench.connect(load, timing)?;
        let mut measure = || generator.measure(self.rate, timing, bench.stop, bench.progress);
        let Some(size) = self.storm else { return Ok((measure()?, None)) };

        let is_done = AtomicBool::new(false);
        let start_time = Instant::now();
        std::thread::scope(|scope| {
            let storm = scope.spawn(|| storm::run(&topic.leaders, size as usize, &is_done));
            let measured = measure();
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
