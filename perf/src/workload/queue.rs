//! Queue workload: the members of a new share group acquire and accept every record of a topic (KIP-932).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::admin::{self, ConfigChange, Resource};
use corelog_client::client::ClientConfig;
use corelog_client::driver::{Driver, random_id};
use corelog_client::groups::{self, call_coordinator};
use corelog_client::share::{Acknowledgement, ShareConfig, ShareConsumer, ShareEvent};
use corelog_client::wire::api::describe_configs::GROUP_RESOURCE;
use corelog_client::wire::api::incremental_alter_configs::{DELETE_OPERATION, SET_OPERATION};
use corelog_client::wire::api::share_fetch::ACCEPT;
use corelog_client::wire::error_code::ErrorCode;

use super::fill::FillOptions;
use super::options::{RecordOptions, RecordedOptions, RunOptions, TopicOptions, setting};
use super::topic::{Topic, call};
use super::{Bench, outcome, with_topic};
use crate::cost::Sample;
use crate::load::worker_pool::Measurement;
use crate::outcome::{Cost, Outcome, Traffic};
use crate::{Error, Result};

/// The run fails if no record is acknowledged for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Options of `corelog bench queue`.
#[derive(Clone, Debug, Args)]
pub struct Queue {
    /// Number of members, each with its own thread and connections
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u32).range(1..=1000))]
    consumers: u32,
    /// Records per fetch (max.poll.records)
    #[arg(long, value_name = "N", default_value = "500", value_parser = clap::value_parser!(i32).range(1..))]
    max_records: i32,
    /// Enforce --max-records instead of rounding it up to whole batches (share.acquire.mode=record_limit)
    #[arg(long)]
    record_limit: bool,
    /// Time for which a member sleeps per record before it acknowledges a fetch. The run then measures one group for
    /// --duration after the warm-up, so the topic must have enough records
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    processing_ms: Option<u32>,
    /// Config of the share group; may be repeated
    #[arg(long = "group-config", value_name = "KEY=VALUE", value_parser = setting)]
    group_configs: Vec<(String, String)>,
    #[command(flatten)]
    fill: FillOptions,
    #[command(flatten)]
    records: RecordOptions,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

/// The progress of one pass over the topic.
#[derive(Default)]
struct Pass {
    acknowledged: AtomicU64,
    is_over: AtomicBool,
}

/// The time, the acknowledged records and the broker's usage at one moment of a pass.
struct PassSample {
    at: Instant,
    acknowledged: u64,
    usage: Option<Sample>,
}

impl Pass {
    /// Sleeps for `records` records, or until the pass is over.
    fn process(&self, records: i64, per_record: Duration) {
        for _ in (0..records).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            std::thread::sleep(per_record);
        }
    }

    fn sample(&self, pid: Option<u32>) -> Result<PassSample> {
        let acknowledged = self.acknowledged.load(Ordering::Relaxed);
        Ok(PassSample { at: Instant::now(), acknowledged, usage: pid.map(Sample::take).transpose()? })
    }

    /// Returns the seconds, records and cost since `first`.
    fn since(&self, first: PassSample, pid: Option<u32>) -> Result<(f64, u64, Option<Cost>)> {
        let last = self.sample(pid)?;
        let cost = first.usage.zip(last.usage).map(|(first, last)| first.until(&last));
        Ok(((last.at - first.at).as_secs_f64(), last.acknowledged - first.acknowledged, cost))
    }
}

impl Queue {
    /// Runs the workload. New groups read the whole topic until the warm-up and the duration are over. The time that a
    /// group needs to form is not measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.process()?;
        let timing = self.run.timing()?;
        if self.records.verify {
            return Err(Error::Options("--verify is not supported by this workload".to_owned()));
        }
        with_topic(bench, &self.topic, |bench, topic| {
            self.fill.fill(bench, topic, &self.records)?;
            let (begin, end) = topic.range(&mut bench.driver)?;
            let total = end.iter().map(|(partition, end)| (end - begin[partition]) as u64).sum();
            let period = self.processing_ms.map(|_| (timing.warm_up, timing.duration));
            let mut warm_up = 0.0;
            let mut measured = Measurement::default();
            while measured.seconds < timing.duration.as_secs_f64() && !bench.stop.load(Ordering::Relaxed) {
                let (seconds, records, cost) = self.pass(bench, topic, total, pid, period)?;
                if period.is_none() && warm_up < timing.warm_up.as_secs_f64() {
                    warm_up += seconds;
                    continue;
                }
                measured.seconds += seconds;
                measured.stats.output.records += records;
                let sum = measured.cost.unwrap_or_default();
                measured.cost = cost.map(|cost| Cost {
                    cpu_process: sum.cpu_process + cost.cpu_process,
                    cpu_machine: sum.cpu_machine + cost.cpu_machine,
                    context_switches: sum.context_switches + cost.context_switches,
                    io_calls: cost.io_calls.map(|calls| calls + sum.io_calls.unwrap_or(0)),
                    ..cost
                });
            }
            let records = measured.stats.output.records;
            let cost = measured.cost;
            if records == 0 {
                return Err(Error::Aborted("interrupted before any record was measured".to_owned()));
            }
            measured.interrupted = bench.stop.load(Ordering::Relaxed).then(|| "interrupted".to_owned());
            measured.stats.output = Traffic { records, bytes: records * self.records.record_size.mean() as u64 };
            let recorded = RecordedOptions::default()
                .with("consumers", self.consumers)
                .with("max-records", self.max_records)
                .with("record-limit", self.record_limit)
                .with("partitions", topic.leaders.len());
            let recorded = self.processing_ms.iter().fold(recorded, |all, ms| all.with("processing-ms", ms));
            let recorded = self.group_configs.iter().fold(recorded, |all, (key, value)| all.with(key, value));
            let mut outcome = outcome("queue", &self.run, recorded.records(&self.records), measured);
            outcome.metrics.clear();
            for (name, seconds) in cost.iter().flat_map(|it| [("process", it.cpu_process), ("machine", it.cpu_machine)])
            {
                let name = format!("acknowledged records per CPU s, {name}");
                outcome.metrics.extend((seconds > 0.0).then_some((name, records as f64 / seconds)));
            }
            Ok(outcome)
        })
    }

    /// Consumes `total` records with a new group. Returns the seconds, records and cost from just before the first acknowledgement.
    /// With a `period` of a warm-up and a duration, measures only the latter.
    fn pass(
        &self,
        bench: &mut Bench<'_>,
        topic: &Topic,
        total: u64,
        pid: Option<u32>,
        period: Option<(Duration, Duration)>,
    ) -> Result<(f64, u64, Option<Cost>)> {
        let group: Arc<str> = format!("corelog-bench-{:x}", random_id() as u32).into();
        self.configure(&mut bench.driver, &group, SET_OPERATION)?;
        let pass = Pass::default();
        let config = bench.client_config();
        let result = std::thread::scope(|scope| {
            let member = || {
                let result =
                    self.run.pin_thread().and_then(|()| self.consume(config.clone(), &group, &topic.name, &pass));
                pass.is_over.store(true, Ordering::Relaxed);
                result
            };
            let members: Vec<_> = (0..self.consumers).map(|_| scope.spawn(member)).collect();
            let result = match period {
                Some(period) => watch_period(&pass, total, pid, period, bench.stop),
                None => watch(&pass, total, pid, bench.stop),
            };
            pass.is_over.store(true, Ordering::Relaxed);
            members.into_iter().try_for_each(|member| member.join().expect("a member does not panic")).and(result)
        });
        // A group that cannot be deleted does not affect the result.
        let delete = |coordinator| groups::delete_group(coordinator, group.clone());
        let _ = call_coordinator(&mut bench.driver, &group, STALL_TIMEOUT, delete, |_| Ok(()), |()| ErrorCode::NONE);
        result.and_then(|result| self.configure(&mut bench.driver, &group, DELETE_OPERATION).map(|()| result))
    }

    fn configure(&self, driver: &mut Driver, group: &str, operation: i8) -> Result<()> {
        let reset = ("share.auto.offset.reset".to_owned(), "earliest".to_owned());
        let changes = (self.group_configs.iter().cloned().chain([reset])).map(|(name, value)| ConfigChange {
            name,
            operation,
            value: (operation == SET_OPERATION).then_some(value),
        });
        let resource = Resource { kind: GROUP_RESOURCE, name: group.to_owned() };
        let response = call(driver, admin::alter_configs(vec![(resource, changes.collect())], false))?;
        let mut results = admin::decode_alter_configs(&response).map_err(Error::protocol)?.into_iter();
        results.try_for_each(|(_, result)| result).map_err(|error| Error::context("cannot configure the group", error))
    }

    /// Runs one member until the pass is over.
    fn consume(&self, client: ClientConfig, group: &str, topic: &str, pass: &Pass) -> Result<()> {
        let config = ShareConfig::new(group, topic, random_id());
        let config = ShareConfig { max_records: self.max_records, is_record_limit: self.record_limit, ..config };
        let mut driver = Driver::new(client);
        let mut consumer = ShareConsumer::new(config);
        while !consumer.is_closed() {
            let (client, now) = driver.client_mut();
            while let Some(event) = consumer.take_event(now, client) {
                match event {
                    ShareEvent::Acquired(acquired) => acquired.ranges.iter().for_each(|range| {
                        let first = range.first_offset;
                        let last = range.last_offset;
                        if let Some(ms) = self.processing_ms {
                            pass.process(last - first + 1, Duration::from_millis(ms.into()));
                        }
                        consumer.acknowledge(acquired.source, Acknowledgement { first, last, kind: ACCEPT });
                    }),
                    ShareEvent::Acknowledged(_, ranges, ErrorCode::NONE) => {
                        let records = ranges.iter().map(|range| (range.last - range.first + 1) as u64).sum();
                        pass.acknowledged.fetch_add(records, Ordering::Relaxed);
                    }
                    ShareEvent::Acknowledged(_, _, code) => {
                        return Err(Error::Rejected { request: "ShareAcknowledge".to_owned(), code });
                    }
                    ShareEvent::Failed(error) => return Err(Error::context("share consumer failed", error)),
                }
            }
            if pass.is_over.load(Ordering::Relaxed) {
                consumer.close();
            }
            consumer.send(now, client);
            driver.poll(POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Measures a pass until `total` records are acknowledged.
fn watch(pass: &Pass, total: u64, pid: Option<u32>, stop: &AtomicBool) -> Result<(f64, u64, Option<Cost>)> {
    let mut first = pass.sample(pid)?;
    let mut progress = (Instant::now(), 0);
    while !pass.is_over.load(Ordering::Relaxed) && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(POLL_INTERVAL);
        match pass.acknowledged.load(Ordering::Relaxed) {
            count if count >= total => break,
            0 if progress.0.elapsed() < STALL_TIMEOUT => first = pass.sample(pid)?,
            count if count > progress.1 => progress = (Instant::now(), count),
            count if progress.0.elapsed() >= STALL_TIMEOUT => {
                return Err(Error::Aborted(format!("the group stalled after {count} of {total} records")));
            }
            _ => {}
        }
    }
    pass.since(first, pid)
}

/// Measures a part of a pass: `duration`, after a warm-up that starts with the first acknowledgement.
fn watch_period(
    pass: &Pass,
    total: u64,
    pid: Option<u32>,
    (warm_up, duration): (Duration, Duration),
    stop: &AtomicBool,
) -> Result<(f64, u64, Option<Cost>)> {
    let sleep = |time: Duration| {
        let start = Instant::now();
        while start.elapsed() < time && !pass.is_over.load(Ordering::Relaxed) && !stop.load(Ordering::Relaxed) {
            std::thread::sleep(POLL_INTERVAL);
        }
    };

    watch(pass, 1, None, stop)?;
    sleep(warm_up);
    let first = pass.sample(pid)?;
    sleep(duration);
    if pass.acknowledged.load(Ordering::Relaxed) >= total {
        return Err(Error::Aborted(format!("the group finished all {total} records too early; raise --fill")));
    }
    pass.since(first, pid)
}
