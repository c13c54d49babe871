//! Interoperability of Corelog's client and CLI with librdkafka: records, partitioning, mixed groups and broker
//! restarts.
//!
//! Topic names are unique so that the tests can also run against an external broker.

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::ControlFlow;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_client::admin::{self, NewTopic};
use corelog_client::client::ClientConfig as CorelogConfig;
use corelog_client::consumer::{Fetched, Position, ReadEvent};
use corelog_client::driver::Driver;
use corelog_client::group_member::assignor::Assignor;
use corelog_client::group_member::{GroupConfig, GroupEvent};
use corelog_client::offsets::offsets;
use corelog_client::producer::{Acks, EnqueueError};
use corelog_tests::harness::broker::{Broker, Options, binary};
use corelog_tests::harness::take_stall_notices;
use corelog_wire::compression::Compression;
use corelog_wire::record_batch::NewRecord;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use rdkafka::{Offset, TopicPartitionList};

const WAIT_MAX: Duration = Duration::from_secs(60);

const PARTITIONS: i32 = 5;

fn now_ms() -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock after 1970").as_millis())
        .expect("in range")
}

fn new_topic_name(label: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let since = now_ms();
    format!("interop-{label}-{since}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Runs the CLI against `broker` and returns its stdout.
fn corelog(broker: &Broker, arguments: &[&str], input: &[u8]) -> String {
    let mut child = Command::new(binary())
        .args(arguments)
        .env("CORELOG_BOOTSTRAP", broker.bootstrap())
        .env_remove("RUST_LOG")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("spawn the CLI");
    child.stdin.take().expect("piped").write_all(input).expect("write");
    let output = child.wait_with_output().expect("process exit");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && take_stall_notices(&stderr).is_empty(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// A record as librdkafka saw it: partition, key, value, headers.
type ConsumedRecord = (i32, Option<String>, Option<String>, Vec<(String, Option<String>)>);

/// Reads all partitions of a topic to their ends with librdkafka; offsets must have no gap.
fn read_with_librdkafka(broker: &Broker, topic: &str, partitions: i32) -> Vec<ConsumedRecord> {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", "not-a-group")
        .set("enable.auto.commit", "false")
        .set("enable.partition.eof", "true")
        .set("check.crcs", "true")
        .create()
        .expect("valid config");
    let mut assignment = TopicPartitionList::new();
    for partition in 0..partitions {
        assignment.add_partition_offset(topic, partition, Offset::Beginning).expect("valid offset");
    }
    consumer.assign(&assignment).expect("an assignment");
    let deadline = Instant::now() + WAIT_MAX;
    let mut ended = 0;
    let mut seen = Vec::new();
    let mut next: BTreeMap<i32, i64> = BTreeMap::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    while ended < partitions {
        assert!(Instant::now() < deadline, "timed out reading {topic} after {} records", seen.len());
        match consumer.poll(Duration::from_secs(1)) {
            None => {}
            Some(Ok(message)) => {
                let expected = next.entry(message.partition()).or_default();
                assert_eq!(message.offset(), *expected);
                *expected += 1;
                let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
                let headers = headers.map(|header| (header.key.to_owned(), header.value.map(text))).collect();
                seen.push((message.partition(), message.key().map(text), message.payload().map(text), headers));
            }
            Some(Err(KafkaError::PartitionEOF(_))) => ended += 1,
            Some(Err(error)) => panic!("{topic}: {error}"),
        }
    }
    seen
}

/// Produces with librdkafka, using the Java-compatible partitioner.
fn write_with_librdkafka(broker: &Broker, topic: &str, codec: &str, records: &[(Option<&str>, Option<&str>)]) {
    let producer: BaseProducer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("partitioner", "murmur2_random")
        .set("compression.type", codec)
        .set("linger.ms", "20")
        .create()
        .expect("valid config");
    for (key, value) in records {
        let headers = OwnedHeaders::new()
            .insert(Header { key: "codec", value: Some(codec) })
            .insert(Header { key: "none", value: None::<&str> });
        let mut record: BaseRecord<'_, str, str> = BaseRecord::to(topic).headers(headers);
        record.key = *key;
        record.payload = *value;
        producer.send(record).map_err(|(error, _)| error).expect("enqueue record");
    }
    producer.flush(WAIT_MAX).expect("flush");
}

fn driver(broker: &Broker, change: impl FnOnce(&mut CorelogConfig)) -> Driver {
    let mut config = CorelogConfig::new(vec![broker.bootstrap().parse().expect("an address")]);
    change(&mut config);
    let mut driver = Driver::new(config);
    driver.connect(WAIT_MAX).expect("connect");
    driver
}

fn create_topic(driver: &mut Driver, topic: &str, partitions: i32) {
    let new = NewTopic { name: topic.to_owned(), partitions: Some(partitions), ..Default::default() };
    let response = driver.call(admin::create_topics(vec![new], false)).expect("response");
    let created = admin::decode_create_topics(&response).expect("decode response");
    assert_eq!((created.len(), created[0].result.clone()), (1, Ok(())));
}

/// Reads a topic to its end: values by partition.
fn read(driver: &mut Driver, topic: &str, partitions: i32) -> BTreeMap<i32, Vec<String>> {
    let all: Vec<i32> = (0..partitions).collect();
    let ends = offsets(driver, topic, &all, Position::End, true, WAIT_MAX).expect("the ends are known");
    let (client, _) = driver.client_mut();
    all.iter().for_each(|partition| client.assign(topic, *partition, Position::Beginning));
    let mut left = ends.iter().filter(|(_, end)| **end > 0).count();
    let mut values: BTreeMap<i32, Vec<String>> = BTreeMap::new();
    let deadline = Instant::now() + WAIT_MAX;
    while left > 0 {
        assert!(Instant::now() < deadline, "timed out reading {topic}");
        match driver.client_mut().0.take_read() {
            None => driver.poll(Duration::from_secs(1)),
            Some(ReadEvent::Failed { error, .. }) => panic!("{topic}: {error}"),
            Some(ReadEvent::Fetched(fetched)) => {
                let values = values.entry(fetched.partition).or_default();
                let before = values.len() as i64;
                let _ = fetched
                    .records(|record| {
                        let Fetched { partition, from, log_start, .. } = &fetched;
                        let place = format!("partition {partition}, read from {from}, log start {log_start}");
                        assert_eq!(record.offset, values.len() as i64, "{place}");
                        values.push(String::from_utf8(record.value.expect("a value").to_vec()).expect("UTF-8"));
                        ControlFlow::<()>::Continue(())
                    })
                    .expect("valid batch");
                let end = ends[&fetched.partition];
                left -= usize::from(before < end && values.len() as i64 >= end);
            }
        }
    }
    values
}

#[test]
fn librdkafka_reads_cli_records() {
    let broker = Options::new().start_or_external();
    let lines: String = (0..2000).map(|number| format!("key-{}:value {number}\n", number % 37)).collect();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = new_topic_name(codec);
        corelog(&broker, &["topic", "create", &topic, "--partitions", &PARTITIONS.to_string()], b"");
        let arguments = ["produce", &topic, "-k", ":", "-z", codec, "-H", "from=corelog", "-H", "empty="];
        corelog(&broker, &arguments, lines.as_bytes());
        let mut seen = read_with_librdkafka(&broker, &topic, PARTITIONS);
        let number =
            |seen: &ConsumedRecord| seen.2.as_ref().and_then(|value| value.strip_prefix("value ")?.parse::<u32>().ok());
        seen.sort_by_key(|seen| number(seen).expect("a number"));
        assert_eq!(seen.len(), 2000, "{codec}");
        let headers = [("from", "corelog"), ("empty", "")].map(|(key, value)| (key.to_owned(), Some(value.to_owned())));
        for (index, (_, key, value, actual_headers)) in seen.iter().enumerate() {
            assert_eq!((key, value), (&Some(format!("key-{}", index % 37)), &Some(format!("value {index}"))));
            assert_eq!(actual_headers, &headers);
        }
    }
}

#[test]
fn partitioner_matches_librdkafka() {
    let broker = Options::new().start_or_external();
    let keys: Vec<String> = (0..500).map(|number| format!("{}{number}", "k".repeat(number % 9))).collect();
    let ours = new_topic_name("keys");
    let theirs = new_topic_name("keys");
    for topic in [&ours, &theirs] {
        corelog(&broker, &["topic", "create", topic, "--partitions", &PARTITIONS.to_string()], b"");
    }
    let lines: String = keys.iter().map(|key| format!("{key}=v\n")).collect();
    corelog(&broker, &["produce", &ours, "--key-separator", "="], lines.as_bytes());
    let records: Vec<_> = keys.iter().map(|key| (Some(key.as_str()), Some("v"))).collect();
    write_with_librdkafka(&broker, &theirs, "none", &records);
    let placements = |topic: &str| {
        let mut placements: Vec<_> = read_with_librdkafka(&broker, topic, PARTITIONS)
            .into_iter()
            .map(|(partition, key, ..)| (key, partition))
            .collect();
        placements.sort();
        placements
    };
    let ours = placements(&ours);
    assert_eq!(ours.len(), keys.len());
    assert_eq!(ours, placements(&theirs));
}

#[test]
fn cli_reads_librdkafka_records() {
    let broker = Options::new().start_or_external();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let topic = new_topic_name(codec);
        corelog(&broker, &["topic", "create", &topic], b"");
        let values: Vec<String> = (0..1500).map(|number| format!("value {number}")).collect();
        let mut records: Vec<_> = values.iter().map(|value| (Some("k"), Some(value.as_str()))).collect();
        records.extend([(None, Some("no key")), (Some("no value"), None), (None, None)]);
        write_with_librdkafka(&broker, &topic, codec, &records);
        let read = corelog(&broker, &["consume", &topic, "--exit", "--format", "%o %K %k %S %s %h\n"], b"");
        let length = |text: Option<&str>| text.map_or(-1, |text| text.len() as i64);
        let line = |(offset, (key, value)): (usize, &(Option<&str>, Option<&str>))| {
            let k = key.unwrap_or("");
            let v = value.unwrap_or("");
            format!("{offset} {} {k} {} {v} codec={codec},none=NULL\n", length(*key), length(*value))
        };
        assert_eq!(read, records.iter().enumerate().map(line).collect::<String>(), "{codec}");
    }
}

#[test]
fn round_trip_all_acks_and_codecs() {
    let broker = Options::new().start_or_external();
    for (acks, idempotent) in [(Acks::All, true), (Acks::All, false), (Acks::Leader, false), (Acks::None, false)] {
        for compression in Compression::ALL {
            let mut driver = driver(&broker, |config| {
                config.producer.acks = acks;
                config.producer.idempotent = idempotent;
                config.producer.compression = compression;
                config.producer.batch_bytes = 2000;
            });
            let topic = new_topic_name("acks");
            create_topic(&mut driver, &topic, 2);
            let began = Instant::now();
            let written = write(&mut driver, &topic, 2, 0..1000, |_, _| {});
            assert_eq!(written, 1000);
            assert!(began.elapsed() < WAIT_MAX / 2, "flush must not wait for a response with acks=0");
            let deadline = Instant::now() + WAIT_MAX;
            let read = loop {
                // With acks=0 the records may not be appended yet.
                let read = read(&mut driver, &topic, 2);
                if acks != Acks::None || read.values().map(Vec::len).sum::<usize>() == 1000 {
                    break read;
                }
                assert!(Instant::now() < deadline, "timed out waiting for records");
            };
            for (partition, values) in read {
                let expected = (0..1000).filter(|number| number % 2 == partition).map(|number| number.to_string());
                assert!(values.into_iter().eq(expected), "{acks:?} {compression}");
            }
        }
    }
}

/// Produces each number to partition `number % partitions`, calling `before` first. Returns the delivered count.
fn write(
    driver: &mut Driver,
    topic: &str,
    partitions: i32,
    numbers: std::ops::Range<i32>,
    mut before: impl FnMut(i32, &mut Driver),
) -> usize {
    let (client, _) = driver.client_mut();
    client.track_topic(topic);
    let mut delivered = 0;
    let mut take = |driver: &mut Driver| {
        while let Some(delivery) = driver.client_mut().0.take_delivery() {
            delivery.result.expect("delivered");
            delivered += delivery.tokens.len();
        }
    };
    for number in numbers {
        before(number, driver);
        let value = number.to_string();
        // A current timestamp keeps retention from deleting the record.
        let record = NewRecord { timestamp: now_ms(), value: Some(value.as_bytes()), ..Default::default() };
        loop {
            let (client, now) = driver.client_mut();
            match client.produce(now, topic, Some(number % partitions), &record, number as u64) {
                Ok(()) => break,
                Err(EnqueueError::UnknownPartition) => panic!("{topic} has {partitions} partitions"),
                Err(EnqueueError::Full | EnqueueError::MetadataUnavailable) => driver.poll(Duration::from_millis(50)),
            }
            take(driver);
        }
        if number % 50 == 0 {
            driver.poll(Duration::ZERO);
        }
        take(driver);
    }
    driver.client_mut().0.set_flushing(true);
    let deadline = Instant::now() + WAIT_MAX;
    while !driver.client().is_drained() {
        assert!(Instant::now() < deadline, "not delivered in time");
        driver.poll(WAIT_MAX);
        take(driver);
    }
    driver.client_mut().0.set_flushing(false);
    delivered
}

#[test]
fn idempotent_producer_survives_broker_kill() {
    const NUMBERS: i32 = 20_000;
    let mut broker = Broker::start();
    let address = broker.address();
    let mut driver = driver(&broker, |config| {
        config.producer.linger = Duration::ZERO;
        config.producer.batch_bytes = 500;
    });
    let topic = new_topic_name("killed");
    create_topic(&mut driver, &topic, 4);
    let mut kills = 0;
    let written = write(&mut driver, &topic, 4, 0..NUMBERS, |number, _| {
        if number > 0 && number % 5000 == 0 {
            broker.kill();
            broker.restart_at(address);
            kills += 1;
        }
    });
    assert_eq!((written, kills), (NUMBERS as usize, 3));
    let read = read(&mut driver, &topic, 4);
    for (partition, values) in read {
        let expected = (0..NUMBERS).filter(|number| number % 4 == partition).map(|number| number.to_string());
        assert!(values.into_iter().eq(expected), "partition {partition}");
    }
}

#[test]
fn consumer_reconnects_after_restart() {
    let mut broker = Broker::start();
    let address = broker.address();
    let mut writer = driver(&broker, |_| {});
    let topic = new_topic_name("restarted");
    create_topic(&mut writer, &topic, 1);
    let mut reader = driver(&broker, |_| {});
    reader.client_mut().0.assign(&topic, 0, Position::Beginning);
    let mut seen = Vec::new();
    for round in 0..3 {
        write(&mut writer, &topic, 1, round * 10..round * 10 + 10, |_, _| {});
        let deadline = Instant::now() + WAIT_MAX;
        while seen.len() < 10 * (round as usize + 1) {
            assert!(Instant::now() < deadline, "nothing more is read: {seen:?}");
            match reader.client_mut().0.take_read() {
                None => reader.poll(Duration::from_secs(1)),
                Some(ReadEvent::Failed { error, .. }) => panic!("{error}"),
                Some(ReadEvent::Fetched(fetched)) => {
                    let _ = fetched
                        .records(|record| {
                            seen.push(String::from_utf8(record.value.expect("a value").to_vec()).expect("UTF-8"));
                            ControlFlow::<()>::Continue(())
                        })
                        .expect("valid batch");
                }
            }
        }
        if round == 0 {
            broker.kill();
        } else {
            assert!(broker.stop().success());
        }
        broker.restart_at(address);
    }
    assert!(seen.into_iter().eq((0..30).map(|number| number.to_string())));
}

/// A group member that uses Corelog's client.
struct Member {
    driver: Driver,
    seen: Vec<i32>,
}

impl Member {
    fn join(broker: &Broker, group: &str, topic: &str, assignors: &[Assignor]) -> Self {
        let mut driver = driver(broker, |_| {});
        let mut config = GroupConfig::new(group, vec![topic.to_owned()]);
        config.assignors = assignors.to_vec();
        config.session_timeout = Duration::from_secs(20);
        config.heartbeat_interval = Duration::from_millis(200);
        config.commit_interval = Some(Duration::from_millis(500));
        driver.client_mut().0.join_group(config);
        Self { driver, seen: Vec::new() }
    }

    fn poll(&mut self) {
        while let Some(event) = self.driver.client_mut().0.take_group_event() {
            assert!(!matches!(event, GroupEvent::Failed(_) | GroupEvent::CommitFailed(_)), "{event:?}");
        }
        while let Some(event) = self.driver.client_mut().0.take_read() {
            let ReadEvent::Fetched(fetched) = event else { panic!("{event:?}") };
            let _ = fetched
                .records(|record| {
                    self.seen.push(number(record.value.expect("a value")));
                    ControlFlow::<()>::Continue(())
                })
                .expect("valid batch");
            let client = self.driver.client_mut().0;
            client.mark_consumed(&fetched.topic, fetched.partition, fetched.next, fetched.leader_epoch);
        }
        self.driver.poll(Duration::from_millis(10));
    }

    /// Returns the assignment, which is empty during a rebalance.
    fn partitions(&self) -> Vec<i32> {
        let client = self.driver.client();
        let partitions = client.group_partitions().map(|(_, partition)| *partition);
        if client.is_group_stable() { partitions.collect() } else { Vec::new() }
    }

    fn leave(mut self) -> Vec<i32> {
        let (client, now) = self.driver.client_mut();
        client.leave_group(now, WAIT_MAX);
        let left = self.driver.until(WAIT_MAX, |client| client.is_out_of_group().then_some(()));
        assert!(left.is_some(), "timed out leaving the group");
        self.poll();
        self.seen
    }
}

fn number(value: &[u8]) -> i32 {
    std::str::from_utf8(value).expect("UTF-8").parse().expect("a number")
}

fn join_librdkafka(broker: &Broker, group: &str, topic: &str, assignor: Assignor) -> BaseConsumer {
    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", broker.bootstrap())
        .set("group.id", group)
        .set("partition.assignment.strategy", assignor.name())
        .set("auto.offset.reset", "earliest")
        .set("session.timeout.ms", "6000")
        .set("heartbeat.interval.ms", "200")
        .set("auto.commit.interval.ms", "500")
        .create()
        .expect("valid config");
    consumer.subscribe(&[topic]).expect("a subscription");
    consumer
}

/// Drains the available records.
fn poll_librdkafka(consumer: &BaseConsumer, seen: &mut Vec<i32>) {
    while let Some(message) = consumer.poll(Duration::from_millis(5)) {
        seen.push(number(message.expect("a record").payload().expect("a value")));
    }
}

fn partitions_of_librdkafka(consumer: &BaseConsumer) -> Vec<i32> {
    let assignment = consumer.assignment().expect("group membership");
    assignment.elements().iter().map(rdkafka::topic_partition_list::TopicPartitionListElem::partition).collect()
}

/// Calls `done` until it returns `true`. Panics on timeout.
fn poll_until(label: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !done() {
        assert!(Instant::now() < deadline, "timed out after {WAIT_MAX:?}: {label}");
    }
}

/// Whether the assignments are non-empty, disjoint and cover all partitions.
fn is_complete_assignment(parts: &[Vec<i32>], partitions: i32) -> bool {
    let mut all: Vec<i32> = parts.iter().flatten().copied().collect();
    all.sort_unstable();
    parts.iter().all(|part| !part.is_empty()) && all.into_iter().eq(0..partitions)
}

fn has_all(seen: &[&[i32]], numbers: i32) -> bool {
    let all: std::collections::BTreeSet<i32> = seen.iter().flat_map(|seen| seen.iter().copied()).collect();
    all.len() == numbers as usize
}

#[test]
fn mixed_group_rebalances() {
    const GROUP_PARTITIONS: i32 = 6;
    let broker = Options::new().start_or_external();
    for assignor in Assignor::ALL {
        let topic = new_topic_name("mixed");
        let group = new_topic_name("mixed");
        let mut writer = driver(&broker, |_| {});
        create_topic(&mut writer, &topic, GROUP_PARTITIONS);
        write(&mut writer, &topic, GROUP_PARTITIONS, 0..600, |_, _| {});
        let mut ours = Member::join(&broker, &group, &topic, &[assignor]);
        let theirs = join_librdkafka(&broker, &group, &topic, assignor);
        let mut seen = Vec::new();
        poll_until("both have partitions", || {
            ours.poll();
            poll_librdkafka(&theirs, &mut seen);
            is_complete_assignment(&[ours.partitions(), partitions_of_librdkafka(&theirs)], GROUP_PARTITIONS)
        });
        write(&mut writer, &topic, GROUP_PARTITIONS, 600..1200, |_, _| {});
        poll_until("both together have read everything", || {
            ours.poll();
            poll_librdkafka(&theirs, &mut seen);
            has_all(&[&ours.seen, &seen], 1200)
        });
        // The librdkafka member leaves, and ours resumes from its offsets.
        theirs.unsubscribe();
        poll_until("ours has all partitions", || {
            ours.poll();
            poll_librdkafka(&theirs, &mut seen);
            is_complete_assignment(&[ours.partitions()], GROUP_PARTITIONS)
        });
        drop(theirs);
        write(&mut writer, &topic, GROUP_PARTITIONS, 1200..1300, |_, _| {});
        poll_until("our member has caught up", || {
            ours.poll();
            has_all(&[&ours.seen, &seen], 1300)
        });
        // A new librdkafka member joins, then ours leaves.
        let theirs = join_librdkafka(&broker, &group, &topic, assignor);
        poll_until("the new one has partitions", || {
            ours.poll();
            poll_librdkafka(&theirs, &mut seen);
            is_complete_assignment(&[ours.partitions(), partitions_of_librdkafka(&theirs)], GROUP_PARTITIONS)
        });
        let ours = ours.leave();
        poll_until("theirs has all partitions", || {
            poll_librdkafka(&theirs, &mut seen);
            is_complete_assignment(&[partitions_of_librdkafka(&theirs)], GROUP_PARTITIONS)
        });
        write(&mut writer, &topic, GROUP_PARTITIONS, 1300..1400, |_, _| {});
        poll_until("librdkafka has caught up", || {
            poll_librdkafka(&theirs, &mut seen);
            has_all(&[&ours, &seen], 1400)
        });
    }
}

#[test]
fn graceful_rebalances_deliver_exactly_once() {
    const GROUP_PARTITIONS: i32 = 5;
    let broker = Options::new().start_or_external();
    for assignors in [&[Assignor::Range][..], &[Assignor::RoundRobin], &[Assignor::CooperativeSticky], &Assignor::ALL] {
        let topic = new_topic_name("ours");
        let group = new_topic_name("ours");
        let mut writer = driver(&broker, |_| {});
        create_topic(&mut writer, &topic, GROUP_PARTITIONS);
        write(&mut writer, &topic, GROUP_PARTITIONS, 0..500, |_, _| {});
        let mut one = Member::join(&broker, &group, &topic, assignors);
        let mut two = Member::join(&broker, &group, &topic, assignors);
        poll_until("two members are assigned", || {
            one.poll();
            two.poll();
            is_complete_assignment(&[one.partitions(), two.partitions()], GROUP_PARTITIONS)
        });
        let mut three = Member::join(&broker, &group, &topic, assignors);
        write(&mut writer, &topic, GROUP_PARTITIONS, 500..1000, |_, _| {});
        poll_until("three members are assigned", || {
            one.poll();
            two.poll();
            three.poll();
            is_complete_assignment(&[one.partitions(), two.partitions(), three.partitions()], GROUP_PARTITIONS)
        });
        let mut seen = one.leave();
        write(&mut writer, &topic, GROUP_PARTITIONS, 1000..1500, |_, _| {});
        poll_until("the remaining members have caught up", || {
            two.poll();
            three.poll();
            let is_read = has_all(&[&seen, &two.seen, &three.seen], 1500);
            is_read && is_complete_assignment(&[two.partitions(), three.partitions()], GROUP_PARTITIONS)
        });
        seen.extend(two.leave());
        seen.extend(three.leave());
        seen.sort_unstable();
        assert!(seen.into_iter().eq(0..1500), "{assignors:?}: something was read twice");
    }
}

#[test]
fn failed_member_partitions_are_reassigned() {
    const GROUP_PARTITIONS: i32 = 4;
    let broker = Options::new().start_or_external();
    let topic = new_topic_name("dies");
    let group = new_topic_name("dies");
    let mut writer = driver(&broker, |_| {});
    create_topic(&mut writer, &topic, GROUP_PARTITIONS);
    write(&mut writer, &topic, GROUP_PARTITIONS, 0..400, |_, _| {});
    let mut one = Member::join(&broker, &group, &topic, &[Assignor::Range]);
    let mut two = Member::join(&broker, &group, &topic, &[Assignor::Range]);
    poll_until("two members are assigned", || {
        one.poll();
        two.poll();
        is_complete_assignment(&[one.partitions(), two.partitions()], GROUP_PARTITIONS)
    });
    let seen = std::mem::take(&mut one.seen);
    drop(one);
    write(&mut writer, &topic, GROUP_PARTITIONS, 400..800, |_, _| {});
    poll_until("the other one takes over", || {
        two.poll();
        is_complete_assignment(&[two.partitions()], GROUP_PARTITIONS) && has_all(&[&seen, &two.seen], 800)
    });
    two.leave();
}

#[test]
fn member_survives_broker_kill() {
    const GROUP_PARTITIONS: i32 = 4;
    let mut broker = Broker::start();
    let address = broker.address();
    let topic = new_topic_name("outlives");
    let group = new_topic_name("outlives");
    let mut writer = driver(&broker, |_| {});
    create_topic(&mut writer, &topic, GROUP_PARTITIONS);
    let mut member = Member::join(&broker, &group, &topic, &[Assignor::CooperativeSticky]);
    for round in 0..3 {
        write(&mut writer, &topic, GROUP_PARTITIONS, round * 200..(round + 1) * 200, |_, _| {});
        poll_until("all records are committed", || {
            member.poll();
            has_all(&[&member.seen], (round + 1) * 200) && member.driver.client().is_group_committed()
        });
        broker.kill();
        broker.restart_at(address);
    }
    poll_until("the member has rejoined", || {
        member.poll();
        member.partitions().len() == GROUP_PARTITIONS as usize
    });
    let seen = member.leave();
    assert_eq!(seen.len(), 600, "committed records must not be redelivered");
}
