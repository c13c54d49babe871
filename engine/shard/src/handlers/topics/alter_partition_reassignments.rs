//! AlterPartitionReassignments handler (KIP-455). The response is sent once the reassignments have started.

use alloc::string::ToString;
use alloc::vec::Vec;

use corelog_metadata::controller;
use corelog_wire::api::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ReassignablePartition,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};

use super::partition_changes::{self, Outcomes};
use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::proposals::error_of;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

deny_with!(AlterPartitionReassignmentsResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: AlterPartitionReassignmentsRequest<'_> = request_cx.decode()?;
    let partitions = || request.topics.iter().flat_map(|topic| topic.partitions.iter());
    let replicas = |partition: ReassignablePartition<'_>| 1 + partition.replicas.map_or(0, |replicas| replicas.len());
    request_cx.check_entries(request.topics.len() + partitions().map(replicas).sum::<usize>())?;

    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }

    let image = cx.metadata.image();
    let allow_factor_change = request.allow_replication_factor_change;
    let mut validated = Outcomes::new();
    for topic in request.topics {
        let mut rows = Vec::new();
        for ReassignablePartition { partition_index: index, replicas } in topic.partitions {
            // A null list cancels the reassignment.
            let target: Option<Vec<i32>> = replicas.map(|replicas| replicas.iter().collect());
            rows.push((index, controller::reassign(image, topic.name, index, target.as_deref(), allow_factor_change)));
        }
        validated.push((topic.name.to_string(), rows));
    }

    let to = request_cx.to;
    let respond = move |_: &Context<'_>, outcomes| respond(&to, allow_factor_change, &outcomes);
    Ok(partition_changes::propose(cx, request_cx, deadline, validated, |records| records, respond))
}

fn respond(to: &ReplyTo, allow_factor_change: bool, outcomes: &Outcomes) -> HandlerResult {
    let rows = outcomes.iter().map(|(_, partitions)| {
        let rows = partitions.iter().map(|(partition_index, outcome)| {
            let (error_code, error_message) = error_of(outcome);
            ReassignablePartitionResponse { partition_index: *partition_index, error_code, error_message }
        });
        rows.collect()
    });
    let rows: Vec<Vec<_>> = rows.collect();
    let responses: Vec<_> = outcomes
        .iter()
        .zip(&rows)
        .map(|((name, _), rows)| ReassignableTopicResponse { name, partitions: rows.into() })
        .collect();
    to.respond(&AlterPartitionReassignmentsResponse {
        allow_replication_factor_change: allow_factor_change,
        error_message: None,
        responses: (&responses).into(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use corelog_wire::api::alter_partition_reassignments::ReassignableTopic;
    use corelog_wire::api_key::ApiKey;
    use corelog_wire::error_code::ErrorCode;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode};

    #[test]
    fn all_versions_validate_the_target() {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[]);
        let id = host.open(1);
        let cases: [(&str, i32, Option<&[i32]>, ErrorCode); 8] = [
            ("t", 0, Some(&[NODE_ID]), ErrorCode::NONE),
            ("t", 0, None, ErrorCode::NO_REASSIGNMENT_IN_PROGRESS),
            ("t", 0, Some(&[]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[77]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[-1]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
            ("t", 0, Some(&[NODE_ID, NODE_ID]), ErrorCode::INVALID_REPLICA_ASSIGNMENT),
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
