//! Requests that span shards. Topic "t" has four partitions, spread evenly over the shards.

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::limits;
use corelog_base::types::{ConnectionId, ListenerId, Principal, Session, ShardId, ShardTopology};
use corelog_wire::api::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use corelog_wire::api::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch;

use crate::server::testing::pressure::small_tail_cache;
use crate::server::testing::{SMALL_SEGMENTS, TestBroker, batch, decode, filler, heavy_batch, on_shard};

const PRODUCE: i16 = 9;
const FETCH: i16 = 12;
const ALL: [i32; 4] = [0, 1, 2, 3];

/// Starts a broker with topic "t" and opens a connection on shard 0.
fn setup(shards: u32) -> (TestBroker, ConnectionId, TopicId) {
    setup_on(TestBroker::with_shards(shards, |_| {}))
}

fn setup_on(mut host: TestBroker) -> (TestBroker, ConnectionId, TopicId) {
    let topic = host.create_topic("t", 4, &[SMALL_SEGMENTS]);
    let id = host.open(on_shard(0, 1));
    (host, id, topic)
}

/// The partitions of a topic that a shard owns.
fn owned(topic: TopicId, shards: u32, shard: u16) -> Vec<i32> {
    let topology = ShardTopology { shard_id: ShardId(shard), shard_count: shards };
    ALL.into_iter().filter(|index| topology.initially_owns(topic, *index)).collect()
}

fn produce(host: &mut TestBroker, id: ConnectionId, acks: i16, partitions: &[i32], value: &str) -> i32 {
    produce_batch(host, id, acks, partitions, &batch(&[value]))
}

fn produce_batch(host: &mut TestBroker, id: ConnectionId, acks: i16, partitions: &[i32], records: &[u8]) -> i32 {
    let partitions: Vec<_> =
        partitions.iter().map(|index| PartitionProduceData { index: *index, records: Some(records) }).collect();
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
    host.send(id, PRODUCE, &request)
}

/// Partition, error and base offset.
fn produced(host: &mut TestBroker, id: ConnectionId) -> Vec<(i32, ErrorCode, i64)> {
    let reply = host.reply(id);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, PRODUCE, &reply);
    let topics = response.responses.iter().map(|topic| topic.partition_responses);
    topics.flat_map(|all| all.into_iter()).map(|row| (row.index, row.error_code, row.base_offset)).collect()
}

struct Wait {
    min_bytes: i32,
    max_wait_ms: i32,
    max_bytes: i32,
}

const NO_WAIT: Wait = Wait { min_bytes: 0, max_wait_ms: 0, max_bytes: 1 << 20 };
const LONG_POLL: Wait = Wait { min_bytes: 1, max_wait_ms: 500, max_bytes: 1 << 20 };

fn fetch(host: &mut TestBroker, id: ConnectionId, offsets: &[(i32, i64)], wait: &Wait) {
    let partitions: Vec<_> = offsets
        .iter()
        .map(|(partition, fetch_offset)| FetchPartition {
            partition: *partition,
            fetch_offset: *fetch_offset,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        })
        .collect();
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest {
        max_wait_ms: wait.max_wait_ms,
        min_bytes: wait.min_bytes,
        max_bytes: wait.max_bytes,
        session_epoch: -1,
        topics: (&topics).into(),
        ..Default::default()
    };
    host.send(id, FETCH, &request);
}

/// Partition, error, high watermark and the base offsets of the batches.
fn fetched(host: &mut TestBroker, id: ConnectionId) -> Vec<(i32, ErrorCode, i64, Vec<i64>)> {
    let reply = host.reply(id);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH, &reply);
    let partitions = response.responses.iter().flat_map(|topic| topic.partitions.into_iter());
    let row = |of: corelog_wire::api::fetch::PartitionData<'_>| {
        let records = of.records.expect("never null");
        let batches =
            record_batch::batches(records.as_slice().unwrap()).map(|batch| batch.unwrap().base_offset()).collect();
        (of.partition_index, of.error_code, of.high_watermark, batches)
    };
    partitions.map(row).collect()
}

/// Asserts that no shard holds request state.
fn assert_quiescent(host: &mut TestBroker, shards: u16) {
    for shard in 0..shards {
        let (_, delayed, queued, read_bytes) = host.server_of(shard).size();
        assert_eq!((delayed, queued, read_bytes), (0, 0, 0), "shard {shard} holds request state");
        assert!(host.shard_mut(shard).services().sessions.watches.is_empty());
    }
    assert!(host.paused.is_empty());
}

#[test]
fn request_is_scattered_and_gathered() {
    for (shards, origin) in [(2, 0), (2, 1), (3, 2)] {
        let (mut host, _, _) = setup(shards);
        let id = host.open(on_shard(origin, 7));
        for round in 0..3 {
            produce(&mut host, id, -1, &ALL, "x");
            assert_eq!(host.try_reply(id), None, "nothing is durable yet");
            host.commit();
            let expected: Vec<_> = ALL.iter().map(|index| (*index, ErrorCode::NONE, round)).collect();
            assert_eq!(produced(&mut host, id), expected);
        }
        fetch(&mut host, id, &[(3, 1), (0, 0), (1, 3), (2, 2)], &NO_WAIT);
        let expected = vec![
            (3, ErrorCode::NONE, 3, vec![1, 2]),
            (0, ErrorCode::NONE, 3, vec![0, 1, 2]),
            (1, ErrorCode::NONE, 3, vec![]),
            (2, ErrorCode::NONE, 3, vec![2]),
        ];
        assert_eq!(fetched(&mut host, id), expected);
        assert_quiescent(&mut host, shards as u16);
    }
}

#[test]
fn frame_is_counted_once_until_its_last_owner_responds() {
    let (mut host, id, _) = setup(4);
    host.stalled.insert(ShardId(3));
    produce(&mut host, id, -1, &ALL, &"x".repeat(1_000));
    let bytes = host.server_of(0).forwarded.bytes();
    assert!((4_000..5_000).contains(&bytes), "{bytes}");

    host.commit();
    assert_eq!(host.server_of(0).forwarded.bytes(), bytes);

    host.stalled.clear();
    host.deliver();
    host.commit();
    assert_eq!(host.server_of(0).forwarded.bytes(), 0);
}

#[test]
fn split_request_keeps_the_order_of_its_results() {
    for version in [PRODUCE, 13] {
        let (mut host, id, first) = setup(3);
        let second = host.create_topic("u", 4, &[]);
        let records = batch(&["x"]);
        let valid = [3, 0, 2, 1].map(|index| PartitionProduceData { index, records: Some(&records) });
        // Only the owner finds this error, so the request is still split.
        let remote = owned(second, 3, 1)[0];
        let invalid = [PartitionProduceData { index: remote, records: None }];
        let topics = [
            TopicProduceData { name: "t", topic_id: first, partition_data: (&valid).into() },
            TopicProduceData { name: "u", topic_id: second, partition_data: (&invalid).into() },
            TopicProduceData { name: "u", topic_id: second, partition_data: (&valid).into() },
            TopicProduceData { name: "t", topic_id: first, partition_data: (&valid).into() },
        ];
        host.send(id, version, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
        host.commit();

        let reply = host.reply(id);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, &reply);
        let rows = response.responses.iter().flat_map(|topic| topic.partition_responses);
        let results: Vec<_> = rows.map(|row| (row.index, row.error_code, row.base_offset)).collect();

        let appended_at = |offset| valid.map(|partition| (partition.index, ErrorCode::NONE, offset)).to_vec();
        let rejected = vec![(remote, ErrorCode::INVALID_RECORD, -1)];
        assert_eq!(results, [appended_at(0), rejected, appended_at(0), appended_at(1)].concat());
        assert_quiescent(&mut host, 3);
    }
}

#[test]
fn unknown_partitions_fail_individually() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &[0, 9, 1], "x");
    host.commit();
    let unknown = (9, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1);
    assert_eq!(produced(&mut host, id), [(0, ErrorCode::NONE, 0), unknown, (1, ErrorCode::NONE, 0)]);
    fetch(&mut host, id, &[(0, 0), (9, 0), (1, 5)], &NO_WAIT);
    let response = fetched(&mut host, id);
    assert_eq!(response[0], (0, ErrorCode::NONE, 1, vec![0]));
    assert_eq!((response[1].1, response[2].1), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::OFFSET_OUT_OF_RANGE));
}

#[test]
fn responses_keep_request_order_across_shards() {
    let (mut host, id, topic) = setup(2);
    let local = owned(topic, 2, 0);
    let remote = owned(topic, 2, 1);
    host.stalled.insert(ShardId(1));
    produce(&mut host, id, -1, &remote, "slow");
    produce(&mut host, id, -1, &local, "fast");
    host.commit();
    assert_eq!(host.try_reply(id), None, "the first request is incomplete");
    host.stalled.clear();
    host.deliver();
    host.commit();
    assert_eq!(produced(&mut host, id)[0].0, remote[0]);
    assert_eq!(produced(&mut host, id)[0].0, local[0]);
}

#[test]
fn stalled_shard_delays_only_its_partitions() {
    let (mut host, id, topic) = setup(2);
    produce(&mut host, id, -1, &ALL, "x");
    host.commit();
    produced(&mut host, id);
    let local = owned(topic, 2, 0)[0];
    let remote = owned(topic, 2, 1)[0];
    host.stalled.insert(ShardId(1));
    let other = host.open(on_shard(0, 2));
    produce(&mut host, other, -1, &[local], "y");
    host.commit();
    assert_eq!(produced(&mut host, other), [(local, ErrorCode::NONE, 1)]);
    fetch(&mut host, other, &[(local, 0)], &LONG_POLL);
    assert_eq!(fetched(&mut host, other)[0].3, [0, 1]);

    // A fetch of both partitions times out with a retriable error for the remote one.
    fetch(&mut host, id, &[(remote, 0), (local, 0)], &NO_WAIT);
    assert_eq!(host.try_reply(id), None);
    host.advance_ms(limits::SUBREQUEST_TIMEOUT.as_millis());
    let response = fetched(&mut host, id);
    assert_eq!(response[0].1, ErrorCode::NOT_LEADER_OR_FOLLOWER);
    assert_eq!(response[1].3, [0, 1]);
    produce(&mut host, id, -1, &[remote, local], "z");
    host.commit();
    host.advance_ms(30_000);
    assert_eq!(produced(&mut host, id), [(remote, ErrorCode::REQUEST_TIMED_OUT, -1), (local, ErrorCode::NONE, 2)]);

    host.stalled.clear();
    host.deliver();
    host.commit();
    fetch(&mut host, id, &[(remote, 0), (local, 0)], &NO_WAIT);
    let response = fetched(&mut host, id);
    assert_eq!((response[0].3.len(), response[1].3.len()), (2, 3), "the timed-out batch was still appended");
    assert_quiescent(&mut host, 2);
}

#[test]
fn long_poll_is_woken_by_every_shard() {
    for by in ALL {
        let (mut host, id, _) = setup(2);
        let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
        fetch(&mut host, id, &offsets, &LONG_POLL);
        assert_eq!(host.try_reply(id), None, "there is nothing");
        let producer = host.open(on_shard(1, 1));
        produce(&mut host, producer, -1, &[by], "x");
        host.commit();
        let response = fetched(&mut host, id);
        assert!(response.iter().all(|row| row.3.len() == usize::from(row.0 == by)), "{response:?}");
        produced(&mut host, producer);
        assert_quiescent(&mut host, 2);
    }
}

#[test]
fn long_poll_expires_on_every_shard() {
    let (mut host, id, _) = setup(2);
    let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
    fetch(&mut host, id, &offsets, &LONG_POLL);
    host.advance_ms(499);
    assert_eq!(host.try_reply(id), None);
    host.advance_ms(1);
    let response = fetched(&mut host, id);
    assert!(response.iter().all(|row| (row.1, row.2, row.3.len()) == (ErrorCode::NONE, 0, 0)), "{response:?}");
    assert_quiescent(&mut host, 2);
}

#[test]
fn min_bytes_is_summed_across_shards() {
    for last in [0, 1] {
        let (mut host, id, topic) = setup(2);
        let local = owned(topic, 2, 0)[0];
        let remote = owned(topic, 2, 1)[0];
        let one = batch(&["x"]).len() as i32;
        let wait = Wait { min_bytes: 3 * one, max_wait_ms: 500, max_bytes: 1 << 20 };
        fetch(&mut host, id, &[(local, 0), (remote, 0)], &wait);
        let producer = host.open(on_shard(1, 1));
        for index in [remote, local] {
            produce(&mut host, producer, -1, &[index], "x");
            host.commit();
            produced(&mut host, producer);
            assert_eq!(host.try_reply(id), None, "not enough yet");
        }
        produce(&mut host, producer, -1, &[[local, remote][last]], "x");
        host.commit();
        let response = fetched(&mut host, id);
        assert_eq!((response[0].3.len(), response[1].3.len()), (2 - last, 1 + last));
        produced(&mut host, producer);
        assert_quiescent(&mut host, 2);
    }
}

#[test]
fn fetch_does_not_wait_for_its_own_memory() {
    let mut host = TestBroker::with_shards(2, |config| config.memory.reads = 8);
    let topic = host.create_topic("t", 4, &[SMALL_SEGMENTS]);
    let id = host.open(on_shard(0, 1));
    let local = owned(topic, 2, 0)[0];
    let remote = owned(topic, 2, 1)[0];
    produce(&mut host, id, -1, &[remote], "more than there is memory for");
    host.commit();
    produced(&mut host, id);
    fetch(&mut host, id, &[(local, 0), (remote, 0)], &LONG_POLL);
    let response = fetched(&mut host, id);
    assert_eq!((response[0].3.len(), response[1].3.len()), (0, 1));
    assert_quiescent(&mut host, 2);
}

#[test]
fn shards_do_not_wait_for_each_others_memory() {
    let mut host = TestBroker::with_shards(2, |config| {
        config.set("corelog.segment.reads", "direct").unwrap();
        config.memory.reads = 8;
    });
    let topic = host.create_topic("t", 4, &[SMALL_SEGMENTS]);
    for _ in 0..2 {
        host.produce("t", 4, &batch(&[&filler()]));
    }
    host.restart();

    // Each origin reserves its shard's memory for its own partition before the other's sub-fetch arrives.
    let offsets = [0, 1].map(|shard| (owned(topic, 2, shard)[0], 0));
    let ids = [0, 1].map(|shard| host.open(on_shard(shard, 1)));
    host.delay_metadata_to(ShardId(1));
    for id in ids {
        fetch(&mut host, id, &offsets, &LONG_POLL);
    }
    host.release_messages();
    host.commit();

    for id in ids {
        let response = fetched(&mut host, id);
        assert!(response.iter().all(|row| (row.1, row.2) == (ErrorCode::NONE, 2)), "{response:?}");
        assert!(response.iter().any(|row| row.3 == [0]), "{response:?}");
    }
    assert_quiescent(&mut host, 2);
}

#[test]
fn max_bytes_applies_across_shards() {
    let (mut host, id, _) = setup(2);
    for _ in 0..4 {
        produce(&mut host, id, -1, &ALL, "x");
        host.commit();
        produced(&mut host, id);
    }
    let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
    let one = batch(&["x"]).len() as i32;
    for max_batches in 0..6 {
        let max_bytes = max_batches * one;
        fetch(&mut host, id, &offsets, &Wait { max_bytes, ..NO_WAIT });
        let batches = fetched(&mut host, id).iter().map(|row| row.3.len() as i32).sum::<i32>();
        assert!((1..=max_batches.max(1)).contains(&batches), "{batches} batches within a limit of {max_batches}");
    }
}

#[test]
fn disconnect_cancels_sub_fetches() {
    let (mut host, id, _) = setup(2);
    let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
    fetch(&mut host, id, &offsets, &LONG_POLL);
    host.disconnect(id);
    assert_quiescent(&mut host, 2);

    for _ in 0..2 {
        host.produce("t", 4, &batch(&[&filler()]));
    }
    host.restart();
    let id = host.open(on_shard(0, 1));
    fetch(&mut host, id, &offsets, &LONG_POLL);
    assert_eq!(host.server_of(1).size().1, 1, "the other shard waits for its disk");
    host.disconnect(id);
    assert_eq!(host.server_of(1).size().1, 0);
    host.commit();
    assert_quiescent(&mut host, 2);
}

#[test]
fn every_shard_reads_from_disk() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &ALL, &filler());
    host.commit();
    produced(&mut host, id);
    produce(&mut host, id, -1, &ALL, &filler());
    host.commit();
    produced(&mut host, id);
    host.restart();
    let id = host.open(on_shard(1, 1));
    let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
    fetch(&mut host, id, &offsets, &Wait { max_bytes: 1 << 20, ..LONG_POLL });
    assert_eq!(host.try_reply(id), None, "requires a disk read");
    host.advance_ms(3 * limits::SUBREQUEST_TIMEOUT.as_millis());
    assert_eq!(host.try_reply(id), None, "a shard that is reading must not time out");
    host.commit();
    let response = fetched(&mut host, id);
    assert!(response.iter().all(|row| row.3 == [0]), "one segment at a time: {response:?}");
    assert_quiescent(&mut host, 2);
}

#[test]
fn remote_error_with_acks_0_closes_the_connection() {
    let (mut host, id, topic) = setup(2);
    let remote = owned(topic, 2, 1)[0];
    produce(&mut host, id, 0, &[remote], "x");
    host.commit();
    assert_eq!(host.try_reply(id), None);
    assert!(!host.closed.contains(&id));
    produce(&mut host, id, 0, &[remote], &"x".repeat(2 << 20));
    host.commit();
    assert!(host.closed.contains(&id), "a batch that is too large");
    let id = host.open(on_shard(1, 9));
    fetch(&mut host, id, &[(remote, 0)], &NO_WAIT);
    assert_eq!(fetched(&mut host, id)[0].3, [0]);
}

#[test]
fn blocked_subrequests_keep_arrival_order() {
    let (mut host, id, topic) = setup_on(TestBroker::with_shards(2, small_tail_cache));
    let remote = owned(topic, 2, 1)[0];
    host.fill_tail_cache(1, 0);
    for _ in 0..3 {
        produce(&mut host, id, -1, &[remote], "x");
    }
    let direct = host.open(on_shard(1, 5));
    produce(&mut host, direct, -1, &[remote], "x");
    host.commit();
    assert_eq!((host.try_reply(id), host.try_reply(direct)), (None, None), "the log has no capacity");
    host.resume_write_back();
    host.tick();
    host.commit();
    let offsets: Vec<_> = (0..3).map(|_| produced(&mut host, id)[0].2).collect();
    assert_eq!(offsets, [0, 1, 2]);
    assert_eq!(produced(&mut host, direct)[0].2, 3);
    assert_quiescent(&mut host, 2);
}

#[test]
fn backpressured_shards_do_not_deadlock() {
    let mut host = TestBroker::with_shards(2, |config| {
        config.set("corelog.memory.bytes", "67108864").unwrap();
        small_tail_cache(config);
    });
    let topic = host.create_topic("t", 4, &[]);
    for shard in 0..2 {
        let id = host.open(on_shard(shard, 1));
        host.fill_tail_cache(shard, 0);
        // Later producers queue behind this one.
        produce(&mut host, id, -1, &owned(topic, 2, shard)[..1], "x");
    }
    // Exceeds the limit on forwarded bytes in both directions.
    let value = "x".repeat(15_000);
    let clients: Vec<_> = (0..80).map(|number| host.open(on_shard((number % 2) as u16, 10 + number))).collect();
    for (number, id) in clients.iter().enumerate() {
        let remote = owned(topic, 2, 1 - (number % 2) as u16)[0];
        produce(&mut host, *id, -1, &[remote], &value);
    }
    host.resume_write_back();
    host.tick();
    host.commit();
    for id in clients {
        assert_eq!(produced(&mut host, id)[0].1, ErrorCode::NONE);
    }
    (0..2).for_each(|shard| assert_eq!(host.server_of(shard).size().1, 0, "no delayed operations remain"));
}

#[test]
fn forwarded_bytes_are_bounded() {
    let mut host = TestBroker::with_shards(2, |config| config.set("corelog.memory.bytes", "67108864").unwrap());
    let topic = host.create_topic("t", 4, &[]);
    let local = owned(topic, 2, 0)[0];
    let remote = owned(topic, 2, 1)[0];
    host.stalled.insert(ShardId(1));
    let value = "x".repeat(15_000);
    let clients: Vec<_> = (0..8).map(|number| host.open(on_shard(0, 10 + number))).collect();
    for _ in 0..16 {
        for id in &clients {
            if !host.paused.contains(id) {
                produce(&mut host, *id, 0, &[remote], &value);
            }
        }
    }
    assert_eq!(host.paused.len(), clients.len(), "the limit of 512 KiB pauses every producer");
    let id = host.open(on_shard(0, 1));
    fetch(&mut host, id, &[(local, 0)], &NO_WAIT);
    assert_eq!(fetched(&mut host, id)[0].1, ErrorCode::NONE, "consumers are unaffected");
    host.stalled.clear();
    host.deliver();
    host.commit();
    host.commit();
    assert!(host.paused.is_empty());
    assert_quiescent(&mut host, 2);
}

/// Pipelines requests on a new connection of shard 0 until its input is paused.
fn produce_until_paused(host: &mut TestBroker, number: u64, partitions: &[i32], value_bytes: usize) {
    let id = host.open(on_shard(0, number));
    while !host.paused.contains(&id) {
        produce(host, id, 0, partitions, &"x".repeat(value_bytes));
    }
}

fn with_least_memory(shards: u32) -> (TestBroker, TopicId) {
    let mut host = TestBroker::with_shards(shards, |config| config.set("corelog.memory.bytes", "67108864").unwrap());
    let topic = host.create_topic("t", 4, &[]);
    (host, topic)
}

#[test]
fn stalled_owner_leaves_credit_for_the_others() {
    // The larger frames exceed the whole budget.
    for value_bytes in [15_000, 150_000] {
        let (mut host, topic) = with_least_memory(4);
        host.stalled.insert(ShardId(3));
        for number in 10..20 {
            produce_until_paused(&mut host, number, &ALL, value_bytes);
            host.commit();
        }
        assert!(host.server().forwarded.bytes() < (256 << 10) + 5 * value_bytes);

        let id = host.open(on_shard(0, 1));
        for shard in 0..3 {
            produce(&mut host, id, -1, &owned(topic, 4, shard), "x");
            host.commit();
            assert_eq!(produced(&mut host, id)[0].1, ErrorCode::NONE);
        }

        host.stalled.clear();
        host.deliver();
        host.commit();
        assert_quiescent(&mut host, 4);
    }
}

#[test]
fn connection_with_heavy_batches_leaves_credit_for_the_others() {
    let (mut host, topic) = with_least_memory(2);
    let remote = owned(topic, 2, 1);

    // The owner holds all requests of this connection while the first waits for the worker thread.
    let greedy = host.open(on_shard(0, 2));
    let heavy = heavy_batch(host.now.wall_ms, ["a", "b", "c"]);
    produce_batch(&mut host, greedy, 0, &remote, &heavy);
    while !host.paused.contains(&greedy) {
        produce(&mut host, greedy, 0, &remote, &"x".repeat(15_000));
    }

    let id = host.open(on_shard(0, 1));
    produce(&mut host, id, -1, &remote, "x");
    while host.step() {}
    assert_eq!(produced(&mut host, id)[0], (remote[0], ErrorCode::NONE, 0));

    host.finish_jobs();
    assert_quiescent(&mut host, 2);
}

#[test]
fn origin_without_log_capacity_still_forwards() {
    let (mut host, id, topic) = setup_on(TestBroker::with_shards(2, small_tail_cache));
    host.fill_tail_cache(0, 0);
    let blocked = host.open(on_shard(0, 2));
    produce(&mut host, blocked, -1, &owned(topic, 2, 0), "x");
    produce(&mut host, id, -1, &owned(topic, 2, 1), "x");
    host.commit();
    assert!(!host.has_reply(blocked));
    assert_eq!(produced(&mut host, id)[0].1, ErrorCode::NONE);
}

#[test]
fn offsets_and_epochs_are_gathered() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &[1, 2], "x");
    host.commit();
    produced(&mut host, id);
    let partitions = [0, 1, 2, 3, 4].map(|partition_index| ListOffsetsPartition {
        partition_index,
        timestamp: LATEST_TIMESTAMP,
        ..Default::default()
    });
    let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
    let request = ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
    let reply = host.round_trip(id, 7, &request);
    let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 7, &reply);
    let partitions = response.topics.iter().next().unwrap().partitions;
    let rows: Vec<_> = partitions.iter().map(|row| (row.error_code, row.offset)).collect();
    let none = ErrorCode::NONE;
    let unknown = (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1);
    assert_eq!(rows, [(none, 0), (none, 1), (none, 1), (none, 0), unknown]);

    let partitions =
        [1, 0, 7].map(|partition| OffsetForLeaderPartition { partition, current_leader_epoch: -1, leader_epoch: 0 });
    let topics = [OffsetForLeaderTopic { topic: "t", partitions: (&partitions).into() }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics: (&topics).into() };
    let reply = host.round_trip(id, 4, &request);
    let response: OffsetForLeaderEpochResponse<'_> = decode(ApiKey::OffsetForLeaderEpoch, 4, &reply);
    let partitions = response.topics.iter().next().unwrap().partitions;
    let rows: Vec<_> = partitions.iter().map(|row| (row.error_code, row.end_offset)).collect();
    assert_eq!(rows, [(none, 1), (none, 0), unknown]);
}

#[test]
fn records_are_deleted_on_every_shard() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &ALL, "x");
    host.commit();
    produced(&mut host, id);
    let partitions = [0, 1, 2, 8]
        .map(|partition_index| DeleteRecordsPartition { partition_index, offset: i64::from(partition_index % 2) });
    let topics = [DeleteRecordsTopic { name: "t", partitions: (&partitions).into() }];
    let request = DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 1_000 };
    host.send(id, 2, &request);
    assert_eq!(host.try_reply(id), None, "the log starts are not durable yet");
    host.commit();
    let reply = host.reply(id);
    let response: DeleteRecordsResponse<'_> = decode(ApiKey::DeleteRecords, 2, &reply);
    let partitions = response.topics.iter().next().unwrap().partitions;
    let rows: Vec<_> = partitions.iter().map(|row| (row.error_code, row.low_watermark)).collect();
    let none = ErrorCode::NONE;
    assert_eq!(rows, [(none, 0), (none, 1), (none, 0), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1)]);
    assert_quiescent(&mut host, 2);
}

fn create(host: &mut TestBroker, id: ConnectionId, name: &str) {
    let topics = [CreatableTopic { name, num_partitions: 4, replication_factor: 1, ..Default::default() }];
    let request = CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 60_000, ..Default::default() };
    host.send(id, 7, &request);
}

#[test]
fn metadata_write_waits_for_every_shard() {
    let (mut host, _, _) = setup(3);
    let id = host.open(on_shard(1, 1));
    host.stalled.insert(ShardId(2));
    create(&mut host, id, "new");
    host.commit();
    assert_eq!(host.try_reply(id), None, "one shard does not have the topic");
    host.stalled.clear();
    host.deliver();
    let reply = host.reply(id);
    let response: CreateTopicsResponse<'_> = decode(ApiKey::CreateTopics, 7, &reply);
    assert_eq!(response.topics.iter().next().unwrap().error_code, ErrorCode::NONE);
    assert_quiescent(&mut host, 3);
}

#[test]
fn any_shard_auto_creates_topics() {
    let (mut host, _, _) = setup(2);
    let id = host.open(on_shard(1, 1));
    let topics = [MetadataRequestTopic { name: Some("auto"), ..Default::default() }];
    let request =
        MetadataRequest { topics: Some((&topics).into()), allow_auto_topic_creation: true, ..Default::default() };
    host.send(id, 9, &request);
    host.commit();
    let reply = host.reply(id);
    let response: MetadataResponse<'_> = decode(ApiKey::Metadata, 9, &reply);
    let names: Vec<String> = response.topics.iter().map(|topic| topic.name.unwrap().to_string()).collect();
    assert_eq!((names, response.topics.iter().next().unwrap().error_code), (vec!["auto".to_string()], ErrorCode::NONE));
    // An existing topic is described without the metadata shard.
    host.stalled.insert(ShardId(0));
    host.round_trip(id, 9, &request);
}

#[test]
fn producer_ids_are_unique_across_shards() {
    let (mut host, first, _) = setup(2);
    let second = host.open(on_shard(1, 1));
    let mut ids = vec![];
    for id in [first, second, first, second] {
        host.send(id, 4, &InitProducerIdRequest { producer_id: -1, producer_epoch: -1, ..Default::default() });
        host.commit();
        let reply = host.reply(id);
        let response: InitProducerIdResponse = decode(ApiKey::InitProducerId, 4, &reply);
        ids.push(response.producer_id);
    }
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 4);
}

#[test]
fn subrequest_waits_for_the_origins_metadata() {
    let (mut host, id, _) = setup(3);
    host.stalled.insert(ShardId(2));
    create(&mut host, id, "new");
    host.commit();
    // Shards 0 and 1 have applied the topic, while shard 2 lags.
    host.stalled.clear();
    host.delay_metadata_to(ShardId(2));
    let early = host.open(on_shard(1, 1));
    let partitions: Vec<_> = ALL
        .iter()
        .map(|partition| FetchPartition { partition: *partition, partition_max_bytes: 1, ..Default::default() })
        .collect();
    let topics = [FetchTopic { topic: "new", partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest { session_epoch: -1, topics: (&topics).into(), ..Default::default() };
    host.send(early, FETCH, &request);
    assert_eq!(host.try_reply(early), None, "a shard does not have the topic yet");
    host.release_messages();
    let response = fetched(&mut host, early);
    assert!(response.iter().all(|row| row.1 == ErrorCode::NONE), "{response:?}");
    host.reply(id);
}

#[test]
fn shutdown_drains_every_shard() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &ALL, "x");
    host.restart();
    let id = host.open(on_shard(1, 1));
    let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
    fetch(&mut host, id, &offsets, &NO_WAIT);
    host.commit();
    let response = fetched(&mut host, id);
    assert!(response.iter().all(|row| row.3 == [0]), "in-flight records were lost: {response:?}");
}

#[test]
fn records_survive_resharding() {
    let (mut host, id, _) = setup(2);
    produce(&mut host, id, -1, &ALL, "x");
    host.commit();
    for shards in [3, 1, 2, 5] {
        host.restart_with(shards);
        let id = host.open(on_shard(shards as u16 - 1, 1));
        let offsets: Vec<_> = ALL.iter().map(|index| (*index, 0)).collect();
        fetch(&mut host, id, &offsets, &NO_WAIT);
        host.commit();
        let response = fetched(&mut host, id);
        assert!(response.iter().all(|row| row.3[0] == 0), "{shards} shards: {response:?}");
        produce(&mut host, id, -1, &ALL, "y");
        host.commit();
        produced(&mut host, id);
    }
}

#[test]
fn connections_are_anonymous_by_default() {
    let (mut host, id, _) = setup(1);
    produce(&mut host, id, -1, &ALL, "x");
    let session = &host.server().seen_sessions[0];
    assert_eq!((session.listener, session.principal.to_string().as_str()), (ListenerId(0), "User:ANONYMOUS"));
}

#[test]
fn session_follows_forwarded_and_queued_requests() {
    let (mut host, other, topic) = setup_on(TestBroker::with_shards(2, small_tail_cache));
    let id = ConnectionId(on_shard(1, 1));
    let address = "10.0.0.7:1234".parse().unwrap();
    let session = Session { principal: Principal::User("alice".into()), ..Session::anonymous(address, ListenerId(0)) };
    host.open_session(id, session.clone());
    // Completes a request and checks how often its handler ran on each shard, and with which session.
    let finish = |host: &mut TestBroker, invocations: [usize; 2]| {
        host.tick();
        host.commit();
        host.reply(id);
        for (shard, count) in (0..).zip(invocations) {
            let seen = core::mem::take(&mut host.server_of(shard).seen_sessions);
            assert_eq!(seen, vec![session.clone(); count], "shard {shard}");
        }
    };
    // The request is admitted directly, queued before it starts, or suspended and resumed.
    for (shard, capacity, invocations) in [(0, 10_000, [1, 1]), (0, -1, [1, 1]), (0, 500, [2, 1]), (1, 500, [0, 2])] {
        host.fill_tail_cache(shard, capacity);
        produce(&mut host, id, -1, &owned(topic, 2, shard), &"x".repeat(1_000));
        host.resume_write_back();
        finish(&mut host, invocations);
    }
    // A forwarded metadata write is queued behind another one.
    create(&mut host, other, "first");
    host.server().seen_sessions.clear();
    create(&mut host, id, "second");
    finish(&mut host, [2, 1]);
}
