//! Partition scaling workload: the same produce load at several partition counts.

use std::time::Instant;

use clap::Args;

use super::clients::{add_producers, new_load};
use super::fill::FillOptions;
use super::options::{CountOptions, RecordOptions, RecordedOptions, RunOptions, SendOptions, TopicOptions};
use super::{Bench, outcome, with_topic};
use crate::outcome::Outcome;
use crate::{Error, Result};

/// Options of `corelog bench partitions`.
#[derive(Clone, Debug, Args)]
pub struct Partitions {
    /// Partition counts, one run each
    #[arg(long, value_name = "N,N", value_delimiter = ',', default_value = "1,100,1000,10000",
        value_parser = clap::value_parser!(i32).range(1..=1_000_000))]
    steps: Vec<i32>,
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

impl Partitions {
    /// Runs each step and appends its result to `done`, which keeps the completed steps on error.
    pub fn run(&self, bench: &mut Bench<'_>, done: &mut Vec<Outcome>) -> Result<()> {
        if self.topic.partitions.is_some() || self.records.verify {
            return Err(Error::Options(
                "this workload supports neither --partitions (use --steps) nor --verify".to_owned(),
            ));
        }
        if self.run.hlog.is_some() && self.steps.len() > 1 {
            return Err(Error::Options("--hlog requires a single value for --steps".to_owned()));
        }

        for step in &self.steps {
            let outcome = self.step(bench, *step)?;
            let is_last = outcome.interrupted.is_some();
            done.push(outcome);
            if is_last {
                break;
            }
        }
        Ok(())
    }

    fn step(&self, bench: &mut Bench<'_>, partitions: i32) -> Result<Outcome> {
        let timing = self.count.timing(&self.run)?;
        let options = TopicOptions {
            topic: format!("{}-{partitions}", self.topic.topic),
            partitions: Some(partitions),
            ..self.topic.clone()
        };

        let before = self.run.resident()?;
        let start_time = Instant::now();
        with_topic(bench, &options, |bench, topic| {
            let created = start_time.elapsed().as_secs_f64();
            let mut load = new_load(bench, topic, &self.records)?;
            add_producers(&mut load, &self.sending, None)?;

            // Write one batch per partition to exclude first-write costs.
            let fill = load.records.records_in(load.client.producer.batch_bytes) * partitions as u64;
            FillOptions { fill }.append(bench, topic, &self.records)?;
            let filled = self.run.resident()?;

            let measured = bench.measure(&load, self.sending.rate, &timing)?;

            let recorded = RecordedOptions::default().records(&self.records).sending(&self.sending);
            let mut outcome = outcome("partitions", &self.run, recorded.with("partitions", partitions), measured);
            outcome.name = format!("{}, {partitions}", outcome.name);

            if topic.is_new {
                outcome.set_metric("creation, s", created);
            }
            if let (Some(before), Some(filled)) = (before, filled) {
                outcome.set_metric(
                    "KB per partition with a batch",
                    (filled - before).max(0.0) / 1000.0 / f64::from(partitions),
                );
            }
            Ok(outcome)
        })
    }
}
