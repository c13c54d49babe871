//! ElectLeaders handler (KIP-183, KIP-460). On a single node each partition is led by its only replica, so no election
//! is needed.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_replication::ids::PartitionIndex;
use corelog_replication::metadata::PartitionAssignment;
use corelog_wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PREFERRED_ELECTION, PartitionResult, ReplicaElectionResult,
    UNCLEAN_ELECTION,
};
use corelog_wire::error_code::ErrorCode;

/// Error code and message for one partition.
type ElectionError = (ErrorCode, String);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ElectLeadersRequest<'_> = request_cx.decode()?;
    let topics = || request.topic_partitions.into_iter().flatten();
    request_cx.check_entries(topics().map(|topic| 1 + topic.partitions.len()).sum())?;
    let is_known = matches!(request.election_type, PREFERRED_ELECTION | UNCLEAN_ELECTION);
    let unknown = || (ErrorCode::INVALID_REQUEST, format!("Unknown election type {}", request.election_type));
    let found: Vec<(&str, Vec<(i32, ElectionError)>)> = match request.topic_partitions {
        Some(topics) => {
            let elect = |topic: &str, index| match is_known {
                true => elect(cx, request.election_type, topic, index),
                false => unknown(),
            };
            let rows = topics.iter().map(|topic| {
                (topic.topic, topic.partitions.iter().map(|index| (index, elect(topic.topic, index))).collect())
            });
            rows.collect()
        }
        // A request for all partitions reports only those that need an election.
        None if is_known => cx
            .metadata
            .image()
            .topics()
            .map(|topic| {
                let needing_election =
                    topic.partitions().iter().filter(|it| !has_desired_leader(request.election_type, it));
                let row =
                    |it: &PartitionAssignment| (it.index.0, elect(cx, request.election_type, topic.name(), it.index.0));
                (topic.name(), needing_election.map(row).collect())
            })
            .collect(),
        None => Vec::new(),
    };
    let rows: Vec<(&str, Vec<PartitionResult<'_>>)> = found
        .iter()
        .map(|(topic, partitions)| {
            let rows = partitions.iter().map(|(partition_id, (error_code, message))| PartitionResult {
                partition_id: *partition_id,
                error_code: *error_code,
                error_message: Some(message),
            });
            (*topic, rows.collect())
        })
        .collect();
    let results: Vec<_> = rows
        .iter()
        .map(|(topic, partitions)| ReplicaElectionResult { topic, partition_result: partitions.into() })
        .collect();
    Ok(request_cx.to.respond(&ElectLeadersResponse {
        // Version 0 has no top-level error code.
        error_code: if is_known || request_cx.to.version == 0 { ErrorCode::NONE } else { ErrorCode::INVALID_REQUEST },
        replica_election_results: (&results).into(),
        ..Default::default()
    }))
}

fn has_desired_leader(election_type: i8, partition: &PartitionAssignment) -> bool {
    // A partition always has a leader here.
    election_type == UNCLEAN_ELECTION || partition.replicas.first() == partition.leader.as_ref()
}

/// Error messages omit the topic name, which would inflate the response once per partition.
fn elect(cx: &Context<'_>, election_type: i8, topic: &str, index: i32) -> ElectionError {
    let unknown = |message: String| (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
    let Some(found) = cx.metadata.image().topic_by_name(topic) else {
        return unknown(String::from("No such topic"));
    };
    match found.partition(PartitionIndex(index)) {
        None => unknown(format!("No such partition as {index}")),
        Some(partition) if has_desired_leader(election_type, partition) => {
            (ErrorCode::ELECTION_NOT_NEEDED, String::from("Leader election not needed for topic partition."))
        }
        Some(_) => (ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, String::from("The preferred leader was not available.")),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use corelog_wire::api::elect_leaders::TopicPartitions;
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{TestBroker, decode, on_shard};

    type ElectionResults = Vec<(String, Vec<(i32, ErrorCode)>)>;

    fn elect_leaders(
        host: &mut TestBroker,
        version: i16,
        election_type: i8,
        topics: Option<&[TopicPartitions<'_>]>,
    ) -> (ErrorCode, ElectionResults) {
        let id = host.open(on_shard(2, 1));
        let request =
            ElectLeadersRequest { election_type, topic_partitions: topics.map(Into::into), timeout_ms: 1_000 };
        let reply = host.round_trip(id, version, &request);
        let response: ElectLeadersResponse<'_> = decode(ApiKey::ElectLeaders, version, &reply);
        host.disconnect(id);
        let row = |topic: ReplicaElectionResult<'_>| {
            let results = topic.partition_result.iter().map(|it| (it.partition_id, it.error_code));
            (String::from(topic.topic), results.collect())
        };
        (response.error_code, response.replica_election_results.iter().map(row).collect())
    }

    #[test]
    fn all_versions_report_election_not_needed() {
        let mut host = TestBroker::with_shards(3, |_| {});
        host.create_topic("t", 2, &[]);
        for version in 0..=2 {
            for election_type in [PREFERRED_ELECTION, UNCLEAN_ELECTION] {
                if version == 0 && election_type != PREFERRED_ELECTION {
                    continue;
                }
                let topics = [
                    TopicPartitions { topic: "t", partitions: (&[1, 2]).into() },
                    TopicPartitions { topic: "x", partitions: (&[0]).into() },
                ];
                let (error, found) = elect_leaders(&mut host, version, election_type, Some(&topics));
                let expected = vec![
                    (
                        String::from("t"),
                        vec![(1, ErrorCode::ELECTION_NOT_NEEDED), (2, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)],
                    ),
                    (String::from("x"), vec![(0, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)]),
                ];
                assert_eq!((error, found), (ErrorCode::NONE, expected));
                let all = elect_leaders(&mut host, version, election_type, None);
                assert_eq!(all, (ErrorCode::NONE, vec![(String::from("t"), vec![])]), "no partition needs an election");
            }
        }
    }

    #[test]
    fn rejects_unknown_election_type() {
        let mut host = TestBroker::with_shards(3, |_| {});
        host.create_topic("t", 1, &[]);
        let topics = [TopicPartitions { topic: "t", partitions: (&[0]).into() }];
        for version in 1..=2 {
            let (error, found) = elect_leaders(&mut host, version, 2, Some(&topics));
            assert_eq!(error, ErrorCode::INVALID_REQUEST);
            assert_eq!(found, vec![(String::from("t"), vec![(0, ErrorCode::INVALID_REQUEST)])]);
            assert_eq!(elect_leaders(&mut host, version, -1, None), (ErrorCode::INVALID_REQUEST, vec![]));
        }
    }
}
