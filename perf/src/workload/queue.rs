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
use crate::cost::CostMeter;
use crate::load::worker_pool::{Measurement, RunConfig};
use crate::outcome::{Cost, Outcome};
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
    meter: CostMeter,
}

/// The measured part of a pass.
struct PassResult {
    seconds: f64,
    records: u64,
    cost: Option<Cost>,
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
        Ok(PassSample { at: Instant::now(), acknowledged, meter: CostMeter::start(pid)? })
    }

    fn since(&self, first: &PassSample) -> Result<PassResult> {
        let records = self.acknowledged.load(Ordering::Relaxed) - first.acknowledged;
        Ok(PassResult { seconds: first.at.elapsed().as_secs_f64(), records, cost: first.meter.read()? })
    }
}

impl Queue {
    /// Runs the workload. New groups read the whole topic until the warm-up and the duration are over. The time that a
    /// group needs to form is not measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        self.run.validate_untimed()?;
        let timing = self.run.timing()?;
        if self.records.verify {
            return Err(Error::Options("--verify is not supported by this workload".to_owned()));
        }

        with_topic(bench, &self.topic, |bench, topic| {
            self.fill.fill(bench, topic, &self.records)?;
            let measured = self.measure(bench, topic, &timing)?;

            let mut outcome = outcome("queue", &self.run, self.recorded(topic), measured);
            outcome.metrics.clear();
            let cost = outcome.cost.unwrap_or_default();
            for (name, seconds) in [("process", cost.cpu_process), ("machine", cost.cpu_machine)] {
                if seconds > 0.0 {
                    let rate = outcome.output.records as f64 / seconds;
                    outcome.set_metric(&format!("acknowledged records per CPU s, {name}"), rate);
                }
            }
            Ok(outcome)
        })
    }

    fn recorded(&self, topic: &Topic) -> RecordedOptions {
        let mut recorded = RecordedOptions::default()
            .with("consumers", self.consumers)
            .with("max-records", self.max_records)
            .with("record-limit", self.record_limit)
            .with("partitions", topic.leaders.len());
        if let Some(ms) = self.processing_ms {
            recorded = recorded.with("processing-ms", ms);
        }
        for (key, value) in &self.group_configs {
            recorded = recorded.with(key, value);
        }
        recorded.records(&self.records)
    }

    /// Adds up passes over the topic until they fill the duration.
    fn measure(&self, bench: &mut Bench<'_>, topic: &Topic, timing: &RunConfig) -> Result<Measurement> {
        let (begin, end) = topic.range(&mut bench.driver)?;
        let total = end.iter().map(|(partition, end)| (end - begin[partition]) as u64).sum();

        // With --processing-ms, the warm-up is a part of the only pass.
        let mut warm_up_left = if self.processing_ms.is_some() { 0.0 } else { timing.warm_up.as_secs_f64() };
        let mut measured = Measurement::default();
        while measured.seconds < timing.duration.as_secs_f64() && !bench.is_stopped() {
            let mut pass = self.pass(bench, topic, total, timing)?;
            if warm_up_left > 0.0 {
                warm_up_left -= pass.seconds;
                continue;
            }

            measured.seconds += pass.seconds;
            measured.stats.output.records += pass.records;
            measured.stats.output.bytes += pass.records * self.records.record_size.mean() as u64;
            if let (Some(cost), Some(earlier)) = (&mut pass.cost, &measured.cost) {
                cost.add(earlier);
            }
            measured.cost = pass.cost;
        }

        if measured.stats.output.records == 0 {
            return Err(Error::Aborted("interrupted before any record was measured".to_owned()));
        }
        if bench.is_stopped() {
            measured.interrupted = Some(Error::Interrupted.to_string());
        }
        Ok(measured)
    }

    /// Consumes `total` records with a new group, and measures from just before the first acknowledgement. With
    /// `--processing-ms`, measures only the duration of `timing`.
    fn pass(&self, bench: &mut Bench<'_>, topic: &Topic, total: u64, timing: &RunConfig) -> Result<PassResult> {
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

            let result = if self.processing_ms.is_some() {
                watch_period(&pass, total, timing, bench.stop)
            } else {
                watch(&pass, total, timing.broker_pid, bench.stop)
            };
            pass.is_over.store(true, Ordering::Relaxed);
            for member in members {
                member.join().expect("a member does not panic")?;
            }
            result
        });

        // A group that cannot be deleted does not affect the result.
        let delete = |coordinator| groups::delete_group(coordinator, group.clone());
        let _ = call_coordinator(&mut bench.driver, &group, STALL_TIMEOUT, delete, |_| Ok(()), |()| ErrorCode::NONE);

        let result = result?;
        self.configure(&mut bench.driver, &group, DELETE_OPERATION)?;
        Ok(result)
    }

    fn configure(&self, driver: &mut Driver, group: &str, operation: i8) -> Result<()> {
        let reset = ("share.auto.offset.reset".to_owned(), "earliest".to_owned());
        let mut changes = Vec::new();
        for (name, value) in self.group_configs.iter().cloned().chain([reset]) {
            changes.push(ConfigChange { name, operation, value: (operation == SET_OPERATION).then_some(value) });
        }

        let resource = Resource { kind: GROUP_RESOURCE, name: group.to_owned() };
        let response = call(driver, admin::alter_configs(vec![(resource, changes)], false))?;
        for (_, result) in admin::decode_alter_configs(&response).map_err(Error::protocol)? {
            result.map_err(|error| Error::context("cannot configure the group", error))?;
        }
        Ok(())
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
                    ShareEvent::Acquired(acquired) => {
                        for range in acquired.ranges.iter() {
                            let first = range.first_offset;
                            let last = range.last_offset;
                            if let Some(ms) = self.processing_ms {
                                pass.process(last - first + 1, Duration::from_millis(ms.into()));
                            }
                            consumer.acknowledge(acquired.source, Acknowledgement { first, last, kind: ACCEPT });
                        }
                    }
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
fn watch(pass: &Pass, total: u64, pid: Option<u32>, stop: &AtomicBool) -> Result<PassResult> {
    let mut first = pass.sample(pid)?;
    let mut last_count = 0;
    let mut last_progress_at = Instant::now();

    while !pass.is_over.load(Ordering::Relaxed) && !stop.load(Ordering::Relaxed) {
        std::thread::sleep(POLL_INTERVAL);
        let count = pass.acknowledged.load(Ordering::Relaxed);
        if count >= total {
            break;
        }

        if count > last_count {
            last_count = count;
            last_progress_at = Instant::now();
        } else if last_progress_at.elapsed() >= STALL_TIMEOUT {
            return Err(Error::Aborted(format!("the group stalled after {count} of {total} records")));
        } else if count == 0 {
            // The group is still forming, which is not measured.
            first = pass.sample(pid)?;
        }
    }
    pass.since(&first)
}

/// Measures a part of a pass: the duration of `timing`, after a warm-up that starts with the first acknowledgement.
fn watch_period(pass: &Pass, total: u64, timing: &RunConfig, stop: &AtomicBool) -> Result<PassResult> {
    let sleep = |time: Duration| {
        let start = Instant::now();
        while start.elapsed() < time && !pass.is_over.load(Ordering::Relaxed) && !stop.load(Ordering::Relaxed) {
            std::thread::sleep(POLL_INTERVAL);
        }
    };

    watch(pass, 1, None, stop)?;
    sleep(timing.warm_up);
    let first = pass.sample(timing.broker_pid)?;
    sleep(timing.duration);

    if pass.acknowledged.load(Ordering::Relaxed) >= total {
        return Err(Error::Aborted(format!("the group finished all {total} records too early; raise --fill")));
    }
    pass.since(&first)
}
