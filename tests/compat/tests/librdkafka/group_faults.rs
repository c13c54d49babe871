//! Consumer groups under faults: members join, leave, pause and are killed under load, and the broker is killed too.
//!
//! Committed offsets must never regress, every record must be consumed at least once, and the group must stabilize and
//! make progress after each fault.

mod load;
mod member;

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use corelog_tests::harness::broker::{Broker, Options};
use corelog_tests::harness::client::Client;
use corelog_tests::harness::groups::Group;
use corelog_wire::error_code::ErrorCode;

use load::Load;
use member::{Member, MemberConfig, MemberEvent};

/// Time allowed to stabilize after a fault. The session timeout is 3 s and the rebalance timeout 6 s.
const STABILIZE_TIMEOUT: Duration = Duration::from_secs(45);

const GROUP: &str = "under-fire";
const TOPIC: &str = "fire";
const PARTITIONS: usize = 6;
/// Records that the group must commit after each fault.
const PROGRESS: i64 = 100;

/// A broker and the observed state of a group of consumer processes.
struct Fixture {
    broker: Broker,
    client: Option<Client>,
    strategy: &'static str,
    /// How many dynamic members were started.
    members: usize,
    event_sender: Sender<MemberEvent>,
    events: Receiver<MemberEvent>,
    consumed: [BTreeSet<i64>; PARTITIONS],
    /// Highest commit acknowledged to a member, per partition.
    acknowledged: [i64; PARTITIONS],
    /// Latest OffsetFetch result, per partition.
    committed: [i64; PARTITIONS],
    group: Option<Group>,
}

fn index(partition: i32) -> usize {
    usize::try_from(partition).expect("in range")
}

impl Fixture {
    fn start(cores: u32, strategy: &'static str) -> Self {
        let broker = Options::new()
            .cores(cores)
            .set("group.min.session.timeout.ms", "1000")
            .set("group.initial.rebalance.delay.ms", "100")
            .start_or_external();
        let mut client = Client::connect(broker.address()).expect("connect");
        let partitions = i32::try_from(PARTITIONS).expect("in range");
        assert_eq!(client.create_topic(TOPIC, partitions).expect("response"), ErrorCode::NONE);
        client.await_coordinator(GROUP).expect("a coordinator");
        let (event_sender, events) = mpsc::channel();
        Self {
            broker,
            client: Some(client),
            strategy,
            members: 0,
            event_sender,
            events,
            consumed: [const { BTreeSet::new() }; PARTITIONS],
            acknowledged: [-1; PARTITIONS],
            committed: [-1; PARTITIONS],
            group: None,
        }
    }

    fn start_member(&self, name: &str, is_static: bool) -> Member {
        let config = MemberConfig {
            bootstrap: self.broker.bootstrap(),
            group: GROUP.to_owned(),
            topic: TOPIC.to_owned(),
            strategy: self.strategy,
            name: name.to_owned(),
            is_static,
        };
        Member::start(&config, self.event_sender.clone())
    }

    /// Starts a dynamic member.
    fn member(&mut self) -> Member {
        self.members += 1;
        self.start_member(&format!("member-{}", self.members), false)
    }

    /// Kills the broker and restarts it on the same address. Does nothing for an external broker.
    fn restart_broker(&mut self) {
        if !self.broker.is_child_process() {
            return;
        }
        let address = self.broker.address();
        self.broker.kill();
        self.client = None;
        self.broker.restart_at(address);
    }

    /// Drains member events, refreshes the group state and checks the committed offsets.
    fn poll(&mut self) {
        let first = self.events.recv_timeout(Duration::from_millis(20));
        for event in first.into_iter().chain(self.events.try_iter()) {
            match event {
                MemberEvent::Record(partition, offset) => _ = self.consumed[index(partition)].insert(offset),
                MemberEvent::Failed(reason) => panic!("member failed: {reason}"),
                MemberEvent::Committed(partition, offset) => {
                    let highest = &mut self.acknowledged[index(partition)];
                    *highest = offset.max(*highest);
                }
            }
        }
        let Some(mut client) = self.client.take().or_else(|| Client::connect(self.broker.address()).ok()) else {
            return;
        };
        let acknowledged = self.acknowledged;
        let partitions = i32::try_from(PARTITIONS).expect("in range");
        let (Ok(committed), Ok(group)) =
            (client.committed_offsets(GROUP, TOPIC, partitions), client.describe_group(GROUP))
        else {
            return;
        };
        self.client = Some(client);
        self.group = group;
        let Some(committed) = committed else { return };
        for (partition, offset) in committed.into_iter().enumerate() {
            let before = self.committed[partition];
            let acknowledged = acknowledged[partition];
            assert!(offset >= before, "the commit of partition {partition} went back from {before} to {offset}");
            assert!(
                offset >= acknowledged,
                "partition {partition}: commit {acknowledged} was acknowledged, fetched {offset}"
            );
            self.committed[partition] = offset;
        }
    }

    #[track_caller]
    fn wait_until(&mut self, step: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + STABILIZE_TIMEOUT;
        while !condition(self) {
            assert!(Instant::now() < deadline, "{step}: timed out; {:?}, {:?}", self.group, self.committed);
            self.poll();
        }
    }

    /// Waits until the committed offsets add up to `total`. Only a lack of progress times out.
    #[track_caller]
    fn drain(&mut self, total: i64) {
        let sum = |fixture: &Self| fixture.committed.iter().map(|offset| (*offset).max(0)).sum::<i64>();
        while sum(self) < total {
            let before = sum(self);
            self.wait_until("all is consumed", |fixture| sum(fixture) > before);
        }
    }

    fn has_state(&self, state: &str, clients: &[&str]) -> bool {
        self.group.as_ref().is_some_and(|group| group.state == state && group.clients == clients)
    }

    /// Waits until the group is stable with exactly these members and has made progress.
    #[track_caller]
    fn assert_stable(&mut self, static_member: &[&Member], others: &[Member], step: &str) {
        let mut clients: Vec<_> = static_member.iter().copied().chain(others).map(Member::name).collect();
        clients.sort_unstable();
        let began = Instant::now();
        self.group = None;
        self.wait_until(step, |fixture| fixture.has_state("Stable", &clients));
        let stable_after = began.elapsed();
        let goal = self.committed.iter().sum::<i64>() + PROGRESS;
        self.wait_until(step, |fixture| fixture.committed.iter().sum::<i64>() >= goal);
        println!("{step}: stable after {stable_after:?}, progress after {:?}", began.elapsed());
    }
}

fn run_faults(cores: u32, strategy: &'static str) {
    let mut fixture = Fixture::start(cores, strategy);
    let load = Load::start(&fixture.broker.bootstrap(), TOPIC);
    let static_member = fixture.start_member("fixed", true);
    let mut members = vec![fixture.member(), fixture.member()];
    fixture.assert_stable(&[&static_member], &members, "three members join");
    members.extend([fixture.member(), fixture.member()]);
    fixture.assert_stable(&[&static_member], &members, "two more join");
    members.remove(0).kill();
    fixture.assert_stable(&[&static_member], &members, "one is killed");
    members[0].pause();
    fixture.assert_stable(&[&static_member], &members[1..], "member paused");
    members[0].resume();
    fixture.assert_stable(&[&static_member], &members, "member resumed");
    fixture.restart_broker();
    fixture.assert_stable(&[&static_member], &members, "the broker is killed");
    members.push(fixture.member());
    members.remove(0).kill();
    fixture.restart_broker();
    fixture.assert_stable(&[&static_member], &members, "broker killed during rebalance");
    static_member.kill();
    let static_member = fixture.start_member("fixed", true);
    fixture.assert_stable(&[&static_member], &members, "a static member is killed and comes back");
    members.remove(0).leave();
    fixture.assert_stable(&[&static_member], &members, "one leaves");
    let written = load.finish();
    let mut ends = [0; PARTITIONS];
    for (partition, offset) in &written {
        ends[index(*partition)] = ends[index(*partition)].max(offset + 1);
    }
    fixture.drain(ends.iter().sum());
    assert_eq!(fixture.committed.map(|offset| offset.max(0)), ends);
    members.push(static_member);
    for member in members {
        member.leave();
    }
    fixture.wait_until("all leave", |fixture| fixture.has_state("Empty", &[]));
    let missing = written.iter().find(|(partition, offset)| !fixture.consumed[index(*partition)].contains(offset));
    assert_eq!(missing, None, "every record is consumed");
    assert!(written.len() > 1_000, "too few records: {}", written.len());
}

#[test]
fn eager_rebalance_one_shard() {
    run_faults(1, "range,roundrobin");
}

#[test]
fn cooperative_rebalance_two_shards() {
    run_faults(2, "cooperative-sticky");
}

/// Smoke test of the fixture. Also the entry point of member subprocesses; see [`member::MEMBER_TEST`].
#[test]
fn single_member() {
    if member::run_if_member_process() {
        return;
    }
    let mut fixture = Fixture::start(1, "range");
    let load = Load::start(&fixture.broker.bootstrap(), TOPIC);
    let member = fixture.member();
    fixture.assert_stable(&[&member], &[], "member joins");
    let written = load.finish();
    let end: i64 = i64::try_from(written.len()).expect("in range");
    fixture.drain(end);
    assert_eq!(fixture.committed.iter().map(|offset| (*offset).max(0)).sum::<i64>(), end);
    member.leave();
    fixture.wait_until("group empty", |fixture| fixture.has_state("Empty", &[]));
    assert!(written.iter().all(|(partition, offset)| fixture.consumed[index(*partition)].contains(offset)));
}
