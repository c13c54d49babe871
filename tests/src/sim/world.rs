//! Discrete-event simulation of a broker, its disk, the network and clients on one thread.
//!
//! Events are queued by virtual time. The seed breaks ties.
//!
//! Invariant: nothing reads a real clock, uses unseeded randomness or depends on hash map order, so a plan produces the
//! same events on every machine. [`World::hash`] covers all of them.

mod broker;
mod clients;
mod faults;
mod probe;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use corelog_shard::io::Action;
use corelog_shard::types::{ConnectionId, Instant, Now, ShardId};

use super::disk::FaultDisk;
use super::history::{End, History};
use super::network::Link;
use super::plan::{DiskPlan, Plan};
use super::process::Process;
use super::random::Random;
use super::report::Report;
use super::timer::Alarm;
use super::trace;
use clients::Actor;

/// Wall-clock time at the start of a run, in Unix milliseconds.
const BEGINNING_MS: i64 = 1_700_000_000_000;

/// The block size of the disks.
const BLOCK: usize = 512;

/// Time that clients have to finish once faults have stopped.
const HEALING_MAX: Duration = Duration::from_secs(600);

/// How long the effects of the last fault may persist: half-open connections, recovery, lost requests.
const AFTERMATH: Duration = Duration::from_secs(60);

/// How long the workload continues after the grace period.
const CALM: Duration = Duration::from_secs(60);

/// How long the broker may keep request state for disconnected clients.
const FORGETTING: Duration = Duration::from_secs(10);

/// The broker's advertised host name.
const HOST: &str = "node-0";

/// A simulation event.
#[derive(Clone, Copy, Debug)]
enum Occurrence {
    /// A core runs one event loop iteration.
    Turn { node: usize, life: u32, core: usize },
    /// The periodic free space check is due.
    FreeSpace { node: usize, life: u32 },
    /// The disk completes a step.
    Disk { node: usize },
    /// A message arrives at another shard.
    Mail { node: usize, life: u32, from: u16, to: u16 },
    /// A connection is established.
    Opened { link: u64 },
    /// A frame arrives at the broker.
    ToBroker { link: u64 },
    /// A frame arrives at the client.
    ToClient { link: u64 },
    /// The client learns that its connection was closed or refused.
    Over { client: usize, of_client: u64 },
    /// A client's timer fires.
    Client { client: usize },
    /// The broker drops a half-open connection.
    GivenUp { link: u64 },
    /// All shards have stopped.
    Stopped { node: usize, life: u32 },
    /// A disk-full fault ends.
    Room { node: usize },
    /// A delayed restart fault terminates the process.
    End { life: u32, index: usize },
    /// A durability probe is due.
    Probe { node: usize },
    /// A fault of the plan.
    Fault { index: usize },
    /// A node starts.
    Start { node: usize },
}

/// A queued event. The key packs time, a random tie-breaker and a sequence number, most significant first.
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
    /// Reversed, because `BinaryHeap` is a max-heap.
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

/// A machine: a disk and, while it is running, a broker process.
struct Node {
    disk: Option<FaultDisk>,
    process: Option<Process>,
    lives: u32,
    /// How the previous process ended.
    ended: End,
    shards: u32,
    /// Number of power cuts to inject into the next recovery.
    cuts: u32,
    /// Delay between shutdown and restart.
    away_us: u64,
    /// A clean shutdown was requested.
    is_stopping: bool,
    /// Fires at the next disk completion.
    disk_alarm: Alarm,
    /// End of the current disk-full fault.
    full_until: u64,
    /// Path fragment and index of a fault that triggers when a matching file is opened.
    fuse: Option<(&'static str, usize)>,
}

/// The state of one simulation run.
pub struct World {
    plan: Plan,
    now_us: u64,
    wall_off_ms: i64,
    queue: BinaryHeap<Planned>,
    planned: u32,
    random: Random,
    nodes: Vec<Node>,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    /// Reusable buffer for shard actions.
    actions: Vec<Action>,
    actors: Vec<Actor>,
    senders: u32,
    /// End time and size of the extra network delay, in microseconds.
    slow: (u64, u64),
    /// Fault injection has stopped.
    is_healed: bool,
    /// From this time on, a client timeout is a violation.
    calm_from: u64,
    is_deserted: bool,
    /// Client observations and the first violation.
    pub history: History,
    /// Statistics of the run.
    pub report: Report,
}

impl World {
    /// Creates a simulation of `plan`.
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

    /// Runs the plan to completion or to the first violation, which is recorded in [`Self::history`].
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
            // Data may have been lost, so the liveness and completeness checks do not apply.
            return self.report.end(self.now_us);
        }
        self.calm_from = self.now_us + AFTERMATH.as_micros() as u64;
        // This phase doubles the cost of a run, so only some seeds have it.
        if self.plan.seed.is_multiple_of(4) {
            self.run_until(self.calm_from + CALM.as_micros() as u64, |_| false);
        }
        self.finish_clients();
        self.run_to_the_end("the last fault");
        self.hire_auditors();
        self.run_to_the_end("the final read began");
        self.audit();
        self.desert();
        self.stop_and_check();
        self.report.end(self.now_us);
    }

    /// Returns a hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.report.hash
    }

    fn now(&self) -> Now {
        Now { monotonic: Instant(self.now_us), wall_ms: self.wall_ms() }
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

    /// Processes events until time `until`, a violation, or `done`. Returns true in the last case.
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

    /// Runs until all clients have finished. A timeout is a liveness violation.
    fn run_to_the_end(&mut self, since: &str) {
        let until = self.now_us + HEALING_MAX.as_micros() as u64;
        let mut next_look = 0;
        let ended = self.run_until(until, |world| {
            // The check costs more than most events.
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

    /// Disconnects all clients mid-request and checks that the broker releases their state.
    fn desert(&mut self) {
        self.is_deserted = true;
        let links: Vec<u64> = self.links.keys().copied().collect();
        links.into_iter().for_each(|link| self.hang_up(link));
        self.run_until(self.now_us + FORGETTING.as_micros() as u64, |_| false);
        self.check_forgotten();
    }

    /// Samples a one-way network latency in microseconds.
    fn latency(&mut self) -> u64 {
        let usual = 20 + self.random.below(200) as u64;
        let rare = if self.random.chance(2) { self.random.below(20_000) as u64 } else { 0 };
        usual + rare + if self.now_us < self.slow.0 { self.slow.1 } else { 0 }
    }
}

/// Returns an event's contribution to the run hash.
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

/// Returns the link id embedded in a broker connection id.
fn link_of(connection: ConnectionId) -> u64 {
    connection.0 & 0xffff_ffff_ffff
}
