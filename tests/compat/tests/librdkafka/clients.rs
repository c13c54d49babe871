//! Produce and consume round trips with librdkafka: codecs, acks, offset lookups and broker restarts.
//!
//! Consumers use manual assignment; `groups` covers subscriptions. Topic names are unique so that the tests can also
//! run against an external broker.

mod groups;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options};
use pollster::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{DeliveryResult, Header, Headers, Message, OwnedHeaders, Timestamp};
use rdkafka::producer::{BaseProducer, ProducerContext};
use rdkafka::producer::{BaseRecord, Producer};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(30);

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Default `message.max.bytes` minus the batch header (61 bytes) and the framing of one keyless record (11 bytes).
const LARGEST_VALUE: usize = 1_048_588 - 61 - 11;

/// Lets the client choose the partition.
const ANY_PARTITION: i32 = -1;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    partition: i32,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<(String, Option<Vec<u8>>)>,
    timestamp_ms: i64,
}

impl Record {
    fn new(key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        Self {
            partition: 0,
            key: key.map(<[u8]>::to_vec),
            value: value.map(<[u8]>::to_vec),
            headers: Vec::new(),
            timestamp_ms: now_ms(),
        }
    }
}

/// Records of many sizes, compressible and not, with and without keys and headers, one millisecond apart.
fn varied_records(count: usize) -> Vec<Record> {
    let start_ms = now_ms() - 60_000;
    (0..count)
        .map(|i| {
            let mut record = Record::new(None, None);
            record.timestamp_ms = start_ms + i as i64;
            record.key = (i % 3 != 0).then(|| format!("key-{i}").into_bytes());
            record.value =
                Some(if i % 5 == 0 { noise(i as u64, i * 7 % 3000) } else { vec![b'a' + (i % 26) as u8; i % 500] });
            record.headers = (0..i % 4)
                .map(|h| (format!("header-{h}"), (h != 2).then(|| format!("{i}/{h}").into_bytes())))
                .collect();
            record
        })
        .collect()
}

/// Deterministic incompressible bytes.
fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

fn now_ms() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis())
        .expect("in range")
}

fn new_topic_name(label: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("librdkafka-{label}-{}-{}-{}", now_ms(), std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

fn client_config(broker: &Broker) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap()).set("message.timeout.ms", "110000").set("linger.ms", "20");
    config
}

/// Record index and its delivery result (partition, offset).
type Delivery = (usize, Result<(i32, i64), RDKafkaErrorCode>);

#[derive(Default)]
struct Deliveries(Mutex<Vec<Delivery>>);

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = Box<usize>;

    fn delivery(&self, result: &DeliveryResult<'_>, index: Self::DeliveryOpaque) {
        let result = match result {
            Ok(message) => Ok((message.partition(), message.offset())),
            Err((error, _)) => Err(error.rdkafka_error_code().expect("delivery errors carry a code")),
        };
        self.0.lock().expect("not poisoned").push((*index, result));
    }
}

/// A producer that collects delivery reports.
struct Writer(BaseProducer<Deliveries>);

impl Writer {
    fn new(config: &ClientConfig) -> Self {
        Self(config.create_with_context(Deliveries::default()).expect("valid config"))
    }

    fn send(&self, topic: &str, index: usize, record: &Record) {
        let mut headers = OwnedHeaders::new_with_capacity(record.headers.len());
        for (key, value) in &record.headers {
            headers = headers.insert(Header { key, value: value.as_ref() });
        }
        let mut message: BaseRecord<'_, [u8], [u8], _> = BaseRecord::with_opaque_to(topic, Box::new(index))
            .partition(record.partition)
            .timestamp(record.timestamp_ms)
            .headers(headers);
        message.key = record.key.as_deref();
        message.payload = record.value.as_deref();
        self.0.send(message).map_err(|(error, _)| error).expect("enqueue record");
    }

    /// Flushes and returns the delivery reports, sorted by index.
    fn finish(&self) -> Vec<Delivery> {
        self.0.flush(WAIT_MAX).expect("flush");
        let mut delivered = std::mem::take(&mut *self.0.context().0.lock().expect("not poisoned"));
        delivered.sort_by_key(|(index, _)| *index);
        delivered
    }
}

/// Writes `records` and returns, in their order, the offset of each or its error.
fn try_produce(config: &ClientConfig, topic: &str, records: &[Record]) -> Vec<Result<i64, RDKafkaErrorCode>> {
    let writer = Writer::new(config);
    for (index, record) in records.iter().enumerate() {
        writer.send(topic, index, record);
    }
    let delivered = writer.finish();
    assert_eq!(delivered.len(), records.len(), "one report for each record");
    delivered
        .into_iter()
        .zip(records)
        .map(|((_, result), record)| {
            result.map(|(partition, offset)| {
                assert_eq!(partition, record.partition);
                offset
            })
        })
        .collect()
}

/// Like [`try_produce`], but panics on a delivery error.
fn produce(config: &ClientConfig, topic: &str, records: &[Record]) -> Vec<i64> {
    try_produce(config, topic, records).into_iter().map(|result| result.expect("delivery")).collect()
}

/// Consumes a partition from `from` to the log end.
fn consume(broker: &Broker, topic: &str, partition: i32, from: Offset) -> Vec<(i64, Record)> {
    let consumer = assigned(broker, topic, partition, from, "error");
    let deadline = Instant::now() + WAIT_MAX;
    let mut records = Vec::new();
    loop {
        assert!(Instant::now() < deadline, "timed out reading {topic} after {} records", records.len());
        match consumer.poll(Duration::from_secs(1)) {
            None => {}
            Some(Ok(message)) => records.push((message.offset(), to_record(&message))),
            Some(Err(KafkaError::PartitionEOF(_))) => return records,
            Some(Err(error)) => panic!("{topic}: {error}"),
        }
    }
}

fn assigned(broker: &Broker, topic: &str, partition: i32, from: Offset, reset: &str) -> BaseConsumer {
    // librdkafka requires a group ID even for manual assignment.
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", "not-a-group")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("auto.offset.reset", reset)
        .set("check.crcs", "true")
        .create()
        .expect("valid config");
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, partition, from).expect("valid offset");
    consumer.assign(&assignment).expect("an assignment");
    consumer
}

fn to_record(message: &impl Message) -> Record {
    let Timestamp::CreateTime(timestamp_ms) = message.timestamp() else {
        panic!("expected CreateTime, got {:?}", message.timestamp());
    };
    Record {
        partition: message.partition(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        headers: message
            .headers()
            .into_iter()
            .flat_map(|headers| headers.iter())
            .map(|header| (header.key.to_owned(), header.value.map(<[u8]>::to_vec)))
            .collect(),
        timestamp_ms,
    }
}

/// Asserts that `read` equals `written`, with consecutive offsets starting at `first`.
#[track_caller]
fn assert_same(read: &[(i64, Record)], written: &[Record], first: i64) {
    let offsets: Vec<i64> = read.iter().map(|(offset, _)| *offset).collect();
    let expected: Vec<i64> = (first..first + written.len() as i64).collect();
    assert_eq!(offsets, expected);
    for ((offset, read), written) in read.iter().zip(written) {
        assert_eq!(read, written, "at offset {offset}");
    }
}

fn create_topic(broker: &Broker, topic: &str, partitions: i32) -> Result<String, (String, RDKafkaErrorCode)> {
    let admin: AdminClient<DefaultClientContext> = client_config(broker).create().expect("valid config");
    let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
    let mut results = block_on(admin.create_topics([&new], &AdminOptions::new())).expect("response");
    assert_eq!(results.len(), 1);
    results.remove(0)
}

#[test]
fn round_trip_all_codecs() {
    let broker = Options::new().start_or_external();
    let records = varied_records(1000);
    for codec in CODECS {
        let topic = new_topic_name(codec);
        let offsets = produce(client_config(&broker).set("compression.type", codec), &topic, &records);
        assert_eq!(offsets, (0..records.len() as i64).collect::<Vec<_>>(), "{codec}");
        assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &records, 0);
    }
}

#[test]
fn codecs_mix_in_one_partition() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("mixed");
    let mut written = Vec::new();
    for codec in CODECS {
        let records = varied_records(50);
        let offsets = produce(client_config(&broker).set("compression.type", codec), &topic, &records);
        assert_eq!(offsets[0], written.len() as i64);
        written.extend(records);
    }
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &written, 0);
}

#[test]
fn round_trip_all_acks() {
    let broker = Options::new().start_or_external();
    let records = varied_records(200);
    for acks in ["0", "1", "all"] {
        let topic = new_topic_name(&format!("acks-{acks}"));
        // With acks=0, an unknown-topic error would go unnoticed.
        create_topic(&broker, &topic, 1).expect("created");
        let offsets = produce(client_config(&broker).set("acks", acks), &topic, &records);
        if acks != "0" {
            assert_eq!(offsets, (0..records.len() as i64).collect::<Vec<_>>(), "acks={acks}");
        }
        // With acks=0, a flush does not imply that the records are appended yet.
        let deadline = Instant::now() + WAIT_MAX;
        let mut read = consume(&broker, &topic, 0, Offset::Beginning);
        while acks == "0" && read.len() < records.len() && Instant::now() < deadline {
            read = consume(&broker, &topic, 0, Offset::Beginning);
        }
        assert_same(&read, &records, 0);
    }
}

#[test]
fn idempotent_producers() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("idempotent");
    let mut written = Vec::new();
    // Each iteration gets a new producer ID and starts at sequence 0.
    for codec in ["none", "zstd"] {
        let records = varied_records(500);
        let mut config = client_config(&broker);
        config.set("enable.idempotence", "true").set("compression.type", codec).set("batch.num.messages", "20");
        let offsets = produce(&config, &topic, &records);
        let first = written.len() as i64;
        assert_eq!(offsets, (first..first + records.len() as i64).collect::<Vec<_>>());
        written.extend(records);
    }
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &written, 0);
}

#[test]
fn null_is_not_empty() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("null");
    let cases: [Option<&[u8]>; 3] = [None, Some(b""), Some(b"x")];
    let records: Vec<Record> =
        cases.iter().flat_map(|key| cases.iter().map(|value| Record::new(*key, *value))).collect();
    produce(&client_config(&broker), &topic, &records);
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &records, 0);
}

#[test]
fn headers_keep_order_and_duplicates() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("headers");
    let mut record = Record::new(Some(b"k"), Some(b"v"));
    record.headers = vec![
        ("a".into(), Some(b"1".to_vec())),
        ("b".into(), None),
        ("a".into(), Some(b"2".to_vec())),
        ("".into(), Some(Vec::new())),
        ("\u{fc}n\u{ef}".into(), Some(vec![0, 255, 10])),
        ("long".into(), Some(noise(7, 20_000))),
    ];
    produce(&client_config(&broker), &topic, std::slice::from_ref(&record));
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &[record], 0);
}

#[test]
fn timestamps_round_trip() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("timestamps");
    let now = now_ms();
    // Unordered, from the Unix epoch to just under Kafka's limit of one hour ahead.
    let records: Vec<Record> = [now, 1, now - 1, 1_000_000_000_000, now + 3_500_000, now]
        .into_iter()
        .map(|timestamp_ms| Record { timestamp_ms, ..Record::new(None, Some(b"v")) })
        .collect();
    produce(&client_config(&broker), &topic, &records);
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &records, 0);
}

#[test]
fn rejects_future_timestamps() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("future");
    let record = Record { timestamp_ms: now_ms() + 2 * 3_600_000, ..Record::new(None, Some(b"v")) };
    let results = try_produce(&client_config(&broker), &topic, &[record]);
    assert_eq!(results, [Err(RDKafkaErrorCode::InvalidTimestamp)]);
    assert_eq!(consume(&broker, &topic, 0, Offset::Beginning), []);
}

#[test]
fn accepts_maximum_batch_size() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("big");
    let records: Vec<Record> = [LARGEST_VALUE, 1_000_000, 1, LARGEST_VALUE]
        .into_iter()
        .map(|length| Record::new(None, Some(&noise(length as u64, length))))
        .collect();
    for codec in CODECS {
        let topic = format!("{topic}-{codec}");
        let mut config = client_config(&broker);
        // One batch per record. librdkafka sends incompressible data uncompressed.
        config.set("message.max.bytes", "2000000").set("batch.num.messages", "1").set("compression.type", codec);
        assert_eq!(produce(&config, &topic, &records), [0, 1, 2, 3]);
        assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &records, 0);
        assert_same(&consume(&broker, &topic, 0, Offset::Offset(3)), &records[3..], 3);
    }
}

#[test]
fn rejects_oversized_batch() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("too-big");
    let mut config = client_config(&broker);
    config.set("message.max.bytes", "2000000");
    for length in [LARGEST_VALUE + 1, 1_500_000] {
        let too_big = Record::new(None, Some(&noise(1, length)));
        assert_eq!(try_produce(&config, &topic, &[too_big]), [Err(RDKafkaErrorCode::MessageSizeTooLarge)]);
    }
    // The limit applies to the compressed size.
    let shrinks = Record::new(None, Some(&vec![0; 1_500_000]));
    assert_eq!(produce(config.set("compression.type", "zstd"), &topic, std::slice::from_ref(&shrinks)), [0]);
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &[shrinks], 0);
}

#[test]
fn seek_by_offset_and_timestamp() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("offsets");
    let records = varied_records(300);
    // Many batches, so that most offsets lie inside one.
    produce(client_config(&broker).set("batch.num.messages", "40"), &topic, &records);

    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &records, 0);
    assert_eq!(consume(&broker, &topic, 0, Offset::End), []);
    for from in [0, 1, 39, 40, 41, 150, 299] {
        assert_same(&consume(&broker, &topic, 0, Offset::Offset(from)), &records[from as usize..], from);
    }
    assert_eq!(consume(&broker, &topic, 0, Offset::Offset(300)), []);
    for tail in [1, 7, 300] {
        let first = 300 - tail;
        assert_same(&consume(&broker, &topic, 0, Offset::OffsetTail(tail)), &records[first as usize..], first);
    }

    let consumer = assigned(&broker, &topic, 0, Offset::Beginning, "error");
    assert_eq!(consumer.fetch_watermarks(&topic, 0, WAIT_MAX).expect("response"), (0, 300));
    for (timestamp_ms, expected) in [
        (records[0].timestamp_ms - 1000, Offset::Offset(0)),
        (records[0].timestamp_ms, Offset::Offset(0)),
        (records[123].timestamp_ms, Offset::Offset(123)),
        (records[299].timestamp_ms, Offset::Offset(299)),
        (records[299].timestamp_ms + 1, Offset::End),
    ] {
        let mut query = TopicPartitionList::new();
        query.add_partition_offset(&topic, 0, Offset::Offset(timestamp_ms)).expect("valid offset");
        let found = consumer.offsets_for_times(query, WAIT_MAX).expect("response");
        assert_eq!(found.elements()[0].offset(), expected, "at {timestamp_ms}");
    }
}

#[test]
fn auto_offset_reset() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("out-of-range");
    let records = varied_records(10);
    produce(&client_config(&broker), &topic, &records);
    for (reset, expected) in [("earliest", Some(0)), ("latest", None)] {
        let consumer = assigned(&broker, &topic, 0, Offset::Offset(1000), reset);
        let first = match consumer.poll(WAIT_MAX).expect("an event in time") {
            Ok(message) => Some(message.offset()),
            Err(KafkaError::PartitionEOF(_)) => None,
            Err(error) => panic!("{error}"),
        };
        assert_eq!(first, expected, "auto.offset.reset={reset}");
    }
    let consumer = assigned(&broker, &topic, 0, Offset::Offset(1000), "error");
    let error = consumer.poll(WAIT_MAX).expect("an event in time").expect_err("an error");
    assert_eq!(error.rdkafka_error_code(), Some(RDKafkaErrorCode::AutoOffsetReset), "{error}");
}

#[test]
fn tailing_consumer_receives_new_records() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("tail");
    let config = client_config(&broker);
    produce(&config, &topic, &varied_records(5));
    let consumer = assigned(&broker, &topic, 0, Offset::End, "error");
    let first = consumer.poll(WAIT_MAX).expect("an event in time");
    assert!(matches!(first, Err(KafkaError::PartitionEOF(0))), "{first:?}");
    for round in 0..3 {
        let records = varied_records(4);
        produce(&config, &topic, &records);
        let mut read = Vec::new();
        while read.len() < records.len() {
            match consumer.poll(WAIT_MAX).expect("an event in time") {
                Ok(message) => read.push((message.offset(), to_record(&message))),
                Err(KafkaError::PartitionEOF(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert_same(&read, &records, 5 + 4 * round);
    }
}

#[test]
fn explicit_topic_creation() {
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("created");
    assert_eq!(create_topic(&broker, &topic, 4), Ok(topic.clone()));
    assert_eq!(create_topic(&broker, &topic, 4), Err((topic.clone(), RDKafkaErrorCode::TopicAlreadyExists)));
    let invalid = create_topic(&broker, "not/a/topic", 1).expect_err("rejected");
    assert_eq!(invalid.1, RDKafkaErrorCode::InvalidTopic);

    let mut records = varied_records(400);
    for (i, record) in records.iter_mut().enumerate() {
        record.partition = (i % 4) as i32;
    }
    produce(client_config(&broker).set("compression.type", "snappy"), &topic, &records);
    for partition in 0..4 {
        let written: Vec<Record> = records.iter().filter(|r| r.partition == partition).cloned().collect();
        assert_same(&consume(&broker, &topic, partition, Offset::Beginning), &written, 0);
    }

    let consumer = assigned(&broker, &topic, 0, Offset::Beginning, "error");
    let metadata = consumer.fetch_metadata(Some(&topic), WAIT_MAX).expect("response");
    assert_eq!(metadata.topics()[0].partitions().len(), 4);
    assert_eq!(metadata.brokers().len(), 1);
    let leaders: Vec<i32> = metadata.topics()[0].partitions().iter().map(|p| p.leader()).collect();
    assert_eq!(leaders, [metadata.brokers()[0].id(); 4]);
    let everything = consumer.fetch_metadata(None, WAIT_MAX).expect("response");
    assert!(everything.topics().iter().any(|t| t.name() == topic));
}

#[test]
fn auto_creation_uses_num_partitions() {
    let broker = Options::new().set("num.partitions", "3").start();
    let topic = new_topic_name("first-use");
    let writer = Writer::new(&client_config(&broker));
    for i in 0..100 {
        let key = format!("key-{i}");
        writer.send(&topic, i, &Record { partition: ANY_PARTITION, ..Record::new(Some(key.as_bytes()), Some(b"v")) });
    }
    let mut seen = [0_i64; 3];
    for (_, result) in writer.finish() {
        let (partition, offset) = result.expect("delivery");
        let partition = usize::try_from(partition).expect("not negative");
        assert_eq!(offset, seen[partition], "partition {partition}");
        seen[partition] += 1;
    }
    assert!(seen.iter().all(|count| *count > 0), "unused partition: {seen:?}");
}

#[test]
fn records_survive_restart() {
    let mut broker = Broker::start();
    let topic = new_topic_name("survive");
    let mut written = Vec::new();
    for round in 0..6 {
        let records = varied_records(100);
        let mut config = client_config(&broker);
        config.set("acks", if round % 3 == 0 { "1" } else { "all" }).set("compression.type", CODECS[round % 5]);
        let offsets = produce(&config, &topic, &records);
        assert_eq!(offsets[0], written.len() as i64);
        written.extend(records);
        if round % 2 == 0 {
            broker.kill();
        } else {
            let status = broker.stop();
            assert!(status.success(), "{status} after SIGTERM; stderr:\n{}", broker.stderr());
        }
        broker.restart();
        assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &written, 0);
    }
}

#[test]
fn idempotent_producer_survives_broker_kill() {
    let mut broker = Broker::start();
    let topic = new_topic_name("outlives");
    // The same address after the restart, so that the same client finds it.
    let address = broker.address();
    let mut config = client_config(&broker);
    config.set("enable.idempotence", "true").set("reconnect.backoff.max.ms", "200");
    let writer = Writer::new(&config);
    let mut written = Vec::new();
    let mut send = |count: usize| {
        for record in varied_records(count) {
            writer.send(&topic, written.len(), &record);
            written.push(record);
        }
    };
    let assert_offsets = |first: i64, count: i64| {
        let offsets: Vec<_> = writer.finish().into_iter().map(|(_, result)| result).collect();
        assert_eq!(offsets, (first..first + count).map(|offset| Ok((0, offset))).collect::<Vec<_>>());
    };
    send(100);
    assert_offsets(0, 100);
    broker.kill();
    send(100);
    broker.restart_at(address);
    assert_offsets(100, 100);
    assert_same(&consume(&broker, &topic, 0, Offset::Beginning), &written, 0);
}

#[test]
fn spliced_segments_are_readable() {
    let options = Options::new().cores(1).set("corelog.segment.reads", "splice");
    let mut broker = options.set("corelog.segment.bytes.min", "1").set("log.segment.bytes", "250000").start();
    let mut written = Vec::new();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let records: Vec<_> = (0..40).map(|seed| Record::new(None, Some(&noise(seed, 10_000)))).collect();
        produce(
            client_config(&broker).set("compression.codec", codec).set("batch.size", "100000"),
            "spliced",
            &records,
        );
        written.extend(records);
    }
    // After a restart the records are only in segment files.
    broker.stop();
    broker.restart();
    assert_same(&consume(&broker, "spliced", 0, Offset::Beginning), &written, 0);
}
