//! The coordinator on a replicated partition. The follower exists only in the metadata; the tests play its part.

use corelog_metadata::ids::{BrokerId, DirectoryId, Incarnation, PartitionIndex};
use corelog_metadata::{BrokerEndpoint, PartitionAssignment, PreviousShutdown};
use corelog_wire::api::describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use corelog_wire::api::describe_producers::{DescribeProducersRequest, DescribeProducersResponse, TopicRequest};

use super::*;
use crate::server::testing::NODE_ID;

const LOCAL: BrokerId = BrokerId(NODE_ID);
const OTHER: BrokerId = BrokerId(2);
const OFFSETS: TopicId = TopicId([50; 16]);
/// A group of partition 0, which has a follower.
const REPLICATED: &str = "b";
/// A group of partition 1, which has none.
const UNREPLICATED: &str = "a";

fn replicated_host() -> (TestBroker, ConnectionId) {
    let mut host = TestBroker::with(|config| config.set("group.initial.rebalance.delay.ms", "0").unwrap());
    host.create_topic("t", 1, &[]);
    let partitions = [&[LOCAL, OTHER][..], &[LOCAL]];
    let partitions = (0..).zip(partitions).map(|(i, on)| PartitionAssignment::new(PartitionIndex(i), on)).collect();
    host.propose(&[
        MetadataRecord::RegisterBroker {
            broker_id: OTHER,
            incarnation: Incarnation(1),
            endpoints: vec![BrokerEndpoint { listener: "PLAINTEXT".into(), host: "other".into(), port: 9092 }],
            directory_id: DirectoryId([2; 16]),
            rack: None,
            shard_count: 1,
            previous: PreviousShutdown::Clean,
        },
        MetadataRecord::Topic { name: OFFSETS_TOPIC.into(), topic_id: OFFSETS, partitions },
        MetadataRecord::TopicConfig { topic_id: OFFSETS, key: "min.insync.replicas".into(), value: Some("2".into()) },
    ]);
    host.commit();
    let id = host.open(1);
    (host, id)
}

/// Lets the follower acknowledge the whole log.
fn replicate(host: &mut TestBroker) {
    let log = host.partition(OFFSETS, 0);
    let end = host.logs().log_end_offset(log);
    host.logs().set_replicated_end(log, end);
    host.tick();
    host.commit();
}

fn elect(host: &mut TestBroker, replicas: [BrokerId; 2]) {
    let partition = PartitionIndex(0);
    host.propose(&[
        MetadataRecord::Reassign { topic_id: OFFSETS, partition, target: Some(replicas.into()) },
        MetadataRecord::ElectLeaders { is_unclean: false, partitions: vec![(OFFSETS, partition)] },
    ]);
    host.commit();
    assert_eq!(host.image().partition(OFFSETS, partition).unwrap().leader, Some(replicas[0]));
}

/// Sends a commit, and syncs it locally.
fn send_commit(host: &mut TestBroker, id: ConnectionId, offset: i64) {
    SimpleCommit { group: REPLICATED, partitions: &[partition(0, offset, None)] }.send(host, id, 8, "t");
    host.commit();
}

#[test]
fn commit_waits_for_its_own_high_watermark_only() {
    let (mut host, id) = replicated_host();
    let other = host.open(2);
    send_commit(&mut host, id, 5);
    assert!(host.try_reply(id).is_none());
    assert_eq!(offsets(&mut host, other, REPLICATED), []);
    assert_eq!(commit(&mut host, other, UNREPLICATED, 0, 7), ErrorCode::NONE);
    replicate(&mut host);
    assert_eq!(commit_errors(8, &host.reply(id)), [ErrorCode::NONE]);
    assert_eq!(offsets(&mut host, other, REPLICATED), [(0, 5)]);
}

#[test]
fn groups_move_with_leadership() {
    let (mut host, id) = replicated_host();
    send_commit(&mut host, id, 5);
    replicate(&mut host);
    host.reply(id);
    send_commit(&mut host, id, 6);
    let joining = Member::new(&mut host, 2);
    host.config().groups.initial_rebalance_delay_ms = 3_000;
    joining.send_join_as(&mut host, 0, "d", ("range", b"x"));
    assert!(host.try_reply(id).is_none() && host.try_reply(joining.id).is_none());

    elect(&mut host, [OTHER, LOCAL]);
    assert_eq!(commit_errors(8, &host.reply(id)), [ErrorCode::NOT_COORDINATOR]);
    let reply = host.reply(joining.id);
    assert_eq!(decode::<JoinGroupResponse<'_>>(ApiKey::JoinGroup, 0, &reply).error_code, ErrorCode::NOT_COORDINATOR);
    assert_eq!(fetch_all(&mut host, id, REPLICATED), Err(ErrorCode::NOT_COORDINATOR));
    assert_eq!((list(&mut host, id, &[], &[]), host.shard().metrics().group_count), (Ok(vec![]), 0));

    // The other leader may have acknowledged offset 6, so showing 5 could be a regression.
    elect(&mut host, [LOCAL, OTHER]);
    assert_eq!(fetch_all(&mut host, id, REPLICATED), Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS));
    assert_eq!(commit(&mut host, id, UNREPLICATED, 0, 7), ErrorCode::NONE);
    replicate(&mut host);
    assert_eq!(offsets(&mut host, id, REPLICATED), [(0, 6)]);
}

#[test]
fn commit_fails_below_min_isr() {
    let (mut host, id) = replicated_host();
    let epoch = host.image().brokers()[&OTHER].epoch;
    host.propose(&[MetadataRecord::FenceBrokers { brokers: vec![(OTHER, epoch)] }]);
    host.commit();
    assert_eq!(commit(&mut host, id, REPLICATED, 0, 5), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    let log = host.partition(OFFSETS, 0);
    assert_eq!(host.logs().log_end_offset(log).0, 0);
    assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]));
}

#[test]
fn uncommitted_assignment_times_out() {
    let (mut host, _) = replicated_host();
    let mut member = Member::new(&mut host, 2);
    member.send_join_as(&mut host, 0, REPLICATED, ("range", b"x"));
    host.advance_ms(1);
    let reply = host.reply(member.id);
    let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 0, &reply);
    member.member_id = response.member_id.to_string();
    member.generation = response.generation_id;
    member.send_sync(&mut host, REPLICATED);
    host.commit();
    host.advance_ms(4_999);
    assert!(host.try_reply(member.id).is_none());
    host.advance_ms(1);
    let reply = host.reply(member.id);
    let response: SyncGroupResponse<'_> = decode(ApiKey::SyncGroup, 5, &reply);
    assert_eq!(response.error_code, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    replicate(&mut host);
    assert_eq!(member.heartbeat(&mut host, REPLICATED), ErrorCode::REBALANCE_IN_PROGRESS);
}

#[test]
fn uncommitted_writes_are_bounded_per_partition() {
    let (mut host, id) = replicated_host();
    let text = "x".repeat(4_000);
    let partitions = vec![partition(0, 1, Some(&text)); 25];
    let is_rejected = |number: &u64| {
        let connection = host.open(100 + number);
        SimpleCommit { group: REPLICATED, partitions: &partitions }.send(&mut host, connection, 8, "t");
        host.commit();
        let errors = host.try_reply(connection).map(|reply| commit_errors(8, &reply));
        errors.inspect(|errors| assert_eq!(errors[0], ErrorCode::COORDINATOR_NOT_AVAILABLE)).is_some()
    };
    let accepted = (0..100).find(is_rejected).expect("there is a limit") as usize;
    assert!(accepted.abs_diff(corelog_base::limits::UNCOMMITTED_GROUP_BYTES_MAX / 100_000) <= 1, "{accepted}");
    assert_eq!(commit(&mut host, id, UNREPLICATED, 0, 7), ErrorCode::NONE);
}

#[test]
fn followers_are_described_but_not_counted_as_leaders() {
    let (mut host, id) = replicated_host();
    elect(&mut host, [OTHER, LOCAL]);
    let reply = host.round_trip(id, 4, &DescribeLogDirsRequest { topics: None });
    let response: DescribeLogDirsResponse<'_> = decode(ApiKey::DescribeLogDirs, 4, &reply);
    let topic = response.results.first().unwrap().topics.iter().find(|topic| topic.name == OFFSETS_TOPIC).unwrap();
    assert!(topic.partitions.iter().map(|it| it.partition_index).eq([0, 1]));
    let topics = [TopicRequest { name: OFFSETS_TOPIC, partition_indexes: (&[0]).into() }];
    let reply = host.round_trip(id, 0, &DescribeProducersRequest { topics: (&topics).into() });
    let response: DescribeProducersResponse<'_> = decode(ApiKey::DescribeProducers, 0, &reply);
    assert_eq!(response.topics.first().unwrap().partitions.first().unwrap().error_code, ErrorCode::NONE);
    let mut metrics = host.shard().metrics();
    host.shard().collect_partition_stats(0, usize::MAX, &mut metrics);
    let roles: Vec<_> = metrics.partitions.iter().map(|it| (it.is_leader, it.is_in_sync)).collect();
    assert_eq!((roles, metrics.topics[1].partitions), (vec![(true, true), (false, true), (true, true)], 1));
}

fn send_heartbeat(host: &mut TestBroker, id: ConnectionId, request: members::Request<'_>) -> Option<members::Outcome> {
    host.send(id, 1, &members::Request { group_id: REPLICATED, ..request });
    host.commit();
    host.try_reply(id).map(|reply| members::outcome(&reply).0)
}

#[test]
fn heartbeats_wait_for_the_high_watermark() {
    let (mut host, id) = replicated_host();
    assert_eq!(send_heartbeat(&mut host, id, members::join("a")), None);
    host.advance_ms(5_000);
    let unavailable = Err(ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(members::outcome(&host.reply(id)).0, unavailable);
    assert_eq!(send_heartbeat(&mut host, id, members::join("a")), Some(unavailable));
    replicate(&mut host);
    assert_eq!(send_heartbeat(&mut host, id, members::join("a")), Some(members::assigned(2, &[0])));

    assert_eq!(send_heartbeat(&mut host, id, members::join("b")), None);
    elect(&mut host, [OTHER, LOCAL]);
    assert_eq!(members::outcome(&host.reply(id)).0, Err(ErrorCode::NOT_COORDINATOR));
    elect(&mut host, [LOCAL, OTHER]);
    replicate(&mut host);
    assert_eq!(send_heartbeat(&mut host, id, members::beat("a", 2)), None);
    replicate(&mut host);
    assert_eq!(members::outcome(&host.reply(id)).0, Ok((3, None)));
}

#[test]
fn failed_group_writes_are_retried() {
    let (mut host, id) = replicated_host();
    let epoch = host.image().brokers()[&OTHER].epoch;
    host.propose(&[MetadataRecord::FenceBrokers { brokers: vec![(OTHER, epoch)] }]);
    host.commit();
    for member in ["a", "b"] {
        assert_eq!(
            send_heartbeat(&mut host, id, members::join(member)),
            Some(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE))
        );
    }
    assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![]));
    host.propose(&[MetadataRecord::TopicConfig { topic_id: OFFSETS, key: "min.insync.replicas".into(), value: None }]);
    host.commit();
    host.advance_ms(200);
    replicate(&mut host);
    assert_eq!(list(&mut host, id, &[], &[]), Ok(vec![(REPLICATED.into(), "Stable".into())]));
    assert_eq!(send_heartbeat(&mut host, id, members::join("a")), Some(members::assigned(2, &[0])));
}
