//! DeleteTopics: an acknowledged deletion survives a kill, and a recreated topic starts empty.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, decode};
use corelog_tests::harness::poll;
use corelog_wire::api::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use corelog_wire::api::metadata::{MetadataRequest, MetadataRequestTopic};
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, RecordBatch};

const DELETE_VERSION: i16 = 6;
const METADATA_VERSION: i16 = 12;
const PARTITIONS: i32 = 3;
/// Timeout for the asynchronous removal of partition directories.
const REMOVAL_MAX: Duration = Duration::from_secs(30);

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.address()).expect("connect")
}

/// Builds a batch with a current timestamp, so that retention keeps it.
fn batch(value: &[u8]) -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let timestamp = i64::try_from(now.as_millis()).expect("in range");
    let mut batch = BatchBuilder::new();
    batch.append(&NewRecord { timestamp, value: Some(value), ..Default::default() });
    batch.build()
}

/// Produces `count` batches to each partition, expecting offsets from `next`.
fn fill(client: &mut Client, topic: &str, next: i64, count: i64, value: &[u8]) {
    for partition in 0..PARTITIONS {
        for number in 0..count {
            let produced = client.produce(topic, partition, Some(&batch(value))).expect("response");
            assert_eq!((produced.error, produced.base_offset), (ErrorCode::NONE, next + number));
        }
    }
}

fn delete(client: &mut Client, topics: &[DeleteTopicState<'_>]) -> Vec<ErrorCode> {
    let request = DeleteTopicsRequest { topics: topics.into(), timeout_ms: 30_000, ..Default::default() };
    client.send(DELETE_VERSION, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<DeleteTopicsRequest<'_>>(&frame, DELETE_VERSION).expect("decode response");
    response.responses.iter().map(|topic| topic.error_code).collect()
}

fn by_name(name: &str) -> DeleteTopicState<'_> {
    DeleteTopicState { name: Some(name), topic_id: TopicId::ZERO }
}

fn topic_id(client: &mut Client, name: &str) -> Option<TopicId> {
    let topics = [MetadataRequestTopic { topic_id: TopicId::ZERO, name: Some(name) }];
    let request =
        MetadataRequest { topics: Some((&topics).into()), allow_auto_topic_creation: false, ..Default::default() };
    client.send(METADATA_VERSION, &request).expect("send request");
    let frame = client.receive().expect("response");
    let (_, response) = decode::<MetadataRequest<'_>>(&frame, METADATA_VERSION).expect("decode response");
    let topic = response.topics.first().expect("the topic");
    match topic.error_code {
        ErrorCode::NONE => Some(topic.topic_id),
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => None,
        error => panic!("{name}: {error}"),
    }
}

/// Returns the base offsets of all batches, per partition.
fn read(client: &mut Client, topic: &str) -> Vec<Result<Vec<i64>, ErrorCode>> {
    let read = |partition| {
        let fetched = client.fetch(topic, partition, 0, 1 << 20).expect("response");
        if !fetched.error.is_none() {
            return Err(fetched.error);
        }
        let mut offsets = Vec::new();
        let mut rest = &fetched.records[..];
        while !rest.is_empty() {
            let (batch, remainder) = RecordBatch::split_from(rest).expect("valid batch");
            assert!(batch.has_valid_crc());
            offsets.push(batch.base_offset());
            rest = remainder;
        }
        assert_eq!(fetched.high_watermark, offsets.len() as i64);
        Ok(offsets)
    };
    (0..PARTITIONS).map(read).collect()
}

/// Waits for pending deletions, then lists the partition directories that start with `prefix`.
fn dirs(broker: &Broker, prefix: &str) -> Vec<String> {
    poll(REMOVAL_MAX, || {
        let entries = Path::read_dir(&broker.data_dir().join("topics")).expect("a directory for topics");
        let names = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names.filter(|name| name.starts_with(prefix) && !name.starts_with('.')).collect();
        names.sort();
        names.iter().all(|name| !name.ends_with("-delete")).then_some(names)
    })
    .expect("deleted directories are removed")
}

#[test]
fn delete_and_recreate_topic() {
    // Small files, so that segments roll and the journal wraps.
    let options = Options::new()
        .set("log.segment.bytes", "1048576")
        .set("corelog.journal.file.bytes", "8388608")
        .set("corelog.journal.files.max", "4")
        .argument("--memory")
        .argument("64M");
    let mut broker = options.start();
    let large = vec![7; 200_000];
    let mut client = connect(&broker);
    for (name, value) in [("t", &large[..]), ("kept", b"kept")] {
        assert!(client.create_topic(name, PARTITIONS).expect("response").is_none());
        fill(&mut client, name, 0, 12, value);
    }
    let first = topic_id(&mut client, "t").expect("exists");
    let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION;

    // Deletion fails a delayed fetch and frees the name immediately.
    let mut consumer = connect(&broker);
    consumer.send_fetch("t", 1, 12, 1 << 20, 30_000).expect("send request");
    assert_eq!(delete(&mut client, &[by_name("t"), by_name("no")]), [ErrorCode::NONE, unknown]);
    assert_eq!(consumer.receive_fetched().expect("response").error, unknown);
    assert_eq!(topic_id(&mut client, "t"), None);
    assert_eq!(client.produce("t", 0, Some(&batch(b"late"))).expect("response").error, unknown);
    assert!(client.create_topic("t", PARTITIONS).expect("response").is_none());
    let second = topic_id(&mut client, "t").expect("exists");
    assert_ne!(first, second);
    assert_eq!(read(&mut client, "t"), vec![Ok(vec![]); 3]);
    fill(&mut client, "t", 0, 2, b"second");
    assert_eq!(read(&mut client, "t"), vec![Ok(vec![0, 1]); 3]);

    // After a kill, only the recreated topic's records exist.
    broker.kill();
    broker.restart();
    let mut client = connect(&broker);
    assert_eq!(topic_id(&mut client, "t"), Some(second));
    assert_eq!(read(&mut client, "t"), vec![Ok(vec![0, 1]); 3]);

    // Kill immediately after the deletion.
    fill(&mut client, "t", 2, 6, &large);
    let by_id = DeleteTopicState { name: None, topic_id: second };
    assert_eq!(delete(&mut client, &[by_id]), [ErrorCode::NONE]);
    broker.kill();
    broker.restart();
    let mut client = connect(&broker);
    assert_eq!(topic_id(&mut client, "t"), None);
    assert_eq!(dirs(&broker, "t-"), Vec::<String>::new());
    assert_eq!(delete(&mut client, &[by_id]), [ErrorCode::UNKNOWN_TOPIC_ID]);
    assert!(client.create_topic("t", PARTITIONS).expect("response").is_none());
    assert_eq!(read(&mut client, "t"), vec![Ok(vec![]); 3]);
    fill(&mut client, "t", 0, 1, b"third");

    assert!(broker.stop().success());
    broker.restart();
    let mut client = connect(&broker);
    assert_eq!(read(&mut client, "t"), vec![Ok(vec![0]); 3]);
    assert_eq!(read(&mut client, "kept"), vec![Ok((0..12).collect()); 3]);
    assert_eq!(dirs(&broker, "kept-"), ["kept-0", "kept-1", "kept-2"]);
}
