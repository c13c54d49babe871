//! Measures the load generator's own throughput against a null broker.

use clap::Args;

use super::clients::{add_producers, worker_specs};
use super::options::{RecordOptions, RecordedOptions, RunOptions, SendOptions};
use super::topic::Topic;
use super::{Bench, outcome};
use crate::load::connect_latency::SocketPool;
use crate::load::endpoint::Endpoint;
use crate::load::sink::Sink;
use crate::load::worker::GENERATOR_CPU;
use crate::outcome::Outcome;
use crate::{Error, Result};

const PARTITIONS: usize = 4;

/// Options of `corelog bench generator`.
#[derive(Clone, Debug, Args)]
pub struct Generator {
    #[command(flatten)]
    sending: SendOptions,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    run: RunOptions,
}

impl Generator {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let timing = self.run.timing()?;
        if self.sending.idempotent || self.sending.acks == 0 {
            return Err(Error::Options("the generator workload does not support --idempotent or --acks 0".to_owned()));
        }

        let sink = Sink::start()?;
        let topic = Topic {
            name: "nothing".into(),
            leaders: vec![Endpoint::plaintext(sink.address); PARTITIONS],
            is_new: false,
        };

        let producer_config = self.sending.producer_config(&topic.name, &self.records)?;
        let mut workers = worker_specs(&topic, self.run.threads());
        add_producers(
            &mut workers,
            &mut bench.driver,
            &topic,
            &mut SocketPool::default(),
            &self.sending,
            &producer_config,
            None,
        )?;

        let measured = bench.measure(workers, &timing)?;
        let cpu = measured.stats.counter(GENERATOR_CPU) as f64 / 1e9;
        let records = measured.stats.input.records as f64;

        let recorded = RecordedOptions::default().records(&self.records).sending(&self.sending);
        let mut outcome = outcome("generator", &self.run, recorded, measured);
        outcome.set_metric("records per generator CPU second", records / cpu.max(1e-9));
        Ok(outcome)
    }
}
