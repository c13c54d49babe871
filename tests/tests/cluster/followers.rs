//! Responses about replicas other than the leader. The expected values are those of Kafka's own tests.

use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
use corelog_wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use corelog_wire::error_code::ErrorCode;

fn list_offsets(client: &mut Client, replica_id: i32, current_leader_epoch: i32) -> ErrorCode {
    let partitions = [ListOffsetsPartition { timestamp: -2, current_leader_epoch, ..Default::default() }];
    let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
    let request = ListOffsetsRequest { replica_id, topics: (&topics).into(), ..Default::default() };
    let frame = client.exchange(7, &request).unwrap();
    let (_, response) = decode::<ListOffsetsRequest<'_>>(&frame, 7).unwrap();
    response.topics.first().unwrap().partitions.first().unwrap().error_code
}

fn end_of_epoch(client: &mut Client, current_leader_epoch: i32) -> ErrorCode {
    let partitions = [OffsetForLeaderPartition { current_leader_epoch, ..Default::default() }];
    let topics = [OffsetForLeaderTopic { topic: "t", partitions: (&partitions).into() }];
    let request = OffsetForLeaderEpochRequest { topics: (&topics).into(), ..Default::default() };
    let frame = client.exchange(4, &request).unwrap();
    let (_, response) = decode::<OffsetForLeaderEpochRequest<'_>>(&frame, 4).unwrap();
    response.topics.first().unwrap().partitions.first().unwrap().error_code
}

/// Returns the error, the number of replicas and the leader epoch of the partition.
fn metadata(client: &mut Client, version: i16) -> (ErrorCode, usize, i32) {
    let topics = [MetadataRequestTopic { name: Some("t"), ..Default::default() }];
    let frame =
        client.exchange(version, &MetadataRequest { topics: Some((&topics).into()), ..Default::default() }).unwrap();
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, version).unwrap();
    let partition = response.topics.first().unwrap().partitions.first().unwrap();
    (partition.error_code, partition.replica_nodes.len(), partition.leader_epoch)
}

#[test]
fn follower_and_stopped_replica_are_reported_as_in_kafka() {
    let mut cluster = Cluster::start(3);
    let mut admin = ClusterClient::new(&cluster.bootstrap());
    admin.wait_for_brokers(&[1, 2, 3]);
    admin.wait_for_voters(&[1, 2, 3]);
    admin.create_topic("t", 1, 3);

    // The change of leader makes epoch 0 stale.
    let first = admin.wait_in_sync("t", 3)[0].leader.unwrap();
    assert!(cluster.node_mut(first).stop().success());
    let others = cluster.ids().into_iter().filter(|id| *id != first);
    let mut clients: Vec<_> = others.map(|id| Client::connect(cluster.address(id)).unwrap()).collect();
    for client in &mut clients {
        wait_until("the replica is down", || metadata(client, 0) == (ErrorCode::REPLICA_NOT_AVAILABLE, 2, -1));
    }
    let (error, replicas, epoch) = metadata(&mut clients[0], 9);
    assert_eq!((error, replicas), (ErrorCode::NONE, 3));

    clients.retain_mut(|client| list_offsets(client, -1, -1) == ErrorCode::NOT_LEADER_OR_FOLLOWER);
    let follower = &mut clients[0];
    assert_eq!(list_offsets(follower, -2, -1), ErrorCode::NONE);
    for (epoch, expected) in [
        (epoch - 1, ErrorCode::FENCED_LEADER_EPOCH),
        (epoch, ErrorCode::NOT_LEADER_OR_FOLLOWER),
        (epoch + 1, ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        assert_eq!([list_offsets(follower, -1, epoch), end_of_epoch(follower, epoch)], [expected; 2]);
    }
}
