//! The transaction protocols, versions 1 and 2 (KIP-890). The expected results are those of Apache Kafka 4.4.0.
//!
//! Set `CORELOG_TEST_BOOTSTRAP` to verify them against Kafka, with `--test-threads 1`: Kafka mixes up the error codes
//! of different Produce versions that it verifies together.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use corelog_tests::harness::broker::{Broker, Options, binary, http_get};
use corelog_tests::harness::client::{Client, WAIT_MAX, decode};
use corelog_wire::api::add_offsets_to_txn::AddOffsetsToTxnRequest;
use corelog_wire::api::add_partitions_to_txn::*;
use corelog_wire::api::delete_groups::DeleteGroupsRequest;
use corelog_wire::api::delete_topics::DeleteTopicsRequest;
use corelog_wire::api::describe_transactions::DescribeTransactionsRequest;
use corelog_wire::api::end_txn::EndTxnRequest;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, GROUP_KEY, TRANSACTION_KEY};
use corelog_wire::api::init_producer_id::InitProducerIdRequest;
use corelog_wire::api::list_transactions::ListTransactionsRequest;
use corelog_wire::api::offset_commit::{OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use corelog_wire::api::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api::txn_offset_commit::*;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{self, BatchBuilder, ControlRecord, NewRecord};

const COMMIT: bool = true;
const ABORT: bool = false;
const PARTITIONS: i32 = 4;
const NONE: ErrorCode = ErrorCode::NONE;

/// A producer id and epoch.
type Producer = (i64, i16);

/// A transactional id, a group and a topic, all with the same name.
struct Session {
    broker: Broker,
    client: Client,
    name: String,
    /// How far the timestamps of records lie in the past.
    record_age_ms: i64,
}

/// Sends a request and evaluates an expression of its response.
macro_rules! call {
    ($session:expr, $version:expr, $request:ident { $($fields:tt)* }, |$response:ident| $result:expr) => {{
        #[allow(clippy::needless_update, reason = "some requests set every field")]
        $session.client.send($version, &$request { $($fields)*, ..Default::default() }).unwrap();
        let frame = $session.client.receive().unwrap();
        let (_, $response) = decode::<$request<'_>>(&frame, $version).unwrap();
        $result
    }};
}

/// Repeats `attempt` until `is_done` accepts its result.
#[track_caller]
fn until<T: Debug>(mut attempt: impl FnMut() -> T, is_done: impl Fn(&T) -> bool) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let result = attempt();
        if is_done(&result) {
            return result;
        }
        assert!(Instant::now() < deadline, "timed out at {result:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Repeats a request while its error is retriable, as clients do.
#[track_caller]
fn retrying<T: Debug>(attempt: impl FnMut() -> (ErrorCode, T)) -> Result<T, ErrorCode> {
    let (code, value) = until(attempt, |(code, _)| !code.is_retriable());
    if code == NONE { Ok(value) } else { Err(code) }
}

impl Session {
    fn new() -> Self {
        Self::with(Options::start_or_external)
    }

    fn with(start: impl FnOnce(Options) -> Broker) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros();
        let name = format!("txn-{now}-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let options = Options::new().cores(2).set("transaction.state.log.num.partitions", "4");
        let broker = start(options.set("offsets.topic.num.partitions", "4").set("offsets.commit.timeout.ms", "60000"));
        let mut s = Self { client: Client::connect(broker.address()).unwrap(), broker, name, record_age_ms: 0 };
        assert_eq!(s.client.create_topic(&s.name, PARTITIONS).unwrap(), NONE);
        for key_type in [TRANSACTION_KEY, GROUP_KEY] {
            let find = || call!(s, 3, FindCoordinatorRequest { key: &s.name, key_type }, |it| (it.error_code, ()));
            retrying(find).unwrap();
        }
        s
    }

    fn kill_and_restart(&mut self, cores: u32) {
        if self.broker.is_child_process() {
            self.broker.kill();
            self.broker.restart_with_cores(cores);
            self.client = Client::connect(self.broker.address()).unwrap();
        }
    }

    fn init_with(&mut self, version: i16, timeout_ms: i32, (id, epoch): Producer) -> Result<Producer, ErrorCode> {
        let transactional_id = Some(&*self.name);
        retrying(|| {
            call!(
                self,
                version,
                InitProducerIdRequest {
                    transactional_id,
                    transaction_timeout_ms: timeout_ms,
                    producer_id: id,
                    producer_epoch: epoch
                },
                |it| (it.error_code, (it.producer_id, it.producer_epoch))
            )
        })
    }

    fn init(&mut self) -> Producer {
        self.init_with(5, 600_000, (-1, -1)).unwrap()
    }

    /// Returns a code per partition. `verify_only` needs version 4.
    fn add_with(
        &mut self,
        version: i16,
        (id, epoch): Producer,
        partitions: &[i32],
        verify_only: bool,
    ) -> Vec<ErrorCode> {
        let topics = [AddPartitionsToTxnTopic { name: &self.name, partitions: partitions.into() }];
        let transactional_id = &*self.name;
        let topics = (&topics).into();
        let batched = [AddPartitionsToTxnTransaction {
            transactional_id,
            producer_id: id,
            producer_epoch: epoch,
            verify_only,
            topics,
        }];
        let request = match version {
            4.. => AddPartitionsToTxnRequest { transactions: (&batched).into(), ..Default::default() },
            _ => AddPartitionsToTxnRequest {
                v3_and_below_transactional_id: transactional_id,
                v3_and_below_producer_id: id,
                v3_and_below_producer_epoch: epoch,
                v3_and_below_topics: topics,
                ..Default::default()
            },
        };
        let attempt = || {
            self.client.send(version, &request).unwrap();
            let frame = self.client.receive().unwrap();
            let (_, response) = decode::<AddPartitionsToTxnRequest<'_>>(&frame, version).unwrap();
            let batched = response.results_by_transaction.iter().flat_map(|it| it.topic_results);
            let mut results: Vec<_> =
                batched.chain(response.results_by_topic_v3_and_below).flat_map(|it| it.results_by_partition).collect();
            results.sort_by_key(|it| it.partition_index);
            results.iter().map(|it| it.partition_error_code).collect::<Vec<_>>()
        };
        until(attempt, |codes| !codes[0].is_retriable())
    }

    fn add(&mut self, producer: Producer, partitions: &[i32]) {
        assert_eq!(self.add_with(3, producer, partitions, false), vec![NONE; partitions.len()]);
    }

    fn end(
        &mut self,
        version: i16,
        (producer_id, producer_epoch): Producer,
        committed: bool,
    ) -> Result<Producer, ErrorCode> {
        retrying(|| {
            call!(
                self,
                version,
                EndTxnRequest { transactional_id: &self.name, producer_id, producer_epoch, committed },
                |it| {
                    (
                        it.error_code,
                        if version < 5 { (producer_id, producer_epoch) } else { (it.producer_id, it.producer_epoch) },
                    )
                }
            )
        })
    }

    fn produce(&mut self, version: i16, (id, epoch): Producer, index: i32, sequence: i32) -> Result<i64, ErrorCode> {
        let mut builder = BatchBuilder::new().producer(id, epoch, sequence).transactional(true);
        let timestamp = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64 - self.record_age_ms;
        builder.append(&NewRecord { timestamp, key: None, value: Some(b"v"), headers: &[] });
        let batch = builder.build();
        let data = [PartitionProduceData { index, records: Some(&batch) }];
        let topics = [TopicProduceData { name: &self.name, partition_data: (&data).into(), ..Default::default() }];
        let transactional_id = Some(&*self.name);
        let topic_data = (&topics).into();
        retrying(|| {
            call!(self, version, ProduceRequest { transactional_id, acks: -1, timeout_ms: 60_000, topic_data }, |it| {
                let result = it.responses.first().unwrap().partition_responses.first().unwrap();
                (result.error_code, result.base_offset)
            })
        })
    }

    /// Reads a partition with `read_committed`. Returns each batch with its epoch, then the aborted transactions.
    fn read(&mut self, partition: i32) -> String {
        let mut words = Vec::new();
        let mut aborted = BTreeSet::new();
        let mut next = 0;
        loop {
            let fetch_offset = next;
            let partitions =
                [FetchPartition { partition, fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
            let topics = [FetchTopic { topic: &self.name, partitions: (&partitions).into(), ..Default::default() }];
            call!(self, 11, FetchRequest { isolation_level: 1, topics: (&topics).into() }, |it| {
                let data = it.responses.first().unwrap().partitions.first().unwrap();
                for batch in record_batch::batches(data.records.and_then(|it| it.as_slice()).unwrap_or_default()) {
                    let batch = batch.unwrap();
                    let record = batch.records(batch.payload()).next().unwrap().unwrap();
                    let kind =
                        ControlRecord::parse(&record).map_or("Data".into(), |it| format!("{:?}", it.control_type));
                    words.push(format!("{kind}@{}", batch.producer_epoch()));
                    next = batch.next_offset();
                }
                aborted.extend(data.aborted_transactions.into_iter().flatten().map(|it| it.first_offset));
            });
            if next == fetch_offset {
                words.extend(aborted.iter().map(|offset| format!("aborted:{offset}")));
                return words.join(" ");
            }
        }
    }

    #[track_caller]
    fn await_log(&mut self, partition: i32, expected: &str) {
        until(|| self.read(partition), |log| log == expected);
    }

    /// Returns the state, the epoch and the partitions.
    fn describe(&mut self) -> Result<(String, i16, Vec<i32>), ErrorCode> {
        retrying(|| {
            call!(self, 0, DescribeTransactionsRequest { transactional_ids: (&[&*self.name]).into() }, |it| {
                let state = it.transaction_states.first().unwrap();
                let mut partitions: Vec<_> = state.topics.iter().flat_map(|topic| topic.partitions).collect();
                partitions.sort_unstable();
                (state.error_code, (state.transaction_state.to_owned(), state.producer_epoch, partitions))
            })
        })
    }

    #[track_caller]
    fn await_state(&mut self, state: &str, epoch: i16) {
        let _ = until(|| self.describe(), |it| *it == Ok((state.into(), epoch, vec![])));
    }

    fn add_offsets(&mut self, version: i16, (producer_id, producer_epoch): Producer) -> Result<(), ErrorCode> {
        let name = &*self.name;
        retrying(|| {
            call!(
                self,
                version,
                AddOffsetsToTxnRequest { transactional_id: name, producer_id, producer_epoch, group_id: name },
                |it| (it.error_code, ())
            )
        })
    }

    /// Commits an offset of partition 0 in a transaction, as a member of `generation` unless that is -1.
    fn commit_as(
        &mut self,
        version: i16,
        (producer_id, producer_epoch): Producer,
        offset: i64,
        generation: i32,
    ) -> Result<(), ErrorCode> {
        let name = &*self.name;
        let member_id = if generation < 0 { "" } else { "member" };
        let partitions = [TxnOffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let topics = [TxnOffsetCommitRequestTopic { name, topic_id: TopicId::ZERO, partitions: (&partitions).into() }];
        retrying(|| {
            call!(
                self,
                version,
                TxnOffsetCommitRequest {
                    transactional_id: name,
                    group_id: name,
                    producer_id,
                    producer_epoch,
                    generation_id_or_member_epoch: generation,
                    member_id,
                    topics: (&topics).into()
                },
                |it| (it.topics.first().unwrap().partitions.first().unwrap().error_code, ())
            )
        })
    }

    fn commit(&mut self, version: i16, producer: Producer, offset: i64) -> Result<(), ErrorCode> {
        self.commit_as(version, producer, offset, -1)
    }

    fn commit_plain(&mut self, offset: i64) {
        let partitions = [OffsetCommitRequestPartition { committed_offset: offset, ..Default::default() }];
        let topics =
            [OffsetCommitRequestTopic { name: &self.name, topic_id: TopicId::ZERO, partitions: (&partitions).into() }];
        let attempt = || {
            call!(self, 8, OffsetCommitRequest { group_id: &self.name, topics: (&topics).into() }, |it| {
                (it.topics.first().unwrap().partitions.first().unwrap().error_code, ())
            })
        };
        retrying(attempt).unwrap();
    }

    fn offset(&mut self, require_stable: bool) -> (ErrorCode, i64) {
        let topics = [OffsetFetchRequestTopic { name: &self.name, partition_indexes: (&[0]).into() }];
        let attempt = || {
            call!(
                self,
                7,
                OffsetFetchRequest { group_id: &self.name, topics: Some((&topics).into()), require_stable },
                |it| {
                    let partition = it.topics.first().and_then(|topic| topic.partitions.first()).unwrap_or_default();
                    (it.error_code, (partition.error_code, partition.committed_offset))
                }
            )
        };
        retrying(attempt).unwrap()
    }

    fn stable_offset(&mut self) -> i64 {
        retrying(|| self.offset(true)).unwrap()
    }
}

#[test]
fn version_1_verifies_partitions_and_keeps_the_epoch() {
    let mut s = Session::new();
    let p = s.init();
    assert_eq!([s.end(4, p, COMMIT), s.end(4, p, ABORT)], [Err(ErrorCode::INVALID_TXN_STATE); 2]);
    assert_eq!(s.produce(10, p, 0, 0), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(s.produce(11, p, 0, 0), Err(ErrorCode::TRANSACTION_ABORTABLE));
    let unknown = [ErrorCode::OPERATION_NOT_ATTEMPTED, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION];
    assert_eq!(s.add_with(0, p, &[0, PARTITIONS], false), unknown);
    assert_eq!(s.describe(), Ok(("Empty".into(), 0, vec![])));

    s.add(p, &[0, 1]);
    assert_eq!(s.add_with(5, p, &[1, 2], true), [NONE, ErrorCode::TRANSACTION_ABORTABLE]);
    assert_eq!(s.add_with(4, p, &[3], false), [NONE]);
    assert_eq!([s.produce(11, p, 0, 0), s.produce(11, p, 1, 5)], [Ok(0); 2]);
    assert_eq!((s.describe(), s.read(0)), (Ok(("Ongoing".into(), 0, vec![0, 1, 3])), String::new()));
    assert_eq!([s.end(4, p, COMMIT), s.end(0, p, COMMIT)], [Ok(p); 2]);
    assert_eq!(s.end(4, p, ABORT), Err(ErrorCode::INVALID_TXN_STATE));

    s.add(p, &[0]);
    assert_eq!((s.produce(11, p, 0, 1), s.end(4, p, ABORT)), (Ok(2), Ok(p)));
    s.await_log(0, "Data@0 Commit@0 Data@0 Abort@0 aborted:2");
    assert_eq!([s.read(1), s.read(2), s.read(3)], ["Data@0 Commit@0", "", "Commit@0"]);
    assert_eq!(s.produce(11, p, 0, 2), Err(ErrorCode::TRANSACTION_ABORTABLE));
}

#[test]
fn version_2_adds_partitions_and_bumps_the_epoch() {
    let mut s = Session::new();
    let (id, _) = s.init();
    assert_eq!(s.end(5, (id, 0), COMMIT), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(s.end(5, (id, 0), ABORT), Ok((id, 1)));
    assert_eq!(s.produce(12, (id, 1), 0, 3), Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(s.produce(12, (id, 1), 0, 0), Ok(0));
    assert_eq!([s.end(5, (id, 1), COMMIT), s.end(5, (id, 1), COMMIT)], [Ok((id, 2)); 2]);
    assert_eq!(s.end(5, (id, 1), ABORT), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(s.produce(12, (id, 2), 0, 1), Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(s.produce(12, (id, 1), 0, 1), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
    assert_eq!((s.produce(12, (id, 2), 0, 0), s.end(5, (id, 2), ABORT)), (Ok(2), Ok((id, 3))));
    s.await_log(0, "Data@1 Commit@2 Data@2 Abort@3 aborted:2");
}

#[test]
fn metrics_count_only_late_transactions() {
    let mut s = Session::with(|options| options.metrics().start());
    let p = s.init();
    // The limit is `transaction.max.timeout.ms` plus 5 minutes.
    for (partition, minutes) in [(0, 10), (1, 21)] {
        s.record_age_ms = minutes * 60_000;
        assert_eq!(s.produce(12, p, partition, 0), Ok(0));
    }
    let has_late = |s: &Session, count| {
        let line = format!("\nkafka_server_replicamanager_partitionswithlatetransactionscount {count}\n");
        http_get(s.broker.metrics(), "/metrics").unwrap().contains(&line)
    };
    until(|| has_late(&s, 1), |has_one| *has_one);
    s.end(5, p, ABORT).unwrap();
    until(|| has_late(&s, 0), |has_none| *has_none);
}

#[test]
fn health_warns_only_of_transactions_that_no_coordinator_will_end() {
    let mut s = Session::with(Options::start);
    let bootstrap = s.broker.bootstrap();
    let notices = |line: &str| {
        let output = Command::new(binary()).args(line.split(' ')).args(["-b", &bootstrap]).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stderr).unwrap()
    };

    let p = s.init();
    for (partition, minutes) in [(0, 10), (1, 16)] {
        s.record_age_ms = minutes * 60_000;
        assert_eq!(s.produce(12, p, partition, 0), Ok(0));
    }
    assert!(!notices("cluster health").contains("hanging"));

    let topic_names = (&["__transaction_state"]).into();
    let deleted = call!(s, 5, DeleteTopicsRequest { topic_names, timeout_ms: 30_000 }, |it| it
        .responses
        .first()
        .unwrap()
        .error_code);
    assert_eq!(deleted, NONE);
    let remedy = format!("txn abort --topic {} --partition 1 --start-offset 0", s.name);
    let warnings = until(|| notices("cluster health"), |it| it.contains(&remedy));
    assert_eq!(warnings.matches("hanging").count(), 1, "{warnings}");

    notices(&remedy);
    assert!(!notices("cluster health").contains("hanging"));
}

#[test]
fn a_new_producer_aborts_and_fences_the_old_one() {
    let mut s = Session::new();
    assert_eq!(s.describe(), Err(ErrorCode::TRANSACTIONAL_ID_NOT_FOUND));
    assert_eq!(s.end(4, (1, 0), COMMIT), Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING));
    for timeout_ms in [0, 900_001] {
        assert_eq!(s.init_with(5, timeout_ms, (-1, -1)), Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }
    let old = s.init();
    assert_eq!(s.produce(12, old, 0, 0), Ok(0));
    assert_eq!(s.init(), (old.0, 2));
    assert_eq!(s.read(0), "Data@0 Abort@1 aborted:0");
    for (is_new, code) in [(0, ErrorCode::INVALID_PRODUCER_EPOCH), (1, ErrorCode::PRODUCER_FENCED)] {
        assert_eq!([s.end(1 + is_new, old, COMMIT), s.init_with(3 + is_new, 600_000, old)], [Err(code); 2]);
        assert_eq!((s.add_with(1 + is_new, old, &[0], false), s.add_offsets(1 + is_new, old)), (vec![code], Err(code)));
    }
    assert_eq!([s.produce(12, old, 0, 1), s.produce(12, old, 1, 0)], [Err(ErrorCode::INVALID_PRODUCER_EPOCH); 2]);
    assert_eq!(s.commit(5, old, 1), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
    assert_eq!([s.init_with(5, 600_000, (old.0, 2)), s.init_with(5, 600_000, (old.0, 2))], [Ok((old.0, 3)); 2]);
}

#[test]
fn a_timeout_aborts_the_transaction() {
    let mut s = Session::new();
    let p = s.init_with(5, 1, (-1, -1)).unwrap();
    s.add(p, &[0]);
    s.await_state("CompleteAbort", 1);
    assert_eq!(s.read(0), "Abort@1");
    assert_eq!([s.end(4, p, COMMIT), s.end(4, p, ABORT)], [Err(ErrorCode::PRODUCER_FENCED); 2]);
    assert_eq!([s.end(5, p, COMMIT), s.end(5, p, ABORT)], [Err(ErrorCode::INVALID_TXN_STATE), Ok((p.0, 1))]);
    assert_eq!(s.produce(12, p, 0, 0), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
    assert_eq!(s.init_with(5, 600_000, p), Ok((p.0, 1)));
}

#[test]
fn offsets_are_pending_until_the_marker() {
    let mut s = Session::new();
    let p = s.init();
    assert_eq!(
        [s.commit(3, p, 1), s.commit(4, p, 1)],
        [Err(ErrorCode::INVALID_TXN_STATE), Err(ErrorCode::TRANSACTION_ABORTABLE)]
    );
    assert_eq!(s.add_offsets(4, p), Ok(()));
    assert_eq!(s.commit_as(4, p, 1, 7), Err(ErrorCode::ILLEGAL_GENERATION));
    assert_eq!(s.commit(0, p, 10), Ok(()));
    assert_eq!([s.offset(false), s.offset(true)], [(NONE, -1), (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1)]);
    assert_eq!((s.end(4, p, COMMIT), s.stable_offset()), (Ok(p), 10));

    assert_eq!(s.commit(5, p, 20), Ok(()));
    let p = s.end(5, p, ABORT).unwrap();
    assert_eq!(s.stable_offset(), 10);

    // A later plain commit wins.
    assert_eq!(s.commit(5, p, 30), Ok(()));
    s.commit_plain(25);
    let p = s.end(5, p, COMMIT).unwrap();
    assert_eq!(s.stable_offset(), 25);

    // Deleting the group also deletes its pending offsets.
    assert_eq!(s.commit(5, p, 40), Ok(()));
    assert_eq!(
        call!(s, 2, DeleteGroupsRequest { groups_names: (&[&*s.name]).into() }, |it| it
            .results
            .first()
            .unwrap()
            .error_code),
        NONE
    );
    let p = s.end(5, p, COMMIT).unwrap();
    s.await_state("CompleteCommit", p.1);
    assert_eq!(s.stable_offset(), -1);
    s.kill_and_restart(2);
    assert_eq!(s.stable_offset(), -1);
}

#[test]
fn transactions_survive_kills() {
    let mut s = Session::new();
    let mut p = s.init();
    for (offset, outcome) in [(10, COMMIT), (20, ABORT)] {
        assert_eq!((s.produce(12, p, 0, 0).is_ok(), s.commit(5, p, offset)), (true, Ok(())));
        p = s.end(5, p, outcome).unwrap();
    }
    assert_eq!((s.produce(12, p, 1, 0), s.commit(5, p, 30)), (Ok(0), Ok(())));
    s.kill_and_restart(1);
    assert_eq!([s.offset(false), s.offset(true)], [(NONE, 10), (ErrorCode::UNSTABLE_OFFSET_COMMIT, -1)]);
    assert_eq!([s.read(0), s.read(1)], ["Data@0 Commit@1 Data@1 Abort@2 aborted:2", ""]);
    assert_eq!((s.produce(12, p, 1, 1), s.end(5, p, COMMIT)), (Ok(1), Ok((p.0, 3))));
    s.kill_and_restart(2);
    assert_eq!((s.end(5, p, COMMIT), s.stable_offset()), (Ok((p.0, 3)), 30));
    // The marker may be written twice.
    until(|| s.read(1), |log| log.starts_with("Data@2 Data@2 Commit@3"));
}

#[test]
fn a_deleted_topic_does_not_block_the_commit() {
    let mut s = Session::new();
    let p = s.init();
    assert_eq!(s.produce(12, p, 0, 0), Ok(0));
    let names = [&*s.name];
    assert_eq!(
        call!(s, 5, DeleteTopicsRequest { topic_names: (&names).into(), timeout_ms: 60_000 }, |it| it
            .responses
            .first()
            .unwrap()
            .error_code),
        NONE
    );
    assert_eq!(s.end(5, p, COMMIT), Ok((p.0, 1)));
    s.await_state("CompleteCommit", 1);
}

#[test]
fn listing_applies_every_filter() {
    let mut s = Session::new();
    let p = s.init();
    s.add(p, &[0]);
    let mut is_listed = |states: &[&str], ids: &[i64], duration_filter, transactional_id_pattern| {
        let state_filters = states.into();
        let producer_id_filters = ids.into();
        let list = || {
            call!(
                s,
                2,
                ListTransactionsRequest {
                    state_filters,
                    producer_id_filters,
                    duration_filter,
                    transactional_id_pattern
                },
                |it| {
                    let own = it.transaction_states.iter().find(|it| it.transactional_id == s.name);
                    (it.error_code, own.is_some_and(|it| (it.producer_id, it.transaction_state) == (p.0, "Ongoing")))
                }
            )
        };
        retrying(list).unwrap()
    };
    assert!(is_listed(&[], &[], -1, None) && is_listed(&["Ongoing", "Empty"], &[p.0], -1, Some("txn-.*")));
    assert!(!is_listed(&["Empty"], &[], -1, None) && !is_listed(&["Nonsense"], &[], -1, None));
    assert!(!is_listed(&[], &[p.0 + 1], -1, None) && !is_listed(&[], &[], 3_600_000, None));
    assert!(!is_listed(&[], &[], -1, Some("txn")));
}
