//! The configured size limits are the ones that apply, whatever the shard count and journal file size.

use std::time::Duration;

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, batch_of_size, decode};
use corelog_tests::harness::wait_until;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

const LARGE_TOPIC: [(&str, &str); 1] = [("max.message.bytes", "134217728")];

fn options() -> Options {
    Options::new().argument("--memory=512M").cores(2)
}

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.address()).unwrap()
}

#[test]
fn one_request_has_36_megabytes() {
    let broker = options().start();
    let mut client = connect(&broker);
    let batch = batch_of_size(900_000);
    assert_eq!(client.create_topic("t", 40).unwrap(), ErrorCode::NONE);
    assert_eq!(client.produce_to_all("t", 40, &batch).unwrap(), [ErrorCode::NONE; 40]);
    (0..40).for_each(|partition| client.assert_stored("t", partition, 0, &batch));
}

/// Produces the records, and reads them from memory, after a crash and after a change of the shard count.
fn records_are_stored(options: Options, settings: &[(&str, &str)], sizes: &[usize]) {
    let mut broker = options.start();
    let mut client = connect(&broker);
    let batches = sizes.iter().map(|size| batch_of_size(*size)).collect::<Vec<_>>();
    assert_eq!(client.create_topic_with("t", 1, settings).unwrap(), ErrorCode::NONE);
    for (batch, offset) in batches.iter().zip(0..) {
        let produced = client.produce("t", 0, Some(batch)).unwrap();
        assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, offset));
        if offset == 0 {
            client.assert_stored("t", 0, offset, batch);
        }
    }
    broker.kill();
    for cores in [None, Some(1)] {
        match cores {
            None => broker.restart(),
            Some(cores) => broker.restart_with_cores(cores),
        }
        let mut client = connect(&broker);
        batches.iter().zip(0..).for_each(|(batch, offset)| client.assert_stored("t", 0, offset, batch));
        assert!(broker.stop().success());
    }
    assert!(!broker.stderr().contains("--memory"), "{}", broker.stderr());
}

#[test]
#[ignore = "full tier"]
fn topic_limit_applies_up_to_the_request_size() {
    records_are_stored(options(), &LARGE_TOPIC, &[20_000_000, 40_000_000, 10, 100_000_000]);
}

#[test]
fn batch_exceeds_the_journal_and_the_memory_of_its_shard() {
    let options = options().cores(8).set("message.max.bytes", "50000000").set("corelog.journal.file.bytes", "4194304");
    records_are_stored(options, &[], &[10, 49_999_000, 10, 20_000_000]);
}

#[test]
fn unattainable_limit_tells_the_memory_that_it_needs() {
    let broker = Options::new().argument("--memory=128M").set("message.max.bytes", "50000000").start();
    assert_eq!(connect(&broker).create_topic_with("t", 1, &LARGE_TOPIC).unwrap(), ErrorCode::NONE);
    for expected in [
        "message.max.bytes: the broker limit is 33554432 bytes; 50000000 bytes need --memory 191MiB",
        "need --memory 400MiB",
    ] {
        assert!(broker.stderr_when(|stderr| stderr.contains(expected)).contains(expected));
    }
}

/// Returns the offset and timestamp that ListOffsets finds in partition 0.
fn offset_at(client: &mut Client, name: &str, timestamp: i64) -> (i64, i64) {
    let partitions = [ListOffsetsPartition { timestamp, ..Default::default() }];
    let topics = [ListOffsetsTopic { name, partitions: (&partitions).into() }];
    let request = ListOffsetsRequest { replica_id: -1, topics: (&topics).into(), ..Default::default() };
    let frame = client.exchange(7, &request).unwrap();
    let (_, response) = decode::<ListOffsetsRequest<'_>>(&frame, 7).unwrap();
    let found = response.topics.first().unwrap().partitions.first().unwrap();
    assert_eq!(found.error_code, ErrorCode::NONE);
    (found.offset, found.timestamp)
}

#[test]
#[ignore = "full tier"]
fn record_of_70_megabytes_is_accepted_compressed() {
    let value = vec![7; 70_000_000];
    let compressed = |codec| {
        let mut builder = BatchBuilder::new().compression(codec, None);
        builder.append(&NewRecord { timestamp: 1_000, key: Some(b"k"), value: Some(&value), headers: &[] });
        builder.build()
    };
    let zstd = compressed(Compression::Zstd);
    let lz4 = compressed(Compression::Lz4);
    let cases = [
        ("zstd", &zstd, ("cleanup.policy", "delete")),
        ("lz4", &lz4, ("cleanup.policy", "delete")),
        ("compacted", &zstd, ("cleanup.policy", "compact")),
        ("recompressed", &lz4, ("compression.type", "zstd")),
    ];

    // The last two are decompressed into memory, which needs eight times their size as the budget.
    let mut broker = Options::new().argument("--memory=600M").cores(2).start();
    let mut client = connect(&broker);
    for (topic, batch, setting) in cases {
        assert_eq!(client.create_topic_with(topic, 1, &[setting, ("retention.ms", "-1")]).unwrap(), ErrorCode::NONE);
        assert_eq!(client.produce(topic, 0, Some(batch)).unwrap().error, ErrorCode::NONE, "{topic}");
        assert_eq!(offset_at(&mut client, topic, 1), (0, 1_000), "{topic}");
    }

    assert!(broker.stop().success());
    broker.change_options(|_| Options::new().argument("--memory=128M").cores(2));
    broker.restart();
    let mut client = connect(&broker);
    client.assert_stored("zstd", 0, 0, &zstd);
    assert_eq!(offset_at(&mut client, "zstd", 1), (0, 1_000));
    assert_eq!(client.produce("zstd", 0, Some(&zstd)).unwrap().error, ErrorCode::NONE);
    assert_eq!(client.produce("compacted", 0, Some(&zstd)).unwrap().error, ErrorCode::MESSAGE_TOO_LARGE);
}

#[test]
fn fetch_returns_min_bytes_of_a_backlog() {
    const MIN_BYTES: i32 = 20_000_000;
    let mut broker = options().start();
    let mut client = connect(&broker);
    let batch = batch_of_size(1_000_000);
    assert_eq!(client.create_topic("t", 4).unwrap(), ErrorCode::NONE);
    (0..40).for_each(|_| assert_eq!(client.produce("t", 0, Some(&batch)).unwrap().error, ErrorCode::NONE));

    // The empty partitions involve the other shard, which must not get half of the limit.
    let partition = |partition| FetchPartition { partition, partition_max_bytes: 50 << 20, ..Default::default() };
    let partitions = [0, 1, 2, 3].map(partition);
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest {
        replica_id: -1,
        max_wait_ms: 10_000,
        min_bytes: MIN_BYTES,
        max_bytes: 30_000_000,
        topics: (&topics).into(),
        ..Default::default()
    };
    for source in ["memory", "disk"] {
        // One connection for each shard.
        for mut client in [connect(&broker), connect(&broker)] {
            client.send(11, &request).unwrap();
            let bytes = client.receive_fetched().unwrap().records.len() as i32;
            assert!((MIN_BYTES..=request.max_bytes).contains(&bytes), "{bytes} bytes from {source}");

            // The memory of a response is free once the broker has seen it sent.
            client.fetch("t", 1, 0, 1).unwrap();
        }
        assert!(broker.stop().success());
        broker.restart();
    }
}

/// Leaves a response of 40 MB unread for `pause`, during which another consumer is served.
fn slow_reader_is_served(pause: Duration) {
    let broker = options().start();
    let mut slow = connect(&broker);
    let mut other = connect(&broker);
    let batch = batch_of_size(40_000_000);
    assert_eq!(slow.create_topic_with("t", 1, &LARGE_TOPIC).unwrap(), ErrorCode::NONE);
    assert_eq!(slow.produce("t", 0, Some(&batch)).unwrap().error, ErrorCode::NONE);
    slow.send_fetch("t", 0, 0, 16 << 20, 0).unwrap();
    std::thread::sleep(pause);
    other.assert_stored("t", 0, 0, &batch);
    assert_eq!(slow.receive_fetched().unwrap().records.len(), batch.len());
}

#[test]
#[ignore = "full tier"]
fn one_large_response_is_no_memory_pressure() {
    slow_reader_is_served(Duration::from_secs(8));
}

#[test]
#[ignore = "long tier"]
fn response_is_delivered_after_two_minutes_long_tier() {
    slow_reader_is_served(Duration::from_secs(120));
}

#[test]
#[ignore = "full tier"]
fn one_commit_has_100_000_partitions() {
    const PARTITIONS: i32 = 10_000;
    let mut broker = options().start();
    let mut client = connect(&broker);
    let names: Vec<_> = (0..10).map(|number| format!("t{number}")).collect();
    names.iter().for_each(|name| assert_eq!(client.create_topic(name, PARTITIONS).unwrap(), ErrorCode::NONE));
    client.await_coordinator("g").unwrap();
    client.commit_offset("g", "t0", 0, 0);
    let offset = |index| OffsetCommitRequestPartition {
        partition_index: index,
        committed_offset: index.into(),
        ..Default::default()
    };
    let partitions: Vec<_> = (0..PARTITIONS).map(offset).collect();
    let topic = |name| OffsetCommitRequestTopic { name, partitions: (&partitions).into(), ..Default::default() };
    let topics: Vec<_> = names.iter().map(|name| topic(name.as_str())).collect();
    let request = OffsetCommitRequest { group_id: "g", topics: (&topics).into(), ..Default::default() };
    wait_until("the offsets are committed", || {
        let frame = client.exchange(8, &request).unwrap();
        let (_, response) = decode::<OffsetCommitRequest<'_>>(&frame, 8).unwrap();
        let error = response.topics.first().unwrap().partitions.first().unwrap().error_code;
        assert!(error.is_none() || error.is_retriable(), "{error}");
        error.is_none()
    });
    broker.kill();
    broker.restart();
    let mut client = connect(&broker);
    let mut committed = None;
    wait_until("the group is loaded", || {
        committed = client.committed_offsets("g", "t9", PARTITIONS).unwrap();
        committed.is_some()
    });
    assert!(committed.unwrap().into_iter().eq(0..PARTITIONS.into()));
}
