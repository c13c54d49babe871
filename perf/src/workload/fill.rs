//! Prefills a topic before a run.

use std::time::Duration;

use clap::Args;

use super::Bench;
use super::clients::{add_producers, new_load};
use super::options::{RecordOptions, SendOptions};
use super::topic::Topic;
use crate::load::spec::LoadSpec;
use crate::load::worker_pool::{Progress, RunConfig};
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
        if begin != end {
            return Ok(());
        }

        let bytes = self.fill * records.record_size.mean() as u64;
        topic.check_disk_space(&mut bench.driver, bytes)?;

        let mut load = new_load(bench, topic, records)?;
        // One producer fills the partitions in turn, and so evenly.
        let sending = SendOptions { clients: 1, in_flight: 20, ..SendOptions::default() };
        add_producers(&mut load, &sending, Some(self.fill))?;
        work_until_done(bench, &load).map_err(|error| Error::context("cannot fill the topic", error))
    }
}

/// Runs clients with a finite amount of work to completion.
fn work_until_done(bench: &mut Bench<'_>, load: &LoadSpec) -> Result<()> {
    let timing = RunConfig {
        warm_up: Duration::ZERO,
        duration: FILL_TIMEOUT,
        until_records: None,
        interval: Duration::from_secs(1),
        cores: Vec::new(),
        broker_pid: None,
        log: None,
    };

    let mut generator = bench.connect(load, &timing)?;
    let progress = &mut *bench.progress;
    let mut not_measured = |update: &Progress| progress(&Progress { is_measured: false, ..update.clone() });
    let measured = generator.measure(None, &timing, bench.stop, &mut not_measured)?;
    match measured.interrupted {
        Some(reason) => Err(Error::Aborted(reason)),
        None => Ok(()),
    }
}
