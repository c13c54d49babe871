//! The `produce`, `end-to-end` and `mixed` workloads, which differ only in their consumers.

use std::sync::Arc;

use clap::Args;

use super::clients::{ConsumerSpec, add_consumers, add_producers, worker_specs};
use super::fill::FillOptions;
use super::options::{
    CountOptions, FetchOptions, RecordOptions, RecordedOptions, RunOptions, SendOptions, TopicOptions,
};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::load::connect_latency::SocketPool;
use crate::load::consumer::{CATCH_UP_BYTES, CATCH_UP_RECORDS, ReadMode};
use crate::load::worker_pool::WorkerSpec;
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Options of `corelog bench produce`.
#[derive(Clone, Debug, Args)]
pub struct Produce {
    #[command(flatten)]
    common: Common,
}

/// Options of `corelog bench end-to-end`.
#[derive(Clone, Debug, Args)]
pub struct EndToEnd {
    #[command(flatten)]
    reading: TailOptions,
    #[command(flatten)]
    common: Common,
}

/// Options of `corelog bench mixed`.
#[derive(Clone, Debug, Args)]
pub struct Mixed {
    /// Number of catch-up consumers, which repeatedly read the prefilled records
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..))]
    catch_up: u32,
    #[command(flatten)]
    fill: FillOptions,
    #[command(flatten)]
    reading: TailOptions,
    #[command(flatten)]
    common: Common,
}

#[derive(Clone, Debug, Args)]
struct Common {
    #[command(flatten)]
    sending: SendOptions,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    count: CountOptions,
}

#[derive(Clone, Debug, Args)]
struct TailOptions {
    /// Number of tail consumers; if they outnumber the partitions, several read the same one
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u32).range(1..))]
    consumers: u32,
    #[command(flatten)]
    fetch: FetchOptions,
}

/// Consumers that run alongside the producers.
#[derive(Default)]
struct Readers<'a> {
    tail: Option<&'a TailOptions>,
    /// Consumer count and prefill.
    catch_up: Option<(u32, &'a FillOptions)>,
}

impl Produce {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        // Verification needs consumers.
        let reading = TailOptions { consumers: self.common.sending.clients, fetch: FetchOptions::default() };
        let tail = self.common.records.verify.then_some(&reading);
        self.common.run("produce", bench, &Readers { tail, catch_up: None })
    }
}

impl EndToEnd {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        self.common.run("end-to-end", bench, &Readers { tail: Some(&self.reading), catch_up: None })
    }
}

impl Mixed {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let readers = Readers { tail: Some(&self.reading), catch_up: Some((self.catch_up, &self.fill)) };
        self.common.run("mixed", bench, &readers)
    }
}

impl Common {
    fn run(&self, workload: &str, bench: &mut Bench<'_>, readers: &Readers<'_>) -> Result<Outcome> {
        let timing = self.count.timing(&self.run)?;
        if readers.tail.is_some() && self.sending.acks == 0 {
            return Err(Error::Options(
                "matching consumed records needs acknowledged offsets; use --acks 1 or all".to_owned(),
            ));
        }

        with_topic(bench, &self.topic, |bench, topic| {
            let producer_config = self.sending.producer_config(&topic.name, &self.records)?;
            if let Some((_, fill)) = readers.catch_up {
                // Prefilled records are not verified.
                fill.fill(bench, topic, &RecordOptions { verify: false, ..self.records.clone() })?;
            }
            if let Some(rate) = self.sending.rate {
                let seconds = (timing.warm_up + timing.duration).as_secs_f64();
                let bytes = rate as f64 * seconds * self.records.record_size.mean() as f64;
                topic.check_disk_space(&mut bench.driver, bytes as u64)?;
            }

            let mut workers = worker_specs(topic, self.run.threads());
            self.add_readers(&mut workers, bench, topic, readers)?;
            let sockets = &mut SocketPool::default();
            add_producers(&mut workers, &mut bench.driver, topic, sockets, &self.sending, &producer_config, None)?;

            let measured = bench.measure(workers, &timing)?;
            let per_second = |name: &str| measured.stats.counter(name) as f64 / measured.seconds;
            let records = per_second(CATCH_UP_RECORDS);
            let bytes = per_second(CATCH_UP_BYTES);

            let mut outcome = outcome(workload, &self.run, self.recorded(topic, readers), measured);
            if readers.catch_up.is_some() {
                outcome.set_metric("catch-up records/s", records);
                outcome.set_metric("catch-up MB/s", bytes / 1e6);
            }
            Ok(outcome)
        })
    }

    fn add_readers(
        &self,
        workers: &mut [WorkerSpec],
        bench: &mut Bench<'_>,
        topic: &Topic,
        readers: &Readers<'_>,
    ) -> Result<()> {
        let Some(options) = readers.tail else { return Ok(()) };
        let (begin, end) = topic.range(&mut bench.driver)?;
        let config = Arc::new(options.fetch.consumer_config(&topic.name));
        let sockets = &mut SocketPool::default();

        let mut tail = ConsumerSpec::tail(options.consumers as usize, &end);
        tail.is_verified = self.records.verify;
        add_consumers(workers, topic, sockets, &config, &tail)?;

        if let Some((clients, _)) = readers.catch_up {
            let catch_up = ConsumerSpec {
                clients: clients as usize,
                mode: ReadMode::Repeat,
                from: &begin,
                end: &end,
                is_verified: false,
                is_catch_up: true,
            };
            add_consumers(workers, topic, sockets, &config, &catch_up)?;
        }
        Ok(())
    }

    fn recorded(&self, topic: &Topic, readers: &Readers<'_>) -> RecordedOptions {
        let mut recorded = RecordedOptions::default().records(&self.records).sending(&self.sending);
        if let Some(tail) = readers.tail {
            recorded = recorded.with("consumers", tail.consumers);
        }
        if let Some((clients, _)) = readers.catch_up {
            recorded = recorded.with("catch-up", clients);
        }
        recorded.with("partitions", topic.leaders.len())
    }
}
