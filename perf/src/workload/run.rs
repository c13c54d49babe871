//! `corelog bench run`: a production-like load of topics, producers and consumer groups, as described by a workload file.

mod backlog;
mod definition;
mod options;
mod plan;
mod search;
mod settings;

use std::time::{Duration, Instant};

use backlog::Backlog;
use corelog_client::consumer::Position;
use corelog_client::security::Properties;
use options::Rate;
pub use options::RunWorkload;
use plan::Plan;
use search::{Search, Step};

use super::options::TopicOptions;
use super::topic::{self, Topic};
use super::{Bench, after_cleanup, outcome, with_topic};
use crate::load::generator::Generator;
use crate::load::interval_stats::{BATCHES, FETCH_REQUESTS, GENERATOR_CPU, PRODUCE_REQUESTS};
use crate::load::spec::{ConsumerSpec, LoadSpec, Reading};
use crate::load::worker_pool::{Measurement, Progress, RunConfig};
use crate::machine::{raise_open_files, unix_time};
use crate::outcome::Outcome;
use crate::{Error, Result, number};

/// A part stays in its groups for this long after its end, so that no rebalance disturbs a part whose clock is behind.
const PART_LEAVE_DELAY: Duration = Duration::from_secs(2);

/// Each connection takes about 40 KB of memory.
const CONNECTIONS_MAX: u64 = 100_000;

impl RunWorkload {
    /// Runs the workload with the client `properties` of `--driver` and `--command-config`. Fails if it is invalid, or if nothing
    /// could be measured.
    pub fn run(&self, bench: &mut Bench<'_>, properties: &Properties) -> Result<Outcome> {
        let plan = Plan::new(self, properties)?;
        let mut timing = plan.run.timing()?;
        if let Some(milliseconds) = plan.definition.sample_rate_millis {
            timing.interval = Duration::from_millis(milliseconds.into());
        }
        let start = self.start_at.map(instant_at).transpose()?;
        check_connections(bench, &plan)?;

        let topics = plan.own_topics();
        let (first, others) = topics.split_first().expect("every part has a producer");
        let options_of = |(number, name): &(u32, String)| TopicOptions {
            topic: name.clone(),
            partitions: Some(plan.partitions_of(*number)),
            ..plan.topic.clone()
        };
        let options = options_of(first);

        with_topic(bench, &options, |bench, first| {
            check_disk_space(bench, &plan, first)?;
            let mut created = Vec::new();
            let mut equally_sized = others.chunk_by(|(a, _), (b, _)| plan.partitions_of(*a) == plan.partitions_of(*b));
            let prepared = equally_sized.try_for_each(|topics| {
                let names: Vec<_> = topics.iter().map(|(_, name)| name.clone()).collect();
                topic::prepare_many(&mut bench.driver, &names, &options_of(&topics[0]), bench.stop, &mut created)
            });
            let result = prepared.and_then(|()| {
                let are_new = self.part.is_some() || (first.is_new && created.len() == others.len());
                let load = describe_load(bench, &plan, are_new)?;
                run_load(bench, &plan, &load, &timing, start)
            });

            let cleanup = topic::clean_up(&mut bench.driver, &created, &options);
            after_cleanup(result, cleanup.map_err(|reason| format!("not all topics were deleted ({reason})")))
        })
    }
}

/// Converts a time since the Unix epoch, which must lie ahead.
fn instant_at(time: Duration) -> Result<Instant> {
    match time.checked_sub(unix_time()) {
        Some(delay) => Ok(Instant::now() + delay),
        None => Err(Error::Options(format!("--start-at has passed: this machine's time is {}", unix_time().as_secs()))),
    }
}

fn check_connections(bench: &mut Bench<'_>, plan: &Plan<'_>) -> Result<()> {
    let needed = plan.connections(topic::cluster(&mut bench.driver)?.brokers.len()).ceil();
    let limit = raise_open_files()?.min(CONNECTIONS_MAX);
    if needed < limit as f64 {
        return Ok(());
    }
    let hint = if limit < CONNECTIONS_MAX { "raise `ulimit -Hn`, or " } else { "" };
    Err(Error::Options(format!(
        "the workload needs about {needed} connections, but this process can open {limit}; {hint}divide it with --part"
    )))
}

/// Only the backlog is certain to take space: retention may delete the rest, and many workloads offer more than any broker takes.
fn check_disk_space(bench: &mut Bench<'_>, plan: &Plan<'_>, topic: &Topic) -> Result<()> {
    let is_tiered = plan.topic.configs.iter().any(|(key, _)| key == "remote.storage.enable");
    if plan.backlog_bytes == 0 || is_tiered {
        return Ok(());
    }
    topic.check_disk_space(&mut bench.driver, plan.backlog_bytes / u64::from(plan.subscriptions))
}

/// `are_new` tells that the topics have no records from before this run.
fn describe_load(bench: &mut Bench<'_>, plan: &Plan<'_>, are_new: bool) -> Result<LoadSpec> {
    // With the log end instead, a rebalance before the first commit would skip records.
    let reset = if are_new { Position::Beginning } else { Position::Timestamp(unix_time().as_millis() as i64) };
    let mut load = plan.load(bench.load_client_config(), reset);
    if !load.records.is_verifiable {
        return Ok(load);
    }

    // Groups may deliver a record twice, and span processes. So each topic gets a consumer that sees all of it exactly once.
    for (index, topic) in load.topics.iter().enumerate() {
        let offsets = if are_new {
            (0..topic.partitions as i32).map(|partition| (partition, 0)).collect()
        } else {
            topic::offsets_of(&mut bench.driver, &topic.name, topic.partitions, Position::End)?
        };
        load.consumers.push(ConsumerSpec {
            topic: index,
            reading: Reading::Tail(offsets),
            is_measured: false,
            is_verifying: true,
        });
    }
    Ok(load)
}

fn run_load(
    bench: &mut Bench<'_>,
    plan: &Plan<'_>,
    load: &LoadSpec,
    timing: &RunConfig,
    start: Option<Instant>,
) -> Result<Outcome> {
    let mut generator = Generator::new(load, timing.cores.len(), bench.stop)?;
    let ready = generator.await_ready(start, bench.stop);
    if let Some(start) = start
        && Instant::now() >= start
    {
        let reason = ready.err().map_or("the set-up took too long".to_owned(), |error| error.to_string());
        return Err(Error::Timeout(format!("not ready by --start-at: {reason}; start all parts, and earlier")));
    }
    ready?;
    generator.idle_until(start.unwrap_or_else(Instant::now), bench.stop)?;

    let rate = if let Rate::Fixed(rate) = plan.rate { Some(rate) } else { None };
    let result = if plan.rate == Rate::Search {
        search(bench, plan, &mut generator, timing)
    } else if plan.backlog_bytes > 0 {
        let own_fraction = load.producers.len() as f64 / plan.total_producers() as f64;
        build_and_drain(bench, plan, &mut generator, rate, own_fraction, timing)
    } else {
        measure(bench, plan, &mut generator, rate, timing)
    };

    if plan.part.count > 1 {
        // The result is complete, whatever happens now.
        let _ = generator.idle_until(Instant::now() + PART_LEAVE_DELAY, bench.stop);
    }
    generator.close();
    result
}

fn measure(
    bench: &mut Bench<'_>,
    plan: &Plan<'_>,
    generator: &mut Generator,
    rate: Option<u64>,
    timing: &RunConfig,
) -> Result<Outcome> {
    let mut measured = generator.measure(rate, timing, bench.stop, bench.progress)?;
    if measured.stats.input.records == 0 && measured.stats.times.is_empty() {
        measured.interrupted.get_or_insert("no record was acknowledged within the duration".to_owned());
    }
    Ok(summarize(plan, measured))
}

/// `own_fraction` is the share of the records that this process writes.
fn build_and_drain(
    bench: &mut Bench<'_>,
    plan: &Plan<'_>,
    generator: &mut Generator,
    rate: Option<u64>,
    own_fraction: f64,
    timing: &RunConfig,
) -> Result<Outcome> {
    let records = plan.backlog_bytes / u64::from(plan.subscriptions) / plan.records.sizes.mean().max(1) as u64;
    let mut backlog = Backlog::Building { remaining: (records as f64 * own_fraction) as u64 };
    let control = generator.control();
    control.set_paused(true);

    let mut progress = |progress: &Progress| {
        (bench.progress)(progress);
        if !progress.is_measured {
            return;
        }

        let now = timing.warm_up + Duration::from_secs_f64(progress.interval.until);
        backlog = backlog.after(&progress.interval, plan.definition.backlog_drain_ratio);
        match backlog {
            Backlog::Building { .. } => {}
            Backlog::Draining { .. } => control.set_paused(false),
            Backlog::Drained { .. } => control.end_at(now + timing.duration),
            Backlog::Growing => control.end_at(now),
        }
    };
    let unlimited = RunConfig { duration: Duration::MAX, ..timing.clone() };
    let mut outcome = summarize(plan, generator.measure(rate, &unlimited, bench.stop, &mut progress)?);

    if let Backlog::Drained { seconds } = backlog {
        outcome.set_metric("backlog drained in, s", seconds);
    } else {
        outcome
            .interrupted
            .get_or_insert("the backlog keeps growing: the consumers are slower than the producers".to_owned());
    }
    Ok(outcome)
}

/// Returns the result of the last trial, with a summary of all.
fn search(bench: &mut Bench<'_>, plan: &Plan<'_>, generator: &mut Generator, timing: &RunConfig) -> Result<Outcome> {
    let short =
        RunConfig { warm_up: plan.options.trial / 5, duration: plan.options.trial, log: None, ..timing.clone() };
    let mut search = Search::new();
    let mut trials = Vec::new();
    let mut last = Measurement::default();

    while let step @ (Step::Probe(rate) | Step::Confirm(rate)) = search.step()
        && last.interrupted.is_none()
    {
        let (timing, verb) = if step == Step::Probe(rate) { (&short, "trying") } else { (timing, "confirming") };
        let mut announcement = Some(format!("{verb} {} records/s", number::show(rate as f64)));
        let mut progress = |progress: &Progress| {
            let mut progress = progress.clone();
            progress.interval.events.extend(announcement.take());
            (bench.progress)(&progress);
        };

        match generator.measure(Some(rate), timing, bench.stop, &mut progress) {
            Ok(measured) => last = measured,
            Err(error) if trials.is_empty() => return Err(error),
            Err(error) => last.interrupted = Some(error.to_string()),
        }
        if last.interrupted.is_none() {
            let trial = search::judge(&last, rate, plan.subscriptions, plan.options.p99_limit);
            search.handle_trial(&trial);
            trials.push(trial);
        }
    }

    let mut outcome = Outcome { trials, ..summarize(plan, last) };
    if let Step::Found(rate) = search.step() {
        outcome.set_metric("sustainable records/s", rate as f64);
    } else {
        let limit = if plan.options.p99_limit.is_some() { " within --p99-limit" } else { "" };
        outcome.interrupted.get_or_insert(format!("no rate was sustained{limit}"));
    }
    Ok(outcome)
}

fn summarize(plan: &Plan<'_>, measured: Measurement) -> Outcome {
    let counter = |name| measured.stats.counter(name) as f64;
    let records = measured.stats.input.records as f64;
    let ratios = [
        ("Produce requests/s", counter(PRODUCE_REQUESTS), measured.seconds),
        ("Fetch requests/s", counter(FETCH_REQUESTS), measured.seconds),
        ("records per batch", records, counter(BATCHES)),
        ("records per generator CPU second", records, counter(GENERATOR_CPU) / 1e9),
    ];

    let mut outcome = outcome("run", &plan.run, plan.recorded(), measured);
    outcome.part = plan.options.part.map(|_| plan.part);
    for (name, numerator, denominator) in ratios {
        if numerator > 0.0 && denominator > 0.0 {
            outcome.set_metric(name, numerator / denominator);
        }
    }
    if plan.subscriptions > 0
        && let Some(last) = outcome.timeline.last()
    {
        outcome.set_metric("backlog at the end, records", last.backlog as f64);
    }
    outcome
}
