//! OffsetCommit workload, with one offset per request.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_client::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_client::wire::api_key::ApiKey;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::cost::CostMeter;
use crate::load::endpoint::Endpoint;
use crate::load::interval_stats::histogram;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::load::worker_pool::Measurement;
use crate::outcome::Outcome;
use crate::{Error, Result};

const COMMIT_VERSION: i16 = 8;
const FIND_VERSION: i16 = 4;

/// Group ids looked up in one FindCoordinator request.
const KEYS_PER_REQUEST: u64 = 100;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Backoff while the coordinator is unavailable.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Options of `corelog bench commits`.
#[derive(Clone, Debug, Args)]
pub struct Commits {
    /// Number of groups; each commits offsets for all partitions
    #[arg(long, value_name = "N", default_value = "100", value_parser = clap::value_parser!(u32).range(1..))]
    groups: u32,
    /// Total number of commits; --duration and --warm-up are ignored
    #[arg(long, value_name = "N", default_value = "500000", value_parser = clap::value_parser!(u64).range(1..))]
    commits: u64,
    /// Maximum in-flight requests
    #[arg(long, value_name = "N", default_value = "64", value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    #[command(flatten)]
    topic: TopicOptions,
    #[command(flatten)]
    run: RunOptions,
}

impl Commits {
    /// Runs the workload. Fails if nothing could be measured.
    pub fn run(&self, bench: &mut Bench<'_>) -> Result<Outcome> {
        let pid = self.run.validate_untimed()?;
        self.run.pin_thread()?;

        with_topic(bench, &self.topic, |bench, topic| {
            let measured = self.measure(topic, pid, bench.stop)?;
            let commits = measured.stats.times["commit"].len() as f64;

            let recorded = RecordedOptions::default()
                .with("groups", self.groups)
                .with("commits", self.commits)
                .with("in-flight", self.in_flight)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("commits", &self.run, recorded, measured);

            outcome.metrics.clear();
            outcome.set_metric("commits/s", commits / outcome.seconds);
            if let Some(cost) = outcome.cost {
                outcome.set_metric("CPU us per commit, process", cost.cpu_process * 1e6 / commits);
                outcome.set_metric("CPU us per commit, machine", cost.cpu_machine * 1e6 / commits);
            }
            Ok(outcome)
        })
    }

    fn measure(&self, topic: &Topic, pid: Option<u32>, stop: &AtomicBool) -> Result<Measurement> {
        let (coordinator, groups) = self.find_groups(&topic.leaders[0], stop)?;
        let mut frames = Vec::new();
        for partition in 0..topic.leaders.len() as i32 {
            for group in &groups {
                frames.push(commit_request(topic, group, partition)?);
            }
        }
        let mut pipeline = Pipeline::open(&coordinator, REQUEST_TIMEOUT, stop)?;
        let mut times = histogram();

        let meter = CostMeter::start(pid)?;
        let start_time = Instant::now();
        let result = pipeline.call_pipelined(&frames, self.commits, self.in_flight.into(), &mut times, check_response);
        let seconds = start_time.elapsed().as_secs_f64();

        let interrupted = match result {
            Ok(()) => None,
            Err(error) if times.is_empty() => return Err(error),
            Err(error) => Some(error.to_string()),
        };
        let cost = meter.read().unwrap_or(None);
        let mut measured = Measurement { seconds, cost, interrupted, ..Measurement::default() };
        measured.stats.times.insert("commit", times);
        Ok(measured)
    }

    /// Finds group ids that map to the same coordinator, and that coordinator's address.
    fn find_groups(&self, broker: &Endpoint, stop: &AtomicBool) -> Result<(Endpoint, Vec<String>)> {
        let mut pipeline = Pipeline::open(broker, REQUEST_TIMEOUT, stop)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut found: Option<(i32, Endpoint)> = None;
        let mut groups: Vec<String> = Vec::new();
        let mut number = 0_u64;

        while groups.len() < self.groups as usize {
            let names: Vec<String> =
                (number..number + KEYS_PER_REQUEST).map(|number| format!("commits-{number}")).collect();
            let keys: Vec<&str> = names.iter().map(String::as_str).collect();
            let request = FindCoordinatorRequest { coordinator_keys: (&keys).into(), ..Default::default() };
            let response_bytes = pipeline.call(&frame(FIND_VERSION, &request)?)?;
            let response: FindCoordinatorResponse<'_> = read(response_bytes, ApiKey::FindCoordinator, FIND_VERSION)?;

            match response.coordinators.iter().map(|coordinator| coordinator.error_code).find(|error| !error.is_none())
            {
                // The first request triggers creation of the offsets topic.
                Some(error) if error.is_retriable() && Instant::now() < deadline => {
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                Some(error) => return Err(Error::Rejected { request: "FindCoordinator".to_owned(), code: error }),
                None => number += KEYS_PER_REQUEST,
            }

            for coordinator in response.coordinators.iter() {
                if found.is_none() {
                    found = Some((coordinator.node_id, broker.sibling(coordinator.host, coordinator.port)?));
                }
                if found.as_ref().is_some_and(|(id, _)| *id == coordinator.node_id) {
                    groups.push(coordinator.key.to_owned());
                }
            }
        }

        groups.truncate(self.groups as usize);
        let (_, address) = found.expect("at least one group was found");
        Ok((address, groups))
    }
}

fn commit_request(topic: &Topic, group_id: &str, partition_index: i32) -> Result<Vec<u8>> {
    let partitions = [OffsetCommitRequestPartition { partition_index, committed_offset: 7, ..Default::default() }];
    let topics =
        [OffsetCommitRequestTopic { name: &topic.name, partitions: (&partitions).into(), ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id,
        generation_id_or_member_epoch: -1,
        topics: (&topics).into(),
        ..Default::default()
    };
    frame(COMMIT_VERSION, &request)
}

fn check_response(response_bytes: &[u8]) -> Result<()> {
    let response: OffsetCommitResponse<'_> = read(response_bytes, ApiKey::OffsetCommit, COMMIT_VERSION)?;
    for partition in response.topics.iter().flat_map(|topic| topic.partitions.iter()) {
        if !partition.error_code.is_none() {
            return Err(Error::Rejected { request: "OffsetCommit".to_owned(), code: partition.error_code });
        }
    }
    Ok(())
}
