//! JoinGroup tests with dynamic members.

use super::*;

#[test]
fn first_member_leads_after_initial_delay() {
    let mut fixture = Fixture::new();
    let first = fixture.join(&client());
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    fixture.advance_ms(2_999);
    assert!(!fixture.has_response(first));
    fixture.advance_ms(1);
    let response = fixture.join_response(first);
    assert_eq!((response.error, response.generation, response.skip_assignment), (OK, 1, false));
    assert_eq!(response.leader, response.member_id);
    assert_eq!(response.protocol_type.as_deref(), Some("consumer"));
    assert_eq!(response.protocol_name.as_deref(), Some("range"));
    assert_eq!(response.members.len(), 1);
    assert_eq!(response.members[0].metadata, subscription(&["t"]));
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
}

#[test]
fn member_id_format() {
    let mut fixture = Fixture::new();
    let id = fixture.join_now(&client().requiring_id()).member_id;
    assert_eq!(&*id, "app-00000000-0000-4000-8000-000000000001");
    let static_member = fixture.join(&client().with_instance("i"));
    fixture.advance_ms(3_000);
    assert_eq!(&*fixture.join_response(static_member).member_id, "i-00000000-0000-4000-8000-000000000002");
    assert_eq!(MemberSuffix([0xff; 16]).with_prefix("c"), "c-ffffffff-ffff-4fff-bfff-ffffffffffff".into());
}

#[test]
fn new_member_extends_initial_delay() {
    let mut fixture = Fixture::new();
    let first = fixture.join(&client());
    fixture.advance_ms(2_000);
    let second = fixture.join(&client());
    fixture.advance_ms(1_000);
    assert!(!fixture.has_response(first), "delay was extended");
    fixture.advance_ms(2_999);
    assert!(!fixture.has_response(first));
    fixture.advance_ms(1);
    assert_eq!(fixture.join_response(first).members.len(), 2, "delay ends without new members");
    assert_eq!(fixture.join_response(second).members.len(), 0, "a follower does not assign");
    assert_eq!(fixture.join_response(second).leader, fixture.join_response(first).member_id);
}

#[test]
fn initial_delay_is_capped_by_rebalance_timeout() {
    let mut fixture = Fixture::new();
    let short_timeout = Client { rebalance_timeout_ms: 7_000, ..client() };
    let first = fixture.join(&short_timeout);
    for _ in 0..6 {
        fixture.advance_ms(1_000);
        fixture.join(&short_timeout);
    }
    fixture.advance_ms(999);
    assert!(!fixture.has_response(first));
    fixture.advance_ms(1);
    assert_eq!(fixture.join_response(first).members.len(), 7);
}

#[test]
fn zero_initial_delay_completes_on_next_tick() {
    let mut fixture = Fixture::new();
    fixture.settings.initial_rebalance_delay_ms = 0;
    let first = fixture.join(&client());
    assert!(!fixture.has_response(first));
    assert_eq!(fixture.group.next_deadline(), Some(fixture.now.monotonic));
    fixture.advance_ms(0);
    assert_eq!(fixture.join_response(first).generation, 1);
}

#[test]
fn longest_rebalance_timeout_applies() {
    let (mut fixture, ids) = Fixture::stable(&[client(), Client { rebalance_timeout_ms: 5_000, ..client() }]);
    let newcomer = fixture.join(&Client { rebalance_timeout_ms: 1_000, ..client() });
    fixture.advance_with_heartbeats(59_000, &[&ids[0], &ids[1]]);
    assert!(!fixture.has_response(newcomer));
    fixture.advance_ms(1_000);
    assert_eq!(fixture.join_response(newcomer).members.len(), 1);
}

#[test]
fn new_member_gets_member_id_required() {
    let mut fixture = Fixture::new();
    let pending = fixture.join_now(&client().requiring_id());
    assert_eq!((pending.error, pending.generation), (ErrorCode::MEMBER_ID_REQUIRED, -1));
    assert_eq!(fixture.state(), GroupState::Empty);
    assert_eq!(fixture.group.size(), 0);
    assert!(!fixture.group.is_empty_and_idle());
    let joins = fixture.join(&client().requiring_id().with_id(&pending.member_id));
    fixture.advance_ms(3_000);
    assert_eq!(fixture.join_response(joins).member_id, pending.member_id);
    assert_eq!(fixture.ids(), [&*pending.member_id]);
}

#[test]
fn pending_member_expires_after_session_timeout() {
    let mut fixture = Fixture::new();
    let pending = fixture.join_now(&client().requiring_id());
    fixture.advance_ms(SESSION_MS - 1);
    assert!(!fixture.group.is_empty_and_idle());
    fixture.advance_ms(1);
    assert!(fixture.group.is_empty_and_idle());
    assert_eq!(fixture.group.next_deadline(), None);
    assert_eq!(fixture.join_error(&client().with_id(&pending.member_id)), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn rebalance_waits_for_pending_member() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    let pending = fixture.join_now(&client().requiring_id());
    assert_eq!(fixture.state(), GroupState::Stable, "nobody joined yet");
    let leader = fixture.join(&client().with_id(&ids[0]));
    assert!(!fixture.has_response(leader));
    let joins = fixture.join(&client().with_id(&pending.member_id));
    assert_eq!(fixture.join_response(leader).members.len(), 2);
    assert_eq!(fixture.join_response(joins).generation, 2);
}

#[test]
fn rebalance_completes_when_pending_member_expires() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    fixture.join_now(&client().requiring_id());
    let leader = fixture.join(&client().with_id(&ids[0]));
    fixture.advance_ms(SESSION_MS - 1);
    assert!(!fixture.has_response(leader));
    fixture.advance_ms(1);
    assert_eq!(fixture.join_response(leader).members.len(), 1);
}

#[test]
fn pending_member_limit_evicts_oldest() {
    let mut fixture = Fixture::new();
    let first = fixture.join_now(&client().requiring_id()).member_id;
    let second = fixture.join_now(&client().requiring_id()).member_id;
    for _ in 1..corelog_base::limits::GROUP_PENDING_MEMBERS_MAX {
        fixture.join_now(&client().requiring_id());
    }
    assert_eq!(fixture.join_error(&client().with_id(&first)), ErrorCode::UNKNOWN_MEMBER_ID);
    fixture.join(&client().with_id(&second));
    assert_eq!(fixture.ids(), [&*second]);
}

#[test]
fn rejected_join_has_no_effect() {
    let not_allowed = [
        (Client { session_timeout_ms: 999, ..client() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (Client { session_timeout_ms: 600_001, ..client() }, ErrorCode::INVALID_SESSION_TIMEOUT),
        (Client { protocol_type: "", ..client() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (client().with_protocols(&[]), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (client().with_id("stranger"), ErrorCode::UNKNOWN_MEMBER_ID),
        (client().with_id("stranger").with_instance("i"), ErrorCode::UNKNOWN_MEMBER_ID),
    ];
    for (client, error) in &not_allowed {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.join_error(client), *error);
        assert!(fixture.group.is_empty_and_idle());
        assert_eq!(fixture.group.protocol_type(), None);
    }
    let not_compatible = [
        (Client { protocol_type: "connect", ..client() }, ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (client().with_protocols(&["roundrobin"]), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (client().with_protocols(&["roundrobin"]).requiring_id(), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
        (client().with_protocols(&["roundrobin"]).with_instance("i"), ErrorCode::INCONSISTENT_GROUP_PROTOCOL),
    ];
    for (newcomer, error) in not_compatible.iter().chain(&not_allowed) {
        let (mut fixture, ids) = Fixture::stable(&[client()]);
        let response = fixture.join_now(newcomer);
        assert_eq!((response.error, &*response.member_id), (*error, &*newcomer.member_id));
        assert_eq!((response.protocol_type, response.protocol_name), (None, None));
        assert_eq!((fixture.state(), fixture.ids()), (GroupState::Stable, ids));
    }
}

#[test]
fn empty_group_accepts_any_protocol_type() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    fixture.leave(&[(&ids[0], None)]);
    assert_eq!(fixture.group.protocol_type(), Some("consumer"));
    fixture.stabilize(&[Client { protocol_type: "connect", ..client().with_protocols(&["v2"]) }]);
    assert_eq!((fixture.group.protocol_type(), fixture.group.protocol_name()), (Some("connect"), Some("v2")));
    assert_eq!(fixture.group.generation, 3);
}

#[test]
fn selects_most_preferred_common_protocol() {
    let cases: [(&[&[&'static str]], &str); 5] = [
        (&[&["a", "b"], &["b", "a"], &["b", "a"]], "b"),
        (&[&["a", "b", "c"], &["b", "c"], &["c", "b"]], "b"),
        (&[&["a", "b"], &["b", "a"]], "a"),
        (&[&["b", "a"], &["b"], &["a", "b"]], "b"),
        (&[&["a", "a", "b"], &["b", "a"], &["b", "a"]], "b"),
    ];
    for (supported, chosen) in cases {
        let clients: Vec<_> = supported.iter().map(|names| client().with_protocols(names)).collect();
        let (fixture, _) = Fixture::stable(&clients);
        assert_eq!(fixture.group.protocol_name(), Some(chosen), "{supported:?}");
    }
}

#[test]
fn unchanged_follower_rejoins_without_rebalance() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    let response = fixture.join_now(&client().with_id(&ids[1]));
    assert_eq!((response.error, response.generation, &*response.leader), (OK, 1, &*ids[0]));
    assert_eq!(fixture.state(), GroupState::Stable);
    let waiter = fixture.sync(&ids[1], &[]);
    assert_eq!(fixture.sync_response(waiter).assignment, ids[1].as_bytes());
}

#[test]
fn leader_or_changed_follower_triggers_rebalance() {
    for (index, rejoining) in
        [(0, client()), (1, client().with_topics(&["t", "u"])), (1, client().with_protocols(&["range", "x"]))]
    {
        let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
        let joins = fixture.join(&rejoining.with_id(&ids[index]));
        assert_eq!(fixture.state(), GroupState::PreparingRebalance);
        assert_eq!(fixture.heartbeat(&ids[1 - index]), ErrorCode::REBALANCE_IN_PROGRESS);
        let other = fixture.join(&client().with_id(&ids[1 - index]));
        assert_eq!(fixture.join_response(joins).generation, 2);
        assert_eq!(fixture.join_response(other).generation, 2);
        assert_eq!(&*fixture.join_response(other).leader, &*ids[0], "it keeps its leader");
    }
}

#[test]
fn retried_join_gets_same_response() {
    let mut fixture = Fixture::new();
    let first = fixture.join(&client());
    let second = fixture.join(&client());
    fixture.advance_ms(6_000);
    let first = fixture.join_response(first);
    let second = fixture.join_response(second);
    assert_eq!(fixture.join_now(&client().with_id(&first.member_id)), first);
    assert_eq!(fixture.join_now(&client().with_id(&second.member_id)), second);
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
}

#[test]
fn changed_metadata_restarts_completing_rebalance() {
    let mut fixture = Fixture::new();
    let first = fixture.join(&client());
    let second = fixture.join(&client());
    fixture.advance_ms(6_000);
    let ids = [first, second].map(|waiter| fixture.join_response(waiter).member_id);
    let waits = fixture.sync(&ids[1], &[]);
    let again = fixture.join(&client().with_topics(&["u"]).with_id(&ids[0]));
    assert_eq!(fixture.sync_response(waits).error, ErrorCode::REBALANCE_IN_PROGRESS);
    fixture.join(&client().with_id(&ids[1]));
    assert_eq!(fixture.join_response(again).generation, 2);
}

#[test]
fn rebalance_timeout_removes_absent_members_and_leader() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client(), client()]);
    let newcomer = fixture.join(&client());
    let follower = fixture.join(&client().with_id(&ids[1]));
    fixture.advance_with_heartbeats(REBALANCE_MS - 1_000, &[&ids[0], &ids[2]]);
    assert!(!fixture.has_response(newcomer));
    fixture.advance_ms(1_000);
    assert_eq!(fixture.join_response(follower).leader, fixture.join_response(newcomer).leader);
    assert_eq!(fixture.group.size(), 2);
    assert!(fixture.ids().contains(&ids[1]));
    assert_eq!(fixture.heartbeat(&ids[0]), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(fixture.join_error(&client().with_id(&ids[0])), ErrorCode::UNKNOWN_MEMBER_ID);
}

#[test]
fn duplicate_join_fails_earlier_request() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client()]);
    let first = fixture.join(&client().with_id(&ids[0]));
    let again = fixture.join(&client().with_id(&ids[0]));
    assert_eq!(fixture.join_response(first).error, ErrorCode::REBALANCE_IN_PROGRESS);
    assert!(!fixture.has_response(again));
    fixture.join(&client().with_id(&ids[1]));
    assert_eq!(fixture.join_response(again).generation, 2);
}

#[test]
fn new_member_join_times_out() {
    let (mut fixture, ids) = Fixture::stable(&[Client { rebalance_timeout_ms: 900_000, ..client() }]);
    let newcomer = fixture.join(&client());
    fixture.advance_with_heartbeats(299_000, &[&ids[0]]);
    assert!(!fixture.has_response(newcomer));
    fixture.advance_with_heartbeats(1_000, &[&ids[0]]);
    let response = fixture.join_response(newcomer);
    assert_eq!((response.error, &*response.member_id), (ErrorCode::UNKNOWN_MEMBER_ID, ""));
    assert_eq!(fixture.ids(), ids);
}

#[test]
fn full_group_rejects_new_members() {
    for newcomer in [client(), client().requiring_id(), client().with_instance("i")] {
        let mut fixture = Fixture::new();
        fixture.settings.max_size = 2;
        let waiting = [fixture.join(&client()), fixture.join(&client())];
        let full = ErrorCode::GROUP_MAX_SIZE_REACHED;
        assert_eq!(fixture.join_error(&newcomer), full, "PreparingRebalance");
        fixture.advance_ms(6_000);
        assert_eq!(fixture.join_error(&newcomer), full, "CompletingRebalance");
        let ids = waiting.map(|waiter| fixture.join_response(waiter).member_id);
        fixture.sync_own(&ids[0]);
        assert_eq!(fixture.join_error(&newcomer), full, "Stable");
        assert_eq!(fixture.join_error(&client().with_id(&ids[1])), OK, "existing members can rejoin");
    }
}

#[test]
fn lowered_max_size_evicts_last_to_rejoin() {
    let (mut fixture, ids) = Fixture::stable(&[client(), client(), client()]);
    fixture.settings.max_size = 2;
    let first = fixture.join(&client().with_id(&ids[0]));
    let second = fixture.join(&client().with_id(&ids[1]));
    assert!(!fixture.has_response(first));
    let last = fixture.join_now(&client().with_id(&ids[2]));
    assert_eq!((last.error, &*last.member_id), (ErrorCode::GROUP_MAX_SIZE_REACHED, ""));
    assert_eq!(fixture.join_response(first).members.len(), 2, "join phase completed");
    assert_eq!(fixture.join_response(second).generation, 2);
}

#[test]
fn dead_group_returns_coordinator_not_available() {
    let (mut fixture, ids) = Fixture::stable(&[client()]);
    let mut out = Vec::new();
    fixture.group.shut_down(ErrorCode::NOT_COORDINATOR, &mut out);
    fixture.record_effects(out);
    for client in [client(), client().with_id(&ids[0]), client().with_instance("i")] {
        assert_eq!(fixture.join_error(&client), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    }
    let waiter = fixture.sync(&ids[0], &[]);
    assert_eq!(fixture.sync_response(waiter).error, ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(fixture.heartbeat(&ids[0]), ErrorCode::COORDINATOR_NOT_AVAILABLE);
    assert_eq!(fixture.group.next_deadline(), None);
}

#[test]
fn tracks_subscribed_topics() {
    let (mut fixture, ids) = Fixture::stable(&[client().with_topics(&["a"]), client().with_topics(&["b", "a"])]);
    assert_eq!(fixture.group.subscribed_topics, Some(["a".into(), "b".into()].into()));
    assert!(fixture.group.is_subscribed_to("b") && !fixture.group.is_subscribed_to("c"));
    assert_eq!(fixture.group.offset_expiry(), OffsetExpiry::SinceCommit);
    fixture.leave(&[(&ids[0], None), (&ids[1], None)]);
    assert!(!fixture.group.is_subscribed_to("b"));
    assert_eq!(fixture.group.offset_expiry(), OffsetExpiry::SinceEmpty(fixture.now.wall_ms));
    let (fixture, _) = Fixture::stable(&[Client { protocols: vec![("range", b"?".to_vec())], ..client() }]);
    assert!(fixture.group.is_subscribed_to("anything"), "an unparsable subscription matches all topics");
    assert_eq!(fixture.group.offset_expiry(), OffsetExpiry::Never);
    let (fixture, _) = Fixture::stable(&[Client { protocol_type: "connect", ..client() }]);
    assert_eq!(fixture.group.subscribed_topics, None);
    assert!(!fixture.group.is_subscribed_to("t"));
}

#[test]
fn simple_group_offsets_expire_by_commit_time() {
    let fixture = Fixture::new();
    assert_eq!(fixture.group.offset_expiry(), OffsetExpiry::SinceCommit);
}
