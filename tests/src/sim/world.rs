//! A broker, its disk, its network and its clients in one thread, on a clock that jumps from one event to the next.
//!
//! What is to happen stands in one queue by time; what happens at the same time comes in an order drawn from the seed. The
//! broker's side is in `world/broker.rs`, the clients' in `world/clients.rs`, what goes wrong in `world/faults.rs`;
//! `world/probe.rs` looks at moments at which nothing does.
//!
//! Invariants: nothing here reads a clock, draws from elsewhere than the seed, or depends on the order of a hash map, so a
//! plan gives the same run, event by event, wherever it runs; [`World::hash`] is over all of them.

mod broker;
mod clients;
mod faults;
mod probe;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use corelog_shard::io::Action;
use corelog_shard::types::{ConnectionId, Now, ShardId};

use super::alarm::Alarm;
use super::disk::FaultDisk;
use super::history::{End, History};
use super::network::Link;
use super::plan::{DiskPlan, Plan};
use super::process::Process;
use super::random::Random;
use super::report::Report;
use super::trace;
use clients::Actor;

/// When a run begins, in milliseconds since 1970.
const BEGINNING_MS: i64 = 1_700_000_000_000;

/// The block size of the disks.
const BLOCK: usize = 512;

/// How long everything may take to come to its end once the faults are over.
const HEALING_MAX: Duration = Duration::from_secs(600);

/// How long after the last fault its consequences may last: a connection that one end only knows, a start, a request that was lost.
const AFTERMATH: Duration = Duration::from_secs(60);

/// For how long everybody then goes on as before.
const CALM: Duration = Duration::from_secs(60);

/// How long a broker may keep something for requests of clients that have gone.
const FORGETTING: Duration = Duration::from_secs(10);

/// The broker's node; the clients know it as this address.
const HOST: &str = "node-0";

/// What is to happen.
#[derive(Clone, Copy, Debug)]
enum Occurrence {
    /// A core takes a turn.
    Turn { node: usize, life: u32, core: usize },
    /// A core's host looks how much space is free.
    FreeSpace { node: usize, life: u32 },
    /// The disk completes a step.
    Disk { node: usize },
    /// A message arrives at another shard.
    Mail { node: usize, life: u32, from: u16, to: u16 },
    /// A client's connection is open, or refused.
    Opened { link: u64 },
    /// A frame arrives at the broker.
    ToBroker { link: u64 },
    /// A frame arrives at the client.
    ToClient { link: u64 },
    /// The client hears that its connection is over.
    Over { client: usize, of_client: u64 },
    /// A client has something to do.
    Client { client: usize },
    /// A connection that nothing came from for long is given up by the broker.
    GivenUp { link: u64 },
    /// All shards have stopped.
    Stopped { node: usize, life: u32 },
    /// There is space on a disk again.
    Room { node: usize },
    /// A process ends, as a fault of the plan says.
    End { life: u32, index: usize },
    /// A moment is looked at as if the power went.
    Probe { node: usize },
    /// A fault of the plan.
    Fault { index: usize },
    /// A node starts.
    Start { node: usize },
}

/// An occurrence and its place in the order of all: by time, then by draw, then by their numbers. One number of all three.
struct Planned {
    place: u128,
    what: Occurrence,
}

impl Planned {
    fn at(&self) -> u64 {
        (self.place >> 64) as u64
    }
}

impl Ord for Planned {
    /// The first is the greatest, as a heap wants it.
    fn cmp(&self, other: &Self) -> Ordering {
        other.place.cmp(&self.place)
    }
}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Planned {
    fn eq(&self, other: &Self) -> bool {
        self.place == other.place
    }
}

impl Eq for Planned {}

/// A machine: its disk, and the process on it while there is one.
struct Node {
    disk: Option<FaultDisk>,
    process: Option<Process>,
    lives: u32,
    /// How the next start finds it, and with how many shards it is.
    ended: End,
    shards: u32,
    /// How often the next start is cut.
    cuts: u32,
    /// For how long it stays away when it has ended, in microseconds.
    away_us: u64,
    /// It was asked to stop.
    is_stopping: bool,
    /// When the disk completes something.
    disk_alarm: Alarm,
    /// Others take all its space until then.
    full_until: u64,
    /// The fault that waits for a file with this in its path to be written.
    fuse: Option<(&'static str, usize)>,
}

/// See the module's description.
pub struct World {
    plan: Plan,
    now_us: u64,
    /// How far the clock on the wall is off.
    wall_off_ms: i64,
    queue: BinaryHeap<Planned>,
    /// How many occurrences were planned.
    planned: u32,
    random: Random,
    nodes: Vec<Node>,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    /// Empty between turns: room for what a shard asks for.
    actions: Vec<Action>,
    actors: Vec<Actor>,
    senders: u32,
    /// The network takes longer until then, by so much.
    slow: (u64, u64),
    /// The faults are over.
    is_healed: bool,
    /// From then on every request has to be answered in time.
    calm_from: u64,
    /// All clients have gone.
    is_deserted: bool,
    /// What was promised.
    pub history: History,
    /// What happened.
    pub report: Report,
}

impl World {
    /// A world in which nothing has happened yet.
    pub fn new(plan: Plan) -> Self {
        let mut disk = FaultDisk::new(BLOCK, plan.seed);
        let (path, slowness) = plan.disk_slowness;
        disk.set_slowness(path, slowness);
        let node = Node {
            disk: Some(disk),
            process: None,
            lives: 0,
            ended: End::Stopped,
            shards: plan.shards,
            cuts: 0,
            away_us: 0,
            is_stopping: false,
            disk_alarm: Alarm::default(),
            full_until: 0,
            fuse: None,
        };
        Self {
            now_us: 0,
            wall_off_ms: 0,
            queue: BinaryHeap::new(),
            planned: 0,
            random: Random::of(plan.seed, 1),
            nodes: vec![node],
            links: BTreeMap::new(),
            next_link: 1,
            actions: Vec::new(),
            actors: Vec::new(),
            senders: 0,
            slow: (0, 0),
            is_healed: false,
            calm_from: u64::MAX,
            is_deserted: false,
            history: History::default(),
            report: Report::default(),
            plan,
        }
    }

    /// Runs the plan to its end. What went wrong first is in the [history](Self::history).
    pub fn run(&mut self) {
        self.start(0);
        self.found_topics();
        self.hire_clients();
        let begun = self.now_us;
        for (index, (_, at, _)) in self.plan.faults.clone().into_iter().enumerate() {
            self.plan_at(begun + at.as_micros() as u64, Occurrence::Fault { index });
        }
        self.make_trouble();
        self.run_until(begun + self.plan.length.as_micros() as u64, |_| false);
        self.heal();
        if self.plan.disk == DiskPlan::Lying {
            // What is lost is lost: nobody can be held to the rest.
            return self.report.end(self.now_us);
        }
        self.calm_from = self.now_us + AFTERMATH.as_micros() as u64;
        // It takes as long as all the rest.
        if self.plan.seed.is_multiple_of(4) {
            self.run_until(self.calm_from + CALM.as_micros() as u64, |_| false);
        }
        self.finish_clients();
        self.run_to_the_end("the faults are over");
        self.hire_auditors();
        self.run_to_the_end("everything is read once more");
        self.audit();
        self.desert();
        self.stop_and_check();
        self.report.end(self.now_us);
    }

    /// A number that two runs have in common only if the same happened in both.
    pub fn hash(&self) -> u64 {
        self.report.hash
    }

    fn now(&self) -> Now {
        Now { monotonic_us: self.now_us, wall_ms: self.wall_ms() }
    }

    fn wall_ms(&self) -> i64 {
        BEGINNING_MS + (self.now_us / 1_000) as i64 + self.wall_off_ms
    }

    fn plan_at(&mut self, at: u64, what: Occurrence) {
        self.planned += 1;
        let draw = self.random.next_u64() as u32;
        let place = u128::from(at.max(self.now_us)) << 64 | u128::from(draw) << 32 | u128::from(self.planned);
        self.queue.push(Planned { place, what });
    }

    fn plan_in(&mut self, us: u64, what: Occurrence) {
        self.plan_at(self.now_us + us, what);
    }

    /// Lets things happen until a moment, or until `done`.
    fn run_until(&mut self, until: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        while self.history.violation().is_none() {
            let at = self.queue.peek().map_or(u64::MAX, Planned::at);
            if at > until {
                self.now_us = until;
                return false;
            }
            let Some(Planned { what, .. }) = self.queue.pop() else { return false };
            self.now_us = at;
            self.report.note(at, what_number(what));
            trace::note(at, || format!("{what:?}"));
            self.happens(what);
            if done(self) {
                return true;
            }
        }
        false
    }

    fn happens(&mut self, what: Occurrence) {
        match what {
            Occurrence::Opened { .. }
            | Occurrence::ToClient { .. }
            | Occurrence::Over { .. }
            | Occurrence::Client { .. }
                if self.is_deserted => {}
            Occurrence::Turn { node, life, core } => self.turn(node, life, core),
            Occurrence::FreeSpace { node, life } => self.tell_free_space(node, life),
            Occurrence::Disk { node } => self.disk_completes(node),
            Occurrence::Mail { node, life, from, to } => self.mail_arrives(node, life, ShardId(from), ShardId(to)),
            Occurrence::Opened { link } => self.link_opens(link),
            Occurrence::ToBroker { link } => self.frame_arrives(link),
            Occurrence::ToClient { link } => self.answer_arrives(link),
            Occurrence::Over { client, of_client } => self.link_is_over(client, of_client),
            Occurrence::Client { client } => self.client_wakes(client),
            Occurrence::GivenUp { link } => self.hang_up(link),
            Occurrence::Stopped { node, life } => self.has_stopped(node, life),
            Occurrence::Room { node } => self.make_room(node),
            Occurrence::Probe { node } => self.probe_now(node),
            Occurrence::Fault { index } => self.fault(index),
            Occurrence::End { life, index } => self.fuse_has_burnt(life, index),
            Occurrence::Start { node } => self.start(node),
        }
    }

    /// Lets everything come to its end, which it has to.
    fn run_to_the_end(&mut self, since: &str) {
        let until = self.now_us + HEALING_MAX.as_micros() as u64;
        let mut next_look = 0;
        let ended = self.run_until(until, |world| {
            // Looking costs more than most events.
            if world.now_us < next_look {
                return false;
            }
            next_look = world.now_us + 100_000;
            world.waits_for().is_none()
        });
        if !ended && self.history.violation().is_none() {
            let why = self.waits_for().unwrap_or_default();
            self.history.fail(format!("{} s after {since}: {why}", HEALING_MAX.as_secs()));
        }
    }

    /// All clients go, in the middle of whatever they do: the broker has to forget their requests.
    fn desert(&mut self) {
        self.is_deserted = true;
        let links: Vec<u64> = self.links.keys().copied().collect();
        links.into_iter().for_each(|link| self.hang_up(link));
        self.run_until(self.now_us + FORGETTING.as_micros() as u64, |_| false);
        self.check_forgotten();
    }

    /// The time that something takes on the network.
    fn latency(&mut self) -> u64 {
        let usual = 20 + self.random.below(200) as u64;
        let rare = if self.random.chance(2) { self.random.below(20_000) as u64 } else { 0 };
        usual + rare + if self.now_us < self.slow.0 { self.slow.1 } else { 0 }
    }
}

/// What tells two occurrences apart, for the hash.
fn what_number(what: Occurrence) -> u64 {
    match what {
        Occurrence::Turn { core, life, .. } => 1 | (core as u64) << 8 | u64::from(life) << 16,
        Occurrence::FreeSpace { .. } => 2,
        Occurrence::Disk { .. } => 3,
        Occurrence::Mail { from, to, .. } => 4 | u64::from(from) << 8 | u64::from(to) << 16,
        Occurrence::Opened { link } => 5 | link << 8,
        Occurrence::ToBroker { link } => 6 | link << 8,
        Occurrence::ToClient { link } => 7 | link << 8,
        Occurrence::Over { client, of_client } => 8 | (client as u64) << 8 | of_client << 16,
        Occurrence::Client { client } => 9 | (client as u64) << 8,
        Occurrence::Fault { index } => 10 | (index as u64) << 8,
        Occurrence::Start { .. } => 11,
        Occurrence::GivenUp { link } => 12 | link << 8,
        Occurrence::Stopped { .. } => 13,
        Occurrence::Room { .. } => 14,
        Occurrence::End { index, .. } => 15 | (index as u64) << 8,
        Occurrence::Probe { .. } => 16,
    }
}

/// Which link a broker's connection is.
fn link_of(connection: ConnectionId) -> u64 {
    connection.0 & 0xffff_ffff_ffff
}
