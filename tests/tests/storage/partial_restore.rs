//! Data directories of which a part is lost, or older than the rest: the start is refused, however often it is tried, until the
//! operator accepts the loss. Then partitions are written again, and what nobody knows any more is kept.

use corelog_replication::ids::{BrokerId, LeaderEpoch, PartitionEpoch, PartitionIndex};
use corelog_replication::metadata::{MetadataRecord, PartitionAssignment};
use corelog_shard::config::{BrokerConfig, MemoryBudget};
use corelog_shard::io::{Disk, Step};
use corelog_shard::recovery::StartReport;
use corelog_shard::shard::{StartError, StartErrorKind};
use corelog_shard::storage::journal::format::FileHeader;
use corelog_shard::types::{ConnectionId, Now};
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

const NOW: Now = Now { monotonic_us: 1_000_000, wall_ms: 1_700_000_000_000 };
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

/// The byte that an id repeats is the number of the topic.
fn create_topic(node: &mut Node, name: &str, topic_id: TopicId) {
    let broker = BrokerId(config().node_id);
    let partition = PartitionAssignment {
        index: PartitionIndex(0),
        replicas: vec![broker],
        leader: broker,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
    };
    node.propose(&[MetadataRecord::Topic { name: name.to_owned(), topic_id, partitions: vec![partition] }]);
    node.settle();
}

/// The offset that a record gets.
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
    let answer = response.responses.first().unwrap().partition_responses.first().unwrap();
    assert_eq!(answer.error_code, ErrorCode::NONE);
    answer.base_offset
}

fn await_reply(node: &mut Node, connection: ConnectionId) -> Vec<u8> {
    loop {
        match node.reply(connection) {
            Some(reply) => break reply,
            None => assert!(node.advance(), "no answer, and nothing is in flight"),
        }
    }
}

fn start(disk: FaultDisk, accept_loss: bool) -> Result<(Node, StartReport), StartError> {
    Node::start(disk, &config(), NOW, accept_loss).map_err(|(_, error)| error)
}

fn stop(mut node: Node) -> FaultDisk {
    node.stop();
    node.settle();
    assert!(node.has_stopped());
    node.disk.kill(2)
}

/// A start is refused again and again, each time on what the one before has left.
fn stays_refused(mut disk: FaultDisk, word: &str) -> FaultDisk {
    for _ in 0..12 {
        let Err((after, error)) = Node::start(disk, &config(), NOW, false) else { panic!("the start passes: {word}") };
        assert_eq!(error.kind, StartErrorKind::Damaged, "{}", error.message);
        assert!(error.message.contains(word), "{}", error.message);
        disk = after.kill(3);
    }
    disk
}

/// Puts the files of a folder back as they are in an older copy of the disk.
fn put_back(disk: &mut FaultDisk, older: &FaultDisk, folder: &str) {
    for path in disk.paths().into_iter().filter(|path| path.starts_with(folder)) {
        match older.bytes(&path) {
            Some(bytes) => disk.replace(&path, &bytes),
            None => disk.erase(&path),
        }
    }
}

fn says(report: &StartReport, words: &str) -> bool {
    report.lines.iter().any(|(_, line)| line.contains(words))
}

#[test]
fn older_metadata_are_refused_until_the_loss_is_accepted_and_no_records_go() {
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
    put_back(&mut disk, &older, "metadata/");
    let disk = stays_refused(disk, "acknowledged metadata is lost");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "moved 7 partition directories"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 1);
    let (node, _) = start(stop(node), false).unwrap();
    let strays: Vec<_> = node.disk.paths().into_iter().filter(|path| path.starts_with("topics/stray.")).collect();
    assert_eq!(strays.iter().filter(|path| path.ends_with("-0/00000000000000000000.log")).count(), 7, "{strays:?}");
}

#[test]
fn a_shard_that_is_older_than_the_last_clean_stop_is_refused() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    produce(&mut node);
    let older = stop(node);
    let (mut node, _) = start(older.clone(), false).unwrap();
    assert_eq!(produce(&mut node), 1);
    let mut disk = stop(node);
    put_back(&mut disk, &older, "shard-");
    let disk = stays_refused(disk, "is older than the rest of the data directory");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "is older than the rest"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 1, "the offset is given out again");
    let (mut node, _) = start(node.disk.kill(4), false).unwrap();
    assert_eq!(produce(&mut node), 2, "the loss was accepted once and for all");
}

#[test]
fn a_partition_whose_folder_is_gone_is_refused_and_then_begins_anew() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    create_topic(&mut node, "whole", TopicId([2; 16]));
    for number in 0..20 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
        assert_eq!(produce_to(&mut node, TopicId([2; 16]), &[2; 3_000]), number);
    }
    let mut disk = stop(node);
    disk.run(Step::RemoveDir { path: "topics/t-0".to_owned() }).unwrap();
    let disk = stays_refused(disk, "topics/t-0 is missing");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "now starts at offset 20"), "{:?}", report.lines);
    assert_eq!((produce(&mut node), produce_to(&mut node, TopicId([2; 16]), b"on")), (20, 20));
    let (mut node, _) = start(node.disk.restart(4), false).unwrap();
    assert_eq!(produce(&mut node), 21, "the loss was accepted once and for all");
    let (mut node, _) = start(stop(node), false).unwrap();
    assert_eq!(produce(&mut node), 22);
}

#[test]
fn a_partition_whose_last_segment_is_gone_is_refused_and_then_begins_anew() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    let mut disk = stop(node);
    let segment = "topics/t-0/00000000000000000000.log";
    disk.erase(segment);
    let disk = stays_refused(disk, &format!("{segment} is missing"));
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "now starts at offset 60"), "{:?}", report.lines);
    for number in 60..120 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    let (mut node, _) = start(stop(node), false).unwrap();
    assert_eq!(produce(&mut node), 120);
}

/// The bytes of all segments of a folder's partitions.
fn in_segments(disk: &FaultDisk, folder: &str) -> usize {
    let logs = disk.paths().into_iter().filter(|path| path.starts_with(folder) && path.ends_with(".log"));
    logs.map(|path| disk.bytes(&path).unwrap().len()).sum()
}

#[test]
fn segments_stay_when_all_that_says_what_is_in_them_is_lost() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    node.settle();
    let mut killed = node.disk.clone().kill(1);
    let mut stopped = stop(node);
    for disk in [&mut killed, &mut stopped] {
        disk.run(Step::RemoveDir { path: "shard-0".to_owned() }).unwrap();
    }
    // Of a clean stop a checkpoint has to be there.
    let refused = start(stopped, true).err().unwrap();
    assert!(refused.message.contains("--accept-loss does not help"), "{}", refused.message);
    let written = in_segments(&killed, "topics/");
    assert!(written > 0);
    let disk = stays_refused(killed, "shard-0");
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "moved 1 partition directories"), "{:?}", report.lines);
    produce(&mut node);
    assert_eq!(in_segments(&stop(node), "topics/stray."), written);
}

#[test]
fn an_older_superblock_removes_no_shard() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    produce(&mut node);
    let older = stop(node);
    let (mut node, _) = Node::start_with(older.clone(), &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
    assert_eq!(produce(&mut node), 1);
    let newest = stop(node);
    for parts in [&["superblock-"][..], &["superblock-", "metadata/"]] {
        let mut disk = newest.clone();
        parts.iter().for_each(|part| put_back(&mut disk, &older, part));
        for _ in 0..12 {
            let Err((after, error)) = Node::start(disk, &config(), NOW, true) else { panic!("the start passes") };
            assert!(error.message.contains("superblock is older"), "{}", error.message);
            disk = after.kill(3);
        }
        parts.iter().for_each(|part| put_back(&mut disk, &newest, part));
        let (mut node, _) = Node::start_with(disk, &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
        assert_eq!(produce(&mut node), 2);
    }
}

#[test]
fn what_is_no_partitions_stays_beside_the_topics() {
    let mut disk = FaultDisk::new(4096, 1);
    for path in ["topics", "topics/lost+found"] {
        disk.run(Step::CreateDir { path: path.to_owned(), is_new: true }).unwrap();
    }
    let (node, _) = start(disk, false).unwrap();
    let (mut node, _) = start(stop(node), false).unwrap();
    assert!(node.disk.list("topics").unwrap().iter().any(|entry| entry.name == "lost+found"));
}

#[test]
fn a_partition_without_records_moves_to_another_number_of_shards() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    // A checkpoint knows a part of the active segment by then.
    for number in 0..60 {
        assert_eq!(produce_to(&mut node, TOPIC, &[1; 3_000]), number);
    }
    node.settle();
    let connection = node.connect();
    let partitions = [DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = [DeleteRecordsTopic { name: "t", partitions: (&partitions).into() }];
    node.send(connection, 2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 60_000 });
    let reply = await_reply(&mut node, connection);
    let response: DeleteRecordsResponse<'_> = decode(ApiKey::DeleteRecords, 2, &reply);
    let answer = response.topics.first().unwrap().partitions.first().unwrap();
    assert_eq!((answer.error_code, answer.low_watermark), (ErrorCode::NONE, 60));
    node.settle();
    let disk = node.disk.kill(1);
    let (mut node, _) = Node::start_with(disk, &config(), NOW, false, 2).map_err(|(_, error)| error).unwrap();
    assert_eq!(produce(&mut node), 60);
}

#[test]
fn a_partition_is_written_again_after_a_leader_epoch_was_lost() {
    let (mut node, _) = start(FaultDisk::new(4096, 1), false).unwrap();
    create_topic(&mut node, "t", TOPIC);
    assert_eq!(produce(&mut node), 0);
    // A start that follows a kill raises the leader epochs, one that follows a clean stop does not.
    let (mut node, _) = start(node.disk.kill(1), false).unwrap();
    assert_eq!(produce(&mut node), 1);
    // Of the metadata log remains what the first incarnation wrote.
    let mut disk = stop(node);
    for path in disk.paths().into_iter().filter(|path| path.starts_with("metadata/journal-")) {
        let bytes = disk.bytes(&path).unwrap();
        if FileHeader::decode(&bytes).is_ok_and(|header| header.incarnation > 1) {
            disk.replace(&path, &vec![0; bytes.len()]);
        }
    }
    let refused = start(disk.clone(), false).err().unwrap();
    assert_eq!(refused.kind, StartErrorKind::Damaged, "{}", refused.message);
    let (mut node, report) = start(disk, true).unwrap();
    assert!(says(&report, "leader epochs lost from the metadata log: 1"), "{:?}", report.lines);
    assert_eq!(produce(&mut node), 2);
    let (mut node, _) = start(node.disk.kill(3), false).unwrap();
    assert_eq!(produce(&mut node), 3);
}
