//! Client side of the simulation: client lifecycle, scheduling and connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use corelog_base::types::{ConnectionId, ListenerId, Principal};
use corelog_client::address::Address;
use corelog_client::client::{Client, ClientConfig};
use corelog_client::cluster;
use corelog_client::connection::ConnectionError;
use corelog_client::producer::{Acks, ProducerConfig};
use corelog_shard::shard::Event;
use corelog_wire::api_key::ApiKey;

use super::super::network::{Link, State};
use super::super::plan::{ClientPlan, LONG_TIMEOUT, NodePlan};
use super::super::random::Random;
use super::super::timer::Timer;
use super::super::workload::{
    AclProber, Admin, ConditionalProducer, DuplicateProducer, EpochProducer, FinalProducer, Importer, KeyDeleter,
    Member, Mover, Observer, Operator, PROBER, PipelinedProducer, PlainProducer, Producer, ProducerPlan, QueueMember,
    QueueObserver, QuotaAdmin, Reader, Role, ScheduleAdmin, ScheduleProducer, SessionReader, SingleMemberGroup,
    TimestampLookup, TopicCreationRacer, TopicSetup, TopicSpec, TransactionObserver, TransactionalProducer,
    WorkloadContext,
};
use super::broker::PORT;
use super::{SimEvent, World, host, node_of};

/// How long the broker keeps a half-open connection.
const HALF_OPEN_US: u64 = 30_000_000;

/// Maximum polls of a client per event. More indicates a livelock.
const ROUNDS_MAX: usize = 1_000;

/// A client and its role.
pub(super) struct Actor {
    /// Number in the plan; `None` for the setup and audit clients.
    pub(super) number: Option<usize>,
    pub(super) plan: Option<ClientPlan>,
    client: Client,
    role: Role,
    random: Random,
    next_step: Timer,
    /// Reusable buffer for client actions.
    actions: Vec<cluster::Action>,
    /// Link ids by client connection id.
    links: BTreeMap<cluster::ConnectionId, u64>,
    /// The client reads no responses before this time.
    pub(super) reads_paused_until: u64,
    /// The client has exited for good.
    is_stopped: bool,
}

impl World {
    fn client_config(&self) -> ClientConfig {
        let is_broker = |node: &NodePlan| node.is_initial && node.config.cluster.as_ref().is_none_or(|it| it.is_broker);
        let brokers = self.plan.nodes.iter().enumerate().filter(|(_, node)| is_broker(node));
        let mut config = ClientConfig::new(brokers.map(|(node, _)| Address::new(host(node), PORT)).collect());
        config.security.sasl = self.sasl.as_ref().map(|sasl| sasl.credential(self.senders as usize));
        config.request_timeout = self.plan.request_timeout;
        config.producer.delivery_timeout = 4 * self.plan.request_timeout;
        config
    }

    fn spawn_client(&mut self, number: Option<usize>, plan: Option<ClientPlan>, config: ClientConfig, role: Role) {
        let random = Random::for_stream(self.plan.seed, 1_000 + self.actors.len() as u64);
        let client = Client::new(config);
        let next_step = Timer::default();
        let actions = Vec::new();
        let links = BTreeMap::new();
        self.actors.push(Actor {
            number,
            plan,
            client,
            role,
            random,
            next_step,
            actions,
            links,
            reads_paused_until: 0,
            is_stopped: false,
        });
        self.wake_client(self.actors.len() - 1, self.now_us);
    }

    /// Creates the topics of the plan.
    pub(super) fn create_topics(&mut self) {
        let role = Role::TopicSetup(TopicSetup::new(self.plan.topics.clone()));
        self.spawn_client(None, None, self.client_config(), role);
        self.run_until_clients_finish("topic setup began");
    }

    /// Creates one more topic.
    pub(super) fn create_topic(&mut self, topic: TopicSpec) {
        self.spawn_client(None, None, self.client_config(), Role::TopicSetup(TopicSetup::new(vec![topic])));
        self.run_until_clients_finish("topic setup began");
    }

    /// Starts a client that no fault of the plan targets. Returns its index.
    pub(super) fn spawn_unnumbered(&mut self, plan: &ClientPlan) -> usize {
        let (config, role) = self.role(plan);
        self.spawn_client(None, None, config, role);
        self.actors.len() - 1
    }

    /// Starts a producer with `acks=1` whose only bootstrap server is `node`.
    pub(super) fn spawn_misdirected_producer(&mut self, node: usize, topic: &str) {
        let plan = ProducerPlan {
            topic: topic.to_owned(),
            interval: Duration::from_millis(50),
            burst: 1..6,
            keys: 20,
            is_idempotent: false,
            padding_bytes: 0,
            is_committed_on_ack: false,
        };
        let producer = ProducerConfig { acks: Acks::Leader, idempotent: false, ..ProducerConfig::default() };
        let (mut config, role) = self.role(&ClientPlan::Producer(plan, producer));
        config.bootstrap = vec![Address::new(host(node), PORT)];
        self.spawn_client(None, None, config, role);
    }

    /// Returns the next offset that a reader will fetch from a partition, or -1.
    pub(super) fn read_position(&self, reader: usize, partition: i32) -> i64 {
        let Role::Reader(role) = &self.actors[reader].role else { panic!("client {reader} is not a reader") };
        role.position(partition)
    }

    /// Ends all clients that exist now.
    pub(super) fn stop_clients(&mut self) {
        self.actors.iter_mut().for_each(|actor| actor.is_stopped = true);
        for link in self.links.keys().copied().collect::<Vec<_>>() {
            self.close_link(link);
        }
    }

    /// Starts the plan's clients.
    pub(super) fn spawn_clients(&mut self) {
        for (number, plan) in self.plan.clients.clone() {
            let (config, role) = self.role(&plan);
            self.spawn_client(Some(number), Some(plan), config, role);
        }
    }

    fn role(&mut self, plan: &ClientPlan) -> (ClientConfig, Role) {
        let mut config = self.client_config();
        self.senders += 1;
        let role = match plan {
            ClientPlan::Producer(plan, producer) => {
                config.producer = ProducerConfig { delivery_timeout: config.producer.delivery_timeout, ..*producer };
                Role::Producer(Producer::new(plan.clone(), self.senders))
            }
            ClientPlan::Reader(topic) => Role::Reader(Reader::new(topic.clone())),
            ClientPlan::SequentialReader(topic) => Role::Reader(Reader::sequential(topic.clone())),
            ClientPlan::LongPollReader(topic, partition) => {
                config.consumer.wait_max = LONG_TIMEOUT;
                Role::Reader(Reader::of_partition(topic.clone(), *partition))
            }
            ClientPlan::Member(group) => Role::Member(Member::new(group.clone(), self.senders)),
            ClientPlan::Admin(interval, trimmed) => Role::Admin(Admin::new(self.senders, *interval, trimmed.clone())),
            ClientPlan::ConditionalProducer(topic) => {
                Role::ConditionalProducer(ConditionalProducer::new(topic, self.senders))
            }
            ClientPlan::DuplicateProducer(topic) => {
                Role::DuplicateProducer(DuplicateProducer::new(topic, self.senders))
            }
            ClientPlan::EpochProducer(plan) => Role::EpochProducer(EpochProducer::new(plan.clone(), self.senders)),
            ClientPlan::PipelinedProducer(topic, partition, interval, requests_max) => Role::PipelinedProducer(
                PipelinedProducer::new(topic, *partition, *interval, *requests_max, self.senders),
            ),
            ClientPlan::PlainProducer(plan) => Role::PlainProducer(PlainProducer::new(plan.clone(), self.senders)),
            ClientPlan::SessionReader(topic, count) => Role::SessionReader(SessionReader::new(topic, *count)),
            ClientPlan::Operator(operations, pinned, interval) => {
                Role::Operator(Operator::new(operations.clone(), pinned.clone(), *interval))
            }
            ClientPlan::TransactionalProducer(plan) => {
                Role::TransactionalProducer(TransactionalProducer::new(plan.clone()))
            }
            ClientPlan::QueueMember(rules) => {
                Role::QueueMember(Box::new(QueueMember::new(rules.clone(), self.senders)))
            }
            ClientPlan::QueueObserver(queues) => Role::QueueObserver(QueueObserver::new(queues.clone())),
            ClientPlan::TransactionObserver => Role::TransactionObserver(TransactionObserver::default()),
            ClientPlan::AclProber => {
                config.security.sasl = self.sasl.as_ref().map(|sasl| sasl.prober.clone());
                Role::AclProber(AclProber::default())
            }
            ClientPlan::ScheduleProducer(id) => Role::ScheduleProducer(ScheduleProducer::new(id.clone())),
            ClientPlan::ScheduleAdmin => Role::ScheduleAdmin(ScheduleAdmin::default()),
            ClientPlan::Importer => Role::Importer(Importer::new(self.senders, false)),
            ClientPlan::FailBackImporter => Role::Importer(Importer::new(self.senders, true)),
            ClientPlan::KeyDeleter => {
                // A retry on the next leader would hide a record that only the previous one has.
                config.producer.acks = Acks::Leader;
                config.producer.idempotent = false;
                // Compaction removes small batches whole.
                config.producer.linger = Duration::ZERO;
                config.producer.batch_bytes = 256;
                Role::KeyDeleter(KeyDeleter::default())
            }
            ClientPlan::Observer => Role::Observer(Observer::default()),
            ClientPlan::Mover => Role::Mover(Mover::default()),
            ClientPlan::QuotaAdmin => Role::QuotaAdmin(QuotaAdmin::new(self.plan.length)),
            ClientPlan::TopicCreationRacer => Role::TopicCreationRacer(TopicCreationRacer::default()),
            ClientPlan::SingleMemberGroup(topic) => {
                Role::SingleMemberGroup(SingleMemberGroup::new(self.senders, topic))
            }
            ClientPlan::TimestampLookup(topic, count) => {
                Role::TimestampLookup(TimestampLookup::new(topic.clone(), *count))
            }
        };
        (config, role)
    }

    /// Starts a producer that writes to every partition.
    pub(super) fn spawn_final_producer(&mut self) {
        self.senders += 1;
        let mut config = self.client_config();
        if self.plan.limits_producers() {
            // A new producer may have to wait until the retry windows of others have ended.
            config.producer.delivery_timeout = LONG_TIMEOUT;
        }
        self.spawn_client(None, None, config, Role::FinalProducer(FinalProducer::new(self.senders, &self.history)));
    }

    /// Starts a reader for each topic that must exist, and the audit of transactions.
    pub(super) fn spawn_auditors(&mut self) {
        let topics: Vec<String> = self.history.topics().map(|(rules, _)| rules.name.clone()).collect();
        for topic in topics {
            self.spawn_client(None, None, self.client_config(), Role::Reader(Reader::sequential(topic)));
        }
        if !self.history.transactions.transactional_ids().is_empty() {
            let role = Role::TransactionObserver(TransactionObserver::auditor(&self.history));
            self.spawn_client(None, None, self.client_config(), role);
        }
    }

    /// Runs the final checks of the audit readers.
    pub(super) fn audit(&mut self) {
        self.history.check_denied_records();
        for actor in self.actors.iter().filter(|actor| actor.number.is_none()) {
            actor.role.audit(&mut self.history);
        }
    }

    /// Tells all clients to complete outstanding work and start no more.
    pub(super) fn finish_clients(&mut self) {
        for client in 0..self.actors.len() {
            self.actors[client].role.finish();
            self.actors[client].client.set_flushing(true);
            self.wake_client(client, self.now_us);
        }
    }

    /// Describes the outstanding work of the first unfinished client.
    pub(super) fn pending_work(&self) -> Option<String> {
        let mut running = self.actors.iter().filter(|actor| !actor.is_stopped);
        let pending = running.find_map(|actor| actor.role.pending_work(&actor.client, &self.history));
        pending.or_else(|| self.pending_assignment())
    }

    /// Describes a subscribed partition that does not have exactly one owner in its group.
    fn pending_assignment(&self) -> Option<String> {
        let mut owners = BTreeMap::new();
        for actor in self.actors.iter().filter(|actor| !actor.is_stopped) {
            let Some(ClientPlan::Member(config)) = &actor.plan else { continue };
            for (rules, count) in self.history.topics().filter(|(rules, _)| config.topics.contains(&rules.name)) {
                for partition in 0..count {
                    let is_owner =
                        actor.client.group_partitions().any(|it| (&*it.0, it.1) == (&*rules.name, partition));
                    *owners.entry((&config.group_id, &rules.name, partition)).or_insert(0) += usize::from(is_owner);
                }
            }
        }
        let ((group, topic, partition), count) = owners.into_iter().find(|(_, count)| *count != 1)?;
        Some(format!("{topic}-{partition} has {count} owners in group {group}"))
    }

    /// Replaces a client with a fresh instance, which starts after a random delay.
    pub(super) fn crash_client(&mut self, client: usize) {
        let links: Vec<u64> = self.actors[client].links.values().copied().collect();
        for link in links {
            self.close_link(link);
        }
        let plan = self.actors[client].plan.clone().expect("only planned clients crash");
        let (config, role) = self.role(&plan);
        let actor = &mut self.actors[client];
        actor.client = Client::new(config);
        actor.role = role;
        actor.next_step.cancel();
        actor.links.clear();
        let downtime_us = self.random.below(5_000_000) as u64;
        self.wake_client(client, self.now_us + downtime_us);
    }

    pub(super) fn handle_client_timer(&mut self, client: usize) {
        match self.actors[client].next_step.fire(self.now_us) {
            Ok(()) => self.poll_client(client),
            Err(again) => again.into_iter().for_each(|at| self.schedule_at(at, SimEvent::Client { client })),
        }
    }

    /// Schedules a poll of `client` no later than `at`.
    fn wake_client(&mut self, client: usize, at: u64) {
        if let Some(at) = self.actors[client].next_step.wake_at(at) {
            self.schedule_at(at, SimEvent::Client { client });
        }
    }

    fn wake_roles(&mut self, is_woken: fn(&Role) -> bool) {
        for client in 0..self.actors.len() {
            if is_woken(&self.actors[client].role) {
                self.wake_client(client, self.now_us);
            }
        }
    }

    /// Polls a client and its role until both are idle, then schedules the next poll.
    pub(super) fn poll_client(&mut self, client: usize) {
        if self.actors[client].is_stopped {
            return;
        }
        let now = Duration::from_micros(self.now_us);
        let wall_ms = self.wall_ms();
        let mut actions = std::mem::take(&mut self.actors[client].actions);
        for round in 0.. {
            assert!(round < ROUNDS_MAX, "client livelock");
            let actor = &mut self.actors[client];
            let mut cx = WorkloadContext {
                now,
                wall_ms,
                client: &mut actor.client,
                history: &mut self.history,
                random: &mut actor.random,
            };
            actor.role.step(&mut cx);
            let events_before = actor.client.event_count();
            actor.client.poll(now, &mut actions);
            let is_idle = actor.client.event_count() == events_before;
            for action in actions.drain(..) {
                self.apply_client_action(client, action);
            }
            if is_idle {
                break;
            }
        }
        self.actors[client].actions = actions;
        let changes = self.history.take_topic_changes();
        let acknowledged = self.history.take_acknowledged();
        if !self.plan.is_cluster() {
            changes.into_iter().for_each(|(topic, partitions)| self.check_metadata(&topic, partitions));
            acknowledged
                .into_iter()
                .for_each(|(topic, partition, end)| self.check_acknowledged(&topic, partition, end));
        }
        if self.history.take_new_creation() {
            self.wake_roles(|role| matches!(role, Role::TopicCreationRacer(_)));
        }
        if self.history.transactions.take_new_delay() {
            self.wake_roles(|role| matches!(role, Role::TransactionObserver(_)));
        }
        let actor = &self.actors[client];
        let next = [actor.client.deadline(now), actor.role.next_at()].into_iter().flatten().min();
        if let Some(next) = next {
            let at = (next.as_nanos().div_ceil(1_000) as u64).max(self.now_us + 1);
            self.actors[client].next_step.cancel();
            self.wake_client(client, at);
        }
    }

    fn apply_client_action(&mut self, client: usize, action: cluster::Action) {
        match action {
            cluster::Action::Connect(client_connection, address) => {
                assert_eq!(address.port, PORT, "not a client listener");
                self.connect(client, client_connection, node_of(&address.host));
            }
            cluster::Action::Send(client_connection, pieces) => {
                let Some(&link) = self.actors[client].links.get(&client_connection) else { return };
                let Some(entry) = self.links.get_mut(&link) else { return };
                for _ in 0..entry.send(pieces) {
                    let us = self.latency();
                    self.schedule_in(us, SimEvent::ToBroker { link });
                }
            }
            cluster::Action::Close(client_connection) => {
                if let Some(link) = self.actors[client].links.remove(&client_connection) {
                    self.check_no_timeout(client, link);
                    self.close_link(link);
                }
            }
        }
    }

    /// Checks that a client is not closing `link` because of a timeout in the fault-free period.
    fn check_no_timeout(&mut self, client: usize, link: u64) {
        let is_open = self.links.get(&link).is_some_and(|link| link.state == State::Open);
        let mut failures = self.actors[client].client.failures().map(|(_, error)| error);
        // The prober's timeout is shorter than ordinary back-pressure from a slow disk.
        if self.now_us >= self.timeouts_forbidden_from
            && !matches!(self.actors[client].role, Role::AclProber(_))
            && is_open
            && let Some(error) = failures.find(|error| matches!(error, ConnectionError::TimedOut(_)))
        {
            let message = format!("client {client} timed out on a healthy broker: {error}");
            self.history.fail(message);
        }
    }

    fn connect(&mut self, client: usize, client_connection: cluster::ConnectionId, node: usize) {
        let us = 2 * self.latency();
        let cut_until = self.nodes[node].cut_from_clients_until;
        if self.now_us < cut_until {
            let event = SimEvent::Disconnected { client, client_connection: client_connection.0 };
            return self.schedule_at(cut_until, event);
        }
        let process = self.nodes[node].process.as_ref().filter(|process| process.is_ready && !process.has_stopped());
        // Pick the core with the fewest connections.
        let Some(core) = process.and_then(|it| (0..it.shards().count()).min_by_key(|core| it.cores[*core].connections))
        else {
            return self.schedule_in(us, SimEvent::Disconnected { client, client_connection: client_connection.0 });
        };
        let link = self.new_link();
        let broker_connection = ConnectionId((core as u64) << 48 | link);
        self.links.insert(link, Link::new(client, client_connection, node, broker_connection));
        self.actors[client].links.insert(client_connection, link);
        let client_addr = SocketAddr::from(([10, 0, 0, client as u8], 40_000));
        self.nodes[node].process.as_mut().expect("process is running").cores[core].connections += 1;
        self.deliver(
            node,
            core,
            Event::ConnectionOpened {
                connection: broker_connection,
                client_addr,
                listener: ListenerId(0),
                principal: match self.actors[client].role {
                    Role::AclProber(_) => Principal::User(PROBER.into()),
                    _ => Principal::Anonymous,
                },
            },
        );
        self.schedule_in(us, SimEvent::Opened { link });
    }

    pub(super) fn handle_connected(&mut self, link: u64) {
        let Some(entry) = self.links.get(&link).filter(|link| link.state != State::Blackholed) else { return };
        let client = entry.client;
        let client_connection = entry.client_connection;
        self.actors[client].client.handle_connected(Duration::from_micros(self.now_us), client_connection);
        self.poll_client(client);
    }

    pub(super) fn deliver_request(&mut self, link: u64) {
        let Some(entry) = self.links.get_mut(&link).filter(|link| link.state == State::Open) else { return };
        let node = entry.node;
        let frame = entry.to_broker.pop_front().expect("one event per queued request");
        let frame = self.observe_request(link, node, frame);
        if let Some(latencies) = &mut self.latencies {
            latencies.handle_request(self.now_us, link, &frame);
        }
        let entry = self.links.get_mut(&link).expect("found above");
        if entry.is_paused {
            return entry.unread.push_back(frame);
        }
        let connection = entry.broker_connection;
        self.report.requests += 1;
        self.report.mix(frame.len() as u64);
        if frame.starts_with(&ApiKey::DeleteRecords.key().to_be_bytes()) && self.random.chance(20) {
            self.probe_soon(node);
        }
        self.deliver(node, usize::from(connection.shard().0), Event::Frame { connection, frame });
    }

    pub(super) fn deliver_response(&mut self, link: u64) {
        let Some(entry) = self.links.get_mut(&link).filter(|link| link.state != State::Blackholed) else { return };
        let reads_paused_until = self.actors[entry.client].reads_paused_until;
        if self.now_us < reads_paused_until {
            return self.schedule_at(reads_paused_until, SimEvent::ToClient { link });
        }
        let pieces = entry.to_client.pop_front().expect("one event per queued response");
        let client = entry.client;
        let client_connection = entry.client_connection;
        let is_last = entry.to_client.is_empty();
        let node = entry.node;
        let connection = entry.broker_connection;
        let state = entry.state;
        self.feed_client(client, client_connection, &pieces);
        if is_last {
            self.deliver_lazily(node, usize::from(connection.shard().0), Event::Drained { connection });
            if state == State::Closing {
                self.close_link(link);
            }
        }
        self.poll_client(client);
    }

    /// Feeds a response to a client, occasionally splitting it to simulate a short read.
    fn feed_client(&mut self, client: usize, client_connection: cluster::ConnectionId, pieces: &[Bytes]) {
        let now = Duration::from_micros(self.now_us);
        let mut part = if self.random.chance(5) { 1 + self.random.below(200) } else { usize::MAX };
        for piece in pieces {
            let mut left = &piece[..];
            while !left.is_empty() {
                let Some(buffer) = self.actors[client].client.read_buffer(client_connection) else { return };
                let count = buffer.len().min(left.len()).min(part);
                buffer[..count].copy_from_slice(&left[..count]);
                self.actors[client].client.handle_read(now, client_connection, count);
                left = &left[count..];
                part = usize::MAX;
            }
        }
    }

    pub(super) fn handle_disconnected(&mut self, client: usize, client_connection: u64) {
        let client_connection = cluster::ConnectionId(client_connection);
        let actor = &mut self.actors[client];
        actor.links.remove(&client_connection);
        let error = ConnectionError::Broken("the connection was reset".to_owned());
        actor.client.handle_closed(Duration::from_micros(self.now_us), client_connection, error);
        self.poll_client(client);
    }

    /// Closes a connection and notifies the ends that still exist.
    pub(super) fn close_link(&mut self, link: u64) {
        let Some(entry) = self.links.remove(&link) else { return };
        self.sasl.iter_mut().for_each(|sasl| sasl.forget(link));
        let core = usize::from(entry.broker_connection.shard().0);
        if let Some(process) = &mut self.nodes[entry.node].process {
            process.cores[core].connections -= 1;
            self.deliver(entry.node, core, Event::ConnectionClosed { connection: entry.broker_connection });
        }
        if self.actors.get(entry.client).is_some_and(|actor| actor.links.contains_key(&entry.client_connection)) {
            let us = self.latency();
            self.schedule_in(
                us,
                SimEvent::Disconnected { client: entry.client, client_connection: entry.client_connection.0 },
            );
        }
    }

    /// Breaks each connection with probability `percent`. If `silently`, neither end is notified.
    pub(super) fn break_links(&mut self, percent: u32, silently: bool) {
        let links: Vec<u64> = self.links.keys().copied().collect();
        for link in links {
            if !self.random.chance(percent) {
                continue;
            }
            if silently {
                self.links.get_mut(&link).expect("listed").state = State::Blackholed;
                self.schedule_in(HALF_OPEN_US, SimEvent::HalfOpenTimeout { link });
            } else {
                self.close_link(link);
            }
        }
    }

    /// Drops the packets between a node and all clients. The connections are reset at `until_us`.
    pub(super) fn cut_from_clients(&mut self, node: usize, until_us: u64) {
        self.nodes[node].cut_from_clients_until = until_us;
        for link in self.links_to(node) {
            self.links.get_mut(&link).expect("listed").state = State::Blackholed;
            self.schedule_at(until_us, SimEvent::HalfOpenTimeout { link });
        }
    }

    /// Returns the index of the actor with the given plan number.
    pub(super) fn actor_index(&self, number: usize) -> Option<usize> {
        self.actors.iter().position(|actor| actor.number == Some(number))
    }

    /// The links to a node.
    pub(super) fn links_to(&self, node: usize) -> BTreeSet<u64> {
        self.links.iter().filter(|(_, link)| link.node == node).map(|(link, _)| *link).collect()
    }
}
