//! Conversion between classic and consumer groups, and share groups beside them. The expected results were observed
//! with raw requests on Kafka 4.4.0.

use corelog_wire::api::share_group_describe::{ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use corelog_wire::api::share_group_heartbeat::ShareGroupHeartbeatRequest;
use corelog_wire::consumer_protocol::assignment::{self, ConsumerProtocolAssignment};
use corelog_wire::consumer_protocol::subscription::{self, ConsumerProtocolSubscription};

use super::members::*;
use super::*;

/// Joins with a classic subscription to `t`. Returns the leader's id.
fn classic_join(it: &mut Fixture, member: &mut Member, owned: &[i32]) -> Result<String, ErrorCode> {
    let owned = [subscription::TopicPartition { topic: "t", partitions: owned.into() }];
    let metadata = ConsumerProtocolSubscription {
        topics: (&["t"]).into(),
        owned_partitions: (&owned).into(),
        ..Default::default()
    };
    member.send_join_as(&mut it.host, 3, "g", ("cooperative-sticky", &metadata.to_bytes(1).unwrap()));
    it.advance_ms(1);
    let reply = it.host.reply(member.id);
    let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 3, &reply);
    member.member_id = response.member_id.into();
    member.generation = response.generation_id;
    if response.error_code.is_none() { Ok(response.leader.into()) } else { Err(response.error_code) }
}

/// Sends SyncGroup, in which a leader would assign all of `t` to itself. Returns the member's partitions.
fn classic_sync(it: &mut Fixture, member: &Member, user_data: &[u8]) -> Vec<i32> {
    let all = [assignment::TopicPartition { topic: "t", partitions: (&[0, 1, 2, 3]).into() }];
    let all = ConsumerProtocolAssignment { assigned_partitions: (&all).into(), user_data: Some(user_data) }
        .to_bytes(1)
        .unwrap();
    let assignments = [SyncGroupRequestAssignment { member_id: &member.member_id, assignment: &all }];
    let generation_id = member.generation;
    let member_id = &*member.member_id;
    let assignments = (&assignments).into();
    let reply =
        it.call(3, &SyncGroupRequest { group_id: "g", generation_id, member_id, assignments, ..Default::default() });
    let response: SyncGroupResponse<'_> = decode(ApiKey::SyncGroup, 3, &reply);
    assert_eq!(response.error_code, ErrorCode::NONE);
    let assignment = ConsumerProtocolAssignment::from_bytes(response.assignment).unwrap();
    assignment.assigned_partitions.iter().flat_map(|topic| topic.partitions).collect()
}

fn classic_group(policy: &str, user_data: &[u8]) -> (Fixture, Member) {
    let mut it = Fixture::with(1, &[("group.consumer.migration.policy", policy)]);
    let mut member = Member::new(&mut it.host, 2);
    classic_join(&mut it, &mut member, &[]).unwrap();
    classic_sync(&mut it, &member, user_data);
    (it, member)
}

fn restart(it: &mut Fixture, member: &mut Member) {
    it.restart();
    member.id = it.host.open(2);
}

#[test]
fn a_classic_group_is_upgraded_and_reverts() {
    let (mut it, mut old) = classic_group("bidirectional", b"");
    assert_eq!(old.commit(&mut it.host, "g", 5), ErrorCode::NONE);
    assert_eq!(it.send(&join("new")), assigned(2, &[]));
    restart(&mut it, &mut old);
    assert_eq!(old.heartbeat(&mut it.host, "g"), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(classic_join(&mut it, &mut old, &[0, 1, 2, 3]), Ok(String::new()));
    assert_eq!((old.generation, classic_sync(&mut it, &old, b"")), (1, vec![0, 1]));
    assert_eq!(it.send(&beat("new", 2)), Ok((2, None)));
    classic_join(&mut it, &mut old, &[0, 1]).unwrap();
    assert_eq!((old.generation, classic_sync(&mut it, &old, b"")), (2, vec![0, 1]));
    assert_eq!(it.send(&beat("new", 2)), assigned(2, &[2, 3]));
    assert_eq!(
        (old.heartbeat(&mut it.host, "g"), old.commit(&mut it.host, "g", 6)),
        (ErrorCode::NONE, ErrorCode::NONE)
    );
    assert_eq!(it.commit(8, &old.member_id, 1, &[2]), ErrorCode::ILLEGAL_GENERATION);

    it.send(&beat("new", -1)).unwrap();
    assert_eq!((it.states("classic"), it.states("consumer")), (vec!["PreparingRebalance".into()], vec![]));
    // The rebalance must survive a restart, or the departed member's partitions would stay unassigned.
    restart(&mut it, &mut old);
    it.advance_ms(1);
    assert_eq!(old.heartbeat(&mut it.host, "g"), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(classic_join(&mut it, &mut old, &[0, 1]), Ok(old.member_id.clone()));
    assert_eq!((old.generation, classic_sync(&mut it, &old, b"").len()), (3, 4));
    assert_eq!(offsets(&mut it.host, it.id, "g"), [(0, 6)]);
}

#[test]
fn user_data_or_the_policy_blocks_the_upgrade() {
    for (policy, user_data) in [("bidirectional", &b"state"[..]), ("downgrade", b""), ("disabled", b"")] {
        let (mut it, old) = classic_group(policy, user_data);
        assert_eq!(it.send(&join("new")), Err(ErrorCode::GROUP_ID_NOT_FOUND));
        assert_eq!((old.heartbeat(&mut it.host, "g"), it.states("classic")), (ErrorCode::NONE, vec!["Stable".into()]));
    }
}

#[test]
fn without_downgrades_classic_members_stay_in_a_consumer_group() {
    let (mut it, mut old) = classic_group("upgrade", b"");
    it.send(&join("new")).unwrap();
    it.send(&beat("new", -1)).unwrap();
    it.advance_ms(1_000);
    assert_eq!(old.heartbeat(&mut it.host, "g"), ErrorCode::REBALANCE_IN_PROGRESS);
    classic_join(&mut it, &mut old, &[]).unwrap();
    assert_eq!(classic_sync(&mut it, &old, b"").len(), 4);
    it.assert_state("Stable", 3, 3);
    assert_eq!(old.leave(&mut it.host, "g"), [ErrorCode::NONE]);
    it.assert_state("Empty", 4, 4);
}

#[test]
fn an_empty_group_changes_its_type_and_keeps_its_offsets() {
    let mut it = Fixture::with(1, &[("group.consumer.migration.policy", "disabled")]);
    it.commit(9, "", -1, &[0]);
    assert_eq!(it.send(&join("a")), assigned(2, &[0, 1, 2, 3]));
    let mut old = Member::new(&mut it.host, 2);
    assert_eq!(classic_join(&mut it, &mut old, &[]), Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
    it.send(&beat("a", -1)).unwrap();
    classic_join(&mut it, &mut old, &[]).unwrap();
    classic_sync(&mut it, &old, b"");
    it.restart();
    assert_eq!((it.states("classic"), offsets(&mut it.host, it.id, "g")), (vec!["Stable".into()], vec![(0, 7)]));
}

fn share_beat(member_id: &str, member_epoch: i32) -> ShareGroupHeartbeatRequest<'_> {
    let subscribed_topic_names = (member_epoch == 0).then(|| (&["t"]).into());
    ShareGroupHeartbeatRequest { group_id: "g", member_id, member_epoch, rack_id: None, subscribed_topic_names }
}

#[test]
fn share_groups_exclude_the_other_types() {
    let (mut it, mut old) = classic_group("bidirectional", b"");
    old.leave(&mut it.host, "g");
    assert_eq!((it.send(&share_beat("a", 0)), it.delete()), (Err(ErrorCode::GROUP_ID_NOT_FOUND), ErrorCode::NONE));
    it.send(&share_beat("a", 0)).unwrap();
    assert_eq!(classic_join(&mut it, &mut old, &[]), Err(ErrorCode::INCONSISTENT_GROUP_PROTOCOL));
    let errors =
        [it.send(&join("b")).unwrap_err(), it.commit(9, "", -1, &[0]), it.delete_offset(), it.describe().unwrap_err()];
    assert_eq!(errors, [ErrorCode::GROUP_ID_NOT_FOUND; 4]);
    assert_eq!((it.states("share"), it.delete()), (vec!["Stable".into()], ErrorCode::NON_EMPTY_GROUP));
}

#[test]
fn share_members_outnumber_partitions() {
    let mut it = Fixture::with(1, &[("group.share.max.size", "5")]);
    let mut members = ["a", "b", "c", "d", "e"].map(|id| (id, 0, Vec::new()));
    for _ in 0..4 {
        for (id, epoch, partitions) in &mut members {
            let (next, assignment) = it.send(&share_beat(id, *epoch)).unwrap();
            *epoch = next;
            assignment.into_iter().for_each(|assignment| *partitions = assignment);
        }
        it.advance_ms(1_000);
    }
    assert!(members.iter().all(|(.., partitions)| partitions.len() == 1), "{members:?}");
    assert!((0..4).all(|index| members.iter().any(|(.., partitions)| partitions[0] == index)));
    assert_eq!(it.send(&share_beat("f", 0)), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
    it.restart();
    let epoch = members[0].1;
    assert_eq!(
        (it.send(&share_beat("a", epoch)), it.send(&share_beat("a", 99))),
        (Ok((epoch, None)), Err(ErrorCode::FENCED_MEMBER_EPOCH))
    );
    let reply = it.call(1, &ShareGroupDescribeRequest { group_ids: (&["g"]).into(), ..Default::default() });
    let group = decode::<ShareGroupDescribeResponse<'_>>(ApiKey::ShareGroupDescribe, 1, &reply).groups.first().unwrap();
    assert_eq!(
        (group.group_state, group.group_epoch, group.assignor_name, group.members.len()),
        ("Stable", epoch, "simple", 5)
    );
    it.advance_ms(45_000);
    assert_eq!(it.states("share"), ["Empty"]);
}

#[test]
fn classic_join_is_checked_in_the_order_of_kafka() {
    let mut it = Fixture::new();
    it.send(&join("a")).unwrap();
    let mut old = Member::new(&mut it.host, 2);
    let mut join_without_subscription = |old: &mut Member| {
        old.send_join_as(&mut it.host, 5, "g", ("range", b""));
        it.advance_ms(1);
        let reply = it.host.reply(old.id);
        let response: JoinGroupResponse<'_> = decode(ApiKey::JoinGroup, 5, &reply);
        old.member_id = response.member_id.into();
        (response.error_code, response.member_id.is_empty())
    };
    assert_eq!(join_without_subscription(&mut old), (ErrorCode::MEMBER_ID_REQUIRED, false));
    assert_eq!(join_without_subscription(&mut old), (ErrorCode::INCONSISTENT_GROUP_PROTOCOL, true));
}

#[test]
fn refused_upgrade_has_the_words_of_kafka() {
    let (mut it, _) = classic_group("bidirectional", b"custom");
    let reply = it.call(1, &join("a"));
    let response: corelog_wire::api::consumer_group_heartbeat::ConsumerGroupHeartbeatResponse<'_> =
        decode(ApiKey::ConsumerGroupHeartbeat, 1, &reply);
    let expected = "Cannot upgrade classic group g to consumer group because an unsupported custom assignor is in use.";
    assert!(response.error_message.unwrap().starts_with(expected), "{response:?}");
}
