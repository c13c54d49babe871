//! SyncGroup tests.

use super::*;

/// Creates a two-member group in CompletingRebalance.
fn completing_group() -> (Fixture, [MemberId; 2]) {
    let mut fixture = Fixture::new();
    let waiters = [fixture.join(&client()), fixture.join(&client())];
    fixture.advance_ms(6_000);
    let ids = waiters.map(|waiter| fixture.join_response(waiter).member_id);
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
    (fixture, ids)
}

#[test]
fn assignment_is_sent_once_durable() {
    let (mut fixture, ids) = completing_group();
    fixture.auto_persist = false;
    let follower = fixture.sync(&ids[1], &[]);
    let leader = fixture.sync(&ids[0], &[(&ids[1], b"two"), (&ids[0], b"one"), ("nobody", b"none")]);
    assert!(!fixture.has_response(follower) && !fixture.has_response(leader));
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
    fixture.store(Ok(()));
    assert_eq!(fixture.state(), GroupState::Stable);
    let response = fixture.sync_response(follower);
    assert_eq!((response.error, &response.assignment[..]), (OK, &b"two"[..]));
    assert_eq!(
        (response.protocol_type.as_deref(), response.protocol_name.as_deref()),
        (Some("consumer"), Some("range"))
    );
    assert_eq!(fixture.sync_response(leader).assignment, &b"one"[..]);
    let stored = &fixture.log[0];
    assert_eq!((stored.generation, stored.leader.as_ref()), (1, Some(&ids[0])));
    let assignments: Vec<_> = stored.members.iter().map(|member| &member.assignment[..]).collect();
    assert_eq!(assignments, [b"one", b"two"]);
}

#[test]
fn late_follower_gets_immediate_response() {
    let (mut fixture, ids) = completing_group();
    fixture.sync_own(&ids[0]);
    assert_eq!(fixture.state(), GroupState::Stable);
    let follower = fixture.sync(&ids[1], &[]);
    assert_eq!(fixture.sync_response(follower).assignment, ids[1].as_bytes());
    let again = fixture.sync(&ids[1], &[]);
    assert_eq!(fixture.sync_response(again).assignment, ids[1].as_bytes());
}

#[test]
fn omitted_member_gets_empty_assignment() {
    let (mut fixture, ids) = completing_group();
    let waiters = [fixture.sync(&ids[1], &[]), fixture.sync(&ids[0], &[])];
    for waiter in waiters {
        let response = fixture.sync_response(waiter);
        assert_eq!((response.error, response.assignment.len()), (OK, 0));
    }
}

#[test]
fn rejects_invalid_sync() {
    let (mut fixture, ids) = completing_group();
    let good = SyncParams {
        member_id: &ids[1],
        instance_id: None,
        generation: 1,
        protocol_type: Some("consumer"),
        protocol_name: Some("range"),
        assignments: Vec::new(),
    };
    let cases = [
        (SyncParams { member_id: "stranger", ..good.clone() }, ErrorCode::UNKNOWN_MEMBER_ID),
        (SyncParams { member_id: "", ..good.clone() }, ErrorCode::UNKNOWN_MEMBER_ID),
        (SyncParams { instance_id: Some("i"), ..good.clone() }, ErrorCode::UNKNOWN_MEMBER_ID),
        (SyncParams { generation: 0, ..good.clone() }, ErrorCode::ILLEGAL_GENERATION),
        (SyncParams { generation: 2, ..good.clone() }, ErrorCode::ILLEGAL_GENERATION),
        (SyncParams { protocol_type: Some("connect"), ..good.clone() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (SyncParams { protocol_name: Some("x"), ..good.clone() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
    ];
    for state in [GroupState::CompletingRebalance, GroupState::Stable, GroupState::PreparingRebalance] {
        match state {
            GroupState::Stable => _ = fixture.sync_own(&ids[0]),
            GroupState::PreparingRebalance => _ = fixture.join(&client()),
            _ => {}
        }
        assert_eq!(fixture.state(), state);
        for (syncing, error) in &cases {
            let waiter = fixture.sync_with(syncing.clone());
            assert_eq!(fixture.sync_response(waiter), SyncResponse::rejected(*error));
        }
    }
    let waiter = fixture.sync_with(good);
    assert_eq!(fixture.sync_response(waiter).error, ErrorCode::REBALANCE_IN_PROGRESS);
}

#[test]
fn empty_group_returns_unknown_member() {
    let mut fixture = Fixture::new();
    let waiter = fixture.sync("m", &[]);
    assert_eq!(fixture.sync_response(waiter).error, ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn failed_assignment_write_restarts_rebalance() {
    let cases = [
        (ErrorCode::NOT_ENOUGH_REPLICAS, ErrorCode::COORDINATOR_NOT_AVAILABLE),
        (ErrorCode::REQUEST_TIMED_OUT, ErrorCode::COORDINATOR_NOT_AVAILABLE),
        (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::COORDINATOR_NOT_AVAILABLE),
        (ErrorCode::NOT_LEADER_OR_FOLLOWER, ErrorCode::NOT_COORDINATOR),
        (ErrorCode::KAFKA_STORAGE_ERROR, ErrorCode::NOT_COORDINATOR),
        (ErrorCode::MESSAGE_TOO_LARGE, ErrorCode::UNKNOWN_SERVER_ERROR),
        (ErrorCode::RECORD_LIST_TOO_LARGE, ErrorCode::UNKNOWN_SERVER_ERROR),
        (ErrorCode::INVALID_FETCH_SIZE, ErrorCode::UNKNOWN_SERVER_ERROR),
        (ErrorCode::UNKNOWN_SERVER_ERROR, ErrorCode::UNKNOWN_SERVER_ERROR),
    ];
    for (log_error, expected) in cases {
        let (mut fixture, ids) = completing_group();
        fixture.auto_persist = false;
        let waiters = [fixture.sync_own(&ids[1]), fixture.sync_own(&ids[0])];
        fixture.store(Err(log_error));
        for waiter in waiters {
            assert_eq!(fixture.sync_response(waiter), SyncResponse::rejected(expected));
        }
        assert_eq!(fixture.state(), GroupState::PreparingRebalance);
        assert!(fixture.group.describe().members.iter().all(|member| member.assignment.is_empty()));
    }
}

#[test]
fn stale_assignment_is_discarded() {
    let (mut fixture, ids) = completing_group();
    fixture.auto_persist = false;
    let leader = fixture.sync_own(&ids[0]);
    let rejoins = fixture.join(&client().with_topics(&["u"]).with_id(&ids[1]));
    assert_eq!(fixture.sync_response(leader).error, ErrorCode::REBALANCE_IN_PROGRESS);
    fixture.store(Ok(()));
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    fixture.join(&client().with_id(&ids[0]));
    assert_eq!(fixture.join_response(rejoins).generation, 2);
    assert!(fixture.group.describe().members.iter().all(|member| member.assignment.is_empty()));
}

#[test]
fn leader_retry_keeps_first_assignment() {
    let (mut fixture, ids) = completing_group();
    fixture.auto_persist = false;
    let first = fixture.sync(&ids[0], &[(&ids[0], b"first")]);
    let again = fixture.sync(&ids[0], &[(&ids[0], b"again")]);
    assert_eq!(fixture.sync_response(first).error, ErrorCode::REBALANCE_IN_PROGRESS);
    assert_eq!(fixture.persists.len(), 1);
    fixture.store(Ok(()));
    assert_eq!(fixture.sync_response(again).assignment, &b"first"[..]);
}

#[test]
fn sync_timeout_removes_member() {
    let cases: [(&[usize], &[usize]); 4] = [(&[], &[]), (&[0], &[0]), (&[1], &[1]), (&[0, 1], &[0, 1])];
    for (syncing, staying) in cases {
        let (mut fixture, ids) = completing_group();
        let waiters: Vec<_> = syncing.iter().map(|index| fixture.sync_own(&ids[*index])).collect();
        fixture.advance_with_heartbeats(REBALANCE_MS - 1_000, &[&ids[0], &ids[1]]);
        assert_eq!(fixture.group.size(), 2);
        fixture.advance_ms(1_000);
        let staying: Vec<_> = staying.iter().map(|index| String::from(&*ids[*index])).collect();
        assert_eq!(fixture.ids(), staying);
        match (syncing, staying.len()) {
            (_, 2) => assert_eq!(fixture.state(), GroupState::Stable),
            (_, 0) => assert_eq!(fixture.state(), GroupState::Empty),
            (&[0], _) => assert_eq!(fixture.state(), GroupState::PreparingRebalance),
            _ => {
                assert_eq!(fixture.sync_response(waiters[0]).error, ErrorCode::REBALANCE_IN_PROGRESS);
                assert_eq!(fixture.state(), GroupState::PreparingRebalance, "leader was removed");
                assert_eq!(fixture.group.leader.as_ref(), Some(&ids[1]));
            }
        }
    }
}

#[test]
fn waiting_sync_needs_no_heartbeats() {
    let (mut fixture, ids) = completing_group();
    let follower = fixture.sync(&ids[1], &[]);
    fixture.advance_with_heartbeats(50_000, &[&ids[0]]);
    assert!(!fixture.has_response(follower));
    fixture.sync_own(&ids[0]);
    assert_eq!(fixture.sync_response(follower).error, OK);
    fixture.advance_with_heartbeats(SESSION_MS - 1_000, &[&ids[0]]);
    assert_eq!(fixture.group.size(), 2, "the response restarted the session");
    fixture.advance_with_heartbeats(1_000, &[&ids[0]]);
    assert_eq!(fixture.ids(), [&*ids[0]]);
}
