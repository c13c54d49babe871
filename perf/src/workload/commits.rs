//! OffsetCommit workload, with one offset per request.

use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use clap::Args;
use corelog_client::wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_client::wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_client::wire::api_key::ApiKey;
use corelog_client::wire::error_code::ErrorCode;

use super::options::{RecordedOptions, RunOptions, TopicOptions};
use super::topic::Topic;
use super::{Bench, outcome, with_topic};
use crate::cost::Sample;
use crate::load::endpoint::Endpoint;
use crate::load::interval_stats::histogram;
use crate::load::pipeline::{Pipeline, frame, read};
use crate::load::worker_pool::Measurement;
use crate::outcome::Outcome;
use crate::{Error, Result};

const COMMIT_VERSION: i16 = 8;
const FIND_VERSION: i16 = 4;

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
        let pid = self.run.process()?;
        self.run.pin_thread()?;
        with_topic(bench, &self.topic, |bench, topic| {
            let (coordinator, groups) = self.groups(&topic.leaders[0], bench.stop)?;
            let partitions = 0..topic.leaders.len() as i32;
            let pairs = partitions.flat_map(|partition| groups.iter().map(move |group| (group, partition)));
            let frames = pairs.map(|(group, partition)| commit(topic, group, partition));
            let frames = frames.collect::<Result<Vec<_>, _>>()?;
            let mut pipeline = Pipeline::open(&coordinator, REQUEST_TIMEOUT, bench.stop)?;
            let mut times = histogram();
            let before = pid.map(Sample::take).transpose()?;
            let start_time = Instant::now();
            let in_flight = usize::from(self.in_flight);
            let result = pipeline.call_pipelined(&frames, self.commits, in_flight, &mut times, is_committed);
            let seconds = start_time.elapsed().as_secs_f64();
            let interrupted = match result {
                Err(error) if times.is_empty() => return Err(error),
                result => result.err().map(|error| error.to_string()),
            };
            let after = pid.and_then(|pid| Sample::take(pid).ok());
            let commits = times.len() as f64;
            let mut measured = Measurement { seconds, interrupted, ..Measurement::default() };
            measured.cost = before.zip(after).map(|(before, after)| before.until(&after));
            measured.stats.times.insert("commit", times);
            let cost = measured.cost;
            let recorded = RecordedOptions::default()
                .with("groups", self.groups)
                .with("commits", self.commits)
                .with("in-flight", self.in_flight)
                .with("partitions", topic.leaders.len());
            let mut outcome = outcome("commits", &self.run, recorded, measured);
            outcome.metrics.clear();
            outcome.metrics.insert("commits/s".to_owned(), commits / seconds);
            if let Some(cost) = cost {
                outcome.metrics.insert("CPU us per commit, process".to_owned(), cost.cpu_process * 1e6 / commits);
                outcome.metrics.insert("CPU us per commit, machine".to_owned(), cost.cpu_machine * 1e6 / commits);
            }
            Ok(outcome)
        })
    }

    /// Finds group ids that map to the same coordinator, and that coordinator's address.
    fn groups(&self, broker: &Endpoint, stop: &AtomicBool) -> Result<(Endpoint, Vec<String>)> {
        let mut pipeline = Pipeline::open(broker, REQUEST_TIMEOUT, stop)?;
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut found: Option<(i32, Endpoint)> = None;
        let mut groups: Vec<String> = Vec::new();
        let mut number = 0_u64;
        while groups.len() < self.groups as usize {
            let names: Vec<String> = (number..number + 100).map(|number| format!("commits-{number}")).collect();
            let keys: Vec<&str> = names.iter().map(String::as_str).collect();
            let request = FindCoordinatorRequest { coordinator_keys: (&keys).into(), ..Default::default() };
            let response_bytes = pipeline.call(&frame(FIND_VERSION, &request)?)?;
            let response: FindCoordinatorResponse<'_> = read(response_bytes, ApiKey::FindCoordinator, FIND_VERSION)?;
            match response.coordinators.iter().map(|one| one.error_code).find(|error| !error.is_none()) {
                // The first request triggers creation of the offsets topic.
                Some(error) if error.is_retriable() && Instant::now() < deadline => {
                    std::thread::sleep(POLL_INTERVAL);
                    continue;
                }
                Some(error) => return Err(Error::Rejected { request: "FindCoordinator".to_owned(), code: error }),
                None => number += 100,
            }
            for coordinator in response.coordinators.iter() {
                let id = match &found {
                    Some((id, _)) => *id,
                    None => found.insert((coordinator.node_id, broker.sibling(coordinator.host, coordinator.port)?)).0,
                };
                if coordinator.node_id == id {
                    groups.push(coordinator.key.to_owned());
                }
            }
        }
        groups.truncate(self.groups as usize);
        let (_, address) = found.expect("at least one group was found");
        Ok((address, groups))
    }
}

fn commit(topic: &Topic, group_id: &str, partition_index: i32) -> Result<Vec<u8>> {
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

fn is_committed(response_bytes: &[u8]) -> Result<()> {
    let response: OffsetCommitResponse<'_> = read(response_bytes, ApiKey::OffsetCommit, COMMIT_VERSION)?;
    let mut errors = response.topics.iter().flat_map(|topic| topic.partitions.iter().map(|one| one.error_code));
    match errors.find(|error: &ErrorCode| !error.is_none()) {
        Some(error) => Err(Error::Rejected { request: "OffsetCommit".to_owned(), code: error }),
        None => Ok(()),
    }
}
