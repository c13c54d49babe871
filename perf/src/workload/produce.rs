//! The `produce` and `end-to-end` workloads, which differ only in their consumers.

use clap::Args;

use super::clients::{add_consumers, add_producers, new_load};
use super::options::{
    CountOptions, FetchOptions, RecordOptions, RecordedOptions, RunOptions, SendOptions, TopicOptions,
};
use super::{Bench, outcome, with_topic};
use crate::Result;
use crate::load::spec::Reading;
use crate::outcome::Outcome;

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

impl Produce {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        // Verification needs consumers.
        let reading = TailOptions { consumers: self.common.sending.clients, fetch: FetchOptions::default() };
        let tail = self.common.records.verify.then_some(&reading);
        self.common.run("produce", bench, tail)
    }
}

impl EndToEnd {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        self.common.run("end-to-end", bench, Some(&self.reading))
    }
}

impl Common {
    fn run(&self, workload: &str, bench: &mut Bench<'_>, tail: Option<&TailOptions>) -> Result<Outcome> {
        let timing = self.count.timing(&self.run)?;
        with_topic(bench, &self.topic, |bench, topic| {
            let mut load = new_load(bench, topic, &self.records)?;
            add_producers(&mut load, &self.sending, None)?;
            let mut recorded = RecordedOptions::default().records(&self.records).sending(&self.sending);

            if let Some(tail) = tail {
                self.sending.check_for_consumers()?;
                let (_, end) = topic.range(&mut bench.driver)?;
                load.client.consumer = tail.fetch.consumer_config();
                add_consumers(&mut load, tail.consumers, &end, Reading::Tail);
                recorded = recorded.with("consumers", tail.consumers);
            }
            if let Some(rate) = self.sending.rate {
                let seconds = (timing.warm_up + timing.duration).as_secs_f64();
                let bytes = rate as f64 * seconds * self.records.record_size.mean() as f64;
                topic.check_disk_space(&mut bench.driver, bytes as u64)?;
            }

            let measured = bench.measure(&load, self.sending.rate, &timing)?;
            Ok(outcome(workload, &self.run, recorded.with("partitions", topic.leaders.len()), measured))
        })
    }
}
