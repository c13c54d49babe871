//! Reads, offsets, settings and deletion on one node.

use corelog_wire::api::alter_configs::{AlterConfigsRequest, AlterConfigsResource};
use corelog_wire::api::alter_replica_log_dirs::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::describe_log_dirs::DescribeLogDirsRequest;
use corelog_wire::api::end_txn::EndTxnRequest;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, TRANSACTION_KEY};
use corelog_wire::api::init_producer_id::InitProducerIdRequest;
use corelog_wire::api::list_offsets::{EARLIEST_PENDING_UPLOAD_TIMESTAMP, LATEST_TIMESTAMP, MAX_TIMESTAMP};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::*;

/// Returns the responses to ListOffsets -4, -5 and -6.
fn tier_offsets(partition: &mut Partition) -> [i64; 3] {
    [EARLIEST_LOCAL_TIMESTAMP, LATEST_TIERED_TIMESTAMP, EARLIEST_PENDING_UPLOAD_TIMESTAMP]
        .map(|it| partition.offset(it))
}

/// Returns the directory and size of each replica of the topic.
fn local_replicas(partition: &mut Partition) -> Vec<(String, i64)> {
    let frame = partition.client.exchange(5, &DescribeLogDirsRequest { topics: None }).unwrap();
    let (_, response) = decode::<DescribeLogDirsRequest<'_>>(&frame, 5).unwrap();
    let mut replicas = Vec::new();
    for dir in response.results {
        let found = dir.topics.iter().filter(|topic| topic.name == partition.topic).flat_map(|topic| topic.partitions);
        replicas.extend(found.map(|replica| (dir.log_dir.to_owned(), replica.partition_size)));
    }
    replicas
}

#[test]
fn consumers_share_groups_and_lookups_cross_the_boundary() {
    let store = Store::new();
    let options = store.options().set("share.coordinator.state.topic.num.partitions", "2");
    let mut broker = options.cores(2).start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..20);
    partition.wait_until_remote(18);

    // Kafka: DescribeLogDirs counts local bytes only.
    wait_until("the local size falls", || local_replicas(&mut partition)[0].1 < 3_500);

    // The restart empties the cache, and may move the partition to another shard.
    broker.kill();
    broker.restart_with_cores(1);
    let mut partition = Partition::connect(&broker, "t");
    assert_eq!(partition.log_start(), 0);
    for offset in 0..20 {
        assert_eq!(partition.offset(timestamp(offset) - 5), offset);
    }
    assert_eq!(partition.offset(timestamp(20)), -1);
    partition.assert_has(0..20);
    assert_eq!(run(&broker, "consume t --exit --group readers"), lines(0..20));

    run(&broker, "group reset-offsets workers --queue --topic t --to earliest --execute");
    assert_eq!(run(&broker, "consume t --queue workers --count 20"), lines(0..20));
}

#[test]
fn list_offsets_values_are_those_of_kafka_4_4_0() {
    let store = Store::new();
    let broker = store.options().start();
    let mut plain = Partition::create(&broker, "plain", "");
    plain.append(0..2);
    assert_eq!(plain.client.delete_records("plain", 0, 1).unwrap(), 1);
    assert_eq!(tier_offsets(&mut plain), [1, -1, -1]);

    let mut partition = Partition::create(&broker, "t", TIERED);
    for (timestamp, version) in [(-4, 7), (-5, 8), (-6, 10), (-7, 11)] {
        assert_eq!(partition.list_offsets(version, timestamp, 0).error_code, ErrorCode::UNSUPPORTED_VERSION);
    }
    assert_eq!(tier_offsets(&mut partition), [0, -1, -1]);
    partition.append(0..1);
    assert_eq!(tier_offsets(&mut partition), [0, -1, 0]);
    partition.append(1..8);
    partition.wait_until_remote(6);
    assert_eq!(tier_offsets(&mut partition), [6, 5, 6]);
    assert_eq!(partition.list_offsets(9, LATEST_TIERED_TIMESTAMP, 0).leader_epoch, 0);

    // -5 keeps its value without an epoch, and -6 is raised to the log start offset.
    assert_eq!(partition.client.delete_records("t", 0, 7).unwrap(), 7);
    assert_eq!(tier_offsets(&mut partition), [7, 5, 7]);
    assert_eq!(partition.list_offsets(9, LATEST_TIERED_TIMESTAMP, 0).leader_epoch, -1);

    // An idle active segment is uploaded after `local.retention.ms`. Without a local record, -6 has no value.
    let mut idle = Partition::create(&broker, "idle", "remote.storage.enable=true local.retention.ms=1000");
    idle.append(0..2);
    idle.wait_until_remote(2);
    assert_eq!(tier_offsets(&mut idle), [2, 1, -1]);

    // Kafka ignores the remote segments here, and returns -1.
    assert_eq!(idle.offset(MAX_TIMESTAMP), 1);
    run(&broker, "config set topic:idle local.retention.ms=-2");
    assert_eq!(idle.produce(&record(BatchBuilder::new(), 0)), 2);
    assert_eq!(idle.offset(MAX_TIMESTAMP), 1);
}

/// A transactional producer of partition 0, with version 2 of the protocol (KIP-890).
struct Transactions {
    partition: Partition,
    producer_id: i64,
    epoch: i16,
    sequence: i32,
}

impl Transactions {
    const ID: &str = "writer";

    fn new(mut partition: Partition) -> Self {
        let find = FindCoordinatorRequest { key: Self::ID, key_type: TRANSACTION_KEY, ..Default::default() };
        let request = InitProducerIdRequest {
            transactional_id: Some(Self::ID),
            transaction_timeout_ms: 600_000,
            ..Default::default()
        };
        let init = || {
            partition.client.exchange(3, &find).unwrap();
            let frame = partition.client.exchange(1, &request).unwrap();
            let (_, response) = decode::<InitProducerIdRequest<'_>>(&frame, 1).unwrap();
            response.error_code.is_none().then_some((response.producer_id, response.producer_epoch))
        };
        let (producer_id, epoch) = poll(WAIT_MAX, init).unwrap();
        Self { partition, producer_id, epoch, sequence: 0 }
    }

    fn append(&mut self, offsets: Range<i64>) {
        for offset in offsets {
            let builder = BatchBuilder::new().producer(self.producer_id, self.epoch, self.sequence).transactional(true);
            let batch = record(builder, offset);
            let data = [PartitionProduceData { index: 0, records: Some(&batch) }];
            let topics =
                [TopicProduceData { name: self.partition.topic, partition_data: (&data).into(), ..Default::default() }];
            let request = ProduceRequest {
                transactional_id: Some(Self::ID),
                acks: -1,
                timeout_ms: 60_000,
                topic_data: (&topics).into(),
            };
            wait_until("the record is written", || {
                let frame = self.partition.client.exchange(12, &request).unwrap();
                let (_, response) = decode::<ProduceRequest<'_>>(&frame, 12).unwrap();
                response.responses.first().unwrap().partition_responses.first().unwrap().base_offset == offset
            });
            self.sequence += 1;
        }
    }

    /// Ends the transaction, and waits until its marker is at `offset`.
    fn end(&mut self, committed: bool, offset: i64) {
        let request = EndTxnRequest {
            transactional_id: Self::ID,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed,
        };
        let attempt = || {
            let frame = self.partition.client.exchange(5, &request).unwrap();
            let (_, response) = decode::<EndTxnRequest<'_>>(&frame, 5).unwrap();
            response.error_code.is_none().then_some(response.producer_epoch)
        };
        self.epoch = poll(WAIT_MAX, attempt).unwrap();
        self.sequence = 0;
        wait_until("the marker is written", || self.partition.offset(LATEST_TIMESTAMP) == offset + 1);
    }
}

/// As in Kafka 4.4.0.
#[test]
fn read_committed_skips_a_transaction_whose_abort_marker_is_local() {
    let store = Store::new();
    let broker = store.options().set("transaction.state.log.num.partitions", "2").start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    let mut writer = Transactions::new(Partition::connect(&broker, "t"));
    writer.append(0..4);
    writer.end(true, 4);
    writer.append(5..14);

    // A segment that reaches the last stable offset is not uploaded.
    partition.wait_until_remote(3);
    wait_until("segments wait for their upload", || metric(&broker, "copy_lag_bytes") > 0);
    assert_eq!(partition.offset(LATEST_TIERED_TIMESTAMP), 2);

    writer.end(false, 14);
    partition.wait_until_remote(13);
    assert_eq!(partition.offset(EARLIEST_LOCAL_TIMESTAMP), 13);

    // The offsets in the response are those of the whole log.
    let partitions = [FetchPartition { fetch_offset: 8, partition_max_bytes: 1, ..Default::default() }];
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    let request = FetchRequest { isolation_level: 1, topics: (&topics).into(), ..Default::default() };
    wait_until("the fetch has a batch", || {
        let frame = partition.client.exchange(11, &request).unwrap();
        let (_, response) = decode::<FetchRequest<'_>>(&frame, 11).unwrap();
        let data = response.responses.first().unwrap().partitions.first().unwrap();
        assert_eq!([data.log_start_offset, data.last_stable_offset, data.high_watermark], [0, 15, 15]);
        data.aborted_transactions.into_iter().flatten().map(|it| it.first_offset).eq([5])
    });

    writer.append(15..16);
    writer.end(true, 16);
    assert_eq!(run(&broker, "consume t --exit"), lines([0, 1, 2, 3, 15]));
    assert_eq!(run(&broker, "consume t --exit --isolation read_uncommitted"), lines((0..4).chain(5..14).chain([15])));

    // The store lacks the marker, so a restore writes it again.
    restore::wait_for_manifest(&store, "t", 13);
    drop(broker);
    let restored = store.restore_options().start();
    run(&restored, &format!("restore --from {}", store.url()));
    let mut partition = Partition::connect(&restored, "t");
    wait_until("the marker is written", || partition.offset(LATEST_TIMESTAMP) == 14);
    partition.append(14..15);
    assert_eq!(run(&restored, "consume t --exit"), lines([0, 1, 2, 3, 14]));
}

/// As in Kafka 4.4.0, except that batches are whole, and that a remote read takes only its own size of the limit.
#[test]
fn one_fetch_serves_several_remote_partitions() {
    let store = Store::new();
    let broker = store.options().start();
    for topic in ["a", "b"] {
        let mut partition = Partition::create(&broker, topic, TIERED);
        partition.append(0..4);
        partition.wait_until_remote(3);
    }
    let mut local = Partition::create(&broker, "local", "");
    local.append(0..1);

    let mut batch_counts = |partition_max_bytes| {
        let partitions = [FetchPartition { partition_max_bytes, ..Default::default() }];
        let topics = ["a", "b", "local"].map(|topic| FetchTopic {
            topic,
            partitions: (&partitions).into(),
            ..Default::default()
        });
        let request = FetchRequest { max_bytes: 1 << 20, topics: (&topics).into(), ..Default::default() };
        let frame = local.client.exchange(11, &request).unwrap();
        let (_, response) = decode::<FetchRequest<'_>>(&frame, 11).unwrap();
        let records = response.responses.iter().flat_map(|topic| topic.partitions).map(|data| data.records);
        records.map(|it| batches(it.and_then(|it| it.as_slice()).unwrap_or_default()).count()).collect::<Vec<_>>()
    };
    wait_until("all partitions have records", || batch_counts(1 << 20).iter().all(|count| *count > 0));
    assert_eq!(batch_counts(1), [1, 0, 0], "only the first partition gets an oversized batch");
}

/// As in Kafka 4.4.0.
#[test]
fn deletion_and_retention_remove_objects() {
    let store = Store::new();
    let broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..16);
    partition.wait_until_remote(15);
    assert_eq!(store.segments(), [0, 3, 6, 9, 12]);

    assert_eq!(partition.client.delete_records("t", 0, 4).unwrap(), 4);
    assert_eq!((partition.log_start(), partition.offset(0)), (4, 4));
    assert_eq!(partition.fetch_error(3), ErrorCode::OFFSET_OUT_OF_RANGE);
    partition.assert_has(4..16);
    wait_until("the first segment is deleted", || store.segments() == [3, 6, 9, 12]);

    run(&broker, "config set topic:t retention.bytes=7000");
    wait_until("two segments are left", || store.segments() == [9, 12]);
    assert_eq!(partition.log_start(), 9);

    // An upload that was never recorded, with the temporary file of an interrupted write.
    let orphan = store.files("index")[0].parent().unwrap().with_file_name(format!("{:020}-1-{:016x}", 0, 7));
    let prepared = store.0.path().join("orphan");
    fs::create_dir(&prepared).unwrap();
    fs::write(prepared.join("000000.log#1"), "partial").unwrap();
    fs::rename(prepared, &orphan).unwrap();
    wait_until("the orphan is deleted", || !orphan.exists());

    run(&broker, "config set topic:t retention.ms=1000");
    wait_until("all segments have expired", || store.files(".log").is_empty());

    run(&broker, "config set topic:t --unset retention.ms");
    let end = partition.offset(LATEST_TIMESTAMP);
    partition.append(end..end + 4);
    wait_until("a segment is uploaded", || !store.segments().is_empty());
    run(&broker, "topic delete t");
    store.wait_until_empty();
}

#[test]
fn orphan_is_kept_for_its_grace_period() {
    let store = Store::new();
    let mut broker = store.options().set("corelog.remote.orphan.grace.ms", "3600000").start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..4);
    partition.wait_until_remote(3);
    partition.client.delete_records("t", 0, 1).unwrap();

    let segment = store.files("index")[0].parent().unwrap().to_owned();
    let plant = |base_offset: i64| {
        let directory = segment.with_file_name(format!("{base_offset:020}-1-{:016x}", 7));
        fs::create_dir(&directory).unwrap();
        directory
    };
    let orphan = plant(3);
    for _ in 0..2 {
        let below_start = plant(0);
        wait_until("a sweep has scanned the directory", || !below_start.exists());
    }
    assert!(orphan.exists());

    broker.kill();
    broker.change_options(|it| it.set("corelog.remote.orphan.grace.ms", "100"));
    broker.restart();
    wait_until("the orphan is deleted", || !orphan.exists() && broker.stderr().contains("never recorded"));
}

/// Kafka 4.4.0 documents this, but lets the remote segments expire.
#[test]
fn empty_cleanup_policy_keeps_remote_records() {
    let store = Store::new();
    let broker = store.options().start();
    let mut kept = Partition::create(&broker, "kept", &format!("{TIERED} retention.ms=1000 cleanup.policy="));
    kept.append(0..4);
    kept.wait_until_remote(4);

    let mut expiring = Partition::create(&broker, "expiring", &format!("{TIERED} retention.ms=1000"));
    expiring.append(0..4);
    wait_until("the other topic has expired", || expiring.log_start() == 4);
    assert_eq!(kept.log_start(), 0);
    kept.assert_has(0..4);
}

/// As in Kafka 4.4.0: a closed segment is uploaded once either lag is reached.
#[test]
fn copy_lag_delays_uploads() {
    let store = Store::new();
    let broker = store.options().start();
    let create = |topic, lags: &str| {
        let mut partition = Partition::create(&broker, topic, &format!("remote.storage.enable=true {lags}"));
        partition.append(0..7);
        partition
    };
    let mut both = create("both", "remote.copy.lag.ms=86400000 remote.copy.lag.bytes=4000");
    let mut by_retention = create("by-retention", "remote.copy.lag.ms=-1");
    let mut bytes_only = create("bytes-only", "remote.copy.lag.bytes=1000000");

    wait_until("the bytes alone delay nothing", || bytes_only.offset(LATEST_TIERED_TIMESTAMP) == 5);
    wait_until("the first segment has enough bytes after it", || both.offset(LATEST_TIERED_TIMESTAMP) == 2);
    assert_eq!(by_retention.offset(LATEST_TIERED_TIMESTAMP), -1);
    assert_fails(&broker, "config set topic:both local.retention.ms=1000", "remote.copy.lag.ms");
}

/// As in Kafka 4.4.0. `corelog-base` tests the other conflicts between the keys.
#[test]
fn tiering_can_be_paused_disabled_and_enabled_again() {
    let store = Store::new();
    let broker = store.options().start();
    let mut partition = Partition::create(&broker, "t", "cleanup.policy=compact");
    assert_fails(&broker, &format!("config set topic:t {TIERED}"), "compacted");
    run(&broker, &format!("config set topic:t cleanup.policy=delete {TIERED}"));
    partition.append(0..4);
    partition.wait_until_remote(3);

    for change in ["remote.storage.enable=false", "--unset remote.storage.enable"] {
        assert_fails(&broker, &format!("config set topic:t {change}"), "remote.log.delete.on.disable");
    }
    let resources = [AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name: "t", ..Default::default() }];
    let request = AlterConfigsRequest { resources: (&resources).into(), validate_only: false };
    let frame = partition.client.exchange(2, &request).unwrap();
    let (_, response) = decode::<AlterConfigsRequest<'_>>(&frame, 2).unwrap();
    assert_eq!(response.responses.first().unwrap().error_code, ErrorCode::INVALID_CONFIG);

    run(&broker, "config set topic:t remote.log.copy.disable=true local.retention.bytes=-2");
    partition.append(4..10);
    wait_until("two segments are closed", || metric(&broker, "copy_lag_bytes") > 6_000);
    partition.assert_has(0..10);
    assert_eq!(partition.offset(LATEST_TIERED_TIMESTAMP), 2);

    run(&broker, "config set topic:t remote.storage.enable=false remote.log.delete.on.disable=true");
    wait_until("the objects are deleted", || store.files("") == store.files(".identity"));
    assert_eq!(partition.log_start(), 3);

    run(&broker, &format!("config set topic:t remote.log.copy.disable=false {TIERED}"));
    partition.wait_until_remote(9);
    partition.assert_has(3..10);
}

/// As in Kafka 4.4.0, only the local segments move.
#[test]
fn tiered_partition_moves_between_log_directories() {
    let store = Store::new();
    let root = new_work_dir();
    let dirs = ["a", "b"].map(|name| format!("{}/{name}", root.path().display()));
    let mut broker = store.options().set("log.dirs", &dirs.join(",")).start();
    let mut partition = Partition::create(&broker, "t", TIERED);
    partition.append(0..10);
    partition.wait_until_remote(9);

    let source = local_replicas(&mut partition).remove(0).0;
    let target = dirs.iter().find(|dir| **dir != source).unwrap();
    let topics = [AlterReplicaLogDirTopic { name: "t", partitions: (&[0]).into() }];
    let moves = [AlterReplicaLogDir { path: target, topics: (&topics).into() }];
    partition.client.exchange(2, &AlterReplicaLogDirsRequest { dirs: (&moves).into() }).unwrap();

    // Uploads and local deletions go on during the move.
    partition.append(10..20);
    wait_until("the move ends", || local_replicas(&mut partition).iter().map(|(dir, _)| dir).eq([target]));
    partition.append(20..25);
    partition.wait_until_remote(21);

    broker.kill();
    broker.restart();
    Partition::connect(&broker, "t").assert_has(0..25);
}
