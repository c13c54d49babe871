//! `corelog.produce.validation`.

use corelog_base::internal_topics::SHARE_STATE_TOPIC;
use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, MAX_TIMESTAMP,
};

use super::*;
use crate::server::testing::{SMALL_SEGMENTS, batch_at, filler};

const HEADER: (&str, &str) = ("corelog.produce.validation", "header");
const NOW: i64 = 1_700_000_000_000;

/// Returns a zstd batch of two records, with a valid header and checksum and a payload that does not decompress.
fn malformed(timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(Compression::Zstd, None);
    for _ in 0..2 {
        builder.append(&NewRecord { timestamp, key: Some(b"k"), value: Some(b"v"), headers: &[] });
    }
    let mut bytes = builder.build();
    bytes[record_batch::HEADER_LEN..].fill(0xff);

    let crc = RecordBatch::split_from(&bytes).unwrap().0.computed_crc();
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes
}

fn error_with(configs: &[(&str, &str)], records: &[u8]) -> ErrorCode {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, configs);
    let id = host.open(1);
    produce(&mut host, id, &Request { records: Some(records), ..Default::default() }).error
}

pub(super) fn offset_for(host: &mut TestBroker, timestamp: i64) -> (ErrorCode, i64) {
    let partitions = [ListOffsetsPartition { partition_index: 0, timestamp, ..Default::default() }];
    let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
    let id = host.open(7);
    host.send(id, 9, &ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() });
    host.commit();
    let reply = host.reply(id);
    host.disconnect(id);

    let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 9, &reply);
    let found = response.topics.first().unwrap().partitions.first().unwrap();
    (found.error_code, found.offset)
}

#[test]
fn header_validation_checks_only_the_header_and_checksum() {
    let mut records = malformed(NOW);
    assert_eq!(error_with(&[], &records), ErrorCode::INVALID_RECORD);
    assert_eq!(error_with(&[HEADER], &records), ErrorCode::NONE);
    assert_eq!(error_with(&[HEADER, ("compression.type", "zstd")], &records), ErrorCode::NONE);
    assert_eq!(error_with(&[HEADER], &malformed(2 * NOW)), ErrorCode::INVALID_TIMESTAMP);

    *records.last_mut().unwrap() ^= 1;
    assert_eq!(error_with(&[HEADER], &records), ErrorCode::CORRUPT_MESSAGE);
}

#[test]
fn features_that_need_the_records_keep_full_validation() {
    for config in [
        ("cleanup.policy", "compact"),
        ("compression.type", "lz4"),
        ("max.decompressed.message.bytes", "1000"),
        ("message.timestamp.before.max.ms", "1000"),
        ("corelog.conditional.produce", "true"),
        ("corelog.key.partitioner", "custom"),
        ("corelog.key.partitioner", "murmur2"),
        ("corelog.schedule.target", "target"),
    ] {
        assert_eq!(error_with(&[HEADER, config], &malformed(NOW)), ErrorCode::INVALID_RECORD, "{config:?}");
    }
    assert_eq!(error_with(&[HEADER], &malformed(record_batch::NO_TIMESTAMP)), ErrorCode::INVALID_RECORD);
}

#[test]
fn internal_topics_keep_full_validation() {
    let mut config = TestBroker::new().config().topic_defaults.clone();
    config.trusts_producers = true;
    let depth = |topic| append::trusted_depth(topic, &config, &malformed(NOW));
    assert_eq!((depth("t"), depth(SHARE_STATE_TOPIC)), (record_batch::Depth::Header, record_batch::Depth::AllRecords));
}

#[test]
fn timestamp_lookup_returns_the_start_of_a_malformed_batch() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[HEADER, SMALL_SEGMENTS]);
    host.produce("t", 1, &batch(&["a"]));
    host.produce("t", 1, &malformed(NOW + 10));
    host.produce("t", 1, &batch_at(NOW, &[&filler()]));

    // The first round reads the tail cache, and the second the segment.
    for _ in 0..2 {
        assert_eq!(offset_for(&mut host, NOW + 5), (ErrorCode::NONE, 1));
        assert_eq!(offset_for(&mut host, MAX_TIMESTAMP), (ErrorCode::NONE, 1));
        host.restart();
    }
}
