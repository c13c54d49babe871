//! Discrete-event simulation of a broker or a cluster, with disks, the network and clients on one thread.
//!
//! Events are queued by virtual time. The seed breaks ties.
//!
//! Invariant: nothing reads a real clock, uses unseeded randomness or depends on hash map order, so a plan produces the
//! same events on every machine. [`World::hash`] covers all of them.

mod broker;
mod clients;
mod cluster;
mod corruption;
mod disk_changes;
mod faults;
mod forced_quorum;
mod healing;
mod latency;
mod limited_disk;
mod minority;
mod overload;
mod peers;
mod probe;
mod sasl;
mod stalled_shard;
mod store;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use clients::Actor;
use corelog_base::config::BrokerConfig;
use corelog_base::io::Action;
use corelog_base::types::{ConnectionId, Now, ShardId};
use forced_quorum::ForcedQuorum;
use latency::LatencyChecker;
use peers::PeerNetwork;
use sasl::SaslState;
use store::Store;

use super::backlogs::Backlogs;
use super::clock::Clock;
use super::disk::FaultDisk;
use super::history::{History, ShutdownKind};
use super::network::Link;
use super::plan::{DiskPlan, NodePlan, Plan, Scenario};
use super::process::Process;
use super::random::Random;
use super::replicas::ReplicaChecker;
use super::report::Report;
use super::timer::Timer;
use super::trace::{self, Level};

/// Wall-clock time at the start of a run, in Unix milliseconds.
const START_TIME_MS: i64 = 1_700_000_000_000;

/// The block size of the disks.
const BLOCK: usize = 512;

/// Time that clients have to finish once faults have stopped.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(600);

/// How long the effects of the last fault may persist: half-open connections, recovery, lost requests.
const RECOVERY_GRACE: Duration = Duration::from_secs(60);

/// How long the workload continues after the grace period.
const FAULT_FREE_PERIOD: Duration = Duration::from_secs(60);

/// How long the broker may keep request state for disconnected clients.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the advertised host name of a node.
pub(super) fn host(node: usize) -> String {
    format!("node-{node}")
}

/// The inverse of [`host`].
fn node_of(host: &str) -> usize {
    host.strip_prefix("node-").and_then(|index| index.parse().ok()).unwrap_or_else(|| panic!("unknown host {host}"))
}

/// A simulation event.
#[derive(Clone, Copy, Debug)]
enum SimEvent {
    /// A core runs one event loop iteration.
    PollCore { node: usize, incarnation: u32, core: usize },
    /// The periodic free space check is due.
    FreeSpace { node: usize, incarnation: u32 },
    /// The disk completes a step.
    Disk { node: usize },
    /// A message arrives at another shard.
    ShardMessage { node: usize, incarnation: u32, from: u16, to: u16 },
    /// A connection is established.
    Opened { link: u64 },
    /// A frame arrives at the broker.
    ToBroker { link: u64 },
    /// A frame arrives at the client.
    ToClient { link: u64 },
    /// The client learns that its connection was closed or refused.
    Disconnected { client: usize, client_connection: u64 },
    /// The verification of a connection's bearer token completes.
    Verified { link: u64 },
    /// A client's timer fires.
    Client { client: usize },
    /// The broker drops a half-open connection.
    HalfOpenTimeout { link: u64 },
    /// All shards have stopped.
    Stopped { node: usize, incarnation: u32 },
    /// A disk-full fault ends.
    SpaceRestored { node: usize },
    /// A delayed restart fault terminates the process.
    Shutdown { node: usize, incarnation: u32, index: usize },
    /// A durability probe is due.
    Probe { node: usize },
    /// A fault of the plan.
    Fault { index: usize },
    /// A node starts.
    Start { node: usize },
    /// A connection attempt reaches another node.
    PeerConnect { attempt: u64 },
    /// The oldest packet from this end of a peer connection arrives.
    PeerPacket { link: u64 },
    /// A request reaches the object store, or its response the broker.
    Store { number: u64 },
    /// A retiring node may have been drained.
    Retire { node: usize },
    /// The first partition must have committed more than `offset`.
    ExpectCommits { offset: i64 },
}

/// A queued event. The key packs time, a random tie-breaker and a sequence number, most significant first.
struct ScheduledEvent {
    sort_key: u128,
    event: SimEvent,
}

impl ScheduledEvent {
    fn at(&self) -> u64 {
        (self.sort_key >> 64) as u64
    }
}

impl Ord for ScheduledEvent {
    /// Reversed, because `BinaryHeap` is a max-heap.
    fn cmp(&self, other: &Self) -> Ordering {
        other.sort_key.cmp(&self.sort_key)
    }
}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key == other.sort_key
    }
}

impl Eq for ScheduledEvent {}

/// A machine: a disk and, while it is running, a broker process.
struct Node {
    config: BrokerConfig,
    clock: Clock,
    /// The node restarts after its process ends.
    is_enabled: bool,
    /// The disk is replaced when the process ends.
    is_wiped: bool,
    /// The number of replaced disks.
    wipes: u8,
    /// The node starts with `--accept-loss`.
    accepts_loss: bool,
    /// The host does not respond before this time.
    powered_off_until: u64,
    /// Clients cannot connect before this time.
    cut_from_clients_until: u64,
    disk: Option<FaultDisk>,
    /// A snapshot or an unmounted disk, with the number of the process that last used it.
    saved_disk: Option<(u32, FaultDisk)>,
    process: Option<Process>,
    incarnations: u32,
    /// How the previous process ended.
    last_shutdown: ShutdownKind,
    /// The backlogs at the last clean shutdown.
    backlogs: Backlogs,
    shards: u32,
    /// Number of power cuts to inject into the next recovery.
    recovery_power_cuts: u32,
    /// Delay between shutdown and restart.
    downtime_us: u64,
    /// A clean shutdown was requested.
    is_stopping: bool,
    /// Fires at the next disk completion.
    disk_timer: Timer,
    /// End of the current disk-full fault.
    full_until: u64,
    /// Path fragment and index of a fault that triggers when a matching file is opened.
    crash_trigger: Option<(&'static str, usize)>,
    /// The index of the restart fault that waits for a backlog.
    backlog_trigger: Option<usize>,
}

/// The state of one simulation run.
pub struct World {
    plan: Plan,
    now_us: u64,
    clock_skew_ms: i64,
    queue: BinaryHeap<ScheduledEvent>,
    scheduled_count: u32,
    random: Random,
    nodes: Vec<Node>,
    links: BTreeMap<u64, Link>,
    next_link: u64,
    peers: PeerNetwork,
    checker: ReplicaChecker,
    forced_quorum: Option<ForcedQuorum>,
    sasl: Option<SaslState>,
    store: Option<Store>,
    latencies: Option<LatencyChecker>,
    /// Reusable buffer for shard actions.
    actions: Vec<Action>,
    actors: Vec<Actor>,
    senders: u32,
    /// End time and size of the extra network delay, in microseconds.
    network_delay: (u64, u64),
    /// From this time on, a client timeout is a violation.
    timeouts_forbidden_from: u64,
    clients_disconnected: bool,
    /// Client observations and the first violation.
    pub history: History,
    /// Statistics of the run.
    pub report: Report,
}

impl World {
    /// Creates a simulation of `plan`.
    pub fn new(plan: Plan) -> Self {
        let node = |(node, index): (&NodePlan, u64)| Node {
            config: node.config.clone(),
            clock: node.clock,
            is_enabled: node.is_initial,
            is_wiped: false,
            wipes: 0,
            backlogs: Backlogs::default(),
            accepts_loss: false,
            powered_off_until: 0,
            cut_from_clients_until: 0,
            disk: Some(new_disk(node, plan.seed ^ index << 32)),
            saved_disk: None,
            process: None,
            incarnations: 0,
            last_shutdown: ShutdownKind::Stopped,
            shards: node.shards,
            recovery_power_cuts: 0,
            downtime_us: 0,
            is_stopping: false,
            disk_timer: Timer::default(),
            full_until: 0,
            crash_trigger: None,
            backlog_trigger: None,
        };
        Self {
            now_us: 0,
            clock_skew_ms: 0,
            queue: BinaryHeap::new(),
            scheduled_count: 0,
            random: Random::for_stream(plan.seed, 1),
            nodes: plan.nodes.iter().zip(0..).map(node).collect(),
            links: BTreeMap::new(),
            next_link: 1,
            peers: PeerNetwork::default(),
            checker: ReplicaChecker::new(matches!(
                plan.scenario,
                Some(Scenario::OverlappingFaults | Scenario::CorruptJournals)
            )),
            forced_quorum: None,
            sasl: SaslState::new(&plan),
            store: Store::new(&plan),
            latencies: plan.latency_max.map(LatencyChecker::new),
            actions: Vec::new(),
            actors: Vec::new(),
            senders: 0,
            network_delay: (0, 0),
            timeouts_forbidden_from: u64::MAX,
            clients_disconnected: false,
            history: History::default(),
            report: Report::default(),
            plan,
        }
    }

    /// Runs the plan to completion or to the first violation, which is recorded in [`Self::history`].
    pub fn run(&mut self) {
        self.history.is_cluster = self.plan.is_cluster();
        if self.plan.scenario == Some(Scenario::Copies) {
            // Each copy has a history of its own, so this scenario has its own driver and checker.
            match super::copies::run(self.plan.seed, &mut self.report) {
                Ok(now_us) => self.now_us = now_us,
                Err(violation) => self.history.fail(violation),
            }
        } else if self.plan.is_cluster() {
            self.run_cluster()
        } else {
            self.run_single_node()
        }
        self.history.queues.counters.iter().for_each(|(label, times)| self.report.count(label, *times));
        self.history.transactions.counters.iter().for_each(|(label, times)| self.report.count(label, *times));
        self.history.schedules.counters.iter().for_each(|(label, times)| self.report.count(label, *times));
        self.report.end(self.now_us);
    }

    /// Runs the clients under the plan's faults, then heals.
    fn run_faults(&mut self) {
        self.spawn_clients();
        let begun = self.now_us;
        for (index, (_, at, ..)) in self.plan.faults.clone().into_iter().enumerate() {
            self.schedule_at(begun + at.as_micros() as u64, SimEvent::Fault { index });
        }
        self.enable_disk_faults();
        if self.plan.scenario == Some(Scenario::SickNode) {
            self.run_beside_sick_node();
        }
        if self.plan.scenario == Some(Scenario::SaturatedDisk) {
            self.run_on_saturated_disk();
        }
        if self.plan.scenario == Some(Scenario::StalledShard) {
            self.run_beside_stalled_shard();
        }
        if self.plan.scenario == Some(Scenario::LimitedDisk) {
            self.warm_up_io_scheduling();
        }
        self.run_until(begun + self.plan.length.as_micros() as u64, |_| false);
        if self.plan.scenario == Some(Scenario::AllSlow) {
            self.check_no_demotion();
        }
        if self.plan.scenario == Some(Scenario::LimitedDisk) {
            self.check_io_scheduling();
        }
        if self.plan.scenario == Some(Scenario::Overload) {
            self.check_overload();
        }
        self.heal();
    }

    fn run_single_node(&mut self) {
        self.start(0);
        self.create_topics();
        self.run_faults();
        if self.plan.disk == DiskPlan::SilentCorruption {
            // Data may have been lost, so the liveness and completeness checks do not apply.
            return;
        }
        self.timeouts_forbidden_from = self.now_us + RECOVERY_GRACE.as_micros() as u64;
        // This phase doubles the cost of a run, so only some seeds have it.
        if self.plan.seed.is_multiple_of(4) && self.plan.scenario.is_none() {
            self.run_until(self.timeouts_forbidden_from + FAULT_FREE_PERIOD.as_micros() as u64, |_| false);
        }
        self.finish_clients();
        self.run_until_clients_finish("the last fault");
        self.spawn_auditors();
        self.run_until_clients_finish("the final read began");
        self.audit();
        self.disconnect_clients(CLEANUP_TIMEOUT);
        if let Some(message) = self.request_state() {
            self.history.fail(message);
        }
        self.check_store();
        self.stop_and_check();
    }

    /// Returns a hash of all events so far.
    pub fn hash(&self) -> u64 {
        self.report.hash
    }

    /// Reads the clocks of a node.
    fn now(&self, node: usize) -> Now {
        let clock = self.nodes[node].clock;
        Now { monotonic: clock.read(self.now_us), wall_ms: self.wall_ms() + clock.skew_ms }
    }

    /// Returns an id for a connection or one of its ends.
    fn new_link(&mut self) -> u64 {
        self.next_link += 1;
        self.next_link - 1
    }

    fn wall_ms(&self) -> i64 {
        START_TIME_MS + (self.now_us / 1_000) as i64 + self.clock_skew_ms
    }

    fn schedule_at(&mut self, at: u64, event: SimEvent) {
        self.scheduled_count += 1;
        let tie_breaker = self.random.next_u64() as u32;
        let sort_key =
            u128::from(at.max(self.now_us)) << 64 | u128::from(tie_breaker) << 32 | u128::from(self.scheduled_count);
        self.queue.push(ScheduledEvent { sort_key, event });
    }

    fn schedule_in(&mut self, us: u64, event: SimEvent) {
        self.schedule_at(self.now_us + us, event);
    }

    /// Processes events until time `until`, a violation, or `done`. Returns true in the last case.
    fn run_until(&mut self, until: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        while self.history.violation().is_none() {
            let at = self.queue.peek().map_or(u64::MAX, ScheduledEvent::at);
            if at > until {
                self.now_us = until;
                return false;
            }
            let Some(ScheduledEvent { event, .. }) = self.queue.pop() else { return false };
            self.now_us = at;
            self.report.record_event(at, event_hash(event));
            trace::record_at(Level::Events, at, || format!("{event:?}"));
            self.dispatch(event);
            if done(self) {
                return true;
            }
        }
        false
    }

    fn run_for(&mut self, duration: Duration) {
        self.run_until(self.now_us + duration.as_micros() as u64, |_| false);
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::Opened { .. }
            | SimEvent::ToClient { .. }
            | SimEvent::Disconnected { .. }
            | SimEvent::Client { .. }
                if self.clients_disconnected => {}
            SimEvent::PollCore { node, incarnation, core } => self.poll_core(node, incarnation, core),
            SimEvent::FreeSpace { node, incarnation } => self.report_free_space(node, incarnation),
            SimEvent::Disk { node } => self.handle_disk_timer(node),
            SimEvent::ShardMessage { node, incarnation, from, to } => {
                self.deliver_shard_message(node, incarnation, ShardId(from), ShardId(to))
            }
            SimEvent::Opened { link } => self.handle_connected(link),
            SimEvent::ToBroker { link } => self.deliver_request(link),
            SimEvent::ToClient { link } => self.deliver_response(link),
            SimEvent::Disconnected { client, client_connection } => self.handle_disconnected(client, client_connection),
            SimEvent::Client { client } => self.handle_client_timer(client),
            SimEvent::Verified { link } => self.deliver_verified(link),
            SimEvent::HalfOpenTimeout { link } => self.close_link(link),
            SimEvent::Stopped { node, incarnation } => self.handle_stopped(node, incarnation),
            SimEvent::SpaceRestored { node } => self.restore_disk_space(node),
            SimEvent::Probe { node } => self.probe_if_busy(node),
            SimEvent::Fault { index } => self.fault(index),
            SimEvent::Shutdown { node, incarnation, index } => self.handle_delayed_shutdown(node, incarnation, index),
            SimEvent::Start { node } => self.start(node),
            SimEvent::PeerConnect { attempt } => self.handle_peer_connect(attempt),
            SimEvent::PeerPacket { link } => self.deliver_packet(link),
            SimEvent::Store { number } => self.handle_store_event(number),
            SimEvent::Retire { node } => self.retire_if_drained(node),
            SimEvent::ExpectCommits { offset } => self.check_commits(offset),
        }
    }

    /// Runs until all clients have finished. A timeout is a liveness violation.
    fn run_until_clients_finish(&mut self, since: &str) {
        self.run_while_pending(LIVENESS_TIMEOUT, since, |world| world.pending_work());
    }

    /// Runs until `pending` reports no work. A timeout is a liveness violation.
    fn run_while_pending(
        &mut self,
        timeout: Duration,
        since: &str,
        mut pending: impl FnMut(&mut Self) -> Option<String>,
    ) {
        let until = self.now_us + timeout.as_micros() as u64;
        let mut next_check = 0;
        let finished = self.run_until(until, |world| {
            // The check costs more than most events.
            if world.now_us < next_check {
                return false;
            }
            next_check = world.now_us + 100_000;
            pending(world).is_none()
        });
        if !finished
            && self.history.violation().is_none()
            && let Some(pending) = pending(self)
        {
            self.history.fail(format!("{} s after {since}: {pending}", timeout.as_secs()));
        }
    }

    /// Disconnects all clients mid-request and lets the brokers run for `duration`.
    fn disconnect_clients(&mut self, duration: Duration) {
        self.clients_disconnected = true;
        let links: Vec<u64> = self.links.keys().copied().collect();
        links.into_iter().for_each(|link| self.close_link(link));
        self.run_until(self.now_us + duration.as_micros() as u64, |_| false);
    }

    /// Samples a one-way network latency in microseconds.
    fn latency(&mut self) -> u64 {
        let usual = 20 + self.random.below(200) as u64;
        let rare = if self.random.chance(2) { self.random.below(20_000) as u64 } else { 0 };
        usual + rare + if self.now_us < self.network_delay.0 { self.network_delay.1 } else { 0 }
    }
}

fn new_disk(node: &NodePlan, seed: u64) -> FaultDisk {
    let mut disk = FaultDisk::new(BLOCK, seed);
    disk.set_slowdown(node.disk_slowdown.0, node.disk_slowdown.1);
    disk.set_rate_limits(&node.disk_rates);
    disk
}

/// Returns an event's contribution to the run hash.
fn event_hash(event: SimEvent) -> u64 {
    match event {
        SimEvent::PollCore { core, incarnation, .. } => 1 | (core as u64) << 8 | u64::from(incarnation) << 16,
        SimEvent::FreeSpace { .. } => 2,
        SimEvent::Disk { .. } => 3,
        SimEvent::ShardMessage { from, to, .. } => 4 | u64::from(from) << 8 | u64::from(to) << 16,
        SimEvent::Opened { link } => 5 | link << 8,
        SimEvent::ToBroker { link } => 6 | link << 8,
        SimEvent::ToClient { link } => 7 | link << 8,
        SimEvent::Disconnected { client, client_connection } => 8 | (client as u64) << 8 | client_connection << 16,
        SimEvent::Client { client } => 9 | (client as u64) << 8,
        SimEvent::Fault { index } => 10 | (index as u64) << 8,
        SimEvent::Start { .. } => 11,
        SimEvent::HalfOpenTimeout { link } => 12 | link << 8,
        SimEvent::Stopped { .. } => 13,
        SimEvent::SpaceRestored { .. } => 14,
        SimEvent::Shutdown { index, .. } => 15 | (index as u64) << 8,
        SimEvent::Probe { .. } => 16,
        SimEvent::PeerConnect { attempt } => 17 | attempt << 8,
        SimEvent::PeerPacket { link } => 18 | link << 8,
        SimEvent::Retire { .. } => 19,
        SimEvent::ExpectCommits { .. } => 20,
        SimEvent::Store { number } => 31 | number << 8,
        SimEvent::Verified { link } => 30 | link << 8,
    }
}

/// Returns the link id embedded in a broker connection id. The 8 bits above it count the moves.
fn link_of(connection: ConnectionId) -> u64 {
    connection.0 & 0xff_ffff_ffff
}
