//! Complexity tests: the work of a rebalance is linear in the number of members.

use super::*;

const MEMBERS: usize = 1_000;
/// Maximum visits per member and rebalance.
const VISITS_EACH_MAX: usize = 15;

/// Returns and resets the visit count.
fn visits(fixture: &Fixture) -> usize {
    fixture.group.members.visits.replace(0)
}

/// Syncs all members, the leader last.
fn sync_all(fixture: &mut Fixture, ids: &[String]) {
    let leader: String = (**fixture.group.leader.as_ref().unwrap()).into();
    let followers: Vec<_> = ids.iter().filter(|id| **id != leader).map(|id| fixture.sync(id, &[])).collect();
    let assignments: Vec<_> = ids.iter().map(|id| (&**id, id.as_bytes())).collect();
    fixture.sync(&leader, &assignments);
    assert!(followers.iter().all(|waiter| fixture.sync_response(*waiter).error == OK));
    assert_eq!(fixture.state(), GroupState::Stable);
}

/// Creates a Stable group of `MEMBERS` dynamic members.
fn large_group() -> (Fixture, Vec<String>) {
    let mut fixture = Fixture::new();
    let joins = |fixture: &mut Fixture| {
        let id = fixture.join_now(&client().requiring_id()).member_id;
        fixture.join(&client().with_id(&id))
    };
    let waiters: Vec<_> = (0..MEMBERS).map(|_| joins(&mut fixture)).collect();
    fixture.advance_ms(6_000);
    let ids: Vec<_> = waiters.iter().map(|waiter| String::from(&*fixture.join_response(*waiter).member_id)).collect();
    sync_all(&mut fixture, &ids);
    (fixture, ids)
}

#[test]
fn mass_join_takes_one_generation() {
    let (fixture, _) = large_group();
    assert_eq!((fixture.group.generation, fixture.group.size(), fixture.log.len()), (1, MEMBERS, 1));
    assert!(visits(&fixture) <= VISITS_EACH_MAX * MEMBERS);
}

#[test]
fn doubling_takes_one_generation() {
    let (mut fixture, ids) = large_group();
    visits(&fixture);
    let newcomers: Vec<_> = (0..MEMBERS).map(|_| fixture.join(&client())).collect();
    let rejoining: Vec<_> = ids.iter().map(|id| fixture.join(&client().with_id(id))).collect();
    let waiters = rejoining.into_iter().chain(newcomers);
    let ids: Vec<_> = waiters.map(|waiter| String::from(&*fixture.join_response(waiter).member_id)).collect();
    sync_all(&mut fixture, &ids);
    assert_eq!((fixture.group.generation, fixture.group.size()), (2, 2 * MEMBERS));
    assert!(visits(&fixture) <= VISITS_EACH_MAX * 2 * MEMBERS);
}

#[test]
fn mass_leave_takes_one_generation() {
    let (mut fixture, _) = large_group();
    visits(&fixture);
    fixture.advance_ms(SESSION_MS);
    assert_eq!((fixture.state(), fixture.group.generation, fixture.log.len()), (GroupState::Empty, 2, 2));
    assert!(visits(&fixture) <= VISITS_EACH_MAX * MEMBERS);
    let (mut fixture, ids) = large_group();
    visits(&fixture);
    for id in &ids {
        assert_eq!(fixture.leave(&[(id, None)]), [OK]);
    }
    assert_eq!((fixture.state(), fixture.group.generation), (GroupState::Empty, 2));
    assert!(visits(&fixture) <= VISITS_EACH_MAX * MEMBERS);
}

#[test]
fn heartbeat_visits_no_other_members() {
    let (mut fixture, ids) = large_group();
    visits(&fixture);
    for _ in 0..3 {
        fixture.advance_ms(3_000);
        assert!(ids.iter().all(|id| fixture.heartbeat(id) == OK));
    }
    assert_eq!(visits(&fixture), 0);
}

#[test]
fn mass_static_restart_writes_two_records() {
    let instances: Vec<&'static str> = (0..MEMBERS).map(|n| &*alloc::format!("i{n:04}").leak()).collect();
    let clients: Vec<_> = instances.iter().map(|instance| client().with_instance(instance)).collect();
    let (mut fixture, _) = Fixture::stable(&clients);
    fixture.auto_persist = false;
    visits(&fixture);
    let waiters: Vec<_> = clients.iter().map(|client| fixture.join(client)).collect();
    fixture.store(Ok(()));
    fixture.store(Ok(()));
    assert!(waiters.iter().all(|waiter| fixture.join_response(*waiter).error == OK));
    assert_eq!((fixture.state(), fixture.group.generation, fixture.log.len()), (GroupState::Stable, 1, 3));
    assert!(visits(&fixture) <= VISITS_EACH_MAX * MEMBERS);
}
