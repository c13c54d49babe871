//! Tests of ordering and timing, through the request handlers. `tests/tests/broker/transactions.rs` covers the protocol.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use corelog_base::config::BrokerConfig;
use corelog_base::internal_topics::{OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC};
use corelog_base::limits;
use corelog_base::types::{ConnectionId, Offset, Principal, ProducerEpoch};
use corelog_coordinator::transaction::state::Producer;
use corelog_coordinator::transaction::{COMPLETION_DELAY, TransactionOutcome, WRITE_TIMEOUT};
use corelog_storage::Marker;
use corelog_wire::api::add_partitions_to_txn::*;
use corelog_wire::api::describe_transactions::*;
use corelog_wire::api::end_txn::*;
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, TRANSACTION_KEY};
use corelog_wire::api::init_producer_id::*;
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol};
use corelog_wire::api::offset_fetch::*;
use corelog_wire::api::produce::*;
use corelog_wire::api::txn_offset_commit::*;
use corelog_wire::api::write_txn_markers::*;
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use crate::server::testing::pressure::small_tail_cache;
use crate::server::testing::{TestBroker, decode, on_shard};

const TIMEOUT_MS: u64 = 5_000;

/// A broker with a topic `t`, by default of four partitions, and a client on its last shard.
struct Fixture {
    host: TestBroker,
    client: ConnectionId,
    topic: TopicId,
    partitions: Vec<i32>,
    /// The member id and generation of offset commits.
    member: (&'static str, i32),
}

impl Fixture {
    fn new(shards: u32) -> Self {
        Self::with_partitions(shards, 4)
    }

    fn with_partitions(shards: u32, partitions: i32) -> Self {
        Self::with_config(shards, partitions, |_| {})
    }

    fn with_config(shards: u32, partitions: i32, change: fn(&mut BrokerConfig)) -> Self {
        let mut host = TestBroker::with_shards(shards, |config| {
            config.set("transaction.state.log.num.partitions", "6").unwrap();
            config.set("transactional.id.expiration.ms", "60000").unwrap();
            change(config);
        });
        let client = host.open(on_shard(shards as u16 - 1, 1));
        host.send(client, 3, &FindCoordinatorRequest { key: "a", key_type: TRANSACTION_KEY, ..Default::default() });
        host.commit();
        host.reply(client);
        host.create_topic(OFFSETS_TOPIC, 1, &[]);
        Self {
            topic: host.create_topic("t", partitions, &[]),
            partitions: (0..partitions).collect(),
            host,
            client,
            member: ("", -1),
        }
    }

    fn restart(&mut self) {
        self.host.restart();
        self.client = self.host.open(1);
        self.host.commit();
    }

    /// Completes as few disk operations as the next response needs.
    fn reply(&mut self) -> Vec<u8> {
        loop {
            if let Some(reply) = self.host.try_reply(self.client) {
                return reply;
            }
            if !self.host.step() {
                assert!(self.host.has_more(), "the request is stuck");
                self.host.tick();
            }
        }
    }

    fn send_init(&mut self, id: &str) {
        let request = InitProducerIdRequest {
            transactional_id: Some(id),
            transaction_timeout_ms: TIMEOUT_MS as i32,
            ..Default::default()
        };
        self.host.send(self.client, 5, &request);
    }

    fn init(&mut self, id: &str) -> TransactionOutcome {
        self.send_init(id);
        self.init_result()
    }

    fn init_result(&mut self) -> TransactionOutcome {
        let response: InitProducerIdResponse = decode(ApiKey::InitProducerId, 5, &self.reply());
        if response.error_code.is_none() {
            Ok(Producer::new(response.producer_id, response.producer_epoch))
        } else {
            Err(response.error_code)
        }
    }

    fn send_add(&mut self, id: &str, producer: Producer) {
        let topics = [AddPartitionsToTxnTopic { name: "t", partitions: self.partitions.as_slice().into() }];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: id,
            v3_and_below_producer_id: producer.id,
            v3_and_below_producer_epoch: producer.epoch.0,
            v3_and_below_topics: (&topics).into(),
            ..Default::default()
        };
        self.host.send(self.client, 3, &request);
    }

    fn add_result(&mut self) -> ErrorCode {
        let reply = self.reply();
        let response: AddPartitionsToTxnResponse<'_> = decode(ApiKey::AddPartitionsToTxn, 3, &reply);
        response
            .results_by_topic_v3_and_below
            .first()
            .unwrap()
            .results_by_partition
            .first()
            .unwrap()
            .partition_error_code
    }

    fn add(&mut self, id: &str, producer: Producer) -> ErrorCode {
        self.send_add(id, producer);
        self.add_result()
    }

    fn send_commit(&mut self, id: &str, version: i16, producer: Producer) {
        let request = EndTxnRequest {
            transactional_id: id,
            producer_id: producer.id,
            producer_epoch: producer.epoch.0,
            committed: true,
        };
        self.host.send(self.client, version, &request);
    }

    /// Commits with transaction version 2 and returns the next epoch. The markers are not durable yet.
    fn commit(&mut self, id: &str, producer: Producer) -> Producer {
        self.send_commit(id, 5, producer);
        let response: EndTxnResponse = decode(ApiKey::EndTxn, 5, &self.reply());
        assert_eq!(response.error_code, ErrorCode::NONE);
        Producer::new(response.producer_id, response.producer_epoch)
    }

    /// Returns a request with the first batch of transactional id `a` for each partition.
    fn produce_frame(&self, version: i16, producer: Producer) -> Vec<u8> {
        let mut builder = BatchBuilder::new().producer(producer.id, producer.epoch.0, 0).transactional(true);
        builder.append(&NewRecord { timestamp: self.host.now.wall_ms, ..NewRecord::default() });
        let batch = builder.build();
        let data = [0, 1, 2, 3].map(|index| PartitionProduceData { index, records: Some(&batch) });
        let topics = [TopicProduceData { name: "t", partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { transactional_id: Some("a"), acks: -1, timeout_ms: 60_000, topic_data: (&topics).into() };
        self.host.frame(version, &request)
    }

    fn produce(&mut self, version: i16, producer: Producer) -> Option<ErrorCode> {
        self.host.send_bytes(self.client, self.produce_frame(version, producer));
        self.produce_error(version)
    }

    fn produce_error(&mut self, version: i16) -> Option<ErrorCode> {
        let reply = self.reply();
        let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, &reply);
        response.responses.first().unwrap().partition_responses.iter().map(|it| it.error_code).find(|it| !it.is_none())
    }

    /// Returns the number of records that the coordinators have written.
    fn state_records(&mut self, shards: u16) -> i64 {
        let of_shard = |shard| {
            let logs = self.host.logs_of(shard).iter().filter(|log| log.topic() == TRANSACTION_STATE_TOPIC);
            logs.map(|log| log.log_end().0).sum::<i64>()
        };
        (0..shards).map(of_shard).sum()
    }

    fn send_offset(&mut self, version: i16, producer: Producer, offset: i64) {
        let partitions = [TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let topics =
            [TxnOffsetCommitRequestTopic { name: "t", topic_id: self.topic, partitions: (&partitions).into() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: "a",
            group_id: "g",
            member_id: self.member.0,
            generation_id_or_member_epoch: self.member.1,
            producer_id: producer.id,
            producer_epoch: producer.epoch.0,
            topics: (&topics).into(),
            ..Default::default()
        };
        self.host.send(self.client, version, &request);
    }

    fn commit_offset(&mut self, version: i16, producer: Producer, offset: i64) -> ErrorCode {
        self.send_offset(version, producer, offset);
        let reply = self.reply();
        let response: TxnOffsetCommitResponse<'_> = decode(ApiKey::TxnOffsetCommit, version, &reply);
        response.topics.first().unwrap().partitions.first().unwrap().error_code
    }

    fn offset(&mut self) -> Option<i64> {
        self.host.send(self.client, 7, &OffsetFetchRequest { group_id: "g", topics: None, ..Default::default() });
        let reply = self.reply();
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, 7, &reply);
        Some(response.topics.first()?.partitions.first()?.committed_offset)
    }

    /// Returns the state's name, which is empty for an unknown id.
    fn state(&mut self, id: &str) -> String {
        self.host.send(self.client, 0, &DescribeTransactionsRequest { transactional_ids: (&[id]).into() });
        let reply = self.reply();
        let response: DescribeTransactionsResponse<'_> = decode(ApiKey::DescribeTransactions, 0, &reply);
        response.transaction_states.first().unwrap().transaction_state.into()
    }

    /// Returns the number of markers in `t-0`, which shard 0 must own.
    fn markers(&mut self) -> i64 {
        let log = self.host.partition(self.topic, 0);
        let Offset(end) = self.host.logs().partition(log).log_end();
        end
    }

    fn advance_ms(&mut self, ms: u64) {
        self.host.advance_ms(ms);
        self.host.commit();
    }
}

#[test]
fn responses_and_markers_wait_for_the_prepare_record() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.send_add("a", producer);
    assert_eq!(f.host.try_reply(f.client), None);
    assert_eq!(f.add_result(), ErrorCode::NONE);
    f.send_commit("a", 4, producer);
    f.host.tick();
    assert_eq!((f.host.try_reply(f.client), f.markers()), (None, 0));
    f.reply();
    assert_eq!(f.state("a"), "PrepareCommit");
    f.host.commit();
    assert_eq!((f.state("a").as_str(), f.markers()), ("CompleteCommit", 1));
}

#[test]
fn back_to_back_transactions_succeed_on_every_shard() {
    let mut f = Fixture::new(3);
    let mut ids = Vec::new();
    for id in ["a", "b", "c", "d", "e", "f"] {
        let mut producer = f.init(id).unwrap();
        for _ in 0..3 {
            assert_eq!(f.add(id, producer), ErrorCode::NONE);
            producer = f.commit(id, producer);
        }
        assert_eq!(f.init(id), Ok(Producer::new(producer.id, 4)));
        assert!(!ids.contains(&producer.id));
        ids.push(producer.id);
    }
}

#[test]
fn a_held_request_is_rejected_if_the_markers_take_long() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.add("a", producer);
    let producer = f.commit("a", producer);
    f.send_add("a", producer);
    f.host.advance_ms(1_999);
    assert_eq!(f.host.try_reply(f.client), None);
    f.host.advance_ms(1);
    assert_eq!(f.add_result(), ErrorCode::CONCURRENT_TRANSACTIONS);
}

#[test]
fn an_uncommitted_write_fails_its_request_and_may_still_commit() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.send_add("a", producer);
    f.host.advance_ms(WRITE_TIMEOUT.0 / 1_000);
    assert_eq!([f.add_result(), f.add("a", producer)], [ErrorCode::COORDINATOR_NOT_AVAILABLE; 2]);
    f.host.commit();
    assert_eq!(f.state("a"), "CompleteAbort", "it opened a transaction, which timed out");
}

#[test]
fn loading_resumes_markers_and_timeouts() {
    let mut f = Fixture::new(1);
    let [a, b] = ["a", "b"].map(|id| f.init(id).unwrap());
    assert_eq!([f.add("a", a), f.add("b", b)], [ErrorCode::NONE; 2]);
    f.send_commit("a", 5, a);
    f.restart();
    assert_eq!([f.state("a"), f.state("b")], ["CompleteCommit", "Ongoing"]);
    f.advance_ms(TIMEOUT_MS - 1);
    assert_eq!((f.state("b").as_str(), f.markers()), ("Ongoing", 1));
    f.advance_ms(1);
    assert_eq!((f.state("b").as_str(), f.markers()), ("CompleteAbort", 2));
}

#[test]
fn idle_ids_expire() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.advance_ms(59_999);
    f.init("b").unwrap();
    assert_eq!(f.state("a"), "Empty");
    f.advance_ms(1);
    assert_eq!(f.add("a", producer), ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    f.restart();
    assert_eq!([f.state("a"), f.state("b")], ["", "Empty"]);
}

#[test]
fn a_full_disk_stops_new_transactions_but_not_the_end_of_open_ones() {
    let mut f = Fixture::new(1);
    let [a, b] = ["a", "b"].map(|id| f.init(id).unwrap());
    assert_eq!([f.add("a", a), f.commit_offset(5, a, 7), f.add("b", b)], [ErrorCode::NONE; 3]);
    f.host.event(corelog_base::io::Event::FreeSpace { bytes: 0, total_bytes: 1 << 30 });
    let a = f.commit("a", a);
    f.host.commit();
    f.advance_ms(TIMEOUT_MS);
    assert_eq!([f.state("a"), f.state("b")], ["CompleteCommit", "CompleteAbort"]);
    assert_eq!((f.markers(), f.offset()), (2, Some(7)));
    assert_eq!(f.add("a", a), ErrorCode::NOT_COORDINATOR);
    assert!(f.init("b").is_ok(), "a known id can bump its epoch");
    assert_eq!(f.init("c").err(), Some(ErrorCode::NOT_COORDINATOR));
}

#[test]
fn an_offset_commit_waits_for_the_previous_transaction() {
    let mut f = Fixture::new(2);
    let mut producer = f.init("a").unwrap();
    for offset in 1..4 {
        assert_eq!(f.commit_offset(6, producer, offset), ErrorCode::NONE);
        assert_eq!(f.offset(), Some(offset - 1).filter(|it| *it > 0));
        producer = f.commit("a", producer);
    }
}

#[test]
fn pending_offsets_prevent_expiration() {
    let mut f = Fixture::new(1);
    let groups = &mut f.host.config().groups;
    groups.offsets_retention_ms = 1;
    groups.offsets_check_interval_ms = 100;
    let producer = f.init("a").unwrap();
    f.commit_offset(5, producer, 1);
    let producer = f.commit("a", producer);
    f.commit_offset(5, producer, 2);
    f.advance_ms(1_000);
    assert_eq!(f.offset(), Some(1));
    f.commit("a", producer);
    f.host.commit();
    assert_eq!(f.offset(), Some(2));
    f.advance_ms(1_000);
    assert_eq!(f.offset(), None);
}

#[test]
fn new_ids_are_rejected_when_memory_is_full() {
    let mut f = Fixture::new(1);
    f.host.config().memory.total = (2 << 20) * limits::TRANSACTIONS_MEMORY_DIVISOR;
    let producer = f.init("a").unwrap();
    for width in [30_000, 1] {
        let rejection = (0..100).find_map(|number| f.init(&format!("{number:0width$}")).err());
        assert_eq!(rejection, Some(ErrorCode::COORDINATOR_NOT_AVAILABLE));
    }
    assert_eq!(f.add("a", producer), ErrorCode::NONE);

    let greedy = f.client;
    f.client = f.host.open_as(2, Principal::User("other".into()));
    assert!(f.init("b").is_ok(), "other principals are not affected");
    f.client = greedy;
    f.advance_ms(60_000);
    assert!(f.init("z").is_ok(), "expiration frees the memory");
}

#[test]
fn a_transaction_costs_two_coordinator_records() {
    for shards in [1, 3] {
        let mut f = Fixture::new(shards.into());
        let mut producer = f.init("a").unwrap();
        for _ in 0..3 {
            assert_eq!(f.produce(12, producer), None);
            producer = f.commit("a", producer);
            f.host.commit();
        }
        assert_eq!(f.state_records(shards), 1 + 3 * 2, "{shards} shards");
        f.advance_ms(COMPLETION_DELAY.0 / 1_000);
        assert_eq!(f.state_records(shards), 1 + 3 * 2 + 1, "only the last completion is written");
    }
}

#[test]
fn shutdown_writes_a_delayed_completion() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.add("a", producer);
    f.commit("a", producer);
    f.host.commit();
    f.restart();
    assert_eq!((f.state("a").as_str(), f.markers()), ("CompleteCommit", 1));
}

#[test]
fn waiting_for_a_producer_id_is_reported_as_loading() {
    let mut f = Fixture::new(1);
    f.send_init("a");
    f.host.advance_ms(2_000);
    assert_eq!(f.init_result(), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
}

#[test]
fn a_clock_that_is_set_back_does_not_postpone_the_timeout() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.add("a", producer);
    f.host.now.wall_ms -= 3_600_000;
    f.advance_ms(TIMEOUT_MS);
    assert_eq!(f.state("a"), "CompleteAbort");
}

#[test]
fn a_deposed_coordinator_verifies_nothing() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    assert_eq!([f.add("a", producer), f.commit_offset(5, producer, 1)], [ErrorCode::NONE; 2]);
    // A later coordinator has ended the transaction, which this one still considers open.
    let producer_id = producer.id;
    let producer_epoch = producer.epoch;
    let now = f.host.now;
    let marker = Marker { producer_id, producer_epoch, coordinator_epoch: 9, is_commit: false, transaction_version: 0 };
    let offsets = f.host.image().topic_by_name(OFFSETS_TOPIC).unwrap().id();
    for log in [f.topic, offsets].map(|topic| f.host.partition(topic, 0)) {
        f.host.logs().append_marker(now, log, marker).unwrap();
    }
    assert_eq!(f.produce(11, producer), Some(ErrorCode::NOT_ENOUGH_REPLICAS));
    assert_eq!(f.commit_offset(4, producer, 2), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
}

#[test]
fn only_open_transactions_use_the_last_reserve() {
    let mut f = Fixture::with_config(1, 4, small_tail_cache);
    let [a, b] = ["a", "b"].map(|id| f.init(id).unwrap());
    f.add("a", a);
    f.host.event(corelog_base::io::Event::FreeSpace { bytes: 0, total_bytes: 1 << 30 });
    let abort = |f: &mut Fixture, transactional_id, Producer { id, epoch }| {
        let request = EndTxnRequest { transactional_id, producer_id: id, producer_epoch: epoch.0, committed: false };
        f.host.send(f.client, 5, &request);
        decode::<EndTxnResponse>(ApiKey::EndTxn, 5, &f.reply()).error_code
    };
    assert_eq!(abort(&mut f, "b", b), ErrorCode::NONE);

    // The disk is full again before write-back has freed the buffers.
    f.host.leave_disk_space(1 << 30);
    f.host.fill_tail_cache(0, 0);
    f.host.leave_disk_space(0);
    assert_eq!(abort(&mut f, "b", Producer::new(b.id, 1)), ErrorCode::NOT_COORDINATOR);
    assert_eq!(abort(&mut f, "a", a), ErrorCode::NONE);
}

#[test]
fn the_reserve_grows_with_the_open_transactions() {
    let mut f = Fixture::new(1);
    let log = f.host.partition(f.topic, 0);
    let ids = 0..1_000;
    for id in ids.clone() {
        let mut builder = BatchBuilder::new().producer(id, 0, 0).transactional(true);
        builder.append(&NewRecord::default());
        let bytes = builder.build();
        let now = f.host.now;
        let (batch, _) = corelog_wire::record_batch::RecordBatch::split_from(&bytes).unwrap();
        f.host
            .logs()
            .append(
                now,
                log,
                &batch,
                &corelog_coordinator::runtime::validated(&batch),
                corelog_storage::Reserve::Denied,
            )
            .unwrap();
    }
    f.host.event(corelog_base::io::Event::FreeSpace { bytes: 1 << 40, total_bytes: 1 << 40 });
    f.host.commit();
    f.host.fill_disk();
    // Each marker gets its own commit and a closing commit, 8 MB in all. A journal file has 1 MiB.
    for producer_id in ids {
        let producer_epoch = ProducerEpoch(0);
        let now = f.host.now;
        let marker =
            Marker { producer_id, producer_epoch, coordinator_epoch: 0, is_commit: true, transaction_version: 0 };
        assert_eq!(f.host.logs().append_marker(now, log, marker).err(), None, "marker {producer_id}");
        f.advance_ms(0);
        f.advance_ms(200);
    }
    assert_eq!(f.host.logs().durable_end_offset(log), Offset(2_000));
}

/// No partition has records of these transactions, as if they were on other shards.
#[test]
fn the_reserve_grows_with_the_coordinated_transactions() {
    for (transactions, partitions) in [(1_000, 4), (100, 500)] {
        let mut f = Fixture::with_partitions(1, partitions);
        let ids = (0..transactions).map(|id| format!("{id}"));
        let producers: Vec<_> = ids.map(|id| (f.init(&id).unwrap(), id)).collect();
        producers.iter().for_each(|(producer, id)| assert_eq!(f.add(id, *producer), ErrorCode::NONE));
        f.host.event(corelog_base::io::Event::FreeSpace { bytes: 1 << 40, total_bytes: 1 << 40 });
        f.host.commit();
        f.host.fill_disk();
        for (producer, id) in &producers {
            f.commit(id, *producer);
            f.host.commit();
        }
        assert_eq!(f.markers(), transactions);
    }
}

#[test]
fn pending_offsets_of_a_deleted_topic_are_not_unstable() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    assert_eq!(f.commit_offset(5, producer, 1), ErrorCode::NONE);
    let stable = |f: &mut Fixture| {
        let topics = [OffsetFetchRequestTopic { name: "t", partition_indexes: (&[0]).into() }];
        let topics = Some((&topics).into());
        f.host.send(
            f.client,
            7,
            &OffsetFetchRequest { group_id: "g", topics, require_stable: true, ..Default::default() },
        );
        let reply = f.reply();
        let response: OffsetFetchResponse<'_> = decode(ApiKey::OffsetFetch, 7, &reply);
        response.topics.first().unwrap().partitions.first().map(|it| (it.error_code, it.committed_offset)).unwrap()
    };
    assert_eq!(stable(&mut f), (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1));
    f.host.delete_topic("t");
    f.host.create_topic("takes-the-old-id", 1, &[]);
    assert_ne!(f.host.create_topic("t", 1, &[]), f.topic);
    assert_eq!(stable(&mut f), (ErrorCode::NONE, -1));
    f.commit("a", producer);
    f.host.commit();
    assert_eq!(stable(&mut f), (ErrorCode::NONE, -1));
}

#[test]
fn a_marker_voids_a_verification_in_progress() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.add("a", producer);
    let topics = [WritableTxnMarkerTopic { name: "t", partition_indexes: (&[0]).into() }];
    let producer_id = producer.id;
    let producer_epoch = producer.epoch.0;
    let topics = (&topics).into();
    let markers = [WritableTxnMarker { producer_id, producer_epoch, topics, ..Default::default() }];
    let admin = f.host.open(2);
    let abort = f.host.frame(1, &WriteTxnMarkersRequest { markers: (&markers).into() });
    let frame = f.produce_frame(11, producer).into();
    let mut actions = Vec::new();
    f.host.queue(corelog_base::io::Event::Frame { connection: f.client, frame }, &mut actions);
    f.host.execute(actions);
    f.host.send_bytes(admin, abort);
    assert_eq!((f.produce_error(11), f.markers()), (Some(ErrorCode::NOT_ENOUGH_REPLICAS), 1));
}

/// Observed on Kafka 4.4.0 (KIP-1319).
#[test]
fn offset_commit_version_6_has_its_own_errors() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    f.member = ("member", 3);
    let codes = [5, 6].map(|version| f.commit_offset(version, producer, 1));
    assert_eq!(codes, [ErrorCode::ILLEGAL_GENERATION, ErrorCode::GROUP_ID_NOT_FOUND]);
    f.member = ("", -1);
    f.topic = TopicId([77; 16]);
    assert_eq!(f.commit_offset(6, producer, 1), ErrorCode::UNKNOWN_TOPIC_ID);
}

/// Observed on Kafka 4.4.0 (KIP-447).
#[test]
fn an_offset_commit_needs_no_member_in_a_group_that_has_members() {
    let mut f = Fixture::new(1);
    let producer = f.init("a").unwrap();
    let member = f.host.open(2);
    let protocols = [JoinGroupRequestProtocol { name: "range", ..Default::default() }];
    let request = JoinGroupRequest {
        group_id: "g",
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer",
        protocols: (&protocols).into(),
        ..Default::default()
    };
    f.host.send(member, 3, &request);
    assert_eq!(f.host.try_reply(member), None, "the member waits for the initial rebalance");
    assert_eq!(f.commit_offset(5, producer, 1), ErrorCode::NONE);
}
