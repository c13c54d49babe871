//! Tests of groups restored from the log.

use corelog_base::types::{Instant, Micros};

use super::*;

fn restored(fixture: &Fixture, settings: &GroupSettings) -> Fixture {
    let stored = fixture.log.last().unwrap().clone();
    Fixture::with_group(fixture.now, ClassicGroup::restore(fixture.now, settings, "g".into(), stored))
}

#[test]
fn restores_stable_group() {
    let (before, ids) = Fixture::stable(&[client(), client().with_topics(&["u"]), client().with_instance("i")]);
    let mut fixture = restored(&before, &SETTINGS);
    assert_eq!((fixture.state(), fixture.group.generation), (GroupState::Stable, 1));
    assert_eq!(fixture.group.leader, before.group.leader);
    assert_eq!(fixture.group.subscribed_topics, before.group.subscribed_topics);
    let described = fixture.group.describe();
    let expected = before.group.describe();
    for (member, expected) in described.members.iter().zip(&expected.members) {
        assert_eq!((member.member_id, member.instance_id), (expected.member_id, expected.instance_id));
        assert_eq!((&member.metadata, &member.assignment), (&expected.metadata, &expected.assignment));
        assert_eq!((member.client_id, member.client_host), ("app", "/127.0.0.1"));
    }
    for id in &ids {
        assert_eq!(fixture.heartbeat(id), OK);
    }
    assert_eq!(fixture.join_now(&client().with_id(&ids[1]).with_topics(&["u"])).generation, 1);
    let rejoined = fixture.join_now(&client().with_instance("i"));
    assert_eq!((rejoined.error, fixture.state()), (OK, GroupState::Stable));
    fixture.advance_ms(SESSION_MS);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn empty_group_keeps_generation() {
    let (mut before, ids) = Fixture::stable(&[client()]);
    before.leave(&[(&ids[0], None)]);
    let since_ms = before.now.wall_ms;
    before.advance_ms(5_000);
    let mut fixture = restored(&before, &SETTINGS);
    assert_eq!((fixture.state(), fixture.group.generation), (GroupState::Empty, 2));
    assert_eq!(fixture.group.offset_expiry(), OffsetExpiry::SinceEmpty(since_ms));
    assert_eq!(fixture.group.next_deadline(), None);
    fixture.stabilize(&[client()]);
    assert_eq!(fixture.group.generation, 3);
}

#[test]
fn oversized_group_rebalances() {
    let (before, ids) = Fixture::stable(&[client(), client(), client()]);
    let mut fixture = restored(&before, &GroupSettings { max_size: 2, ..SETTINGS });
    fixture.settings.max_size = 2;
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    assert!(fixture.group.check_commit(fixture.now, &ids[2], None, 1, false).is_ok(), "it can commit first");
    fixture.join(&client().with_id(&ids[0]));
    fixture.join(&client().with_id(&ids[1]));
    assert_eq!(fixture.join_error(&client().with_id(&ids[2])), ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(fixture.state(), GroupState::CompletingRebalance);
}

#[test]
fn tolerates_inconsistent_record() {
    let member = |id: &str, instance_id: Option<&str>| StoredMember {
        member_id: id.into(),
        instance_id: instance_id.map(Into::into),
        client_id: "c".into(),
        client_host: "h".into(),
        rebalance_timeout_ms: -1,
        session_timeout_ms: 6_000,
        subscription: Bytes::new(),
        assignment: Bytes::new(),
    };
    let stored = StoredGroup {
        protocol_type: Some("".into()),
        generation: 7,
        protocol_name: None,
        leader: Some("nobody".into()),
        current_state_timestamp_ms: None,
        members: vec![member("a", Some("i")), member("b", Some("i")), member("c", None), member("c", Some("j"))],
    };
    let now = Now { monotonic: Instant::ZERO, wall_ms: 0 };
    let mut fixture = Fixture::with_group(now, ClassicGroup::restore(now, &SETTINGS, "g".into(), stored));
    assert_eq!(fixture.ids(), ["b", "c"]);
    assert_eq!(fixture.group.leader.as_deref(), Some("b"));
    assert_eq!(fixture.group.protocol_type(), None);
    assert_eq!(fixture.group.members.rebalance_timeout(), Micros(6_000_000), "falls back to the session timeout");
    let waiter = fixture.sync("c", &[]);
    assert_eq!(fixture.sync_response(waiter).error, OK);
    fixture.advance_ms(6_000);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn static_member_with_unpersisted_id_is_not_fenced() {
    let static_member = client().with_instance("i");
    let (before, ids) = Fixture::stable(&[client(), static_member.clone()]);
    let mut fixture = restored(&before, &SETTINGS);
    let now = fixture.now;
    let generation = fixture.group.generation;
    let unpersisted = static_member.with_id("told-and-lost");
    let unknown = ErrorCode::UNKNOWN_MEMBER_ID;
    assert_eq!(fixture.group.heartbeat(now, "told-and-lost", Some("i"), generation + 1), unknown);
    assert_eq!(fixture.join_error(&unpersisted), unknown);
    let rejoined = fixture.join_now(&static_member);
    assert_eq!((rejoined.error, fixture.state()), (OK, GroupState::Stable), "rejoins with a new id");
    assert_eq!(fixture.join_error(&unpersisted), ErrorCode::FENCED_INSTANCE_ID);
    let mut fixture = restored(&before, &SETTINGS);
    assert_eq!(fixture.group.heartbeat(now, &ids[1], Some("i"), generation), OK);
    assert_eq!(fixture.join_error(&unpersisted), ErrorCode::FENCED_INSTANCE_ID, "the stored one is alive");
}

#[test]
fn replaced_member_stays_fenced() {
    let static_member = client().with_instance("i");
    let (mut before, ids) = Fixture::stable(&[client(), static_member.clone()]);
    let successor = before.join_now(&static_member).member_id;
    let mut fixture = restored(&before, &SETTINGS);
    let now = fixture.now;
    let generation = fixture.group.generation;
    assert_eq!(fixture.group.heartbeat(now, &ids[1], Some("i"), generation), ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(fixture.group.heartbeat(now, &successor, Some("i"), generation), OK);
}
