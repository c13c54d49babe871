//! Costs that must not grow with the number of shards.

use corelog_wire::api::create_topics::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::header::ResponseHeader;
use corelog_wire::message::Message;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::*;
use crate::broker::frame;

const PARTITIONS: usize = 128;
/// The last version of Produce and Fetch that names topics.
const VERSION: i16 = 12;

/// Starts `nodes`, of which the first leads all partitions. Returns them with a producer's connection.
fn start(nodes: u8, shards: u16, shard_memory_bytes: u64) -> (Cluster, ConnectionId) {
    let mut cluster = Cluster::with_shards(nodes, shards, shard_memory_bytes);
    let brokers: Vec<_> = (1..=nodes.into()).collect();
    let assignment = |partition_index| CreatableReplicaAssignment { partition_index, broker_ids: (&brokers).into() };
    let assignments: Vec<_> = (0..PARTITIONS as i32).map(assignment).collect();
    let topics = [CreatableTopic {
        name: "t",
        num_partitions: -1,
        replication_factor: -1,
        assignments: (&assignments).into(),
        ..Default::default()
    }];
    let producer = cluster.connect();
    cluster.send(
        producer,
        frame(7, &CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 30_000, validate_only: false }),
    );
    cluster.await_responses(1);

    // The followers subscribe.
    let until_ms = cluster.now.wall_ms + 100;
    cluster.run_until(|cluster| cluster.now.wall_ms >= until_ms);
    (cluster, producer)
}

fn produce(partition: usize, value_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: START.wall_ms, value: Some(&vec![7; value_bytes]), ..Default::default() });
    let batch = builder.build();
    let data = [PartitionProduceData { index: partition as i32, records: Some(&batch) }];
    let topics = [TopicProduceData { name: "t", partition_data: (&data).into(), ..Default::default() }];
    frame(VERSION, &ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: (&topics).into(), ..Default::default() })
}

/// Returns a long poll for `partitions`, by a consumer that has read one record from each of the first `read`.
fn fetch(session_id: i32, session_epoch: i32, partitions: std::ops::Range<usize>, read: usize) -> Bytes {
    let partition = |index| FetchPartition {
        partition: index as i32,
        fetch_offset: i64::from(index < read),
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let partitions: Vec<_> = partitions.map(partition).collect();
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let topics = (&topics).into();
    frame(
        VERSION,
        &FetchRequest { max_wait_ms: 100, min_bytes: 1, session_id, session_epoch, topics, ..Default::default() },
    )
}

/// Connects a consumer and completes its first fetch, with `epoch`. Returns its connection and session id.
fn start_consumer(cluster: &mut Cluster, shard: u16, epoch: i32) -> (ConnectionId, i32) {
    let connection = cluster.connect_to(ShardId(shard));
    cluster.send(connection, fetch(0, epoch, 0..PARTITIONS, 0));
    let responses = cluster.await_responses(1);
    let mut decoder = Decoder::new(&responses[0][4..]);
    ResponseHeader::decode(&mut decoder, ApiKey::Fetch, VERSION).unwrap();
    let session_id = FetchResponse::decode(&mut decoder, VERSION).unwrap().session_id;
    assert_eq!(session_id != 0, epoch == 0);
    (connection, session_id)
}

#[test]
fn record_costs_the_same_messages_with_any_number_of_shards() {
    const RECORDS: usize = 32;
    const VALUE_BYTES: usize = 10_000;
    for shards in [1, 8, 32] {
        let (mut cluster, producer) = start(3, shards, MEMORY_BYTES);
        let consumers =
            [(1, 0), (2, 0), (3, -1)].map(|(shard, epoch)| start_consumer(&mut cluster, shard % shards, epoch));

        let started_ms = cluster.now.wall_ms;
        cluster.counts = Counts::default();
        for record in 0..RECORDS {
            for (connection, session_id) in consumers {
                let request = match session_id {
                    0 => fetch(0, -1, 0..PARTITIONS, record),
                    _ => fetch(session_id, 1 + record as i32, record.saturating_sub(1)..record, record),
                };
                cluster.send(connection, request);
            }
            cluster.run_node(1);
            cluster.send(producer, produce(record, VALUE_BYTES));
            assert_eq!(cluster.await_responses(4).iter().filter(|response| response.len() > VALUE_BYTES).count(), 3);
        }
        assert_eq!(cluster.now.wall_ms, started_ms, "a request has waited for a timer");

        // Three messages for the producer and for each consumer, and a frame to and from each follower.
        let counts = cluster.counts;
        println!("{RECORDS} records on {shards} shards: {counts:?}");
        assert!(counts.messages <= if shards == 1 { 0 } else { 12 * RECORDS }, "{shards} shards: {counts:?}");
        assert_eq!(counts.peer_frames, 4 * RECORDS, "{shards} shards");
        assert_eq!(counts.commits, 3 * RECORDS, "{shards} shards");

        // A shard follows one shard of the leader. The nodes' first shards and control planes also connect to each other.
        let connections = cluster.links.len() / 2;
        println!("{connections} connections between nodes");
        assert!(connections <= 2 * usize::from(shards) + 12, "{shards} shards: {connections} connections");
    }
}

#[test]
fn light_load_costs_the_same_commits_with_any_number_of_shards() {
    let commits = [1, 8, 32].map(|shards| {
        let (mut cluster, producer) = start(1, shards, MEMORY_BYTES);
        cluster.counts = Counts::default();
        for record in 0..PARTITIONS {
            cluster.send(producer, produce(record, 100));
            let until_ms = cluster.now.wall_ms + 20;
            cluster.run_until(|cluster| cluster.now.wall_ms >= until_ms);
        }
        cluster.await_responses(PARTITIONS);
        cluster.counts.commits
    });

    assert_eq!(commits, [PARTITIONS; 3]);
}

#[test]
fn busy_partition_fills_a_fetch_with_any_number_of_shards() {
    for shards in [1, 32] {
        let (mut cluster, producer) = start(3, shards, 1 << 30);
        let (consumer, _) = start_consumer(&mut cluster, shards - 1, -1);
        for _ in 0..20 {
            cluster.send(producer, produce(0, 100_000));
        }
        cluster.await_responses(20);

        // Ten batches fit the limit of a partition.
        cluster.send(consumer, fetch(0, -1, 0..PARTITIONS, 0));
        assert_eq!(cluster.await_responses(1)[0].len() / 100_000, 10, "{shards} shards");
    }
}

/// That is 4 GB/s with a round trip of 2 ms, and 270 MB/s with one of 30 ms.
#[test]
fn follower_gets_8_mb_per_round_trip_with_1_gib_per_shard() {
    for shards in [1, 8] {
        let (mut cluster, producer) = start(3, shards, 1 << 30);
        let request = produce(0, 1_000_000);
        for _ in 0..8 {
            cluster.send(producer, request.clone());
        }
        cluster.run_node(1);
        assert!(cluster.transfer() > 2 * 8_000_000, "{shards} shards");
    }
}
