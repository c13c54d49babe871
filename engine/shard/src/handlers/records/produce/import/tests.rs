//! Import tests.

use alloc::string::ToString;
use alloc::vec;

use corelog_base::types::{ConnectionId, LeaderEpoch};
use corelog_metadata::MetadataRecord;
use corelog_wire::api::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use corelog_wire::api::describe_configs::TOPIC_RESOURCE;
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use corelog_wire::api::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    SET_OPERATION,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use corelog_wire::api_key::ApiKey;
use corelog_wire::ids::TopicId;
use corelog_wire::mirror::STATE_CONFIG;
use corelog_wire::record_batch::import::{ACKS_IMPORT, ACTIVE_CONFIG, prepare};
use corelog_wire::record_batch::{
    BatchBuilder, ControlType, NewRecord, end_transaction_marker, set_base_offset, set_leader_epoch,
};

use super::*;
use crate::server::testing::{TestBroker, batch, decode};

const CLIENT: ConnectionId = ConnectionId(1);
const NONE: ErrorCode = ErrorCode::NONE;

fn migrating(configs: &[(&str, &str)]) -> (TestBroker, TopicId) {
    let mut host = TestBroker::new();
    let topic = host.create_topic("t", 1, &[configs, &[(ACTIVE_CONFIG, "true")]].concat());
    host.open(CLIENT.0);
    (host, topic)
}

fn cut_over(host: &mut TestBroker, topic_id: TopicId) {
    host.propose(&[MetadataRecord::TopicConfig { topic_id, key: ACTIVE_CONFIG.to_string(), value: None }]);
    host.apply_metadata();
}

/// Returns a source batch of two old records.
fn source(offset: i64, builder: BatchBuilder) -> Vec<u8> {
    let mut builder = builder.base_offset(offset).leader_epoch(17);
    (0..2).for_each(|_| builder.append(&NewRecord { timestamp: 5, key: None, value: Some(&[7; 100]), headers: &[] }));
    builder.build()
}

fn plain(offset: i64) -> Vec<u8> {
    source(offset, BatchBuilder::new())
}

fn transactional(offset: i64, producer_id: i64) -> Vec<u8> {
    source(offset, BatchBuilder::new().producer(producer_id, 0, 0).transactional(true))
}

fn marker(offset: i64, producer_id: i64, outcome: ControlType) -> Vec<u8> {
    let mut bytes = end_transaction_marker(outcome, producer_id, 0, 3, 5);
    set_base_offset(&mut bytes, offset);
    bytes
}

fn encode(from: i64, log_start: i64, sources: &[Vec<u8>]) -> Vec<u8> {
    let mut records = ImportHeader { epoch: 0, from, log_start }.to_bytes().to_vec();
    for batch in batches(&sources.concat()).flatten() {
        records.extend_from_slice(&prepare(&batch, 0, 0));
        records.extend_from_slice(batch.payload());
    }
    records
}

fn send(host: &mut TestBroker, acks: i16, records: &[u8]) {
    let partitions = [PartitionProduceData { index: 0, records: Some(records) }];
    let topics = [TopicProduceData { name: "t", partition_data: (&partitions).into(), ..Default::default() }];
    let request = ProduceRequest { acks, timeout_ms: 30_000, topic_data: (&topics).into(), transactional_id: None };
    host.send(CLIENT, 12, &request);
}

/// Returns the error and base offset.
fn response(host: &mut TestBroker) -> (ErrorCode, i64) {
    host.commit();
    let reply = host.reply(CLIENT);
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, 12, &reply);
    let partition = response.responses.first().unwrap().partition_responses.first().unwrap();
    (partition.error_code, partition.base_offset)
}

fn produce(host: &mut TestBroker, acks: i16, records: &[u8]) -> (ErrorCode, i64) {
    send(host, acks, records);
    response(host)
}

fn import(host: &mut TestBroker, from: i64, log_start: i64, sources: &[Vec<u8>]) -> (ErrorCode, i64) {
    produce(host, ACKS_IMPORT, &encode(from, log_start, sources))
}

/// Returns the log start offset, last stable offset, base offsets and first offsets of aborted transactions.
fn read_committed(host: &mut TestBroker, fetch_offset: i64) -> (i64, i64, Vec<i64>, Vec<i64>) {
    let partitions = [FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = [FetchTopic { topic: "t", partitions: (&partitions).into(), ..Default::default() }];
    host.send(CLIENT, 12, &FetchRequest { isolation_level: 1, topics: (&topics).into(), ..Default::default() });
    host.commit();
    let reply = host.reply(CLIENT);
    let response: FetchResponse<'_> = decode(ApiKey::Fetch, 12, &reply);
    let data = response.responses.first().unwrap().partitions.first().unwrap();
    assert_eq!(data.error_code, NONE);
    let records = data.records.unwrap().pieces().collect::<Vec<_>>().concat();
    let offsets = batches(&records).map(|batch| batch.unwrap().base_offset()).collect();
    let aborted = data.aborted_transactions.unwrap_or_default().iter().map(|it| it.first_offset).collect();
    (data.log_start_offset, data.last_stable_offset, offsets, aborted)
}

fn abort(host: &mut TestBroker, producer_id: i64) -> ErrorCode {
    let topics = [WritableTxnMarkerTopic { name: "t", partition_indexes: (&[0]).into() }];
    let markers = [WritableTxnMarker { producer_id, topics: (&topics).into(), ..Default::default() }];
    host.send(CLIENT, 1, &WriteTxnMarkersRequest { markers: (&markers).into() });
    host.commit();
    let reply = host.reply(CLIENT);
    let response: WriteTxnMarkersResponse<'_> = decode(ApiKey::WriteTxnMarkers, 1, &reply);
    response.markers.first().unwrap().topics.first().unwrap().partitions.first().unwrap().error_code
}

/// Gives the topic a mirror state, and makes it read-only.
fn set_state(host: &mut TestBroker, state: &str) -> ErrorCode {
    set_config(host, STATE_CONFIG, state)
}

fn set_config(host: &mut TestBroker, name: &str, value: &str) -> ErrorCode {
    let configs = [(name, value), (ACTIVE_CONFIG, "true")].map(|(name, value)| AlterableConfig {
        name,
        config_operation: SET_OPERATION,
        value: Some(value),
    });
    let resources =
        [AlterConfigsResource { resource_type: TOPIC_RESOURCE, resource_name: "t", configs: (&configs).into() }];
    host.send(CLIENT, 1, &IncrementalAlterConfigsRequest { resources: (&resources).into(), validate_only: false });
    host.apply_metadata();
    host.commit();
    let reply = host.reply(CLIENT);
    let response: IncrementalAlterConfigsResponse<'_> = decode(ApiKey::IncrementalAlterConfigs, 1, &reply);
    response.responses.first().unwrap().error_code
}

/// Imports a batch with its producer id unchanged.
fn import_in(host: &mut TestBroker, epoch: u32, leader_epoch: i32, mut batch: Vec<u8>) -> (ErrorCode, i64) {
    set_leader_epoch(&mut batch, leader_epoch);
    produce(host, ACKS_IMPORT, &[ImportHeader { epoch, from: 0, log_start: 0 }.to_bytes(), batch].concat())
}

#[test]
fn mirror_epoch_fences_imports_and_states() {
    let (mut host, _) = migrating(&[]);
    assert_eq!(set_state(&mut host, "2:following:0"), NONE);
    for epoch in [0, 1, 3] {
        assert_eq!(import_in(&mut host, epoch, 0, plain(0)).0, ErrorCode::POLICY_VIOLATION);
    }
    for (state, expected) in [
        ("2:following:0", NONE),
        ("2:fencing:0", ErrorCode::INVALID_UPDATE_VERSION),
        ("0:following:0", ErrorCode::INVALID_UPDATE_VERSION),
        ("3:truncating:0:0", ErrorCode::INVALID_CONFIG),
        ("3", ErrorCode::INVALID_CONFIG),
    ] {
        assert_eq!(set_state(&mut host, state), expected, "{state}");
    }
    assert_eq!(set_config(&mut host, "corelog.mirror.state.1", "2:following:0:7"), ErrorCode::INVALID_UPDATE_VERSION);
    assert_eq!(import_in(&mut host, 2, 0, plain(0)), (NONE, 2));
}

#[test]
fn fail_back_truncates_once_and_reopens_transactions() {
    let (mut host, _) = migrating(&[]);
    let sources = [plain(0), transactional(2, 1), marker(4, 1, ControlType::Commit), plain(5)];
    assert_eq!(import(&mut host, 0, 0, &sources), (NONE, 7));
    assert_eq!(set_state(&mut host, "1:saving:0:4"), NONE);
    assert_eq!(set_state(&mut host, "2:truncating:0:4:4"), ErrorCode::INVALID_CONFIG);
    assert_eq!(set_state(&mut host, "2:truncating:0:4"), NONE);

    // A coordinator's marker changes nothing, and an imported one needs an open transaction or an imported id.
    let producer = IMPORTED_PRODUCER_BIT + 1;
    assert_eq!(abort(&mut host, producer), NONE);
    assert_eq!(read_committed(&mut host, 0), (0, 2, vec![0], vec![]));
    assert_eq!(import_in(&mut host, 2, 1, marker(4, 1, ControlType::Abort)).0, ErrorCode::INVALID_RECORD);
    assert_eq!(import_in(&mut host, 2, 1, marker(4, producer, ControlType::Abort)), (NONE, 5));

    assert_eq!(set_state(&mut host, "2:truncating:0:4"), NONE, "a retry");
    assert_eq!(set_state(&mut host, "1:truncating:0:0"), ErrorCode::INVALID_UPDATE_VERSION);
    for _ in 0..2 {
        // The log continues in a new segment, and a response from disk ends with its segment.
        assert_eq!(read_committed(&mut host, 0), (0, 5, vec![0, 2], vec![2]));
        assert_eq!(read_committed(&mut host, 4).2, [4]);
        host.restart();
        host.open(CLIENT.0);
    }
}

#[test]
fn fail_back_empties_a_log_that_starts_beyond_the_fork() {
    let (mut host, _) = migrating(&[]);
    for _ in 0..2 {
        assert_eq!(import(&mut host, 0, 10, &[plain(10)]), (NONE, 12));
    }
    assert_eq!(set_state(&mut host, "1:saving:0:4"), NONE);
    for (state, end) in [("2:truncating:0:4", 4), ("3:truncating:0:0", 0)] {
        assert_eq!(set_state(&mut host, state), NONE);
        assert_eq!(read_committed(&mut host, end), (end, end, vec![], vec![]));
    }
}

#[test]
fn keeps_offsets_and_responds_once_durable() {
    let (mut host, _) = migrating(&[("max.message.bytes", "100"), ("message.timestamp.type", "LogAppendTime")]);
    send(&mut host, ACKS_IMPORT, &encode(0, 0, &[plain(0), plain(10)]));
    assert_eq!(host.try_reply(CLIENT), None);
    assert_eq!(response(&mut host), (NONE, 12));
    assert_eq!(import(&mut host, 0, 0, &[plain(0), plain(10), plain(12)]), (NONE, 14), "a retry");
    assert_eq!(import(&mut host, 15, 0, &[plain(20)]), (NONE, 14), "offset 14 would be skipped");
    assert_eq!(import(&mut host, 0, 0, &[plain(13)]).0, ErrorCode::INVALID_RECORD, "the logs have diverged");
    assert_eq!(read_committed(&mut host, 0), (0, 14, vec![0, 10, 12], vec![]));
}

#[test]
fn only_imports_change_the_log_until_cutover() {
    let (mut host, topic) = migrating(&[("retention.ms", "1")]);
    assert_eq!(import(&mut host, 0, 0, &[transactional(0, 0)]), (NONE, 2));
    assert_eq!(produce(&mut host, -1, &batch(&["a"])).0, ErrorCode::POLICY_VIOLATION);
    assert_eq!((abort(&mut host, 0), abort(&mut host, IMPORTED_PRODUCER_BIT)), (NONE, ErrorCode::POLICY_VIOLATION));
    let partitions = [DeleteRecordsPartition { partition_index: 0, offset: 1 }];
    let topics = [DeleteRecordsTopic { name: "t", partitions: (&partitions).into() }];
    let reply = host.round_trip(CLIENT, 2, &DeleteRecordsRequest { topics: (&topics).into(), timeout_ms: 1_000 });
    let deleted: DeleteRecordsResponse<'_> = decode(ApiKey::DeleteRecords, 2, &reply);
    assert_eq!(deleted.topics.first().unwrap().partitions.first().unwrap().error_code, ErrorCode::POLICY_VIOLATION);
    host.advance_ms(310_000);
    host.commit();
    assert_eq!(import(&mut host, 2, 0, &[marker(2, 0, ControlType::Commit)]), (NONE, 3));
    assert_eq!(read_committed(&mut host, 0), (0, 3, vec![0, 2], vec![]), "retention is suspended");

    cut_over(&mut host, topic);
    assert_eq!(import(&mut host, 3, 0, &[plain(3)]).0, ErrorCode::POLICY_VIOLATION);
    // The imported batch had the same producer id, epoch and sequences.
    assert_eq!(produce(&mut host, -1, &source(0, BatchBuilder::new().producer(0, 0, 0))), (NONE, 3));
}

#[test]
fn transactions_survive_a_restart() {
    let (mut host, _) = migrating(&[]);
    let commit = marker(6, 1, ControlType::Commit);
    let abort = marker(7, 2, ControlType::Abort);
    let sources = [transactional(0, 1), transactional(2, 2), plain(4), commit, abort, transactional(8, 3)];
    assert_eq!(import(&mut host, 0, 0, &sources), (NONE, 10));
    for _ in 0..2 {
        assert_eq!(read_committed(&mut host, 0), (0, 8, vec![0, 2, 4, 6, 7], vec![2]));
        host.restart();
        host.open(CLIENT.0);
    }
}

#[test]
fn follows_the_log_start_offset() {
    const FAR: i64 = 1 << 40;
    let (mut host, _) = migrating(&[]);
    // The source starts within its first batch.
    assert_eq!(import(&mut host, 0, FAR + 1, &[transactional(FAR, 1)]), (NONE, FAR + 2));
    assert_eq!(import(&mut host, FAR + 2, FAR + 1, &[]), (NONE, FAR + 2));
    assert_eq!(read_committed(&mut host, FAR + 1), (FAR + 1, FAR + 1, vec![], vec![]));
    // Retention has deleted the marker.
    assert_eq!(import(&mut host, FAR + 2, FAR + 9, &[plain(FAR + 9)]), (NONE, FAR + 11));
    assert_eq!(import(&mut host, FAR + 11, FAR + 9, &[]), (NONE, FAR + 11));
    assert_eq!(read_committed(&mut host, FAR + 9), (FAR + 9, FAR + 11, vec![FAR + 9], vec![]));
    // Retention has deleted everything.
    for _ in 0..2 {
        assert_eq!(import(&mut host, FAR + 11, 2 * FAR, &[]), (NONE, 2 * FAR));
    }
    host.restart();
    host.open(CLIENT.0);
    assert_eq!(read_committed(&mut host, 2 * FAR), (2 * FAR, 2 * FAR, vec![], vec![]));
}

#[test]
fn short_gap_ends_the_transaction_whose_marker_is_deleted() {
    for continued in [1, 2] {
        let (mut host, _) = migrating(&[]);
        assert_eq!(import(&mut host, 0, 0, &[transactional(0, 1), transactional(2, 2)]), (NONE, 4));
        assert_eq!(import(&mut host, 4, 5, &[plain(5)]).0, ErrorCode::INVALID_RECORD, "either may have ended");
        assert_eq!(import(&mut host, 4, 5, &[plain(5), marker(7, continued, ControlType::Commit)]), (NONE, 8));
        assert_eq!(import(&mut host, 8, 5, &[]), (NONE, 8));
        assert_eq!(read_committed(&mut host, 5), (5, 8, vec![5, 7], vec![]));
    }
}

#[test]
fn leader_epoch_starts_before_a_gap() {
    let (mut host, topic) = migrating(&[]);
    assert_eq!(import(&mut host, 0, 0, &[plain(0)]), (NONE, 2));
    let id = host.partition(topic, 0);
    host.logs().set_leader_epoch(id, LeaderEpoch(1));
    let mut records = encode(2, 0, &[plain(10)]);
    set_leader_epoch(&mut records[16..], 1);
    assert_eq!(produce(&mut host, ACKS_IMPORT, &records), (NONE, 12));
    assert_eq!(host.logs().partition(id).epochs().epoch_at(Offset(2)), Some(LeaderEpoch(1)));
}

#[test]
fn resumes_after_back_pressure() {
    let mut host = TestBroker::with(|config| config.memory.tail = 1_400_000);
    host.create_topic("t", 1, &[(ACTIVE_CONFIG, "true")]);
    host.open(CLIENT.0);
    let sources: Vec<_> = (0..20_000).map(|number| plain(2 * number)).collect();
    assert_eq!(import(&mut host, 0, 0, &sources), (NONE, 40_000));
    assert_eq!(host.logs().iter().map(|log| log.size_bytes()).sum::<u64>(), sources.concat().len() as u64);
}

#[test]
fn rejects_invalid_input() {
    let (mut host, _) = migrating(&[]);
    let changed = |change: fn(&mut Vec<u8>)| {
        let mut records = encode(0, 0, &[plain(0)]);
        change(&mut records);
        records
    };
    let unprepared = [encode(0, 0, &[]), source(0, BatchBuilder::new().producer(5, 0, 0))].concat();
    let mut native_producer = unprepared.clone();
    set_leader_epoch(&mut native_producer[16..], 0);
    for (records, expected) in [
        (vec![0; 15], ErrorCode::INVALID_RECORD),
        (changed(|records| records.truncate(100)), ErrorCode::INVALID_RECORD),
        (changed(|records| records[16 + 16] = 1), ErrorCode::INVALID_RECORD),
        (changed(|records| records[100] ^= 1), ErrorCode::CORRUPT_MESSAGE),
        (encode(0, 0, &[plain(-5)]), ErrorCode::INVALID_RECORD),
        (encode(0, 0, &[plain(OFFSET_MAX.0)]), ErrorCode::INVALID_RECORD),
        (encode(0, i64::MAX, &[]), ErrorCode::INVALID_RECORD),
        (unprepared, ErrorCode::FENCED_LEADER_EPOCH),
        (native_producer, ErrorCode::INVALID_RECORD),
    ] {
        assert_eq!(produce(&mut host, ACKS_IMPORT, &records).0, expected);
    }
    assert_eq!(import(&mut host, i64::MIN, i64::MIN, &[]), (NONE, 0));
}

#[test]
fn needs_cluster_action() {
    use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
    let mut host = TestBroker::with(|config| {
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
    });
    host.create_topic("t", 1, &[(ACTIVE_CONFIG, "true")]);
    host.open(CLIENT.0);
    for (resource_type, name, operation, expected) in [
        (ResourceType::Topic, "t", AclOperation::All, ErrorCode::CLUSTER_AUTHORIZATION_FAILED),
        (ResourceType::Cluster, "kafka-cluster", AclOperation::ClusterAction, NONE),
    ] {
        let name = name.into();
        let principal = "User:ANONYMOUS".into();
        let from = "*".into();
        let pattern_type = PatternType::Literal;
        let permission = Permission::Allow;
        let acl = AclBinding { resource_type, pattern_type, name, principal, host: from, operation, permission };
        host.propose(&[MetadataRecord::Acl(acl.into())]);
        host.apply_metadata();
        assert_eq!(import(&mut host, 0, 0, &[plain(0)]).0, expected);
        assert_eq!(set_state(&mut host, "0:saving:0:0"), NONE);
        assert_eq!(set_state(&mut host, "1:truncating:0:0"), expected);
    }
}
