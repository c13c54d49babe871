//! ListOffsets handler tests.

use alloc::vec;
use alloc::vec::Vec;

use corelog_base::types::{ConnectionId, LeaderEpoch, Offset};
use corelog_wire::api::delete_records::{DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic};
use corelog_wire::api::list_offsets::ListOffsetsTopic;
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::compression::Compression;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};
use proptest::collection;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::server::testing::{SMALL_SEGMENTS, TestBroker, batch_at, decode, filler};

const T0: i64 = 1_700_000_000_000;

/// "t" has records at T0, T0 + 1, T0 + 2 in one batch and at T0 + 1 in another.
fn host() -> (TestBroker, ConnectionId) {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    let id = host.open(1);
    for records in [batch_at(T0, &["a", "b", "c"]), batch_at(T0 + 1, &["d"])] {
        produce(&mut host, id, &records);
        host.commit();
        host.reply(id);
    }
    (host, id)
}

fn produce(host: &mut TestBroker, id: ConnectionId, records: &[u8]) {
    let partitions = [PartitionProduceData { index: 0, records: Some(records) }];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    host.send(id, 9, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
}

fn send(host: &mut TestBroker, id: ConnectionId, version: i16, requested: &[(&str, ListOffsetsPartition)]) {
    let partitions: Vec<[ListOffsetsPartition; 1]> = requested.iter().map(|(_, partition)| [*partition]).collect();
    let topics: Vec<_> = requested
        .iter()
        .zip(&partitions)
        .map(|((name, _), partitions)| ListOffsetsTopic { name, partitions: partitions.into() })
        .collect();
    host.send(id, version, &ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() });
}

fn at(timestamp: i64) -> ListOffsetsPartition {
    ListOffsetsPartition { partition_index: 0, timestamp, ..Default::default() }
}

/// Error, timestamp, offset, leader epoch of each partition.
fn responses(host: &mut TestBroker, id: ConnectionId, version: i16) -> Vec<(ErrorCode, i64, i64, i32)> {
    let reply = host.reply(id);
    let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, version, &reply);
    let partitions = response.topics.iter().flat_map(|topic| topic.partitions.iter().collect::<Vec<_>>());
    partitions.map(|found| (found.error_code, found.timestamp, found.offset, found.leader_epoch)).collect()
}

fn list_offset(host: &mut TestBroker, id: ConnectionId, version: i16, timestamp: i64) -> (ErrorCode, i64, i64, i32) {
    send(host, id, version, &[("t", at(timestamp))]);
    responses(host, id, version)[0]
}

#[test]
fn special_timestamps_in_every_version() {
    let (mut host, id) = host();
    for version in 1..=11 {
        let epoch = if version >= 4 { 0 } else { -1 };
        let since = |first: i16, response: (i64, i64, i32)| match version >= first {
            true => (ErrorCode::NONE, response.0, response.1, response.2),
            false => (ErrorCode::UNSUPPORTED_VERSION, -1, -1, -1),
        };
        for (timestamp, expected) in [
            (-1, since(1, (-1, 4, epoch))),
            (-2, since(1, (-1, 0, epoch))),
            (-3, since(7, (T0 + 2, 2, epoch))),
            (-4, since(8, (-1, 0, epoch))),
            (-5, since(9, (-1, -1, -1))),
            (-6, since(11, (-1, -1, -1))),
            (-7, since(i16::MAX, (-1, -1, -1))),
            (i64::MIN, since(i16::MAX, (-1, -1, -1))),
            (0, since(1, (T0, 0, epoch))),
            (T0 + 1, since(1, (T0 + 1, 1, epoch))),
            (T0 + 2, since(1, (T0 + 2, 2, epoch))),
            (T0 + 3, since(1, (-1, -1, -1))),
            (i64::MAX, since(1, (-1, -1, -1))),
        ] {
            assert_eq!(
                list_offset(&mut host, id, version, timestamp),
                expected,
                "version {version} timestamp {timestamp}"
            );
        }
    }
}

#[test]
fn empty_partition() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let id = host.open(1);
    for (timestamp, expected) in [(-1, (-1, 0, 0)), (-2, (-1, 0, 0)), (-3, (-1, -1, -1)), (5, (-1, -1, -1))] {
        let (error, found, offset, epoch) = list_offset(&mut host, id, 7, timestamp);
        assert_eq!((error, (found, offset, epoch)), (ErrorCode::NONE, expected), "timestamp {timestamp}");
    }
}

#[test]
fn latest_is_the_high_watermark() {
    let (mut host, id) = host();
    produce(&mut host, id, &batch_at(T0, &["not durable"]));
    let other = host.open(2);
    assert_eq!(list_offset(&mut host, other, 7, -1).2, 4);
}

#[test]
fn per_partition_errors() {
    let (mut host, id) = host();
    let epoch = |current_leader_epoch| ListOffsetsPartition { current_leader_epoch, ..at(-1) };
    let elsewhere = ListOffsetsPartition { partition_index: 1, ..at(-1) };
    for (requested, expected) in [
        (("missing", at(-1)), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (("t", elsewhere), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
        (("t", epoch(0)), ErrorCode::NONE),
        (("t", epoch(1)), ErrorCode::UNKNOWN_LEADER_EPOCH),
    ] {
        send(&mut host, id, 11, &[requested, ("other", at(-2))]);
        let errors: Vec<_> = responses(&mut host, id, 11).iter().map(|response| response.0).collect();
        assert_eq!(errors, [expected, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
    }
    let partition = host.partition(TopicId([1; 16]), 0);
    host.logs().set_leader_epoch(partition, LeaderEpoch(2));
    send(&mut host, id, 11, &[("t", epoch(1))]);
    assert_eq!(responses(&mut host, id, 11)[0].0, ErrorCode::FENCED_LEADER_EPOCH);
}

#[test]
fn rejects_duplicate_partitions() {
    let (mut host, id) = host();
    send(&mut host, id, 6, &[("t", at(-1)), ("t", at(-2))]);
    let rejected = (ErrorCode::INVALID_REQUEST, -1, -1, -1);
    assert_eq!(responses(&mut host, id, 6), [rejected, rejected]);
}

#[test]
fn lookups_yield_between_partitions() {
    // Both cases need decompression: a timestamp lookup, and MAX_TIMESTAMP after the newest record was deleted.
    for (timestamps, log_start, target) in [([T0, T0 + 5], 0, T0 + 1), ([T0 + 5, T0], 1, MAX_TIMESTAMP)] {
        let (mut host, id) = host();
        let topics = ["a", "b", "c"];
        let mut builder = BatchBuilder::new().compression(Compression::Lz4, None);
        for timestamp in timestamps {
            builder.append(&NewRecord { timestamp, value: Some(&[7; 100]), ..NewRecord::default() });
        }
        let records = builder.build();
        for topic in topics {
            host.create_topic(topic, 1, &[]);
            host.produce(topic, 1, &records);
            delete_records(&mut host, id, topic, log_start);
        }
        send(&mut host, id, 7, &topics.map(|topic| (topic, at(target))));
        let mut iterations = 0;
        let reply = loop {
            match host.try_reply(id) {
                Some(reply) => break reply,
                None => host.tick(),
            }
            iterations += 1;
            assert!(iterations < 5, "no response");
        };
        assert!(iterations > 0, "lookups did not yield");
        let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 7, &reply);
        let found = response.topics.iter().map(|topic| topic.partitions.first().expect("one each").offset);
        assert_eq!(found.collect::<Vec<_>>(), [1; 3]);
    }
}

fn delete_records(host: &mut TestBroker, id: ConnectionId, topic: &str, offset: i64) {
    let partitions = [DeleteRecordsPartition { partition_index: 0, offset }];
    let topics = [DeleteRecordsTopic { name: topic, partitions: (&partitions).into() }];
    host.send(id, 2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 1_000 });
    host.commit();
    host.reply(id);
}

#[test]
fn lookups_from_disk_are_waited_for() {
    let (mut host, id) = host();
    produce(&mut host, id, &batch_at(T0, &[&filler()]));
    host.commit();
    host.restart();
    let id = host.open(1);
    send(&mut host, id, 7, &[("t", at(T0 + 1)), ("missing", at(-1))]);
    assert_eq!(host.try_reply(id), None);
    host.commit();
    let expected = [(ErrorCode::NONE, T0 + 1, 1, 0), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, -1, -1, -1)];
    assert_eq!(responses(&mut host, id, 7), expected);
    send(&mut host, id, 7, &[("t", at(T0 + 1))]);
    host.fail_reads();
    assert_eq!(responses(&mut host, id, 7), vec![(ErrorCode::KAFKA_STORAGE_ERROR, -1, -1, -1)]);
    assert!(host.server().is_idle());
}

#[test]
fn timestamp_lookup_spans_disk_and_memory() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("index.interval.bytes", "100"), ("retention.ms", "-1")]);
    let value = "v".repeat(1_000);
    for (round, offsets) in [0..20, 20..40].into_iter().enumerate() {
        if round > 0 {
            // Earlier records end up in the segment file (except the last block); later ones stay in memory.
            host.restart();
        }
        let id = host.open(round as u64 + 1);
        for offset in offsets {
            produce(&mut host, id, &batch_at(T0 + offset, &[&value]));
            host.commit();
            host.reply(id);
        }
        host.disconnect(id);
    }
    let id = host.open(3);
    for offset in 0..41 {
        send(&mut host, id, 7, &[("t", at(T0 + offset))]);
        host.commit();
        let expected =
            if offset < 40 { (ErrorCode::NONE, T0 + offset, offset, 0) } else { (ErrorCode::NONE, -1, -1, -1) };
        assert_eq!(responses(&mut host, id, 7)[0], expected);
    }
}

/// A record's offset and timestamp.
type Scanned = (i64, i64);

/// Reference implementation of timestamp lookup by linear scan.
fn scan(log: &[Scanned], log_start: i64, timestamp: i64) -> Option<Scanned> {
    let mut visible = log.iter().copied().filter(|(offset, _)| *offset >= log_start);
    match timestamp {
        MAX_TIMESTAMP => {
            let latest = visible.clone().map(|(_, timestamp)| timestamp).max()?;
            visible.find(|(_, timestamp)| *timestamp == latest)
        }
        _ => visible.find(|(_, found)| *found >= timestamp),
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// Appends a batch: timestamps relative to [`T0`], codec, value length.
    Batch(Vec<i64>, Option<Compression>, usize),
    /// Advances the clock, in milliseconds.
    AdvanceTime(u64),
    /// Moves the log start offset to this percentage of the log.
    DeleteRecords(u8),
    /// Restarts cleanly, so that closed segments must be read from disk.
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    let codec = select(vec![
        None,
        Some(Compression::Gzip),
        Some(Compression::Snappy),
        Some(Compression::Lz4),
        Some(Compression::Zstd),
    ]);
    prop_oneof![
        12 => (collection::vec(0..60_i64, 1..6), codec, select(vec![1_usize, 40, 900]))
            .prop_map(|(times, codec, length)| Step::Batch(times, codec, length)),
        2 => (1..20_u64).prop_map(Step::AdvanceTime),
        1 => (0..100_u8).prop_map(Step::DeleteRecords),
        2 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn lookups_match_linear_scan(steps in collection::vec(any_step(), 1..40), append_time: bool) {
        let kind = if append_time { "LogAppendTime" } else { "CreateTime" };
        let mut host = TestBroker::new();
        let interval = ("index.interval.bytes", "100");
        let configs = [SMALL_SEGMENTS, ("retention.ms", "-1"), ("message.timestamp.type", kind), interval];
        let topic_id = host.create_topic("t", 1, &configs);
        let mut id = host.open(1);
let mut log: Vec<Scanned> = vec![];
let mut log_start: i64 = 0;
        for step in steps {
            match step {
                Step::Batch(times, codec, length) => {
                    let mut builder = BatchBuilder::new();
                    if let Some(codec) = codec {
                        builder = builder.compression(codec, None);
                    }
                    // Hardly compressible, so that segments fill up.
                    let value: Vec<u8> = (0..length).map(|at| ((at * at * 31 + at) >> 3) as u8).collect();
                    for time in &times {
                        builder.append(&NewRecord { timestamp: T0 + time, value: Some(&value), ..Default::default() });
                        let time = if append_time { host.now.wall_ms } else { T0 + time };
                        log.push((log.len() as i64, time));
                    }
                    produce(&mut host, id, &builder.build());
                    host.commit();
                    host.reply(id);
                }
                Step::AdvanceTime(ms) => host.advance_ms(ms),
                Step::DeleteRecords(percent) => {
                    log_start = log_start.max(log.len() as i64 * i64::from(percent) / 100);
                    let partition = host.partition(topic_id, 0);
                    host.logs().begin_log_start(partition, Offset(log_start));
                    host.tick();
                    host.commit();
                }
                Step::Restart => {
                    host.restart();
                    id = host.open(1);
                }
            }
            let now = host.now.wall_ms;
            let times = (T0 - 1..T0 + 62).step_by(7).chain([now - 1, now, now + 1, 0, MAX_TIMESTAMP]);
            for timestamp in times {
                send(&mut host, id, 11, &[("t", at(timestamp))]);
                host.commit();
                let response = responses(&mut host, id, 11)[0];
                let expected = match scan(&log, log_start, timestamp) {
                    Some((offset, found)) => (ErrorCode::NONE, found, offset, 0),
                    None => (ErrorCode::NONE, -1, -1, -1),
                };
                prop_assert_eq!(response, expected, "at {} in {:?} from {}", timestamp, &log, log_start);
            }
            prop_assert_eq!(list_offset(&mut host, id, 11, EARLIEST_TIMESTAMP).2, log_start);
            prop_assert_eq!(list_offset(&mut host, id, 11, EARLIEST_LOCAL_TIMESTAMP).2, log_start);
            prop_assert_eq!(list_offset(&mut host, id, 11, LATEST_TIMESTAMP).2, log.len() as i64);
        }
        prop_assert!(host.server().is_idle());
    }
}
