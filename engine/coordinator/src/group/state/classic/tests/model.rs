//! Model test with random client actions, write failures and broker crashes. Checks the invariants after every step,
//! convergence once faults stop, and cleanup once clients stop.

use alloc::format;

use proptest::prelude::*;

use super::*;

const CLIENTS: usize = 6;
/// The first clients are static.
const INSTANCES: [&str; 2] = ["i0", "i1"];
/// Exceeds the longest chain of timeouts.
const CONVERGENCE_TIMEOUT_S: u64 = 900;

#[derive(Clone, Debug)]
enum Op {
    /// A client takes its next protocol step.
    Step(usize),
    /// A client joins regardless of its phase.
    Join(usize),
    /// A client changes its subscription.
    Subscribe(usize, u8),
    /// A client restarts, keeping only its instance id.
    Restart(usize),
    /// A client leaves.
    Leave(usize),
    /// A client commits offsets.
    Commit(usize),
    /// An operator removes a static member.
    Remove(usize),
    /// The clock advances by this many milliseconds.
    Advance(u64),
    /// The oldest pending write succeeds or fails.
    Store(bool),
    /// The broker crashes and reloads the group from the log.
    Kill,
}

fn op() -> impl Strategy<Value = Op> {
    let index = 0..CLIENTS;
    prop_oneof![
        30 => index.clone().prop_map(Op::Step),
        2 => index.clone().prop_map(Op::Join),
        2 => (index.clone(), 0..3_u8).prop_map(|(index, topic)| Op::Subscribe(index, topic)),
        3 => index.clone().prop_map(Op::Restart),
        2 => index.clone().prop_map(Op::Leave),
        2 => index.clone().prop_map(Op::Commit),
        1 => (0..INSTANCES.len()).prop_map(Op::Remove),
        8 => prop_oneof![Just(0), 1..200_u64, 200..4_000_u64, 4_000..70_000_u64].prop_map(Op::Advance),
        8 => proptest::bool::weighted(0.85).prop_map(Op::Store),
        1 => Just(Op::Kill),
    ]
}

/// A client's protocol state.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Unjoined,
    Joining(u32),
    Joined { is_leader: bool, members: Vec<MemberId> },
    Syncing(u32),
    Stable,
}

#[derive(Clone)]
struct SimulatedClient {
    client: Client,
    generation: i32,
    phase: Phase,
}

struct Model {
    fixture: Fixture,
    clients: Vec<SimulatedClient>,
    generation_before: i32,
    /// Number of requests dropped by broker crashes.
    lost: u32,
}

impl Model {
    fn new() -> Self {
        let mut fixture = Fixture::new();
        fixture.auto_persist = false;
        let simulated = |index: usize| SimulatedClient {
            client: Client {
                instance_id: INSTANCES.get(index).copied(),
                requires_known_member_id: index.is_multiple_of(2),
                supports_skip_assignment: index.is_multiple_of(2),
                rebalance_timeout_ms: if index == 3 { 20_000 } else { 60_000 },
                ..client().with_protocols(if index == 4 { &["range", "sticky"] } else { &["sticky", "range"] })
            },
            generation: -1,
            phase: Phase::Unjoined,
        };
        Self { fixture, clients: (0..CLIENTS).map(simulated).collect(), generation_before: 0, lost: 0 }
    }

    fn run(&mut self, op: &Op) {
        match *op {
            Op::Step(index) => self.step(index),
            Op::Join(index) => self.join(index),
            Op::Subscribe(index, topic) => {
                let client = &mut self.clients[index];
                client.client = client.client.with_topics(&["t", &format!("t{topic}")]);
                if client.phase == Phase::Stable {
                    self.join(index);
                }
            }
            Op::Restart(index) => self.reset_client(index),
            Op::Leave(index) => {
                let client = &self.clients[index];
                let id = client.client.member_id.clone();
                let instance_id = client.client.instance_id;
                if !id.is_empty() {
                    self.fixture.leave(&[(&id, instance_id)]);
                    self.reset_client(index);
                }
            }
            Op::Commit(index) => {
                let SimulatedClient { client, generation, .. } = self.clients[index].clone();
                let fixture = &mut self.fixture;
                let id = &client.member_id;
                let result = fixture.group.check_commit(fixture.now, id, client.instance_id, generation, false);
                assert!(result.is_err() || generation == fixture.group.generation || generation < 0);
            }
            Op::Remove(instance) => _ = self.fixture.leave(&[("", Some(INSTANCES[instance]))]),
            Op::Advance(ms) => self.fixture.advance_ms(ms),
            Op::Store(succeeds) => {
                if !self.fixture.persists.is_empty() {
                    self.fixture.store(if succeeds { Ok(()) } else { Err(ErrorCode::NOT_ENOUGH_REPLICAS) });
                }
            }
            Op::Kill => self.kill(),
        }
        self.deliver_responses();
        self.check();
    }

    fn step(&mut self, index: usize) {
        let SimulatedClient { client, generation, phase } = self.clients[index].clone();
        match phase {
            Phase::Unjoined => self.join(index),
            Phase::Joined { is_leader, members } => {
                let assignment_for = |id: &MemberId| (MemberId::clone(id), format!("{generation}:{id}"));
                let assignments: Vec<_> =
                    if is_leader { members.iter().map(assignment_for).collect() } else { Vec::new() };
                let waiter = self.fixture.sync_with(SyncParams {
                    member_id: &client.member_id,
                    instance_id: client.instance_id,
                    generation,
                    protocol_type: Some("consumer"),
                    protocol_name: None,
                    assignments: assignments
                        .iter()
                        .map(|(id, assignment_for)| (&**id, assignment_for.as_bytes()))
                        .collect(),
                });
                self.clients[index].phase = Phase::Syncing(waiter);
            }
            Phase::Stable => {
                let fixture = &mut self.fixture;
                let error = fixture.group.heartbeat(fixture.now, &client.member_id, client.instance_id, generation);
                self.handle_error(index, error);
            }
            Phase::Joining(_) | Phase::Syncing(_) => {}
        }
    }

    fn join(&mut self, index: usize) {
        let waiter = self.fixture.join(&self.clients[index].client.clone());
        self.clients[index].phase = Phase::Joining(waiter);
    }

    fn reset_client(&mut self, index: usize) {
        let client = &mut self.clients[index];
        client.client.member_id = String::new();
        client.generation = -1;
        client.phase = Phase::Unjoined;
    }

    fn handle_error(&mut self, index: usize, error: ErrorCode) {
        match error {
            OK => {}
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_INSTANCE_ID => self.reset_client(index),
            _ => self.clients[index].phase = Phase::Unjoined,
        }
    }

    fn deliver_responses(&mut self) {
        for index in 0..CLIENTS {
            match self.clients[index].phase {
                Phase::Joining(waiter) if self.fixture.has_response(waiter) => {
                    let response = self.fixture.join_response(waiter);
                    self.handle_error(index, response.error);
                    let client = &mut self.clients[index];
                    if [OK, ErrorCode::MEMBER_ID_REQUIRED].contains(&response.error) {
                        client.client.member_id = (*response.member_id).into();
                    }
                    if response.error.is_none() {
                        let is_leader = response.leader == response.member_id;
                        assert_eq!(is_leader, !response.members.is_empty());
                        let members = response.members.into_iter().map(|member| member.member_id);
                        client.phase = Phase::Joined { is_leader, members: members.collect() };
                        client.generation = response.generation;
                    }
                }
                Phase::Syncing(waiter) if self.fixture.has_response(waiter) => {
                    let response = self.fixture.sync_response(waiter);
                    self.handle_error(index, response.error);
                    if response.error.is_none() {
                        assert!(
                            response.assignment.starts_with(format!("{}:", self.clients[index].generation).as_bytes())
                        );
                        self.clients[index].phase = Phase::Stable;
                    }
                }
                _ => {}
            }
        }
    }

    fn kill(&mut self) {
        let fixture = &mut self.fixture;
        fixture.group = match fixture.log.last() {
            Some(stored) => ClassicGroup::restore(fixture.now, &fixture.settings, "g".into(), stored.clone()),
            None => ClassicGroup::new(fixture.now, "g".into()),
        };
        fixture.persists.clear();
        self.lost = fixture.waiters - u32::try_from(fixture.joined.len() + fixture.synced.len()).unwrap();
        self.generation_before = fixture.group.generation;
        for client in &mut self.clients {
            if matches!(client.phase, Phase::Joining(_) | Phase::Syncing(_)) {
                client.phase = Phase::Unjoined;
            }
        }
    }

    fn check(&mut self) {
        let fixture = &self.fixture;
        let group = &fixture.group;
        let waiting = group.members.check();
        let responded = fixture.joined.len() + fixture.synced.len();
        assert_eq!(responded + waiting + self.lost as usize, fixture.waiters as usize, "one response per request");
        assert!(group.generation >= self.generation_before);
        self.generation_before = group.generation;
        let leader = group.leader.as_ref().map(|id| group.members.get(id).is_some());
        assert_eq!(leader, if group.members.is_empty() { None } else { Some(true) });
        assert_eq!(group.join_phase.is_some(), group.state() == GroupState::PreparingRebalance);
        assert!(waiting == 0 || group.next_deadline().is_some() || !fixture.persists.is_empty());
        let members = || group.members.by_id_for_tests();
        match group.state() {
            GroupState::Empty => assert!(group.members.is_empty()),
            GroupState::PreparingRebalance => assert!(members().all(|(_, member)| !member.is_syncing())),
            GroupState::CompletingRebalance => {
                assert!(members().all(|(_, member)| !member.is_joining()));
                assert!(
                    group.assignment_ticket.is_some() || group.sync_deadline.is_some(),
                    "a write or timer must be pending"
                );
            }
            GroupState::Stable => {
                let prefix = format!("{}:", group.generation);
                for (id, member) in members() {
                    assert!(!member.is_syncing() && member.next_assignment.is_none());
                    assert!(member.assignment.starts_with(prefix.as_bytes()));
                    let is_being_stored = || {
                        let all = group.replacements.iter().chain(&group.next_replacements);
                        all.into_iter().any(|replacement| replacement.new_id == *id)
                    };
                    assert!(!member.is_joining() || is_being_stored());
                }
                if fixture.persists.is_empty() {
                    let stored = fixture.log.last().expect("a generation is stored before it is Stable");
                    let stored = stored.members.iter().map(|member| (&member.member_id, &member.assignment));
                    assert!(stored.eq(members().map(|(id, member)| (id, &member.assignment))));
                }
            }
            GroupState::Dead => unreachable!("the model never deletes the group"),
        }
    }

    fn has_converged(&self) -> bool {
        let generation = self.fixture.group.generation;
        let all_stable =
            self.clients.iter().all(|client| client.phase == Phase::Stable && client.generation == generation);
        all_stable && self.fixture.state() == GroupState::Stable && self.fixture.group.size() == CLIENTS
    }

    fn converge(&mut self) {
        for second in 0.. {
            for index in 0..CLIENTS {
                self.step(index);
                self.deliver_responses();
            }
            while !self.fixture.persists.is_empty() {
                self.fixture.store(Ok(()));
                self.deliver_responses();
            }
            self.check();
            if self.has_converged() {
                return;
            }
            self.fixture.advance_ms(1_000);
            self.deliver_responses();
            assert!(second < CONVERGENCE_TIMEOUT_S, "group did not converge: {:?}", self.fixture.group);
        }
    }

    fn abandon(&mut self) {
        for _ in 0..CONVERGENCE_TIMEOUT_S {
            self.run(&Op::Advance(1_000));
            while !self.fixture.persists.is_empty() {
                self.run(&Op::Store(true));
            }
        }
        assert_eq!(self.fixture.group.members.check(), 0, "no request is waiting");
        assert!(self.fixture.group.is_empty_and_idle());
        assert_eq!(self.fixture.group.next_deadline(), None);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    fn random_histories_converge(ops in proptest::collection::vec(op(), 1..150)) {
        let mut model = Model::new();
        for op in &ops {
            model.run(op);
        }
        model.converge();
        for op in &ops[ops.len() / 2..] {
            model.run(op);
        }
        model.abandon();
    }
}
