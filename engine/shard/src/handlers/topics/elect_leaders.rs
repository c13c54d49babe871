//! ElectLeaders handler (KIP-183, KIP-460).

use alloc::string::ToString;
use alloc::vec::Vec;
use alloc::{format, vec};

use corelog_metadata::controller::{self, Rejection};
use corelog_metadata::{MetadataImage, MetadataRecord};
use corelog_wire::api::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PREFERRED_ELECTION, PartitionResult, ReplicaElectionResult,
    UNCLEAN_ELECTION,
};
use corelog_wire::error_code::ErrorCode;

use super::partition_changes::{self, Outcomes};
use crate::context::Context;
use crate::handlers::access::denial;
use crate::handlers::proposals::error_of;
use crate::handlers::write_permit::WritePermit;
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: ElectLeadersRequest<'_> = request_cx.decode()?;
    let topics = || request.topic_partitions.into_iter().flatten();
    request_cx.check_entries(topics().map(|topic| 1 + topic.partitions.len()).sum())?;

    if !matches!(request.election_type, PREFERRED_ELECTION | UNCLEAN_ELECTION) {
        let message = format!("Unknown election type {}", request.election_type);
        return reject(request_cx, &Rejection { code: ErrorCode::INVALID_REQUEST, message });
    }

    let deadline = request_cx.write_deadline(request.timeout_ms);
    if request_cx.attempt.permit == WritePermit::Deferred {
        return Ok(request_cx.queue_for_metadata(Some(deadline)));
    }

    let image = cx.metadata.image();
    let is_unclean = request.election_type == UNCLEAN_ELECTION;
    let elect = |topic: &str, index| (index, controller::elect_leader(image, topic, index, is_unclean).map(Some));
    let mut validated = Outcomes::new();
    for topic in topics() {
        validated.push((topic.topic.to_string(), topic.partitions.iter().map(|it| elect(topic.topic, it)).collect()));
    }

    // A request for all partitions lists every topic, but only the partitions that need an election.
    if request.topic_partitions.is_none() {
        for topic in image.topics() {
            // An unclean election replaces a leader only in a partition that the request names.
            let selected = topic.partitions().iter().filter(|partition| !is_unclean || partition.leader.is_none());
            let rows = selected.map(|partition| elect(topic.name(), partition.index.0));
            let needed = rows.filter(|(_, outcome)| !outcome.as_ref().is_err_and(is_not_needed));
            validated.push((topic.name().to_string(), needed.collect()));
        }
    }

    let to = request_cx.to;
    let to_records = |partitions| vec![MetadataRecord::ElectLeaders { is_unclean, partitions }];
    let respond = move |cx: &Context<'_>, outcomes| respond(&to, cx.metadata.image(), is_unclean, outcomes);
    Ok(partition_changes::propose(cx, request_cx, deadline, validated, to_records, respond))
}

pub(crate) fn deny(request_cx: &RequestContext<'_>) -> Result<HandlerResult, RequestError> {
    reject(request_cx, &denial(ErrorCode::CLUSTER_AUTHORIZATION_FAILED))
}

/// Fails the request and each of its partitions.
fn reject(request_cx: &RequestContext<'_>, rejection: &Rejection) -> Result<HandlerResult, RequestError> {
    let topics = request_cx.decode::<ElectLeadersRequest<'_>>()?.topic_partitions.unwrap_or_default();
    request_cx.check_entries(topics.iter().map(|topic| 1 + topic.partitions.len()).sum())?;
    let row = |index| (index, Err(rejection.clone()));
    let outcomes = topics.iter().map(|it| (it.topic.to_string(), it.partitions.iter().map(row).collect())).collect();
    // Version 0 has no top-level error code.
    let code = if request_cx.to.version == 0 { ErrorCode::NONE } else { rejection.code };
    Ok(encode(&request_cx.to, code, &outcomes))
}

fn is_not_needed(rejection: &Rejection) -> bool {
    rejection.code == ErrorCode::ELECTION_NOT_NEEDED
}

fn respond(to: &ReplyTo, image: &MetadataImage, is_unclean: bool, mut outcomes: Outcomes) -> HandlerResult {
    // An election is skipped if its candidate became unavailable before it was applied.
    for (topic, partitions) in &mut outcomes {
        for (index, outcome) in partitions.iter_mut().filter(|(_, outcome)| outcome.is_ok()) {
            if let Err(rejection) = controller::elect_leader(image, topic, *index, is_unclean)
                && !is_not_needed(&rejection)
            {
                *outcome = Err(rejection);
            }
        }
    }
    encode(to, ErrorCode::NONE, &outcomes)
}

fn encode(to: &ReplyTo, error_code: ErrorCode, outcomes: &Outcomes) -> HandlerResult {
    let rows = outcomes.iter().map(|(_, partitions)| {
        let rows = partitions.iter().map(|(partition_id, outcome)| {
            let (error_code, error_message) = error_of(outcome);
            PartitionResult { partition_id: *partition_id, error_code, error_message }
        });
        rows.collect()
    });
    let rows: Vec<Vec<_>> = rows.collect();
    let results: Vec<_> = outcomes
        .iter()
        .zip(&rows)
        .map(|((topic, _), rows)| ReplicaElectionResult { topic, partition_result: rows.into() })
        .collect();
    to.respond(&ElectLeadersResponse { error_code, replica_election_results: (&results).into(), ..Default::default() })
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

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
