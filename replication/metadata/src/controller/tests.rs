//! Controller tests: error codes, error messages and generated records.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;
use crate::ids::{DirectoryId, Incarnation, LeaderEpoch, PartitionIndex};
use crate::{BrokerImage, PreviousShutdown};
use crate::{MetadataChange, TopicImage, limits};

const DEFAULTS: TopicDefaults = TopicDefaults { num_partitions: 2, replication_factor: 1, partitions_max: 20_000 };

fn broker(id: i32) -> BrokerImage {
    BrokerImage {
        id: BrokerId(id),
        incarnation: Incarnation(1),
        endpoints: [crate::BrokerEndpoint::plaintext("localhost", 9092)].into(),
        directory_id: DirectoryId([1; 16]),
        ..BrokerImage::default()
    }
}

fn image(brokers: &[i32], topics: &[&str]) -> MetadataImage {
    let mut image = MetadataImage::default();
    for id in brokers {
        apply(&mut image, &[broker(*id).registration(PreviousShutdown::Clean)]);
    }
    for (number, name) in (100..).zip(topics) {
        let results = create_topics(&image, &[new(name)], &DEFAULTS, &mut ids_from(number), &any_config, false);
        apply(&mut image, &results[0].outcome.as_ref().unwrap().records);
    }
    image
}

fn apply(image: &mut MetadataImage, records: &[MetadataRecord]) -> Vec<MetadataChange> {
    image.apply(image.offset().next(), 1, records).expect("controller records should apply").changes
}

fn new(name: &str) -> NewTopic<'_> {
    NewTopic { name, num_partitions: -1, replication_factor: -1, ..NewTopic::default() }
}

fn ids_from(mut number: u128) -> impl FnMut() -> TopicId {
    move || {
        number += 1;
        TopicId((number << 64 | number).to_be_bytes())
    }
}

fn any_config(_: &BTreeMap<&str, &str>) -> Result<(), InvalidConfig> {
    Ok(())
}

fn only_retention(configs: &BTreeMap<&str, &str>) -> Result<(), InvalidConfig> {
    configs.iter().try_for_each(|(key, value)| {
        if *key != "retention.ms" {
            return Err(format!("unknown config {key}").into());
        }
        value.parse::<i64>().map(|_| ()).map_err(Into::into)
    })
}

fn create(image: &MetadataImage, topics: &[NewTopic<'_>]) -> Vec<TopicResult> {
    create_topics(image, topics, &DEFAULTS, &mut ids_from(1), &only_retention, false)
}

fn code_of(image: &MetadataImage, topic: NewTopic<'_>) -> ErrorCode {
    let results = create(image, &[topic]);
    assert_eq!(results.len(), 1);
    match &results[0].outcome {
        Ok(_) => ErrorCode::NONE,
        Err(rejection) => {
            assert!(!rejection.message.is_empty());
            rejection.code
        }
    }
}

fn assigned<'a>(name: &'a str, partitions: &[(i32, &[i32])]) -> NewTopic<'a> {
    let assignment = |(index, ids): &(i32, &[i32])| NewAssignment { partition_index: *index, broker_ids: ids.to_vec() };
    NewTopic { assignments: partitions.iter().map(assignment).collect(), ..new(name) }
}

fn topic(image: &MetadataImage, name: &str) -> TopicImage {
    TopicImage::clone(image.topic_by_name(name).unwrap())
}

#[test]
fn applies_topic_defaults() {
    let mut image = image(&[1], &[]);
    let mut requested = new("a");
    requested.configs = vec![("retention.ms", Some("5"))];
    let results = create(&image, &[requested]);
    let created = results[0].outcome.as_ref().unwrap();
    assert_eq!((created.num_partitions, created.replication_factor), (2, 1));
    apply(&mut image, &created.records);

    let topic = topic(&image, "a");
    assert_eq!(topic.id(), created.topic_id);
    assert_eq!(topic.configs()["retention.ms"], "5");
    for (index, partition) in (0..2).zip(topic.partitions()) {
        assert_eq!((partition.index, partition.leader), (PartitionIndex(index), Some(BrokerId(1))));
        assert_eq!(*partition.replicas, [BrokerId(1)]);
        assert_eq!(partition.leader_epoch, LeaderEpoch(0));
    }
}

#[test]
fn topics_are_created_independently() {
    let mut image = image(&[1], &["there"]);
    let mut no_config = new("no-config");
    no_config.configs = vec![("retention.mss", Some("1"))];
    let mut no_number = new("no-number");
    no_number.configs = vec![("retention.ms", Some("one"))];
    let mut no_value = new("no-value");
    no_value.configs = vec![("retention.ms", None)];
    let mut two_values = new("two-values");
    two_values.configs = vec![("retention.ms", Some("1")), ("retention.ms", Some("2"))];
    let request = [
        new("good"),
        new("there"),
        new("twice"),
        no_config,
        no_number,
        new("twice"),
        no_value,
        two_values,
        new("fine"),
    ];
    let results = create(&image, &request);
    let codes: Vec<(&str, ErrorCode)> = results
        .iter()
        .map(|result| {
            (result.name.as_str(), result.outcome.as_ref().map_or_else(|error| error.code, |_| ErrorCode::NONE))
        })
        .collect();
    assert_eq!(
        codes,
        [
            ("good", ErrorCode::NONE),
            ("there", ErrorCode::TOPIC_ALREADY_EXISTS),
            ("twice", ErrorCode::INVALID_REQUEST),
            ("no-config", ErrorCode::INVALID_CONFIG),
            ("no-number", ErrorCode::INVALID_CONFIG),
            ("no-value", ErrorCode::INVALID_CONFIG),
            ("two-values", ErrorCode::NONE),
            ("fine", ErrorCode::NONE),
        ]
    );
    for created in results.iter().filter_map(|result| result.outcome.as_ref().ok()) {
        apply(&mut image, &created.records);
    }
    assert_eq!(image.topics().map(|topic| topic.name()).collect::<Vec<_>>(), ["fine", "good", "there", "two-values"]);
    assert_eq!(topic(&image, "two-values").configs()["retention.ms"], "2", "the last value wins");
}

#[test]
fn validates_topic_names() {
    let image = image(&[1], &["a.b"]);
    for name in ["", ".", "..", "a b", "a/b", &"x".repeat(250)] {
        assert_eq!(code_of(&image, new(name)), ErrorCode::INVALID_TOPIC_EXCEPTION, "{name:?}");
    }
    assert_eq!(code_of(&image, new("a_b")), ErrorCode::INVALID_TOPIC_EXCEPTION, "looks like a.b");
    assert_eq!(code_of(&image, new("a.b")), ErrorCode::TOPIC_ALREADY_EXISTS);
    assert_eq!(code_of(&image, new("__cluster_metadata")), ErrorCode::INVALID_REQUEST);
    assert_eq!(code_of(&image, new(&"x".repeat(249))), ErrorCode::NONE);

    let results = create(&image, &[new("c.d"), new("c_d")]);
    assert!(results[0].outcome.is_ok());
    let rejected = results[1].outcome.as_ref().unwrap_err();
    assert_eq!(rejected.code, ErrorCode::INVALID_TOPIC_EXCEPTION);
}

#[test]
fn validates_partition_count_and_replication_factor() {
    let image = image(&[1, 2], &[]);
    let counted = |partitions, factor| {
        code_of(&image, NewTopic { num_partitions: partitions, replication_factor: factor, ..new("a") })
    };
    assert_eq!(counted(1, 1), ErrorCode::NONE);
    assert_eq!(counted(1, 2), ErrorCode::NONE);
    assert_eq!(counted(0, 1), ErrorCode::INVALID_PARTITIONS);
    assert_eq!(counted(-2, 1), ErrorCode::INVALID_PARTITIONS);
    assert_eq!(counted(i32::MIN, -1), ErrorCode::INVALID_PARTITIONS);
    assert_eq!(counted(1, 0), ErrorCode::INVALID_REPLICATION_FACTOR);
    assert_eq!(counted(1, -2), ErrorCode::INVALID_REPLICATION_FACTOR);
    assert_eq!(counted(1, 3), ErrorCode::INVALID_REPLICATION_FACTOR);
    assert_eq!(counted(1, i16::MAX), ErrorCode::INVALID_REPLICATION_FACTOR);
    assert_eq!(counted(10_000, 1), ErrorCode::NONE);
    assert_eq!(counted(10_001, 1), ErrorCode::POLICY_VIOLATION);
    assert_eq!(counted(i32::MAX, 1), ErrorCode::POLICY_VIOLATION);
}

#[test]
fn limits_partitions_per_request() {
    let image = image(&[1], &[]);
    let half = |name| NewTopic { num_partitions: 5_000, ..new(name) };
    assert!(create(&image, &[half("a"), half("b")]).iter().all(|result| result.outcome.is_ok()));
    let results = create(&image, &[half("a"), half("b"), new("c"), new("c")]);
    let codes: Vec<_> = results.iter().map(|result| result.outcome.as_ref().unwrap_err().code).collect();
    assert_eq!(
        codes,
        [ErrorCode::POLICY_VIOLATION, ErrorCode::POLICY_VIOLATION, ErrorCode::INVALID_REQUEST],
        "the whole request is rejected"
    );
}

#[test]
fn limits_partitions_per_cluster() {
    let mut image = image(&[1], &[]);
    let defaults = TopicDefaults { partitions_max: 5, ..DEFAULTS };
    let results =
        create_topics(&image, &[new("a"), new("b"), new("c")], &defaults, &mut ids_from(1), &any_config, false);
    let full = results[2].outcome.as_ref().unwrap_err();
    assert_eq!(full.code, ErrorCode::POLICY_VIOLATION);
    for result in &results[..2] {
        apply(&mut image, &result.outcome.as_ref().unwrap().records);
    }
    let one = |count| NewTopic { num_partitions: count, ..new("d") };
    let last = |count| create_topics(&image, &[one(count)], &defaults, &mut ids_from(9), &any_config, false);
    assert!(last(1)[0].outcome.is_ok());
    assert!(last(2)[0].outcome.is_err());
}

#[test]
fn validates_manual_assignments() {
    let mut image = image(&[1, 2, 3], &[]);
    type Assignment<'a> = &'a [(i32, &'a [i32])];
    let rejected: [(&str, Assignment<'_>); 9] = [
        ("hole", &[(0, &[1]), (2, &[1])]),
        ("not from 0", &[(1, &[1])]),
        ("negative", &[(-1, &[1]), (0, &[1])]),
        ("twice", &[(0, &[1]), (0, &[2])]),
        ("no replica", &[(0, &[])]),
        ("same broker", &[(0, &[1, 1])]),
        ("unknown broker", &[(0, &[4])]),
        ("negative broker", &[(0, &[-1])]),
        ("uneven", &[(0, &[1, 2]), (1, &[1])]),
    ];
    for (what, partitions) in rejected {
        assert_eq!(code_of(&image, assigned("a", partitions)), ErrorCode::INVALID_REPLICA_ASSIGNMENT, "{what}");
    }
    let with_count = NewTopic { num_partitions: 1, ..assigned("a", &[(0, &[1])]) };
    assert_eq!(code_of(&image, with_count), ErrorCode::INVALID_REQUEST);
    let with_factor = NewTopic { replication_factor: 1, ..assigned("a", &[(0, &[1])]) };
    assert_eq!(code_of(&image, with_factor), ErrorCode::INVALID_REQUEST);

    let results = create(&image, &[assigned("a", &[(1, &[3, 1]), (0, &[2, 3])])]);
    let created = results[0].outcome.as_ref().unwrap();
    assert_eq!((created.num_partitions, created.replication_factor), (2, 2));
    apply(&mut image, &created.records);
    let replicas: Vec<_> =
        topic(&image, "a").partitions().iter().map(|partition| partition.replicas.to_vec()).collect();
    assert_eq!(replicas, [[BrokerId(2), BrokerId(3)], [BrokerId(3), BrokerId(1)]]);
}

fn add_partitions(image: &MetadataImage, name: &str, count: i32, assignments: Option<&[&[i32]]>) -> ErrorCode {
    let assignments = assignments.map(|all| all.iter().map(|ids| ids.to_vec()).collect());
    let results = create_partitions(image, &[NewPartitions { name, count, assignments }], DEFAULTS.partitions_max);
    assert_eq!((results.len(), results[0].name.as_str()), (1, name));
    match &results[0].outcome {
        Ok(records) => {
            apply(&mut image.clone(), records);
            ErrorCode::NONE
        }
        Err(rejection) => {
            assert!(!rejection.message.is_empty());
            rejection.code
        }
    }
}

#[test]
fn validates_create_partitions() {
    let mut image = image(&[1, 2, 3], &[]);
    let created = create(&image, &[assigned("a", &[(0, &[2, 1]), (1, &[1, 3])])]);
    apply(&mut image, &created[0].outcome.as_ref().unwrap().records);
    for (count, expected) in [
        (i32::MIN, ErrorCode::INVALID_PARTITIONS),
        (0, ErrorCode::INVALID_PARTITIONS),
        (1, ErrorCode::INVALID_PARTITIONS),
        (2, ErrorCode::INVALID_PARTITIONS),
        (3, ErrorCode::NONE),
        (10_002, ErrorCode::NONE),
        (10_003, ErrorCode::POLICY_VIOLATION),
        (i32::MAX, ErrorCode::POLICY_VIOLATION),
    ] {
        assert_eq!(add_partitions(&image, "a", count, None), expected, "{count}");
    }
    assert_eq!(add_partitions(&image, "b", 1, None), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(add_partitions(&image, "b", -1, Some(&[])), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(add_partitions(&image, "a", 2, Some(&[])), ErrorCode::INVALID_PARTITIONS);

    let wrong = ErrorCode::INVALID_REPLICA_ASSIGNMENT;
    for (assignments, expected) in [
        (&[][..], wrong),
        (&[&[1, 2][..]][..], wrong),
        (&[&[1, 2], &[2, 3], &[3, 1]], wrong),
        (&[&[1, 2], &[]], wrong),
        (&[&[1, 2], &[2, 2]], wrong),
        (&[&[1, 2], &[2, 4]], wrong),
        (&[&[1, 2], &[2, -1]], wrong),
        (&[&[1, 2], &[2]], wrong),
        (&[&[1, 2], &[2, 1, 3]], wrong),
        (&[&[3, 2], &[2, 1]], ErrorCode::NONE),
    ] {
        assert_eq!(add_partitions(&image, "a", 4, Some(assignments)), expected, "{assignments:?}");
    }
    // The assignment count is checked before the assignments and the limits.
    assert_eq!(add_partitions(&image, "a", i32::MAX, Some(&[&[9]])), wrong);
}

#[test]
fn create_partitions_continues_round_robin() {
    let mut image = image(&[1, 2, 3], &[]);
    let requested = NewTopic { num_partitions: 2, replication_factor: 2, ..new("a") };
    let results = create(&image, &[requested]);
    apply(&mut image, &results[0].outcome.as_ref().unwrap().records);
    for count in [5, 9] {
        let requested = [NewPartitions { name: "a", count, assignments: None }];
        let results = create_partitions(&image, &requested, DEFAULTS.partitions_max);
        apply(&mut image, results[0].outcome.as_ref().unwrap());
    }
    let topic = topic(&image, "a");
    assert_eq!(topic.partitions().len(), 9);
    for [one, next] in topic.partitions().windows(2).map(|pair| [&pair[0], &pair[1]]) {
        assert_eq!((one.leader, one.leader_epoch), (Some(one.replicas[0]), LeaderEpoch(0)));
        assert_ne!(next.leader, one.leader);
    }
    for id in [1, 2, 3].map(BrokerId) {
        assert_eq!(topic.partitions().iter().filter(|partition| partition.leader == Some(id)).count(), 3);
        assert_eq!(topic.partitions().iter().filter(|partition| partition.replicas.contains(&id)).count(), 6);
    }
}

#[test]
fn partitions_are_added_independently() {
    let mut image = image(&[1], &["a", "b", "c"]);
    let to = |name, count| NewPartitions { name, count, assignments: None };
    let requested = [to("a", 3), to("b", 5), to("no", 3), to("b", 6), to("c", 10_001), to("c", 2)];
    let codes: Vec<_> = create_partitions(&image, &requested, DEFAULTS.partitions_max)
        .into_iter()
        .map(|result| {
            (result.name, result.outcome.map_err(|error| error.code).map(|records| apply(&mut image, &records).len()))
        })
        .collect();
    let twice = Err(ErrorCode::INVALID_REQUEST);
    let expected = [("a", Ok(1)), ("b", twice), ("no", Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)), ("c", twice)];
    assert_eq!(codes, expected.map(|(name, result)| (name.to_string(), result)));
    assert_eq!(topic(&image, "a").partitions().len(), 3);

    // The request and cluster limits apply across topics.
    let requested = [to("a", 3 + 6_000), to("b", 2 + 4_001), to("c", 2 + 4_000)];
    let codes = |max| {
        create_partitions(&image, &requested, max)
            .into_iter()
            .map(|it| it.outcome.map_err(|error| error.code).is_ok())
            .collect::<Vec<_>>()
    };
    assert_eq!(codes(20_000), [true, false, true]);
    assert_eq!(codes(7 + 6_000), [true, false, false]);
    assert_eq!(codes(7 + 5_999), [false, true, false]);
}

#[test]
fn create_partitions_needs_enough_brokers() {
    let mut image = image(&[], &[]);
    let partitions = vec![crate::PartitionAssignment::new(PartitionIndex(0), &[BrokerId(1), BrokerId(2)])];
    apply(&mut image, &[MetadataRecord::Topic { name: "a".to_string(), topic_id: TopicId([5; 16]), partitions }]);
    assert_eq!(add_partitions(&image, "a", 2, None), ErrorCode::INVALID_REPLICATION_FACTOR);
    apply(&mut image, &[broker(1).registration(PreviousShutdown::Clean)]);
    assert_eq!(add_partitions(&image, "a", 2, None), ErrorCode::INVALID_REPLICATION_FACTOR);
    apply(&mut image, &[broker(2).registration(PreviousShutdown::Clean)]);
    assert_eq!(add_partitions(&image, "a", 2, None), ErrorCode::NONE);
}

#[test]
fn create_topics_needs_a_broker() {
    assert_eq!(code_of(&MetadataImage::default(), new("a")), ErrorCode::INVALID_REPLICATION_FACTOR);
}

#[test]
fn validate_only_produces_no_records() {
    let image = image(&[1], &["there"]);
    let request = [new("a"), new("there")];
    let real = create_topics(&image, &request, &DEFAULTS, &mut ids_from(1), &any_config, false);
    let tried = create_topics(&image, &request, &DEFAULTS, &mut ids_from(1), &any_config, true);
    assert_eq!(tried[1], real[1]);
    let tried = tried[0].outcome.as_ref().unwrap();
    let real = real[0].outcome.as_ref().unwrap();
    assert_eq!(*tried, CreatedTopic { records: Vec::new(), ..real.clone() });
}

#[test]
fn skips_reserved_and_used_topic_ids() {
    let image = image(&[1], &["there"]);
    let taken = topic(&image, "there").id();
    let dash = TopicId([0xfb; 16]);
    assert!(dash.to_string().starts_with('-'));
    let one = TopicId(1_u128.to_be_bytes());
    let good = TopicId([5; 16]);
    let mut ids = vec![TopicId::ZERO, one, dash, taken, good, good, TopicId([6; 16])].into_iter();
    let mut draw = || ids.next().unwrap();
    let results = create_topics(&image, &[new("a"), new("b")], &DEFAULTS, &mut draw, &any_config, false);
    let drawn: Vec<TopicId> = results.iter().map(|result| result.outcome.as_ref().unwrap().topic_id).collect();
    assert_eq!(drawn, [good, TopicId([6; 16])]);
}

#[test]
fn rejects_topic_larger_than_an_entry() {
    let image = image(&[1], &[]);
    let long = "v".repeat(limits::STRING_BYTES_MAX);
    let keys: Vec<String> = (0..33).map(|number| number.to_string()).collect();
    let mut requested = new("a");
    requested.configs = keys.iter().map(|key| (key.as_str(), Some(long.as_str()))).collect();
    let results = create_topics(&image, &[requested], &DEFAULTS, &mut ids_from(1), &any_config, false);
    assert_eq!(results[0].outcome.as_ref().unwrap_err().code, ErrorCode::INVALID_REQUEST);
}

#[test]
fn deletes_by_name_or_id() {
    let mut image = image(&[1], &["a", "b"]);
    let id = topic(&image, "b").id();
    let by_name = delete_topic(&image, TopicRef::Name("a")).unwrap();
    let by_id = delete_topic(&image, TopicRef::Id(id)).unwrap();
    assert!(
        matches!(apply(&mut image, &by_name).as_slice(), [MetadataChange::TopicDeleted(deleted)] if deleted.name() == "a")
    );
    apply(&mut image, &by_id);
    assert_eq!(image.topics().len(), 0);
    let unknown = |topic| delete_topic(&image, topic).unwrap_err().code;
    assert_eq!(unknown(TopicRef::Name("a")), ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(unknown(TopicRef::Id(id)), ErrorCode::UNKNOWN_TOPIC_ID);
}

#[test]
fn topics_are_deleted_independently() {
    let image = image(&[1], &["a", "b", "c", "d", "e"]);
    let id = |name: &str| topic(&image, name).id();
    let by_name = |name| TopicToDelete { name: Some(name), ..TopicToDelete::default() };
    let by_id = |topic_id| TopicToDelete { name: None, topic_id };
    let missing = TopicId([0xee; 16]);
    let request = [
        by_name("a"),
        by_id(id("b")),
        by_name("c"),
        by_name("c"),
        by_name("no"),
        by_id(missing),
        by_id(TopicId::ZERO),
        TopicToDelete { name: Some("d"), topic_id: id("d") },
        by_name(""),
        by_id(id("e")),
        by_name("e"),
    ];
    let results = delete_topics(&image, &request);
    let rows: Vec<_> = results
        .iter()
        .map(|result| {
            let outcome = result.outcome.as_ref().map(Vec::len).map_err(|rejection| rejection.code);
            (result.name.as_deref(), result.topic_id, outcome)
        })
        .collect();
    let rejected = Err(ErrorCode::INVALID_REQUEST);
    let unknown = Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
    let expected = [
        (Some("a"), id("a"), Ok(1)),
        (Some("b"), id("b"), Ok(1)),
        (Some("c"), TopicId::ZERO, rejected),
        (Some("no"), TopicId::ZERO, unknown),
        (None, missing, Err(ErrorCode::UNKNOWN_TOPIC_ID)),
        (None, TopicId::ZERO, rejected),
        (Some("d"), id("d"), rejected),
        (Some(""), TopicId::ZERO, unknown),
        (Some("e"), id("e"), rejected),
    ];
    assert_eq!(rows, expected);
    let deleted = MetadataRecord::RemoveTopic { topic_id: id("a") };
    assert_eq!(results[0].outcome, Ok(vec![deleted]));

    // A duplicate name does not prevent deletion by id.
    let results = delete_topics(&image, &[by_name("a"), by_id(id("a")), by_name("a"), by_id(id("b")), by_id(id("b"))]);
    let rows: Vec<_> = results.iter().map(|result| (result.name.as_deref(), result.outcome.is_ok())).collect();
    assert_eq!(rows, [(Some("a"), false), (Some("a"), true), (None, false)]);
}

#[test]
fn producer_id_blocks_do_not_overlap() {
    let mut image = image(&[1], &[]);
    for round in 0..3 {
        let block = allocate_producer_ids(&image, BrokerId(1), PRODUCER_ID_BLOCK_LENGTH).unwrap();
        assert_eq!((block.first, block.length), (ProducerId(round * 1000), 1000));
        apply(&mut image, &block.records);
    }
    let unknown = allocate_producer_ids(&image, BrokerId(2), 1).unwrap_err();
    assert_eq!(unknown.code, ErrorCode::BROKER_ID_NOT_REGISTERED);

    let most = MetadataRecord::ProducerIdBlock {
        broker_id: BrokerId(1),
        first_producer_id: ProducerId(3000),
        next_producer_id: ProducerId(i64::MAX),
    };
    apply(&mut image, &[most]);
    let none_left = allocate_producer_ids(&image, BrokerId(1), 1).unwrap_err();
    assert_eq!(none_left.code, ErrorCode::UNKNOWN_SERVER_ERROR);
}

#[test]
fn unclean_start_bumps_leader_epochs() {
    let mut image = image(&[1, 2], &[]);
    let both = create(&image, &[assigned("a", &[(0, &[1]), (1, &[2])])]);
    apply(&mut image, &both[0].outcome.as_ref().unwrap().records);
    let again = BrokerImage { incarnation: Incarnation(2), ..broker(1) };
    let changes = apply(&mut image, &[again.registration(PreviousShutdown::Crash { is_default_durable: true })]);
    let epochs: Vec<_> = topic(&image, "a").partitions().iter().map(|partition| partition.leader_epoch.0).collect();
    assert_eq!(epochs, [1, 0]);
    assert!(matches!(
        changes.as_slice(),
        [MetadataChange::PartitionsChanged { partitions, .. }, MetadataChange::BrokerRegistered(broker)]
            if *partitions == [PartitionIndex(0)] && broker.incarnation == Incarnation(2)
    ));
}

#[test]
fn maps_errors_to_kafka_codes() {
    let code = |error: ApplyError| Rejection::from(&error).code;
    assert_eq!(code(ApplyError::TopicExists("a".to_string())), ErrorCode::TOPIC_ALREADY_EXISTS);
    let colliding = ApplyError::TopicNameCollision("a.b".to_string(), "a_b".to_string());
    assert_eq!(code(colliding), ErrorCode::INVALID_TOPIC_EXCEPTION);
    assert_eq!(code(ApplyError::UnknownTopicId(TopicId::ZERO)), ErrorCode::UNKNOWN_TOPIC_ID);
    assert_eq!(Rejection::from(ProposeError::NotLeader).code, ErrorCode::NOT_CONTROLLER);
    assert_eq!(Rejection::from(ProposeError::Overloaded).code, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
    assert_eq!(Rejection::from(TopicNameError::Empty).code, ErrorCode::INVALID_TOPIC_EXCEPTION);
}

/// Scripts match on these fragments of Kafka 4.4.0's messages.
#[test]
fn messages_contain_kafka_terms() {
    let image = image(&[1, 2], &["t", "a.b"]);
    let created = |topics: &[NewTopic<'_>]| create(&image, topics).remove(0).outcome.unwrap_err();
    let named = |name: &str| created(&[new(name)]);
    let sized =
        |num_partitions, replication_factor| created(&[NewTopic { num_partitions, replication_factor, ..new("n") }]);
    let manual = |partitions: &[(i32, &[i32])]| created(&[assigned("n", partitions)]);
    let grown = |count| {
        let request = [NewPartitions { name: "t", count, assignments: None }];
        create_partitions(&image, &request, 100).remove(0).outcome.unwrap_err()
    };
    let user = quota_entity(&[("user", None)]).unwrap();
    let quota = |key, value| alter_client_quotas(0, &user, &BTreeMap::new(), &[(key, Some(value))]).unwrap_err();
    for (rejection, term) in [
        (named("t"), "Topic 't' already exists"),
        (named("a_b"), "collides with existing topic"),
        (named(""), "Topic name is invalid"),
        (named(".."), "is not allowed"),
        (named("a b"), "characters other than ASCII alphanumerics"),
        (named(&"x".repeat(250)), "max allowed length 249"),
        (named("__cluster_metadata"), "is prohibited"),
        (created(&[new("n"), new("n")]), "Duplicate topic name"),
        (created(&[NewTopic { configs: vec![("k", None)], ..new("n") }]), "Null value not supported"),
        (sized(1, 3), "replication factor of 3 cannot be reached"),
        (sized(1, 0), "Replication factor must be larger than 0"),
        (sized(0, 1), "invalid non-positive value"),
        (sized(10_001, 1), "Excessively large number of partitions"),
        (manual(&[(0, &[])]), "empty replica list"),
        (manual(&[(0, &[9])]), "no such broker is registered"),
        (manual(&[(0, &[1, 1])]), "broker 1 more than once"),
        (manual(&[(1, &[1])]), "consecutive 0-based"),
        (manual(&[(0, &[1]), (1, &[1, 2])]), "not consistent with previous partitions, which have 1 replica(s)."),
        (grown(2), "Topic already has 2 partition(s)."),
        (grown(1), "currently has 2 partition(s); 1 would not be an increase."),
        (grown(1), "would not be an increase"),
        (delete_topic(&image, TopicRef::Name("n")).unwrap_err(), "does not host this topic-partition"),
        (delete_topic(&image, TopicRef::Id(TopicId([9; 16]))).unwrap_err(), "does not host this topic ID"),
        (ConfigChange::Replacement(vec![("k", ""); 2]).check_keys().unwrap_err(), "duplicate config keys"),
        (quota_entity(&[("ip", Some("x"))]).unwrap_err(), "not a valid IP"),
        (quota("x", 1.0), "Invalid configuration key"),
        (quota(PRODUCER_BYTE_RATE, 0.0), "must be greater than 0"),
        (quota(PRODUCER_BYTE_RATE, 1.5), "fractional value"),
    ] {
        assert!(rejection.message.contains(term), "{rejection:?} lacks {term:?}");
    }
}

proptest! {
    #[test]
    fn accepted_topics_always_apply(
        brokers in prop::collection::btree_set(0..5_i32, 0..4),
        asked in prop::collection::vec(
            (0..6_usize, -3..5_i32, -3..5_i16, prop::collection::vec((-1..4_i32, prop::collection::vec(-1..5_i32, 0..4)), 0..3)),
            0..8,
        ),
    ) {
        let mut image = image(&brokers.into_iter().collect::<Vec<_>>(), &[]);
        let names = ["a", "b", "a.b", "a_b", "", "a b"];
        let request: Vec<NewTopic<'_>> = asked
            .into_iter()
            .map(|(name, num_partitions, replication_factor, assignments)| NewTopic {
                name: names[name],
                num_partitions,
                replication_factor,
                assignments: assignments
                    .into_iter()
                    .map(|(partition_index, broker_ids)| NewAssignment { partition_index, broker_ids })
                    .collect(),
                configs: Vec::new(),
            })
            .collect();
        for result in create(&image, &request) {
            prop_assert_eq!(request.iter().filter(|topic| topic.name == result.name).count() > 1,
                matches!(&result.outcome, Err(error) if error.code == ErrorCode::INVALID_REQUEST && error.message.contains("Duplicate topic name")));
            if let Ok(created) = &result.outcome {
                apply(&mut image, &created.records);
                let topic = topic(&image, &result.name);
                prop_assert_eq!(topic.partitions().len(), created.num_partitions as usize);
                let known = |id: &BrokerId| image.brokers().contains_key(id);
                prop_assert!(topic.partitions().iter().all(|partition| partition.replicas.iter().all(known)
                    && partition.leader == Some(partition.replicas[0])
                    && partition.replicas.len() == created.replication_factor as usize));
            }
        }
    }
}
