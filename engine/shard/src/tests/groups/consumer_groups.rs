//! Consumer groups (KIP-848). "Kafka 4.4.0" marks behaviour that was observed with raw requests on that broker.

use alloc::format;
use alloc::sync::Arc;

use corelog_metadata::PartitionAssignment;
use corelog_metadata::ids::{BrokerId, PartitionIndex};
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};
use corelog_wire::api::find_coordinator::TRANSACTION_KEY;
use corelog_wire::api::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use corelog_wire::api::txn_offset_commit::*;
use corelog_wire::array::Array;

use super::members::*;
use super::*;
use crate::server::testing::NODE_ID;

const ALL: &[i32] = &[0, 1, 2, 3];

fn join_regex<'a>(member_id: &'a str, regex: &'a str) -> Request<'a> {
    Request { subscribed_topic_names: None, subscribed_topic_regex: Some(regex), ..join(member_id) }
}

fn with_instance(request: Request<'_>) -> Request<'_> {
    Request { instance_id: Some("i"), ..request }
}

/// Kafka 4.4.0.
#[test]
fn first_epoch_is_2_and_follows_the_write() {
    for shards in [1, 3] {
        let mut it = Fixture::with(shards, &[]);
        it.host.send(it.id, 1, &join("a"));
        assert!(it.host.try_reply(it.id).is_none());
        it.host.commit();
        assert_eq!(outcome(&it.host.reply(it.id)), (assigned(2, ALL), 5_000));
        assert_eq!(outcome(&it.host.round_trip(it.id, 1, &beat("a", 2))).0, Ok((2, None)));
        it.assert_state("Stable", 2, 2);
    }
}

/// Kafka 4.4.0, except that it keeps the heartbeat interval of waiting members at 5 s.
#[test]
fn assignment_is_rate_limited() {
    let mut it = Fixture::new();
    it.send(&join("a")).unwrap();
    it.advance_ms(999);
    assert_eq!((it.send(&join("b")), it.interval_ms), (assigned(2, &[]), 1_000));
    it.assert_state("Assigning", 3, 2);
    it.advance_ms(1);
    assert_eq!(it.send(&beat("b", 2)), Ok((3, None)));
    it.set_group_config("consumer.assignment.interval.ms", "0");
    it.set_group_config("consumer.heartbeat.interval.ms", "7000");
    assert_eq!(it.send(&join("c")), assigned(4, &[]));
    assert_eq!((it.send(&beat("a", 2)), it.interval_ms), (assigned(2, &[0, 1]), 7_000));
}

#[test]
fn partitions_move_only_after_the_revocation_is_confirmed() {
    let mut it = Fixture::new();
    it.start_handover();
    let before = it.describe_raw();
    it.restart();
    assert_eq!(it.describe_raw(), before);
    assert_eq!(it.confirm("a", 2, &[0, 1, 2]), Ok((2, None)));
    assert_eq!(it.send(&beat("b", 3)), Ok((3, None)));
    it.assert_state("Reconciling", 3, 3);
    assert_eq!(it.confirm("a", 2, &[0, 1]), Ok((3, None)));
    assert_eq!(it.send(&beat("b", 3)), assigned(3, &[2, 3]));
    it.assert_state("Stable", 3, 3);
    // Kafka 4.4.0: the previous epoch is accepted only with a subset of the assignment.
    assert_eq!(it.send(&beat("a", 2)), Err(ErrorCode::FENCED_MEMBER_EPOCH));
    assert_eq!(it.confirm("a", 2, &[0, 2]), Err(ErrorCode::FENCED_MEMBER_EPOCH));
    assert_eq!(it.confirm("a", 2, &[0]), assigned(3, &[0, 1]));
}

#[test]
fn members_time_out() {
    let mut it = Fixture::new();
    it.start_handover();
    it.advance_ms(9_999);
    assert_eq!(it.send(&beat("a", 2)), Ok((2, None)));
    it.advance_ms(1);
    assert_eq!(it.send(&beat("a", 2)), Err(ErrorCode::UNKNOWN_MEMBER_ID), "rebalance timeout");
    it.set_group_config("consumer.session.timeout.ms", "50000");
    assert_eq!(it.send(&beat("b", 3)), assigned(4, ALL));
    it.restart();
    it.advance_ms(49_999);
    it.assert_state("Stable", 4, 4);
    it.advance_ms(1);
    it.assert_state("Empty", 5, 5);
}

/// The errors are those of Kafka 4.4.0.
#[test]
fn invalid_heartbeats_change_nothing() {
    let mut it = Fixture::with(1, &[("group.consumer.max.size", "1")]);
    let invalid = [
        (Request { group_id: "", ..join("b") }, ErrorCode::INVALID_REQUEST),
        (join(" "), ErrorCode::INVALID_REQUEST),
        (Request { instance_id: Some(""), ..join("b") }, ErrorCode::INVALID_REQUEST),
        (Request { rebalance_timeout_ms: -1, ..join("b") }, ErrorCode::INVALID_REQUEST),
        (Request { topic_partitions: None, ..join("b") }, ErrorCode::INVALID_REQUEST),
        (Request { subscribed_topic_names: None, ..join("b") }, ErrorCode::INVALID_REQUEST),
        (beat("a", -2), ErrorCode::INVALID_REQUEST),
        (beat("a", -3), ErrorCode::INVALID_REQUEST),
        (Request { server_assignor: Some("sticky"), ..join("a") }, ErrorCode::UNSUPPORTED_ASSIGNOR),
        (join_regex("a", "(?=t)"), ErrorCode::INVALID_REGULAR_EXPRESSION),
    ];
    for (request, error) in
        invalid.iter().chain(&[1, -1].map(|epoch| (beat("a", epoch), ErrorCode::GROUP_ID_NOT_FOUND)))
    {
        assert_eq!((it.send(request), it.describe()), (Err(*error), Err(ErrorCode::GROUP_ID_NOT_FOUND)), "{request:?}");
    }
    it.send(&join("a")).unwrap();
    let before = it.describe_raw();
    let fenced = [
        (beat("b", 2), ErrorCode::UNKNOWN_MEMBER_ID),
        (beat("b", -1), ErrorCode::UNKNOWN_MEMBER_ID),
        (with_instance(beat("a", 2)), ErrorCode::UNKNOWN_MEMBER_ID),
        (Request { member_epoch: 3, ..join_regex("a", "u") }, ErrorCode::FENCED_MEMBER_EPOCH),
        (beat("a", 1), ErrorCode::FENCED_MEMBER_EPOCH),
        (join("b"), ErrorCode::GROUP_MAX_SIZE_REACHED),
    ];
    for (request, error) in invalid.iter().chain(&fenced) {
        assert_eq!((it.send(request), &it.describe_raw()), (Err(*error), &before), "{request:?}");
    }
}

#[test]
fn version_0_generates_the_member_id() {
    let mut it = Fixture::new();
    assert_eq!(outcome(&it.call(0, &join(""))).0, assigned(2, ALL));
    assert_eq!(it.describe().unwrap().3[0].len(), 36);
}

/// Kafka 4.4.0, except that it also refuses a repeated join of the same member.
#[test]
fn static_replacement_inherits_epoch_and_partitions() {
    let mut it = Fixture::new();
    for _ in 0..2 {
        assert_eq!(it.send(&with_instance(join("a"))), assigned(2, ALL));
    }
    assert_eq!(it.send(&with_instance(join("b"))), Err(ErrorCode::UNRELEASED_INSTANCE_ID));
    assert_eq!(it.send(&with_instance(beat("b", 2))), Err(ErrorCode::FENCED_INSTANCE_ID));
    assert_eq!(it.send(&with_instance(beat("a", -2))), Ok((-2, None)));
    it.restart();
    assert_eq!(it.send(&with_instance(beat("a", 2))), Err(ErrorCode::FENCED_MEMBER_EPOCH));
    assert_eq!(it.send(&with_instance(join("b"))), assigned(2, ALL));
    it.restart();
    assert_eq!(it.describe(), Ok(("Stable".into(), 2, 2, vec!["b".into()])));
    assert_eq!(it.send(&with_instance(beat("a", 2))), Err(ErrorCode::FENCED_INSTANCE_ID));
}

#[test]
fn classic_heartbeat_without_member_id_is_not_fenced() {
    let mut it = Fixture::new();
    it.send(&with_instance(join("a"))).unwrap();
    let group_instance_id = with_instance(join("a")).instance_id;
    for (member_id, error) in [("", ErrorCode::UNKNOWN_MEMBER_ID), ("b", ErrorCode::FENCED_INSTANCE_ID)] {
        let reply = it.call(3, &HeartbeatRequest { group_id: "g", generation_id: 2, member_id, group_instance_id });
        assert_eq!(decode::<HeartbeatResponse>(ApiKey::Heartbeat, 3, &reply).error_code, error);
    }
}

/// Kafka 4.4.0.
#[test]
fn unsubscribing_revokes_inside_the_assignment_interval() {
    let mut it = Fixture::new();
    it.send(&join("a")).unwrap();
    assert_eq!(it.send(&Request { subscribed_topic_names: Some(Array::EMPTY), ..beat("a", 2) }), assigned(2, &[]));
    it.assert_state("Assigning", 3, 2);
}

/// Kafka 4.4.0: the whole name must match, internal topics are included, and the first response has epoch 1.
#[test]
fn regexes_are_resolved_after_the_first_response() {
    let mut it = Fixture::new();
    it.host.create_topic("t2", 1, &[]);
    assert_eq!(it.send(&join_regex("a", "^t")), assigned(1, &[]));
    assert_eq!(it.send(&beat("a", 1)), assigned(2, ALL));
    it.restart();
    assert_eq!((it.send(&beat("a", 2)), it.delete_offset()), (Ok((2, None)), ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC));
    it.send(&Request { group_id: "h", ..join_regex("a", ".*") }).unwrap();
    let mut count = |epoch| {
        it.advance_ms(1_000);
        it.send(&Request { group_id: "h", ..beat("a", epoch) }).unwrap().1.map(|it| it.len())
    };
    assert_eq!((count(1), count(2)), (Some(4 + 1 + 3), None));
    it.host.create_topic("new", 2, &[]);
    it.send(&Request { group_id: "h", ..beat("a", 2) }).unwrap();
    assert_eq!(it.send(&Request { group_id: "h", ..beat("a", 2) }).unwrap().1.unwrap().len(), 10);
}

#[test]
fn large_regexes_are_resolved() {
    let joined =
        (0..30).map(|number| alloc::format!(r"(^production\.team-{number}\.[a-z]+\.events\..*)|")).collect::<String>()
            + "(^t)";
    for regex in [joined.as_str(), r"t|[a-z]{1,64}\.[\w-]{1,249}\.[\w-]{1,249}", r"\p{L}"] {
        let mut it = Fixture::new();
        it.host.send(it.id, 1, &join_regex("a", regex));
        it.host.finish_jobs();
        assert_eq!(outcome(&it.host.reply(it.id)).0, assigned(1, &[]));
        assert_eq!(it.send(&beat("a", 1)), assigned(2, ALL));
        assert_eq!(it.host.jobs_run, if regex.len() > 10 { 2 } else { 0 });
    }
}

#[test]
fn large_regex_is_checked_once_on_the_worker() {
    for shards in [1, 3] {
        let mut it = Fixture::with(shards, &[]);
        it.host.send(it.id, 1, &join_regex("a", r"a{1000}\p{Nonsense}"));
        it.host.finish_jobs();
        assert_eq!(outcome(&it.host.reply(it.id)).0, Err(ErrorCode::INVALID_REGULAR_EXPRESSION));
        assert_eq!(it.host.jobs_run, 1);
    }
}

/// Kafka 4.4.0. The check precedes that of the coordinator, which would refuse the empty group id.
#[test]
fn disabled_protocol_is_unsupported() {
    let mut it = Fixture::with(1, &[("group.coordinator.rebalance.protocols", "classic")]);
    assert_eq!(it.send(&Request { group_id: "", ..join("a") }), Err(ErrorCode::UNSUPPORTED_VERSION));
}

#[test]
fn regexes_match_only_topics_that_the_member_may_describe() {
    let authorizer = ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
    let mut it = Fixture::with(1, &[authorizer, ("allow.everyone.if.no.acl.found", "true")]);
    it.host.create_topic("t2", 1, &[]);
    let deny = Arc::new(AclBinding {
        resource_type: ResourceType::Topic,
        pattern_type: PatternType::Literal,
        name: "t".into(),
        principal: "User:*".into(),
        host: "*".into(),
        operation: AclOperation::Describe,
        permission: Permission::Deny,
    });
    it.host.propose(&[MetadataRecord::Acl(Arc::clone(&deny))]);
    it.host.commit();
    assert_eq!(it.send(&join("a")), Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    it.send(&join_regex("a", "t.*")).unwrap();
    assert_eq!(it.send(&beat("a", 1)), assigned(2, &[0]));
    it.host.propose(&[MetadataRecord::RemoveAcl(Arc::clone(&deny))]);
    it.advance_ms(1_000);
    it.send(&beat("a", 2)).unwrap();
    assert_eq!(it.send(&beat("a", 2)).unwrap().1.unwrap().len(), 5);
    it.host.propose(&[MetadataRecord::Acl(deny)]);
    it.host.commit();
    assert_eq!(it.describe(), Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
}

#[test]
fn topic_and_assignor_changes_raise_the_epoch() {
    let mut it = Fixture::with(1, &[("group.consumer.assignment.interval.ms", "0")]);
    it.send(&join("a")).unwrap();
    it.host.create_topic("unrelated", 1, &[]);
    assert_eq!(it.send(&beat("a", 2)), Ok((2, None)));
    let topic_id = it.topic_id();
    let partitions = vec![PartitionAssignment::new(PartitionIndex(4), &[BrokerId(NODE_ID)])];
    it.host.propose(&[MetadataRecord::AddPartitions { topic_id, partitions }]);
    it.host.commit();
    assert_eq!(it.send(&beat("a", 2)), assigned(3, &[0, 1, 2, 3, 4]));
    assert_eq!(it.send(&Request { server_assignor: Some("range"), ..beat("a", 3) }), Ok((4, None)));
    it.host.delete_topic("t");
    assert_eq!(it.send(&beat("a", 4)), assigned(4, &[]));
}

/// Kafka 4.4.0 (KIP-1251).
#[test]
fn commit_epochs_are_checked_per_partition() {
    let mut it = Fixture::new();
    it.start_handover();
    assert_eq!(it.commit(9, "a", 2, &[3]), ErrorCode::NONE);
    it.confirm("a", 2, &[0, 1]).unwrap();
    it.restart();
    for (version, member, epoch, partitions, error) in [
        (9, "a", 2, &[0, 1][..], ErrorCode::NONE),
        (9, "a", 3, &[3], ErrorCode::NONE),
        (9, "a", 1, &[0], ErrorCode::STALE_MEMBER_EPOCH),
        (9, "a", 4, &[0], ErrorCode::STALE_MEMBER_EPOCH),
        (9, "a", 2, &[0, 3], ErrorCode::STALE_MEMBER_EPOCH),
        (8, "a", 3, &[0], ErrorCode::UNSUPPORTED_VERSION),
        (9, "c", 3, &[0], ErrorCode::UNKNOWN_MEMBER_ID),
        (9, "", -1, &[0], ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        assert_eq!(it.commit(version, member, epoch, partitions), error, "{member} {epoch} {partitions:?}");
    }
    for (member_id, member_epoch, error) in [
        (Some("a"), 3, ErrorCode::NONE),
        (None, -1, ErrorCode::NONE),
        (Some("a"), 2, ErrorCode::STALE_MEMBER_EPOCH),
        (Some("c"), 3, ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        let groups = [OffsetFetchRequestGroup { group_id: "g", member_id, member_epoch, topics: None }];
        let reply = it.call(9, &OffsetFetchRequest { groups: (&groups).into(), ..Default::default() });
        assert_eq!(
            decode::<OffsetFetchResponse<'_>>(ApiKey::OffsetFetch, 9, &reply).groups.first().unwrap().error_code,
            error
        );
    }
}

/// Kafka 4.4.0 (KIP-1251, KIP-1319).
#[test]
fn transactional_commits_check_the_member_epoch() {
    let mut it = Fixture::with(1, &[("transaction.state.log.num.partitions", "1")]);
    it.call(3, &FindCoordinatorRequest { key: "x", key_type: TRANSACTION_KEY, ..Default::default() });
    let request =
        InitProducerIdRequest { transactional_id: Some("x"), transaction_timeout_ms: 60_000, ..Default::default() };
    let producer: InitProducerIdResponse = decode(ApiKey::InitProducerId, 5, &it.call(5, &request));
    it.start_handover();
    it.confirm("a", 2, &[0, 1]).unwrap();
    for (version, member_id, epoch, partition_index, error) in [
        (6, "a", 2, 0, ErrorCode::NONE),
        (6, "", -1, 3, ErrorCode::NONE),
        (6, "a", 2, 3, ErrorCode::STALE_MEMBER_EPOCH),
        (5, "a", 2, 3, ErrorCode::ILLEGAL_GENERATION),
        (5, "c", 3, 0, ErrorCode::UNKNOWN_MEMBER_ID),
    ] {
        let partitions = [TxnOffsetCommitRequestPartition { partition_index, ..Default::default() }];
        let topics =
            [TxnOffsetCommitRequestTopic { name: "t", topic_id: it.topic_id(), partitions: (&partitions).into() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: "x",
            group_id: "g",
            producer_id: producer.producer_id,
            producer_epoch: producer.producer_epoch,
            generation_id_or_member_epoch: epoch,
            member_id,
            group_instance_id: None,
            topics: (&topics).into(),
        };
        let reply = it.call(version, &request);
        let response: TxnOffsetCommitResponse<'_> = decode(ApiKey::TxnOffsetCommit, version, &reply);
        assert_eq!(
            response.topics.first().unwrap().partitions.first().unwrap().error_code,
            error,
            "{member_id} {epoch}"
        );
    }
}

/// Kafka 4.4.0.
#[test]
fn groups_are_listed_and_deleted_but_not_described_as_classic() {
    let mut it = Fixture::with(3, &[]);
    it.send(&join("a")).unwrap();
    it.commit(9, "a", 2, &[0]);
    assert_eq!((it.states("Consumer"), it.states("classic")), (vec!["Stable".into()], vec![]));
    for (version, error) in [(5, ErrorCode::NONE), (6, ErrorCode::GROUP_ID_NOT_FOUND)] {
        let reply = it.call(version, &DescribeGroupsRequest { groups: (&["g"]).into(), ..Default::default() });
        let group =
            decode::<DescribeGroupsResponse<'_>>(ApiKey::DescribeGroups, version, &reply).groups.first().unwrap();
        assert_eq!((group.error_code, group.group_state), (error, "Dead"));
    }
    assert_eq!(it.delete(), ErrorCode::NON_EMPTY_GROUP);
    assert_eq!(it.send(&beat("a", -1)), Ok((-1, None)));
    it.assert_state("Empty", 3, 3);
    assert_eq!((it.commit(9, "", -1, &[1]), it.delete()), (ErrorCode::NONE, ErrorCode::NONE));
    it.restart();
    assert_eq!((list(&mut it.host, it.id, &[], &[]), offsets(&mut it.host, it.id, "g")), (Ok(vec![]), vec![]));
}

#[test]
fn offsets_and_the_group_expire_once_it_is_empty() {
    let mut it =
        Fixture::with(1, &[("offsets.retention.minutes", "1"), ("offsets.retention.check.interval.ms", "1000")]);
    it.send(&join("a")).unwrap();
    it.commit(9, "a", 2, &[0]);
    for _ in 0..3 {
        it.advance_ms(30_000);
        it.send(&beat("a", 2)).unwrap();
    }
    assert_eq!(offsets(&mut it.host, it.id, "g"), [(0, 7)]);
    it.send(&beat("a", -1)).unwrap();
    it.advance_ms(1_000);
    it.restart();
    assert_eq!((it.describe(), offsets(&mut it.host, it.id, "g")), (Err(ErrorCode::GROUP_ID_NOT_FOUND), vec![]));
}

#[test]
fn changes_larger_than_a_batch_are_split() {
    let mut it = Fixture::with(1, &[("message.max.bytes", "1000")]);
    it.host.create_topic("wide", 60, &[]);
    let members: Vec<_> = (0..30).map(|n| (it.host.open(100 + n), format!("member-{n}"))).collect();
    for (id, name) in &members {
        it.host.send(*id, 1, &Request { subscribed_topic_names: Some((&["wide"]).into()), ..join(name) });
    }
    it.advance_ms(1_000);
    assert!(members.iter().all(|(id, _)| outcome(&it.host.reply(*id)).0.is_ok()));
    assert_eq!(it.send(&beat("member-0", 2)).unwrap().1.unwrap().len(), 2);
    let long = "x".repeat(1_000);
    assert_eq!(it.send(&Request { rack_id: Some(&long), ..join("a") }), Err(ErrorCode::UNKNOWN_SERVER_ERROR));
    let before = it.describe_raw();
    it.restart();
    assert_eq!(it.describe_raw(), before);
}

#[test]
fn member_memory_is_bounded() {
    let mut it = Fixture::new();
    it.host.config().memory.total = 64 << 20;
    let ids: Vec<_> = (0..200).map(|n| format!("{n:030000}")).collect();
    let refused = ids.iter().find_map(|id| Some((id, it.send(&join(id)).err()?))).unwrap();
    assert_eq!(refused.1, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert!(it.send(&join(&ids[0])).is_ok(), "members keep working");
    assert!(it.send(&Request { group_id: "other", ..join(refused.0) }).is_ok(), "so do other groups");
    it.advance_ms(45_000);
    assert!(it.send(&join(refused.0)).is_ok());
}
