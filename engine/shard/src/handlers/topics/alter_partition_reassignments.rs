//! AlterPartitionReassignments handler (KIP-455). With a single broker, only the current assignment is accepted and
//! there is never a reassignment to cancel.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_replication::controller::Rejection;
use corelog_replication::ids::{BrokerId, PartitionIndex};
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use corelog_wire::error_code::ErrorCode;

/// A partition index and its result.
type PartitionOutcome = (i32, Result<(), Rejection>);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterPartitionReassignmentsRequest<'_> = request_cx.decode()?;
    let partitions = || request.topics.iter().flat_map(|topic| topic.partitions.iter());
    let replicas = |partition: ReassignablePartition<'_>| 1 + partition.replicas.map_or(0, |replicas| replicas.len());
    request_cx.check_entries(request.topics.len() + partitions().map(replicas).sum::<usize>())?;
    let allow_factor_change = request.allow_replication_factor_change;
    let outcomes: Vec<(&str, Vec<PartitionOutcome>)> = request
        .topics
        .iter()
        .map(|topic| {
            let outcome = |it: ReassignablePartition<'_>| {
                (it.partition_index, validate_reassignment(cx, topic.name, &it, allow_factor_change))
            };
            (topic.name, topic.partitions.iter().map(outcome).collect())
        })
        .collect();
    let rows: Vec<(&str, Vec<ReassignablePartitionResponse<'_>>)> = outcomes
        .iter()
        .map(|(name, partitions)| {
            let rows = partitions.iter().map(|(partition_index, outcome)| {
                let rejected = outcome.as_ref().err();
                ReassignablePartitionResponse {
                    partition_index: *partition_index,
                    error_code: rejected.map_or(ErrorCode::NONE, |rejection| rejection.code),
                    error_message: rejected.map(|rejection| rejection.message.as_str()),
                }
            });
            (*name, rows.collect())
        })
        .collect();
    let responses: Vec<_> = rows
        .iter()
        .map(|(name, partitions)| ReassignableTopicResponse { name, partitions: partitions.into() })
        .collect();
    Ok(request_cx.to.respond(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: allow_factor_change,
        error_message: None,
        responses: (&responses).into(),
        ..Default::default()
    }))
}

/// Error messages omit the topic name, which would inflate the response once per partition.
fn validate_reassignment(
    cx: &Context<'_>,
    topic: &str,
    target: &ReassignablePartition<'_>,
    allow_factor_change: bool,
) -> Result<(), Rejection> {
    let unknown = |message: String| Rejection { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message };
    let image = cx.metadata.image();
    let found =
        image.topic_by_name(topic).ok_or_else(|| unknown("Unable to find a topic with this name.".to_string()))?;
    let index = PartitionIndex(target.partition_index);
    let partition = found.partition(index).ok_or_else(|| unknown(format!("Unable to find partition {index}.")))?;
    let Some(replicas) = target.replicas else {
        let message = "No partition reassignment is in progress.".to_string();
        return Err(Rejection { code: ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, message });
    };
    let invalid = |message: String| Err(Rejection { code: ErrorCode::INVALID_REPLICA_ASSIGNMENT, message });
    let mut replicas: Vec<BrokerId> = replicas.iter().map(BrokerId).collect();
    if replicas.is_empty() {
        return invalid("manual partition assignment includes an empty replica list".to_string());
    }
    if let Some(unknown) = replicas.iter().find(|id| !image.brokers().contains_key(id)) {
        return invalid(format!(
            "manual partition assignment includes broker {unknown}, but no such broker is registered"
        ));
    }
    let count = replicas.len();
    replicas.sort_unstable();
    replicas.dedup();
    if replicas.len() < count {
        return invalid("manual partition assignment includes the broker more than once".to_string());
    }
    if !allow_factor_change && count != partition.replicas.len() {
        let message = format!("The replication factor is changed from {} to {count}", partition.replicas.len());
        return Err(Rejection { code: ErrorCode::INVALID_REPLICATION_FACTOR, message });
    }
    let mut current = partition.replicas.to_vec();
    current.sort_unstable();
    match current == replicas {
        true => Ok(()),
        false => invalid("moving replicas between brokers is not supported".to_string()),
    }
}

#[cfg(test)]
mod tests {
    use corelog_replication::ids::{DirectoryId, Incarnation};
    use corelog_replication::metadata::MetadataRecord;
    use corelog_wire::api::alter_partition_reassignments::ReassignableTopic;
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    #[test]
    fn all_versions_accept_only_current_assignment() {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[]);
        host.propose(&[MetadataRecord::RegisterBroker {
            broker_id: BrokerId(NODE_ID + 1),
            incarnation: Incarnation(1),
            endpoints: [corelog_replication::metadata::BrokerEndpoint::plaintext("other.example", 19_092)].into(),
            directory_id: DirectoryId([3; 16]),
            rack: None,
            shard_count: 0,
            previous: corelog_replication::metadata::PreviousShutdown::Clean,
        }]);
        host.apply_metadata();
        let id = host.open(1);
        let cases: [(&str, i32, Option<&[i32]>, ErrorCode); 9] = [
            ("t", 0, Some(&[NODE_ID]), ErrorCode::NONE),
            ("t", 0, None, ErrorCode::NO_REASSIGNMENT_IN_PROGRESS),
            ("t", 0, Some(&[]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[77]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[-1]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[NODE_ID, NODE_ID]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[NODE_ID + 1]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 1, Some(&[NODE_ID]), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
            ("x", 0, None, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ];
        for version in 0..=1 {
            for (name, partition_index, replicas, expected) in cases {
                let partitions = [ReassignablePartition { partition_index, replicas: replicas.map(Into::into) }];
                let topics = [ReassignableTopic { name, partitions: (&partitions).into() }];
                let request = AlterPartitionReassignmentsRequest {
                    allow_replication_factor_change: true,
                    topics: (&topics).into(),
                    timeout_ms: 1_000,
                };
                let reply = host.round_trip(id, version, &request);
                let api = ApiKey::AlterPartitionReassignments;
                let response: AlterPartitionReassignmentsResponse<'_> = decode(api, version, &reply);
                assert_eq!((response.error_code, response.error_message), (ErrorCode::NONE, None));
                let topic = response.responses.iter().next().unwrap();
                let partition = topic.partitions.iter().next().unwrap();
                assert_eq!(
                    (topic.name, partition.partition_index, partition.error_code),
                    (name, partition_index, expected)
                );
                assert_eq!(partition.error_message.is_some(), !expected.is_none());
            }
        }
    }

    #[test]
    fn accepts_unchanged_replication_factor() {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[]);
        let id = host.open(1);
        let partitions = [ReassignablePartition { partition_index: 0, replicas: Some((&[NODE_ID]).into()) }];
        let topics = [ReassignableTopic { name: "t", partitions: (&partitions).into() }];
        let request = AlterPartitionReassignmentsRequest {
            allow_replication_factor_change: false,
            topics: (&topics).into(),
            timeout_ms: 1_000,
        };
        let reply = host.round_trip(id, 1, &request);
        let response: AlterPartitionReassignmentsResponse<'_> = decode(ApiKey::AlterPartitionReassignments, 1, &reply);
        assert!(!response.allow_replication_factor_change);
        let topic = response.responses.iter().next().unwrap();
        assert_eq!(topic.partitions.iter().next().unwrap().error_code, ErrorCode::NONE);
    }
}
