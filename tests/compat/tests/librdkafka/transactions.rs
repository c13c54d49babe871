//! Transactions with librdkafka, which uses transaction version 1.

use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::Client;
use corelog_tests::harness::cluster::Cluster;
use corelog_tests::harness::cluster_client::ClusterClient;
use corelog_tests::harness::wait_until;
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

fn config(bootstrap: &str, key: &str, value: &str) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", bootstrap).set("reconnect.backoff.max.ms", "500").set(key, value);
    config
}

fn producer(bootstrap: &str, id: &str) -> BaseProducer {
    let producer: BaseProducer = config(bootstrap, "transactional.id", id).create().unwrap();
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
fn assert_committed(bootstrap: &str, topic: &str, expected: &[&str]) {
    let consumer: BaseConsumer =
        config(bootstrap, "group.id", "reader").set("isolation.level", "read_committed").create().unwrap();
    consumer.assign(&partitions(topic, Offset::Beginning)).unwrap();
    let mut seen = vec![Vec::new(); PARTITIONS as usize];
    let deadline = Instant::now() + WAIT_MAX;
    while seen.iter().any(|values| values.len() < expected.len()) {
        assert!(Instant::now() < deadline, "timed out with {seen:?}");
        if let Some(Ok(message)) = consumer.poll(Duration::from_millis(20)) {
            seen[message.partition() as usize].push(message.payload_view::<str>().unwrap().unwrap().to_owned());
        }
    }
    assert_eq!(seen, [expected; PARTITIONS as usize]);
}

/// Commits three transactions and aborts three, each with a new producer. Calls `step` with each one's number and `true`
/// while it is open, and again with `false` once it has ended.
fn check_atomicity(bootstrap: &str, topic: &str, mut step: impl FnMut(i32, bool)) {
    let consumer = || config(bootstrap, "group.id", topic).create::<BaseConsumer>().unwrap();
    let group = consumer().group_metadata().unwrap();
    for number in 1..=6 {
        let producer = producer(bootstrap, topic);
        begin(&producer, topic, &number.to_string());
        producer
            .send_offsets_to_transaction(&partitions(topic, Offset::Offset(number.into())), &group, WAIT_MAX)
            .unwrap();
        step(number, true);
        match number % 2 {
            1 => producer.commit_transaction(WAIT_MAX).unwrap(),
            _ => producer.abort_transaction(WAIT_MAX).unwrap(),
        }
        step(number, false);
    }
    assert_committed(bootstrap, topic, &["1", "3", "5"]);
    let committed = consumer().committed_offsets(partitions(topic, Offset::Invalid), WAIT_MAX).unwrap();
    assert!(committed.elements().iter().all(|it| it.offset() == Offset::Offset(5)), "{committed:?}");
}

#[test]
fn records_and_offsets_commit_together_across_a_broker_kill() {
    let mut broker = start("txn-atomic");
    check_atomicity(&broker.bootstrap(), "txn-atomic", |number, is_open| {
        if number == 3 && is_open && broker.is_child_process() {
            let address = broker.address();
            broker.kill();
            broker.restart_at(address);
        }
    });
}

#[test]
fn open_transactions_survive_the_loss_of_each_node() {
    let mut cluster = Cluster::start(3);
    let mut client = ClusterClient::new(&cluster.bootstrap());
    client.wait_for_brokers(&[1, 2, 3]);
    client.wait_for_voters(&[1, 2, 3]);
    client.create_topic("t", PARTITIONS, 3);
    check_atomicity(&cluster.bootstrap(), "t", |number, is_open| match (number, is_open) {
        (1..=3, true) => {
            for topic in ["t", "__consumer_offsets", "__transaction_state"] {
                client.wait_in_sync(topic, 3);
            }
            cluster.node_mut(number).kill();
        }
        (1..=3, false) => cluster.restart(number),
        _ => {}
    });
}

#[test]
fn a_second_producer_fences_the_first() {
    let topic = "txn-fenced";
    let broker = start(topic);
    let bootstrap = &broker.bootstrap();
    let first = producer(bootstrap, topic);
    begin(&first, topic, "zombie");
    let second = producer(bootstrap, topic);
    let error = first.commit_transaction(WAIT_MAX).unwrap_err();
    assert!(matches!(&error, KafkaError::Transaction(error) if error.is_fatal()), "{error}");
    begin(&second, topic, "successor");
    second.commit_transaction(WAIT_MAX).unwrap();
    assert_committed(bootstrap, topic, &["successor"]);
}

#[test]
fn journal_shrinks_after_transactions_end() {
    const FILE_BYTES: u64 = 1 << 20;
    const FILES_MAX: u64 = 4;
    const WIDE: i32 = 100;
    let mut broker = Options::new()
        .cores(1)
        .set("corelog.journal.file.bytes", &FILE_BYTES.to_string())
        .set("corelog.journal.files.max", &FILES_MAX.to_string())
        .set("corelog.journal.shrink.delay.ms", "1000")
        .start();
    assert!(Client::connect(broker.address()).unwrap().create_topic("wide", WIDE).unwrap().is_none());
    let bootstrap = broker.bootstrap();
    let dir = broker.data_dir().join("shard-0");
    let journal_files = || {
        let entries = std::fs::read_dir(&dir).unwrap().map(Result::unwrap);
        let journal = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("journal-"));
        journal.map(|entry| entry.metadata().unwrap().len()).sum::<u64>() / FILE_BYTES
    };

    // Each open transaction reserves 16 KiB per partition, about 6 MiB in all.
    let producers = ["a", "b", "c", "d"].map(|id| producer(&bootstrap, id));
    for producer in &producers {
        producer.begin_transaction().unwrap();
        for partition in 0..WIDE {
            producer.send(BaseRecord::<(), str>::to("wide").payload("v").partition(partition)).unwrap();
        }
        producer.flush(WAIT_MAX).unwrap();
    }
    wait_until("the journal has grown", || journal_files() > FILES_MAX + 2);

    for producer in producers {
        producer.commit_transaction(WAIT_MAX).unwrap();
    }
    wait_until("the journal has shrunk", || journal_files() <= FILES_MAX);

    broker.kill();
    broker.restart();
    assert_committed(&broker.bootstrap(), "wide", &["v"; 4]);
}
