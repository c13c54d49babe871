//! Tests of the producer limit.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use corelog_base::io::LogLevel;
use corelog_base::types::{Now, Offset, Principal, ProducerEpoch};
use corelog_storage::{FollowerAppendError, Marker, PartitionId, Reserve};
use corelog_wire::api::produce::ProduceResponse;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, ProduceRules, RecordBatch, validate};

use crate::server::testing::{TestBroker, decode};

const LIMIT: i64 = 16;
const WINDOW_MS: u64 = 600_000;
/// Far older than `producer.id.expiration.ms`.
const OLD_MS: i64 = 1_000;

struct Fixture {
    host: TestBroker,
    log: PartitionId,
    /// The topic that is written to.
    topic: &'static str,
    user: Principal,
}

impl Fixture {
    fn new() -> Self {
        Self::with_limit(LIMIT)
    }

    fn with_limit(limit: i64) -> Self {
        let mut host =
            TestBroker::with(|config| config.set("corelog.producer.states.max", &limit.to_string()).unwrap());
        let topic = host.create_topic("t", 1, &[("retention.ms", "-1")]);
        let log = host.partition(topic, 0);
        Self { host, log, topic: "t", user: Principal::Anonymous }
    }

    /// Produces one record, and returns its offset.
    fn write(&mut self, producer: i64, sequence: i32, timestamp: i64) -> Result<i64, ErrorCode> {
        let id = self.host.open_as(1, self.user.clone());
        self.host.send_produce(id, self.topic, 1, &batch(producer, sequence, timestamp));
        self.host.commit();
        let reply = self.host.reply(id);
        self.host.disconnect(id);

        let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
        let result = response.responses.first().unwrap().partition_responses.first().unwrap();
        if result.error_code.is_none() { Ok(result.base_offset) } else { Err(result.error_code) }
    }

    /// Appends a producer's first record as a follower.
    fn copy(&mut self, producer: i64, timestamp: i64) -> Result<(), FollowerAppendError> {
        let mut bytes = batch(producer, 0, timestamp);
        let log = self.host.logs().partition(self.log);
        bytes[..8].copy_from_slice(&log.log_end().0.to_be_bytes());
        bytes[12..16].copy_from_slice(&log.leader_epoch().0.to_be_bytes());

        let now = Now { monotonic: self.host.now.monotonic, wall_ms: timestamp };
        let (batch, _) = RecordBatch::split_from(&bytes).unwrap();
        self.host.logs().append_as_follower(now, self.log, &batch, Reserve::Denied)?;
        self.host.tick();
        self.host.commit();
        Ok(())
    }

    fn known(&mut self) -> Vec<i64> {
        self.host.logs().partition(self.log).producers().iter().map(|(id, _)| id).collect()
    }
}

fn batch(producer: i64, sequence: i32, timestamp: i64) -> Vec<u8> {
    let mut builder = BatchBuilder::new().producer(producer, 0, sequence);
    builder.append(&NewRecord { timestamp, value: Some(b"v"), ..Default::default() });
    builder.build()
}

#[test]
fn new_producers_are_refused_while_all_others_may_retry() {
    let mut it = Fixture::new();
    for producer in 0..LIMIT {
        assert_eq!(it.write(producer, 0, OLD_MS), Ok(producer));
    }
    it.host.advance_ms(WINDOW_MS - 1_000);
    assert_eq!(it.write(LIMIT, 0, OLD_MS), Err(ErrorCode::NOT_ENOUGH_REPLICAS));
    assert_eq!(it.write(0, 0, OLD_MS), Ok(0), "the retry is recognized");
    assert_eq!(it.write(1, 1, OLD_MS), Ok(LIMIT), "known producers continue");
    let is_warning = |(level, text): &&(LogLevel, String)| *level == LogLevel::Warn && text.contains("refusing new");
    assert!(it.host.messages.iter().any(|message| is_warning(&message)), "{:?}", it.host.messages);

    it.host.advance_ms(WINDOW_MS / 16);
    assert_eq!(it.write(LIMIT, 1, OLD_MS), Err(ErrorCode::NOT_ENOUGH_REPLICAS), "it must not overtake the first");
    assert_eq!(it.write(LIMIT, 0, OLD_MS), Ok(LIMIT + 1));
    assert_eq!(it.known(), [1, LIMIT]);
    assert_eq!(it.write(3, 1, OLD_MS), Ok(LIMIT + 2), "an evicted producer can continue its sequence");
}

#[test]
fn short_lived_producers_are_accepted_across_restarts() {
    let mut it = Fixture::new();
    for producer in 0..100 {
        assert_eq!(it.write(producer, 0, it.host.now.wall_ms), Ok(producer));
        if producer % 30 == 29 {
            // The journal brings back the evicted producers.
            let wall_ms = it.host.now.wall_ms;
            it.host.restart();
            it.host.now.wall_ms = wall_ms;
            assert_eq!(it.write(producer, 0, wall_ms), Ok(producer));
        }
        it.host.advance_ms(WINDOW_MS / 4);
    }
}

#[test]
fn old_timestamps_expire_a_producer_only_after_the_retry_window() {
    let mut it = Fixture::new();
    assert_eq!(it.write(1, 0, OLD_MS), Ok(0));
    it.host.advance_ms(WINDOW_MS - 1_000);
    assert_eq!(it.known(), [1]);
    it.host.advance_ms(WINDOW_MS);
    assert!(it.known().is_empty());
}

#[test]
fn follower_waits_instead_of_evicting() {
    let mut it = Fixture::new();
    let followed = LIMIT * 3 / 2;
    for producer in 0..followed {
        let end = it.host.logs().log_end_offset(it.log);
        it.host.logs().set_replicated_end(it.log, end);
        assert_eq!(it.copy(producer, producer * WINDOW_MS as i64), Ok(()));
    }
    assert_eq!(it.copy(followed, OLD_MS), Err(FollowerAppendError::TooManyProducers));
    assert_eq!(it.known().len() as i64, followed);

    it.host.advance_ms(WINDOW_MS);
    assert_eq!(it.copy(followed, OLD_MS), Ok(()));
}

#[test]
fn markers_leave_room_for_a_follower() {
    let mut it = Fixture::new();
    let producer_epoch = ProducerEpoch(0);
    for producer_id in 0..LIMIT * 3 / 2 {
        let marker =
            Marker { producer_id, producer_epoch, coordinator_epoch: 0, is_commit: false, transaction_version: 0 };
        let now = it.host.now;
        it.host.logs().append_marker(now, it.log, marker).unwrap();
        it.host.tick();
        it.host.commit();
    }
    assert_eq!(it.copy(100, it.host.now.wall_ms), Ok(()));
}

#[test]
fn follower_copies_a_long_history_without_waiting() {
    let mut it = Fixture::new();
    it.host.logs().set_replicated_end(it.log, Offset(100));
    for producer in 0..100 {
        assert_eq!(it.copy(producer, producer * WINDOW_MS as i64 / 4), Ok(()));
    }
    let known = it.known();
    assert!(known.len() < LIMIT as usize && known.ends_with(&[96, 97, 98, 99]), "{known:?}");
}

#[test]
fn only_the_largest_topic_refuses_new_producers() {
    let mut it = Fixture::new();
    it.host.create_topic("other", 1, &[]);
    assert_eq!((0..).find(|producer| it.write(*producer, 0, OLD_MS).is_err()), Some(LIMIT));

    it.topic = "other";
    assert_eq!((100..).find(|producer| it.write(*producer, 0, OLD_MS).is_err()), Some(100 + LIMIT / 8));

    it.topic = "t";
    assert!((0..LIMIT).all(|producer| it.write(producer, 0, OLD_MS) == Ok(producer)), "all retries are recognized");
}

#[test]
fn leader_admits_producers_within_the_reserve_of_its_followers() {
    let mut it = Fixture::new();
    for reserve in [0, 2] {
        it.host.logs().set_follower_producer_reserve(it.log, Some(reserve));
        assert_eq!((0..).find(|producer| it.write(*producer, 0, OLD_MS).is_err()), Some(reserve.into()));
    }
}

#[test]
fn user_with_many_topics_leaves_room_for_other_users() {
    let mut it = Fixture::with_limit(64);
    let topics = ["a", "b", "c", "d", "e", "f"];
    for topic in topics {
        it.host.create_topic(topic, 1, &[]);
    }

    // The second round needs the charges of the first to be released.
    for first in [0, 100] {
        it.user = Principal::User("greedy".into());
        let admitted = topics.map(|topic| {
            it.topic = topic;
            (first..).take_while(|producer| it.write(*producer, 0, OLD_MS).is_ok()).count()
        });
        assert_eq!(admitted, [64, 8, 4, 0, 0, 0]);

        it.user = Principal::User("other".into());
        it.topic = "t";
        assert!(it.write(first, 0, OLD_MS).is_ok());
        it.host.advance_ms(WINDOW_MS);
    }
}

#[test]
fn user_with_many_topics_leaves_room_for_the_transactions_of_others() {
    let mut it = Fixture::with_limit(128);
    let mut fill = |topic, user: &str| {
        let topic = it.host.create_topic(topic, 1, &[]);
        let log = it.host.partition(topic, 0);
        let opened = (0..).take_while(|producer| {
            let mut builder = BatchBuilder::new().producer(*producer, 0, 0).transactional(true);
            builder.append(&NewRecord::default());
            let bytes = builder.build();
            let (batch, validated) = validate(&bytes, &ProduceRules::default()).unwrap();
            let now = it.host.now;
            let logs = it.host.logs();
            logs.charge_producer(log, &validated, &Principal::User(user.into())).is_ok()
                && logs.append(now, log, &batch, &validated, Reserve::Denied).is_ok()
        });
        opened.count()
    };
    assert_eq!(["a", "b", "c", "d"].map(|topic| fill(topic, "greedy")), [64, 8, 4, 0]);
    assert_eq!(fill("e", "other"), 2);
}
