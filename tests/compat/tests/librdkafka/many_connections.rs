//! Thousands of concurrent producer and consumer connections: complete delivery and bounded memory per connection.

use std::time::Duration;

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::{Client, WAIT_MAX};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

/// Half of them produce, the others consume.
const CONNECTIONS: usize = 2_000;
const TOPIC: &str = "many";
const PARTITIONS: usize = 40;
/// Requests per producer.
const ROUNDS: usize = 4;
const RECORDS: usize = 2;
const RECORDS_PER_PARTITION: i64 = (CONNECTIONS / 2 / PARTITIONS * ROUNDS * RECORDS) as i64;
/// Number of librdkafka producer/consumer pairs, one per partition.
const LIBRDKAFKA_PAIRS: i32 = 10;
const LIBRDKAFKA_RECORDS: usize = 50;
/// Resident bytes per connection in a debug build, including in-flight data. About twice the typical value.
const MEMORY_PER_CONNECTION_MAX: u64 = 32 << 10;

fn raise_open_files() {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit).expect("setrlimit");
}

fn connect(broker: &Broker) -> Client {
    Client::connect(broker.address()).expect("connect")
}

fn batch(producer: usize, round: usize) -> Vec<u8> {
    let value = format!("{producer}/{round}");
    let mut builder = BatchBuilder::new();
    for _ in 0..RECORDS {
        builder.append(&NewRecord { timestamp: 1, value: Some(value.as_bytes()), ..Default::default() });
    }
    builder.build()
}

/// Sends one batch per client per round.
fn produce(clients: &mut [Client]) {
    for round in 0..ROUNDS {
        for (producer, client) in clients.iter_mut().enumerate() {
            let partition = (producer % PARTITIONS) as i32;
            client.send_produce(TOPIC, partition, Some(&batch(producer, round))).expect("send request");
        }
        for client in clients.iter_mut() {
            let produced = client.receive_produced().expect("response");
            assert!(produced.error.is_none(), "{:?}", produced.error);
        }
    }
}

/// Fetches concurrently until every client has read its whole partition.
fn consume(clients: &mut [Client]) {
    let mut next = vec![0_i64; clients.len()];
    loop {
        let is_behind = |(consumer, _): &(usize, &mut Client)| next[*consumer] < RECORDS_PER_PARTITION;
        let mut waiting: Vec<_> = clients.iter_mut().enumerate().filter(is_behind).collect();
        if waiting.is_empty() {
            return;
        }
        for (consumer, client) in &mut waiting {
            let partition = (*consumer % PARTITIONS) as i32;
            client.send_fetch(TOPIC, partition, next[*consumer], 1 << 20, 500).expect("send request");
        }
        for (consumer, client) in waiting {
            let fetched = client.receive_fetched().expect("response");
            assert!(fetched.error.is_none(), "{:?}", fetched.error);
            for batch in batches(&fetched.records) {
                let batch = batch.expect("valid batch");
                assert_eq!(batch.base_offset(), next[consumer], "in order, without a hole");
                next[consumer] = batch.last_offset() + 1;
            }
        }
    }
}

/// Round-trips records through one partition with librdkafka.
fn librdkafka(bootstrap: &str, partition: i32) {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", bootstrap)
        .set("group.id", "assigned, not joined")
        .set("enable.auto.commit", "false");
    let producer: BaseProducer = config.clone().set("linger.ms", "5").create().expect("a producer");
    let consumer: BaseConsumer = config.create().expect("a consumer");
    let mut assignment = TopicPartitionList::new();
    assignment.add_partition_offset("librdkafka", partition, Offset::Beginning).expect("an offset");
    consumer.assign(&assignment).expect("an assignment");
    for number in 0..LIBRDKAFKA_RECORDS {
        let value = number.to_string();
        let record = BaseRecord::<(), [u8]>::to("librdkafka").partition(partition).payload(value.as_bytes());
        producer.send(record).map_err(|(error, _)| error).expect("enqueue record");
        producer.poll(Duration::ZERO);
    }
    producer.flush(WAIT_MAX).expect("delivered");
    for number in 0..LIBRDKAFKA_RECORDS {
        let message = consumer.poll(WAIT_MAX).expect("a record in time").expect("a record");
        assert_eq!(message.payload(), Some(number.to_string().as_bytes()));
    }
}

#[test]
fn two_thousand_concurrent_connections() {
    raise_open_files();
    let mut broker = Options::new().cores(2).argument("--memory").argument("256M").start();
    let mut first = connect(&broker);
    assert!(first.create_topic(TOPIC, PARTITIONS as i32).expect("response").is_none());
    assert!(first.create_topic("librdkafka", LIBRDKAFKA_PAIRS).expect("response").is_none());
    // Warm up the partitions so that their memory is part of the baseline.
    for partition in 0..PARTITIONS as i32 {
        let fetched = first.fetch(TOPIC, partition, 0, 1 << 20).expect("response");
        assert!(fetched.error.is_none());
    }
    let before = broker.resident_bytes();
    let mut producers: Vec<_> = (0..CONNECTIONS / 2).map(|_| connect(&broker)).collect();
    let mut consumers: Vec<_> = (0..CONNECTIONS / 2).map(|_| connect(&broker)).collect();
    let bootstrap = broker.bootstrap();
    std::thread::scope(|scope| {
        scope.spawn(|| consume(&mut consumers));
        scope.spawn(|| produce(&mut producers));
        for partition in 0..LIBRDKAFKA_PAIRS {
            let bootstrap = &bootstrap;
            scope.spawn(move || librdkafka(bootstrap, partition));
        }
    });
    let per_connection = broker.resident_bytes().saturating_sub(before) / CONNECTIONS as u64;
    println!("{per_connection} bytes for each connection");
    assert!(per_connection <= MEMORY_PER_CONNECTION_MAX, "{per_connection} bytes for each connection");
    drop((producers, consumers));
    assert_eq!(first.fetch(TOPIC, 0, 0, 1 << 20).expect("response").high_watermark, RECORDS_PER_PARTITION);
    assert!(broker.stop().success());
}
