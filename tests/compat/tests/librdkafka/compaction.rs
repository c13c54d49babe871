//! Log compaction as seen by librdkafka: offsets and the latest value per key are preserved, also across broker kills.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, NewTopic};
use corelog_client::client::ClientConfig as CorelogConfig;
use corelog_client::driver::Driver;
use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::poll;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(120);
const TOPIC: &str = "compacted";
const KEYS: usize = 200;

fn create(broker: &Broker, topic: &str, configs: &[(&str, &str)]) {
    let mut driver = Driver::new(CorelogConfig::new(vec![broker.bootstrap().parse().unwrap()]));
    driver.connect(WAIT_MAX).expect("connect");
    let configs = configs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let new = NewTopic { name: topic.to_owned(), partitions: Some(1), configs, ..Default::default() };
    let response = driver.call(admin::create_topics(vec![new], false)).expect("response");
    assert_eq!(admin::decode_create_topics(&response).expect("decode response")[0].result, Ok(()));
}

/// The latest value of each live key.
type View = BTreeMap<String, String>;

/// Produces `count` records numbered from `first`. Every tenth is a tombstone.
fn write(broker: &Broker, view: &mut View, first: usize, count: usize, codec: &str) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("compression.type", codec)
        .set("enable.idempotence", "true")
        .set("linger.ms", "5")
        .set("batch.num.messages", "50")
        .create()
        .unwrap();
    for number in first..first + count {
        let key = format!("key-{}", number * 7 % KEYS);
        let value = (number % 10 != 3).then(|| format!("{number} {}", "filling ".repeat(number % 30)));
        let mut record: BaseRecord<'_, str, str> = BaseRecord::to(TOPIC).key(&key);
        record.payload = value.as_deref();
        producer.send(record).map_err(|(error, _)| error).unwrap();
        match value {
            Some(value) => view.insert(key, value),
            None => view.remove(&key),
        };
    }
    producer.flush(WAIT_MAX).unwrap();
}

/// Consumes a whole topic. Returns the record count, the last offset and the resulting view.
fn read(broker: &Broker, topic: &str) -> (usize, i64, View) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", "not-a-group")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("check.crcs", "true")
        .create()
        .unwrap();
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(topic, 0, Offset::Beginning).unwrap();
    consumer.assign(&assignment).unwrap();
    let deadline = Instant::now() + WAIT_MAX;
    let mut count = 0;
    let mut last = -1;
    let mut view = View::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    loop {
        assert!(Instant::now() < deadline, "timed out after {count} records");
        match consumer.poll(Duration::from_secs(1)) {
            None => {}
            Some(Ok(message)) => {
                assert!(message.offset() > last, "offsets grow");
                count += 1;
                last = message.offset();
                let key = message.key().map(text).unwrap();
                match message.payload() {
                    Some(value) => view.insert(key, text(value)),
                    None => view.remove(&key),
                };
            }
            Some(Err(KafkaError::PartitionEOF(_))) => return (count, last, view),
            Some(Err(error)) => panic!("{error}"),
        }
    }
}

#[test]
fn keeps_latest_value_per_key() {
    let mut broker = Options::new()
        .set("log.cleaner.backoff.ms", "100")
        .set("corelog.segment.bytes.min", "4096")
        .set("corelog.segment.reads", "splice")
        .start();
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "60000"), ("min.cleanable.dirty.ratio", "0.1")];
    create(&broker, TOPIC, &configs);
    let mut view = View::new();
    let mut written = 0;
    for (round, codec) in ["none", "gzip", "lz4", "zstd", "snappy"].into_iter().enumerate() {
        write(&broker, &mut view, written, 4_000, codec);
        written += 4_000;
        if round % 2 == 0 {
            // Interrupt the cleaner at an arbitrary point.
            broker.kill();
            broker.restart();
        }
        let (_, last, read) = read(&broker, TOPIC);
        assert_eq!((last, read), (written as i64 - 1, view.clone()));
    }
    // Eventually only the newest segments and one record per key remain.
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let (count, last, read) = read(&broker, TOPIC);
        assert_eq!((last, read), (written as i64 - 1, view.clone()));
        if count < written / 3 {
            break;
        }
        assert!(Instant::now() < deadline, "{count} of {written} records are left: {}", broker.stderr());
    }
    assert!(broker.stop().success());
    broker.restart();
    assert_eq!(read(&broker, TOPIC).2, view);
}

#[test]
fn idle_broker_compacts_and_deletes_all_segments() {
    // At two segments per round, the 29 closed segments would take longer than `LIMIT`.
    const LIMIT: Duration = Duration::from_secs(60);
    let broker = Options::new()
        .cores(1)
        .set("corelog.memory.bytes", "1073741824")
        .set("corelog.journal.file.bytes", "67108864")
        .set("log.cleaner.backoff.ms", "7000")
        .set("log.retention.check.interval.ms", "1000")
        .start();
    let compact = ("cleanup.policy", "compact");
    let small = ("segment.bytes", "1048576");
    create(&broker, "closed", &[compact, small, ("min.cleanable.dirty.ratio", "0.01")]);
    create(&broker, "lagging", &[compact, ("max.compaction.lag.ms", "1000")]);
    create(&broker, "expiring", &[("retention.ms", "1000"), small]);

    let producer: BaseProducer = ClientConfig::new().set("bootstrap.servers", broker.bootstrap()).create().unwrap();
    let large = "v".repeat(600_000);
    for (topic, count, value) in [("closed", 30, large.as_str()), ("lagging", 30, "v"), ("expiring", 6, large.as_str())]
    {
        for _ in 0..count {
            producer.send(BaseRecord::to(topic).key("key").payload(value)).map_err(|(error, _)| error).unwrap();
        }
        producer.flush(WAIT_MAX).unwrap();
    }

    // Only `max.compaction.lag.ms` reaches the active segment.
    for (topic, expected) in [("closed", (2, 29)), ("lagging", (1, 29)), ("expiring", (0, -1))] {
        let mut seen = (0, 0);
        let reached = poll(LIMIT, || {
            let (count, last, _) = read(&broker, topic);
            seen = (count, last);
            (seen == expected).then_some(())
        });
        assert!(reached.is_some(), "{topic} has (records, last offset) {seen:?}, expected {expected:?}");
    }
}
