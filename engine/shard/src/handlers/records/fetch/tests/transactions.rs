//! Transactions as readers see them. Batches and markers are appended to the log directly, without a coordinator.

use corelog_base::config::TopicConfig;
use corelog_base::types::{ProducerEpoch, ShardTopology};
use corelog_storage::log::aborted::{ENTRIES_MAX, ENTRY_BYTES};
use corelog_storage::{AppendError, Marker, Reserve};
use corelog_wire::api::describe_producers::{DescribeProducersRequest, DescribeProducersResponse, TopicRequest};
use corelog_wire::api::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use corelog_wire::record_batch::{BatchBuilder, NewRecord, ProduceRules};

use super::*;
use crate::server::testing::pressure::small_tail_cache;
use crate::server::testing::{StoredLog, time_lag};

const TOPIC: TopicId = TopicId([1; 16]);
const INDEX: &str = "topics/t-0/00000000000000000000.txnindex";

fn marker(producer_id: i64, is_commit: bool) -> Marker {
    Marker { producer_id, producer_epoch: ProducerEpoch(0), coordinator_epoch: 5, is_commit, transaction_version: 1 }
}

/// A `read_committed` consumer and the log of one partition.
struct Fixture {
    fetcher: Fetcher,
    partition: i32,
    shard: u16,
}

impl Fixture {
    fn new() -> Self {
        Self::with_host(TestBroker::new(), 0, 0)
    }

    fn with_host(host: TestBroker, partition: i32, shard: u16) -> Self {
        Self { fetcher: Fetcher { isolation_level: READ_COMMITTED, ..Fetcher::with_host(host) }, partition, shard }
    }

    fn log(&mut self) -> StoredLog<'_> {
        self.fetcher.host.stored_log(self.shard, TOPIC, self.partition)
    }

    fn configure(&mut self, change: impl FnOnce(&mut TopicConfig)) {
        let (logs, id) = self.log();
        let mut config = logs.partition(id).config().clone();
        change(&mut config);
        logs.reconfigure(id, config);
    }

    /// Appends one record, whose timestamp is its offset, without waiting for the journal.
    fn try_append(&mut self, mut builder: BatchBuilder, size: usize) -> Result<Offset, AppendError> {
        let now = self.fetcher.host.now;
        let (logs, id) = self.log();
        let timestamp = now.wall_ms + 1 + logs.log_end_offset(id).0;
        builder.append(&NewRecord { timestamp, key: None, value: Some(&vec![7; size]), headers: &[] });
        let bytes = builder.build();
        let rules = ProduceRules { now_ms: now.wall_ms, ..ProduceRules::default() };
        let (batch, validated) = record_batch::validate(&bytes, &rules).unwrap();
        logs.append(now, id, &batch, &validated, Reserve::Denied).map(|appended| appended.base_offset)
    }

    fn try_write(&mut self, producer_id: i64, size: usize) -> Result<Offset, AppendError> {
        let (logs, id) = self.log();
        let producer = logs.partition(id).producers().get(producer_id);
        let sequence = producer.and_then(|producer| producer.batches.back()).map_or(0, |last| last.last_sequence + 1);
        self.try_append(BatchBuilder::new().producer(producer_id, 0, sequence).transactional(true), size)
    }

    fn try_mark(&mut self, marker: Marker) -> Result<Offset, AppendError> {
        let now = self.fetcher.host.now;
        let (logs, id) = self.log();
        logs.append_marker(now, id, marker).map(|appended| appended.base_offset)
    }

    fn sync(&mut self) {
        self.fetcher.host.tick();
        self.fetcher.host.commit();
    }

    /// Appends one batch per word and syncs: a producer id with `w` (write), `W` (write to a new segment), `c` or `a`.
    fn run(&mut self, script: &str) {
        for word in script.split(' ') {
            let producer_id = word[1..].parse().unwrap();
            let appended = match &word[..1] {
                "w" => self.try_write(producer_id, 1),
                "W" => self.try_write(producer_id, 5_000),
                outcome => self.try_mark(marker(producer_id, outcome == "c")),
            };
            appended.unwrap();
        }
        self.sync();
    }

    fn restart(&mut self, shards: u32) {
        self.fetcher.host.restart_with(shards);
        self.fetcher.id = self.fetcher.host.open(1);
        self.shard = ShardTopology { shard_id: ShardId(0), shard_count: shards }.initial_owner(TOPIC, self.partition).0;
    }

    /// Runs one pass of compaction.
    fn compact(&mut self) {
        self.configure(|config| {
            config.cleanup_policy.compact = true;
            config.delete_retention_ms = 0;
            config.max_compaction_lag_ms = 1;
        });
        let cleanings = self.log().0.cleaner_stats().cleanings;
        for _ in 0..200 {
            if self.log().0.cleaner_stats().cleanings == cleanings && !self.fetcher.host.step() {
                self.fetcher.host.advance_ms(1_000);
            }
        }
        self.configure(|config| config.cleanup_policy.compact = false);
    }

    fn send(&mut self, offset: i64, max_bytes: i32) {
        self.fetcher.send(&[PartitionRequest { partition: self.partition, offset, max_bytes, ..Default::default() }]);
    }

    fn fetch(&mut self, offset: i64, max_bytes: i32) -> PartitionResponse {
        self.send(offset, max_bytes);
        self.fetcher.host.commit();
        self.fetcher.response().2.remove(0)
    }

    /// Returns the last stable offset, the end of the batches and the aborted transactions of a fetch.
    fn read(&mut self, offset: i64) -> (i64, i64, Vec<(i64, i64)>) {
        let response = self.fetch(offset, 1 << 20);
        assert_eq!(response.error, ErrorCode::NONE);
        let end = response.batches.last().map_or(offset, |(_, last)| last + 1);
        (response.last_stable_offset, end, response.aborted.unwrap())
    }

    fn list_offset(&mut self, isolation_level: i8, timestamp: i64) -> i64 {
        let partitions = [ListOffsetsPartition { partition_index: self.partition, timestamp, ..Default::default() }];
        let topics = [ListOffsetsTopic { name: "t", partitions: (&partitions).into() }];
        let request = ListOffsetsRequest { replica_id: -1, isolation_level, topics: (&topics).into(), timeout_ms: 0 };
        let Fetcher { host, id, .. } = &mut self.fetcher;
        host.send(*id, 7, &request);
        host.commit();
        let reply = host.reply(*id);
        let response: ListOffsetsResponse<'_> = decode(ApiKey::ListOffsets, 7, &reply);
        response.topics.first().unwrap().partitions.first().unwrap().offset
    }
}

#[test]
fn read_committed_stops_at_the_oldest_open_transaction() {
    let mut it = Fixture::new();
    it.run("w1 a1 w2 w3 w1 c2");
    assert_eq!(it.read(0), (3, 3, vec![(1, 0)]));
    assert_eq!(it.read(5), (3, 5, vec![]), "an unstable offset is in range");
    it.fetcher.isolation_level = 0;
    let all = it.fetch(0, 1 << 20);
    assert_eq!((all.last_stable_offset, all.high_watermark, all.batches.len(), all.aborted), (3, 6, 6, None));
    it.fetcher.isolation_level = READ_COMMITTED;
    it.run("a1 a3");
    assert_eq!(it.read(2), (8, 8, vec![(1, 4), (3, 3)]));
    assert_eq!(it.read(7), (8, 8, vec![(3, 3)]));
    assert_eq!(it.fetch(3, 1).aborted, Some(vec![(3, 3)]), "only those that overlap the returned batch");
    assert_eq!(it.fetch(7, 1).bytes, 78, "the size of a marker in Kafka 4.4.0");
}

#[test]
fn long_poll_ends_when_the_high_watermark_passes_the_marker() {
    let topology = ShardTopology { shard_id: ShardId(0), shard_count: 2 };
    let remote = (0..2).find(|index| topology.initial_owner(TOPIC, *index) == ShardId(1)).unwrap();
    for mut it in [Fixture::new(), Fixture::with_host(TestBroker::with_shards(2, |_| {}), remote, 1)] {
        it.run("w1");
        it.fetcher.min_bytes = 1;
        it.fetcher.max_wait_ms = 60_000;
        it.send(0, 1 << 20);
        it.run("w1 w2 c2");
        assert!(!it.fetcher.has_response());
        it.try_mark(marker(1, false)).unwrap();
        it.fetcher.host.tick();
        let (logs, id) = it.log();
        assert_eq!(corelog_partition::last_stable_offset(logs.partition(id)), Offset(0), "the marker is not durable");
        assert!(!it.fetcher.has_response());
        it.sync();
        let response = it.fetcher.response().2.remove(0);
        assert_eq!((response.last_stable_offset, response.batches.len(), response.aborted), (5, 5, Some(vec![(1, 0)])));
    }
}

#[test]
fn aborted_transactions_are_found_in_later_segments() {
    for (reads, shards) in [("direct", 1), ("splice", 1), ("splice", 3)] {
        let host = TestBroker::with(|config| config.set("corelog.segment.reads", reads).unwrap());
        let mut it = Fixture::with_host(host, 0, 0);
        it.run("w1 w2 w3 a3 W2 W4 a2 c4 w3 W4 a1 w5");
        it.restart(shards);
        assert_eq!(it.read(0), (8, 4, vec![(3, 2), (2, 1), (1, 0)]), "{reads}");
        assert_eq!(it.read(4), (8, 5, vec![(2, 1), (1, 0)]));
        it.run("a3 c4");
        assert_eq!(it.read(7), (11, 9, vec![(1, 0), (3, 8)]));
        assert_eq!(it.fetcher.host.spliced_bytes > 0, reads == "splice");
        it.fetcher.host.advance_ms(11_000);
        assert_eq!(it.fetcher.host.open_segments(), 0);
    }
}

#[test]
fn corrupt_index_fails_read_committed_until_it_is_rebuilt() {
    const ACTIVE: &str = "topics/t-0/00000000000000000004.txnindex";
    let faults: [fn(&mut Vec<u8>); 2] = [Vec::clear, |bytes| bytes[9] ^= 1];
    for (fault, (path, offset)) in faults.into_iter().flat_map(|fault| [(INDEX, 0), (ACTIVE, 4)].map(|it| (fault, it)))
    {
        let mut it = Fixture::with_host(TestBroker::with(small_tail_cache), 0, 0);
        // The second index has a transaction that begins in the first segment.
        it.run("w1 w2 a1 W1 a2");
        // Make write-back flush that marker while its segment is active.
        it.configure(|config| config.segment_bytes = 1 << 30);
        it.run("W1 W1 W1 W1 W1 W1 c1");
        it.fetcher.host.fill_tail_cache(0, 0);
        it.fetcher.host.resume_write_back();
        it.sync();
        it.restart(1);
        let (logs, id) = it.log();
        assert!(
            logs.partition(id).flushed().offset > Offset(4) && logs.partition(id).active().base_offset == Offset(4)
        );
        let intact = it.fetcher.host.file(path);
        it.fetcher.host.edit_file(path, fault);
        let response = it.fetch(offset, 1 << 20);
        assert_eq!((response.error, response.bytes), (ErrorCode::KAFKA_STORAGE_ERROR, 0));
        assert_eq!((it.fetcher.host.file(path), it.read(0).2), (intact, vec![(1, 0), (2, 1)]));
        it.fetcher.host.advance_ms(11_000);
        assert_eq!(it.fetcher.host.open_segments(), 0);
    }
}

#[test]
fn index_that_cannot_be_rebuilt_fails_read_committed_only() {
    let mut it = Fixture::new();
    it.run("w1 a1 W1 c1");
    it.restart(1);
    it.fetcher.host.edit_file(INDEX, Vec::clear);
    it.fetcher.host.edit_file(&INDEX.replace("txnindex", "log"), |bytes| bytes[100] ^= 1);
    for _ in 0..2 {
        assert_eq!(it.fetch(0, 1).error, ErrorCode::KAFKA_STORAGE_ERROR);
    }
    let failures =
        it.fetcher.host.messages.iter().filter(|(_, text)| text.contains("cannot rebuild") && text.contains(INDEX));
    assert_eq!(failures.count(), 1);
    assert_eq!(it.read(2), (4, 3, vec![]), "later segments do not need it");
    it.fetcher.isolation_level = 0;
    assert_eq!(it.fetch(0, 1).batches.len(), 1);
}

#[test]
fn corrupt_index_of_a_compacted_segment_is_ignored() {
    let mut it = Fixture::new();
    it.run("w1 a1 w1 c1 W2 c2");
    it.restart(1);
    it.compact();
    it.fetcher.host.edit_file(INDEX, Vec::clear);
    it.restart(1);
    assert_eq!(it.fetch(0, 1 << 20).error, ErrorCode::KAFKA_STORAGE_ERROR);
    let response = it.fetch(0, 1 << 20);
    assert_eq!((response.batches[0].0, response.aborted), (1, Some(vec![])), "the aborted record is gone");
}

#[test]
fn corrupt_index_of_a_repaired_segment_is_rebuilt() {
    let mut it = Fixture::new();
    it.run("w1 a1 w2 W2 c2");
    it.restart(1);
    it.configure(|config| config.lost_offsets = vec![(0, 2..3)]);
    it.fetcher.host.edit_file(&INDEX.replace("txnindex", "log"), |bytes| *bytes.last_mut().unwrap() ^= 1);
    assert_eq!(it.fetch(2, 1).error, ErrorCode::KAFKA_STORAGE_ERROR);
    for _ in 0..20 {
        it.fetcher.host.advance_ms(100);
        it.fetcher.host.commit();
    }
    let (logs, id) = it.log();
    assert!(logs.partition(id).segments()[0].cleaned > 0);

    it.fetcher.host.edit_file(INDEX, Vec::clear);
    it.restart(1);
    assert_eq!(it.fetch(0, 1).error, ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(it.fetch(0, 1).aborted, Some(vec![(1, 0)]));
}

#[test]
fn segment_rolls_when_its_index_is_full() {
    let mut it = Fixture::new();
    it.configure(|config| config.segment_bytes = 1 << 30);
    for _ in 0..=ENTRIES_MAX / 100 {
        it.run(&["w1 a1"; 100].join(" "));
    }
    it.restart(1);
    assert_eq!(it.fetcher.host.file(INDEX).len(), ENTRIES_MAX as usize * ENTRY_BYTES);
    let last = 2 * i64::from(ENTRIES_MAX) - 2;
    assert_eq!(it.read(last).2, [(1, last)]);
    assert_eq!(it.fetch(0, 1).aborted, Some(vec![(1, 0)]));
}

#[test]
fn session_reports_a_new_last_stable_offset() {
    let mut it = Fixture::new();
    it.run("w1 w1 w1");
    it.fetcher.session = (0, 0);
    it.send(3, 1 << 20);
    let (_, session, _) = it.fetcher.response();
    let incremental = |it: &mut Fixture, epoch| {
        it.fetcher.session = (session, epoch);
        it.fetcher.fetch(&[]).iter().map(|it| (it.high_watermark, it.last_stable_offset)).collect::<Vec<_>>()
    };
    assert_eq!(incremental(&mut it, 1), []);
    // Kafka 4.4.0 moves it to the start of the batch that contains the log start offset, which may be out of range.
    let (logs, id) = it.log();
    logs.begin_log_start(id, Offset(2));
    it.sync();
    assert_eq!(incremental(&mut it, 2), [(3, 2)]);
}

#[test]
fn list_offsets_hides_unstable_records() {
    let mut it = Fixture::new();
    let first_ms = it.fetcher.host.now.wall_ms + 1;
    it.run("w1 w2 c1 W3");
    for _ in ["memory", "disk"] {
        for (timestamp, committed, all) in [(-1, 1, 4), (first_ms, 0, 0), (first_ms + 1, -1, 1), (-3, -1, 3)] {
            assert_eq!((it.list_offset(READ_COMMITTED, timestamp), it.list_offset(0, timestamp)), (committed, all));
        }
        it.restart(1);
    }
}

#[test]
fn open_transactions_are_described_and_outlive_expiration() {
    let mut it = Fixture::new();
    it.run("w1 c1 w2 w1 W3 c3");
    it.restart(1);
    it.log().0.set_producer_expiration(1);
    let Fetcher { host, id, .. } = &mut it.fetcher;
    host.advance_ms(400_000);
    let topics = [TopicRequest { name: "t", partition_indexes: (&[0]).into() }];
    let reply = host.round_trip(*id, 0, &DescribeProducersRequest { topics: (&topics).into() });
    let response: DescribeProducersResponse<'_> = decode(ApiKey::DescribeProducers, 0, &reply);
    let producers = response.topics.first().unwrap().partitions.first().unwrap().active_producers;
    let rows: Vec<_> =
        producers.iter().map(|p| (p.producer_id, p.coordinator_epoch, p.current_txn_start_offset)).collect();
    assert_eq!(rows, [(1, 5, 3), (2, -1, 2)]);
}

#[test]
fn stale_markers_and_batches_change_nothing() {
    let mut it = Fixture::new();
    let code = |result: Result<Offset, AppendError>| result.map_err(|error| error.code());
    let bump = |epoch| Marker { producer_epoch: ProducerEpoch(epoch), transaction_version: 2, ..marker(1, true) };
    let batch = |epoch, sequence| BatchBuilder::new().producer(1, epoch, sequence);
    it.run("w1 c1 w1");
    assert_eq!(code(it.try_append(batch(0, 2), 1)), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(code(it.try_mark(bump(0))), Err(ErrorCode::INVALID_PRODUCER_EPOCH), "KIP-1228");
    let fenced = Marker { coordinator_epoch: 4, ..bump(1) };
    assert_eq!(code(it.try_mark(fenced)), Err(ErrorCode::TRANSACTION_COORDINATOR_FENCED));
    assert_eq!(it.try_mark(bump(1)), Ok(Offset(3)));
    assert_eq!(it.try_mark(bump(1)), Ok(Offset(4)), "a retry");
    assert_eq!(code(it.try_mark(marker(1, false))), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
    // Kafka 4.4.0: the marker carries the new epoch, and sequences restart at 0.
    let mut write = |epoch, sequence| code(it.try_append(batch(epoch, sequence).transactional(true), 1));
    assert_eq!(write(0, 2), Err(ErrorCode::INVALID_PRODUCER_EPOCH));
    assert_eq!(write(1, 2), Err(ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER));
    assert_eq!(write(1, 0), Ok(Offset(5)));
}

#[test]
fn full_disk_accepts_markers() {
    let mut it = Fixture::new();
    it.run("w1");
    it.fetcher.host.leave_disk_space(0);
    assert_eq!(it.try_write(1, 1), Err(AppendError::DiskFull));
    it.run("a1");
    assert_eq!(it.read(0), (2, 2, vec![(1, 0)]));
}

#[test]
fn open_transactions_are_limited_instead_of_evicted() {
    let host = TestBroker::with(|config| {
        config.set("corelog.producer.states.max", "8").unwrap();
        config.set("corelog.producer.id.expiration.min.ms", "1000").unwrap();
    });
    let mut it = Fixture::with_host(host, 0, 0);
    it.run("w1 w2 w3 w4 w1");
    assert_eq!(it.try_write(5, 1), Err(AppendError::TooManyTransactions));
    for producer_id in 10..30 {
        it.fetcher.host.advance_ms(1_000);
        it.try_append(BatchBuilder::new().producer(producer_id, 0, 0), 1).unwrap();
        it.sync();
    }
    it.run("a1 w5");
    let (logs, id) = it.log();
    assert!(logs.partition(id).producers().len() <= 8);
    assert_eq!(it.read(0), (1, 1, vec![(1, 0)]));
}

#[test]
fn compaction_removes_aborted_records_then_their_entry_and_marker() {
    let mut it = Fixture::new();
    it.run("w1 a1 w1");
    it.restart(1);
    let mut stages = Vec::new();
    for _ in 0..4 {
        it.run("W2 c2 W2 c2");
        it.compact();
        let response = it.fetch(0, 1 << 20);
        let has_index = it.fetcher.host.paths().any(|path| path == INDEX);
        stages.push((response.batches[0].0, response.aborted.unwrap(), has_index));
        if stages.len() == 1 {
            it.run("c1");
        }
    }
    let before = (0, vec![(1, 0)], true);
    // The second stage is as in Kafka 4.4.0. Offset 2 remains as its producer's last batch.
    assert_eq!(stages, [before, (1, vec![(1, 0)], true), (1, vec![], false), (2, vec![], false)]);
}

/// Observed on Kafka 4.4.0. The marker of transaction version 2 has a higher epoch (KIP-890).
#[test]
fn compaction_keeps_the_last_aborted_batch_only_in_version_1() {
    for (transaction_version, epoch, first_offset) in [(1, 0, 0), (2, 1, 1)] {
        let mut it = Fixture::new();
        it.run("w1");
        it.try_mark(Marker { transaction_version, producer_epoch: ProducerEpoch(epoch), ..marker(1, false) }).unwrap();
        it.run("W2 c2");
        it.restart(1);
        it.compact();
        let response = it.fetch(0, 1 << 20);
        assert_eq!((response.batches[0].0, response.aborted), (first_offset, Some(vec![(1, 0)])));
    }
}

/// Kafka 4.4.0 was observed to return the base offset of the batch that holds the log start offset, which is out of range.
#[test]
fn last_stable_offset_is_not_below_the_log_start_offset() {
    let mut it = Fixture::new();
    it.run("w1 w1 w1");
    let (logs, id) = it.log();
    logs.begin_log_start(id, Offset(2));
    it.sync();
    assert_eq!((it.read(2), it.list_offset(READ_COMMITTED, -1)), ((2, 2, vec![]), 2));
}

#[test]
fn time_lag_skips_markers_and_aborted_records_but_not_open_transactions() {
    for is_on_disk in [false, true] {
        let mut it = Fixture::new();
        let written_ms = it.fetcher.host.now.wall_ms;
        it.run("w1 w2 W1 a1 c2 W1 c1 W2 a2");
        if is_on_disk {
            it.restart(2);
        }
        let host = &mut it.fetcher.host;
        host.advance_ms(1_000);

        let age_of = |offset| host.now.wall_ms - (written_ms + 1 + offset);
        let expected = [age_of(1), age_of(1), age_of(5), age_of(5), 0, 0, 0];
        assert_eq!([0, 1, 2, 4, 6, 8, 9].map(|offset| time_lag::measure_ms(host, offset)), expected);

        it.run("w3");
        it.fetcher.host.advance_ms(500);
        assert_eq!(time_lag::measure_ms(&mut it.fetcher.host, 6), 490);
        it.run("a3");
        assert_eq!(time_lag::measure_ms(&mut it.fetcher.host, 6), 0);
    }
}
