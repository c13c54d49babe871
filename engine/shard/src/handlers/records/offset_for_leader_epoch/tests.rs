//! OffsetForLeaderEpoch handler tests.

use corelog_base::types::{ConnectionId, LeaderEpoch, Offset};
use corelog_storage::PartitionId;
use corelog_wire::api::offset_for_leader_epoch::OffsetForLeaderTopic;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::ids::TopicId;

use super::*;
use crate::server::testing::{TestBroker, batch, decode};

fn produce(host: &mut TestBroker, id: ConnectionId, values: &[&str]) {
    let records = batch(values);
    let partitions = [PartitionProduceData { index: 0, records: Some(&records) }];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    host.send(id, 9, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
}

fn produce_durably(host: &mut TestBroker, id: ConnectionId, values: &[&str]) {
    produce(host, id, values);
    host.commit();
    host.reply(id);
}

/// "t" has two records of epoch 0, three of epoch 2, one of epoch 5.
fn host() -> (TestBroker, ConnectionId, PartitionId) {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let partition = host.partition(TopicId([1; 16]), 0);
    for (epoch, values) in [(0, &["a", "b"][..]), (2, &["c", "d", "e"]), (5, &["f"])] {
        host.logs().set_leader_epoch(partition, LeaderEpoch(epoch));
        produce_durably(&mut host, id, values);
    }
    (host, id, partition)
}

fn epoch(leader_epoch: i32) -> OffsetForLeaderPartition {
    OffsetForLeaderPartition { partition: 0, current_leader_epoch: -1, leader_epoch }
}

fn query(
    host: &mut TestBroker,
    id: ConnectionId,
    version: i16,
    topic: &str,
    requested: OffsetForLeaderPartition,
) -> (ErrorCode, i32, i64) {
    let partitions = [requested];
    let topics = [OffsetForLeaderTopic { topic, partitions: (&partitions).into() }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: (&topics).into() };
    let reply = host.round_trip(id, version, &request);
    let response: OffsetForLeaderEpochResponse<'_> = decode(ApiKey::OffsetForLeaderEpoch, version, &reply);
    let result = response.topics.first().unwrap();
    let end = result.partitions.first().unwrap();
    assert_eq!((result.topic, end.partition), (topic, requested.partition));
    (end.error_code, end.leader_epoch, end.end_offset)
}

fn end_offset(host: &mut TestBroker, id: ConnectionId, leader_epoch: i32) -> (i32, i64) {
    let (error, leader_epoch, end) = query(host, id, 4, "t", epoch(leader_epoch));
    assert_eq!(error, ErrorCode::NONE);
    (leader_epoch, end)
}

#[test]
fn every_version_finds_ends() {
    let (mut host, id, _) = host();
    for version in 2..=4 {
        for (requested, expected) in [
            // Not an epoch.
            (-1, (-1, -1)),
            // An epoch without records resolves to the preceding epoch.
            (0, (0, 2)),
            (1, (0, 2)),
            (2, (2, 5)),
            (3, (2, 5)),
            (4, (2, 5)),
            // The current one.
            (5, (5, 6)),
            // Future epochs.
            (6, (-1, -1)),
            (i32::MAX, (-1, -1)),
        ] {
            let (error, leader_epoch, end) = query(&mut host, id, version, "t", epoch(requested));
            assert_eq!(
                (error, leader_epoch, end),
                (ErrorCode::NONE, expected.0, expected.1),
                "version {version}, epoch {requested}"
            );
        }
    }
}

#[test]
fn epoch_starts_at_leader_change() {
    let (mut host, id, partition) = host();
    host.logs().set_leader_epoch(partition, LeaderEpoch(8));
    for (requested, expected) in [(5, (5, 6)), (7, (5, 6)), (8, (8, 6)), (9, (-1, -1))] {
        assert_eq!(end_offset(&mut host, id, requested), expected, "epoch {requested}");
    }
}

#[test]
fn empty_log_uses_current_epoch() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    assert_eq!(end_offset(&mut host, id, 0), (0, 0));
    assert_eq!(end_offset(&mut host, id, 1), (-1, -1));
    let partition = host.partition(TopicId([1; 16]), 0);
    host.logs().set_leader_epoch(partition, LeaderEpoch(3));
    assert_eq!(end_offset(&mut host, id, 3), (3, 0));
    assert_eq!(end_offset(&mut host, id, 2), (2, 0));
}

#[test]
fn deleted_epochs_end_at_log_start() {
    let (mut host, id, partition) = host();
    host.logs().begin_log_start(partition, Offset(4));
    host.tick();
    host.commit();
    let check = |host: &mut TestBroker, id: ConnectionId| {
        for (requested, expected) in [(0, (0, 4)), (1, (1, 4)), (2, (2, 5)), (5, (5, 6))] {
            assert_eq!(end_offset(host, id, requested), expected, "epoch {requested}");
        }
    };
    check(&mut host, id);
    host.restart();
    let id = host.open(1);
    let partition = host.partition(TopicId([1; 16]), 0);
    // The epochs were never written to the metadata log.
    host.logs().set_leader_epoch(partition, LeaderEpoch(5));
    check(&mut host, id);
}

/// As observed on Kafka 4.4.0.
#[test]
fn current_epoch_ends_at_the_log_end() {
    let (mut host, id, _) = host();
    produce(&mut host, id, &["not durable"]);
    let other = host.open(2);
    assert_eq!(end_offset(&mut host, other, 5), (5, 7));
}

#[test]
fn per_partition_errors() {
    let (mut host, id, _) = host();
    let with_current_epoch = |current_leader_epoch| OffsetForLeaderPartition { current_leader_epoch, ..epoch(2) };
    let elsewhere = OffsetForLeaderPartition { partition: 1, ..epoch(2) };
    for (topic, requested, expected) in [
        ("missing", epoch(2), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("t", elsewhere, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("t", OffsetForLeaderPartition { partition: -1, ..epoch(2) }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("t", with_current_epoch(4), ErrorCode::FENCED_LEADER_EPOCH),
        ("t", with_current_epoch(6), ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        assert_eq!(query(&mut host, id, 3, topic, requested), (expected, -1, -1), "{topic} {requested:?}");
    }
    assert_eq!(query(&mut host, id, 3, "t", with_current_epoch(5)), (ErrorCode::NONE, 2, 5));
    host.lose_partition(TopicId([1; 16]), 0);
    assert_eq!(query(&mut host, id, 3, "t", epoch(2)), (ErrorCode::NOT_LEADER_OR_FOLLOWER, -1, -1));
}
