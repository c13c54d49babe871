//! Tests of heartbeats, commit validation, LeaveGroup, session expiration and group deletion.

use super::*;

fn commit(fixture: &mut Fixture, id: &str, instance_id: Option<&str>, generation: i32) -> ErrorCode {
    fixture.group.check_commit(fixture.now, id, instance_id, generation, false).err().unwrap_or(OK)
}

fn commit_in_transaction(fixture: &mut Fixture, id: &str, generation: i32) -> ErrorCode {
    fixture.group.check_commit(fixture.now, id, None, generation, true).err().unwrap_or(OK)
}

#[test]
fn heartbeat_error_reflects_group_state() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.heartbeat("m"), ErrorCode::UNKNOWN_MEMBER_ID, "Empty");
    let waiters = [fixture.join(&client()), fixture.join(&client())];
    fixture.advance_ms(6_000);
    let ids = waiters.map(|waiter| fixture.join_response(waiter).member_id);
    assert_eq!(fixture.heartbeat(&ids[0]), OK, "CompletingRebalance");
    fixture.sync_own(&ids[0]);
    assert_eq!(fixture.heartbeat(&ids[1]), OK, "Stable");
    assert_eq!(fixture.heartbeat("stranger"), ErrorCode::UNKNOWN_MEMBER_ID);
    let now = fixture.now;
    assert_eq!(fixture.group.heartbeat(now, &ids[1], None, 0), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(fixture.group.heartbeat(now, &ids[1], Some("i"), 1), ErrorCode::UNKNOWN_MEMBER_ID);
    fixture.join(&client());
    assert_eq!(fixture.heartbeat(&ids[1]), ErrorCode::REBALANCE_IN_PROGRESS, "PreparingRebalance");
}

#[test]
fn heartbeat_renews_session() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    fixture.advance_with_heartbeats(60_000, &[&ids[0], &ids[1]]);
    assert_eq!((fixture.state(), fixture.group.size()), (GroupState::Stable, 2));
    fixture.advance_with_heartbeats(SESSION_MS - 1_000, &[&ids[0]]);
    assert_eq!((fixture.state(), fixture.group.size()), (GroupState::Stable, 2));
    fixture.advance_with_heartbeats(1_000, &[&ids[0]]);
    assert_eq!((fixture.state(), fixture.ids()), (GroupState::PreparingRebalance, vec![ids[0].clone()]));
}

#[test]
fn only_non_transactional_commit_renews_session() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    for _ in 0..5 {
        fixture.advance_ms(SESSION_MS - 1);
        assert_eq!(commit(&mut fixture, &ids[0], None, 1), OK);
    }
    fixture.advance_ms(SESSION_MS - 1);
    assert_eq!(commit_in_transaction(&mut fixture, &ids[0], 1), OK);
    fixture.advance_ms(1);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn group_empties_when_all_sessions_expire() {
    let (mut fixture, _) = Fixture::stable(&[client(), client(), client()]);
    fixture.advance_ms(SESSION_MS);
    assert_eq!((fixture.state(), fixture.group.generation), (GroupState::Empty, 2));
    assert!(fixture.group.is_empty_and_idle());
    assert_eq!(fixture.group.memory(), Fixture::new().group.memory(), "assignment memory is released");
    let stored = fixture.log.last().unwrap();
    assert_eq!((stored.generation, stored.members.len(), stored.leader.as_ref()), (2, 0, None));
    assert_eq!((stored.protocol_type.as_deref(), stored.protocol_name.as_ref()), (Some("consumer"), None));
    assert_eq!(stored.current_state_timestamp_ms, Some(fixture.now.wall_ms));
}

#[test]
fn sync_renews_session() {
    let mut fixture = Fixture::new();
    let waiters = [fixture.join(&client()), fixture.join(&client())];
    fixture.advance_ms(6_000);
    let ids = waiters.map(|waiter| fixture.join_response(waiter).member_id);
    fixture.sync_own(&ids[0]);
    fixture.advance_with_heartbeats(SESSION_MS - 1_000, &[&ids[0]]);
    fixture.sync_own(&ids[1]);
    fixture.advance_with_heartbeats(SESSION_MS - 1_000, &[&ids[0]]);
    assert_eq!((fixture.state(), fixture.group.size()), (GroupState::Stable, 2));
    fixture.advance_with_heartbeats(1_000, &[&ids[0]]);
    assert_eq!(fixture.group.size(), 1);
}

#[test]
fn session_can_expire_during_rebalance() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    let rejoins = fixture.join(&client().with_id(&ids[0]));
    fixture.advance_ms(SESSION_MS);
    assert_eq!(fixture.join_response(rejoins).members.len(), 1);
}

#[test]
fn commit_requires_current_member_and_generation() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    let cases = [
        (&*ids[0], None, 1, OK),
        (&*ids[0], None, 0, ErrorCode::ILLEGAL_GENERATION),
        (&*ids[0], None, -1, ErrorCode::ILLEGAL_GENERATION),
        (&*ids[0], Some("i"), 1, ErrorCode::UNKNOWN_MEMBER_ID),
        ("stranger", None, 1, ErrorCode::UNKNOWN_MEMBER_ID),
        ("", None, 1, ErrorCode::UNKNOWN_MEMBER_ID),
        ("", None, -1, ErrorCode::UNKNOWN_MEMBER_ID),
    ];
    for (id, instance_id, generation, error) in cases {
        assert_eq!(commit(&mut fixture, id, instance_id, generation), error, "{id} {generation}");
    }
    assert_eq!(commit_in_transaction(&mut fixture, "", -1), OK, "old clients send no member id");
    assert_eq!(commit_in_transaction(&mut fixture, "stranger", 1), ErrorCode::UNKNOWN_MEMBER_ID);
    fixture.join(&client().with_id(&ids[0]));
    assert_eq!(commit(&mut fixture, &ids[1], None, 1), OK, "allowed before rejoining");
    fixture.join(&client().with_id(&ids[1]));
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
    assert_eq!(commit(&mut fixture, &ids[1], None, 1), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(commit(&mut fixture, &ids[1], None, 2), ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(commit_in_transaction(&mut fixture, &ids[1], 2), OK);
}

#[test]
fn empty_group_accepts_commit_without_generation() {
    let mut fixture = Fixture::new();
    assert_eq!(commit(&mut fixture, "", None, -1), OK);
    assert_eq!(commit(&mut fixture, "somebody", None, -1), OK, "Kafka ignores the member id");
    assert_eq!(commit(&mut fixture, "somebody", None, 0), ErrorCode::UNKNOWN_MEMBER_ID);
    fixture.group.delete().unwrap();
    assert_eq!(commit(&mut fixture, "", None, -1), ErrorCode::COORDINATOR_NOT_AVAILABLE);
}

#[test]
fn leave_triggers_rebalance() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    assert_eq!(fixture.leave(&[("stranger", None)]), [ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(fixture.leave(&[("", None)]), [ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(fixture.leave(&[(&ids[0], Some("i"))]), [ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(fixture.leave(&[]), []);
    assert_eq!(fixture.state(), GroupState::Stable);
    assert_eq!(fixture.leave(&[(&ids[0], None), (&ids[0], None)]), [OK, ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!((fixture.state(), fixture.ids()), (GroupState::PreparingRebalance, vec![ids[1].clone()]));
    let rejoins = fixture.join(&client().with_id(&ids[1]));
    assert_eq!(&*fixture.join_response(rejoins).leader, &*ids[1]);
    assert_eq!(fixture.leave(&[(&ids[1], None)]), [OK]);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn leave_fails_waiting_requests() {
    let mut fixture = Fixture::new();
    let joins = fixture.join(&client());
    let id = fixture.ids().remove(0);
    assert_eq!(fixture.leave(&[(&id, None)]), [OK]);
    assert_eq!(fixture.join_response(joins).error, ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(fixture.state(), GroupState::PreparingRebalance, "initial delay continues");
    fixture.advance_ms(3_000);
    assert_eq!(fixture.state(), GroupState::Empty);
    let waiters = [fixture.join(&client()), fixture.join(&client())];
    fixture.advance_ms(6_000);
    let ids = waiters.map(|waiter| fixture.join_response(waiter).member_id);
    let syncs = fixture.sync(&ids[1], &[]);
    assert_eq!(fixture.leave(&[(&ids[1], None)]), [OK]);
    assert_eq!(fixture.sync_response(syncs).error, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn pending_member_can_leave() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    let pending_id = fixture.join_now(&client().requiring_id()).member_id;
    let rejoins = fixture.join(&client().with_id(&ids[0]));
    assert!(!fixture.has_response(rejoins));
    assert_eq!(fixture.leave(&[(&pending_id, None), ("stranger", None)]), [OK, ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(fixture.join_response(rejoins).members.len(), 1);
    fixture.sync_own(&ids[0]);
    let pending_id = fixture.join_now(&client().requiring_id()).member_id;
    assert_eq!(fixture.leave(&[(&pending_id, None)]), [OK]);
    assert_eq!((fixture.state(), fixture.group.generation), (GroupState::Stable, 2), "no rebalance");
}

#[test]
fn only_empty_groups_are_deleted() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    assert_eq!(fixture.group.delete(), Err(ErrorCode::NON_EMPTY_GROUP));
    fixture.join(&client().with_id(&ids[0]));
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
    assert_eq!(fixture.group.delete(), Err(ErrorCode::NON_EMPTY_GROUP));
    fixture.join(&client());
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    assert_eq!(fixture.group.delete(), Err(ErrorCode::NON_EMPTY_GROUP));
    let all = fixture.ids();
    assert_eq!(fixture.leave(&[(&all[0], None), (&all[1], None)]), [OK, OK]);
    assert_eq!(fixture.state(), GroupState::Empty);
    assert_eq!(fixture.group.delete(), Ok(()));
    assert_eq!(fixture.state(), GroupState::Dead);
    assert_eq!(fixture.group.delete(), Err(ErrorCode::GROUP_ID_NOT_FOUND));
    assert!(fixture.group.leave(fixture.now, &[], &mut Vec::new()).is_err());
}

#[test]
fn offset_delete_requires_empty_or_consumer_group() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    assert_eq!(fixture.group.check_offset_delete(), Ok(()), "by topic");
    fixture.leave(&[(&ids[0], None)]);
    assert_eq!(fixture.group.check_offset_delete(), Ok(()));
    fixture.stabilize(&[Client { protocol_type: "connect", ..client() }]);
    assert_eq!(fixture.group.check_offset_delete(), Err(ErrorCode::NON_EMPTY_GROUP));
    fixture.group.shut_down(ErrorCode::NOT_COORDINATOR, &mut Vec::new());
    assert_eq!(fixture.group.check_offset_delete(), Err(ErrorCode::GROUP_ID_NOT_FOUND));
}

#[test]
fn shutdown_fails_waiting_requests() {
    let mut fixture = Fixture::new();
    let joins = fixture.join(&client());
    let mut out = Vec::new();
    fixture.group.shut_down(ErrorCode::NOT_COORDINATOR, &mut out);
    fixture.record_effects(out);
    assert_eq!(fixture.join_response(joins).error, ErrorCode::NOT_COORDINATOR);
    let mut fixture = Fixture::new();
    let waiters = [fixture.join(&client()), fixture.join(&client())];
    fixture.advance_ms(6_000);
    fixture.auto_persist = false;
    let ids = waiters.map(|waiter| fixture.join_response(waiter).member_id);
    let syncs = ids.each_ref().map(|id| fixture.sync_own(id));
    let mut out = Vec::new();
    fixture.group.shut_down(ErrorCode::NOT_COORDINATOR, &mut out);
    fixture.record_effects(out);
    for waiter in syncs {
        assert_eq!(fixture.sync_response(waiter).error, ErrorCode::NOT_COORDINATOR);
    }
    fixture.store(Ok(()));
    assert_eq!(fixture.state(), GroupState::Dead);
}
