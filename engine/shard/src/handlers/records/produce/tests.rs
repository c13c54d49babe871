//! Produce handler tests.

mod conditional;
mod sole_replica;
mod validation;
mod work;

use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, Offset};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment, ShardMove};
use corelog_storage::Durability;
use corelog_wire::api::api_versions::ApiVersionsRequest;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::{PartitionProduceData, PartitionProduceResponse, ProduceResponse};
use corelog_wire::api_key::ApiKey;
use corelog_wire::compression::{Compression, decompress};
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{self, BatchBuilder, NewRecord, RecordBatch, TimestampType};

use super::*;
use crate::server::testing::{NODE_ID, TestBroker, batch, decode};

#[derive(Debug, PartialEq, Eq)]
struct PartitionResponse {
    error: ErrorCode,
    base_offset: i64,
    log_append_time_ms: i64,
    log_start_offset: i64,
    message: Option<String>,
    record_errors: Vec<(i32, String)>,
    leader: (i32, i32),
}

struct Request<'a> {
    version: i16,
    acks: i16,
    timeout_ms: i32,
    topic: &'a str,
    topic_id: TopicId,
    index: i32,
    records: Option<&'a [u8]>,
    transactional_id: Option<&'a str>,
}

impl Default for Request<'_> {
    fn default() -> Self {
        Self {
            version: 12,
            acks: -1,
            timeout_ms: 30_000,
            topic: "t",
            topic_id: TopicId::ZERO,
            index: 0,
            records: None,
            transactional_id: None,
        }
    }
}

fn send(host: &mut TestBroker, id: ConnectionId, request: &Request<'_>) {
    let partitions = [PartitionProduceData { index: request.index, records: request.records }];
    let topics =
        [TopicProduceData { name: request.topic, topic_id: request.topic_id, partition_data: (&partitions).into() }];
    let message = ProduceRequest {
        transactional_id: request.transactional_id,
        acks: request.acks,
        timeout_ms: request.timeout_ms,
        topic_data: (&topics).into(),
    };
    host.send(id, request.version, &message);
}

fn response(version: i16, reply: &[u8]) -> PartitionResponse {
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, reply);
    assert_eq!(response.throttle_time_ms, 0);
    assert_eq!(response.responses.len(), 1);
    let topic = response.responses.first().unwrap();
    let partition = topic.partition_responses.first().unwrap();
    let record_errors = partition.record_errors.iter();
    PartitionResponse {
        error: partition.error_code,
        base_offset: partition.base_offset,
        log_append_time_ms: partition.log_append_time_ms,
        log_start_offset: partition.log_start_offset,
        message: partition.error_message.map(ToString::to_string),
        record_errors: record_errors
            .map(|error| (error.batch_index, error.batch_index_error_message.unwrap_or_default().to_string()))
            .collect(),
        leader: (partition.current_leader.leader_id, partition.current_leader.leader_epoch),
    }
}

/// Sends a request, commits the journal and returns the response.
fn produce(host: &mut TestBroker, id: ConnectionId, request: &Request<'_>) -> PartitionResponse {
    send(host, id, request);
    host.commit();
    let reply = host.reply(id);
    response(request.version, &reply)
}

#[test]
fn every_version_appends() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 2, &[]);
    let id = host.open(1);
    let records = batch(&["a", "b"]);
    for (count, version) in (3..=13).enumerate() {
        let request = Request { version, topic_id, index: 1, records: Some(&records), ..Default::default() };
        let response = produce(&mut host, id, &request);
        assert_eq!(response.error, ErrorCode::NONE, "version {version}");
        assert_eq!(response.base_offset, 2 * count as i64);
        assert_eq!(response.log_append_time_ms, -1);
        assert_eq!(response.log_start_offset, if version >= 5 { 0 } else { -1 });
        assert_eq!((response.message, response.leader), (None, (-1, -1)));
    }
    let partition = host.partition(topic_id, 1);
    assert_eq!(host.logs().log_end_offset(partition), Offset(22));
}

#[test]
fn response_echoes_topic_name_or_id() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let records = batch(&["a"]);
    for (version, name, expected_id) in [(12, "t", TopicId::ZERO), (13, "", topic_id)] {
        send(&mut host, id, &Request { version, topic_id, records: Some(&records), ..Default::default() });
        host.commit();
        let reply = host.reply(id);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, &reply);
        let topic = response.responses.first().unwrap();
        assert_eq!((topic.name, topic.topic_id), (name, expected_id));
    }
}

#[test]
fn per_partition_errors() {
    let mut host = TestBroker::new();
    host.create_topic("a", 2, &[]);
    host.create_topic("b", 1, &[]);
    let id = host.open(1);
    let records = batch(&["x"]);
    let records = Some(&records[..]);
    let of_a = [
        PartitionProduceData { index: 0, records },
        PartitionProduceData { index: 7, records },
        PartitionProduceData { index: 1, records },
        PartitionProduceData { index: 0, records },
    ];
    let other = [PartitionProduceData { index: 0, records }];
    let topics = [
        TopicProduceData { name: "a", partition_data: (&of_a).into(), ..Default::default() },
        TopicProduceData { name: "missing", partition_data: (&other).into(), ..Default::default() },
        TopicProduceData { name: "b", partition_data: (&other).into(), ..Default::default() },
    ];
    host.send(id, 9, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
    host.commit();
    let reply = host.reply(id);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, 9, &reply);
    let rows: Vec<_> = response
        .responses
        .iter()
        .flat_map(|topic| {
            let row = move |partition: PartitionProduceResponse<'_>| {
                (topic.name, partition.index, partition.error_code, partition.base_offset)
            };
            topic.partition_responses.iter().map(row).collect::<Vec<_>>()
        })
        .collect();
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;
    assert_eq!(
        rows,
        [
            ("a", 0, ErrorCode::NONE, 0),
            ("a", 7, unknown, -1),
            ("a", 1, ErrorCode::NONE, 0),
            ("a", 0, ErrorCode::NONE, 1),
            ("missing", 0, unknown, -1),
            ("b", 0, ErrorCode::NONE, 0),
        ]
    );
    assert!(host.shard().metrics().requests.get(ApiKey::Produce).errors().eq([(ErrorCode::NONE, 4), (unknown, 2)]));
}

#[test]
fn rejects_invalid_requests() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 1, &[("max.message.bytes", "200")]);
    host.create_topic("compacted", 1, &[("cleanup.policy", "compact")]);
    host.create_topic("__consumer_offsets", 1, &[]);
    let id = host.open(1);
    let good = batch(&["a"]);
    let mut corrupt = good.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    let two = [good.clone(), good.clone()].concat();
    let large = batch(&["x".repeat(200).as_str()]);
    let mut old = good.clone();
    old[16] = 1;
    let mut transactional = BatchBuilder::new().producer(5, 0, 0).transactional(true);
    transactional.append(&NewRecord { timestamp: 1_700_000_000_000, key: None, value: None, headers: &[] });
    let transactional = transactional.build();
    let mut future = BatchBuilder::new();
    future.append(&NewRecord { timestamp: 1_700_000_000_000 + 3_600_001, key: None, value: None, headers: &[] });
    let future = future.build();
    let base = || Request { records: Some(&good), ..Default::default() };
    let unknown_id = TopicId([0xaa; 16]);
    let cases = [
        ("null records", Request { records: None, ..base() }, ErrorCode::INVALID_RECORD),
        ("no records", Request { records: Some(&[]), ..base() }, ErrorCode::INVALID_RECORD),
        ("bad CRC", Request { records: Some(&corrupt), ..base() }, ErrorCode::CORRUPT_MESSAGE),
        ("two batches", Request { records: Some(&two), ..base() }, ErrorCode::INVALID_RECORD),
        ("old format", Request { records: Some(&old), ..base() }, ErrorCode::INVALID_RECORD),
        ("too large", Request { records: Some(&large), ..base() }, ErrorCode::MESSAGE_TOO_LARGE),
        ("from the future", Request { records: Some(&future), ..base() }, ErrorCode::INVALID_TIMESTAMP),
        ("no key", Request { topic: "compacted", ..base() }, ErrorCode::INVALID_RECORD),
        ("acks 2", Request { acks: 2, ..base() }, ErrorCode::INVALID_REQUIRED_ACKS),
        ("acks -2", Request { acks: -2, ..base() }, ErrorCode::INVALID_REQUIRED_ACKS),
        (
            "transactional",
            Request { records: Some(&transactional), ..base() },
            ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ),
        ("internal", Request { topic: "__consumer_offsets", ..base() }, ErrorCode::INVALID_TOPIC_EXCEPTION),
        ("no topic", Request { topic: "missing", ..base() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("no partition", Request { index: 1, ..base() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("negative partition", Request { index: -1, ..base() }, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        ("unknown id", Request { version: 13, topic_id: unknown_id, ..base() }, ErrorCode::UNKNOWN_TOPIC_ID),
        ("no id", Request { version: 13, ..base() }, ErrorCode::UNKNOWN_TOPIC_ID),
    ];
    for (case, request, expected) in cases {
        send(&mut host, id, &request);
        let reply = host.reply(id);
        let response = response(request.version, &reply);
        assert_eq!(response.error, expected, "{case}: {response:?}");
        assert_eq!(response.base_offset, -1, "{case}");
        let has_message =
            !matches!(response.error, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID);
        assert_eq!(response.message.is_some(), has_message, "{case}");
    }
    let partition = host.partition(topic_id, 0);
    assert_eq!(host.logs().log_end_offset(partition), Offset(0), "nothing is stored");
}

#[test]
fn invalid_records_are_counted_by_cause() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("cleanup.policy", "compact")]);
    let id = host.open(1);
    // Byte 7 is in the base offset, 16 is the magic byte, and 17 is in the CRC. No record has a key.
    for (at, flip, times) in [(16, 3, 1), (17, 1, 2), (7, 1, 3), (0, 0, 2)] {
        let mut records = batch(&["a", "b"]);
        records[at] ^= flip;
        (0..times).for_each(|_| host.send_produce(id, "t", 1, &records));
    }
    let expected = record_batch::InvalidRecords { magic: 1, crc: 2, offset_or_sequence: 3, no_key: 4 };
    assert_eq!(host.logs().counts().invalid, expected);
}

#[test]
fn record_errors_since_v8() {
    let mut host = TestBroker::new();
    host.create_topic("compacted", 1, &[("cleanup.policy", "compact")]);
    let id = host.open(1);
    let mut builder = BatchBuilder::new();
    for key in [Some(&b"k"[..]), None, None] {
        builder.append(&NewRecord { timestamp: 1_700_000_000_000, key, value: None, headers: &[] });
    }
    let records = builder.build();
    for version in [7, 8, 12] {
        let request = Request { version, topic: "compacted", records: Some(&records), ..Default::default() };
        let response = produce(&mut host, id, &request);
        assert_eq!(response.error, ErrorCode::INVALID_RECORD);
        let reported: Vec<i32> = response.record_errors.iter().map(|(index, _)| *index).collect();
        assert_eq!(reported, if version >= 8 { vec![1, 2] } else { vec![] });
    }
}

/// Repeats an invalid batch in one request. Returns the record error count per entry and the iterations taken.
fn produce_repeatedly(host: &mut TestBroker, id: ConnectionId, records: &[u8], times: usize) -> (Vec<usize>, usize) {
    let partitions = vec![PartitionProduceData { index: 0, records: Some(records) }; times];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    host.send(id, 12, &ProduceRequest { acks: -1, topic_data: (&topics).into(), ..Default::default() });
    let mut iterations = 0;
    let reply = loop {
        match host.try_reply(id) {
            Some(reply) => break reply,
            None => host.tick(),
        }
        iterations += 1;
        assert!(iterations < 10_000, "no response");
    };
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
    let responses = response.responses.first().unwrap().partition_responses;
    assert!(responses.iter().all(|response| !response.error_code.is_none()));
    (responses.iter().map(|response| response.record_errors.len()).collect(), iterations)
}

#[test]
fn rejection_cost_is_bounded() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let mut builder = BatchBuilder::new();
    for _ in 0..100 {
        builder.append(&NewRecord { timestamp: i64::MAX, key: None, value: None, headers: &[] });
    }
    let (reported, _) = produce_repeatedly(&mut host, id, &builder.build(), 50);
    assert_eq!((reported[0], reported[49]), (100, 0));
    assert_eq!(reported.iter().sum::<usize>(), limits::RECORD_ERRORS_MAX);
    let mut garbage = idempotent_batch(Compression::Gzip, 0, 1);
    garbage.truncate(61 + 1);
    garbage[8..12].copy_from_slice(&50_i32.to_be_bytes());
    let crc = crc32c::crc32c(&garbage[21..]);
    garbage[17..21].copy_from_slice(&crc.to_be_bytes());
    let (_, iterations) = produce_repeatedly(&mut host, id, &garbage, 2_000);
    assert!((2..50).contains(&iterations), "{iterations} iterations");
}

#[test]
fn waits_for_topic_durability_level() {
    let mut host = TestBroker::new();
    host.create_topic("fsync", 1, &[]);
    host.create_topic("memory", 1, &[("corelog.durability", "memory")]);
    let id = host.open(1);
    let records = batch(&["a"]);
    for acks in [1, -1] {
        send(&mut host, id, &Request { topic: "fsync", acks, records: Some(&records), ..Default::default() });
        assert_eq!(host.try_reply(id), None, "acks {acks}");
        host.commit();
        let reply = host.reply(id);
        assert_eq!(response(12, &reply).error, ErrorCode::NONE);
        send(&mut host, id, &Request { topic: "memory", acks, records: Some(&records), ..Default::default() });
        let reply = host.reply(id);
        assert_eq!(response(12, &reply).error, ErrorCode::NONE);
    }
}

#[test]
fn acks_0_sends_nothing_and_closes_on_error() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let records = batch(&["a"]);
    let request = Request { acks: 0, records: Some(&records), ..Default::default() };
    send(&mut host, id, &request);
    send(&mut host, id, &Request { acks: 1, ..request });
    host.commit();
    let reply = host.reply(id);
    assert_eq!(response(12, &reply).base_offset, 1, "the only reply is the second request's");
    assert_eq!(host.try_reply(id), None);
    send(&mut host, id, &Request { acks: 0, topic: "missing", records: Some(&records), ..Default::default() });
    assert!(host.closed.contains(&id));
    assert!(host.messages.last().unwrap().1.contains("UNKNOWN_TOPIC_OR_PARTITION"));
    let partition = host.partition(topic_id, 0);
    assert_eq!(host.logs().log_end_offset(partition), Offset(2));
}

#[test]
fn acks_all_times_out_and_acks_1_does_not() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let records = batch(&["a"]);
    send(&mut host, id, &Request { timeout_ms: 5_000, records: Some(&records), ..Default::default() });
    host.advance_ms(4_999);
    assert_eq!(host.try_reply(id), None);
    host.advance_ms(1);
    let reply = host.reply(id);
    assert_eq!(response(12, &reply).error, ErrorCode::REQUEST_TIMED_OUT);
    // Short timeouts are raised to a minimum, because Kafka would succeed here without waiting for fsync.
    send(&mut host, id, &Request { timeout_ms: 0, records: Some(&records), ..Default::default() });
    host.advance_ms(limits::PRODUCE_WAIT_MS_MIN - 1);
    host.commit();
    let reply = host.reply(id);
    assert_eq!(response(12, &reply).error, ErrorCode::NONE);
    send(&mut host, id, &Request { acks: 1, timeout_ms: 0, records: Some(&records), ..Default::default() });
    host.advance_ms(1_000_000 / 2);
    assert_eq!(host.try_reply(id), None);
    host.commit();
    let reply = host.reply(id);
    assert_eq!(response(12, &reply).error, ErrorCode::NONE);
}

#[test]
fn returns_log_append_time() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("message.timestamp.type", "LogAppendTime")]);
    let id = host.open(1);
    let records = batch(&["a"]);
    let response = produce(&mut host, id, &Request { records: Some(&records), ..Default::default() });
    assert_eq!(response.log_append_time_ms, host.now.wall_ms);
}

#[test]
fn enforces_decompressed_size_limit() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("max.decompressed.message.bytes", "100")]);
    let id = host.open(1);
    for (compression, value, expected) in [
        (Compression::Gzip, 90, ErrorCode::NONE),
        (Compression::Gzip, 100, ErrorCode::INVALID_RECORD),
        (Compression::None, 100, ErrorCode::NONE),
    ] {
        let mut builder = BatchBuilder::new();
        builder.append(&NewRecord { timestamp: -1, key: None, value: Some(&vec![b'x'; value]), headers: &[] });
        let records = builder.compression(compression, None).build();
        let response = produce(&mut host, id, &Request { records: Some(&records), ..Default::default() });
        assert_eq!(response.error, expected, "{compression:?} {value}");
        assert_eq!(response.record_errors.len(), usize::from(!expected.is_none()));
    }
}

#[test]
fn not_leader_returns_current_leader() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 1, &[]);
    host.lose_partition(topic_id, 0);
    let id = host.open(1);
    let records = batch(&["a"]);
    for (version, leader) in [(9, (-1, -1)), (10, (1, 0)), (13, (1, 0))] {
        let request = Request { version, topic_id, records: Some(&records), ..Default::default() };
        send(&mut host, id, &request);
        let reply = host.reply(id);
        let response = response(version, &reply);
        assert_eq!((response.error, response.leader), (ErrorCode::NOT_LEADER_OR_FOLLOWER, leader));
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, &reply);
        let endpoints: Vec<_> = response.node_endpoints.iter().map(|node| (node.node_id, node.host)).collect();
        assert_eq!(endpoints, if version >= 10 { vec![(1, "broker.example")] } else { vec![] });
    }
}

/// A batch of an idempotent producer, with this many records of 100 bytes.
fn idempotent_batch(compression: Compression, base_sequence: i32, records: usize) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(compression, None).producer(9, 2, base_sequence);
    for number in 0..records {
        let value = number.to_string().repeat(100);
        let value = &value.as_bytes()[..100];
        builder.append(&NewRecord {
            timestamp: 1_000 + number as i64,
            key: Some(b"k"),
            value: Some(value),
            headers: &[],
        });
    }
    builder.build()
}

#[test]
fn disk_full_preserves_sequence_order() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let first = idempotent_batch(Compression::None, 0, 50);
    let second = idempotent_batch(Compression::None, 50, 2);
    let send = |host: &mut TestBroker, records: &[u8]| {
        let response = produce(host, id, &Request { records: Some(records), ..Default::default() });
        (response.error, response.base_offset)
    };
    let rejected = (ErrorCode::KAFKA_STORAGE_ERROR, -1);
    host.leave_disk_space(1_000);
    assert_eq!(
        send(&mut host, &idempotent_batch(Compression::None, 52, 50)),
        rejected,
        "a later batch may arrive first"
    );
    assert_eq!([send(&mut host, &first), send(&mut host, &second)], [rejected; 2], "the second would fit");
    host.leave_disk_space(1 << 30);
    assert_eq!(send(&mut host, &second), rejected, "the first batch is missing");
    assert_eq!(send(&mut host, &first), (ErrorCode::NONE, 0));
    assert_eq!(send(&mut host, &second), (ErrorCode::NONE, 50));
    host.leave_disk_space(0);
    assert_eq!(send(&mut host, &second), (ErrorCode::NONE, 50), "duplicates need no disk space");
}

/// Produces a batch of [`idempotent_batch`] and returns the error code.
fn produce_sequence(host: &mut TestBroker, id: ConnectionId, sequence: i32, records: usize) -> ErrorCode {
    let records = idempotent_batch(Compression::None, sequence, records);
    produce(host, id, &Request { records: Some(&records), ..Default::default() }).error
}

#[test]
fn successors_of_a_refused_batch_get_no_sequence_error() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    assert_eq!(produce_sequence(&mut host, id, 0, 1), ErrorCode::NONE);
    host.leave_disk_space(0);
    assert_eq!(produce_sequence(&mut host, id, 1, 1), ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(produce_sequence(&mut host, id, 2, 1), ErrorCode::KAFKA_STORAGE_ERROR);
    host.leave_disk_space(1 << 30);
    assert_eq!(produce_sequence(&mut host, id, 3, 1), ErrorCode::KAFKA_STORAGE_ERROR);
    for sequence in 1..4 {
        assert_eq!(produce_sequence(&mut host, id, sequence, 1), ErrorCode::NONE);
    }
    assert_eq!(produce_sequence(&mut host, id, 5, 1), ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER, "a real gap");
}

#[test]
fn batch_is_not_overtaken_after_a_move_between_shards() {
    // The producer is unknown in the first case. In both, the batch at `written` has failed at the previous shard.
    for written in [0, 1] {
        let mut host = TestBroker::with_shards(2, |_| {});
        let topic_id = host.create_topic("t", 1, &[]);
        let id = host.open(1);
        for sequence in 0..written {
            assert_eq!(produce_sequence(&mut host, id, sequence, 1), ErrorCode::NONE);
        }

        let partition = PartitionIndex(0);
        let leader_epoch = host.image().partition(topic_id, partition).unwrap().leader_epoch;
        let shard = (0..2).find(|shard| host.logs_of(*shard).iter().count() == 0).unwrap();
        let moves = vec![ShardMove { topic_id, partition, leader_epoch, shard }];
        host.propose(&[MetadataRecord::MoveToShards { broker_id: BrokerId(NODE_ID), moves }]);
        for _ in 0..30 {
            host.advance_ms(100);
            host.commit();
        }
        assert_eq!(host.logs_of(shard).iter().count(), 1, "the log has moved");

        assert_eq!(produce_sequence(&mut host, id, written + 1, 1), ErrorCode::NOT_ENOUGH_REPLICAS);
        assert_eq!(produce_sequence(&mut host, id, written, 1), ErrorCode::NONE);
        assert_eq!(produce_sequence(&mut host, id, written + 1, 1), ErrorCode::NONE);
    }
}

#[test]
fn batch_for_an_unknown_topic_is_not_overtaken() {
    let mut host = TestBroker::new();
    let id = host.open(1);
    assert_eq!(produce_sequence(&mut host, id, 0, 1), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    host.create_topic("t", 1, &[]);
    assert_eq!(produce_sequence(&mut host, id, 1, 1), ErrorCode::NOT_ENOUGH_REPLICAS);
    assert_eq!(produce_sequence(&mut host, id, 0, 1), ErrorCode::NONE);
    assert_eq!(produce_sequence(&mut host, id, 1, 1), ErrorCode::NONE);
}

/// Fetches the batches of partition 0.
fn stored(host: &mut TestBroker, topic: &str) -> Vec<Vec<u8>> {
    let id = host.open(1_000);
    let partition =
        FetchPartition { partition: 0, fetch_offset: 0, partition_max_bytes: 1 << 20, ..Default::default() };
    let partitions = [partition];
    let topics = [FetchTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest {
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: (&topics).into(),
        ..Default::default()
    };
    host.send(id, 11, &request);
    host.commit();
    let reply = host.reply(id);
    host.disconnect(id);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, 11, &reply);
    let records = response.responses.first().unwrap().partitions.first().unwrap().records.unwrap();
    let mut rest = records.as_slice().unwrap();
    let mut batches = vec![];
    while let Ok((batch, tail)) = RecordBatch::split_from(rest) {
        batches.push(rest[..batch.size()].to_vec());
        rest = tail;
    }
    batches
}

#[test]
fn recompresses_to_topic_codec() {
    for (name, kept) in [
        ("producer", None),
        ("uncompressed", Some(Compression::None)),
        ("gzip", Some(Compression::Gzip)),
        ("snappy", Some(Compression::Snappy)),
        ("lz4", Some(Compression::Lz4)),
        ("zstd", Some(Compression::Zstd)),
    ] {
        let mut host = TestBroker::new();
        host.create_topic("t", 1, &[("compression.type", name)]);
        let id = host.open(1);
        let sources: Vec<_> =
            (0..).step_by(50).zip(Compression::ALL).map(|(at, from)| idempotent_batch(from, at, 50)).collect();
        for (count, source) in sources.iter().enumerate() {
            for _ in 0..2 {
                // The retry is deduplicated.
                let response = produce(&mut host, id, &Request { records: Some(source), ..Default::default() });
                assert_eq!((response.error, response.base_offset), (ErrorCode::NONE, 50 * count as i64), "{name}");
            }
        }
        let stored = stored(&mut host, "t");
        assert_eq!(stored.len(), sources.len());
        for (number, ((bytes, source), from)) in stored.iter().zip(&sources).zip(Compression::ALL).enumerate() {
            let (batch, _) = RecordBatch::split_from(bytes).unwrap();
            let (source, _) = RecordBatch::split_from(source).unwrap();
            assert!(batch.has_valid_crc());
            assert_eq!(batch.attributes().compression(), Some(kept.unwrap_or(from)), "{name} from {from}");
            assert_eq!(batch.base_offset(), 50 * number as i64);
            assert_eq!((batch.producer_id(), batch.producer_epoch()), (9, 2));
            assert_eq!((batch.base_sequence(), batch.record_count()), (50 * number as i32, 50));
            assert_eq!((batch.max_timestamp(), batch.last_offset_delta()), (1_049, 49));
            let plain = |batch: &RecordBatch<'_>| {
                decompress(batch.attributes().compression().unwrap(), batch.payload(), 1 << 20).unwrap()
            };
            assert_eq!(plain(&batch), plain(&source), "{name} from {from}");
        }
    }
}

#[test]
fn recompression_keeps_log_append_time() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("compression.type", "zstd"), ("message.timestamp.type", "LogAppendTime")]);
    let id = host.open(1);
    let source = idempotent_batch(Compression::Gzip, 0, 50);
    let response = produce(&mut host, id, &Request { records: Some(&source), ..Default::default() });
    assert_eq!((response.error, response.log_append_time_ms), (ErrorCode::NONE, host.now.wall_ms));
    let now_ms = host.now.wall_ms;
    let stored = stored(&mut host, "t");
    let (batch, _) = RecordBatch::split_from(&stored[0]).unwrap();
    assert!(batch.has_valid_crc());
    assert_eq!((batch.attributes().timestamp_type(), batch.max_timestamp()), (TimestampType::LogAppendTime, now_ms));
}

#[test]
fn validation_yields_to_other_requests() {
    let mut host = TestBroker::with(|config| config.set("corelog.journal.file.bytes", "4194304").unwrap());
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    let other = host.open(2);
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 0, key: None, value: Some(&vec![0; 1 << 20]), headers: &[] });
    let good = builder.compression(Compression::Zstd, None).build();
    // Only the record count is wrong, so validation must decompress the whole batch.
    let mut bad = good.clone();
    bad[23..27].copy_from_slice(&1_i32.to_be_bytes());
    bad[57..61].copy_from_slice(&2_i32.to_be_bytes());
    let crc = crc32c::crc32c(&bad[21..]);
    bad[17..21].copy_from_slice(&crc.to_be_bytes());
    for (records, error) in [(good, ErrorCode::NONE), (bad, ErrorCode::INVALID_RECORD)] {
        let partitions = vec![PartitionProduceData { index: 0, records: Some(&records) }; 5];
        let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
        host.send(id, 12, &request);
        for _ in 0..3 {
            assert!(host.has_more(), "work should be pending");
            host.round_trip(other, 4, &ApiVersionsRequest::default());
            assert_eq!(host.try_reply(id), None);
        }
        host.commit();
        let reply = host.reply(id);
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
        let responses = response.responses.first().unwrap().partition_responses;
        assert!(responses.into_iter().all(|response| response.error_code == error));
    }
}

#[test]
fn rejects_batch_too_large_after_recompression() {
    let mut host = TestBroker::with(|config| config.set("corelog.memory.bytes", "67108864").unwrap());
    host.create_topic("plain", 1, &[("compression.type", "uncompressed"), ("max.message.bytes", "5000")]);
    host.create_topic("gzip", 1, &[("compression.type", "gzip")]);
    let id = host.open(1);
    let records = idempotent_batch(Compression::Zstd, 0, 100);
    assert!(records.len() < 5_000);
    let response = produce(&mut host, id, &Request { topic: "plain", records: Some(&records), ..Default::default() });
    assert_eq!((response.error, response.base_offset), (ErrorCode::MESSAGE_TOO_LARGE, -1));
    assert!(response.message.unwrap().contains("max.message.bytes"));
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 0, key: None, value: Some(&vec![0; 9 << 20]), headers: &[] });
    let records = builder.compression(Compression::Zstd, None).build();
    let response = produce(&mut host, id, &Request { topic: "gzip", records: Some(&records), ..Default::default() });
    assert_eq!(response.error, ErrorCode::MESSAGE_TOO_LARGE, "an eighth of the memory");
}

#[test]
fn broker_limit_caps_max_message_bytes() {
    let mut host = TestBroker::with(|config| {
        config.set("corelog.memory.bytes", "67108864").unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
    });
    let all = ("max.message.bytes", "2147483647");
    host.create_topic("t", 1, &[all]);
    host.create_topic("plain", 1, &[all, ("compression.type", "uncompressed")]);
    let warned = "topic t: max.message.bytes: the broker limit is 16777216 bytes; 104857600 bytes need --memory 400MiB";
    assert_eq!(host.messages.iter().filter(|(_, message)| message.starts_with(warned)).count(), 1);
    let id = host.open(1);
    let records = |bytes: usize, codec| {
        let mut builder = BatchBuilder::new();
        builder.append(&NewRecord { timestamp: 0, key: None, value: Some(&vec![0; bytes]), headers: &[] });
        builder.compression(codec, None).build()
    };
    for (topic, codec) in [("t", Compression::None), ("plain", Compression::Zstd)] {
        let fits = records((16 << 20) - 100, codec);
        let response = produce(&mut host, id, &Request { topic, records: Some(&fits), ..Default::default() });
        assert_eq!((response.error, response.base_offset), (ErrorCode::NONE, 0), "{topic}");
        let above = records(16 << 20, codec);
        let response = produce(&mut host, id, &Request { topic, records: Some(&above), ..Default::default() });
        assert_eq!((response.error, response.base_offset), (ErrorCode::MESSAGE_TOO_LARGE, -1), "{topic}");
        let message = response.message.unwrap();
        assert!(message.contains("need --memory 65MiB") || topic == "plain", "{message}");
    }
}

#[test]
fn min_isr_is_capped_at_replication_factor() {
    let mut host = TestBroker::new();
    host.create_topic("one", 1, &[("min.insync.replicas", "2")]);
    let topic_id = TopicId([5; 16]);
    let assignment = PartitionAssignment::new(PartitionIndex(0), &[BrokerId(NODE_ID), BrokerId(NODE_ID + 1)]);
    let key = "min.insync.replicas".to_string();
    let value = Some("2".to_string());
    host.propose(&[
        MetadataRecord::Topic { name: "two".to_string(), topic_id, partitions: vec![assignment] },
        MetadataRecord::TopicConfig { topic_id, key, value },
    ]);
    host.apply_metadata();
    let id = host.open(1);
    let records = batch(&["a"]);
    for (topic, acks, error) in
        [("one", -1, ErrorCode::NONE), ("two", -1, ErrorCode::NOT_ENOUGH_REPLICAS), ("two", 1, ErrorCode::NONE)]
    {
        let response = produce(&mut host, id, &Request { topic, acks, records: Some(&records), ..Default::default() });
        assert_eq!(response.error, error, "{topic} {acks}");
    }
}

#[test]
fn flush_settings_raise_durability() {
    let mut host = TestBroker::new();
    let memory = ("corelog.durability", "memory");
    host.create_topic("third", 1, &[memory, ("flush.messages", "3")]);
    host.create_topic("each", 1, &[memory, ("flush.ms", "0")]);
    host.create_topic("later", 1, &[memory, ("flush.ms", "50")]);
    let id = host.open(1);
    let records = batch(&["a"]);
    for (topic, waits) in
        [("third", [false, false, true, false, false, true]), ("each", [true; 6]), ("later", [false; 6])]
    {
        for (number, waits) in waits.into_iter().enumerate() {
            send(&mut host, id, &Request { topic, records: Some(&records), ..Default::default() });
            let immediate = host.try_reply(id);
            assert_eq!(immediate.is_none(), waits, "{topic} {number}");
            host.commit();
            let reply = immediate.unwrap_or_else(|| host.reply(id));
            assert_eq!(response(12, &reply).error, ErrorCode::NONE);
        }
    }
    let is_flushed = |host: &mut TestBroker| {
        let written = |sequence: &u64| host.logs().reached(AckPoint::of(*sequence, Durability::Write));
        let last = (1..).take_while(written).last().unwrap();
        host.logs().reached(AckPoint::of(last, Durability::Fsync))
    };
    // Writes without waiters are deferred briefly.
    host.advance_ms(1);
    host.commit();
    assert!(!is_flushed(&mut host));
    host.advance_ms(48);
    host.commit();
    assert!(!is_flushed(&mut host), "flush.ms has not elapsed");
    host.advance_ms(1);
    host.commit();
    assert!(is_flushed(&mut host));
}

#[test]
fn ack_waits_for_preceding_flush() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("corelog.durability", "memory"), ("flush.messages", "2")]);
    let id = host.open(1);
    let records = batch(&["a"]);
    let request = Request { topic: "t", records: Some(&records), ..Default::default() };
    send(&mut host, id, &request);
    assert_eq!(response(12, &host.reply(id)).error, ErrorCode::NONE);
    for _ in 0..2 {
        send(&mut host, id, &request);
        assert!(host.try_reply(id).is_none(), "records 2 and 3 wait for the flush of record 2");
    }
    host.commit();
    for _ in 0..2 {
        assert_eq!(response(12, &host.reply(id)).error, ErrorCode::NONE);
    }
}
