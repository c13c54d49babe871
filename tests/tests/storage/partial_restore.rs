//! Partially lost or partially restored data directories.
//!
//! Startup must keep failing until the operator accepts the loss. Partitions are then writable again, and orphaned data
//! is moved aside rather than deleted.

use corelog_base::config::{BrokerConfig, MemoryBudget};
use corelog_base::io::{Disk, Step};
use corelog_base::types::{ConnectionId, Instant, Now};
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_shard::recovery::StartReport;
use corelog_shard::shard::{StartError, StartErrorKind};
use corelog_storage::journal::format::FileHeader;
use corelog_tests::sim::disk::FaultDisk;
use corelog_tests::sim::node::{Node, decode};
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::ids::TopicId;
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

const NOW: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
const TOPIC: TopicId = TopicId([1; 16]);
const VERSION: i16 = 13;

fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("message.max.bytes", "8192"),
        ("corelog.journal.file.bytes", "32768"),
        ("corelog.metadata.journal.file.bytes", "16384"),
    ] {
        config.set(key, value).unwrap();
    }
    config.validate().unwrap();
    config.memory = MemoryBudget::from_total(1 << 20);
    config
}

fn create_topic(node: &mut Node, name: &str, topic_id: TopicId) {
    let broker = BrokerId(config().node_id);
    let partition = PartitionAssignment::new(PartitionIndex(0), &[broker]);
    node.propose(&[MetadataRecord::Topic { name: name.to_owned(), topic_id, partitions: vec![partition] }]);
    node.run_until_idle();
}

/// Produces one record and returns its offset.
fn produce(node: &mut Node) -> i64 {
    produce_to(node, TOPIC, &[7; 20])
}

fn produce_to(node: &mut Node, topic_id: TopicId, value: &[u8]) -> i64 {
    let connection = node.connect();
    let mut builder = BatchBuilder::new();
    builder.append(&NewRecord { timestamp: NOW.wall_ms, value: Some(value), ..Default::default() });
    let batch = builder.build();
    let partitions = [PartitionProduceData { index: 0, records: Some(&batch) }];
    let topics = [TopicProduceData { topic_id, partition_data: (&partitions).into(), ..Default::default() }];
    node.send(
        connection,
        VERSION,
        &ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: (&topics).into(), ..Default::default() },
    );
    let reply = await_reply(node, connection);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, VERSION, &reply);
    let result = response.responses.first().unwrap().partition_responses.first().unwrap();
    assert_eq!(result.error_code, ErrorCode::NONE);
    result.base_offset
}

fn await_reply(node: &mut Node, connection: ConnectionId) -> Vec<u8> {
    loop {
        match node.reply(connection) {
            Some(reply) => break reply,
            None => assert!(node.advance(), "node is idle without a response"),
        }
    }
}

fn start(disk: FaultDisk, accept_loss: bool) -> Result<(Node, StartReport), StartError> {
    Node::start(disk, &config(), NOW, accept_loss).map_err(|(_, error)| error)
}

fn stop(mut node: Node) -> FaultDisk {
    node.stop();
    node.run_until_idle();
    assert!(node.has_stopped());
    node.disk.kill(2)
}

/// Asserts that repeated startups all fail with a corruption error containing `fragment`.
fn assert_startup_keeps_failing(mut disk: FaultDisk, fragment: &str) -> FaultDisk {
    for _ in 0..12 {
        let Err((after, error)) = Node::start(disk, &config(), NOW, false) else {
            panic!("startup succeeded, expected: {fragment}")
        };
        assert_eq!(error.kind, StartErrorKind::Corrupt, "{}", error.message);
        assert!(error.message.contains(fragment), "{}", error.message);
        disk = after.kill(3);
    }
    disk
}

/// Restores the files under a path prefix from `older`.
fn restore(disk: &mut FaultDisk, older: &FaultDisk, dir: &str) {
    for path in disk.paths().into_iter().filter(|path| path.starts_with(dir)) {
        match older.bytes(&path) {
            Some(bytes) => disk.replace(&path, &bytes),
            None => disk.erase(&path),
        }
    }
}

fn report_contains(report: &StartReport, fragment: &str) -> bool {
    report.lines.iter().any(|(_, line)| line.contains(fragment))
}

#[test]
fn stale_metadata_requires_accept_loss() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    produce(&mut node);
    let older = stop(node);
    let (mut node, _) = start(older.clone(), false).unwrap();
    for number in 2..9 {
        create_topic(&mut node, &format!("t{number}"), TopicId([number; 16]));
        produce_to(&mut node, TopicId([number; 16]), b"kept");
    }
    let mut disk = stop(node);
    restore(&mut disk, &older, "metadata/");
    let disk = assert_startup_keeps_failing(disk, "acknowledged metadata is lost");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "moved 7 partition directories"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 1);
    let (node, _) = start(stop(node), false).unwrap();
    let strays: Vec<_> = node.disk.paths().into_iter().filter(|path| path.starts_with("topics/stray.")).collect();
    assert_eq!(strays.iter().filter(|path| path.ends_with("-0/00000000000000000000.log")).count(), 7, "{strays:?}");
}

#[test]
fn newer_topics_directory_is_refused_and_its_unknown_topics_are_kept() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    let older = stop(node);
    let (mut node, _) = start(older.clone(), false).unwrap();
    create_topic(&mut node, "new", TopicId([2; 16]));
    produce_to(&mut node, TopicId([2; 16]), b"kept");
    let mut disk = stop(node);
    let written = segment_bytes(&disk, "topics/new-0");
    assert!(written > 0);

    for part in ["superblock-", "metadata/", "shard-"] {
        restore(&mut disk, &older, part);
    }
    let marker = "topics/.incarnation.2";
    let mut disk = assert_startup_keeps_failing(disk, marker);

    // Copies from within one run have no newer marker either.
    disk.run(Step::RemoveDir { path: marker.to_owned() }).unwrap();
    let (node, report) = start(disk, false).unwrap();
    assert!(report_contains(&report, "moved 1 partition directories"), "{:?}", report.lines);
    assert_eq!(segment_bytes(&stop(node), "topics/stray."), written);
}

#[test]
fn stale_shard_requires_accept_loss() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    produce(&mut node);
    let older = stop(node);
    let (mut node, _) = start(older.clone(), false).unwrap();
    assert_eq!(produce(&mut node), 1);
    let mut disk = stop(node);
    restore(&mut disk, &older, "shard-");
    let disk = assert_startup_keeps_failing(disk, "is older than the rest of the data directory");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "is older than the rest"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 1, "the lost offset is reused");
    let (mut node, _) = start(node.disk.kill(4), false).unwrap();
    assert_eq!(produce(&mut node), 2, "accepting the loss must persist");
}

#[test]
fn missing_partition_directory_requires_accept_loss() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    create_topic(&mut node, "whole", TopicId([2; 16]));
    for number in 0..20 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
        assert_eq!(produce_to(&mut node, TopicId([2; 16]), &[2; 3_000]), number);
    }
    let mut disk = stop(node);
    disk.run(Step::RemoveDir { path: "topics/t-0".to_owned() }).unwrap();
    let disk = assert_startup_keeps_failing(disk, "topics/t-0 is missing");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "now starts at offset 20"), "{:?}", report.lines);
    assert_eq!((produce(&mut node), produce_to(&mut node, TopicId([2; 16]), b"on")), (20, 20));
    let (mut node, _) = start(node.disk.restart(4), false).unwrap();
    assert_eq!(produce(&mut node), 21, "accepting the loss must persist");
    let (mut node, _) = start(stop(node), false).unwrap();
    assert_eq!(produce(&mut node), 22);
}

#[test]
fn missing_active_segment_requires_accept_loss() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    let mut disk = stop(node);
    let segment = "topics/t-0/00000000000000000000.log";
    disk.erase(segment);
    let disk = assert_startup_keeps_failing(disk, &format!("{segment} is missing"));
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "now starts at offset 60"), "{:?}", report.lines);
    for number in 60..120 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    let (mut node, _) = start(stop(node), false).unwrap();
    assert_eq!(produce(&mut node), 120);
}

/// Total size of the segments under a path prefix.
fn segment_bytes(disk: &FaultDisk, dir: &str) -> usize {
    let logs = disk.paths().into_iter().filter(|path| path.starts_with(dir) && path.ends_with(".log"));
    logs.map(|path| disk.bytes(&path).unwrap().len()).sum()
}

#[test]
fn segments_survive_loss_of_shard_directory() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    node.run_until_idle();
    let mut killed = node.disk.clone().kill(1);
    let mut stopped = stop(node);
    for disk in [&mut killed, &mut stopped] {
        disk.run(Step::RemoveDir { path: "shard-0".to_owned() }).unwrap();
    }
    // After a clean shutdown the checkpoint is mandatory.
    let rejected = start(stopped, true).err().unwrap();
    assert!(rejected.message.contains("--accept-loss does not help"), "{}", rejected.message);
    let written = segment_bytes(&killed, "topics/");
    assert!(written > 0);
    let disk = assert_startup_keeps_failing(killed, "shard-0");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "moved 1 partition directories"), "{:?}", report.lines);
    produce(&mut node);
    assert_eq!(segment_bytes(&stop(node), "topics/stray."), written);
}

#[test]
fn stale_superblock_removes_no_shard() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    produce(&mut node);
    let older = stop(node);
    let (mut node, _) = Node::start_with(older.clone(), &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
    assert_eq!(produce(&mut node), 1);
    let newest = stop(node);
    for parts in [&["superblock-"][..], &["superblock-", "metadata/"]] {
        let mut disk = newest.clone();
        parts.iter().for_each(|part| restore(&mut disk, &older, part));
        for _ in 0..12 {
            let Err((after, error)) = Node::start(disk, &config(), NOW, true) else { panic!("startup succeeded") };
            assert!(error.message.contains("superblock is older"), "{}", error.message);
            disk = after.kill(3);
        }
        parts.iter().for_each(|part| restore(&mut disk, &newest, part));
        let (mut node, _) = Node::start_with(disk, &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
        assert_eq!(produce(&mut node), 2);
    }
}

#[test]
fn keeps_lost_and_found() {
    let mut disk = FaultDisk::new(4096, 1);
    for path in ["topics", "topics/lost+found"] {
        disk.run(Step::CreateDir { path: path.to_owned(), is_new: true }).unwrap();
    }
    let (node, _) = start(disk, false).unwrap();
    let (mut node, _) = start(stop(node), false).unwrap();
    assert!(node.disk.list("topics").unwrap().iter().any(|entry| entry.name == "lost+found"));
}

#[test]
fn reshards_emptied_partition() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    // Enough data for a checkpoint to cover part of the active segment.
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    node.run_until_idle();
    let connection = node.connect();
    let partitions = [DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = [DeleteRecordsTopic { name: "t", partitions: (&partitions).into() }];
    node.send(connection, 2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 60_000 });
    let reply = await_reply(&mut node, connection);
    let response: DeleteRecordsResponse<'_> = decode(ApiKey::DeleteRecords, 2, &reply);
    let result = response.topics.first().unwrap().partitions.first().unwrap();
    assert_eq!((result.error_code, result.low_watermark), (ErrorCode::NONE, 60));
    node.run_until_idle();
    let disk = node.disk.kill(1);
    let (mut node, _) = Node::start_with(disk, &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
    assert_eq!(produce(&mut node), 60);
}

#[test]
fn writable_after_lost_leader_epoch() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    assert_eq!(produce(&mut node), 0);
    let snapshots = ["metadata/snapshot-a", "metadata/snapshot-b"].map(|path| (path, node.disk.bytes(path).unwrap()));
    // Only an unclean restart bumps the leader epochs.
    let (mut node, _) = start(node.disk.kill(1), false).unwrap();
    assert_eq!(produce(&mut node), 1);
    // Keep only the first incarnation's metadata files.
    let mut disk = stop(node);
    for (path, bytes) in snapshots {
        disk.replace(path, &bytes);
    }
    for path in disk.paths().into_iter().filter(|path| path.starts_with("metadata/journal-")) {
        let bytes = disk.bytes(&path).unwrap();
        if FileHeader::decode(&bytes).is_ok_and(|header| header.incarnation > 1) {
            disk.replace(&path, &vec![0; bytes.len()]);
        }
    }
    let rejected = start(disk.clone(), false).err().unwrap();
    assert_eq!(rejected.kind, StartErrorKind::Corrupt, "{}", rejected.message);
    let (mut node, report) = start(disk, true).unwrap();
    assert!(report_contains(&report, "leader epochs lost from the metadata log: 1"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 2);
    let (mut node, _) = start(node.disk.kill(3), false).unwrap();
    assert_eq!(produce(&mut node), 3);
}
