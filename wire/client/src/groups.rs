//! Admin requests for consumer groups.
//!
//! As in [`crate::admin`], each operation is a pure request builder and response decoder. [`call_coordinator`] runs one
//! against a group's coordinator.

use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_wire::api::consumer_group_describe::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use corelog_wire::api::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use corelog_wire::api::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use corelog_wire::api::find_coordinator::GROUP_KEY;
use corelog_wire::api::list_groups::{ListGroupsRequest, ListGroupsResponse};
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic, OffsetDeleteResponse,
};
use corelog_wire::api::share_group_describe::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use corelog_wire::api::streams_group_describe::{StreamsGroupDescribeRequest, StreamsGroupDescribeResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;

use crate::admin::{ApiError, Outcome};
use crate::call::{Call, CallError, Target};
use crate::connection::Response;
use crate::driver::Driver;
use crate::group_member::subscription::{Partitions, decode_assignment};
use crate::group_member::{CoordinatorLookup, find_coordinator, read_coordinator, streams_protocol};
use crate::limits::RETRY_BACKOFF;
pub use crate::offset_fetch::{CommittedOffset, CommittedOffsets, TopicRef};
use crate::offset_fetch::{TOPIC_NAME_VERSION_MAX, encode_offset_fetch, read_offset_fetch};

/// First ListGroups version with a state filter (KIP-518).
const STATES_FILTER_VERSION: i16 = 4;

/// One entry of a ListGroups response.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedGroup {
    /// Group id.
    pub id: String,
    /// Protocol type, such as `consumer` or `connect`. Empty if the group never had members.
    pub protocol_type: String,
    /// Group state. Empty on older brokers.
    pub state: String,
    /// Group type, such as `Classic` or `Consumer`. Empty on older brokers.
    pub kind: String,
}

/// Builds a ListGroups request, filtered by `states` unless that is empty. Older brokers do not filter.
pub fn list_groups(broker: i32, states: Vec<String>) -> Call {
    let call = Call::new(ApiKey::ListGroups, move |header| {
        let states: Vec<&str> = states.iter().map(String::as_str).collect();
        let filters = header.request_api_version >= STATES_FILTER_VERSION;
        let states_filter = if filters { (&states).into() } else { Array::EMPTY };
        encode_request(header, &ListGroupsRequest { states_filter, ..Default::default() })
    });
    call.to(Target::Broker(broker))
}

/// Decodes the response to [`list_groups`].
pub fn decode_list_groups(response: &Response) -> Result<(ErrorCode, Vec<ListedGroup>), DecodeError> {
    let response: ListGroupsResponse<'_> = response.decode()?;
    let group = |group: corelog_wire::api::list_groups::ListedGroup<'_>| ListedGroup {
        id: group.group_id.to_owned(),
        protocol_type: group.protocol_type.to_owned(),
        state: group.group_state.to_owned(),
        kind: group.group_type.to_owned(),
    };
    Ok((response.error_code, response.groups.iter().map(group).collect()))
}

/// A member in a DescribeGroups response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDescription {
    /// Member id.
    pub id: String,
    /// Instance id of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The member's address as seen by the broker.
    pub host: String,
    /// Assigned partitions, or `None` if the assignment is not a consumer assignment.
    pub assigned: Option<Partitions>,
}

/// A group in the response to one of the describe requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDescription {
    /// Group id.
    pub id: String,
    /// Group-level error code.
    pub error: ErrorCode,
    /// The broker's error message.
    pub message: Option<String>,
    /// The state, such as `Empty` or `Stable`.
    pub state: String,
    /// Protocol type, such as `consumer`.
    pub protocol_type: String,
    /// The selected assignor, or empty.
    pub protocol: String,
    /// The group epoch; `None` for a classic group.
    pub epoch: Option<i32>,
    /// Members, sorted by id.
    pub members: Vec<MemberDescription>,
}

/// Builds a DescribeGroups request.
pub fn describe_group(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::DescribeGroups, move |header| {
        encode_request(header, &DescribeGroupsRequest { groups: (&[&*group]).into(), ..Default::default() })
    });
    call.to(Target::Broker(coordinator))
}

/// Decodes the response to [`describe_group`]. Returns `None` if it lists no group.
pub fn decode_describe_group(response: &Response) -> Result<Option<GroupDescription>, DecodeError> {
    let response: DescribeGroupsResponse<'_> = response.decode()?;
    let Some(group) = response.groups.first() else { return Ok(None) };
    let is_consumer_group = group.protocol_type == "consumer";
    let member = |member: corelog_wire::api::describe_groups::DescribedGroupMember<'_>| MemberDescription {
        id: member.member_id.to_owned(),
        instance_id: member.group_instance_id.map(str::to_owned),
        client_id: member.client_id.to_owned(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        assigned: if is_consumer_group { decode_assignment(member.member_assignment).ok() } else { None },
    };
    let mut members: Vec<_> = group.members.iter().map(member).collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(Some(GroupDescription {
        id: group.group_id.to_owned(),
        error: group.error_code,
        message: group.error_message.map(str::to_owned),
        state: group.group_state.to_owned(),
        protocol_type: group.protocol_type.to_owned(),
        protocol: group.protocol_data.to_owned(),
        epoch: None,
        members,
    }))
}

/// Builds a ConsumerGroupDescribe request (KIP-848).
pub fn describe_consumer_group(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::ConsumerGroupDescribe, move |header| {
        encode_request(header, &ConsumerGroupDescribeRequest { group_ids: (&[&*group]).into(), ..Default::default() })
    });
    call.to(Target::Broker(coordinator))
}

/// Builds a ShareGroupDescribe request (KIP-932).
pub fn describe_share_group(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::ShareGroupDescribe, move |header| {
        encode_request(header, &ShareGroupDescribeRequest { group_ids: (&[&*group]).into(), ..Default::default() })
    });
    call.to(Target::Broker(coordinator))
}

/// Decodes the response to [`describe_consumer_group`] or [`describe_share_group`]. Returns `None` if it lists no group.
pub fn decode_describe_modern_group(response: &Response) -> Result<Option<GroupDescription>, DecodeError> {
    fn partitions(assignment: Assignment<'_>) -> Partitions {
        let topics = assignment.topic_partitions.iter().map(|it| (Arc::<str>::from(it.topic_name), it.partitions));
        topics.flat_map(|(name, indexes)| indexes.iter().map(move |index| (name.clone(), index))).collect()
    }
    macro_rules! decode {
        ($response:ident, $protocol_type:literal, |$member:ident| $instance_id:expr) => {
            response.decode::<$response<'_>>()?.groups.first().map(|group| {
                let members = group.members.iter().map(|$member| MemberDescription {
                    id: $member.member_id.to_owned(),
                    instance_id: $instance_id,
                    client_id: $member.client_id.to_owned(),
                    host: $member.client_host.trim_start_matches('/').to_owned(),
                    assigned: Some(partitions($member.assignment)),
                });
                GroupDescription {
                    id: group.group_id.to_owned(),
                    error: group.error_code,
                    message: group.error_message.map(str::to_owned),
                    state: group.group_state.to_owned(),
                    protocol_type: $protocol_type.to_owned(),
                    protocol: group.assignor_name.to_owned(),
                    epoch: Some(group.group_epoch),
                    members: members.collect(),
                }
            })
        };
    }

    let mut group = match response.api {
        ApiKey::ShareGroupDescribe => decode!(ShareGroupDescribeResponse, "share", |member| None),
        _ => decode!(ConsumerGroupDescribeResponse, "consumer", |member| member.instance_id.map(str::to_owned)),
    };
    if let Some(group) = &mut group {
        group.members.sort_by(|a, b| a.id.cmp(&b.id));
    }
    Ok(group)
}

/// Builds a StreamsGroupDescribe request (KIP-1071).
pub fn describe_streams_group(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::StreamsGroupDescribe, move |header| {
        encode_request(header, &StreamsGroupDescribeRequest { group_ids: (&[&*group]).into(), ..Default::default() })
    });
    call.to(Target::Broker(coordinator))
}

/// Decodes the response to [`describe_streams_group`]. Returns `None` if it lists no group.
///
/// A member is assigned the inputs of its active tasks. If a subtopology's inputs differ in size, some do not exist.
pub fn decode_describe_streams_group(response: &Response) -> Result<Option<GroupDescription>, DecodeError> {
    let Some(group) = response.decode::<StreamsGroupDescribeResponse<'_>>()?.groups.first() else { return Ok(None) };
    let subtopologies = group.topology.and_then(|it| it.subtopologies).unwrap_or_default();
    let inputs = |id| {
        let found = subtopologies.iter().filter(|it| it.subtopology_id == id);
        found
            .flat_map(|it| it.source_topics.iter().chain(it.repartition_source_topics.iter().map(|it| it.name)))
            .collect()
    };
    let members = group.members.iter().map(|member| MemberDescription {
        id: member.member_id.to_owned(),
        instance_id: member.instance_id.map(str::to_owned),
        client_id: member.client_id.to_owned(),
        host: member.client_host.trim_start_matches('/').to_owned(),
        assigned: Some(streams_protocol::partitions(member.assignment.active_tasks, inputs)),
    });
    let mut members: Vec<_> = members.collect();
    members.sort_by(|a, b| a.id.cmp(&b.id));
    Ok(Some(GroupDescription {
        id: group.group_id.to_owned(),
        error: group.error_code,
        message: group.error_message.map(str::to_owned),
        state: group.group_state.to_owned(),
        protocol_type: "streams".to_owned(),
        protocol: group.assignor_name.unwrap_or_default().to_owned(),
        epoch: Some(group.group_epoch),
        members,
    }))
}

/// Builds a DeleteGroups request. The group must be empty.
pub fn delete_group(coordinator: i32, group: Arc<str>) -> Call {
    let call = Call::new(ApiKey::DeleteGroups, move |header| {
        encode_request(header, &DeleteGroupsRequest { groups_names: (&[&*group]).into() })
    });
    call.to(Target::Broker(coordinator)).mutating()
}

/// Decodes the response to [`delete_group`].
pub fn decode_delete_group(response: &Response) -> Result<Vec<Outcome>, DecodeError> {
    let response: DeleteGroupsResponse<'_> = response.decode()?;
    let outcome = |entry: corelog_wire::api::delete_groups::DeletableGroupResult<'_>| Outcome {
        name: entry.group_id.to_owned(),
        result: ApiError::read(entry.error_code, entry.error_message),
    };
    Ok(response.results.iter().map(outcome).collect())
}

/// Builds an OffsetFetch request for all of a group's offsets.
pub fn committed_offsets(coordinator: i32, group: Arc<str>) -> Call {
    fetch_offsets(coordinator, group, false)
}

/// Like [`committed_offsets`]. With `require_stable`, an offset in an open transaction is `UNSTABLE_OFFSET_COMMIT`.
pub fn fetch_offsets(coordinator: i32, group: Arc<str>, require_stable: bool) -> Call {
    let encode = move |header: &RequestHeader<'_>| encode_offset_fetch(header, &group, None, require_stable);
    let mut call = Call::new(ApiKey::OffsetFetch, encode).to(Target::Broker(coordinator));
    call.version_max = TOPIC_NAME_VERSION_MAX;
    call
}

/// Decodes the response to [`committed_offsets`]. Topics are identified by name.
pub fn decode_committed_offsets(response: &Response) -> Result<CommittedOffsets, DecodeError> {
    read_offset_fetch(response)
}

/// A topic name and its per-partition request entries.
pub type TopicEntries<T> = (Arc<str>, Vec<T>);

/// A topic, a partition and its result.
pub type PartitionResult = (String, i32, Result<(), ErrorCode>);

/// Builds an OffsetCommit request on behalf of an empty group.
pub fn commit_offsets(coordinator: i32, group: Arc<str>, offsets: Vec<TopicEntries<(i32, i64)>>) -> Call {
    let entry = |(partition, offset)| (partition, offset, String::new());
    let offsets = offsets.into_iter().map(|(topic, entries)| (topic, entries.into_iter().map(entry).collect()));
    commit_offsets_with_metadata(coordinator, group, offsets.collect())
}

/// Like [`commit_offsets`], from partitions, offsets and their metadata.
pub fn commit_offsets_with_metadata(
    coordinator: i32,
    group: Arc<str>,
    offsets: Vec<TopicEntries<(i32, i64, String)>>,
) -> Call {
    fn entry((partition_index, committed_offset, metadata): &(i32, i64, String)) -> OffsetCommitRequestPartition<'_> {
        OffsetCommitRequestPartition {
            partition_index: *partition_index,
            committed_offset: *committed_offset,
            committed_leader_epoch: -1,
            committed_metadata: Some(metadata),
        }
    }
    let call = Call::new(ApiKey::OffsetCommit, move |header| {
        let entries: Vec<Vec<_>> = offsets.iter().map(|(_, entries)| entries.iter().map(entry).collect()).collect();
        let topics: Vec<_> = offsets
            .iter()
            .zip(&entries)
            .map(|((name, _), entries)| OffsetCommitRequestTopic {
                name,
                partitions: entries.into(),
                ..Default::default()
            })
            .collect();
        encode_request(
            header,
            &OffsetCommitRequest { group_id: &group, topics: (&topics).into(), ..Default::default() },
        )
    });
    let mut call = call.to(Target::Broker(coordinator)).mutating();
    call.version_max = TOPIC_NAME_VERSION_MAX;
    call
}

/// Decodes the response to [`commit_offsets`].
pub fn decode_commit_offsets(response: &Response) -> Result<Vec<PartitionResult>, DecodeError> {
    let response: OffsetCommitResponse<'_> = response.decode()?;
    let mut results = Vec::new();
    for topic in response.topics {
        for entry in topic.partitions {
            results.push((topic.name.to_owned(), entry.partition_index, to_result(entry.error_code)));
        }
    }
    Ok(results)
}

/// Builds an OffsetDelete request.
pub fn delete_offsets(coordinator: i32, group: Arc<str>, partitions: Vec<TopicEntries<i32>>) -> Call {
    let call = Call::new(ApiKey::OffsetDelete, move |header| {
        let entry = |partition: &i32| OffsetDeleteRequestPartition { partition_index: *partition };
        let entries: Vec<Vec<_>> = partitions.iter().map(|(_, entries)| entries.iter().map(entry).collect()).collect();
        let topics: Vec<_> = partitions
            .iter()
            .zip(&entries)
            .map(|((name, _), entries)| OffsetDeleteRequestTopic { name, partitions: entries.into() })
            .collect();
        encode_request(header, &OffsetDeleteRequest { group_id: &group, topics: (&topics).into() })
    });
    call.to(Target::Broker(coordinator)).mutating()
}

/// Decodes the response to [`delete_offsets`] into the group-level error and per-partition results.
pub fn decode_delete_offsets(response: &Response) -> Result<(ErrorCode, Vec<PartitionResult>), DecodeError> {
    let response: OffsetDeleteResponse<'_> = response.decode()?;
    let mut results = Vec::new();
    for topic in response.topics {
        for entry in topic.partitions {
            results.push((topic.name.to_owned(), entry.partition_index, to_result(entry.error_code)));
        }
    }
    Ok((response.error_code, results))
}

fn to_result(error: ErrorCode) -> Result<(), ErrorCode> {
    if error.is_none() { Ok(()) } else { Err(error) }
}

/// The error returned by [`call_coordinator`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    /// FindCoordinator failed with this code and message.
    #[error("coordinator not found{detail} ({0})", detail = crate::detail(.1))]
    NotFound(ErrorCode, Option<String>),
    /// A response was malformed.
    #[error("malformed {0} response: {1}")]
    Malformed(ApiKey, String),
    /// A request got no response.
    #[error(transparent)]
    Call(CallError),
}

/// Finds a group's coordinator and runs `call` against it, retrying until `timeout` while the coordinator is moving or
/// loading. `error` extracts the error code from a decoded response.
pub fn call_coordinator<T>(
    driver: &mut Driver,
    group: &Arc<str>,
    timeout: Duration,
    call: impl Fn(i32) -> Call,
    read: impl Fn(&Response) -> Result<T, DecodeError>,
    error: impl Fn(&T) -> ErrorCode,
) -> Result<T, CoordinatorError> {
    call_coordinator_of(driver, (GROUP_KEY, group), timeout, call, read, error)
}

/// Like [`call_coordinator`], for any FindCoordinator key type and key.
pub fn call_coordinator_of<T>(
    driver: &mut Driver,
    (key_type, key): (i8, &Arc<str>),
    timeout: Duration,
    call: impl Fn(i32) -> Call,
    read: impl Fn(&Response) -> Result<T, DecodeError>,
    error: impl Fn(&T) -> ErrorCode,
) -> Result<T, CoordinatorError> {
    let deadline = Instant::now() + timeout;
    loop {
        let key = key.clone();
        let lookup = Call::new(ApiKey::FindCoordinator, move |header| find_coordinator(header, key_type, &key));
        let response = driver.call(lookup).map_err(CoordinatorError::Call)?;
        let found = read_coordinator(&response)
            .map_err(|error| CoordinatorError::Malformed(ApiKey::FindCoordinator, error.to_string()))?;

        match found {
            CoordinatorLookup::Found(id, _) => {
                let call = call(id);
                let api = call.api;
                let response = match driver.call(call) {
                    Err(CallError::BrokerUnavailable(_)) if Instant::now() < deadline => continue,
                    result => result.map_err(CoordinatorError::Call)?,
                };
                let value = read(&response).map_err(|error| CoordinatorError::Malformed(api, error.to_string()))?;

                let should_retry = matches!(
                    error(&value),
                    ErrorCode::NOT_COORDINATOR
                        | ErrorCode::COORDINATOR_NOT_AVAILABLE
                        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
                );
                if !should_retry || Instant::now() >= deadline {
                    return Ok(value);
                }
            }
            CoordinatorLookup::Unavailable(error, message) if !error.is_retriable() || Instant::now() >= deadline => {
                return Err(CoordinatorError::NotFound(error, message));
            }
            CoordinatorLookup::Unavailable(..) => {}
        }

        // The driver keeps polling during the backoff.
        driver.until(RETRY_BACKOFF, |_| None::<()>);
    }
}
