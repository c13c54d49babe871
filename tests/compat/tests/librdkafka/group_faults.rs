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
use member::{Member, Role, Told};

/// Time allowed to stabilize after a fault. The session timeout is 3 s and the rebalance timeout 6 s.
const SETTLE_MAX: Duration = Duration::from_secs(45);

const GROUP: &str = "under-fire";
const TOPIC: &str = "fire";
const PARTITIONS: usize = 6;
/// Records that the group must commit after each fault.
const PROGRESS: i64 = 100;

/// A broker and the observed state of a group of consumer processes.
struct Fire {
    broker: Broker,
    client: Option<Client>,
    strategy: &'static str,
    /// How many dynamic members were started.
    members: usize,
    teller: Sender<Told>,
    told: Receiver<Told>,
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

impl Fire {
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
        let (teller, told) = mpsc::channel();
        Self {
            broker,
            client: Some(client),
            strategy,
            members: 0,
            teller,
            told,
            consumed: [const { BTreeSet::new() }; PARTITIONS],
            acknowledged: [-1; PARTITIONS],
            committed: [-1; PARTITIONS],
            group: None,
        }
    }

    fn start_member(&self, name: &str, is_static: bool) -> Member {
        let role = Role {
            bootstrap: self.broker.bootstrap(),
            group: GROUP.to_owned(),
            topic: TOPIC.to_owned(),
            strategy: self.strategy,
            name: name.to_owned(),
            is_static,
        };
        Member::start(&role, self.teller.clone())
    }

    /// Starts a dynamic member.
    fn member(&mut self) -> Member {
        self.members += 1;
        self.start_member(&format!("member-{}", self.members), false)
    }

    /// Kills the broker and restarts it on the same address. Does nothing for an external broker.
    fn restart_broker(&mut self) {
        if !self.broker.is_ours() {
            return;
        }
        let address = self.broker.address();
        self.broker.kill();
        self.client = None;
        self.broker.start_again_at(address);
    }

    /// Drains member events, refreshes the group state and checks the committed offsets.
    fn look(&mut self) {
        let first = self.told.recv_timeout(Duration::from_millis(20));
        for told in first.into_iter().chain(self.told.try_iter()) {
            match told {
                Told::Record(partition, offset) => _ = self.consumed[index(partition)].insert(offset),
                Told::Failed(why) => panic!("member failed: {why}"),
                Told::Committed(partition, offset) => {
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
            let (before, acknowledged) = (self.committed[partition], acknowledged[partition]);
            assert!(offset >= before, "the commit of partition {partition} went back from {before} to {offset}");
            assert!(
                offset >= acknowledged,
                "partition {partition}: commit {acknowledged} was acknowledged, fetched {offset}"
            );
            self.committed[partition] = offset;
        }
    }

    #[track_caller]
    fn await_that(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + SETTLE_MAX;
        while !is_so(self) {
            assert!(Instant::now() < deadline, "{what}: timed out; {:?}, {:?}", self.group, self.committed);
            self.look();
        }
    }

    fn is(&self, state: &str, clients: &[&str]) -> bool {
        self.group.as_ref().is_some_and(|group| group.state == state && group.clients == clients)
    }

    /// Waits until the group is stable with exactly these members and has made progress.
    #[track_caller]
    fn settles_with(&mut self, fixed: &[&Member], others: &[Member], what: &str) {
        let mut clients: Vec<_> = fixed.iter().copied().chain(others).map(Member::name).collect();
        clients.sort_unstable();
        let began = Instant::now();
        self.group = None;
        self.await_that(what, |fire| fire.is("Stable", &clients));
        let settled = began.elapsed();
        let goal = self.committed.iter().sum::<i64>() + PROGRESS;
        self.await_that(what, |fire| fire.committed.iter().sum::<i64>() >= goal);
        println!("{what}: stable after {settled:?}, progress after {:?}", began.elapsed());
    }
}

fn under_fire(cores: u32, strategy: &'static str) {
    let mut fire = Fire::start(cores, strategy);
    let load = Load::start(&fire.broker.bootstrap(), TOPIC);
    let fixed = fire.start_member("fixed", true);
    let mut members = vec![fire.member(), fire.member()];
    fire.settles_with(&[&fixed], &members, "three members join");
    members.extend([fire.member(), fire.member()]);
    fire.settles_with(&[&fixed], &members, "two more join");
    members.remove(0).kill();
    fire.settles_with(&[&fixed], &members, "one is killed");
    members[0].pause();
    fire.settles_with(&[&fixed], &members[1..], "member paused");
    members[0].go_on();
    fire.settles_with(&[&fixed], &members, "member resumed");
    fire.restart_broker();
    fire.settles_with(&[&fixed], &members, "the broker is killed");
    members.push(fire.member());
    members.remove(0).kill();
    fire.restart_broker();
    fire.settles_with(&[&fixed], &members, "broker killed during rebalance");
    fixed.kill();
    let fixed = fire.start_member("fixed", true);
    fire.settles_with(&[&fixed], &members, "a static member is killed and comes back");
    members.remove(0).leave();
    fire.settles_with(&[&fixed], &members, "one leaves");
    let written = load.finish();
    let mut ends = [0; PARTITIONS];
    for (partition, offset) in &written {
        ends[index(*partition)] = ends[index(*partition)].max(offset + 1);
    }
    fire.await_that("all is consumed", |fire| {
        ends.iter().zip(&fire.committed).all(|(end, committed)| *end == (*committed).max(0))
    });
    members.push(fixed);
    for member in members {
        member.leave();
    }
    fire.await_that("all leave", |fire| fire.is("Empty", &[]));
    let missing = written.iter().find(|(partition, offset)| !fire.consumed[index(*partition)].contains(offset));
    assert_eq!(missing, None, "every record is consumed");
    assert!(written.len() > 1_000, "too few records: {}", written.len());
}

#[test]
fn eager_rebalance_one_shard() {
    under_fire(1, "range,roundrobin");
}

#[test]
fn cooperative_rebalance_two_shards() {
    under_fire(2, "cooperative-sticky");
}

/// Smoke test of the fixture. Also the entry point of member subprocesses; see [`member::MEMBER_TEST`].
#[test]
fn single_member() {
    if member::is_member_process() {
        return;
    }
    let mut fire = Fire::start(1, "range");
    let load = Load::start(&fire.broker.bootstrap(), TOPIC);
    let member = fire.member();
    fire.settles_with(&[&member], &[], "member joins");
    let written = load.finish();
    let end: i64 = i64::try_from(written.len()).expect("in range");
    fire.await_that("all records committed", |fire| {
        fire.committed.iter().map(|offset| (*offset).max(0)).sum::<i64>() == end
    });
    member.leave();
    fire.await_that("group empty", |fire| fire.is("Empty", &[]));
    assert!(written.iter().all(|(partition, offset)| fire.consumed[index(*partition)].contains(offset)));
}
