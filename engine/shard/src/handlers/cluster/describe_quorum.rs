//! DescribeQuorum handler (KIP-595, KIP-836, KIP-853). Runs on the metadata shard, and asks the active controller.

use alloc::vec::Vec;

use corelog_control::metadata::{MemberStatus, Operation, QuorumStatus};
use corelog_metadata::controller::Rejection;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_wire::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, PartitionData, PartitionResult, ReplicaState,
    TopicData, TopicResult,
};
use corelog_wire::error_code::ErrorCode;

use crate::context::Context;
use crate::handlers::access::deny_with;
use crate::handlers::proposals::{Proposals, single_outcome};
use crate::handlers::{HandlerResult, ReplyTo, RequestContext, RequestError, Services};

/// Name of the single-partition metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Error message for any partition other than the metadata log.
const NO_QUORUM: &str = "this server does not host this topic-partition in a quorum; use __cluster_metadata-0";

/// The name under which peer listeners are reported.
const PEER_LISTENER: &str = "CONTROLLER";

deny_with!(DescribeQuorumResponse, error_message);

pub(crate) fn handle(
    _: &mut Services,
    cx: &mut Context<'_>,
    request_cx: &RequestContext<'_>,
) -> Result<HandlerResult, RequestError> {
    let request: DescribeQuorumRequest<'_> = request_cx.decode()?;
    let entries = request.topics.iter().map(|topic| 1 + topic.partitions.len()).sum();
    request_cx.check_entries(entries)?;

    if !targets_metadata_partition(&request) {
        return Ok(error_response(request_cx, &request));
    }

    Ok(ask_controller(cx, request_cx.to))
}

/// Responds with the status that the active controller reports.
fn ask_controller(cx: &mut Context<'_>, to: ReplyTo) -> HandlerResult {
    let id = match cx.metadata.request(Operation::DescribeQuorum) {
        Ok(id) => id,
        Err(error) => return rejected(&to, &error.into()),
    };
    Proposals::single(id).respond_when_done(cx, 0, move |cx, failures| match single_outcome(failures) {
        Ok(()) if cx.config.control_address().is_none() => respond_with_client_listener(cx, &to),
        Ok(()) => {
            let between_nodes = cx.config.internal_listeners().map(|listeners| listeners.controller.as_str());
            let for_clients = cx.config.controller_listener().map(|id| cx.config.listeners.get(id).name.as_str());
            respond(&to, &cx.metadata.quorum_status, between_nodes.or(for_clients).unwrap_or(PEER_LISTENER))
        }
        Err(rejection) => rejected(&to, &rejection),
    })
}

/// Reports the client's own listener, because the node has no controller listener.
fn respond_with_client_listener(cx: &Context<'_>, to: &ReplyTo) -> HandlerResult {
    let listener = to.listener_name(cx.config);
    let mut status = cx.metadata.quorum_status.clone();
    for member in &mut status.members {
        let broker = cx.metadata.image().brokers().get(&BrokerId(member.node));
        member.endpoint = broker.and_then(|broker| broker.endpoint(listener)).map(|at| (at.host.clone(), at.port));
    }
    respond(to, &status, listener)
}

/// Reported offsets are exclusive end offsets in the metadata log.
fn respond(to: &ReplyTo, status: &QuorumStatus, listener: &str) -> HandlerResult {
    let end = |offset: u64| i64::try_from(offset.saturating_add(1)).unwrap_or(i64::MAX);
    // Directory ids and nodes were added in version 2.
    let has_nodes = to.version >= 2;
    let members = |is_voter| status.members.iter().filter(move |member| member.is_voter == is_voter);
    let state = |member: &MemberStatus| ReplicaState {
        replica_id: member.node,
        replica_directory_id: if has_nodes { DirectoryId(member.directory_id) } else { DirectoryId::default() },
        log_end_offset: if member.replicated == 0 { -1 } else { end(member.replicated) },
        last_fetch_timestamp: member.last_seen_ms,
        last_caught_up_timestamp: member.last_caught_up_ms,
    };

    let voters: Vec<_> = members(true).map(state).collect();
    let observers: Vec<_> = members(false).map(state).collect();
    let partitions = [PartitionResult {
        partition_index: 0,
        error_code: ErrorCode::NONE,
        error_message: Some(""),
        leader_id: status.leader,
        leader_epoch: i32::try_from(status.term).unwrap_or(i32::MAX),
        high_watermark: end(status.committed),
        current_voters: (&voters).into(),
        observers: (&observers).into(),
    }];
    let topics = [TopicResult { topic_name: METADATA_TOPIC, partitions: (&partitions).into() }];

    let listeners: Vec<Vec<_>> = members(true)
        .map(|member| {
            member.endpoint.iter().map(|(host, port)| Listener { name: listener, host, port: *port }).collect()
        })
        .collect();
    let mut nodes = Vec::new();
    if has_nodes {
        for (member, listeners) in members(true).zip(&listeners) {
            nodes.push(Node { node_id: member.node, listeners: listeners.into() });
        }
    }

    to.respond(&DescribeQuorumResponse {
        error_code: ErrorCode::NONE,
        error_message: Some(""),
        topics: (&topics).into(),
        nodes: (&nodes).into(),
    })
}

fn rejected(to: &ReplyTo, rejection: &Rejection) -> HandlerResult {
    let error_code = rejection.code;
    let error_message = Some(rejection.message.as_str());
    to.respond(&DescribeQuorumResponse { error_code, error_message, ..Default::default() })
}

fn targets_metadata_partition(request: &DescribeQuorumRequest<'_>) -> bool {
    request.topics.len() == 1
        && request.topics.iter().all(|topic| {
            topic.topic_name == METADATA_TOPIC && topic.partitions.iter().map(|it| it.partition_index).eq([0])
        })
}

fn error_response(request_cx: &RequestContext<'_>, request: &DescribeQuorumRequest<'_>) -> HandlerResult {
    let rejected = |partition: PartitionData| PartitionResult {
        partition_index: partition.partition_index,
        error_code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        error_message: Some(NO_QUORUM),
        ..Default::default()
    };
    let row = |topic: TopicData<'_>| topic.partitions.iter().map(rejected).collect::<Vec<_>>();
    let rows: Vec<Vec<PartitionResult<'_>>> = request.topics.iter().map(row).collect();
    let topics: Vec<_> = request
        .topics
        .iter()
        .zip(&rows)
        .map(|(topic, partitions)| TopicResult { topic_name: topic.topic_name, partitions: partitions.into() })
        .collect();
    request_cx.to.respond(&DescribeQuorumResponse {
        error_message: Some(""),
        topics: (&topics).into(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;

    use super::*;
    use crate::server::testing::{NODE_ID, TestBroker, decode, on_shard};

    #[test]
    fn all_versions_report_one_voter() {
        for shards in [1, 3] {
            let mut host = TestBroker::with_shards(shards, |_| {});
            host.create_topic("t", 1, &[]);
            let id = host.open(on_shard(shards as u16 - 1, 1));
            for version in 0..=2 {
                let partitions = [PartitionData { partition_index: 0 }];
                let topics = [TopicData { topic_name: METADATA_TOPIC, partitions: (&partitions).into() }];
                let reply = host.round_trip(id, version, &DescribeQuorumRequest { topics: (&topics).into() });
                let response: DescribeQuorumResponse<'_> = decode(ApiKey::DescribeQuorum, version, &reply);
                assert_eq!(response.error_code, ErrorCode::NONE);
                let topic = response.topics.iter().next().unwrap();
                let partition = topic.partitions.iter().next().unwrap();
                let end = host.image().offset().0 as i64 + 1;
                assert_eq!((topic.topic_name, partition.leader_id), (METADATA_TOPIC, NODE_ID));
                assert_eq!((partition.error_code, partition.high_watermark), (ErrorCode::NONE, end));
                assert!(version < 2 || [response.error_message, partition.error_message] == [Some(""); 2]);
                assert!(partition.leader_epoch > 0 && partition.observers.is_empty());
                let voters: Vec<_> = partition.current_voters.iter().collect();
                assert_eq!((voters.len(), voters[0].replica_id, voters[0].log_end_offset), (1, NODE_ID, end));
                assert_eq!(voters[0].replica_directory_id == DirectoryId([8; 16]), version >= 2);
                assert_eq!(voters[0].last_caught_up_timestamp == host.now.wall_ms, version >= 1);
                let nodes: Vec<_> = response.nodes.iter().map(|node| (node.node_id, node.listeners.len())).collect();
                assert_eq!(nodes, if version >= 2 { &[(NODE_ID, 1)][..] } else { &[] });
            }
        }
    }

    #[test]
    fn rejects_other_partitions() {
        let mut host = TestBroker::new();
        let id = host.open(1);
        for (topic_name, index) in [("t", 0), (METADATA_TOPIC, 1)] {
            for version in 0..=2 {
                let partitions = [PartitionData { partition_index: index }];
                let topics = [TopicData { topic_name, partitions: (&partitions).into() }];
                let reply = host.round_trip(id, version, &DescribeQuorumRequest { topics: (&topics).into() });
                let response: DescribeQuorumResponse<'_> = decode(ApiKey::DescribeQuorum, version, &reply);
                let topic = response.topics.iter().next().unwrap();
                let partition = topic.partitions.iter().next().unwrap();
                assert_eq!((topic.topic_name, partition.partition_index), (topic_name, index));
                assert_eq!(partition.error_code, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            }
        }
    }
}
