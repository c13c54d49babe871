//! Static membership tests (KIP-345, KIP-814).

use super::*;

fn leader() -> Client {
    client().with_instance("leader").with_protocols(&["range", "roundrobin"])
}

fn follower() -> Client {
    client().with_instance("follower").with_protocols(&["range", "roundrobin"])
}

fn stable() -> (Fixture, Vec<String>) {
    Fixture::stable(&[leader(), follower()])
}

#[test]
fn follower_restart_avoids_rebalance() {
    let (mut fixture, ids) = stable();
    fixture.auto_persist = false;
    let rejoined = fixture.join(&follower());
    assert!(!fixture.has_response(rejoined), "its new id is stored first");
    fixture.store(Ok(()));
    let response = fixture.join_response(rejoined);
    assert_eq!((response.error, response.generation, &*response.leader), (OK, 1, &*ids[0]));
    assert_ne!(*response.member_id, *ids[1]);
    assert_eq!((fixture.state(), response.members.len()), (GroupState::Stable, 0));
    assert!(fixture.log.last().unwrap().members.iter().any(|member| member.member_id == response.member_id));
    let syncs = fixture.sync(&response.member_id, &[]);
    assert_eq!(fixture.sync_response(syncs).assignment, ids[1].as_bytes(), "assignment is unchanged");
    let now = fixture.now;
    let generation = fixture.group.generation;
    let fenced = ErrorCode::FENCED_INSTANCE_ID;
    assert_eq!(fixture.group.heartbeat(now, &ids[1], Some("follower"), generation), fenced);
    assert_eq!(fixture.group.heartbeat(now, &ids[1], None, generation), ErrorCode::UNKNOWN_MEMBER_ID);
    assert_eq!(fixture.group.check_commit(now, &ids[1], Some("follower"), generation, false), Err(fenced));
    assert_eq!(fixture.join_error(&follower().with_id(&ids[1])), fenced);
    assert_eq!(fixture.leave(&[(&ids[1], Some("follower"))]), [fenced]);
    let syncing = SyncParams {
        member_id: &ids[1],
        instance_id: Some("follower"),
        generation,
        protocol_type: None,
        protocol_name: None,
        assignments: Vec::new(),
    };
    let waiter = fixture.sync_with(syncing);
    assert_eq!(fixture.sync_response(waiter).error, fenced);
}

/// Kafka 4.4.0 responds with `FENCED_INSTANCE_ID`.
#[test]
fn empty_member_id_is_unknown() {
    let (mut fixture, ids) = stable();
    let now = fixture.now;
    let generation = fixture.group.generation;
    let unknown = ErrorCode::UNKNOWN_MEMBER_ID;
    assert_eq!(fixture.group.heartbeat(now, "", Some("follower"), generation), unknown);
    assert_eq!(fixture.group.check_commit(now, "", Some("follower"), generation, false), Err(unknown));
    assert_eq!(fixture.group.check_commit(now, "", Some("follower"), -1, true), Err(unknown));
    assert_eq!(fixture.group.heartbeat(now, &ids[1], Some("follower"), generation), OK);
}

#[test]
fn restarted_leader_skips_assignment() {
    let (mut fixture, ids) = stable();
    let response = fixture.join_now(&leader());
    assert_eq!((response.error, &*response.leader, response.members.len()), (OK, &*ids[0], 0), "leadership is hidden");
    assert_eq!(fixture.group.leader.as_ref(), Some(&response.member_id));
    assert!(!response.skip_assignment);
    let (mut fixture, _) = stable();
    let response = fixture.join_now(&Client { supports_skip_assignment: true, ..leader() });
    assert_eq!((&response.leader, response.members.len()), (&response.member_id, 2), "leader sees all subscriptions");
    assert!(response.skip_assignment);
    assert_eq!(fixture.state(), GroupState::Stable);
    let follower = fixture.join_now(&Client { supports_skip_assignment: true, ..follower() });
    assert_eq!((follower.leader, follower.skip_assignment), (response.member_id, false));
}

#[test]
fn restart_rebalances_if_selected_protocol_changes() {
    let (mut fixture, ids) = stable();
    let same_choice = fixture.join_now(&follower().with_protocols(&["roundrobin", "range"]));
    assert_eq!((same_choice.error, fixture.state()), (OK, GroupState::Stable));
    let other_choice = fixture.join(&follower().with_protocols(&["roundrobin"]));
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    fixture.join(&leader().with_id(&ids[0]));
    let response = fixture.join_response(other_choice);
    assert_eq!((response.generation, response.protocol_name.as_deref()), (2, Some("roundrobin")));
}

#[test]
fn failed_write_restores_old_id() {
    let (mut fixture, ids) = stable();
    fixture.auto_persist = false;
    let rejoined = fixture.join(&Client { session_timeout_ms: 2_000, ..leader().with_protocols(&["range"]) });
    fixture.store(Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
    let response = fixture.join_response(rejoined);
    assert_eq!((response.error, &*response.member_id), (ErrorCode::COORDINATOR_NOT_AVAILABLE, ""));
    assert_eq!((fixture.state(), fixture.group.leader.as_deref()), (GroupState::Stable, Some(&*ids[0])));
    let member = fixture.group.members.get(&ids[0]).unwrap();
    assert_eq!((member.profile.session_timeout_ms, member.profile.protocols.len()), (10_000, 2));
    assert_eq!(member.assignment, ids[0].as_bytes());
    assert_eq!(fixture.heartbeat(&ids[0]), OK);
}

#[test]
fn concurrent_replacements_are_batched() {
    let instances = ["a", "b", "c", "d"];
    let clients = instances.map(|instance| client().with_instance(instance));
    let (mut fixture, ids) = Fixture::stable(&clients);
    fixture.auto_persist = false;
    let stored = fixture.log.len();
    let first = fixture.join(&clients[0]);
    let others = [1, 2, 3].map(|index: usize| fixture.join(&clients[index]));
    let once_more = fixture.join(&clients[3]);
    assert_eq!(fixture.join_response(others[2]).error, ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(fixture.persists.len(), 1);
    fixture.store(Ok(()));
    assert_eq!(fixture.join_response(first).error, OK);
    assert!(!fixture.has_response(others[0]));
    fixture.store(Ok(()));
    assert_eq!((fixture.persists.len(), fixture.log.len()), (0, stored + 2));
    for waiter in [others[0], others[1], once_more] {
        let response = fixture.join_response(waiter);
        assert_eq!(response.error, OK);
        assert!(fixture.log.last().unwrap().members.iter().any(|member| member.member_id == response.member_id));
    }
    assert!(ids.iter().all(|id| !fixture.ids().contains(id)));
}

#[test]
fn rebalance_supersedes_pending_replacement() {
    for result in [Ok(()), Err(ErrorCode::NOT_ENOUGH_REPLICAS)] {
        let (mut fixture, ids) = stable();
        fixture.auto_persist = false;
        let rejoined = fixture.join(&follower());
        let rejoins = fixture.join(&leader().with_id(&ids[0]));
        assert_eq!(fixture.join_response(rejoins).generation, 2, "all have joined");
        assert_eq!(fixture.join_response(rejoined).generation, 2);
        fixture.store(result);
        assert_eq!(fixture.state(), GroupState::CompletingRebalance);
        assert!(fixture.ids().contains(&fixture.join_response(rejoined).member_id.as_ref().into()));
    }
}

#[test]
fn requests_with_old_id_are_fenced() {
    let (mut fixture, ids) = stable();
    fixture.join(&client());
    let waits = fixture.join(&follower().with_id(&ids[1]));
    let rejoined = fixture.join(&follower());
    let response = fixture.join_response(waits);
    assert_eq!((response.error, &*response.member_id), (ErrorCode::FENCED_INSTANCE_ID, &*ids[1]));
    assert!(!fixture.has_response(rejoined));
    fixture.join(&leader().with_id(&ids[0]));
    assert_eq!(fixture.join_response(rejoined).generation, 2);
    let new_id = fixture.join_response(rejoined).member_id;
    let syncs = fixture.sync(&new_id, &[]);
    fixture.join(&follower());
    assert_eq!(fixture.sync_response(syncs).error, ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(fixture.state(), GroupState::PreparingRebalance, "the leader may have seen the old id");
}

#[test]
fn member_id_must_match_instance_id() {
    let (mut fixture, ids) = stable();
    assert_eq!(fixture.join_error(&follower().with_id(&ids[0])), ErrorCode::FENCED_INSTANCE_ID);
    assert_eq!(fixture.join_error(&leader().with_id(&ids[1])), ErrorCode::FENCED_INSTANCE_ID);
    let unknown = leader().with_id(&ids[0]).with_instance("unknown");
    assert_eq!(fixture.join_error(&unknown), ErrorCode::UNKNOWN_MEMBER_ID);
    let pending_id = fixture.join_now(&client().with_protocols(&["range"]).requiring_id()).member_id;
    let pending = client().with_id(&pending_id).with_instance("new");
    assert_eq!(fixture.join_error(&pending), ErrorCode::UNKNOWN_MEMBER_ID, "only dynamic members can be pending");
    assert_eq!(fixture.state(), GroupState::Stable);
}

#[test]
fn rejoin_with_id_behaves_like_dynamic_member() {
    let (mut fixture, ids) = stable();
    let again = fixture.join_now(&follower().with_id(&ids[1]));
    assert_eq!((again.error, again.generation, &*again.member_id), (OK, 1, &*ids[1]));
    fixture.join(&leader().with_id(&ids[0]));
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
}

#[test]
fn absent_member_stays_for_one_generation() {
    let long = |client: Client| Client { session_timeout_ms: 200_000, ..client };
    let (mut fixture, ids) = Fixture::stable(&[long(leader()), long(follower())]);
    let newcomer = fixture.join(&client());
    let rejoined = fixture.join(&follower().with_id(&ids[1]));
    fixture.advance_ms(REBALANCE_MS);
    let response = fixture.join_response(newcomer);
    assert_eq!((response.generation, fixture.group.size()), (2, 3), "absent leader stays a member");
    assert_ne!(*response.leader, *ids[0]);
    assert_eq!(fixture.join_response(rejoined).leader, response.leader);
    for id in [&*response.member_id, &*ids[1]] {
        fixture.sync_own(id);
    }
    assert_eq!(fixture.state(), GroupState::Stable);
    fixture.advance_with_heartbeats(REBALANCE_MS - 1_000, &[&response.member_id, &ids[1]]);
    assert_eq!((fixture.state(), fixture.group.size()), (GroupState::Stable, 3));
    fixture.advance_with_heartbeats(1_000, &[&response.member_id, &ids[1]]);
    assert_eq!(
        (fixture.state(), fixture.group.size()),
        (GroupState::PreparingRebalance, 2),
        "removed by the sync timeout"
    );
}

#[test]
fn rebalance_without_joins_waits_for_session_timeouts() {
    let long = |client: Client| Client { session_timeout_ms: 150_000, ..client };
    let (mut fixture, ids) = Fixture::stable(&[long(leader()), long(follower())]);
    assert_eq!(fixture.leave(&[("", Some("follower"))]), [OK]);
    fixture.advance_ms(2 * REBALANCE_MS);
    assert_eq!((fixture.state(), fixture.ids()), (GroupState::PreparingRebalance, vec![ids[0].clone()]));
    fixture.advance_ms(30_000);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn leave_by_instance_id() {
    let (mut fixture, ids) = stable();
    let codes = fixture.leave(&[("", Some("unknown")), ("", Some("follower")), (&ids[0], Some("follower"))]);
    assert_eq!(codes, [ErrorCode::UNKNOWN_MEMBER_ID, OK, ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!((fixture.state(), fixture.ids()), (GroupState::PreparingRebalance, vec![ids[0].clone()]));
    assert_eq!(fixture.leave(&[(&ids[0], Some("leader"))]), [OK]);
    assert_eq!(fixture.state(), GroupState::Empty);
}

#[test]
fn leader_restart_during_rebalance_keeps_leadership() {
    let (mut fixture, ids) = stable();
    fixture.join(&follower().with_id(&ids[1]).with_topics(&["u"]));
    let rejoined = fixture.join(&leader());
    let response = fixture.join_response(rejoined);
    assert_eq!((response.generation, &response.leader), (2, &response.member_id));
    assert_eq!(response.members.len(), 2);
}

#[test]
fn full_group_accepts_restarted_member() {
    let (mut fixture, _) = stable();
    fixture.settings.max_size = 2;
    assert_eq!(fixture.join_error(&client().with_instance("third")), ErrorCode::GROUP_MAX_SIZE_REACHED);
    assert_eq!(fixture.join_error(&follower()), OK);
    let changed = fixture.join(&follower().with_protocols(&["roundrobin"]));
    assert_eq!(fixture.state(), GroupState::PreparingRebalance);
    let rejoined = fixture.join(&leader());
    assert_eq!(fixture.join_response(changed).generation, 2);
    assert_eq!(fixture.join_response(rejoined).members.len(), 2);
}
