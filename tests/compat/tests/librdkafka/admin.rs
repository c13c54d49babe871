//! Topic, partition and record administration with librdkafka. Set `CORELOG_TEST_BOOTSTRAP` to run against Kafka.

use std::process;
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use pollster::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewPartitions, NewTopic, TopicReplication, TopicResult};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(30);

type Admin = AdminClient<DefaultClientContext>;

/// Makes `name` unique to this test process.
fn name(name: &str) -> String {
    format!("{name}-{}", process::id())
}

fn config(broker: &Broker) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap());
    config
}

fn options() -> AdminOptions {
    AdminOptions::new().operation_timeout(Some(WAIT_MAX)).request_timeout(Some(WAIT_MAX))
}

fn codes(results: Vec<TopicResult>) -> Vec<Result<(), RDKafkaErrorCode>> {
    results.into_iter().map(|result| result.map(|_| ()).map_err(|(_, code)| code)).collect()
}

/// Returns a topic's partition count. On Kafka, waits for `expected` because metadata propagates asynchronously.
fn partitions(broker: &Broker, topic: &str, expected: usize) -> usize {
    let consumer: BaseConsumer = config(broker).create().expect("valid config");
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let metadata = consumer.fetch_metadata(None, WAIT_MAX).expect("response");
        let found = metadata.topics().iter().find(|found| found.name() == topic);
        let count = found.map_or(0, |topic| topic.partitions().len());
        if count == expected || broker.is_child_process() || Instant::now() > deadline {
            return count;
        }
    }
}

#[test]
fn create_expand_and_delete_topics() {
    let broker = Options::new().start_or_external();
    let admin: Admin = config(&broker).create().expect("valid config");
    let [one, placed, bad] = ["rd-one", "rd-placed", "rd-bad"].map(name);
    let assignment: [&[i32]; 2] = [&[1], &[1]];
    let requested = [
        NewTopic::new(&one, 2, TopicReplication::Fixed(1)).set("retention.ms", "1000000"),
        NewTopic::new(&placed, 2, TopicReplication::Variable(&assignment)),
        NewTopic::new(&bad, 1, TopicReplication::Fixed(5)),
    ];
    let expected = [Ok(()), Ok(()), Err(RDKafkaErrorCode::InvalidReplicationFactor)];
    let validated = block_on(admin.create_topics(&requested, &options().validate_only(true))).expect("response");
    assert_eq!(codes(validated), expected);
    assert_eq!(partitions(&broker, &one, 0), 0, "validate_only must not create topics");
    assert_eq!(codes(block_on(admin.create_topics(&requested, &options())).expect("response")), expected);
    let exists = Err(RDKafkaErrorCode::TopicAlreadyExists);
    assert_eq!(
        codes(block_on(admin.create_topics(&requested, &options())).expect("response")),
        [exists, exists, Err(RDKafkaErrorCode::InvalidReplicationFactor)]
    );
    assert_eq!((partitions(&broker, &one, 2), partitions(&broker, &placed, 2)), (2, 2));

    let assignment: [&[i32]; 2] = [&[1], &[1]];
    let requested =
        [NewPartitions::new(&one, 5), NewPartitions::new(&placed, 4).assign(&assignment), NewPartitions::new(&bad, 2)];
    let expected = [Ok(()), Ok(()), Err(RDKafkaErrorCode::UnknownTopicOrPartition)];
    let validated = block_on(admin.create_partitions(&requested, &options().validate_only(true))).expect("response");
    assert_eq!(codes(validated), expected);
    assert_eq!(partitions(&broker, &one, 2), 2, "validate_only must not add partitions");
    assert_eq!(codes(block_on(admin.create_partitions(&requested, &options())).expect("response")), expected);
    assert_eq!((partitions(&broker, &one, 5), partitions(&broker, &placed, 4)), (5, 4));
    let no_more = [NewPartitions::new(&one, 5)];
    let rejected = block_on(admin.create_partitions(&no_more, &options())).expect("response");
    assert_eq!(codes(rejected), [Err(RDKafkaErrorCode::InvalidPartitions)]);

    let deleted = block_on(admin.delete_topics(&[&one, &bad], &options())).expect("response");
    assert_eq!(codes(deleted), [Ok(()), Err(RDKafkaErrorCode::UnknownTopicOrPartition)]);
    assert_eq!((partitions(&broker, &one, 0), partitions(&broker, &placed, 4)), (0, 4));
}

#[test]
fn delete_records() {
    let broker = Options::new().start_or_external();
    let admin: Admin = config(&broker).create().expect("valid config");
    let topic = name("rd-records");
    let requested = [NewTopic::new(&topic, 2, TopicReplication::Fixed(1))];
    assert_eq!(codes(block_on(admin.create_topics(&requested, &options())).expect("response")), [Ok(())]);
    assert_eq!(partitions(&broker, &topic, 2), 2);
    let producer: BaseProducer = config(&broker).create().expect("valid config");
    for partition in [0, 0, 0, 0, 0, 1] {
        let record: BaseRecord<'_, (), str> = BaseRecord::to(&topic).partition(partition).payload("value");
        producer.send(record).expect("enqueue record");
    }
    producer.flush(WAIT_MAX).expect("flush");

    let consumer: BaseConsumer = config(&broker).create().expect("valid config");
    let watermarks = |partition| consumer.fetch_watermarks(&topic, partition, WAIT_MAX).expect("response");
    assert_eq!((watermarks(0), watermarks(1)), ((0, 5), (0, 1)));
    let mut offsets = TopicPartitionList::new();
    offsets.add_partition_offset(&topic, 0, Offset::Offset(3)).expect("valid offset");
    offsets.add_partition_offset(&topic, 1, Offset::End).expect("valid offset");
    let deleted = block_on(admin.delete_records(&offsets, &options())).expect("response");
    let offset = |partition| deleted.find_partition(&topic, partition).expect("partition result").offset();
    assert_eq!((offset(0), offset(1)), (Offset::Offset(3), Offset::Offset(1)));
    assert_eq!((watermarks(0), watermarks(1)), ((3, 5), (1, 1)));
    let mut beyond = TopicPartitionList::new();
    beyond.add_partition_offset(&topic, 0, Offset::Offset(6)).expect("valid offset");
    let rejected = block_on(admin.delete_records(&beyond, &options())).expect("response");
    let error = rejected.find_partition(&topic, 0).expect("partition result").error();
    assert_eq!(error.expect_err("rejected").rdkafka_error_code(), Some(RDKafkaErrorCode::OffsetOutOfRange));
    assert_eq!(watermarks(0), (3, 5));
}
