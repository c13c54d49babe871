//! DescribeQuorum handler (KIP-595, KIP-836, KIP-853). Runs on the metadata shard and reports this node as the only
//! voter.

use crate::context::Context;
use crate::handlers::{HandlerResult, RequestContext, RequestError, Services};
use alloc::vec::Vec;

use corelog_replication::ids::BrokerId;
use corelog_wire::api::describe_quorum::{
    DescribeQuorumRequest, DescribeQuorumResponse, Listener, Node, PartitionData, PartitionResult, ReplicaState,
    TopicData, TopicResult,
};
use corelog_wire::error_code::ErrorCode;

/// Name of the single-partition metadata log.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Error message for any partition other than the metadata log.
const NO_QUORUM: &str = "this server does not host this topic-partition in a quorum; use __cluster_metadata-0";

/// Reported offsets are exclusive end offsets in the metadata log.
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
    let image = cx.metadata.image();
    let node = cx.config.node_id;
    let broker = image.brokers().get(&BrokerId(node));
    let offset = |offset: u64| i64::try_from(offset).unwrap_or(i64::MAX);
    let voters = [ReplicaState {
        replica_id: node,
        // Added in version 2.
        replica_directory_id: broker
            .map(|broker| broker.directory_id)
            .filter(|_| request_cx.to.version >= 2)
            .unwrap_or_default(),
        log_end_offset: offset(cx.metadata.log().map_or(image.offset(), |log| log.quorum.last()).next().0),
        last_fetch_timestamp: cx.now.wall_ms,
        last_caught_up_timestamp: cx.now.wall_ms,
    }];
    let partitions = [PartitionResult {
        partition_index: 0,
        error_code: ErrorCode::NONE,
        error_message: None,
        leader_id: node,
        leader_epoch: i32::try_from(image.term()).unwrap_or(i32::MAX),
        high_watermark: offset(image.offset().next().0),
        current_voters: (&voters).into(),
        ..Default::default()
    }];
    let topics = [TopicResult { topic_name: METADATA_TOPIC, partitions: (&partitions).into() }];
    // Kafka reports the controller listener, which a single node does not bind.
    let name = request_cx.to.listener_name(cx.config);
    let endpoint = broker.and_then(|broker| broker.endpoint(name));
    let listeners: Vec<_> = endpoint.iter().map(|at| Listener { name, host: &at.host, port: at.port }).collect();
    let nodes = [Node { node_id: node, listeners: (&listeners).into() }];
    Ok(request_cx.to.respond(&DescribeQuorumResponse {
        error_code: ErrorCode::NONE,
        error_message: None,
        topics: (&topics).into(),
        // Added in version 2.
        nodes: if request_cx.to.version >= 2 { (&nodes).into() } else { Default::default() },
    }))
}

fn targets_metadata_partition(request: &DescribeQuorumRequest<'_>) -> bool {
    let mut topics = request.topics.iter();
    let only = topics.next().filter(|_| topics.next().is_none());
    only.is_some_and(|topic| {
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
        error_message: None,
        topics: (&topics).into(),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use corelog_wire::api_key::ApiKey;
    use corelog_wire::ids::DirectoryId;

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
