//! Batches that are expensive or ambiguous to decode.

use corelog_base::types::Principal;
use corelog_wire::api::list_offsets::MAX_TIMESTAMP;
use corelog_wire::record_batch::HEADER_LEN;

use super::validation::offset_for;
use super::*;
use crate::server::testing::{SMALL_SEGMENTS, batch_at, filler, heavy_batch, on_shard};

const KEYS: [&str; 3] = ["a", "b", "c"];

fn outcome(host: &mut TestBroker, id: ConnectionId) -> (ErrorCode, i64) {
    let response = response(12, &host.reply(id));
    (response.error, response.base_offset)
}

/// Returns a batch whose zstd frame refers to bytes that have left its window of 1 KiB. Through libzstd's ring buffer it
/// decodes to a valid record, and in one pass to a malformed one.
fn ambiguous_batch() -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: 0, key: None, value: Some(&[0; 6_138]), headers: &[] });
    let plain = builder.build();
    let mut content = plain[HEADER_LEN..].to_vec();
    assert_eq!(content.len(), 6_147);
    content[2_560..2_563].fill(1);

    let mut bytes = plain[..HEADER_LEN].to_vec();
    bytes.extend([0x28, 0xb5, 0x2f, 0xfd, 0x40, 0]);
    bytes.extend((6_147_u16 - 256).to_le_bytes());
    for block in content.as_chunks::<512>().0 {
        bytes.extend([0, 0x10, 0]);
        bytes.extend(block);
    }
    // The last block has no literals, and one match of 3 bytes at a distance of 3,584.
    bytes.extend([0x45, 0, 0, 0, 1, 0x54, 0, 11, 0]);
    bytes.extend((3_584_u16 + 3).to_le_bytes());

    let length = bytes.len() as i32 - 12;
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[22] = Compression::Zstd.id();
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    bytes
}

#[test]
fn frame_with_two_decodings_is_an_invalid_record() {
    for config in [
        ("compression.type", "producer"),
        ("compression.type", "lz4"),
        ("corelog.conditional.produce", "true"),
        ("corelog.key.partitioner", "murmur2"),
        ("corelog.schedule.target", "target"),
    ] {
        let mut host = TestBroker::new();
        host.create_topic("t", 2, &[config]);
        let id = host.open(1);
        let response = produce(&mut host, id, &Request { records: Some(&ambiguous_batch()), ..Default::default() });
        assert_eq!(response.error, ErrorCode::INVALID_RECORD, "{config:?}");
    }
}

#[test]
fn only_its_own_connection_waits_for_a_heavy_batch() {
    let recompressed = idempotent_batch(Compression::None, 0, 3_000);
    for (codec, heavy, count) in [("producer", heavy_batch(0, KEYS), 3), ("gzip", recompressed, 3_000)] {
        // One of the two shards gets sub-requests.
        for shard in 0..2 {
            let mut host = TestBroker::with_shards(2, |_| {});
            host.create_topic("t", 1, &[("compression.type", codec)]);
            let [slow, fast] = [1, 2].map(|number| host.open(on_shard(shard, number)));
            host.send_produce(slow, "t", 1, &heavy);
            host.send_produce(slow, "t", 1, &batch(&["after"]));
            host.send_produce(fast, "t", 1, &batch(&["before"]));
            host.commit();

            let outcomes = [fast, slow, slow].map(|id| outcome(&mut host, id));
            assert_eq!(outcomes, [0, 1, 1 + count].map(|offset| (ErrorCode::NONE, offset)), "{codec}");
            assert_eq!(host.jobs_run, 1);
        }
    }
}

#[test]
fn principals_take_turns_on_the_worker_and_the_largest_is_refused_after_a_long_wait() {
    let heavy = heavy_batch(0, KEYS);
    for (shard, wait_ms, served) in [(0, 900, 5), (0, 1_000, 2), (1, 1_000, 2)] {
        let mut host = TestBroker::with_shards(2, |config| config.memory.frames = 1);
        host.create_topic("t", 1, &[]);
        let mut send = |number, user: &str| {
            let id = host.open_as(on_shard(shard, number), Principal::User(user.into()));
            host.send_produce(id, "t", 1, &heavy);
            host.tick();
            id
        };
        let greedy = [1, 2, 3, 4, 5].map(|number| send(number, "greedy"));
        let other = send(6, "other");
        host.advance_ms(wait_ms);
        host.commit();

        assert_eq!(outcome(&mut host, other), (ErrorCode::NONE, 3));
        let mut expected = [ErrorCode::REQUEST_TIMED_OUT; 5];
        expected[..served].fill(ErrorCode::NONE);
        assert_eq!(greedy.map(|id| outcome(&mut host, id).0), expected);
        assert_eq!((stored(&mut host, "t").len(), host.jobs_run), (served + 1, served + 1));
    }
}

#[test]
fn batch_does_not_overtake_one_that_the_worker_refused() {
    let batches = [idempotent_batch(Compression::None, 0, 700), idempotent_batch(Compression::None, 700, 1)];
    for shard in 0..2 {
        let mut host = TestBroker::with_shards(2, |config| config.memory.frames = 2 << 20);
        host.create_topic("t", 1, &[("compression.type", "lz4")]);
        let [first, second, id] = [1, 2, 3].map(|number| host.open(on_shard(shard, number)));
        for other in [first, second] {
            host.send_produce(other, "t", 1, &heavy_batch(0, KEYS));
            host.tick();
        }

        for is_stored in [false, true] {
            batches.iter().for_each(|batch| host.send_produce(id, "t", 1, batch));
            host.advance_ms(1_000);
            host.commit();
            for _ in &batches {
                let (error, _) = outcome(&mut host, id);
                assert!(if is_stored { error.is_none() } else { error.is_retriable() }, "{error}");
            }
        }
    }
}

#[test]
fn closed_connection_gives_up_its_turn_on_the_worker() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let ids = [1, 2].map(|number| host.open(number));
    for id in ids {
        host.send_produce(id, "t", 1, &heavy_batch(0, KEYS));
    }
    host.disconnect(ids[0]);
    host.commit();
    assert_eq!(outcome(&mut host, ids[1]), (ErrorCode::NONE, 0));
    assert!(host.server().is_idle());
}

#[test]
fn config_change_during_a_job_applies_to_its_batch() {
    let mut host = TestBroker::new();
    let topic_id = host.create_topic("t", 1, &[]);
    let id = host.open(1);
    host.send_produce(id, "t", 1, &heavy_batch(0, KEYS));
    let key = "max.decompressed.message.bytes".into();
    host.propose(&[MetadataRecord::TopicConfig { topic_id, key, value: Some("1000".into()) }]);
    host.commit();
    assert_eq!(outcome(&mut host, id).0, ErrorCode::INVALID_RECORD);
}

#[test]
fn append_time_follows_the_job() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("message.timestamp.type", "LogAppendTime")]);
    let id = host.open(1);
    host.send_produce(id, "t", 1, &heavy_batch(0, KEYS));
    host.advance_ms(50);
    host.commit();

    let stored = stored(&mut host, "t");
    let (batch, _) = RecordBatch::split_from(&stored[0]).unwrap();
    assert_eq!((batch.max_timestamp(), batch.has_valid_crc()), (host.now.wall_ms, true));
}

#[test]
fn request_with_many_batches_takes_turns_with_other_producers() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[]);
    let [slow, fast] = [1, 2].map(|number| host.open(number));
    let mut builder = BatchBuilder::new().compression(Compression::Zstd, None);
    builder.append(&NewRecord { timestamp: 0, key: None, value: Some(&vec![0; 1 << 20]), headers: &[] });
    let records = builder.build();
    let partitions = [PartitionProduceData { index: 0, records: Some(&records) }; 20];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];

    host.send(slow, 12, &ProduceRequest { acks: 1, topic_data: (&topics).into(), ..Default::default() });
    host.send_produce(fast, "t", 1, &batch(&["a"]));
    host.commit();
    assert_eq!(outcome(&mut host, fast), (ErrorCode::NONE, 2));
    assert_eq!((stored(&mut host, "t").len(), host.jobs_run), (21, 0));
}

#[test]
fn timestamp_lookups_in_a_heavy_batch_are_exact() {
    let mut host = TestBroker::new();
    let now = host.now.wall_ms;
    host.create_topic("t", 1, &[SMALL_SEGMENTS]);
    host.produce("t", 1, &heavy_batch(now, KEYS));
    host.produce("t", 1, &batch_at(now, &[&filler()]));

    // The first round reads the tail cache, and the second the segment.
    for _ in 0..2 {
        let before = host.jobs_run;
        assert_eq!(offset_for(&mut host, now + 1), (ErrorCode::NONE, 1));
        assert_eq!(offset_for(&mut host, MAX_TIMESTAMP), (ErrorCode::NONE, 2));
        assert_eq!(host.jobs_run - before, 2);
        host.restart();
    }
}

#[test]
fn heavy_batch_is_compacted_on_the_worker() {
    let mut host = TestBroker::new();
    host.create_topic("t", 1, &[("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1000")]);
    host.produce("t", 1, &heavy_batch(host.now.wall_ms, ["a", "b", "a"]));
    for _ in 0..5 {
        host.advance_ms(16_000);
        host.commit();
    }

    let stored = stored(&mut host, "t");
    let (batch, _) = RecordBatch::split_from(&stored[0]).unwrap();
    let payload = batch.decompressed_payload(usize::MAX).unwrap();
    assert!(batch.records(&payload).map(|record| record.unwrap().offset).eq([1, 2]));
    assert_eq!(host.jobs_run, 3, "validation, mapping and filtering");
}
