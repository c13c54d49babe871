//! Scheduled delivery on one broker with two shards. The simulator covers crashes, fail-overs and transactions.

mod partitioning;

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;

use corelog_base::config::{BrokerConfig, describe_topic};
use corelog_base::io::LogLevel;
use corelog_base::types::{ConnectionId, ListenerId, Principal, Session};
use corelog_coordinator::schedule::target::DOWNSTREAM_MAX;
use corelog_metadata::MetadataRecord;
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::api::create_topics::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, CreateTopicsResponse,
};
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::produce::ProduceResponse;
use corelog_wire::api::write_txn_markers::{WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest};
use corelog_wire::api::{alter_configs, incremental_alter_configs as incremental};
use corelog_wire::compression::Compression;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::message::Request;
use corelog_wire::record_batch::conditional::{CONDITIONAL_CONFIG, EXPECTED_OFFSET_HEADER};
use corelog_wire::record_batch::import::IMPORTED_PRODUCER_BIT;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, batches};
use corelog_wire::schedule::{
    BATCH_BYTES_MAX, BATCH_RECORDS_MAX, DELAY_CONFIG, DELIVER_AT_HEADER, ID_HEADER, TARGET_CONFIG,
};

use crate::server::testing::{TestBroker, decode};

/// The time at which every test broker starts.
const START_MS: i64 = 1_700_000_000_000;
const DAY_MS: i64 = 86_400_000;
const NONE: ErrorCode = ErrorCode::NONE;
const INVALID_CONFIG: ErrorCode = ErrorCode::INVALID_CONFIG;
const DENIED: ErrorCode = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

type Configs<'a> = &'a [(&'a str, &'a str)];

/// A record for the schedule.
#[derive(Clone, Default)]
struct Timer {
    key: Option<&'static str>,
    value: Option<String>,
    deliver_at: Option<String>,
    id: Option<&'static str>,
    expected_offset: Option<&'static str>,
}

/// Returns a record that is due `after_ms` after the start.
fn at(after_ms: i64, value: &str) -> Timer {
    Timer { deliver_at: Some((START_MS + after_ms).to_string()), ..delayed(value) }
}

/// Returns a record without a due time of its own.
fn delayed(value: &str) -> Timer {
    Timer { value: Some(value.into()), ..Timer::default() }
}

fn batch_of(timers: &[Timer]) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(Compression::Lz4, None);
    for timer in timers {
        let headers = [
            (DELIVER_AT_HEADER, timer.deliver_at.as_deref()),
            (ID_HEADER, timer.id),
            (EXPECTED_OFFSET_HEADER, timer.expected_offset),
        ];
        let headers = headers.iter().filter_map(|(name, value)| Some((name.as_bytes(), Some((*value)?.as_bytes()))));
        let key = timer.key.map(str::as_bytes);
        let value = timer.value.as_deref().map(str::as_bytes);

        // The producer's clock is of no account.
        builder.append(&NewRecord { timestamp: 5, key, value, headers: &headers.collect::<Vec<_>>() });
    }
    builder.build()
}

struct Fixture {
    host: TestBroker,
    connection: ConnectionId,
}

impl Fixture {
    fn with(change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut host = TestBroker::with_shards(2, |config| {
            config.set("connections.max.idle.ms", &(100 * DAY_MS).to_string()).unwrap();
            change(config);
        });
        Self { connection: host.open(1), host }
    }

    /// Creates the target "t" and its schedule "s", with one partition each.
    fn new(schedule: Configs<'_>, target: Configs<'_>) -> Self {
        let mut fixture = Self::with(|config| config.set("log.retention.check.interval.ms", "1000").unwrap());
        let schedule = [schedule, &[(TARGET_CONFIG, "t")]].concat();
        assert_eq!(fixture.create(&[("t", target), ("s", &schedule)]), [NONE; 2]);
        fixture
    }

    fn call<'a, R: Request<'a>>(&mut self, version: i16, request: &R) -> Vec<u8> {
        self.host.send(self.connection, version, request);
        self.host.commit();
        self.host.reply(self.connection)
    }

    fn create(&mut self, topics: &[(&str, Configs<'_>)]) -> Vec<ErrorCode> {
        let configs = topics.iter().map(|(_, configs)| {
            configs.iter().map(|(name, value)| CreatableTopicConfig { name, value: Some(value) }).collect::<Vec<_>>()
        });
        let configs: Vec<_> = configs.collect();
        let creatable = topics.iter().zip(&configs).map(|((name, _), configs)| CreatableTopic {
            name,
            num_partitions: 1,
            replication_factor: 1,
            configs: configs.into(),
            ..Default::default()
        });
        let creatable: Vec<_> = creatable.collect();
        let request = CreateTopicsRequest { topics: (&creatable).into(), timeout_ms: 5_000, validate_only: false };

        let reply = self.call(7, &request);
        let response: CreateTopicsResponse<'_> = decode(CreateTopicsRequest::KEY, 7, &reply);
        let code = |name| response.topics.iter().find(|it| it.name == name).unwrap().error_code;
        topics.iter().map(|(name, _)| code(*name)).collect()
    }

    /// Sets one key of each topic, in one IncrementalAlterConfigs request.
    fn alter(&mut self, changes: &[(&str, &str, &str)]) -> Vec<ErrorCode> {
        let configs = changes.iter().map(|(_, name, value)| {
            [incremental::AlterableConfig { name, config_operation: incremental::SET_OPERATION, value: Some(value) }]
        });
        let configs: Vec<_> = configs.collect();
        let resources = changes.iter().zip(&configs).map(|((resource_name, ..), configs)| {
            incremental::AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name, configs: configs.into() }
        });
        let resources: Vec<_> = resources.collect();
        let request =
            incremental::IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false };

        let reply = self.call(1, &request);
        let response: incremental::IncrementalAlterConfigsResponse<'_> =
            decode(incremental::IncrementalAlterConfigsRequest::KEY, 1, &reply);
        response.responses.iter().map(|it| it.error_code).collect()
    }

    /// Replaces the configs of a topic with a target, through AlterConfigs.
    fn replace_target(&mut self, resource_name: &str, target: &str) -> ErrorCode {
        let configs = [alter_configs::AlterableConfig { name: TARGET_CONFIG, value: Some(target) }];
        let configs = (&configs).into();
        let resources = [alter_configs::AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name, configs }];
        let request = alter_configs::AlterConfigsRequest { resources: (&resources).into(), validate_only: false };

        let reply = self.call(2, &request);
        let response: alter_configs::AlterConfigsResponse<'_> =
            decode(alter_configs::AlterConfigsRequest::KEY, 2, &reply);
        response.responses.first().unwrap().error_code
    }

    /// Sends one compressed batch to "s". Returns the error and its message.
    fn try_schedule(&mut self, timers: &[Timer]) -> (ErrorCode, String) {
        self.host.send_produce(self.connection, "s", 1, &batch_of(timers));
        self.host.commit();
        self.produce_result()
    }

    fn produce_result(&mut self) -> (ErrorCode, String) {
        let reply = self.host.reply(self.connection);
        let response: ProduceResponse<'_> = decode(corelog_wire::api_key::ApiKey::Produce, 12, &reply);
        let result = response.responses.first().unwrap().partition_responses.first().unwrap();
        (result.error_code, result.error_message.unwrap_or_default().into())
    }

    fn schedule(&mut self, timers: &[Timer]) {
        assert_eq!(self.try_schedule(timers), (NONE, String::new()));
    }

    /// Returns the values in a topic, and its log start offset.
    fn fetch(&mut self, topic: &str, fetch_offset: i64) -> (Vec<String>, i64) {
        let partitions = [FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
        let topics = [FetchTopic { topic, partitions: (&partitions).into(), ..Default::default() }];
        let reply = self.call(12, &FetchRequest { max_bytes: 1 << 20, topics: (&topics).into(), ..Default::default() });
        let response: FetchResponse<'_> = decode(FetchRequest::KEY, 12, &reply);
        let data = response.responses.first().unwrap().partitions.first().unwrap();

        let mut values = Vec::new();
        for batch in batches(data.records.and_then(|records| records.as_slice()).unwrap_or_default()) {
            let batch = batch.unwrap();
            let payload = batch.decompressed_payload(usize::MAX).unwrap();
            let records = batch.records(&payload).map(|record| record.unwrap().value.unwrap_or(b"null"));
            values.extend(records.map(|value| String::from_utf8_lossy(value).into_owned()));
        }
        (values, data.log_start_offset)
    }

    /// Lets `ms` pass, and returns all values in the target.
    fn delivered_after(&mut self, ms: i64) -> Vec<String> {
        self.host.advance_ms(ms as u64);
        self.host.commit();
        self.fetch("t", 0).0
    }

    fn delete_records(&mut self, offset: i64) -> ErrorCode {
        let partitions = [DeleteRecordsPartition { partition_index: 0, offset }];
        let topics = [DeleteRecordsTopic { name: "s", partitions: (&partitions).into() }];
        let reply = self.call(2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 5_000 });
        let response: DeleteRecordsResponse<'_> = decode(DeleteRecordsRequest::KEY, 2, &reply);
        response.topics.first().unwrap().partitions.first().unwrap().error_code
    }

    /// Restarts the broker, which sets its clock back to [`START_MS`].
    fn restart(&mut self) {
        self.host.restart();
        self.connection = self.host.open(1);
        self.host.commit();
    }

    fn has_warned(&self, text: &str) -> bool {
        self.host.messages.iter().any(|(level, message)| *level == LogLevel::Warn && message.contains(text))
    }
}

#[test]
fn records_are_delivered_at_their_due_time_and_in_its_order() {
    let mut fixture = Fixture::new(&[(DELAY_CONFIG, "300")], &[("retention.ms", "-1")]);
    let tombstone = Timer { value: None, ..at(500, "") };
    fixture.schedule(&[at(30 * DAY_MS, "month"), at(500, "c"), delayed("b"), at(100, "a"), tombstone, at(-9, "late")]);

    assert_eq!(fixture.delivered_after(99), ["late"]);
    assert_eq!(fixture.delivered_after(1), ["late", "a"]);
    assert_eq!(fixture.delivered_after(199), ["late", "a"]);
    assert_eq!(fixture.delivered_after(900), ["late", "a", "b", "c", "null"]);
    assert_eq!(fixture.delivered_after(30 * DAY_MS).last().unwrap(), "month");
}

#[test]
fn the_same_id_and_key_replace_or_cancel_a_pending_record() {
    let mut fixture = Fixture::new(&[], &[]);
    let named = |key, id, timer| Timer { key, id: Some(id), ..timer };
    fixture.schedule(&[
        named(Some("k"), "1", at(100, "replaced")),
        named(Some("k"), "2", at(100, "cancelled")),
        named(Some("other"), "1", at(100, "other key")),
        named(Some(""), "1", at(100, "empty key")),
        named(None, "1", at(100, "no key")),
    ]);
    fixture.schedule(&[named(Some("k"), "1", at(200, "new")), named(Some("k"), "2", Timer::default())]);
    assert_eq!(fixture.delivered_after(200), ["other key", "empty key", "no key", "new"]);

    // The id is free again.
    fixture.schedule(&[named(Some("k"), "1", at(300, "again"))]);
    assert_eq!(fixture.delivered_after(100)[4..], ["again"]);
}

#[test]
fn records_that_the_target_would_refuse_are_refused_at_produce() {
    let mut fixture = Fixture::new(&[], &[("cleanup.policy", "compact"), ("max.message.bytes", "1000")]);
    let keyed = |value: &str| Timer { key: Some("k"), ..delayed(value) };
    for (timer, code, text) in [
        (Timer { deliver_at: Some("soon".into()), ..keyed("a") }, ErrorCode::INVALID_RECORD, DELIVER_AT_HEADER),
        (delayed("a"), ErrorCode::INVALID_RECORD, "compacted target t"),
        (keyed(&"x".repeat(930)), ErrorCode::MESSAGE_TOO_LARGE, "(1001 bytes, uncompressed)"),
        (keyed(&"x".repeat(BATCH_BYTES_MAX)), ErrorCode::MESSAGE_TOO_LARGE, "limited to"),
    ] {
        let (error, message) = fixture.try_schedule(&[keyed("valid"), timer]);
        assert!(error == code && message.contains(text), "{error}: {message}");
    }
    assert_eq!(fixture.delivered_after(1_000), [""; 0]);

    // Each fills a batch of the target. A limit that is lowered later does not apply to them.
    let largest = Timer { deliver_at: None, ..keyed(&"x".repeat(929)) };
    assert_eq!(fixture.alter(&[("s", DELAY_CONFIG, "100")]), [NONE]);
    fixture.schedule(&[largest.clone(), largest, Timer { id: Some("cancellation"), ..Timer::default() }]);
    assert_eq!(fixture.alter(&[("t", "max.message.bytes", "100")]), [NONE]);
    assert_eq!(fixture.delivered_after(100).len(), 2);
}

#[test]
fn a_schedule_does_not_bypass_the_conditions_of_its_target() {
    let mut fixture = Fixture::new(&[], &[(CONDITIONAL_CONFIG, "true")]);
    let conditional = Timer { expected_offset: Some("7"), ..delayed("a") };
    assert_eq!(fixture.try_schedule(&[conditional]).0, ErrorCode::INVALID_RECORD);
    fixture.schedule(&[delayed("b")]);
    assert_eq!(fixture.delivered_after(100), ["b"]);
}

#[test]
fn records_wait_for_a_missing_target() {
    let mut fixture = Fixture::new(&[], &[]);
    fixture.schedule(&[at(0, "old"), at(100, "a"), at(200, "b")]);
    assert_eq!(fixture.delivered_after(50), ["old"]);
    fixture.host.delete_topic("t");
    for _ in 0..12 {
        fixture.host.advance_ms(1_000);
        fixture.host.commit();
    }
    assert!(fixture.has_warned("schedule s-0 is delayed: its target t does not exist"));

    assert_eq!(fixture.create(&[("t", &[])]), [NONE]);
    assert_eq!(fixture.delivered_after(1_000), ["a", "b"]);
}

#[test]
fn a_round_for_a_deleted_target_goes_to_its_successor() {
    let mut fixture = Fixture::new(&[], &[("corelog.migration.active", "true")]);
    fixture.schedule(&[at(0, "a")]);
    assert_eq!(fixture.delivered_after(1_000), [""; 0], "the target is read-only");

    fixture.host.delete_topic("t");
    assert_eq!(fixture.create(&[("t", &[])]), [NONE]);
    assert_eq!(fixture.delivered_after(1_000), ["a"]);
    fixture.restart();
    assert_eq!(fixture.delivered_after(5_000), ["a"]);
}

#[test]
fn a_clock_that_is_set_back_neither_repeats_nor_loses_records() {
    let mut fixture = Fixture::new(&[], &[]);
    fixture.schedule(&[at(DAY_MS, "a")]);
    assert_eq!(fixture.delivered_after(DAY_MS), ["a"]);

    fixture.restart();
    fixture.schedule(&[at(1_000, "b")]);
    assert_eq!(fixture.delivered_after(999), ["a"]);
    assert_eq!(fixture.delivered_after(1), ["a", "b"]);
    fixture.restart();
    assert_eq!(fixture.delivered_after(2 * DAY_MS), ["a", "b"]);
}

#[test]
fn a_new_delay_applies_to_the_pending_records() {
    let mut fixture = Fixture::new(&[(DELAY_CONFIG, "100")], &[]);
    fixture.schedule(&[at(DAY_MS, "keeps the log"), delayed("a")]);
    assert_eq!(fixture.delivered_after(100), ["a"]);
    fixture.schedule(&[delayed("b")]);

    assert_eq!(fixture.alter(&[("s", DELAY_CONFIG, "5000")]), [NONE]);
    assert_eq!(fixture.delivered_after(4_000), ["a"]);
    assert_eq!(fixture.alter(&[("s", DELAY_CONFIG, "4000")]), [NONE]);
    assert_eq!(fixture.delivered_after(0), ["a", "b"]);
    assert_eq!(fixture.delivered_after(10_000), ["a", "b"]);
}

#[test]
fn only_finished_records_are_deleted() {
    let mut fixture = Fixture::new(&[("retention.ms", "100"), ("segment.ms", "1")], &[]);
    for timer in [at(0, "a"), at(DAY_MS, "b"), at(0, "c")] {
        fixture.schedule(&[timer]);
        fixture.delivered_after(1_000);
    }
    assert_eq!(fixture.delivered_after(5_000), ["a", "c"]);

    // Two checkpoints follow "a".
    assert_eq!(fixture.delete_records(4), ErrorCode::POLICY_VIOLATION);
    assert_eq!(fixture.delete_records(-1), ErrorCode::POLICY_VIOLATION);
    assert_eq!(fixture.delete_records(3), NONE);
    fixture.restart();
    fixture.delivered_after(60_000);
    let (values, start) = fixture.fetch("s", 3);
    assert_eq!((values[0].as_str(), start), ("b", 3));

    for _ in 0..3 {
        assert_eq!(fixture.delivered_after(DAY_MS), ["a", "c", "b"]);
    }
    assert_eq!(fixture.fetch("s", 9), (vec![], 9));
}

#[test]
fn more_records_than_fit_into_memory_are_delivered_in_order() {
    let mut fixture = Fixture::with(|config| config.set("corelog.schedule.memory.bytes", "20000").unwrap());
    assert_eq!(fixture.create(&[("t", &[]), ("s", &[(TARGET_CONFIG, "t"), ("segment.bytes", "4096")])]), [NONE; 2]);
    let timers: Vec<_> = (0..1_000).map(|index| index * 617 % 1_000).map(|ms| at(1 + ms, &ms.to_string())).collect();
    timers.chunks(20).for_each(|timers| fixture.schedule(timers));

    let expected: Vec<_> = (0..1_000).map(|ms| ms.to_string()).collect();
    let mut delivered = Vec::new();
    for (restarts, ms) in [(false, 400), (true, 2_000)] {
        if restarts {
            fixture.restart();
        }
        fixture.host.advance_ms(ms);
        for _ in 0..100 {
            fixture.host.now.monotonic += corelog_base::types::Micros::from_millis(10);
            delivered = fixture.delivered_after(0);
        }
        assert_eq!(delivered, expected[..ms.min(1_000) as usize]);
    }
}

#[test]
fn an_existing_topic_becomes_a_schedule_and_stops_being_one() {
    let mut fixture = Fixture::with(|_| {});
    assert_eq!(fixture.create(&[("t", &[]), ("s", &[])]), [NONE; 2]);
    fixture.schedule(&[Timer { deliver_at: Some("soon".into()), ..delayed("skipped") }, at(100, "a"), at(900, "b")]);

    assert_eq!(fixture.alter(&[("s", TARGET_CONFIG, "t")]), [NONE]);
    assert_eq!(fixture.delivered_after(100), ["a"]);
    assert!(fixture.has_warned("schedule s-0 skips records"));

    assert_eq!(fixture.alter(&[("s", TARGET_CONFIG, "")]), [NONE]);
    assert_eq!(fixture.delivered_after(1_000), ["a"]);
    assert_eq!(fixture.alter(&[("s", TARGET_CONFIG, "t")]), [NONE]);
    assert_eq!(fixture.delivered_after(1_000), ["a", "b"]);
}

#[test]
fn conflicting_configs_are_refused() {
    let mut fixture = Fixture::new(&[], &[]);
    for (key, value) in
        [("cleanup.policy", "compact"), ("message.timestamp.type", "CreateTime"), ("remote.storage.enable", "true")]
    {
        fixture.host.config().topic_defaults.bounds.has_remote_storage = true;
        assert_eq!(fixture.create(&[("new", &[(TARGET_CONFIG, "t"), (key, value)])]), [INVALID_CONFIG], "{key}");
        assert_eq!(fixture.alter(&[("s", key, value)]), [INVALID_CONFIG], "{key}");
    }
    for target in ["__consumer_offsets", "not a name", "s"] {
        assert_eq!(fixture.alter(&[("s", TARGET_CONFIG, target)]), [INVALID_CONFIG], "{target}");
    }

    let overrides = fixture.host.image().topic_by_name("s").unwrap().configs().clone();
    let described = describe_topic(fixture.host.config(), &overrides, |key| key == "message.timestamp.type");
    assert_eq!(described[0].value.as_deref(), Some("LogAppendTime"));
}

#[test]
fn chains_deliver_and_loops_are_refused() {
    let mut fixture = Fixture::with(|_| {});
    let first = [(TARGET_CONFIG, "middle"), (DELAY_CONFIG, "100")];
    let middle = [(TARGET_CONFIG, "t"), (DELAY_CONFIG, "100")];
    assert_eq!(fixture.create(&[("s", &first), ("middle", &middle)]), [NONE; 2]);
    assert_eq!(fixture.create(&[("t", &[(TARGET_CONFIG, " s")])]), [INVALID_CONFIG]);
    assert_eq!(fixture.create(&[("t", &[])]), [NONE]);
    assert_eq!(fixture.replace_target("t", "s"), INVALID_CONFIG);

    fixture.schedule(&[delayed("a")]);
    assert_eq!(fixture.delivered_after(100), [""; 0]);
    assert_eq!(fixture.delivered_after(100), ["a"]);

    assert_eq!(fixture.create(&[("x", &[(TARGET_CONFIG, "y")]), ("y", &[(TARGET_CONFIG, "x")])]), [INVALID_CONFIG; 2]);
    assert_eq!(fixture.create(&[("x", &[]), ("y", &[])]), [NONE; 2]);
    assert_eq!(fixture.alter(&[("x", TARGET_CONFIG, "y"), ("y", TARGET_CONFIG, "x")]), [NONE, INVALID_CONFIG]);
}

#[test]
fn a_loop_from_concurrent_changes_delivers_nothing() {
    let mut fixture = Fixture::with(|_| {});
    fixture.host.create_topic("s", 1, &[(TARGET_CONFIG, "t")]);
    fixture.host.create_topic("t", 1, &[(TARGET_CONFIG, "s")]);
    fixture.schedule(&[at(0, "a")]);
    for _ in 0..12 {
        assert_eq!(fixture.delivered_after(1_000), [""; 0]);
    }
    assert!(fixture.has_warned("its target t leads back to it"));
}

/// Connects as a user who may not write to "closed", read "secret" or use "foreign", which does not exist.
fn restricted() -> Fixture {
    let mut fixture = Fixture::with(|config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
        config.set("allow.everyone.if.no.acl.found", "true").unwrap();
    });
    fixture.host.create_topic("closed", 1, &[]);
    fixture.host.create_topic("secret", 1, &[]);
    for (name, denied) in
        [("closed", AclOperation::Write), ("secret", AclOperation::Read), ("foreign", AclOperation::All)]
    {
        for (operation, permission) in [(AclOperation::All, Permission::Allow), (denied, Permission::Deny)] {
            fixture.host.propose(&[MetadataRecord::Acl(Arc::new(AclBinding {
                resource_type: ResourceType::Topic,
                pattern_type: PatternType::Literal,
                name: name.into(),
                principal: "User:alice".into(),
                host: "*".into(),
                operation,
                permission,
            }))]);
            fixture.host.commit();
        }
    }
    fixture.connection = ConnectionId(2);
    let anonymous = Session::anonymous(([10, 0, 0, 1], 1).into(), ListenerId(0));
    fixture.host.open_session(fixture.connection, Session { principal: Principal::User("alice".into()), ..anonymous });
    fixture
}

#[test]
fn setting_the_target_needs_write_on_it() {
    let mut fixture = restricted();
    assert_eq!(fixture.create(&[("s", &[(TARGET_CONFIG, " closed ")])]), [DENIED]);
    assert_eq!(fixture.create(&[("s", &[(TARGET_CONFIG, "open"), (TARGET_CONFIG, "closed")])]), [DENIED]);
    assert_eq!(fixture.create(&[("s", &[(TARGET_CONFIG, "open")])]), [NONE]);
    assert_eq!(fixture.alter(&[("s", TARGET_CONFIG, "closed")]), [DENIED]);
    assert_eq!(fixture.replace_target("s", "closed"), DENIED);
    assert_eq!(fixture.replace_target("s", "secret"), NONE);

    // That would copy the records of a topic that the client cannot read.
    assert_eq!(fixture.alter(&[("secret", TARGET_CONFIG, "open")]), [DENIED]);
}

#[test]
fn creating_a_schedule_needs_read_on_it() {
    let mut fixture = restricted();
    assert_eq!(fixture.create(&[("foreign", &[(TARGET_CONFIG, "open")])]), [DENIED]);
    assert_eq!(fixture.create(&[("foreign", &[])]), [NONE]);
}

#[test]
fn producing_needs_write_on_every_topic_downstream() {
    for (target, expected) in [("open", NONE), ("closed", DENIED), ("relay", DENIED)] {
        let mut fixture = restricted();
        fixture.host.create_topic("relay", 1, &[(TARGET_CONFIG, "closed")]);
        fixture.host.create_topic("s", 1, &[(TARGET_CONFIG, target)]);
        assert_eq!(fixture.try_schedule(&[delayed("v")]).0, expected, "{target}");
        assert_eq!(fixture.create(&[("other", &[(TARGET_CONFIG, target)])]), [expected], "{target}");
    }
}

#[test]
fn chain_that_is_too_long_to_authorize_is_denied() {
    let mut fixture = restricted();
    fixture.host.create_topic("s", 1, &[(TARGET_CONFIG, "1")]);
    for number in 1..=DOWNSTREAM_MAX {
        assert_eq!(fixture.try_schedule(&[at(DAY_MS, "v")]).0, NONE);
        fixture.host.create_topic(&number.to_string(), 1, &[(TARGET_CONFIG, &(number + 1).to_string())]);
    }
    assert_eq!(fixture.try_schedule(&[delayed("v")]).0, DENIED);
}

#[test]
fn clients_cannot_use_the_producer_id_of_a_schedule() {
    let mut fixture = Fixture::new(&[], &[]);
    fixture.schedule(&[delayed("first")]);
    assert_eq!(fixture.delivered_after(1_000), ["first"]);

    let topic = fixture.host.image().topic_by_name("t").unwrap().id();
    let log = fixture.host.partition(topic, 0);
    let (producer_id, _) = fixture.host.logs().partition(log).producers().iter().next().unwrap();

    for id in [producer_id, IMPORTED_PRODUCER_BIT] {
        let mut forged = BatchBuilder::new().producer(id, 1_000, 0);
        forged.append(&NewRecord { timestamp: START_MS, key: None, value: None, headers: &[] });
        fixture.host.send_produce(fixture.connection, "t", 1, &forged.build());
        fixture.host.commit();
        assert_eq!(fixture.produce_result().0, ErrorCode::INVALID_RECORD);
    }

    let topics = [WritableTxnMarkerTopic { name: "t", partition_indexes: (&[0]).into() }];
    let markers =
        [WritableTxnMarker { producer_id, producer_epoch: 1_000, topics: (&topics).into(), ..Default::default() }];
    fixture.call(1, &WriteTxnMarkersRequest { markers: (&markers).into() });

    fixture.schedule(&[delayed("second")]);
    assert_eq!(fixture.delivered_after(1_000), ["first", "second"]);
}

#[test]
fn heavy_batch_is_decompressed_on_the_worker() {
    let mut f = Fixture::new(&[], &[]);
    let padding = at(DAY_MS, &"x".repeat(700_000));
    f.schedule(&[at(100, "first")]);
    f.schedule(&[padding.clone(), padding, at(101, "second")]);
    f.schedule(&[at(102, "third")]);
    f.host.finish_jobs();
    assert_eq!(f.delivered_after(200), ["first", "second", "third"]);
    assert_eq!(f.host.jobs_run, 2);

    let many = alloc::vec![delayed(""); BATCH_RECORDS_MAX + 1];
    assert_eq!(f.try_schedule(&many).0, ErrorCode::MESSAGE_TOO_LARGE);
}

#[test]
fn chains_are_limited() {
    let mut f = restricted();
    for length in 1..=33 {
        let codes = f.create(&[(&length.to_string(), &[(TARGET_CONFIG, &(length - 1).to_string())])]);
        assert_eq!(codes, [if length <= 32 { NONE } else { INVALID_CONFIG }]);
    }
    assert_eq!(f.create(&[("s", &[(TARGET_CONFIG, "31")])]), [NONE]);
    f.schedule(&[delayed("the longest chain can be written")]);
}

#[test]
fn huge_batch_from_before_the_schedule_is_indexed_in_slices() {
    let mut host = TestBroker::new();
    let mut f = Fixture { connection: host.open(1), host };
    let pending = |f: &Fixture| f.host.shard().metrics().schedules.partitions[0].pending;
    assert_eq!(f.create(&[("t", &[]), ("s", &[])]), [NONE; 2]);
    let mut timers = vec![at(DAY_MS, ""); BATCH_RECORDS_MAX];
    timers[0] = Timer { id: Some("id"), ..at(0, "replaced") };
    timers.push(Timer { id: Some("id"), ..at(0, "last") });
    f.schedule(&timers);
    assert_eq!(f.alter(&[("s", TARGET_CONFIG, "t")]), [NONE]);

    let mut indexed = 0;
    for _ in 0..100 {
        f.host.advance_ms(1);
        let pending = pending(&f);
        assert!(pending < indexed + 10_000, "{indexed} records, and then {pending}");
        indexed = pending;
    }
    assert_eq!(f.delivered_after(100), ["last"]);
    assert_eq!(pending(&f), BATCH_RECORDS_MAX as u64 - 1);
}
