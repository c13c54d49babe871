//! `corelog.key.partitioner`.

use corelog_wire::api::create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::partitioner::Partitioner::{Crc32, Murmur2};
use corelog_wire::partitioner::{PARTITIONER_CONFIG, Partitioner};

use super::*;
use crate::server::testing::on_shard;

/// Each partitioner chooses another of the partitions for this key.
const KEY: &str = "foobar";
const PARTITIONS: i32 = 11;
const SCHEDULE: (&str, &str) = (TARGET_CONFIG, "t");
const INVALID_RECORD: ErrorCode = ErrorCode::INVALID_RECORD;

fn timer(value: &str) -> Timer {
    Timer { key: Some(KEY), id: Some("id"), ..at(60_000, value) }
}

fn cancellation() -> Timer {
    Timer { value: None, ..timer("") }
}

impl Fixture {
    fn partitioned(configs: Configs<'_>) -> Self {
        let mut fixture = Self::with(|_| {});
        fixture.host.create_topic("t", 1, &[]);
        fixture.host.create_topic("s", PARTITIONS, configs);
        fixture
    }

    /// Sends a record to the partition of [`KEY`].
    fn send_by(&mut self, partitioner: Partitioner, timer: Timer) {
        let index = partitioner.partition_of(Some(KEY.as_bytes()), PARTITIONS as usize);
        let batch = batch_of(&[timer]);
        let data = [PartitionProduceData { index, records: Some(&batch) }];
        let topics = [TopicProduceData { name: "s", partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
        self.host.send(self.connection, 12, &request);
    }

    fn produce_by(&mut self, partitioner: Partitioner, timer: Timer) -> ErrorCode {
        self.send_by(partitioner, timer);
        self.host.commit();
        self.produce_result().0
    }

    fn grow(&mut self) -> ErrorCode {
        let topics = [CreatePartitionsTopic { name: "s", count: PARTITIONS + 1, assignments: None }];
        let reply = self
            .call(3, &CreatePartitionsRequest { topics: (&topics).into(), timeout_ms: 5_000, validate_only: false });
        let response: CreatePartitionsResponse<'_> = decode(CreatePartitionsRequest::KEY, 3, &reply);
        response.results.first().unwrap().error_code
    }
}

#[test]
fn only_the_first_partitioner_can_cancel() {
    for first in Partitioner::ALL {
        let mut fixture = Fixture::partitioned(&[SCHEDULE]);
        assert_eq!(fixture.produce_by(first, timer("cancelled")), NONE);
        fixture.restart();

        for other in Partitioner::ALL.into_iter().filter(|other| *other != first) {
            assert_eq!(fixture.produce_by(other, cancellation()), INVALID_RECORD);
            assert_eq!(fixture.produce_by(other, Timer { id: None, ..timer("no id") }), NONE);
        }
        assert_eq!(fixture.produce_by(first, cancellation()), NONE);
        assert_eq!(fixture.delivered_after(60_000), ["no id"; 2]);
    }
}

#[test]
fn an_id_without_a_key_is_refused_outside_partition_0() {
    let mut fixture = Fixture::partitioned(&[SCHEDULE]);
    fixture.schedule(&[Timer { key: None, ..timer("a") }]);
    assert_eq!(fixture.produce_by(Crc32, Timer { key: None, ..cancellation() }), INVALID_RECORD);
}

#[test]
fn one_of_several_concurrent_partitioners_wins() {
    let mut fixture = Fixture::partitioned(&[SCHEDULE]);
    let connections = [2, 3, 4].map(|number| fixture.host.open(number));
    for (connection, partitioner) in connections.into_iter().zip(Partitioner::ALL) {
        fixture.connection = connection;
        fixture.send_by(partitioner, timer(partitioner.name()));
    }
    fixture.host.commit();

    let winner = fixture.host.image().topic_by_name("s").unwrap().configs()[PARTITIONER_CONFIG].clone();
    for (connection, partitioner) in connections.into_iter().zip(Partitioner::ALL) {
        fixture.connection = connection;
        assert_eq!(fixture.produce_result().0, if partitioner.name() == winner { NONE } else { INVALID_RECORD });
    }
}

#[test]
fn a_proposal_does_not_overwrite_a_concurrent_change() {
    let mut fixture = Fixture::partitioned(&[SCHEDULE]);
    let topic_id = fixture.host.image().topic_by_name("s").unwrap().id();
    let value = Some("murmur2".into());
    fixture.host.propose(&[MetadataRecord::TopicConfig { topic_id, key: PARTITIONER_CONFIG.into(), value }]);
    assert_eq!(fixture.produce_by(Crc32, timer("a")), INVALID_RECORD);
    assert_eq!(fixture.produce_by(Murmur2, timer("a")), NONE);
}

#[test]
fn requests_keep_their_order_while_the_partitioner_is_stored() {
    for shard in 0..2 {
        let mut fixture = Fixture::partitioned(&[SCHEDULE]);
        fixture.connection = fixture.host.open(on_shard(shard, 2));
        fixture.send_by(Crc32, timer("first"));
        fixture.send_by(Crc32, Timer { id: None, ..timer("second") });
        fixture.host.commit();
        assert_eq!([fixture.produce_result().0, fixture.produce_result().0], [NONE; 2]);
        assert_eq!(fixture.delivered_after(60_000), ["first", "second"]);
    }
}

#[test]
fn producers_get_a_retriable_error_while_the_metadata_log_stalls() {
    let mut fixture = Fixture::partitioned(&[SCHEDULE]);
    fixture.send_by(Crc32, timer("a"));
    for _ in 0..6 {
        fixture.host.advance_ms(1_000);
    }
    assert_eq!(fixture.produce_result().0, ErrorCode::NOT_ENOUGH_REPLICAS);

    fixture.host.commit();
    assert_eq!(fixture.produce_by(Crc32, timer("a")), NONE);
}

#[test]
fn unchecked_pending_records_determine_the_partitioner() {
    let mut fixture = Fixture::partitioned(&[SCHEDULE, (PARTITIONER_CONFIG, "custom")]);
    assert_eq!(fixture.produce_by(Crc32, timer("a")), NONE);
    assert_eq!(fixture.replace_target("s", "t"), NONE);
    assert_eq!(fixture.produce_by(Murmur2, cancellation()), INVALID_RECORD);

    assert!(!fixture.has_warned("do not match"));
    assert_eq!(fixture.alter(&[("s", PARTITIONER_CONFIG, "murmur2")]), [NONE]);
    assert!(fixture.has_warned("do not match"));
}

#[test]
fn any_topic_can_require_a_partitioner() {
    let mut fixture = Fixture::partitioned(&[(PARTITIONER_CONFIG, "crc32")]);
    let keyed = Timer { id: None, ..timer("a") };
    assert_eq!(fixture.produce_by(Murmur2, keyed.clone()), INVALID_RECORD);
    assert_eq!(fixture.produce_by(Murmur2, delayed("no key")), NONE);
    assert_eq!(fixture.produce_by(Crc32, keyed.clone()), NONE);
    assert_eq!(fixture.alter(&[("s", PARTITIONER_CONFIG, "crc32,none")]), [INVALID_CONFIG]);

    // A schedule would deliver the key to another partition.
    let mut fixture = Fixture::new(&[], &[(PARTITIONER_CONFIG, "crc32")]);
    assert_eq!(fixture.try_schedule(&[keyed]).0, INVALID_RECORD);
}

#[test]
fn topics_that_depend_on_their_keys_grow_only_with_consent() {
    for config in [SCHEDULE, (CONDITIONAL_CONFIG, "true"), (PARTITIONER_CONFIG, "custom")] {
        let mut fixture = Fixture::partitioned(&[config]);
        assert_eq!(fixture.grow(), ErrorCode::POLICY_VIOLATION, "{config:?}");
        assert_eq!(fixture.alter(&[("s", PARTITIONER_CONFIG, "none")]), [NONE]);
        assert_eq!(fixture.grow(), NONE);
    }
}
