//! Log compaction as seen by librdkafka: offsets and the latest value per key are preserved, also across broker kills.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use corelog_client::admin::{self, NewTopic};
use corelog_client::client::ClientConfig as CorelogConfig;
use corelog_client::driver::Driver;
use corelog_tests::harness::broker::{Broker, Options};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(120);
const TOPIC: &str = "compacted";
const KEYS: usize = 200;

fn create(broker: &Broker) {
    let mut driver = Driver::new(CorelogConfig::new(vec![broker.bootstrap().parse().unwrap()]));
    driver.connect(WAIT_MAX).expect("connect");
    let configs = [("cleanup.policy", "compact"), ("segment.bytes", "60000"), ("min.cleanable.dirty.ratio", "0.1")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let new = NewTopic { name: TOPIC.to_owned(), partitions: Some(1), configs, ..Default::default() };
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

/// Consumes the whole topic. Returns the record count, the last offset and the resulting view.
fn read(broker: &Broker) -> (usize, i64, View) {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", "not-a-group")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("check.crcs", "true")
        .create()
        .unwrap();
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset(TOPIC, 0, Offset::Beginning).unwrap();
    consumer.assign(&assignment).unwrap();
    let deadline = Instant::now() + WAIT_MAX;
    let (mut count, mut last, mut view) = (0, -1, View::new());
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    loop {
        assert!(Instant::now() < deadline, "timed out after {count} records");
        match consumer.poll(Duration::from_secs(1)) {
            None => {}
            Some(Ok(message)) => {
                assert!(message.offset() > last, "offsets grow");
                (count, last) = (count + 1, message.offset());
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
    create(&broker);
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
        let (_, last, read) = read(&broker);
        assert_eq!((last, read), (written as i64 - 1, view.clone()));
    }
    // Eventually only the newest segments and one record per key remain.
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let (count, last, read) = read(&broker);
        assert_eq!((last, read), (written as i64 - 1, view.clone()));
        if count < written / 3 {
            break;
        }
        assert!(Instant::now() < deadline, "{count} of {written} records are left: {}", broker.stderr());
    }
    assert!(broker.stop().success());
    broker.restart();
    assert_eq!(read(&broker).2, view);
}
