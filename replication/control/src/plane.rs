//! The control plane of a node: runs the metadata quorum and sends committed entries to the shards.
//!
//! The components below share a `Context`, and `Node` calls them in a fixed order.
//!
//! Every node is a member of the quorum, as a voter or a learner. The Raft leader is also the active controller.
//!
//! Invariants:
//! - Raft requests are sent only to, and responses accepted only from, the data directory that the local image lists
//!   for a node id. A node that lost its disk thus neither votes nor acknowledges in place of its former self.
//! - A connection through an inter-broker listener shows only whether the other broker runs and has a controller.
//! - A node that is refused, or that has metadata which the leader lacks, stops without deleting anything.
//! - Without changes, the work per tick does not depend on the number of partitions.
//! - A [sole member](MetadataLog::is_sole_member) is never fenced, and has no ticks while it is idle.

mod balancer;
mod change_log;
mod clock;
mod connectivity;
mod controller;
mod demotions;
mod drains;
mod fencing;
mod health;
mod links;
mod local_drains;
pub mod log_copy;
mod member;
mod operations;
mod phase;
mod protocol;
mod quorum_metrics;
mod requests;
mod restart;
mod sessions;
mod shards;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use change_log::ChangeLog;
use clock::Clock;
use connectivity::{Connectivity, Staleness};
use controller::Controller;
use corelog_base::config::{BalancerMode, BrokerConfig, ClusterConfig, Endpoint};
use corelog_base::ids::Ids;
use corelog_base::io::{Action, LogLevel, Mark, OpOwner, OpenMode, PEER_VERSION_MAX, PeerAccess, PeerIdentity, Step};
use corelog_base::metrics::{ClusterStats, ControlStats, ElectionCounts, MetricsSnapshot, RestartStats};
use corelog_base::types::{ConnectionId, Instant, METADATA_SHARD, Micros, Now, ShardId, ShardTopology};
use corelog_metadata::ids::{BrokerId, PartitionIndex, TopicId};
use corelog_metadata::planned_change::PlannedChange;
use corelog_metadata::quorum::{self, Membership, MessageError, Role, Transmit};
use corelog_metadata::{Fact, MetadataChange, MetadataImage, MetadataRecord, NodeImage, encoding};
use corelog_storage::repair_marker;
use health::Health;
use links::{Links, Route, Target};
use local_drains::LocalDrains;
use member::{Member, Report};
use operations::{Operations, Origin};
use phase::Phase;
use protocol::{HealthReport, Heartbeat, OperationOutcome, PeerMessage};
use quorum_metrics::QuorumMetrics;
use requests::{NO_RESPONSE, Requests};
use shards::{Progress, Shards};

use crate::message::ControlMessage;
use crate::metadata::partition_changes::PartitionChanges;
use crate::metadata::{Applied, MetadataLog, Operation, Update};

/// The input of a [`ControlPlane`].
pub type Event = corelog_base::io::Event<ControlMessage>;

/// Marks a data directory that is an outdated copy. Without it, a second start would look like a regular restart.
pub const STALE_MARKER: &str = "stale";
/// The error for such a directory.
pub const STALE_MESSAGE: &str = "stale data directory: the cluster has seen a newer copy of it, so it was \
    restored from a backup or cloned; start this node with an empty data directory, and it will fetch its data from the \
    other replicas";

/// The error of a process that was cut off while its node id passed to another data directory.
const REPLACED_MESSAGE: &str = "another data directory has registered with this node id while this process was running; \
    start only one of the two";

/// The start of the error of a node whose leader has gone back in time.
pub const DIVERGED_MESSAGE: &str = "the active controller lacks metadata that this node has applied";

/// Time without a message from the leader after which the node searches for another one.
const LEADER_SILENCE_MAX: Micros = Micros::from_secs(1);
/// Time allowed for another voter to take over at shutdown.
const HANDOVER_TIMEOUT: Micros = Micros::from_secs(1);
/// Maximum passes over the components per iteration. Remaining work is left for the next tick.
const ROUNDS_MAX: usize = 4;
/// Maximum submissions in [`Node::isr_shrinks`]. The shards repeat further ones.
const ISR_SHRINKS_MAX: usize = 64;

/// The state that the control plane's components borrow while processing an event.
struct Context<'a> {
    /// The time on the control plane's [`Clock`].
    now: Instant,
    /// Unix time in milliseconds. No timeout depends on it.
    wall_ms: i64,
    config: &'a BrokerConfig,
    log: &'a mut MetadataLog,
    links: &'a mut Links,
    actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// Sends a message. Returns false if it was dropped.
    fn send(&mut self, route: Route, message: PeerMessage) -> bool {
        self.links.send(self.now, route, message, self.actions)
    }

    fn log(&mut self, level: LogLevel, message: String) {
        self.actions.push(Action::Log { level, message });
    }

    fn session_timeout(&self) -> Micros {
        self.config.replication.session_timeout()
    }

    /// Returns the cluster-wide dynamic value, or else this node's static one.
    fn balancer_mode(&self) -> BalancerMode {
        match self.log.image().broker_configs().get(BalancerMode::KEY) {
            Some(value) => BalancerMode::of(value),
            // The derived field has the dynamic value at the time of the start.
            None => {
                self.config.values.explicit(BalancerMode::KEY).map(|value| BalancerMode::of(&value)).unwrap_or_default()
            }
        }
    }

    /// Returns a route to `node`, preferably to its registered data directory. With `is_strict`, only to that.
    fn route(&self, node: BrokerId, is_strict: bool) -> Option<Route> {
        if node == self.log.local().id {
            return Some(Route::Local);
        }

        let registration = self.log.image().nodes().get(&node);
        let registered_route = registration.and_then(|it| self.links.find(node, Some(it.directory_id)));
        if registered_route.is_some() || (is_strict && !self.is_awaited_voter(node)) {
            return registered_route;
        }
        self.links.find(node, None)
    }

    /// Returns whether the image lists the peer's data directory for its node id.
    fn is_registered(&self, peer: PeerIdentity) -> bool {
        self.log.image().nodes().get(&peer.node).is_some_and(|node| node.directory_id == peer.directory_id)
    }

    /// Returns whether a node is an initial voter that has not registered yet. Any data directory may vote in its name until then.
    fn is_awaited_voter(&self, node: BrokerId) -> bool {
        self.log.quorum.membership().role(node) == Some(Role::Voter) && !self.log.image().nodes().contains_key(&node)
    }

    /// Returns whether this node is connected to a majority of the voters.
    fn reaches_majority(&self) -> bool {
        let voters = || self.log.quorum.membership().with_role(Role::Voter);
        let reachable = voters().filter(|id| self.route(*id, false).is_some()).count();
        2 * reachable > voters().count()
    }

    /// Returns the latest time at or after which a majority of the voters has sent input on a connection that is still open.
    fn quorum_heard_at(&self) -> Instant {
        let heard_at = |id| if id == self.log.local().id { Some(self.now) } else { self.links.last_received(id) };
        let mut times: Vec<_> = self.log.quorum.membership().with_role(Role::Voter).map(heard_at).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        times.get(times.len() / 2).copied().flatten().unwrap_or(Instant::ZERO)
    }
}

/// The state machine that runs the metadata quorum of a node. It is driven like a shard.
pub struct ControlPlane {
    config: BrokerConfig,
    clock: Clock,
    log: MetadataLog,
    links: Links,
    node: Node,
}

/// The components that work on a [`Context`].
struct Node {
    phase: Phase,
    shards: Shards,
    member: Member,
    requests: Requests,
    operations: Operations,
    drains: LocalDrains,
    /// Present while this node is the Raft leader and has applied the entries of earlier terms.
    controller: Option<Controller>,
    ids: Ids,
    /// Whether the repair marker must be removed once the registration has reported the loss.
    needs_repair: bool,
    log_progress: Progress,
    /// The last time at which this node was the Raft leader or received a Raft message from it.
    last_leader_contact: Option<Instant>,
    connectivity: Connectivity,
    health: Health,
    /// Submissions that remove followers from an ISR, until the next Raft message arrives. To a leader that can send but not
    /// receive, all followers seem to lag. It would make itself the only eligible replica, and then be fenced.
    isr_shrinks: Vec<Vec<MetadataRecord>>,
    /// The active controller according to another node.
    leader_hint: Option<(BrokerId, Endpoint)>,
    /// The last controller and term that were logged.
    announced: Option<(BrokerId, u64)>,
    /// Whether a tick or an event may have given the controller or the connections new work.
    has_changed: bool,
    /// Whether ACLs, credentials or inter-broker listeners have changed since the last [`Action::AdmitPeers`].
    has_access_changed: bool,
    change_log: ChangeLog,
    /// Elections that were applied while this node was the active controller.
    elections: ElectionCounts,
    quorum_metrics: QuorumMetrics,
}

impl ControlPlane {
    /// Creates the control plane from the recovered `log`.
    ///
    /// `address` is the one under which the node registers. `registration` is the encoded `RegisterBroker` record, unless
    /// the node lacks the broker role or recovery has committed it. `needs_repair` means that the data directory has a
    /// repair marker.
    pub fn new(
        topology: ShardTopology,
        mut config: BrokerConfig,
        log: MetadataLog,
        address: Endpoint,
        registration: Option<Vec<u8>>,
        needs_repair: bool,
    ) -> Self {
        // The controller reads dynamic values from the image. A copy from this start would outlive their deletion.
        config.set_dynamic(&BTreeMap::new(), &BTreeMap::new());

        let local = log.local();
        let image = log.image();
        let is_new = !image.nodes().contains_key(&local.id) || local.is_foreign_id(image);

        let node = Node {
            phase: Phase::Running,
            shards: Shards::new(topology.shard_count, image.offset().0),
            needs_repair: needs_repair && config.is_broker(),
            member: Member::new(address, config.is_broker(), registration, is_new),
            requests: Requests::default(),
            operations: Operations::default(),
            drains: LocalDrains::default(),
            controller: None,
            ids: Ids::owned_by(topology.control_id(), OpOwner::Superblock),
            log_progress: Progress::default(),
            last_leader_contact: None,
            connectivity: Connectivity::default(),
            health: Health::default(),
            isr_shrinks: Vec::new(),
            leader_hint: None,
            announced: None,
            has_changed: true,
            has_access_changed: true,
            change_log: ChangeLog::default(),
            elections: ElectionCounts::default(),
            quorum_metrics: QuorumMetrics::default(),
        };
        Self { config, clock: Clock::default(), log, links: Links::default(), node }
    }

    /// The image of all committed entries, for tests and tools. It may be ahead of the shards.
    pub fn image(&self) -> &MetadataImage {
        self.log.image()
    }

    /// The voters and learners, for tests and tools.
    pub fn membership(&self) -> &Membership {
        self.log.quorum.membership()
    }

    /// Returns the frame with which this node responds to [`log_copy::LogCopy::request`] in a version of the peer protocol.
    pub fn log_copy_frame(&self, version: u16) -> bytes::Bytes {
        log_copy_response(&self.log, &self.config).encode(version)
    }

    /// Returns whether this node is the active controller.
    pub fn is_active_controller(&self) -> bool {
        self.node.controller.is_some()
    }

    /// Processes one event and appends the resulting actions.
    pub fn handle(&mut self, now: Now, event: Event, actions: &mut Vec<Action>) {
        let (node, mut cx) = self.split(now, actions);
        node.handle(&mut cx, event);
    }

    /// Ends an iteration. Call this after each batch of events and when the deadline has passed.
    pub fn poll(&mut self, now: Now, actions: &mut Vec<Action>) {
        let (node, mut cx) = self.split(now, actions);
        node.poll(&mut cx, now);
        self.clock.is_sleeping = node.may_sleep(&cx);
    }

    /// Removes the next outgoing message. Call this once for each [`Action::Send`], in order.
    ///
    /// # Panics
    /// If there is no such action.
    pub fn take_message(&mut self) -> ControlMessage {
        self.node.shards.outbox.pop().expect("one message per Action::Send")
    }

    /// Returns the monotonic time by which [`Self::poll`] must be called. All timeouts are checked at Raft's ticks.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self.node.phase {
            Phase::MarkingStale { .. } | Phase::Done => None,
            Phase::ClosingLog => self.log.next_deadline(),
            Phase::Running if self.clock.is_sleeping => self.log.next_deadline(),
            Phase::Running | Phase::Fencing { .. } | Phase::HandingOver { .. } | Phase::StoppingShards => {
                let tick = self.clock.to_monotonic(next_tick(&self.log));
                Some(self.log.next_deadline().map_or(tick, |deadline| deadline.min(tick)))
            }
        }
    }

    /// Takes a snapshot that has only [`MetricsSnapshot::control`], [`MetricsSnapshot::cluster`], the demotions and the unrepaired offsets.
    pub fn metrics(&self) -> MetricsSnapshot {
        let cluster = self.node.controller.as_ref().map(|controller| self.cluster_stats(controller));
        let demotions = self.image().demotions().map(|(id, reason)| (id.0, reason.into())).collect();
        let mut unrepaired = Vec::new();
        for (_, (topic, index), ranges) in self.image().unrepaired().filter(|(id, ..)| *id == self.log.local().id) {
            unrepaired.extend(ranges.iter().map(|range| (topic.into(), index.0, range.start..range.end)));
        }
        MetricsSnapshot {
            control: Some(self.control_stats()),
            cluster,
            demotions,
            unrepaired,
            ..MetricsSnapshot::default()
        }
    }

    fn control_stats(&self) -> ControlStats {
        let image = self.image();
        let fenced_brokers = image.brokers().values().filter(|broker| broker.is_fenced).count() as u64;
        let partitions = image.topics().flat_map(|topic| topic.partitions());
        ControlStats {
            is_active_controller: self.is_active_controller(),
            is_isolated: self.node.connectivity.is_isolated(),
            demoted_brokers: image.demotions().count() as u64,
            disk_latency_us: self.node.health.latency.0,
            balancer_moves: self.node.controller.as_ref().map_or(0, |controller| controller.balancer.moves),
            controller_id: self.log.quorum.leader().map(|id| id.0),
            offline_partitions: partitions.filter(|partition| partition.leader.is_none()).count() as u64,
            active_brokers: image.brokers().len() as u64 - fenced_brokers,
            fenced_brokers,
            voters: self.membership().with_role(Role::Voter).count() as u64,
            is_voter: self.membership().role(self.log.local().id) == Some(Role::Voter),
            term: self.log.quorum.term(),
            metadata_offset: image.offset().0,
            last_offset: self.log.quorum.last().0,
            elections: self.node.elections,
            last_term: self.log.quorum.last_term(),
            vote: self.log.quorum.vote().map(|id| id.0),
            observers: self.membership().with_role(Role::Learner).count() as u64,
            is_changing_membership: self.log.quorum.is_changing_membership(),
            restart: self.restart_stats(),
            ..self.node.quorum_metrics.stats(self.clock.now())
        }
    }

    fn restart_stats(&self) -> RestartStats {
        let image = self.image();
        // A voter that has lost its disk cannot vote until it is registered again.
        let is_connected =
            |id| image.nodes().get(&id).is_some_and(|node| self.links.find(id, Some(node.directory_id)).is_some());
        let voters: Vec<_> = self.membership().with_role(Role::Voter).map(|id| (id, is_connected(id))).collect();
        restart::stats(image, self.log.local().id, &voters, |id| self.links.is_down(id))
    }

    fn cluster_stats(&self, controller: &Controller) -> ClusterStats {
        ClusterStats::of(self.image(), |broker| {
            let session = controller.sessions.get(broker.id)?;
            let heartbeat = session.heartbeat.as_ref();
            let is_stopping = heartbeat.is_some_and(|it| it.incarnation == broker.incarnation.0 && it.is_stopping);
            let silence = self.clock.now().saturating_duration_since(session.last_seen);
            Some((is_stopping, silence))
        })
    }

    /// Advances the clock, and borrows the components separately from the state that they share.
    fn split<'a>(&'a mut self, now: Now, actions: &'a mut Vec<Action>) -> (&'a mut Node, Context<'a>) {
        let Self { config, clock, log, links, node } = self;
        let cx = Context { now: clock.advance(now.monotonic), wall_ms: now.wall_ms, config, log, links, actions };

        // The time that a leader has slept is no loss of contact.
        if clock.is_sleeping {
            node.last_leader_contact = Some(cx.now);
        }
        (node, cx)
    }
}

/// Returns the address of a node's control plane, and whether that is an inter-broker listener.
fn control_address(cluster: &ClusterConfig, image: &MetadataImage, node: &NodeImage) -> (Endpoint, bool) {
    if let Some(endpoint) = cluster.static_address(node.id) {
        return (endpoint.clone(), false);
    }
    let inter_broker = image.inter_broker_endpoint(node.id);
    if !inter_broker.is_some_and(|it| it.host == node.peer_host && it.port == node.peer_port) {
        return (Endpoint { host: node.peer_host.clone(), port: node.peer_port }, false);
    }

    let own_listener = cluster.listeners.as_ref().and_then(|own| own.inter_broker.as_deref());
    let endpoint = image.replication_endpoint(node.id, own_listener).expect("the broker has an inter-broker listener");
    (Endpoint { host: endpoint.host.clone(), port: endpoint.port }, true)
}

fn diverged_message(image: &MetadataImage, leader: BrokerId) -> String {
    format!(
        "{DIVERGED_MESSAGE} (term {}, offset {}): the quorum of node {leader} was forced on a lagging survivor or restored \
         from a backup. Following it could delete topics and records, so this node stops. To keep them, stop all nodes, move \
         the data of that quorum's nodes aside, and use --force-new-quorum on the node with the newest metadata. To discard \
         them, force that quorum if it was restored, and start this node once with --accept-loss",
        image.term(),
        image.offset()
    )
}

fn shrinks_isr(records: &[MetadataRecord]) -> bool {
    records.iter().any(|record| match record {
        MetadataRecord::AlterIsr { changes, .. } => changes.iter().any(|change| !change.remove.is_empty()),
        _ => false,
    })
}

fn affects_access(record: &MetadataRecord) -> bool {
    matches!(
        record,
        MetadataRecord::Acl(_)
            | MetadataRecord::RemoveAcl(_)
            | MetadataRecord::Credential(_)
            | MetadataRecord::Fact(Fact::InterBrokerListener(..))
            | MetadataRecord::RegisterBroker { .. }
            | MetadataRecord::UnregisterBroker { .. }
    )
}

fn log_copy_response(log: &MetadataLog, config: &BrokerConfig) -> PeerMessage {
    let leader = log.quorum.leader().and_then(|id| log.image().nodes().get(&id));
    let leader = leader.zip(config.cluster.as_ref()).map(|(node, cluster)| {
        let (Endpoint { host, port }, _) = control_address(cluster, log.image(), node);
        (host, port)
    });
    PeerMessage::LogCopy { term: log.quorum.term(), leader, log: log.copy() }
}

/// Returns the time of Raft's next tick, on the control plane's [`Clock`].
fn next_tick(log: &MetadataLog) -> Instant {
    Instant(log.quorum.next_timeout().as_micros() as u64)
}

impl Node {
    fn handle(&mut self, cx: &mut Context<'_>, event: Event) {
        match (self.phase, event) {
            (Phase::MarkingStale { op: marking }, Event::Completed { op, .. }) if op == marking => {
                self.exit(cx, STALE_MESSAGE.into());
            }
            (Phase::MarkingStale { .. } | Phase::Done, _) => {}
            (_, Event::Completed { op, result }) => match (op.owner(), result) {
                (OpOwner::Metadata, result) => {
                    cx.log.handle_completion(op, &result, cx.actions);
                    // The requests of a sole member wait only for room in its own log.
                    if cx.log.is_sole_member() {
                        self.requests.retry_now();
                    }
                }
                // The only other operation removes the repair marker.
                (_, Ok(_)) => {}
                (_, Err(error)) => self.exit(cx, format!("cannot remove {}: {error}", repair_marker::PATH)),
            },
            (_, Event::Message { from, message }) => self.handle_shard_message(cx, from, message),
            // The connections were closed on entering this phase.
            (Phase::ClosingLog, _) => {}
            (_, Event::PeerConnected { connection, attempt, peer }) => {
                cx.links.handle_connected(cx.now, connection, attempt, peer);
                self.greet(cx, connection, peer);
            }
            (_, Event::ConnectFailed { attempt, error }) => {
                if let Some(node) = cx.links.handle_connect_failed(attempt, error, cx.actions) {
                    cx.log.quorum.handle_node_down(node);
                    self.has_changed = true;
                }
            }
            (_, Event::PeerFrame { connection, frame }) => self.handle_frame(cx, connection, &frame),
            (_, Event::Drained { connection }) => cx.links.handle_drained(connection),
            (_, Event::PeerClosed { connection }) => {
                cx.links.handle_closed(connection);
                self.has_changed = true;
            }
            (_, Event::LogDirTest(number)) => self.health.log_dir_test = number.map(|number| (number, cx.now)),
            (Phase::Running, Event::Stop) => {
                let until = cx.now + cx.config.replication.controller_wait();
                self.phase.advance(Phase::Fencing { until });
            }

            // The control plane serves no Kafka clients.
            (_, Event::ConnectionOpened { connection, .. } | Event::ConnectionMoved { connection, .. }) => {
                cx.actions.push(Action::Close(connection))
            }
            (
                _,
                Event::Stop
                | Event::Tick
                | Event::FreeSpace { .. }
                | Event::TlsChecked { .. }
                | Event::LogDirSpace(_)
                | Event::Stored { .. }
                | Event::Frame { .. }
                | Event::Verified { .. }
                | Event::ConnectionClosed { .. },
            ) => {}
        }
    }

    /// Returns whether the shards still receive metadata. A sole member completes the changes of the requests that they drain,
    /// because their clients have no other broker to turn to.
    fn is_serving(&self, cx: &Context<'_>) -> bool {
        self.phase.is_serving() || (self.phase == Phase::StoppingShards && cx.log.is_sole_member())
    }

    /// Returns whether no timeout is running, so that only an event can cause work.
    fn may_sleep(&self, cx: &Context<'_>) -> bool {
        let is_alone = cx.log.is_sole_member() && cx.links.is_empty();
        is_alone
            && self.phase == Phase::Running
            && self.member.is_ready()
            && !self.has_changed
            && !self.has_access_changed
            && !cx.log.has_pending_writes()
            && self.requests.is_empty()
            && self.drains.is_empty()
            && self.controller.as_ref().is_some_and(|controller| controller.drains.is_admitting())
            && self.change_log.is_empty()
            && self.controller.as_ref().is_some_and(|controller| controller.has_run_tasks(cx.log.image()))
    }

    /// Sends the first message on a new connection.
    fn greet(&mut self, cx: &mut Context<'_>, connection: ConnectionId, peer: PeerIdentity) {
        let broker = cx.log.image().brokers().get(&peer.node).filter(|it| it.directory_id == peer.directory_id);
        let registered_incarnation = broker.map(|broker| broker.incarnation.0);
        cx.send(Route::Peer(connection), PeerMessage::Hello { registered_incarnation });

        // The peer may be the controller, or respond with its address.
        if self.leader_route(cx).is_none() {
            self.member.request_heartbeat();
        }
    }

    fn handle_shard_message(&mut self, cx: &mut Context<'_>, from: ShardId, body: ControlMessage) {
        match body {
            ControlMessage::MetadataApplied(offset) => self.shards.handle_applied(from, offset),
            ControlMessage::Progress(progress) => self.shards.handle_progress(cx.now, from, *progress),
            ControlMessage::Usage(usage) => {
                let leader = self.leader_route(cx);
                self.health.handle_usage(cx, *usage, self.shards.states().len(), leader);
            }
            ControlMessage::Operation(id, operation) => self.requests.push(cx.now, id, operation),
            ControlMessage::Submit(records) if !shrinks_isr(&records) => self.submit(cx, &records),
            ControlMessage::Submit(records) => {
                if self.isr_shrinks.len() < ISR_SHRINKS_MAX && !self.isr_shrinks.contains(&records) {
                    self.isr_shrinks.push(records);
                }
            }
            ControlMessage::Drain(id, step) => self.drains.handle_completed(id, &step),
            ControlMessage::WrittenBack => self.begin_closing_log(cx),
            ControlMessage::Metadata(_)
            | ControlMessage::MetadataImage(_)
            | ControlMessage::ProposalResult { .. }
            | ControlMessage::Probe
            | ControlMessage::MeasureUsage
            | ControlMessage::Isolated(_)
            | ControlMessage::Stop
            | ControlMessage::MetadataClosed => panic!("the control plane received {body:?}"),
        }
    }

    /// Leaves the quorum once the shards have written back, so that the log becomes idle.
    fn begin_closing_log(&mut self, cx: &mut Context<'_>) {
        self.change_log.flush(cx.actions);
        for connection in cx.links.connections() {
            cx.links.close(connection, cx.actions);
        }

        self.phase.advance(Phase::ClosingLog);
        self.controller = None;
    }

    /// Sends records of a shard to the controller, if there is one. The shard repeats them until they are applied.
    fn submit(&self, cx: &mut Context<'_>, records: &[MetadataRecord]) {
        if let (Some(leader), Ok(batch)) = (self.leader_route(cx), encoding::encode(records)) {
            cx.send(leader, PeerMessage::Request { id: NO_RESPONSE, operation: Operation::Propose(batch) });
        }
    }

    fn handle_frame(&mut self, cx: &mut Context<'_>, connection: ConnectionId, frame: &[u8]) {
        let Some(peer) = cx.links.handle_input(cx.now, connection) else { return };
        match PeerMessage::decode(frame) {
            Ok(message) if peer.is_inter_broker => self.handle_broker_message(cx, Route::Peer(connection), &message),
            Ok(message) => self.handle_peer_message(cx, Route::Peer(connection), peer, message),
            Err(error) => {
                cx.log(LogLevel::Warn, format!("closing the control connection to node {}: {error}", peer.node));
                cx.links.close(connection, cx.actions);
            }
        }
    }

    /// Handles a message that has arrived through an inter-broker listener.
    fn handle_broker_message(&mut self, cx: &mut Context<'_>, from: Route, message: &PeerMessage) {
        if let PeerMessage::Heartbeat(_) = message {
            self.redirect(cx, from);
        } else if let PeerMessage::Redirect { .. } = message {
            // The address is not followed, because this node would present its controller credentials there.
            self.connectivity.handle_redirect(cx.now);
        }
    }

    fn handle_peer_message(&mut self, cx: &mut Context<'_>, from: Route, peer: PeerIdentity, message: PeerMessage) {
        // An earlier message of this iteration may have deposed the controller.
        self.update_role(cx);

        match message {
            PeerMessage::Hello { registered_incarnation } => self.check_incarnation(cx, registered_incarnation),
            PeerMessage::Ping | PeerMessage::LogCopy { .. } => {}
            PeerMessage::CopyLog => {
                let response = log_copy_response(cx.log, cx.config);
                cx.send(from, response);
            }
            PeerMessage::Raft(bytes) => self.handle_raft(cx, from, peer, &bytes),
            PeerMessage::Heartbeat(heartbeat) => self.handle_heartbeat(cx, from, peer, heartbeat),
            PeerMessage::Status(status) => self.member.handle_status(status),
            PeerMessage::Redirect { leader, host, port } => {
                self.leader_hint = Some((BrokerId(leader), Endpoint { host, port }));
                self.connectivity.handle_redirect(cx.now);
            }
            PeerMessage::Refusal(reason) if self.phase == Phase::Running => self.exit(cx, reason),
            PeerMessage::Refusal(_) => {}
            PeerMessage::Request { id, operation } => {
                let origin = Origin { route: from, id };
                match &self.controller {
                    Some(controller) if cx.is_registered(peer) => {
                        self.operations.handle_request(cx, &controller.sessions, origin, operation)
                    }
                    _ => origin.respond(cx, OperationOutcome::Retry),
                }
            }
            PeerMessage::Response { id, outcome } => self.requests.handle_response(cx.now, from, id, outcome),
            PeerMessage::Health(report) => self.handle_health(cx, from, peer, report),
            PeerMessage::Demoted { offset } => self.health.handle_demoted(cx.now, offset, self.shards.applied()),
            PeerMessage::BeginDrain { .. } | PeerMessage::EndDrain { .. } if !self.phase.is_serving() => {}
            PeerMessage::BeginDrain { id, partitions, is_transfer } => {
                let partitions = partitions.into_iter().map(|(topic, index)| (TopicId(topic), PartitionIndex(index)));
                let change = PlannedChange { partitions: partitions.collect(), is_transfer };
                self.drains.handle_begin(cx, &mut self.shards, from, id, change);
            }
            PeerMessage::EndDrain { id, offset } => self.drains.handle_end(cx, &mut self.shards, id, offset),
            PeerMessage::Drained { id } => {
                if let Some(controller) = &mut self.controller {
                    controller.drains.handle_drained(peer.node, id);
                }
            }
            PeerMessage::Usage(usage) => {
                if let Some(controller) = &mut self.controller
                    && cx.is_registered(peer)
                {
                    controller.balancer.handle_usage(cx.now, peer.node, usage);
                }
            }
        }
    }

    fn handle_health(&mut self, cx: &mut Context<'_>, from: Route, peer: PeerIdentity, report: HealthReport) {
        let Some(controller) = &mut self.controller else { return };
        if !cx.is_registered(peer) {
            return;
        }

        controller.demotions.handle_report(cx.now, peer.node, report);
        if let Some(offset) = controller.demotions.evacuated_at(cx.log.image(), peer.node) {
            cx.send(from, PeerMessage::Demoted { offset: offset.0 });
        }
    }

    fn handle_heartbeat(&mut self, cx: &mut Context<'_>, from: Route, peer: PeerIdentity, heartbeat: Heartbeat) {
        let Some(controller) = &mut self.controller else {
            self.redirect(cx, from);
            return;
        };

        // These ask for a change, which should not wait for the next tick.
        self.has_changed |= heartbeat.is_stopping || heartbeat.is_fenced || !heartbeat.was_member;
        self.has_changed |= heartbeat.registration.is_some() || (from == Route::Local && !self.member.is_ready());
        controller.handle_heartbeat(cx, from, peer, heartbeat);
    }

    /// Tells a peer the address of the leader, if this node is in contact with it.
    fn redirect(&self, cx: &mut Context<'_>, to: Route) {
        if self.leader_route(cx).is_some()
            && let Some(leader) = cx.log.quorum.leader()
            && let Some(node) = cx.log.image().nodes().get(&leader)
        {
            let message =
                PeerMessage::Redirect { leader: node.id.0, host: node.peer_host.clone(), port: node.peer_port };
            cx.send(to, message);
        }
    }

    fn handle_raft(&mut self, cx: &mut Context<'_>, from: Route, peer: PeerIdentity, bytes: &[u8]) {
        // Votes and acknowledgements count only if they come from the registered data directory.
        if quorum::is_response(bytes) && !cx.is_registered(peer) && !cx.is_awaited_voter(peer.node) {
            return;
        }

        match cx.log.handle_message(bytes) {
            Ok(()) | Err(MessageError::Overloaded) => {}

            // The leader knows of an acknowledgement for entries that this log lacks.
            Err(MessageError::LogTooShort { .. }) if !quorum::is_response(bytes) => self.mark_stale(cx),
            Err(MessageError::Diverged) => return self.exit(cx, diverged_message(cx.log.image(), peer.node)),
            Err(error) => {
                cx.log(LogLevel::Warn, format!("closing the control connection to node {}: {error}", peer.node));
                if let Route::Peer(connection) = from {
                    cx.links.close(connection, cx.actions);
                }
            }
        }

        if cx.log.quorum.leader() == Some(peer.node) {
            self.last_leader_contact = Some(cx.now);
        }

        // This node can receive, so the followers that it wants to remove from an ISR really lag.
        for records in core::mem::take(&mut self.isr_shrinks) {
            self.submit(cx, &records);
        }
    }

    /// Stops if another copy of this data directory has registered.
    fn check_incarnation(&mut self, cx: &mut Context<'_>, registered: Option<u64>) {
        if registered.is_some_and(|registered| self.member.is_superseded(registered, cx.log.local().incarnation.0)) {
            self.mark_stale(cx);
        }
    }

    /// Starts writing the [`STALE_MARKER`]. The node exits when that completes.
    fn mark_stale(&mut self, cx: &mut Context<'_>) {
        let op = self.ids.op();
        let file = self.ids.file();
        let open = Step::Open { file, path: STALE_MARKER.into(), mode: OpenMode::BUFFERED };
        let steps = [open, Step::Sync { file }, Step::Close { file }, Step::SyncDir { path: String::new() }];
        cx.actions.push(Action::Io { op, steps: steps.into_iter().collect() });
        self.phase.advance(Phase::MarkingStale { op });
    }

    fn exit(&mut self, cx: &mut Context<'_>, message: String) {
        self.phase.advance(Phase::Done);
        cx.actions.push(Action::Fatal { message });
    }

    /// Returns the route to the leader, unless it is unknown or silent.
    fn leader_route(&self, cx: &Context<'_>) -> Option<Route> {
        let is_recent = self.last_leader_contact.is_some_and(|at| cx.now < at + LEADER_SILENCE_MAX);
        if !is_recent {
            return None;
        }
        cx.route(cx.log.quorum.leader()?, false)
    }

    fn poll(&mut self, cx: &mut Context<'_>, now: Now) {
        if self.phase.is_halted() {
            return;
        }
        if self.phase == Phase::ClosingLog {
            self.poll_closing_log(cx, now);
            return;
        }

        if cx.now >= next_tick(cx.log) {
            self.handle_tick(cx);
        }

        // The components append to the log and react to what it applies, so the two take turns. The log comes last, so
        // that new entries are written in this iteration.
        for round in 1..=ROUNDS_MAX {
            cx.log.poll(now, cx.actions);
            let registration = cx.log.local().last_registration(cx.log.image());
            self.check_incarnation(cx, registration.map(|broker| broker.incarnation.0));
            if self.phase.is_halted() {
                return;
            }

            if self.member.is_replaced(cx) {
                return self.exit(cx, REPLACED_MESSAGE.into());
            }

            self.update_role(cx);
            self.publish(cx);
            if round == ROUNDS_MAX {
                break;
            }

            let last_offset = cx.log.quorum.last();
            let has_handled_messages = self.poll_components(cx);
            if !has_handled_messages && last_offset == cx.log.quorum.last() {
                break;
            }
        }

        while let Some(Transmit { to, bytes }) = cx.log.quorum.poll_transmit() {
            // A joining node must be able to respond to a leader that its image does not list yet.
            let is_strict = !quorum::is_response(&bytes);
            if let Some(route) = cx.route(to, is_strict) {
                cx.send(route, PeerMessage::Raft(bytes));
            }
        }
    }

    fn poll_closing_log(&mut self, cx: &mut Context<'_>, now: Now) {
        assert!(self.controller.is_none(), "the controller role ends before the log is closed");

        cx.log.poll(now, cx.actions);
        if cx.log.close(now, cx.actions) {
            self.shards.outbox.send(METADATA_SHARD, ControlMessage::MetadataClosed, cx.actions);
            cx.actions.push(Action::Stopped);
            self.phase.advance(Phase::Done);
        }
    }

    fn handle_tick(&mut self, cx: &mut Context<'_>) {
        cx.log.quorum.handle_time(Duration::from_micros(cx.now.0));
        cx.links.poll(cx.now, cx.config.replication.control_silence_timeout(), cx.actions);
        self.requests.handle_tick(cx, self.leader_route(cx));

        let busy_sequence = if cx.log.has_pending_writes() { Some(cx.log.journal().durable_sequence()) } else { None };
        self.log_progress.record(cx.now, busy_sequence);
        if cx.log.is_sole_member() {
            self.shards.assume_progress(cx.now);
        } else if self.is_serving(cx) {
            self.shards.probe(cx.now, cx.actions);
            let leader = self.leader_route(cx);
            self.health.handle_tick(cx, &mut self.shards, self.log_progress, leader);
        }
        self.update_connectivity(cx);
        if self.has_access_changed {
            self.publish_access(cx);
        }

        cx.log.provide_snapshot();
        self.change_log.poll(cx.now, cx.actions);

        // A leader whose disk is slow or hangs still sends Raft heartbeats, so no other voter would start an election.
        if let Some(controller) = &self.controller
            && (self.log_progress.is_stalled(cx.now) || controller.demotions.is_slow_outlier(cx, cx.log.local().id))
            && let Some(successor) = controller.successor(cx)
            && (self.log_progress.is_stalled(cx.now) || !controller.demotions.is_slow(successor))
        {
            let _ = cx.log.quorum.transfer_leadership(successor);
        }
        self.has_changed = true;
    }

    /// Gives the runtime the users and ACLs with which it checks other nodes.
    fn publish_access(&mut self, cx: &mut Context<'_>) {
        self.has_access_changed = false;
        let image = cx.log.image();
        let acls = if self.member.is_ready() { Some(image.acls().clone()) } else { None };
        let credentials = image.credentials().clone();
        let access = PeerAccess { credentials, acls, inter_broker_listeners: image.inter_broker_listeners() };
        cx.actions.push(Action::AdmitPeers(Box::new(access)));
    }

    /// Returns whether a controller has been heard from within the session timeout.
    fn has_controller(&self, cx: &Context<'_>) -> bool {
        self.last_leader_contact.is_some_and(|at| cx.now < at + cx.session_timeout())
    }

    /// Tells the shards when this node becomes isolated, and when that ends.
    fn update_connectivity(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Running || !self.member.has_joined() {
            return;
        }

        let staleness = if self.log_progress.is_stalled(cx.now) {
            Some(Staleness::LogStalled)
        } else if !self.has_controller(cx) {
            Some(Staleness::NoController)
        } else if self.shards.have_all_responded() && self.shards.is_stalled(cx.now) {
            Some(Staleness::ShardStalled)
        } else if self.health.is_unaware_of_demotion(cx.now, self.shards.applied()) {
            Some(Staleness::Demoted)
        } else {
            None
        };
        if self.connectivity.update(cx, staleness) {
            let is_isolated = self.connectivity.is_isolated();
            self.shards.broadcast(|| ControlMessage::Isolated(is_isolated), cx.actions);
        }
    }

    /// Starts or ends the controller role to match the quorum.
    fn update_role(&mut self, cx: &mut Context<'_>) {
        let is_leader = cx.log.quorum.is_leader();
        let term = cx.log.quorum.term();
        self.quorum_metrics.observe(cx.now, &cx.log.quorum);
        if is_leader {
            self.last_leader_contact = Some(cx.now);
        }

        // A new term needs a new controller even on the same node: another one may have acted in between.
        if self.controller.take_if(|controller| !is_leader || controller.term != term).is_some() {
            cx.log(LogLevel::Info, "this node is no longer the active controller".into());
        }
        if self.controller.is_none() && cx.log.quorum.caught_up() {
            // A node that has joined has compared its metadata with that of a running controller.
            let may_be_restored = !self.member.has_joined() && cx.log.image().nodes().len() > 1;
            self.controller = Some(Controller::new(cx, may_be_restored));
            self.member.request_heartbeat();
            self.has_changed = true;
        }
        if let Some(controller) = &self.controller {
            controller.assert_active(cx);
        }

        if let Some(leader) = cx.log.quorum.leader()
            && self.announced != Some((leader, term))
        {
            self.announced = Some((leader, term));
            self.quorum_metrics.new_controllers += 1;
            cx.log(LogLevel::Info, format!("node {leader} is the active controller in term {term}"));
        }
    }

    /// Sends the changes of the image to the shards.
    fn publish(&mut self, cx: &mut Context<'_>) {
        if let Some(abandoned) = cx.log.take_abandoned_image() {
            self.member.handle_accepted_loss(cx, &abandoned);
        }

        while let Some(update) = cx.log.poll_update() {
            self.has_changed = true;
            match update {
                Update::Entry(applied) => self.publish_entry(cx, applied),
                Update::Image(image) if self.is_serving(cx) => {
                    self.has_access_changed = true;
                    cx.actions.push(Action::Mark(Mark::MetadataSnapshotLoaded));
                    cx.log(LogLevel::Info, format!("loaded a metadata snapshot at offset {}", image.offset()));
                    self.shards.broadcast(|| ControlMessage::MetadataImage(Arc::clone(&image)), cx.actions);
                }
                Update::Image(_) => {}
            }
        }
    }

    fn publish_entry(&mut self, cx: &mut Context<'_>, applied: Applied) {
        self.quorum_metrics.record_entry(cx.now, &cx.log.quorum, applied.entry.records.len());
        self.operations.handle_applied(cx.now, &applied);
        self.has_access_changed |= applied.entry.records.iter().any(affects_access);
        if let Some(controller) = &mut self.controller {
            controller.handle_applied(cx, &applied);
        }

        // Before the node has joined, it is catching up on old entries.
        if self.member.has_joined()
            && let Ok(delta) = &applied.delta
        {
            for change in &delta.changes {
                let MetadataChange::BrokerRegistered(broker) = change else { continue };
                let state = if broker.is_fenced { "fenced" } else { "active" };
                cx.log(LogLevel::Info, format!("broker {} is {state} in epoch {}", broker.id, broker.epoch));
            }
        }
        self.report_changes(cx, applied.partitions);

        let entry = Arc::new(applied.entry);
        if self.is_serving(cx) {
            self.shards.broadcast(|| ControlMessage::Metadata(Arc::clone(&entry)), cx.actions);
        }
    }

    /// Counts and logs partition changes, except for old ones that a starting node catches up on.
    fn report_changes(&mut self, cx: &mut Context<'_>, changes: PartitionChanges) {
        if self.controller.is_some() {
            for effects in changes.described.iter().map(|(effects, _)| effects).chain([&changes.others]) {
                self.elections.unclean += effects.unclean;
                self.elections.from_elr += effects.from_elr;
            }
        }

        // The effects of a shutdown are news only to the nodes that keep running.
        if self.phase == Phase::Running && (self.member.has_joined() || self.controller.is_some()) {
            self.change_log.handle_changes(cx.now, changes, !self.member.is_ready(), cx.actions);
        }
    }

    /// Advances everything but the log. Returns whether this node sent messages to itself.
    fn poll_components(&mut self, cx: &mut Context<'_>) -> bool {
        self.poll_shutdown(cx);

        let leader = self.leader_route(cx);
        let applied = self.shards.applied();
        if let Some(controller) = &mut self.controller {
            self.has_changed |= controller.drains.advance(cx, &controller.demotions);
        }
        if core::mem::take(&mut self.has_changed) {
            self.connect(cx, leader.is_none());
            if let Some(controller) = &mut self.controller {
                controller.poll(cx);
            }
        }
        self.operations.poll(cx, self.controller.as_mut());
        if let Some(controller) = &mut self.controller {
            controller.drains.poll(cx);
        }
        if self.phase.is_serving() {
            self.drains.poll(cx, &mut self.shards, self.connectivity.is_isolated());
        }

        self.poll_member(cx, leader, applied);
        self.poll_requests(cx, leader, applied);
        self.poll_loopback(cx)
    }

    /// Sends heartbeats and reports readiness. `applied` is the offset that all shards have applied.
    fn poll_member(&mut self, cx: &mut Context<'_>, leader: Option<Route>, applied: u64) {
        let is_healthy =
            self.has_controller(cx) && !self.shards.is_stalled(cx.now) && !self.log_progress.is_stalled(cx.now);
        let is_stopping = self.phase != Phase::Running;
        let report = Report { leader, term: cx.log.quorum.term(), applied, is_healthy, is_stopping };
        self.member.poll_heartbeat(cx, report);

        if !is_stopping && self.member.poll_ready(cx, applied) {
            // The operator's consent was for this start only.
            cx.log.quorum.set_accepts_loss(false);
            self.publish_access(cx);
            cx.actions.push(Action::Ready);
        }

        if self.needs_repair && self.member.has_joined() {
            self.needs_repair = false;
            cx.actions.push(Action::Io { op: self.ids.op(), steps: repair_marker::removal_steps().into() });
        }
    }

    /// Sends the metadata shard's requests to the controller, and the results back.
    fn poll_requests(&mut self, cx: &mut Context<'_>, leader: Option<Route>, applied: u64) {
        if !self.is_serving(cx) {
            self.requests.abort(cx.now);
        } else if let Some(leader) = leader {
            self.requests.poll_send(cx, leader);
        }

        while let Some(response) = self.requests.poll_decided(applied) {
            self.shards.outbox.send(METADATA_SHARD, response, cx.actions);
        }
    }

    /// Handles the messages that this node sent to itself. Returns whether there were any.
    fn poll_loopback(&mut self, cx: &mut Context<'_>) -> bool {
        let local = cx.log.local();
        let peer = PeerIdentity {
            node: local.id,
            directory_id: local.directory_id,
            version: PEER_VERSION_MAX,
            is_inter_broker: false,
        };

        let mut has_handled = false;
        while let Some(message) = cx.links.poll_loopback() {
            self.handle_peer_message(cx, Route::Local, peer, message);
            has_handled = true;
        }
        has_handled
    }

    /// Connects the leader to all nodes, and any other node to the voters and the leader.
    ///
    /// `is_searching` means that there is no route to the leader. If that lasts, every node and seed is tried.
    fn connect(&mut self, cx: &mut Context<'_>, is_searching: bool) {
        let Some(cluster) = &cx.config.cluster else { return };
        let quorum = &cx.log.quorum;
        let local = cx.log.local().id;
        let is_lost = is_searching && cx.now >= self.last_leader_contact.unwrap_or_default() + LEADER_SILENCE_MAX;

        if is_searching
            && let Some((id, endpoint)) = &self.leader_hint
            && *id != local
            && id.0 >= 0
        {
            let endpoint = cluster.static_address(*id).unwrap_or(endpoint);
            cx.links.connect(cx.now, Target::Node(*id), || (endpoint.clone(), false), cx.actions);
        }

        let is_needed = |id: BrokerId| {
            quorum.is_leader()
                || is_lost
                || quorum.leader() == Some(id)
                || quorum.membership().role(id) == Some(Role::Voter)
        };

        let image = cx.log.image();
        for node in image.nodes().values().filter(|node| node.id != local && is_needed(node.id)) {
            cx.links.connect(cx.now, Target::Node(node.id), || control_address(cluster, image, node), cx.actions);
        }

        let is_member = quorum.membership().members().any(|id| id == local);
        if is_lost || (is_searching && !is_member) {
            for (index, seed) in cluster.seeds.iter().enumerate() {
                if *seed != cluster.peer_advertised {
                    cx.links.connect(cx.now, Target::Seed(index), || (seed.clone(), false), cx.actions);
                }
            }
        }

        if is_lost {
            // The address may be outdated. A live leader is named again in response to the next heartbeat.
            self.leader_hint = None;
        }
    }

    /// Advances a controlled shutdown through as many phases as possible.
    fn poll_shutdown(&mut self, cx: &mut Context<'_>) {
        if let Phase::Fencing { until } = self.phase {
            let image = cx.log.image();
            let is_fenced = cx.log.local().registration(image).is_none_or(|broker| broker.is_fenced);
            // A sole member keeps its leaderships.
            let is_done = cx.log.is_sole_member() || (is_fenced && self.shards.applied() == image.offset().0);

            // Without a majority, no controller can commit the fencing.
            if is_done || !cx.config.replication.controlled_shutdown || cx.now >= until || !cx.reaches_majority() {
                self.begin_handover(cx);
            }
        }

        if let Phase::HandingOver { until } = self.phase
            && (cx.now >= until || cx.log.quorum.leader().is_some_and(|leader| leader != cx.log.local().id))
        {
            self.shards.broadcast(|| ControlMessage::Stop, cx.actions);
            self.phase.advance(Phase::StoppingShards);
        }
    }

    /// Passes the controller role on, if this node has it, so that the cluster need not wait for an election timeout.
    fn begin_handover(&mut self, cx: &mut Context<'_>) {
        cx.log.retire();

        let successor = self.controller.as_ref().and_then(|controller| controller.successor(cx));
        let is_handing_over = successor.is_some_and(|id| cx.log.quorum.transfer_leadership(id).is_ok());
        let until = if is_handing_over { cx.now + HANDOVER_TIMEOUT } else { cx.now };
        self.phase.advance(Phase::HandingOver { until });
    }
}
