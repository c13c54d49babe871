//! StreamsGroupHeartbeat handler (KIP-1071): responds once the group's changes are committed, and has missing internal
//! topics created with the member's permissions.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use corelog_base::types::{Instant, Micros};
use corelog_coordinator::group::membership::Convert;
use corelog_coordinator::group::requests::WriteStatus;
use corelog_coordinator::group::state::heartbeat_protocol::partitions::sorted;
use corelog_coordinator::group::state::heartbeat_protocol::{GroupContext, Heartbeat, Rejection};
use corelog_coordinator::group::state::streams::tasks::{self, ByRole};
use corelog_coordinator::group::state::streams::topology::{Topology, topics_of};
use corelog_coordinator::group::state::streams::{Streams, StreamsGroup, StreamsResult};
use corelog_wire::api::consumer_group_heartbeat::JOIN_EPOCH;
use corelog_wire::api::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, MISSING_CLIENT_TAGS, MISSING_INTERNAL_TOPICS, Status as WireStatus,
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, Subtopology, TopicPartition,
};
use corelog_wire::array::Array;
use corelog_wire::error_code::ErrorCode;

use super::group_heartbeat::{HeartbeatCall, client_host, require};
use super::routing::locate;
use crate::context::Context;
use crate::handlers::delayed::{DelayedOperation, Expired, GroupWritten, Status, TryComplete, Wait};
use crate::handlers::messages::{MissingTopics, StreamsTopics};
use crate::handlers::topics::metadata::is_internal;
use crate::handlers::{Env, HandlerResult, ReplyTo, RequestContext, RequestError, Services, deadline};

/// The first version with the status [`MISSING_CLIENT_TAGS`].
const FIRST_WITH_TAG_STATUS: i16 = 1;
/// Minimum time between a group's attempts to create its internal topics.
const CREATION_INTERVAL: Micros = Micros::from_secs(1);
/// Kafka's defaults, whose keys are internal to it.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;
/// The longest host name of an endpoint, which every member receives.
const HOST_BYTES_MAX: usize = 255;

/// An empty classic group is replaced and keeps its offsets.
const REPLACE_EMPTY: Convert<Streams> =
    |_, id, classic| (classic.size() == 0).then(|| Ok(StreamsGroup::new(Arc::clone(id))));

/// A heartbeat whose group is being written.
#[derive(Debug)]
pub(crate) struct DelayedStreamsHeartbeat {
    to: ReplyTo,
    outcome: Result<StreamsResult, Rejection>,
}

pub(crate) fn handle(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: StreamsGroupHeartbeatRequest<'_> = request_cx.decode()?;
    if !cx.config.groups.is_streams_protocol_enabled {
        let refused =
            DelayedStreamsHeartbeat { to: request_cx.to, outcome: Err(ErrorCode::UNSUPPORTED_VERSION.into()) };
        return Ok(refused.on_complete(services, cx));
    }

    let owned = [request.active_tasks, request.standby_tasks, request.warmup_tasks].map(Option::unwrap_or_default);
    let subtopologies = request.topology.map(|it| it.subtopologies).unwrap_or_default();
    let attributes = [request.task_offsets, request.task_end_offsets].iter().flatten().map(Array::len).sum::<usize>()
        + request.client_tags.map_or(0, |tags| tags.len());
    let tasks: usize = owned.iter().flatten().map(|it| 1 + it.partitions.len()).sum();
    request_cx.check_entries(tasks + attributes + subtopologies.iter().map(entries).sum::<usize>())?;

    let client_host = client_host(request_cx);
    let heartbeat = Heartbeat {
        member_id: request.member_id,
        epoch: request.member_epoch,
        instance_id: request.instance_id,
        rack_id: request.rack_id,
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|it| *it != -1),
        client_id: request_cx.client_id.unwrap_or_default(),
        client_host: &client_host,
        owned: request.active_tasks.map(|_| tasks::from_wire(owned)),
        is_full: request.member_epoch == JOIN_EPOCH,
    };
    let topics = sorted(subtopologies.iter().flat_map(topics_of));
    let adds_state =
        request.topology.is_some() || attributes > 0 || request.process_id.is_some() || request.user_endpoint.is_some();
    let call = HeartbeatCall {
        request_cx,
        group: request.group_id,
        heartbeat: &heartbeat,
        topics: adds_state.then_some(&topics[..]),
        create: REPLACE_EMPTY,
    };

    // Creating topics needs the services, which the update of the group borrows. So it only reports the need.
    let mut incomplete_topology = None;
    let mut creation_error = None;
    let apply = |group: &mut StreamsGroup, gx: &mut GroupContext<'_>| {
        let offered = request.topology.map(|it| Topology::new(it.epoch, it.subtopologies)).transpose()?;
        let result = group.streams_heartbeat(gx, &heartbeat, &request, offered)?;
        if result.statuses.iter().any(|(code, _)| *code == MISSING_INTERNAL_TOPICS) {
            incomplete_topology = begin_creation(&mut group.protocol, gx.cx.now.monotonic);
            creation_error = group.protocol.creation_error.clone();
        }
        Ok(result)
    };
    let executed = call.execute(&mut services.coordinator, cx, |_| validate(&request, &topics), apply);
    let (mut outcome, status) = match executed {
        Ok(executed) => executed,
        Err(shard) => return Ok(HandlerResult::Forward(shard)),
    };

    if let Some(topology) = incomplete_topology {
        creation_error = create_topics(services, cx, request_cx, request.group_id, &topology);
    }

    if let Some(error) = creation_error
        && let Ok(result) = &mut outcome
        && let Some((_, detail)) = result.statuses.iter_mut().find(|(code, _)| *code == MISSING_INTERNAL_TOPICS)
    {
        *detail = format!("{detail}; {error}");
    }

    let pending = DelayedStreamsHeartbeat { to: request_cx.to, outcome };
    if status == WriteStatus::NotNeeded {
        return Ok(pending.on_complete(services, cx));
    }

    let wait = Wait::new(pending.outcome.as_ref().map_or(0, weight));
    Ok(wait.deadline(Some(deadline(cx.now.monotonic, cx.config.groups.commit_timeout_ms))).delay(pending))
}

/// Counts the list elements of a subtopology that are copied.
fn entries(it: Subtopology<'_>) -> usize {
    let internal = it.state_changelog_topics.iter().chain(it.repartition_source_topics);
    let indexes =
        it.copartition_groups.iter().map(|it| 1 + it.source_topics.len() + it.repartition_source_topics.len());
    1 + topics_of(it).count() + internal.map(|topic| topic.topic_configs.len()).chain(indexes).sum::<usize>()
}

/// Estimates the bytes that a result holds.
fn weight(result: &StreamsResult) -> usize {
    let topics = result.endpoints.iter().flatten().flat_map(|it| it.partitions.iter().flatten());
    result.member.assignment.as_deref().map_or(0, size_of_val) + topics.map(|(_, it)| 64 + 4 * it.len()).sum::<usize>()
}

fn validate(request: &StreamsGroupHeartbeatRequest<'_>, topics: &[&str]) -> Result<(), Rejection> {
    let owned = [request.active_tasks, request.standby_tasks, request.warmup_tasks];
    if request.member_epoch == JOIN_EPOCH {
        require(request.rebalance_timeout_ms != -1, "RebalanceTimeoutMs must be provided in first request.")?;
        let [no_active, no_standby, no_warmup] = owned.map(|tasks| tasks.is_some_and(|it| it.is_empty()));
        require(no_active, "ActiveTasks must be empty when (re-)joining.")?;
        require(no_standby, "StandbyTasks must be empty when (re-)joining.")?;
        require(no_warmup, "WarmupTasks must be empty when (re-)joining.")?;
        require(request.topology.is_some(), "Topology must be non-null when (re-)joining.")?;
    }

    let is_complete = owned.iter().all(|tasks| tasks.is_some() == owned[0].is_some());
    require(is_complete, "If one task-type is non-null, all must be non-null.")?;
    let is_join = request.member_epoch == JOIN_EPOCH;
    require(is_join || request.topology.is_none(), "Topology can only be provided when (re-)joining.")?;
    require(request.user_endpoint.is_none_or(|it| it.host.len() <= HOST_BYTES_MAX), "UserEndpoint is too long.")?;
    match topics.iter().find(|name| is_internal(name)) {
        Some(name) => {
            let message = format!("Use of Kafka internal topics {name} in a Kafka Streams topology is prohibited.");
            Err(Rejection::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, message))
        }
        None => Ok(()),
    }
}

/// Returns the group's topology if another attempt to create its topics is due, and schedules the attempt after that.
fn begin_creation(streams: &mut Streams, now: Instant) -> Option<Arc<Topology>> {
    if now < streams.create_topics_at {
        return None;
    }
    let topology = streams.topology.clone()?;
    streams.create_topics_at = now + CREATION_INTERVAL;
    Some(topology)
}

/// Creates the missing topics that the client may create. Returns why others cannot be created.
fn create_topics(
    services: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
    group: &str,
    topology: &Arc<Topology>,
) -> Option<String> {
    let (topics, error) = StreamsTopics::plan(cx, request_cx, topology);

    // The heartbeats until the next attempt report the same error.
    if let Ok(index) = locate(&mut services.coordinator, cx, request_cx, group) {
        services.coordinator.set_topic_creation_error(index, group, error.clone());
    }

    if let Some(topics) = topics {
        services.create_topics(cx, MissingTopics::Streams(topics));
    }
    error
}

impl DelayedOperation for DelayedStreamsHeartbeat {
    fn on_complete(self, _: &mut Services, _: &mut Context<'_>) -> HandlerResult {
        let result = match &self.outcome {
            Ok(result) => result,
            Err(rejection) => {
                return self.to.respond(&StreamsGroupHeartbeatResponse {
                    error_code: rejection.code,
                    error_message: rejection.message.as_deref(),
                    status: Some(Array::EMPTY),
                    ..Default::default()
                });
            }
        };

        let known =
            result.statuses.iter().filter(|it| it.0 != MISSING_CLIENT_TAGS || self.to.version >= FIRST_WITH_TAG_STATUS);
        let statuses: Vec<_> =
            known.map(|(code, detail)| WireStatus { status_code: *code, status_detail: detail }).collect();

        let assignment = result.member.assignment.as_ref().map(ByRole::new);
        let lists = assignment.as_ref().map(ByRole::to_wire);
        let [active_tasks, standby_tasks, warmup_tasks] =
            [0, 1, 2].map(|role| lists.as_ref().map(|it| Array::from(&it[role])));

        let topics = result.endpoints.iter().flatten().map(|it| {
            let lists = it.partitions.each_ref().map(|topics| {
                topics
                    .iter()
                    .map(|(topic, indexes)| TopicPartition { topic, partitions: indexes.into() })
                    .collect::<Vec<_>>()
            });
            (Endpoint { host: &it.host, port: it.port }, lists)
        });
        let topics: Vec<_> = topics.collect();
        let endpoints = topics.iter().map(|(user_endpoint, [active, standby])| EndpointToPartitions {
            user_endpoint: *user_endpoint,
            active_partitions: active.into(),
            standby_partitions: standby.into(),
        });
        let endpoints: Vec<_> = endpoints.collect();
        self.to.respond(&StreamsGroupHeartbeatResponse {
            member_id: &result.member.member_id,
            member_epoch: result.member.epoch,
            heartbeat_interval_ms: result.member.heartbeat_interval_ms,
            task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
            acceptable_recovery_lag: ACCEPTABLE_RECOVERY_LAG,
            status: Some((&statuses).into()),
            active_tasks,
            standby_tasks,
            warmup_tasks,
            endpoint_information_epoch: result.endpoints_epoch,
            partitions_by_user_endpoint: result.endpoints.as_ref().map(|_| (&endpoints).into()),
            ..Default::default()
        })
    }
}

impl TryComplete<GroupWritten> for DelayedStreamsHeartbeat {
    fn try_complete(&mut self, _: &mut Env<'_>, GroupWritten(_, result): GroupWritten) -> Status {
        if let Err(error) = result {
            self.outcome = Err(error.into());
        }
        Status::Complete
    }
}

impl TryComplete<Expired> for DelayedStreamsHeartbeat {
    fn try_complete(&mut self, env: &mut Env<'_>, _: Expired) -> Status {
        self.try_complete(env, GroupWritten(0, Err(ErrorCode::COORDINATOR_NOT_AVAILABLE)))
    }
}
