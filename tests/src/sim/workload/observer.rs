//! Cluster workload that checks single responses of leaders, followers and the group coordinator.
//!
//! A deposed leader may serve stale offsets until it learns of its successor. So lower bounds apply only if the broker
//! led from before the request until after the response.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corelog_client::call::{Call, CallId, Target};
use corelog_client::connection::Response;
use corelog_client::consumer::Fetched;
use corelog_client::{groups, offsets};
use corelog_metadata::ids::{LeaderEpoch, PartitionIndex};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::find_coordinator::FindCoordinatorRequest;
use corelog_wire::api::list_offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::DecodeError;
use corelog_wire::frame::encode_request;

use super::super::history::{History, OFFSETS_TOPIC};
use super::WorkloadContext;
use super::batch::BY_NAME_MAX;

/// The group whose offset the observer commits and fetches.
pub const OBSERVED_GROUP: &str = "observed";

/// The topic that the offset is committed for.
const COMMITTED_TOPIC: &str = "plain";

/// Mean interval between requests.
const INTERVAL_US: usize = 50_000;

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// A request in flight.
enum Request {
    FindCoordinator,
    /// The earliest or latest offset, which must be at least `floor`.
    ListOffsets {
        topic: Arc<str>,
        partition: i32,
        epoch: LeaderEpoch,
        name: &'static str,
        floor: i64,
    },
    Fetch {
        topic: Arc<str>,
        from: i64,
    },
    Commit(i64),
    FetchCommitted {
        epoch: LeaderEpoch,
    },
}

/// Sends ListOffsets to leaders and Fetch to any replica, and uses a committed offset as a register.
#[derive(Default)]
pub struct Observer {
    calls: BTreeMap<CallId, Request>,
    next_at: Duration,
    is_finished: bool,
    /// The last value sent in a commit.
    sent: i64,
    /// The last value whose commit succeeded.
    committed: Option<i64>,
    /// Values whose commit failed, and which may take effect at any time.
    uncertain: BTreeSet<i64>,
}

impl Observer {
    pub(super) fn next_at(&self) -> Option<Duration> {
        (!self.is_finished).then_some(self.next_at)
    }

    pub(super) fn finish(&mut self) {
        self.is_finished = true;
    }

    pub(super) fn step(&mut self, cx: &mut WorkloadContext<'_>) {
        for id in self.calls.keys().copied().collect::<Vec<_>>() {
            let Some(result) = cx.client.take_response(id) else { continue };
            let request = self.calls.remove(&id).expect("listed");
            if let Ok(response) = result
                && let Err(error) = self.handle_response(request, &response, cx.history)
            {
                cx.history.fail(format!("malformed response: {error}"));
            }
        }
        if self.next_at().is_some_and(|at| at <= cx.now) {
            self.next_at = cx.now + Duration::from_micros(1 + cx.random.below(2 * INTERVAL_US) as u64);
            let next = if cx.random.chance(40) { self.group_request(cx) } else { partition_request(cx) };
            if let Some((request, mut call)) = next {
                call.timeout = Some(TIMEOUT);
                self.calls.insert(cx.client.call(cx.now, call.mutating()), request);
            }
        }
    }

    fn group_request(&mut self, cx: &mut WorkloadContext<'_>) -> Option<(Request, Call)> {
        if self.calls.values().any(|request| !matches!(request, Request::ListOffsets { .. } | Request::Fetch { .. })) {
            return None;
        }
        let Some(assignment) = cx.history.offsets_partition(OBSERVED_GROUP) else {
            // This creates the offsets topic.
            let mut call = Call::new(ApiKey::FindCoordinator, |header| {
                encode_request(header, &FindCoordinatorRequest { key: OBSERVED_GROUP, ..Default::default() })
            });
            call.version_max = 3;
            return Some((Request::FindCoordinator, call));
        };
        let leader = assignment.leader?.0;
        let group = OBSERVED_GROUP.into();
        if cx.random.chance(50) {
            let request = Request::FetchCommitted { epoch: assignment.leader_epoch };
            return Some((request, groups::committed_offsets(leader, group)));
        }
        // Other replicas must reject the commit.
        let broker = if cx.random.chance(80) { leader } else { cx.random.one_of(&assignment.replicas[..]).0 };
        self.sent += 1;
        self.uncertain.insert(self.sent);
        let offsets = vec![(COMMITTED_TOPIC.into(), vec![(0, self.sent)])];
        Some((Request::Commit(self.sent), groups::commit_offsets(broker, group, offsets)))
    }

    fn handle_response(&mut self, request: Request, raw: &Response, history: &mut History) -> Result<(), DecodeError> {
        match request {
            Request::FindCoordinator => {}
            Request::ListOffsets { topic, partition, epoch, name, floor } => {
                let response: ListOffsetsResponse<'_> = raw.decode()?;
                let image = history.metadata.topic_by_name(&topic);
                let current = image.and_then(|it| it.partition(PartitionIndex(partition))).map(|it| it.leader_epoch);
                for found in response.topics.iter().flat_map(|it| it.partitions).filter(|it| it.error_code.is_none()) {
                    history.check_committed(&topic, partition, found.offset, "listed");
                    if found.offset < floor && current == Some(epoch) && !history.is_lossy(&topic, partition) {
                        let offset = found.offset;
                        history
                            .fail(format!("{topic}-{partition}: the {name} offset regressed from {floor} to {offset}"));
                    }
                }
            }
            Request::Fetch { topic, from } => {
                let response: FetchResponse<'_> = raw.decode()?;
                for data in response.responses.iter().flat_map(|it| it.partitions).filter(|it| it.error_code.is_none())
                {
                    history.fetched(&Fetched::new(topic.clone(), from, &raw.frame, &data, false));
                }
            }
            Request::Commit(value) => {
                if groups::decode_commit_offsets(raw)?.iter().all(|(_, _, result)| result.is_ok()) {
                    self.uncertain.remove(&value);
                    self.committed = Some(value);
                }
            }
            Request::FetchCommitted { epoch } => {
                let response = groups::decode_committed_offsets(raw)?;
                let Some(assignment) = history.offsets_partition(OBSERVED_GROUP) else { return Ok(()) };
                let is_checked =
                    assignment.leader_epoch == epoch && !history.is_lossy(OFFSETS_TOPIC, assignment.index.0);
                let found = response.partitions.first().map(|it| it.offset).filter(|offset| *offset >= 0);
                let is_valid = found == self.committed || found.is_some_and(|value| self.uncertain.contains(&value));
                if response.error.is_none() && is_checked && !is_valid {
                    let committed = self.committed;
                    history.fail(format!("group {OBSERVED_GROUP} committed offset {committed:?}, but has {found:?}"));
                }
            }
        }
        Ok(())
    }
}

fn partition_request(cx: &mut WorkloadContext<'_>) -> Option<(Request, Call)> {
    let names: Vec<Arc<str>> = cx.history.topics().map(|(rules, _)| rules.name.as_str().into()).collect();
    let topic = cx.random.one_of(&names).clone();
    let assignment = cx.random.one_of(cx.history.metadata.topic_by_name(&topic)?.partitions());
    let partition = assignment.index.0;
    let epoch = assignment.leader_epoch;
    let visible = cx.history.visible(&topic, partition);
    let (timestamp, name, floor) = match cx.random.below(5) {
        0 | 1 => (LATEST_TIMESTAMP, "latest", visible),
        2 => (EARLIEST_TIMESTAMP, "earliest", cx.history.deleted_below(&topic, partition)),
        _ => {
            let from = if cx.random.chance(50) { visible } else { cx.random.below(visible as usize + 1) as i64 };
            let broker = cx.random.one_of(&assignment.replicas[..]).0;
            let call = fetch(topic.clone(), partition, from, false).to(Target::Broker(broker));
            return Some((Request::Fetch { topic, from }, call));
        }
    };
    let call = offsets::list_offsets(assignment.leader?.0, &topic, vec![partition], timestamp, false);
    Some((Request::ListOffsets { topic, partition, epoch, name, floor }, call))
}

pub(super) fn fetch(topic: Arc<str>, partition: i32, fetch_offset: i64, is_read_committed: bool) -> Call {
    let mut call = Call::new(ApiKey::Fetch, move |header| {
        let partitions = [FetchPartition { partition, fetch_offset, partition_max_bytes: 2_000, ..Default::default() }];
        let topics = [FetchTopic { topic: &topic, partitions: (&partitions).into(), ..Default::default() }];
        let isolation_level = is_read_committed.into();
        encode_request(header, &FetchRequest { isolation_level, topics: (&topics).into(), ..Default::default() })
    });
    call.version_max = BY_NAME_MAX;
    call
}
