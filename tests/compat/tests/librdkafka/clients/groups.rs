//! Consumer groups with librdkafka: rebalancing, static membership, commits, administration and broker restarts.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options, http_get};
use corelog_tests::harness::{report_if_stalled, wait_until};
use rdkafka::admin::{AdminClient, AdminOptions};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::groups::GroupList;
use rdkafka::message::Message;
use rdkafka::statistics::Statistics;
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use super::{Record, WAIT_MAX, block_on, client_config, create_topic, new_topic_name, produce};

const PARTITIONS: i32 = 4;

/// Long enough for a busy machine; nothing here waits for it.
const SESSION_TIMEOUT_MS: u32 = 20_000;

/// Assignment and statistics captured from librdkafka's callbacks.
#[derive(Default)]
struct MemberContext {
    partitions: Mutex<BTreeSet<i32>>,
    statistics: Mutex<Option<Statistics>>,
}

impl ClientContext for MemberContext {
    fn stats(&self, statistics: Statistics) {
        *self.statistics.lock().expect("not poisoned") = Some(statistics);
    }
}

impl ConsumerContext for MemberContext {
    fn pre_rebalance(&self, _: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        let mut partitions = self.partitions.lock().expect("not poisoned");
        let numbers = |list: &TopicPartitionList| -> Vec<i32> {
            list.elements().iter().map(rdkafka::topic_partition_list::TopicPartitionListElem::partition).collect()
        };
        match rebalance {
            Rebalance::Assign(assigned) => partitions.extend(numbers(assigned)),
            Rebalance::Revoke(revoked) => numbers(revoked).iter().for_each(|revoked| _ = partitions.remove(revoked)),
            Rebalance::Error(error) => panic!("{error}"),
        }
    }
}

/// A group member that commits synchronously after each record.
struct Member {
    consumer: BaseConsumer<MemberContext>,
    /// Partition and offset of each consumed record.
    read: Vec<(i32, i64)>,
}

impl Member {
    fn join(broker: &Broker, topic: &str, settings: &[(&str, &str)]) -> Self {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", broker.bootstrap())
            .set("group.id", topic)
            .set("enable.auto.commit", "false")
            .set("auto.offset.reset", "earliest")
            .set("session.timeout.ms", SESSION_TIMEOUT_MS.to_string())
            .set("heartbeat.interval.ms", "300")
            .set("statistics.interval.ms", "300");
        for (name, value) in settings {
            config.set(*name, *value);
        }
        let consumer: BaseConsumer<MemberContext> =
            config.create_with_context(MemberContext::default()).expect("valid config");
        consumer.subscribe(&[topic]).expect("subscribe");
        Self { consumer, read: Vec::new() }
    }

    /// Consumes at most one record. Ignores commit failures caused by a rebalance.
    fn poll(&mut self) -> Result<(), KafkaError> {
        match self.consumer.poll(Duration::from_millis(50)) {
            None => Ok(()),
            Some(Ok(message)) => {
                self.read.push((message.partition(), message.offset()));
                let start = Instant::now();
                let result = self.consumer.commit_message(&message, CommitMode::Sync);
                report_if_stalled("OffsetCommit", start);
                match result {
                    // The partition's next owner reads the record again.
                    Err(KafkaError::ConsumerCommit(
                        RDKafkaErrorCode::RebalanceInProgress
                        | RDKafkaErrorCode::IllegalGeneration
                        | RDKafkaErrorCode::UnknownMemberId,
                    )) => Ok(()),
                    committed => committed,
                }
            }
            Some(Err(error)) => Err(error),
        }
    }

    fn assignment(&self) -> BTreeSet<i32> {
        self.consumer.context().partitions.lock().expect("not poisoned").clone()
    }

    fn statistics(&self) -> Option<Statistics> {
        self.consumer.context().statistics.lock().expect("not poisoned").clone()
    }
}

#[track_caller]
fn poll_until(members: &mut [&mut Member], condition: impl Fn(&[&mut Member]) -> bool) {
    let mut deadline = Instant::now() + 2 * WAIT_MAX;
    let mut read = distinct(members);
    while !condition(members) {
        // Each record costs an fsync, so only a lack of progress times out.
        if std::mem::replace(&mut read, distinct(members)) < read {
            deadline = Instant::now() + 2 * WAIT_MAX;
        }
        let state = || members.iter().map(|member| (member.assignment(), member.read.len())).collect::<Vec<_>>();
        assert!(Instant::now() < deadline, "timed out: {:?}", state());
        for member in members.iter_mut() {
            member.poll().expect("a record or nothing");
        }
    }
}

/// Produces `count` records to each partition.
fn write(broker: &Broker, topic: &str, count: usize) {
    let records: Vec<Record> = (0..PARTITIONS)
        .flat_map(|partition| (0..count).map(move |_| Record { partition, ..Record::new(None, Some(b"value")) }))
        .collect();
    produce(&client_config(broker), topic, &records);
}

fn new_topic(broker: &Broker, label: &str) -> String {
    let topic = new_topic_name(label);
    create_topic(broker, &topic, PARTITIONS).expect("created");
    topic
}

fn distinct(members: &[&mut Member]) -> usize {
    members.iter().flat_map(|member| &member.read).collect::<BTreeSet<_>>().len()
}

/// Starts a broker with a short initial rebalance delay.
fn quick_broker() -> Broker {
    let options = Options::new().set("offsets.commit.timeout.ms", "60000");
    options.set("group.initial.rebalance.delay.ms", "100").start_or_external()
}

fn check_rebalances(strategy: &str) {
    let broker = quick_broker();
    let topic = new_topic(&broker, strategy);
    let settings = [("partition.assignment.strategy", strategy)];
    write(&broker, &topic, 25);
    let mut first = Member::join(&broker, &topic, &settings);
    poll_until(&mut [&mut first], |members| members[0].read.len() == 100);
    assert_eq!(first.assignment(), (0..PARTITIONS).collect());

    let mut second = Member::join(&broker, &topic, &settings);
    let balanced = |members: &[&mut Member]| members.iter().all(|member| member.assignment().len() == 2);
    poll_until(&mut [&mut first, &mut second], balanced);
    assert!(first.assignment().is_disjoint(&second.assignment()));
    write(&broker, &topic, 25);
    poll_until(&mut [&mut first, &mut second], |members| distinct(members) == 200);
    assert!(first.read.len() > 100 && !second.read.is_empty(), "both read");

    drop(second);
    poll_until(&mut [&mut first], |members| members[0].assignment().len() == 4);
    write(&broker, &topic, 5);
    let steady = |member: &Member| {
        let info = member.statistics().and_then(|statistics| statistics.cgrp);
        info.is_some_and(|group| group.state == "up" && group.join_state == "steady" && group.assignment_size == 4)
    };
    poll_until(&mut [&mut first], |members| {
        members[0].read.iter().any(|(_, offset)| *offset == 54) && steady(members[0])
    });
    poll_until(&mut [&mut first], |members| {
        (0..PARTITIONS).all(|partition| members[0].read.contains(&(partition, 54)))
    });
    let info = first.statistics().and_then(|statistics| statistics.cgrp).expect("group membership");
    assert!(info.rebalance_cnt >= 3, "{info:?}");
    drop(first);

    write(&broker, &topic, 5);
    let mut later = Member::join(&broker, &topic, &settings);
    poll_until(&mut [&mut later], |members| members[0].read.len() >= 20);
    let expected: BTreeSet<_> = (0..PARTITIONS).flat_map(|partition| (55..60).map(move |at| (partition, at))).collect();
    assert_eq!(later.read.iter().copied().collect::<BTreeSet<_>>(), expected, "must resume at the committed offsets");
    assert_eq!(later.read.len(), 20, "duplicate records");
}

#[test]
fn range_rebalance() {
    check_rebalances("range");
}

#[test]
fn roundrobin_rebalance() {
    check_rebalances("roundrobin");
}

#[test]
fn cooperative_sticky_rebalance() {
    check_rebalances("cooperative-sticky");
}

#[test]
fn static_member_keeps_assignment() {
    let broker = quick_broker();
    let topic = new_topic(&broker, "static");
    write(&broker, &topic, 5);
    let join = |name| Member::join(&broker, &topic, &[("group.instance.id", name)]);
    let mut one = join("one");
    let mut two = join("two");
    poll_until(&mut [&mut one, &mut two], |members| {
        distinct(members) == 20 && members.iter().all(|member| member.assignment().len() == 2)
    });
    let previous_assignment = one.assignment();
    let rebalances = rebalances(&mut two);
    drop(one);
    let mut again = join("one");
    poll_until(&mut [&mut again, &mut two], |members| members[0].assignment().len() == 2);
    assert_eq!(again.assignment(), previous_assignment);
    let before = two.read.len();
    write(&broker, &topic, 5);
    poll_until(&mut [&mut again, &mut two], |members| {
        members[0].read.len() >= 10 && members[1].read.len() >= before + 10
    });
    assert_eq!(self::rebalances(&mut two), rebalances, "unexpected rebalance");

    // A new member with the same instance ID fences the old one.
    let mut other = join("one");
    poll_until(&mut [&mut other, &mut two], |members| members[0].assignment().len() == 2);
    let deadline = Instant::now() + WAIT_MAX;
    let fenced = loop {
        assert!(Instant::now() < deadline, "member was not fenced");
        if let Err(error) = again.poll() {
            break error;
        }
    };
    let code = fenced.rdkafka_error_code();
    assert!(matches!(code, Some(RDKafkaErrorCode::Fatal | RDKafkaErrorCode::FencedInstanceId)), "{fenced}");
}

/// librdkafka clears its member id when its session times out, and sends heartbeats without one until it is polled.
/// Kafka 4.4.0 fences such a member (`findings/librdkafka-static-member-outage.sh`).
#[test]
fn static_member_survives_outage_longer_than_its_session() {
    let mut broker = Options::new()
        .set("group.min.session.timeout.ms", "1000")
        .set("group.initial.rebalance.delay.ms", "100")
        .metrics()
        .start();
    let topic = new_topic(&broker, "outage");
    let settings = [("group.instance.id", "one"), ("session.timeout.ms", "3000"), ("reconnect.backoff.max.ms", "200")];
    let mut member = Member::join(&broker, &topic, &settings);
    poll_until(&mut [&mut member], |members| members[0].assignment().len() == 4);

    let address = broker.address();
    broker.kill();
    wait_until("the session times out", || member.consumer.assignment_lost());
    broker.restart_at(address);
    wait_until("a heartbeat is rejected", || {
        let metrics = http_get(broker.metrics(), "/metrics").expect("metrics");
        assert_eq!(member.consumer.client().fatal_error(), None);
        metrics.contains("request=\"Heartbeat\",error=\"UNKNOWN_MEMBER_ID\"")
    });

    write(&broker, &topic, 1);
    wait_until("the member consumes again", || {
        // Reports the lost connections first.
        let _ = member.poll();
        assert_eq!(member.consumer.client().fatal_error(), None);
        distinct(&[&mut member]) == 4
    });
}

/// Waits for fresh statistics and returns the rebalance count.
fn rebalances(member: &mut Member) -> i64 {
    let before = member.statistics().map_or(0, |statistics| statistics.ts);
    poll_until(&mut [member], |members| {
        members[0].statistics().is_some_and(|info| info.ts > before && info.cgrp.is_some())
    });
    member.statistics().and_then(|info| info.cgrp).expect("group membership").rebalance_cnt
}

#[test]
fn groups_are_described_and_deleted() {
    let broker = quick_broker();
    let topic = new_topic(&broker, "described");
    write(&broker, &topic, 1);
    let mut member = Member::join(&broker, &topic, &[("client.id", "described")]);
    poll_until(&mut [&mut member], |members| members[0].read.len() == 4);
    let list =
        |group: Option<&str>| -> GroupList { member.consumer.fetch_group_list(group, WAIT_MAX).expect("response") };
    let described = list(Some(&topic));
    let group = &described.groups()[0];
    assert_eq!((group.name(), group.state(), group.protocol_type()), (topic.as_str(), "Stable", "consumer"));
    assert_eq!(group.protocol(), "range");
    let info = &group.members()[0];
    assert_eq!((info.client_id(), info.client_host()), ("described", "/127.0.0.1"));
    assert!(info.id().starts_with("described-") && info.metadata().is_some() && info.assignment().is_some());
    assert!(list(None).groups().iter().any(|group| group.name() == topic), "group is listed");

    let admin: AdminClient<DefaultClientContext> = client_config(&broker).create().expect("valid config");
    let delete = || block_on(admin.delete_groups(&[&topic], &AdminOptions::new())).expect("response").remove(0);
    assert_eq!(delete().map_err(|(_, code)| code), Err(RDKafkaErrorCode::NonEmptyGroup));
    drop(member);
    assert_eq!(delete(), Ok(topic.clone()));
    assert_eq!(delete().map_err(|(_, code)| code), Err(RDKafkaErrorCode::GroupIdNotFound));
}

#[test]
fn commit_without_membership() {
    let broker = quick_broker();
    let topic = new_topic(&broker, "no-member");
    write(&broker, &topic, 3);
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", &topic)
        .create()
        .expect("valid config");
    let mut offsets = TopicPartitionList::new();
    for partition in 0..PARTITIONS {
        offsets.add_partition_offset(&topic, partition, Offset::Offset(i64::from(partition))).expect("valid offset");
    }
    let last = offsets.elements().len() - 1;
    offsets.elements()[last].set_metadata("kept as it was sent");
    consumer.commit(&offsets, CommitMode::Sync).expect("committed");
    let committed = consumer.committed_offsets(offsets.clone(), WAIT_MAX).expect("response");
    assert_eq!(committed, offsets);
    assert_eq!(committed.elements()[last].metadata(), "kept as it was sent");
}

#[test]
fn group_survives_broker_kill() {
    let mut broker = Options::new().set("group.initial.rebalance.delay.ms", "100").start();
    let topic = new_topic(&broker, "killed");
    write(&broker, &topic, 10);
    let mut first = Member::join(&broker, &topic, &[]);
    let mut second = Member::join(&broker, &topic, &[]);
    poll_until(&mut [&mut first, &mut second], |members| {
        distinct(members) == 40 && members.iter().all(|member| member.assignment().len() == 2)
    });
    for round in 1..=2 {
        broker.kill();
        broker.restart_at(broker.address());
        write(&broker, &topic, 10);
        let deadline = Instant::now() + 2 * WAIT_MAX;
        while distinct(&[&mut first, &mut second]) < 40 * (round + 1) {
            assert!(Instant::now() < deadline, "{} and {} read", first.read.len(), second.read.len());
            for member in [&mut first, &mut second] {
                // Transient errors are expected while the client reconnects.
                let _ = member.poll();
            }
        }
    }
    let mut query = TopicPartitionList::new();
    query.add_partition_range(&topic, 0, PARTITIONS - 1);
    let committed = first.consumer.committed_offsets(query, WAIT_MAX).expect("response");
    assert!(committed.elements().iter().all(|one| one.offset() == Offset::Offset(30)), "{committed:?}");
}
