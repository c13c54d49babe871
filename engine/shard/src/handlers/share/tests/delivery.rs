//! Acquisition, acknowledgement and sessions.

use corelog_base::metrics::ShareRequestCounts;
use corelog_base::types::{Offset, ProducerEpoch};
use corelog_storage::{Marker, Read, ReadOwner, ReadRequest};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, ProduceRules};

use super::*;
use crate::server::testing::{SMALL_SEGMENTS, filler, on_shard};

impl Fixture {
    /// Appends a batch with `keys` to partition 0, bypassing the Produce handler.
    pub(super) fn append(&mut self, mut builder: BatchBuilder, keys: &[&str]) {
        let now = self.host.now;
        let log = self.host.partition(TOPIC, 0);
        for key in keys {
            builder.append(&NewRecord {
                timestamp: now.wall_ms,
                key: Some(key.as_bytes()),
                value: Some(b"v"),
                headers: &[],
            });
        }
        let bytes = builder.build();
        let (batch, validated) =
            record_batch::validate(&bytes, &ProduceRules { now_ms: now.wall_ms, ..Default::default() }).unwrap();
        self.host.logs().append(now, log, &batch, &validated, corelog_storage::Reserve::Denied).unwrap();
        self.host.tick();
        self.host.commit();
    }

    pub(super) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) {
        let now = self.host.now;
        let log = self.host.partition(TOPIC, 0);
        let marker = Marker {
            producer_id,
            producer_epoch: ProducerEpoch(0),
            coordinator_epoch: 0,
            is_commit,
            transaction_version: 1,
        };
        self.host.logs().append_marker(now, log, marker).unwrap();
        self.host.tick();
        self.host.commit();
    }

    /// Returns the records of a partition as their value and headers.
    fn dead_letters(&mut self, topic: TopicId, partition: i32) -> Vec<String> {
        let log = self.host.partition(topic, partition);
        let end = self.host.logs().log_end_offset(log);
        let request = ReadRequest {
            from: Offset(0),
            end,
            max_bytes: usize::MAX,
            min_one_batch: true,
            zero_copy: false,
            owner: ReadOwner::Request,
            pool: None,
        };
        let Read::Records { segments, .. } = self.host.logs().read(log, request, &mut Vec::new()) else {
            panic!("not cached")
        };
        let bytes = segments.concat();
        let mut letters = Vec::new();
        let text = |bytes: Option<&[u8]>| String::from_utf8(bytes.unwrap_or(b"null").to_vec()).unwrap();
        for batch in record_batch::batches(&bytes).map(Result::unwrap) {
            assert_eq!(batch.producer_id(), -1);
            for record in batch.records(batch.payload()).map(Result::unwrap) {
                let headers = record
                    .headers
                    .map(|(key, value)| format!(" {}={}", text(key.strip_prefix(b"__dlq.errors.")), text(value)));
                letters.push(text(record.value) + &headers.collect::<String>());
            }
        }
        letters
    }
}

#[test]
fn requests_are_counted_per_topic() {
    let mut f = Fixture::new(&[]);
    f.produce(2);
    let mut a = f.member("a");
    f.fetch(&mut a, &[]);
    f.fetch(&mut a, &[(0, 0, &[ACCEPT])]);
    assert_eq!(f.acknowledge(&mut a, &[(1, 1, &[9])]), ErrorCode::INVALID_REQUEST);
    // Two partitions that do not exist.
    f.partitions = 3;
    f.try_fetch(&mut a, &[]);
    let counts = ShareRequestCounts { fetches: 3, failed_fetches: 1, acknowledgements: 2, failed_acknowledgements: 1 };
    assert_eq!(f.host.shard().metrics().share_topics, [("t".to_string(), counts)]);
    f.host.delete_topic("t");
    let metrics = f.host.shard().metrics();
    assert_eq!((metrics.share_requests, metrics.share_topics), (counts, vec![]));
}

/// Kafka 4.4.0: MaxRecords 3 on a batch of 10 acquires 10 in mode 0 and 3 in mode 1. The whole batch is sent.
#[test]
fn acquire_modes_match_kafka() {
    let mut f = Fixture::new(&[]);
    (0..3).for_each(|_| f.produce(10));
    let mut a = f.member("a");
    let mut b = f.member("b");
    a.request.max_records = 3;
    b.request.max_records = 3;
    b.request.share_acquire_mode = RECORD_LIMIT;
    assert_eq!(
        f.try_fetch(&mut a, &[]),
        Fetched { ranges: vec![(0, (0, 9, 1))], batches: vec![0], ..Default::default() }
    );
    assert_eq!(
        f.try_fetch(&mut b, &[]),
        Fetched { ranges: vec![(0, (10, 12, 1))], batches: vec![10], ..Default::default() }
    );
    assert_eq!(f.fetch(&mut a, &[]), [(13, 19, 1)]);
    // Released records come first, and their batch is sent once.
    a.request.max_records = 5;
    let fetched = f.try_fetch(&mut a, &[(0, 3, &[RELEASE, ACCEPT, GAP, RELEASE])]);
    assert_eq!(
        (fetched.ranges, fetched.batches),
        (vec![(0, (0, 0, 2)), (0, (3, 3, 2)), (0, (20, 29, 1))], vec![0, 20])
    );
}

/// Kafka 4.4.0: the sizes of the deliveries of a batch that is always released.
#[test]
fn redelivery_shrinks_as_in_kafka() {
    let limits: [(&str, &[i64]); 5] = [
        ("5", &[10, 10, 10, 5, 1]),
        ("4", &[10, 10, 5, 1]),
        ("3", &[10, 10, 1]),
        ("2", &[10, 10]),
        ("10", &[64, 64, 64, 64, 64, 32, 16, 8, 4, 1]),
    ];
    for ((limit, sizes), mode) in limits.into_iter().flat_map(|case| [(case, 0), (case, RECORD_LIMIT)]) {
        let mut f = Fixture::new(&[("share.delivery.count.limit", limit)]);
        f.produce(sizes[0] as usize);
        let mut a = f.member("a");
        a.request.share_acquire_mode = mode;
        for (size, count) in sizes.iter().zip(1..) {
            assert_eq!(f.fetch(&mut a, &[]), [(0, size - 1, count)], "limit {limit}");
            assert_eq!(f.acknowledge(&mut a, &[(0, size - 1, &[RELEASE])]), ErrorCode::NONE);
        }
        assert_eq!(f.describe()[0].0, *sizes.last().unwrap(), "the last delivery is archived");
    }
}

/// Kafka 4.4.0: the records that a throttled delivery leaves behind are throttled by the same measure.
#[test]
fn throttled_deliveries_are_fractions_of_the_first() {
    let mut f = Fixture::new(&[]);
    f.produce(4);
    let mut a = f.member("a");
    let expected = [(0, 3, 1), (0, 3, 2), (0, 3, 3), (0, 1, 4), (0, 0, 5), (1, 1, 5), (2, 3, 4), (2, 2, 5), (3, 3, 5)];
    for (first, last, count) in expected {
        assert_eq!(f.fetch(&mut a, &[]), [(first, last, count)]);
        assert_eq!(f.acknowledge(&mut a, &[(first, last, &[RELEASE])]), ErrorCode::NONE);
    }
}

#[test]
fn batch_size_splits_ranges_at_batch_boundaries() {
    let mut f = Fixture::new(&[]);
    for records in [2, 2, 5, 1] {
        f.produce(records);
    }
    let mut a = f.member("a");
    a.request.batch_size = 3;
    assert_eq!(f.fetch(&mut a, &[]), [(0, 3, 1), (4, 8, 1), (9, 9, 1)]);
}

#[test]
fn limits_apply_before_acquiring_across_shards() {
    let mut f = Fixture::without_state(3, 6, &[], &[]);
    assert_eq!(f.alter(&[0, 1, 2, 3, 4, 5].map(|partition| (partition, 0))), ErrorCode::NONE);
    let mut a = Member { connection: f.host.open(on_shard(1, 99)), ..f.member("a") };
    assert_eq!(f.fetch(&mut a, &[]), []);
    f.produce(2);
    f.produce(2);
    a.request.max_records = 5;
    a.request.share_acquire_mode = RECORD_LIMIT;
    let count =
        |ranges: Vec<Range>| ranges.iter().inspect(|it| assert_eq!(it.2, 1)).map(|it| it.1 - it.0 + 1).sum::<i64>();
    assert_eq!(count(f.fetch(&mut a, &[])), 5);
    a.request.max_records = 500;
    a.request.max_bytes = 1;
    let fetched = f.try_fetch(&mut a, &[]);
    assert_eq!(fetched.batches.len(), 1);
    a.request.max_bytes = i32::MAX;
    assert_eq!(count(f.fetch(&mut a, &[])) + count(fetched.ranges.iter().map(|it| it.1).collect()), 19);
}

#[test]
fn long_polls_are_woken_one_after_another() {
    let mut f = Fixture::without_state(2, 1, &[], &[]);
    assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);
    let mut members = [("a", 0), ("b", 1), ("c", 0), ("d", 1)].map(|(id, shard)| {
        let member = f.member(id);
        let request = ShareFetchRequest {
            max_wait_ms: 60_000,
            max_records: 1,
            share_acquire_mode: RECORD_LIMIT,
            ..member.request
        };
        Member { connection: f.host.open(on_shard(shard, 100 + f.connections)), request }
    });
    members.iter_mut().for_each(|member| f.send_fetch(member, &[]));
    f.host.commit();
    f.host.disconnect(members[0].connection);
    f.produce(3);
    let mut ranges: Vec<_> = members[1..].iter().flat_map(|member| f.receive(member).ranges).collect();
    ranges.sort_unstable();
    assert_eq!(ranges, [0, 1, 2].map(|offset| (0, (offset, offset, 1))));
}

#[test]
fn min_bytes_holds_records_back_until_the_wait_ends() {
    let mut f = Fixture::new(&[]);
    let mut a = f.member("a");
    a.request.min_bytes = 1_000;
    f.send_fetch(&mut a, &[]);
    f.produce(1);
    assert_eq!(f.host.try_reply(a.connection), None);
    assert_eq!(f.receive(&a).ranges, [(0, (0, 0, 1))]);
}

#[test]
fn lock_limit_closes_the_window() {
    let mut f = Fixture::new(&[("share.partition.max.record.locks", "100")]);
    (0..3).for_each(|_| f.produce(60));
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 119, 1)]);
    assert_eq!(f.fetch(&mut a, &[(1, 119, &[ACCEPT])]), []);
    assert_eq!(f.fetch(&mut a, &[(0, 0, &[ACCEPT])]), [(120, 179, 1)]);
}

/// Kafka 4.4.0: a second accept gets 121 in the window and 0 below it.
#[test]
fn invalid_acknowledgements_change_nothing() {
    let mut f = Fixture::new(&[]);
    f.produce(10);
    let mut a = f.member("a");
    let mut b = f.member("b");
    assert_eq!((f.fetch(&mut a, &[]), f.fetch(&mut b, &[])), (vec![(0, 9, 1)], vec![]));
    assert_eq!(f.acknowledge(&mut a, &[(0, 1, &[ACCEPT]), (5, 5, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.acknowledge(&mut a, &[(0, 1, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.acknowledge(&mut b, &[(2, 2, &[ACCEPT])]), ErrorCode::INVALID_RECORD_STATE);
    let cases: [(Ack<'_>, ErrorCode); 11] = [
        ((5, 5, &[ACCEPT]), ErrorCode::INVALID_RECORD_STATE),
        ((20, 21, &[ACCEPT]), ErrorCode::INVALID_RECORD_STATE),
        ((9, 10, &[ACCEPT]), ErrorCode::INVALID_REQUEST),
        ((2, 3, &[ACCEPT]), ErrorCode::INVALID_RECORD_STATE),
        ((1, 3, &[ACCEPT]), ErrorCode::INVALID_REQUEST),
        ((7, 6, &[ACCEPT]), ErrorCode::INVALID_REQUEST),
        ((6, i64::MAX, &[ACCEPT]), ErrorCode::INVALID_REQUEST),
        ((6, 8, &[ACCEPT, ACCEPT]), ErrorCode::INVALID_REQUEST),
        ((6, 6, &[]), ErrorCode::INVALID_REQUEST),
        ((6, 6, &[5]), ErrorCode::INVALID_REQUEST),
        ((6, 6, &[RENEW]), ErrorCode::INVALID_REQUEST),
    ];
    for (invalid, error) in cases {
        assert_eq!(f.acknowledge(&mut a, &[(2, 2, &[ACCEPT]), invalid]), error, "{invalid:?}");
    }
    assert_eq!(f.describe(), [(2, 7)]);
}

/// Kafka 4.4.0: acknowledgements at epoch 0 get 42, a wrong epoch 123 and a missing session 122. Closing a session or
/// its connection releases its records, and the delivery counts.
#[test]
fn sessions_match_kafka() {
    let mut f = Fixture::new(&[]);
    f.produce(2);
    let mut a = f.member("a");
    let at = |member: Member, share_session_epoch| Member {
        request: ShareFetchRequest { share_session_epoch, ..member.request },
        ..member
    };
    assert_eq!(f.try_fetch(&mut at(a, 0), &[(0, 0, &[ACCEPT])]).error, ErrorCode::INVALID_REQUEST);
    assert_eq!(f.try_fetch(&mut at(a, 1), &[]).error, ErrorCode::SHARE_SESSION_NOT_FOUND);
    assert_eq!(f.fetch(&mut a, &[]), [(0, 1, 1)]);
    for epoch in [0, 2, -2] {
        assert_eq!(f.acknowledge(&mut at(a, epoch), &[(0, 1, &[ACCEPT])]), ErrorCode::INVALID_SHARE_SESSION_EPOCH);
    }
    assert_eq!(f.acknowledge(&mut at(a, CLOSE_EPOCH), &[(0, 0, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.acknowledge(&mut a, &[]), ErrorCode::SHARE_SESSION_NOT_FOUND);
    let mut b = f.member("b");
    let mut c = f.member("c");
    assert_eq!(f.fetch(&mut b, &[]), [(1, 1, 2)]);
    f.host.config().groups.share_sessions_max = 1;
    assert_eq!(f.try_fetch(&mut at(c, 0), &[]).error, ErrorCode::SHARE_SESSION_LIMIT_REACHED);
    f.host.disconnect(b.connection);
    assert_eq!(f.fetch(&mut c, &[]), [(1, 1, 3)]);
}

/// Kafka 4.4.0: a renewing fetch with limits gets 42, and a renewal gets 121 if it is disabled.
#[test]
fn locks_expire_unless_renewed() {
    let mut f = Fixture::new(&[]);
    f.produce(2);
    let mut a = f.member("a");
    let mut b = f.member("b");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 1, 1)]);
    f.host.advance_ms(20_000);
    a.request.is_renew_ack = true;
    assert_eq!(f.try_fetch(&mut a.clone(), &[(1, 1, &[RENEW])]).error, ErrorCode::INVALID_REQUEST);
    a.request = ShareFetchRequest { max_wait_ms: 0, min_bytes: 0, max_bytes: 0, max_records: 0, ..a.request };
    assert_eq!(f.fetch(&mut a, &[(1, 1, &[RENEW])]), []);
    f.host.advance_ms(9_000);
    assert_eq!(f.fetch(&mut b, &[]), []);
    f.host.advance_ms(1_000);
    assert_eq!(f.fetch(&mut b, &[]), [(0, 0, 2)]);
    assert_eq!(f.acknowledge(&mut a, &[(0, 0, &[ACCEPT])]), ErrorCode::INVALID_RECORD_STATE);
    f.configure("share.renew.acknowledge.enable", "false");
    assert_eq!(f.acknowledge(&mut a, &[(1, 1, &[RENEW])]), ErrorCode::INVALID_RECORD_STATE);
    assert_eq!(f.acknowledge(&mut a, &[(1, 1, &[ACCEPT])]), ErrorCode::NONE);
}

#[test]
fn acknowledgements_are_confirmed_once_durable_and_survive_restarts() {
    let mut f = Fixture::without_state(1, 1, &[SMALL_SEGMENTS], &[]);
    assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);
    f.produce(10);
    f.host.produce("t", 1, &batch(&[&filler()]));
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 10, 1)]);
    // Enough writes for a snapshot and later updates.
    for ack in [(0, 0, &[ACCEPT][..]), (2, 3, &[RELEASE]), (4, 4, &[REJECT]), (6, 6, &[ACCEPT]), (8, 8, &[ACCEPT])] {
        f.send_acknowledge(&mut a, &[ack]);
        assert_eq!(f.host.try_reply(a.connection), None);
        f.wait(a.connection, 0);
    }
    f.restart(2);
    let mut b = f.member("b");
    let mut ranges = f.fetch(&mut b, &[]);
    ranges.extend(f.fetch(&mut b, &[]));
    assert_eq!(ranges, [(1, 1, 1), (2, 3, 2), (5, 5, 1), (7, 7, 1), (9, 9, 1), (10, 10, 1)]);
}

/// Kafka 4.4.0 acquires markers, and sends aborted batches without acquiring them. Corelog does neither.
#[test]
fn markers_and_aborted_records_are_skipped() {
    for (level, expected) in [("read_committed", &[(2, 3, 1)][..]), ("read_uncommitted", &[(0, 3, 1), (6, 6, 1)])] {
        let mut f = Fixture::new(&[("share.isolation.level", level)]);
        let transactional = |producer_id| BatchBuilder::new().producer(producer_id, 0, 0).transactional(true);
        f.append(transactional(1), &["a", "b"]);
        f.append(transactional(2), &["c", "d"]);
        f.end_transaction(1, false);
        f.end_transaction(2, true);
        f.append(transactional(3), &["open"]);
        let mut a = f.member("a");
        assert_eq!(f.fetch(&mut a, &[]), expected);
        assert_eq!(f.acknowledge(&mut a, &[(expected[0].0, 3, &[ACCEPT])]), ErrorCode::NONE);
        assert_eq!(f.describe(), [(6, 1)]);
    }
}

#[test]
fn compacted_offsets_are_skipped() {
    let configs = [SMALL_SEGMENTS, ("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
    let mut f = Fixture::without_state(1, 1, &configs, &[]);
    assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);
    for keys in [&["a", "b"][..], &["c"], &["a", "b"], &["a", "b"], &[&filler()]] {
        f.append(BatchBuilder::new(), keys);
    }
    while f.host.logs().cleaner_stats().cleanings == 0 {
        assert!(f.host.now.monotonic.as_millis() < 600_000, "the log was not compacted");
        f.host.advance_ms(1_000);
        f.host.commit();
    }
    f.restart(1);
    let mut a = f.member("a");
    assert_eq!([f.fetch(&mut a, &[]), f.fetch(&mut a, &[])].concat(), [(2, 2, 1), (5, 6, 1), (7, 7, 1)]);
    assert_eq!(f.acknowledge(&mut a, &[(2, 2, &[ACCEPT]), (5, 7, &[ACCEPT])]), ErrorCode::NONE);
    assert_eq!(f.describe(), [(8, 0)]);
}

/// Kafka 4.4.0: after DeleteRecords, acknowledgements succeed and delivery continues at the log start, within a batch.
/// There, one fetch is empty first and the described offset does not move.
#[test]
fn deleted_records_are_skipped() {
    let mut f = Fixture::new(&[]);
    f.produce(5);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 4, 1)]);
    f.produce(5);
    let log = f.host.partition(TOPIC, 0);
    f.host.logs().begin_log_start(log, Offset(7));
    f.host.tick();
    f.host.commit();
    assert_eq!(f.describe(), [(7, 3)]);
    assert_eq!(f.fetch(&mut a, &[(0, 4, &[RELEASE])]), [(7, 9, 1)]);
}

#[test]
fn ordered_group_has_one_record_in_flight() {
    let mut f = Fixture::new(&[("corelog.share.ordered", "true"), ("corelog.share.retry.backoff.ms", "1000")]);
    f.produce(3);
    let mut a = f.member("a");
    let mut b = f.member("b");
    assert_eq!((f.fetch(&mut a, &[]), f.fetch(&mut b, &[])), (vec![(0, 0, 1)], vec![]));
    assert_eq!(f.fetch(&mut a, &[(0, 0, &[RELEASE])]), []);
    f.host.advance_ms(900);
    assert_eq!(f.fetch(&mut b, &[]), [(0, 0, 2)]);
    assert_eq!(f.fetch(&mut b, &[(0, 0, &[REJECT])]), [(1, 1, 1)]);
    assert_eq!(f.fetch(&mut b, &[(1, 1, &[ACCEPT])]), [(2, 2, 1)]);
}

#[test]
fn backoff_delays_only_the_released_records() {
    let mut f = Fixture::new(&[("corelog.share.retry.backoff.ms", "5000")]);
    f.produce(1);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
    f.produce(1);
    assert_eq!(f.fetch(&mut a, &[(0, 0, &[RELEASE])]), [(1, 1, 1)]);
    a.request.max_wait_ms = 60_000;
    f.send_fetch(&mut a, &[]);
    f.host.advance_ms(4_999);
    assert_eq!(f.host.try_reply(a.connection), None);
    assert_eq!(f.receive(&a).ranges, [(0, (0, 0, 2))]);
}

/// Kafka 4.4.0: the headers and contents of dead letters. Gaps have none, and an unsuitable topic gets none.
#[test]
fn dead_letters_match_kafka() {
    for (name, is_enabled, copies) in
        [("dlq.t", true, true), ("dlq.t", true, false), ("dlq.t", false, true), ("other", true, true)]
    {
        let mut f = Fixture::new(&[("errors.deadletterqueue.topic.name", name), ("share.delivery.count.limit", "2")]);
        f.configure("errors.deadletterqueue.copy.record.enable", &copies.to_string());
        let topic = f.host.create_topic(name, 2, &[("errors.deadletterqueue.group.enable", &is_enabled.to_string())]);
        f.host.produce("t", 1, &batch(&["zero", "one", "two", "three"]));
        let mut a = f.member("a");
        assert_eq!(f.fetch(&mut a, &[]), [(0, 3, 1)]);
        assert_eq!(f.fetch(&mut a, &[(0, 3, &[ACCEPT, REJECT, GAP, RELEASE])]), [(3, 3, 2)]);
        assert_eq!(f.fetch(&mut a, &[(3, 3, &[RELEASE])]), []);
        assert_eq!(f.describe(), [(4, 0)]);
        let [one, three] = if copies { ["one", "three"] } else { ["null"; 2] };
        let expected = [
            format!("{one} topic=t partition=0 offset=1 group=g delivery.count=1 message=Offset rejected by client."),
            format!(
                "{three} topic=t partition=0 offset=3 group=g delivery.count=2 message=Offset delivery count exceeded the threshold."
            ),
        ];
        let is_usable = is_enabled && name == "dlq.t";
        assert_eq!(f.dead_letters(topic, 0), if is_usable { &expected[..] } else { &[] });
        assert_eq!(f.host.messages.iter().any(|(_, line)| line.contains("not writing dead letters")), !is_usable);
    }
}

/// Kafka 4.4.0.
#[test]
fn nothing_is_acquired_without_bytes_or_acknowledged_before_a_fetch() {
    let mut f = Fixture::new(&[]);
    f.produce(2);
    let mut a = f.member("a");
    a.request.max_bytes = 0;
    assert_eq!(f.fetch(&mut a, &[]), []);
    assert_eq!(f.acknowledge(&mut a, &[(0, 0, &[ACCEPT])]), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    a.request.max_bytes = 1;
    assert_eq!(f.fetch(&mut a, &[]), [(0, 1, 1)]);
}

#[test]
fn missing_dead_letter_topic_is_created() {
    let mut f = Fixture::new(&[("errors.deadletterqueue.topic.name", "dlq.t")]);
    let key = "errors.deadletterqueue.auto.create.topics.enable".into();
    f.host.propose(&[MetadataRecord::BrokerConfig { key, value: Some("true".into()) }]);
    f.produce(1);
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
    assert_eq!(f.fetch(&mut a, &[(0, 0, &[REJECT])]), []);
    for _ in 0..3 {
        f.host.advance_ms(1_000);
        f.host.commit();
    }

    let topic = f.host.image().topic_by_name("dlq.t").unwrap().id();
    assert_eq!((f.dead_letters(topic, 0).len(), f.describe()), (1, vec![(1, 0)]));
}

#[test]
fn with_acls_a_schedule_carries_dead_letters_only_to_a_topic_that_accepts_them() {
    const ENABLE: &str = "errors.deadletterqueue.group.enable";
    for accepts in [false, true] {
        let mut host = TestBroker::with_shards(1, |config| {
            config.set("share.coordinator.state.topic.num.partitions", "2").unwrap();
            config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
            config.set("super.users", "User:ANONYMOUS").unwrap();
        });
        host.create_topic("t", 1, &[]);
        host.create_topic(OFFSETS_TOPIC, 2, &[]);
        host.create_topic("dlq.t", 1, &[(ENABLE, "true"), ("corelog.schedule.target", "target")]);
        let target = host.create_topic("target", 1, &[(ENABLE, &accepts.to_string())]);
        let mut f = Fixture { host, partitions: 1, connections: 0 };
        f.configure("errors.deadletterqueue.topic.name", "dlq.t");
        assert_eq!(f.alter(&[(0, 0)]), ErrorCode::NONE);

        f.produce(1);
        let mut a = f.member("a");
        assert_eq!(f.fetch(&mut a, &[]), [(0, 0, 1)]);
        assert_eq!(f.fetch(&mut a, &[(0, 0, &[REJECT])]), []);
        f.host.advance_ms(1_000);
        f.host.commit();
        let log = f.host.partition(target, 0);
        assert_eq!(f.host.logs().log_end_offset(log), Offset(accepts.into()));
    }
}

#[test]
fn dead_letter_is_copied_from_a_heavy_batch_on_the_worker() {
    let mut f = Fixture::new(&[("errors.deadletterqueue.topic.name", "dlq.t")]);
    f.configure("errors.deadletterqueue.copy.record.enable", "true");
    let topic = f.host.create_topic("dlq.t", 1, &[("errors.deadletterqueue.group.enable", "true")]);
    f.host.produce("t", 1, &crate::server::testing::heavy_batch(0, ["zero", "one", "two"]));
    let mut a = f.member("a");
    assert_eq!(f.fetch(&mut a, &[]), [(0, 2, 1)]);
    assert_eq!(f.acknowledge(&mut a, &[(0, 2, &[ACCEPT, REJECT, ACCEPT])]), ErrorCode::NONE);

    f.host.finish_jobs();
    assert!(matches!(&f.dead_letters(topic, 0)[..], [letter] if letter.starts_with("one ")));
    assert_eq!((f.describe(), f.host.jobs_run), (vec![(3, 0)], 2));
}
