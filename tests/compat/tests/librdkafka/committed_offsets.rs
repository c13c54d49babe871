//! Committed offsets survive a broker kill and a change of the shard count.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::message::Message;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(60);
const PARTITIONS: i32 = 4;

fn client(broker: &Broker) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", broker.bootstrap());
    config
}

fn member(broker: &Broker, group: &str, overrides: &[(&str, &str)]) -> BaseConsumer {
    let mut config = client(broker);
    config
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.commit", "false")
        .set("session.timeout.ms", "6000");
    for (key, value) in overrides {
        config.set(*key, *value);
    }
    config.create().expect("valid config")
}

fn create_topic(broker: &Broker, name: &str) {
    let admin: AdminClient<DefaultClientContext> = client(broker).create().expect("valid config");
    let topic = NewTopic::new(name, PARTITIONS, TopicReplication::Fixed(1));
    let created = pollster::block_on(admin.create_topics([&topic], &AdminOptions::new()));
    assert!(created.expect("CreateTopics").iter().all(Result::is_ok));
}

fn produce(broker: &Broker, topic: &str, values: std::ops::Range<u32>) {
    let producer: BaseProducer = client(broker).create().expect("valid config");
    for value in values {
        let partition = value as i32 % PARTITIONS;
        let value = value.to_string();
        let record = BaseRecord::<(), str>::to(topic).payload(&value).partition(partition);
        producer.send(record).expect("enqueue record");
    }
    producer.flush(WAIT_MAX).expect("flush");
}

/// Polls `members` until `seen` has `until` distinct values.
fn consume(members: &[&BaseConsumer], seen: &mut BTreeSet<u32>, until: usize) {
    let deadline = Instant::now() + WAIT_MAX;
    while seen.len() < until {
        assert!(Instant::now() < deadline, "timed out after {} of {until} values", seen.len());
        for member in members {
            let Some(message) = member.poll(Duration::from_millis(20)) else { continue };
            let message = message.expect("poll");
            let value = str::from_utf8(message.payload().expect("a value")).expect("UTF-8");
            seen.insert(value.parse().expect("a number"));
        }
    }
}

fn committed(member: &BaseConsumer, topic: &str) -> Vec<Offset> {
    let mut wanted = TopicPartitionList::new();
    wanted.add_partition_range(topic, 0, PARTITIONS - 1);
    let found = member.committed_offsets(wanted, WAIT_MAX).expect("fetch committed offsets");
    found.elements().iter().map(|it| it.offset()).collect()
}

#[test]
fn group_resumes_after_broker_kill() {
    let mut broker = Options::new().cores(2).set("group.initial.rebalance.delay.ms", "100").start_or_external();
    create_topic(&broker, "t");
    produce(&broker, "t", 0..400);
    let mut seen = BTreeSet::new();
    {
        let first = member(&broker, "g", &[]);
        first.subscribe(&["t"]).expect("a subscription");
        consume(&[&first], &mut seen, 400);
        first.commit_consumer_state(CommitMode::Sync).expect("commit");
    }
    produce(&broker, "t", 400..600);
    if broker.is_child_process() {
        broker.kill();
        broker.restart();
    }
    let second = member(&broker, "g", &[]);
    assert_eq!(committed(&second, "t"), vec![Offset::Offset(100); PARTITIONS as usize]);
    second.subscribe(&["t"]).expect("a subscription");
    let mut after = BTreeSet::new();
    consume(&[&second], &mut after, 200);
    assert_eq!(after, (400..600).collect(), "committed records must not be redelivered");
    second.commit_consumer_state(CommitMode::Sync).expect("commit");
    drop(second);
    if broker.is_child_process() {
        broker.kill();
        broker.restart_with_cores(1);
        let third = member(&broker, "g", &[]);
        assert_eq!(committed(&third, "t"), vec![Offset::Offset(150); PARTITIONS as usize]);
        assert!(!broker.stderr().contains("panicked"), "{}", broker.stderr());
    }
}
