//! Admin requests for reassignments, leader elections and cluster membership, in the style of [`crate::admin`].
//!
//! All of them are idempotent, so unlike other mutating requests they are retried after a disconnect.

use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition, ReassignableTopic,
};
use corelog_wire::api::describe_quorum::{self, DescribeQuorumRequest, DescribeQuorumResponse, ReplicaState};
use corelog_wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PREFERRED_ELECTION, TopicPartitions, UNCLEAN_ELECTION,
};
use corelog_wire::api::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
};
use corelog_wire::api::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use corelog_wire::api::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use corelog_wire::api::unregister_controller::{UnregisterControllerRequest, UnregisterControllerResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::array::Array;
use corelog_wire::decoder::DecodeError;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_request;
use corelog_wire::ids::DirectoryId;

use crate::admin::{ApiError, OPERATION_TIMEOUT_MS};
use crate::call::Call;
use crate::connection::Response;

/// A decoded response, or the first error in it.
pub type Decoded<T> = Result<Result<T, ApiError>, DecodeError>;

/// A topic name and partition index.
pub type TopicPartition = (String, i32);

/// Like [`ApiError::read`] for one partition, except that the `ignored` errors count as success.
fn check_partition(
    (topic, partition): (&str, i32),
    error: ErrorCode,
    message: Option<&str>,
    ignored: &[ErrorCode],
) -> Result<(), ApiError> {
    if error.is_none() || ignored.contains(&error) {
        return Ok(());
    }
    Err(ApiError { error, message: Some(format!("{topic}-{partition}{}", crate::detail(&message.map(str::to_owned)))) })
}

/// Builds an AlterPartitionReassignments request from target replicas, sorted by topic. `None` cancels a reassignment.
/// Brokers that support KIP-860 reject a change of the replication factor.
pub fn reassign(targets: Vec<(TopicPartition, Option<Vec<i32>>)>) -> Call {
    alter_reassignments(targets, false)
}

/// Like [`reassign`], for targets that may change the replication factor.
pub fn change_replication_factor(targets: Vec<(TopicPartition, Option<Vec<i32>>)>) -> Call {
    alter_reassignments(targets, true)
}

fn alter_reassignments(targets: Vec<(TopicPartition, Option<Vec<i32>>)>, may_change_factor: bool) -> Call {
    Call::new(ApiKey::AlterPartitionReassignments, move |header| {
        let mut by_topic: Vec<(&str, Vec<ReassignablePartition<'_>>)> = Vec::new();
        for chunk in targets.chunk_by(|a, b| a.0.0 == b.0.0) {
            let partitions = chunk.iter().map(|((_, index), replicas)| ReassignablePartition {
                partition_index: *index,
                replicas: replicas.as_ref().map(Array::from),
            });
            by_topic.push((&chunk[0].0.0, partitions.collect()));
        }
        let topics: Vec<_> = by_topic
            .iter()
            .map(|(name, partitions)| ReassignableTopic { name, partitions: partitions.into() })
            .collect();
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: OPERATION_TIMEOUT_MS,
            allow_replication_factor_change: may_change_factor || header.request_api_version == 0,
            topics: (&topics).into(),
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`reassign`]. Deleted topics and reassignments that are already over are not errors.
pub fn decode_reassign(response: &Response) -> Decoded<()> {
    const IGNORED: &[ErrorCode] = &[ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
    let response: AlterPartitionReassignmentsResponse<'_> = response.decode()?;
    let mut results = response.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |result| {
            check_partition((topic.name, result.partition_index), result.error_code, result.error_message, IGNORED)
        })
    });
    Ok(ApiError::read(response.error_code, response.error_message).and_then(|()| results.try_for_each(|result| result)))
}

/// A reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The partition.
    pub partition: TopicPartition,
    /// Current replicas, including those being added and removed.
    pub replicas: Vec<i32>,
    /// Replicas being added.
    pub adding: Vec<i32>,
    /// Replicas being removed.
    pub removing: Vec<i32>,
}

impl Reassignment {
    /// Returns the replicas after completion.
    pub fn target(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica)).collect()
    }

    /// Returns the replicas after cancellation.
    pub fn original(&self) -> Vec<i32> {
        self.replicas.iter().copied().filter(|replica| !self.adding.contains(replica)).collect()
    }
}

/// Builds a ListPartitionReassignments request for all topics.
pub fn list_reassignments() -> Call {
    Call::new(ApiKey::ListPartitionReassignments, |header| {
        encode_request(header, &ListPartitionReassignmentsRequest { timeout_ms: OPERATION_TIMEOUT_MS, topics: None })
    })
}

/// Decodes the response to [`list_reassignments`], sorted by partition.
pub fn decode_list_reassignments(response: &Response) -> Decoded<Vec<Reassignment>> {
    let response: ListPartitionReassignmentsResponse<'_> = response.decode()?;
    let all = response.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| Reassignment {
            partition: (topic.name.to_owned(), partition.partition_index),
            replicas: partition.replicas.iter().collect(),
            adding: partition.adding_replicas.iter().collect(),
            removing: partition.removing_replicas.iter().collect(),
        })
    });
    let mut all: Vec<_> = all.collect();
    all.sort_by(|a, b| a.partition.cmp(&b.partition));
    Ok(ApiError::read(response.error_code, response.error_message).map(|()| all))
}

/// Builds an ElectLeaders request for the preferred leaders of partitions, which must be sorted by topic.
pub fn elect_preferred_leaders(partitions: Vec<TopicPartition>) -> Call {
    elect_leaders(partitions, PREFERRED_ELECTION)
}

/// Like [`elect_preferred_leaders`], for partitions without a leader. The new leaders may lack committed records.
pub fn elect_unclean_leaders(partitions: Vec<TopicPartition>) -> Call {
    elect_leaders(partitions, UNCLEAN_ELECTION)
}

fn elect_leaders(partitions: Vec<TopicPartition>, election_type: i8) -> Call {
    Call::new(ApiKey::ElectLeaders, move |header| {
        let by_topic: Vec<(&str, Vec<i32>)> = partitions
            .chunk_by(|a, b| a.0 == b.0)
            .map(|chunk| (chunk[0].0.as_str(), chunk.iter().map(|(_, index)| *index).collect()))
            .collect();
        let topics: Vec<_> = by_topic
            .iter()
            .map(|(topic, partitions)| TopicPartitions { topic, partitions: partitions.into() })
            .collect();
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: Some((&topics).into()),
            timeout_ms: OPERATION_TIMEOUT_MS,
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to an election. Partitions that need or allow no election are not errors.
pub fn decode_elect_leaders(response: &Response) -> Decoded<()> {
    const IGNORED: &[ErrorCode] = &[
        ErrorCode::ELECTION_NOT_NEEDED,
        ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
        ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ];
    let response: ElectLeadersResponse<'_> = response.decode()?;
    let mut results = response.replica_election_results.iter().flat_map(|topic| {
        topic.partition_result.iter().map(move |result| {
            check_partition((topic.topic, result.partition_id), result.error_code, result.error_message, IGNORED)
        })
    });
    Ok(ApiError::read(response.error_code, None).and_then(|()| results.try_for_each(|result| result)))
}

/// A member of the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumMember {
    /// Node id.
    pub id: i32,
    /// Id of the node's metadata directory, or zero if not reported.
    pub directory_id: DirectoryId,
    /// Whether the node votes. Otherwise it is an observer.
    pub is_voter: bool,
    /// End of the node's metadata log, or -1 if unknown.
    pub log_end_offset: i64,
    /// Unix time in milliseconds at which the active controller last heard from the node, or -1 if it has not.
    pub last_seen_ms: i64,
}

/// State of the metadata quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// Node id of the active controller, if there is one.
    pub leader: Option<i32>,
    /// Epoch of the active controller.
    pub leader_epoch: i32,
    /// End of the committed metadata log.
    pub high_watermark: i64,
    /// Voters and observers, sorted by id.
    pub members: Vec<QuorumMember>,
}

/// Builds a DescribeQuorum request.
pub fn describe_quorum() -> Call {
    Call::new(ApiKey::DescribeQuorum, |header| {
        let partitions = [describe_quorum::PartitionData { partition_index: 0 }];
        let topics =
            [describe_quorum::TopicData { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
        encode_request(header, &DescribeQuorumRequest { topics: (&topics).into() })
    })
}

/// Decodes the response to [`describe_quorum()`].
pub fn decode_describe_quorum(response: &Response) -> Decoded<Quorum> {
    let response: DescribeQuorumResponse<'_> = response.decode()?;
    Ok(read_quorum(&response))
}

fn read_quorum(response: &DescribeQuorumResponse<'_>) -> Result<Quorum, ApiError> {
    ApiError::read(response.error_code, response.error_message)?;
    let Some(quorum) = response.topics.iter().flat_map(|topic| topic.partitions).next() else {
        let message = Some("the metadata log is missing from the response".to_owned());
        return Err(ApiError { error: ErrorCode::UNKNOWN_SERVER_ERROR, message });
    };
    ApiError::read(quorum.error_code, quorum.error_message)?;

    let member = |state: ReplicaState, is_voter| QuorumMember {
        id: state.replica_id,
        directory_id: state.replica_directory_id,
        is_voter,
        log_end_offset: state.log_end_offset,
        last_seen_ms: state.last_fetch_timestamp,
    };
    let voters = quorum.current_voters.iter().map(|state| member(state, true));
    let mut members: Vec<_> = voters.chain(quorum.observers.iter().map(|state| member(state, false))).collect();
    members.sort_by_key(|member| member.id);
    Ok(Quorum {
        leader: (quorum.leader_id >= 0).then_some(quorum.leader_id),
        leader_epoch: quorum.leader_epoch,
        high_watermark: quorum.high_watermark,
        members,
    })
}

/// Builds an UnregisterBroker request.
pub fn unregister_broker(broker_id: i32) -> Call {
    Call::new(ApiKey::UnregisterBroker, move |header| encode_request(header, &UnregisterBrokerRequest { broker_id }))
}

/// Decodes the response to [`unregister_broker`] and returns whether the broker was registered.
pub fn decode_unregister_broker(response: &Response) -> Decoded<bool> {
    let response: UnregisterBrokerResponse<'_> = response.decode()?;
    Ok(was_removed(response.error_code, response.error_message, ErrorCode::BROKER_ID_NOT_REGISTERED))
}

/// Builds a RemoveRaftVoter request.
pub fn remove_voter(cluster_id: String, voter: QuorumMember) -> Call {
    Call::new(ApiKey::RemoveRaftVoter, move |header| {
        let request = RemoveRaftVoterRequest {
            cluster_id: Some(&cluster_id),
            voter_id: voter.id,
            voter_directory_id: voter.directory_id,
        };
        encode_request(header, &request)
    })
}

/// Decodes the response to [`remove_voter`] and returns whether the node was a voter.
pub fn decode_remove_voter(response: &Response) -> Decoded<bool> {
    let response: RemoveRaftVoterResponse<'_> = response.decode()?;
    Ok(was_removed(response.error_code, response.error_message, ErrorCode::VOTER_NOT_FOUND))
}

/// Builds an UnregisterController request.
pub fn unregister_controller(controller_id: i32) -> Call {
    Call::new(ApiKey::UnregisterController, move |header| {
        encode_request(header, &UnregisterControllerRequest { controller_id })
    })
}

/// Decodes the response to [`unregister_controller`] and returns whether the controller was registered.
pub fn decode_unregister_controller(response: &Response) -> Decoded<bool> {
    let response: UnregisterControllerResponse<'_> = response.decode()?;
    Ok(was_removed(response.error_code, response.error_message, ErrorCode::CONTROLLER_ID_NOT_REGISTERED))
}

fn was_removed(error: ErrorCode, message: Option<&str>, not_found: ErrorCode) -> Result<bool, ApiError> {
    if error == not_found { Ok(false) } else { ApiError::read(error, message).map(|()| true) }
}
