//! Consume workload: repeatedly reads a whole topic (catch-up) or its newest records (tail).

use clap::Args;

use super::clients::{add_consumers, new_load, ranges};
use super::fill::FillOptions;
use super::options::{CountOptions, FetchOptions, RecordOptions, RecordedOptions, RunOptions, TopicOptions};
use super::{Bench, outcome, with_topic};
use crate::Result;
use crate::load::spec::Reading;
use crate::outcome::Outcome;

/// Options of `corelog bench consume`.
#[derive(Clone, Debug, Args)]
pub struct Consume {
    /// Number of consumers; partitions are divided among them
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u32).range(1..))]
    consumers: u32,
    /// Read only this many of the newest records, summed over all partitions
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    tail: Option<u64>,
    #[command(flatten)]
    fill: FillOptions,
    #[command(flatten)]
    fetch: FetchOptions,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
    #[command(flatten)]
    count: CountOptions,
}

impl Consume {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let timing = self.count.timing(&self.run)?;
        with_topic(bench, &self.topic, |bench, topic| {
            self.fill.fill(bench, topic, &self.records)?;
            let (mut begin, end) = topic.range(&mut bench.driver)?;
            if let Some(tail) = self.tail {
                let per_partition = tail.div_ceil(topic.leaders.len() as u64) as i64;
                for (partition, offset) in &mut begin {
                    *offset = (end[partition] - per_partition).max(*offset);
                }
            }

            let mut load = new_load(bench, topic, &self.records)?;
            load.client.consumer = self.fetch.consumer_config();
            add_consumers(&mut load, self.consumers, &ranges(&begin, &end), Reading::Repeat);
            let measured = bench.measure(&load, None, &timing)?;

            let recorded = RecordedOptions::default()
                .with("consumers", self.consumers)
                .with("tail", self.tail.map_or("all".to_owned(), |tail| tail.to_string()))
                .with("read-bytes", self.fetch.read_bytes)
                .with("fetch-bytes", self.fetch.fetch_bytes)
                .with("partition-bytes", self.fetch.partition_bytes)
                .with("partitions", topic.leaders.len());
            Ok(outcome("consume", &self.run, recorded.records(&self.records), measured))
        })
    }
}
