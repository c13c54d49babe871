//! Responses name the broker by the address of the listener that received the request.

use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, ListenerId, Session};
use corelog_metadata::ids::{BrokerId, DirectoryId, Incarnation, LeaderEpoch, PartitionIndex, TopicId};
use corelog_metadata::{BrokerEndpoint, MetadataRecord, PartitionAssignment};
use corelog_wire::api::describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
use corelog_wire::api::describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse, PartitionData, TopicData};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;

use crate::server::testing::{TestBroker, batch, decode, on_shard};

/// Runs `check` with a connection to each listener on each shard, passing the listener's name and advertised port.
fn for_each_listener(check: impl Fn(&mut TestBroker, ConnectionId, &str, i32)) {
    for (shards, shard) in [(1, 0), (2, 0), (2, 1)] {
        for (listener, name, port) in [(0, "PLAINTEXT", 9092), (1, "EXTERNAL", 9093)] {
            let mut host = TestBroker::with_shards(shards, |config| {
                config.set("listeners", "PLAINTEXT://:1,EXTERNAL://:2").unwrap();
                config.set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,EXTERNAL:PLAINTEXT").unwrap();
                config.set("offsets.topic.num.partitions", "1").unwrap();
            });
            let id = ConnectionId(on_shard(shard, 1));
            host.open_session(id, Session::anonymous("10.0.0.7:1234".parse().unwrap(), ListenerId(listener)));
            check(&mut host, id, name, port);
        }
    }
}

#[test]
fn metadata_and_find_coordinator() {
    for_each_listener(|host, id, _, port| {
        // The first round creates topics on the metadata shard. The second is handled locally.
        for _ in 0..2 {
            let topics = [MetadataRequestTopic { name: Some("t"), ..Default::default() }];
            host.send(id, 1, &MetadataRequest { topics: Some((&topics).into()), ..Default::default() });
            host.apply_metadata();
            let reply = host.reply(id);
            let response: MetadataResponse<'_> = decode(ApiKey::Metadata, 1, &reply);
            assert!(response.topics.first().unwrap().error_code.is_none());
            assert_eq!(Vec::from_iter(response.brokers.iter().map(|broker| broker.port)), [port]);

            host.send(id, 0, &FindCoordinatorRequest { key: "g", ..Default::default() });
            host.apply_metadata();
            let reply = host.reply(id);
            let response: FindCoordinatorResponse<'_> = decode(ApiKey::FindCoordinator, 0, &reply);
            assert_eq!(response.port, port);
        }
    });
}

#[test]
fn describe_cluster_and_quorum() {
    for_each_listener(|host, id, name, port| {
        let reply = host.round_trip(id, 0, &DescribeClusterRequest::default());
        let response: DescribeClusterResponse<'_> = decode(ApiKey::DescribeCluster, 0, &reply);
        assert_eq!(Vec::from_iter(response.brokers.iter().map(|broker| broker.port)), [port]);

        let partitions = [PartitionData { partition_index: 0 }];
        let topics = [TopicData { topic_name: "__cluster_metadata", partitions: (&partitions).into() }];
        let reply = host.round_trip(id, 2, &DescribeQuorumRequest { topics: (&topics).into() });
        let response: DescribeQuorumResponse<'_> = decode(ApiKey::DescribeQuorum, 2, &reply);
        let listeners = response.nodes.first().unwrap().listeners;
        assert_eq!(Vec::from_iter(listeners.iter().map(|it| (it.name, i32::from(it.port)))), [(name, port)]);
    });
}

#[test]
fn leader_hints() {
    for_each_listener(|host, id, _, port| {
        // Broker 2 leads partition 1 and lists its listeners in the opposite order.
        let topic_id = TopicId([1; 16]);
        let other_port = port + 100;
        let external = BrokerEndpoint { listener: "EXTERNAL".into(), host: "other".into(), port: 9193 };
        let partition = |index| PartitionAssignment {
            leader_epoch: LeaderEpoch(5),
            ..PartitionAssignment::new(PartitionIndex(index), &[BrokerId(index + 1)])
        };
        host.propose(&[
            MetadataRecord::RegisterBroker {
                broker_id: BrokerId(2),
                incarnation: Incarnation(1),
                endpoints: [external, BrokerEndpoint::plaintext("other", 9192)].into(),
                directory_id: DirectoryId([3; 16]),
                rack: None,
                shard_count: 0,
                previous: corelog_metadata::PreviousShutdown::Clean,
            },
            MetadataRecord::Topic { name: "t".into(), topic_id, partitions: [0, 1].map(partition).into() },
        ]);
        host.apply_metadata();

        let records = batch(&["a"]);
        let partitions = [PartitionProduceData { index: 1, records: Some(&records) }];
        let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
        let request = ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() };
        let reply = host.round_trip(id, 10, &request);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 10, &reply);
        assert_eq!(Vec::from_iter(response.node_endpoints.iter().map(|node| node.port)), [other_port]);

        // The stale epoch is detected by the shard that owns partition 0.
        let partitions =
            [0, 1].map(|partition| FetchPartition { partition, current_leader_epoch: 4, ..Default::default() });
        let topics = [FetchTopic { topic_id, partitions: (&partitions).into(), ..Default::default() }];
        let reply = host.round_trip(id, 16, &FetchRequest { topics: (&topics).into(), ..Default::default() });
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, 16, &reply);
        assert_eq!(Vec::from_iter(response.node_endpoints.iter().map(|node| node.port)), [port, other_port]);
    });
}
