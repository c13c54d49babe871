//! At the coordinator's memory limits, the largest group or principal is refused.

use alloc::format;

use corelog_base::config::MEMORY_BYTES_MIN;
use corelog_base::types::Principal;
use corelog_wire::acl::{AclBinding, AclOperation, PatternType, Permission, ResourceType};

use super::*;

/// Has 4 MiB for members, and 8 MiB for offsets.
fn small_broker() -> TestBroker {
    host_with(1, |config| {
        config.set("corelog.memory.bytes", &MEMORY_BYTES_MIN.to_string()).unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
    })
}

/// Returns whether a new member with `bytes` of metadata is admitted.
fn join(host: &mut TestBroker, user: &str, group: &str, bytes: usize) -> bool {
    let id = host.open_as(11, Principal::User(user.into()));
    Member { id, member_id: String::new(), generation: -1 }.send_join_as(host, 0, group, ("range", &vec![0; bytes]));
    let error = host.try_reply(id).map(|it| decode::<JoinGroupResponse<'_>>(ApiKey::JoinGroup, 0, &it).error_code);
    host.disconnect(id);
    error != Some(ErrorCode::COORDINATOR_NOT_AVAILABLE)
}

#[test]
fn large_joins_do_not_lock_out_other_groups() {
    let mut host = small_broker();
    assert_eq!((0..24).map(|_| usize::from(join(&mut host, "user", "large", 900_000))).sum::<usize>(), 4);
    for bytes in [100_000, 10_000, 0] {
        while join(&mut host, "user", "large", bytes) {}
    }
    assert!(join(&mut host, "user", "small", 1_000));
}

#[test]
fn many_groups_do_not_lock_out_other_principals() {
    let mut host = small_broker();
    for bytes in [900_000, 100_000, 10_000, 0] {
        assert!((0..100).any(|number| !join(&mut host, "greedy", &format!("{bytes}-{number}"), bytes)));
    }
    assert!(join(&mut host, "other", "small", 100_000));
    Member::new(&mut host, 12).join_alone(&mut host, "anonymous");
}

/// Creates a stable group with an assignment of 900 KB, if there is memory for that.
fn assign_large(host: &mut TestBroker, number: u64) -> ErrorCode {
    let group = format!("g{number}");
    let member = Member::new(host, 100 + number);
    member.send_join_as(host, 0, &group, ("range", b""));
    host.advance_ms(1);
    let reply = host.reply(member.id);
    let JoinGroupResponse { member_id, generation_id, .. } = decode(ApiKey::JoinGroup, 0, &reply);

    let assignment = vec![0; 900_000];
    let assignments = [SyncGroupRequestAssignment { member_id, assignment: &assignment }];
    let assignments = (&assignments).into();
    let request = SyncGroupRequest { group_id: &group, generation_id, member_id, assignments, ..Default::default() };
    host.send(member.id, 0, &request);
    host.commit();
    decode::<SyncGroupResponse<'_>>(ApiKey::SyncGroup, 0, &host.reply(member.id)).error_code
}

#[test]
fn assignments_count_against_the_limit() {
    let mut host = small_broker();
    assert!((0..5).all(|number| assign_large(&mut host, number).is_none()));
    assert_eq!(assign_large(&mut host, 5), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    Member::new(&mut host, 12).join_alone(&mut host, "small");
}

#[test]
fn repeated_group_is_described_within_the_limit() {
    let mut host = small_broker();
    assert_eq!(assign_large(&mut host, 0), ErrorCode::NONE);
    let id = host.open(1);
    for _ in 0..2 {
        let reply =
            host.round_trip(id, 5, &DescribeGroupsRequest { groups: (&["g0"; 30]).into(), ..Default::default() });
        assert_eq!(reply.len() / 900_000, 1);
        host.tick();
    }
}

#[test]
fn only_operators_describe_megabytes_at_once() {
    let mut host = host_with(1, |config| {
        config.set("corelog.memory.bytes", &(4 * MEMORY_BYTES_MIN).to_string()).unwrap();
        config.set("corelog.journal.file.bytes", "4194304").unwrap();
        config.set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer").unwrap();
        config.set("super.users", "User:ANONYMOUS").unwrap();
    });
    let acl = AclBinding {
        resource_type: ResourceType::Group,
        pattern_type: PatternType::Prefixed,
        name: "g".into(),
        principal: "User:user".into(),
        host: "*".into(),
        operation: AclOperation::Describe,
        permission: Permission::Allow,
    };
    host.propose(&[corelog_metadata::MetadataRecord::Acl(acl.into())]);
    assert!((0..10).all(|number| assign_large(&mut host, number).is_none()));

    let operator = host.open(1);
    let user = host.open_as(2, Principal::User("user".into()));
    let describe = |host: &mut TestBroker, id, groups: &[&str]| {
        host.tick();
        let reply = host.round_trip(id, 5, &DescribeGroupsRequest { groups: groups.into(), ..Default::default() });
        let response: DescribeGroupsResponse<'_> = decode(ApiKey::DescribeGroups, 5, &reply);
        response.groups.iter().map(|group| group.error_code).collect::<Vec<_>>()
    };
    let all = ["g0", "g1", "g2"];
    let none = ErrorCode::NONE;
    assert_eq!(describe(&mut host, operator, &all), [none; 3]);
    assert_eq!(describe(&mut host, user, &all), [none, none, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS]);
    assert_eq!(describe(&mut host, user, &["g2"]), [none]);

    // The memory limit applies to operators too.
    host.config().memory.total = MEMORY_BYTES_MIN;
    let errors = describe(&mut host, operator, &["g0", "g1", "g2", "g3", "g4", "g5", "g6", "g7", "g8", "g9"]);
    assert_eq!(errors[8..], [none, ErrorCode::UNKNOWN_SERVER_ERROR]);
}

#[test]
fn unread_assignments_are_bounded() {
    let mut host = small_broker();
    assert_eq!(assign_large(&mut host, 0), ErrorCode::NONE);
    let other = host.open(1);
    let reply = host.round_trip(other, 5, &DescribeGroupsRequest { groups: (&["g0"]).into(), ..Default::default() });
    let described: DescribeGroupsResponse<'_> = decode(ApiKey::DescribeGroups, 5, &reply);
    let member_id = described.groups.first().unwrap().members.first().unwrap().member_id;

    for number in 200..240 {
        let id = host.open(number);
        host.slow.insert(id);
        host.send(id, 0, &SyncGroupRequest { group_id: "g0", generation_id: 1, member_id, ..Default::default() });
    }
    assert_eq!(host.closed.len(), 40 - (24_usize << 20).div_ceil(900_000));
    assert_eq!(commit(&mut host, other, "small", 0, 1), ErrorCode::NONE);
}

#[test]
fn pipelined_overwrites_count_against_the_limit() {
    let mut host = small_broker();
    host.create_topic("wide", 3_000, &[]);
    let id = host.open(1);
    let mut accepted = 0;
    for text in [String::new(), "x".repeat(4_000)] {
        for first in (0..3_000).step_by(500) {
            for first in (first..first + 500).step_by(100) {
                let partitions: Vec<_> = (first..first + 100).map(|index| partition(index, 1, Some(&text))).collect();
                SimpleCommit { group: "large", partitions: &partitions }.send(&mut host, id, 8, "wide");
            }
            host.commit();
            while let Some(reply) = host.try_reply(id) {
                accepted += usize::from(commit_errors(8, &reply)[0].is_none());
            }
        }
    }
    assert_eq!(accepted, 30 + 23, "9 MiB hold that many commits of 400 KB");
    assert_eq!(commit(&mut host, id, "small", 0, 1), ErrorCode::NONE);
}
