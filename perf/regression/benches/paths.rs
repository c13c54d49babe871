//! Instruction and allocation benchmarks of the broker's hot paths; run by `perf/regression/run counts`.
//!
//! Function names are the keys of the baseline. Setup is not counted, and each function returns its inputs so that
//! dropping them is not counted either.

#![expect(missing_docs, reason = "the gungraun macros generate public items")]

mod cold_read;

use bytes::Bytes;
use cold_read::ColdRead;
use corelog_base::config::TopicConfig;
use corelog_base::types::ConnectionId;
use corelog_metadata::ids::{BrokerId, LeaderEpoch, PartitionIndex};
use corelog_metadata::{MetadataRecord, PartitionAssignment};
use corelog_regression::broker::{Broker, START, frame, logs, request_event};
use corelog_regression::cluster::Cluster;
use corelog_shard::shard::Event;
use corelog_storage::{LogStore, PartitionId, Reserve};
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::api::create_topics::{CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest};
use corelog_wire::api::end_txn::{EndTxnRequest, EndTxnResponse};
use corelog_wire::api::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse, PartitionData,
};
use corelog_wire::api::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse, TRANSACTION_KEY};
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use corelog_wire::api::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetCommitResponse,
};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::encoder::Segments;
use corelog_wire::error_code::ErrorCode;
use corelog_wire::frame::encode_response;
use corelog_wire::header::{RequestHeader, ResponseHeader};
use corelog_wire::ids::TopicId;
use corelog_wire::message::Message;
use corelog_wire::primitives::Records;
use corelog_wire::record_batch::{BatchBuilder, NewRecord, ProduceRules, RecordBatch, Validated, validate};
use gungraun::{Callgrind, Dhat, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main};

const TOPIC: TopicId = TopicId([5; 16]);
const PARTITIONS: i32 = 100;
const PRODUCE_VERSION: i16 = 13;
const FETCH_VERSION: i16 = 17;
const OFFSET_COMMIT_VERSION: i16 = 9;
const JOIN_GROUP_VERSION: i16 = 9;
/// The version of InitProducerId and EndTxn.
const TRANSACTION_VERSION: i16 = 5;
/// Names topics, and adds partitions to transactions (KIP-890).
const NAMED_PRODUCE_VERSION: i16 = 12;

/// Fixes glibc's adaptive thresholds, so that the instruction counts of `calloc`, `memcpy` and `memset` do not depend
/// on allocation history or CPU cache sizes.
const TUNABLES: &str = "glibc.malloc.mmap_threshold=131072:glibc.cpu.x86_rep_movsb_threshold=1073741824:\
                        glibc.cpu.x86_rep_stosb_threshold=1073741824";

/// Default of `group.initial.rebalance.delay.ms`.
const REBALANCE_DELAY_MS: u64 = 3_000;

/// Builds a batch of 200-byte records.
fn batch(records: usize) -> Vec<u8> {
    batch_with(BatchBuilder::new(), records)
}

fn batch_with(mut builder: BatchBuilder, records: usize) -> Vec<u8> {
    for _ in 0..records {
        builder.append(&NewRecord { timestamp: START.wall_ms, key: None, value: Some(&[7; 200]), headers: &[] });
    }
    builder.build()
}

fn rules() -> ProduceRules {
    ProduceRules { now_ms: START.wall_ms, ..ProduceRules::default() }
}

fn produce_frame(partitions: std::ops::Range<i32>, records: usize) -> Bytes {
    let batch = batch(records);
    let data: Vec<_> = partitions.map(|index| PartitionProduceData { index, records: Some(&batch) }).collect();
    let topics = [TopicProduceData { topic_id: TOPIC, partition_data: (&data).into(), ..Default::default() }];
    let request = ProduceRequest { acks: -1, timeout_ms: 60_000, topic_data: (&topics).into(), ..Default::default() };
    frame(PRODUCE_VERSION, &request)
}

fn named_produce_frame(index: i32, batch: &[u8], transactional_id: Option<&str>) -> Bytes {
    let data = [PartitionProduceData { index, records: Some(batch) }];
    let topics = [TopicProduceData { name: "hot", partition_data: (&data).into(), ..Default::default() }];
    let request = ProduceRequest { transactional_id, acks: -1, timeout_ms: 60_000, topic_data: (&topics).into() };
    frame(NAMED_PRODUCE_VERSION, &request)
}

fn fetch_frame(partitions: i32, bytes_max: i32) -> Bytes {
    let wanted = |partition| FetchPartition { partition, partition_max_bytes: bytes_max, ..Default::default() };
    let partitions: Vec<_> = (0..partitions).map(wanted).collect();
    let topics = [FetchTopic { topic_id: TOPIC, partitions: (&partitions).into(), ..Default::default() }];
    frame(
        FETCH_VERSION,
        &FetchRequest {
            min_bytes: 1,
            max_bytes: bytes_max,
            topics: (&topics).into(),
            max_wait_ms: 500,
            ..Default::default()
        },
    )
}

/// A broker with a topic of [`PARTITIONS`] partitions.
fn broker() -> Broker {
    broker_with(&[])
}

fn broker_with(settings: &[(&str, &str)]) -> Broker {
    let mut broker =
        Broker::start(&[&[("offsets.topic.num.partitions", "1"), ("num.partitions", "1")], settings].concat());
    let partition = |index| PartitionAssignment::new(PartitionIndex(index), &[BrokerId(1)]);
    let partitions = (0..PARTITIONS).map(partition).collect();
    broker.propose(&[MetadataRecord::Topic { name: "hot".to_owned(), topic_id: TOPIC, partitions }]);
    broker
}

/// Decodes a response frame.
fn decode<'a, M: Message<'a>>(api: ApiKey, version: i16, reply: &'a [u8]) -> M {
    let mut decoder = Decoder::new(&reply[4..]);
    ResponseHeader::decode(&mut decoder, api, version).expect("valid header");
    M::decode(&mut decoder, version).expect("valid response")
}

/// Asserts the number of responses, and that none has an error code.
fn check(broker: &mut Broker, responses: usize, errors: impl Fn(&[u8]) -> Vec<ErrorCode>) {
    let replies = broker.take_replies();
    assert_eq!(replies.len(), responses);
    for (_, reply) in replies {
        let errors = errors(&reply);
        assert!(!errors.is_empty() && errors.iter().all(|error| error.is_none()), "{errors:?}");
    }
}

#[library_benchmark]
#[bench::of_100_partitions(args = (0..PARTITIONS, 1), setup = produce_frame)]
fn decode_produce(frame: Bytes) -> (Bytes, usize) {
    let mut decoder = Decoder::new(&frame);
    let header = RequestHeader::decode(&mut decoder).expect("valid header");
    let request = ProduceRequest::decode(&mut decoder, header.request_api_version).expect("valid request");
    let partitions = request.topic_data.iter().flat_map(|topic| topic.partition_data);
    let bytes = partitions.map(|partition| partition.records.map_or(0, <[u8]>::len)).sum();
    (frame, bytes)
}

#[library_benchmark]
#[bench::of_100_partitions(args = (PARTITIONS, 1 << 20), setup = fetch_frame)]
fn decode_fetch(frame: Bytes) -> (Bytes, i64) {
    let mut decoder = Decoder::new(&frame);
    let header = RequestHeader::decode(&mut decoder).expect("valid header");
    let request = FetchRequest::decode(&mut decoder, header.request_api_version).expect("valid request");
    let partitions = request.topics.iter().flat_map(|topic| topic.partitions);
    let offsets = partitions.map(|partition| partition.fetch_offset).sum();
    (frame, offsets)
}

#[library_benchmark]
#[bench::of_100_partitions(args = (1_000), setup = segment)]
fn encode(records: Vec<Bytes>) -> Segments {
    let partition = |partition_index| PartitionData {
        partition_index,
        high_watermark: 1_000_000,
        records: Some(Records::Segments(&records)),
        ..Default::default()
    };
    let partitions: Vec<_> = (0..PARTITIONS).map(partition).collect();
    let topics = [FetchableTopicResponse { topic_id: TOPIC, partitions: (&partitions).into(), ..Default::default() }];
    let response = FetchResponse { responses: (&topics).into(), ..Default::default() };
    encode_response(1, ApiKey::Fetch, FETCH_VERSION, &response).expect("valid response")
}

fn segment(bytes: usize) -> Vec<Bytes> {
    vec![Bytes::from(vec![7; bytes])]
}

#[library_benchmark]
#[bench::of_300_records(args = (300), setup = batch)]
fn validate_batch(records: Vec<u8>) -> (Vec<u8>, Validated) {
    let (_, validated) = validate(&records, &rules()).expect("valid batch");
    (records, validated)
}

#[library_benchmark]
#[bench::of_100_batches(args = (100, 10), setup = validated)]
fn append((mut logs, id, records, validated, batches): Appending) -> Appending {
    let (batch, _) = RecordBatch::split_from(&records).expect("valid batch");
    for _ in 0..batches {
        logs.append(START, id, &batch, &validated, Reserve::Denied).expect("append succeeds");
    }
    (logs, id, records, validated, batches)
}

/// Log store, partition, batch, validation result and number of appends.
type Appending = (LogStore, PartitionId, Vec<u8>, Validated, usize);

// Batches of 63 kB are written from the tail cache without a copy.
#[library_benchmark]
#[bench::of_10_batches(args = (10, 300), setup = validated)]
fn append_large((mut logs, id, records, validated, batches): Appending) -> Appending {
    let (batch, _) = RecordBatch::split_from(&records).expect("valid batch");
    for _ in 0..batches {
        logs.append(START, id, &batch, &validated, Reserve::Denied).expect("append succeeds");
    }
    (logs, id, records, validated, batches)
}

fn validated(batches: usize, records: usize) -> Appending {
    let mut logs = logs();
    let id = logs.create(TOPIC, "hot", 0, LeaderEpoch(0), TopicConfig::default());
    let records = batch(records);
    let (_, validated) = validate(&records, &rules()).expect("valid batch");
    (logs, id, records, validated, batches)
}

// Measures from the end of the iteration that received the requests until their responses.
#[library_benchmark]
#[bench::of_100_requests(args = (100), setup = produced, teardown = all_are_acknowledged)]
fn group_commit(mut broker: Broker) -> Broker {
    broker.finish();
    broker
}

fn produced(requests: i32) -> Broker {
    let mut broker = broker();
    let request = |partition| {
        let frame = produce_frame(partition..partition + 1, 10);
        Event::Frame { connection: broker.connect(), frame }
    };
    let requests = (0..requests).map(request).collect();
    broker.handle_events(requests);
    broker
}

// Measures whole requests of 2 kB. The next benchmark must stay within 3% of this one.
#[library_benchmark]
#[bench::of_100_requests(args = (0), setup = before_produce, teardown = all_are_acknowledged)]
fn produce((mut broker, requests): (Broker, Vec<Event>)) -> Broker {
    broker.serve(requests);
    broker
}

#[library_benchmark]
#[bench::of_100_requests(args = (10_000), setup = before_produce, teardown = all_are_acknowledged)]
fn produce_with_acls((mut broker, requests): (Broker, Vec<Event>)) -> Broker {
    broker.serve(requests);
    broker
}

/// Returns a broker that has already served the same requests once. Without ACLs it has no authorizer.
fn before_produce(acls: usize) -> (Broker, Vec<Event>) {
    let class = if acls > 0 { "org.apache.kafka.metadata.authorizer.StandardAuthorizer" } else { "" };
    let mut broker = broker_with(&[("authorizer.class.name", class)]);
    let acl = |number: usize| AclBinding {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::VALUES[number % 2],
        name: if number % 4 < 2 { "hot".to_owned() } else { format!("hot-{number}") },
        principal: if number == 0 { "User:ANONYMOUS".to_owned() } else { format!("User:{number}") },
        host: "127.0.0.0/8".to_owned(),
        operation: AclOperation::Write,
        permission: Permission::Allow,
    };
    let records: Vec<_> = (0..acls).map(|number| MetadataRecord::Acl(acl(number).into())).collect();
    records.chunks(1_000).for_each(|records| broker.propose(records));
    // Otherwise glibc merges the freed blocks during the measurement.
    drop(records);
    let connections: Vec<_> = (0..PARTITIONS).map(|_| broker.connect()).collect();
    let request = |(index, connection): (i32, &ConnectionId)| Event::Frame {
        connection: *connection,
        frame: produce_frame(index..index + 1, 10),
    };
    let requests = || (0..).zip(&connections).map(request).collect();
    broker.serve(requests());
    broker.take_replies();
    (broker, requests())
}

fn all_are_acknowledged(mut broker: Broker) {
    check(&mut broker, 100, |reply| produce_errors(PRODUCE_VERSION, reply));
}

fn produce_errors(version: i16, reply: &[u8]) -> Vec<ErrorCode> {
    let response: ProduceResponse<'_> = decode(ApiKey::Produce, version, reply);
    response.responses.iter().flat_map(|topic| topic.partition_responses).map(|it| it.error_code).collect()
}

// Measures requests of one record, five per connection, among 1,000 idle connections.
#[library_benchmark]
#[bench::of_100_requests(setup = before_small_requests, teardown = all_are_acknowledged)]
fn produce_small((mut broker, requests): (Broker, Vec<Event>)) -> Broker {
    broker.serve(requests);
    broker
}

fn before_small_requests() -> (Broker, Vec<Event>) {
    let mut broker = broker();
    let connections: Vec<_> = (0..1_020).map(|_| broker.connect()).collect();
    let request = |index: usize| Event::Frame { connection: connections[index / 5], frame: produce_frame(0..1, 1) };
    broker.serve((0..100).map(request).collect());
    broker.take_replies();
    (broker, (0..100).map(request).collect())
}

// Measures one Produce request that ends 100 long polls.
#[library_benchmark]
#[bench::to_100_consumers(setup = before_fan_out, teardown = all_are_woken)]
fn fan_out((mut broker, request): (Broker, Vec<Event>)) -> Broker {
    broker.serve(request);
    broker
}

fn before_fan_out() -> (Broker, Vec<Event>) {
    let mut broker = broker();
    let polls =
        (0..100).map(|_| Event::Frame { connection: broker.connect(), frame: fetch_frame(1, 1 << 20) }).collect();
    broker.serve(polls);
    assert!(broker.take_replies().is_empty());
    let request = Event::Frame { connection: broker.connect(), frame: produce_frame(0..1, 10) };
    (broker, vec![request])
}

fn all_are_woken(mut broker: Broker) {
    let replies = broker.take_replies();
    assert_eq!(produce_errors(PRODUCE_VERSION, &replies[0].1), [ErrorCode::NONE]);
    assert_eq!(replies[1..].iter().filter(|(_, reply)| reply.len() > batch(10).len()).count(), 100);
}

// Measures the leader from 100 requests of 2 kB until it has committed them and sent them to its follower.
#[library_benchmark]
#[bench::of_100_requests(setup = before_leader_send, teardown = all_are_replicated)]
fn leader_send(mut cluster: Cluster) -> Cluster {
    cluster.run_node(1);
    cluster
}

// Measures the follower from the arrival of those batches until it has acknowledged them.
#[library_benchmark]
#[bench::of_100_batches(setup = before_follower_append, teardown = all_are_replicated)]
fn follower_append(mut cluster: Cluster) -> Cluster {
    cluster.run_node(2);
    cluster
}

// Measures the leader from that acknowledgement until its responses.
#[library_benchmark]
#[bench::of_100_requests(setup = before_leader_commit, teardown = all_are_replicated)]
fn leader_commit(mut cluster: Cluster) -> Cluster {
    cluster.run_node(1);
    cluster
}

/// Returns a cluster that has replicated the queued requests once before.
fn before_leader_send() -> Cluster {
    let mut cluster = Cluster::start();
    let assignment = |partition_index| CreatableReplicaAssignment { partition_index, broker_ids: (&[1, 2]).into() };
    let assignments: Vec<_> = (0..PARTITIONS).map(assignment).collect();
    let topics = [CreatableTopic {
        name: "hot",
        num_partitions: -1,
        replication_factor: -1,
        assignments: (&assignments).into(),
        ..Default::default()
    }];
    let connections: Vec<_> = (0..PARTITIONS).map(|_| cluster.connect()).collect();
    let request = CreateTopicsRequest { topics: (&topics).into(), timeout_ms: 30_000, validate_only: false };
    cluster.send(connections[0], frame(7, &request));
    cluster.await_responses(1);
    let send = |cluster: &mut Cluster| {
        for (index, connection) in (0..).zip(&connections) {
            cluster.send(*connection, named_produce_frame(index, &batch(10), None));
        }
    };
    send(&mut cluster);
    cluster.await_responses(100);
    send(&mut cluster);
    cluster
}

fn before_follower_append() -> Cluster {
    let mut cluster = before_leader_send();
    cluster.run_node(1);
    assert!(cluster.transfer() > 100 * batch(10).len(), "the leader sends all batches at once");
    cluster
}

fn before_leader_commit() -> Cluster {
    let mut cluster = before_follower_append();
    cluster.run_node(2);
    assert!(cluster.transfer() > 0, "the follower acknowledges at once");
    cluster
}

fn all_are_replicated(mut cluster: Cluster) {
    for reply in cluster.await_responses(100) {
        assert_eq!(produce_errors(NAMED_PRODUCE_VERSION, &reply), [ErrorCode::NONE]);
    }
}

// Measures 100 concurrent transactions of one batch each, including their markers.
#[library_benchmark]
#[bench::of_100_producers(setup = before_transactions, teardown = all_have_committed)]
fn transaction((mut broker, requests): (Broker, Vec<Event>)) -> Broker {
    broker.serve(requests);
    broker
}

fn before_transactions() -> (Broker, Vec<Event>) {
    let mut broker = broker_with(&[("transaction.state.log.num.partitions", "1")]);
    let find = FindCoordinatorRequest { key: "t", key_type: TRANSACTION_KEY, ..Default::default() };
    let find = request_event(broker.connect(), 3, &find);
    broker.serve(vec![find]);
    broker.take_replies();
    let mut writes = Vec::new();
    let mut commits = Vec::new();
    for index in 0..PARTITIONS {
        let connection = broker.connect();
        let id = format!("t-{index}");
        let init = InitProducerIdRequest {
            transactional_id: Some(&id),
            transaction_timeout_ms: 60_000,
            producer_id: -1,
            producer_epoch: -1,
        };
        broker.serve(vec![request_event(connection, TRANSACTION_VERSION, &init)]);
        let InitProducerIdResponse { error_code, producer_id, producer_epoch, .. } =
            decode(ApiKey::InitProducerId, TRANSACTION_VERSION, &broker.take_replies()[0].1);
        assert_eq!(error_code, ErrorCode::NONE);
        let batch = batch_with(BatchBuilder::new().producer(producer_id, producer_epoch, 0).transactional(true), 10);
        writes.push(Event::Frame { connection, frame: named_produce_frame(index, &batch, Some(&id)) });
        let end = EndTxnRequest { transactional_id: &id, producer_id, producer_epoch, committed: true };
        commits.push(request_event(connection, TRANSACTION_VERSION, &end));
    }
    writes.append(&mut commits);
    (broker, writes)
}

fn all_have_committed(mut broker: Broker) {
    let mut replies = broker.take_replies();
    assert_eq!(replies.len(), 200);
    replies.sort_by_key(|(connection, _)| *connection);
    for pair in replies.chunks(2) {
        assert_eq!(produce_errors(NAMED_PRODUCE_VERSION, &pair[0].1), [ErrorCode::NONE]);
        assert_eq!(
            decode::<EndTxnResponse>(ApiKey::EndTxn, TRANSACTION_VERSION, &pair[1].1).error_code,
            ErrorCode::NONE
        );
    }
}

#[library_benchmark]
#[bench::of_10_batches(args = (10), setup = written, teardown = everything_is_read)]
fn fetch_from_tail((mut broker, request): (Broker, Vec<Event>)) -> Broker {
    broker.serve(request);
    broker
}

fn written(batches: usize) -> (Broker, Vec<Event>) {
    let mut broker = broker();
    let connection = broker.connect();
    for _ in 0..batches {
        broker.serve(vec![Event::Frame { connection, frame: produce_frame(0..1, 300) }]);
    }
    assert_eq!(broker.take_replies().len(), batches);
    (broker, vec![Event::Frame { connection, frame: fetch_frame(1, 1 << 20) }])
}

fn everything_is_read(mut broker: Broker) {
    check(&mut broker, 1, |reply| {
        let response: FetchResponse<'_> = decode(ApiKey::Fetch, FETCH_VERSION, reply);
        let topic = response.responses.first().expect("requested topic");
        let partition = topic.partitions.first().expect("requested partition");
        assert_eq!(partition.records.map_or(0, |records| records.len()), 10 * batch(300).len());
        vec![partition.error_code]
    });
}

#[library_benchmark]
#[bench::of_16_batches(args = (false), setup = ColdRead::new, teardown = ColdRead::check)]
fn read_from_segment(mut read: ColdRead) -> ColdRead {
    read.run();
    read
}

#[library_benchmark]
#[bench::of_16_batches(args = (true), setup = ColdRead::new, teardown = ColdRead::check)]
fn read_from_backlog(mut read: ColdRead) -> ColdRead {
    read.run();
    read
}

#[library_benchmark]
#[bench::of_100_partitions(setup = before_commit, teardown = all_are_committed)]
fn offset_commit((mut broker, request): (Broker, Vec<Event>)) -> Broker {
    broker.serve(request);
    broker
}

fn before_commit() -> (Broker, Vec<Event>) {
    let mut broker = coordinator();
    let connection = broker.connect();
    let partition = |partition_index| OffsetCommitRequestPartition {
        partition_index,
        committed_offset: 1_000_000,
        ..Default::default()
    };
    let partitions: Vec<_> = (0..PARTITIONS).map(partition).collect();
    let topics = [OffsetCommitRequestTopic { name: "hot", partitions: (&partitions).into(), ..Default::default() }];
    let request = OffsetCommitRequest {
        group_id: "billing",
        generation_id_or_member_epoch: -1,
        topics: (&topics).into(),
        ..Default::default()
    };
    (broker, vec![request_event(connection, OFFSET_COMMIT_VERSION, &request)])
}

fn all_are_committed(mut broker: Broker) {
    check(&mut broker, 1, |reply| {
        let response: OffsetCommitResponse<'_> = decode(ApiKey::OffsetCommit, OFFSET_COMMIT_VERSION, reply);
        response.topics.iter().flat_map(|topic| topic.partitions).map(|it| it.error_code).collect()
    });
}

// 100 members join an empty group, up to their JoinGroup responses.
#[library_benchmark]
#[bench::of_100_members(args = (100), setup = before_join, teardown = all_have_joined)]
fn join((mut broker, requests): (Broker, Vec<Event>)) -> Broker {
    broker.serve(requests);
    // Joins during the initial delay extend it once.
    for _ in 0..2 {
        broker.advance_ms(REBALANCE_DELAY_MS);
        broker.finish();
    }
    broker
}

fn before_join(members: usize) -> (Broker, Vec<Event>) {
    let mut broker = coordinator();
    let first: Vec<_> = (0..members).map(|_| join_request(broker.connect(), "")).collect();
    broker.serve(first);
    let ids = broker.take_replies().into_iter().map(|(connection, reply)| {
        let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, JOIN_GROUP_VERSION, &reply);
        assert_eq!(response.error_code, ErrorCode::MEMBER_ID_REQUIRED);
        join_request(connection, response.member_id)
    });
    let requests = ids.collect();
    (broker, requests)
}

fn join_request(connection: ConnectionId, member_id: &str) -> Event {
    let protocols = [JoinGroupRequestProtocol { name: "range", metadata: b"\0\0\0\0\0\0\0\0\0\0" }];
    let request = JoinGroupRequest {
        group_id: "billing",
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        member_id,
        protocol_type: "consumer",
        protocols: (&protocols).into(),
        ..Default::default()
    };
    request_event(connection, JOIN_GROUP_VERSION, &request)
}

fn all_have_joined(mut broker: Broker) {
    check(&mut broker, 100, |reply| {
        vec![decode::<JoinGroupResponse<'_>>(ApiKey::JoinGroup, JOIN_GROUP_VERSION, reply).error_code]
    });
}

/// A broker whose group coordinator is loaded.
fn coordinator() -> Broker {
    let mut broker = broker();
    let connection = broker.connect();
    broker.serve(vec![request_event(connection, 3, &FindCoordinatorRequest { key: "billing", ..Default::default() })]);
    check(&mut broker, 1, |reply| {
        vec![decode::<FindCoordinatorResponse<'_>>(ApiKey::FindCoordinator, 3, reply).error_code]
    });
    broker
}

library_benchmark_group!(
    name = paths,
    benchmarks = [
        decode_produce,
        validate_batch,
        append,
        append_large,
        group_commit,
        produce,
        produce_with_acls,
        produce_small,
        fan_out,
        leader_send,
        follower_append,
        leader_commit,
        transaction,
        decode_fetch,
        fetch_from_tail,
        read_from_segment,
        read_from_backlog,
        encode,
        offset_commit,
        join
    ]
);

main!(
    config = LibraryBenchmarkConfig::default()
        .tool(Callgrind::default())
        .tool(Dhat::with_args(["--num-callers=100"]))
        .env("GLIBC_TUNABLES", TUNABLES),
    library_benchmark_groups = paths
);
