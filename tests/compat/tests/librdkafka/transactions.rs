//! Transactions with librdkafka, which uses transaction version 1.

use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::Client;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(60);
const PARTITIONS: i32 = 4;

fn start(topic: &str) -> Broker {
    let broker = Options::new().cores(2).start_or_external();
    assert!(Client::connect(broker.address()).unwrap().create_topic(topic, PARTITIONS).unwrap().is_none());
    broker
}

fn config(broker: &Broker, key: &str, value: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap()).set(key, value);
    config
}

fn producer(broker: &Broker, id: &str) -> BaseProducer {
    let producer: BaseProducer = config(broker, "transactional.id", id).create().unwrap();
    producer.init_transactions(WAIT_MAX).unwrap();
    producer
}

/// Begins a transaction and writes `value` to every partition.
fn begin(producer: &BaseProducer, topic: &str, value: &str) {
    producer.begin_transaction().unwrap();
    for partition in 0..PARTITIONS {
        producer.send(BaseRecord::<(), str>::to(topic).payload(value).partition(partition)).unwrap();
    }
    producer.flush(WAIT_MAX).unwrap();
}

fn partitions(topic: &str, offset: Offset) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    (0..PARTITIONS).for_each(|partition| list.add_partition_offset(topic, partition, offset).unwrap());
    list
}

/// Checks that every partition starts with exactly these committed values.
fn assert_committed(broker: &Broker, topic: &str, expected: &[&str]) {
    let consumer: BaseConsumer =
        config(broker, "group.id", "reader").set("isolation.level", "read_committed").create().unwrap();
    consumer.assign(&partitions(topic, Offset::Beginning)).unwrap();
    let (mut seen, deadline) = (vec![Vec::new(); PARTITIONS as usize], Instant::now() + WAIT_MAX);
    while seen.iter().any(|values| values.len() < expected.len()) {
        assert!(Instant::now() < deadline, "timed out with {seen:?}");
        if let Some(Ok(message)) = consumer.poll(Duration::from_millis(20)) {
            seen[message.partition() as usize].push(message.payload_view::<str>().unwrap().unwrap().to_owned());
        }
    }
    assert_eq!(seen, [expected; PARTITIONS as usize]);
}

#[test]
fn records_and_offsets_commit_together_across_a_broker_kill() {
    let topic = "txn-atomic";
    let mut broker = start(topic);
    let consumer: BaseConsumer =
        config(&broker, "group.id", topic).set("enable.auto.commit", "false").create().unwrap();
    let producer = producer(&broker, topic);
    for (number, is_commit) in [(1, true), (2, false), (3, true), (4, false), (5, true), (6, false)] {
        begin(&producer, topic, &number.to_string());
        let offsets = partitions(topic, Offset::Offset(number));
        producer.send_offsets_to_transaction(&offsets, &consumer.group_metadata().unwrap(), WAIT_MAX).unwrap();
        if number == 3 && broker.is_child_process() {
            broker.kill();
            broker.restart();
        }
        if is_commit { producer.commit_transaction(WAIT_MAX) } else { producer.abort_transaction(WAIT_MAX) }.unwrap();
    }
    assert_committed(&broker, topic, &["1", "3", "5"]);
    // A new consumer, because the first may report the connection that the kill closed.
    let consumer: BaseConsumer = config(&broker, "group.id", topic).create().unwrap();
    let committed = consumer.committed_offsets(partitions(topic, Offset::Invalid), WAIT_MAX).unwrap();
    assert!(committed.elements().iter().all(|it| it.offset() == Offset::Offset(5)), "{committed:?}");
}

#[test]
fn a_second_producer_fences_the_first() {
    let topic = "txn-fenced";
    let broker = start(topic);
    let first = producer(&broker, topic);
    begin(&first, topic, "zombie");
    let second = producer(&broker, topic);
    let error = first.commit_transaction(WAIT_MAX).unwrap_err();
    assert!(matches!(&error, KafkaError::Transaction(error) if error.is_fatal()), "{error}");
    begin(&second, topic, "successor");
    second.commit_transaction(WAIT_MAX).unwrap();
    assert_committed(&broker, topic, &["successor"]);
}
