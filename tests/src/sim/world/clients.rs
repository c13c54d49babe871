//! Client side of the simulation: client lifecycle, scheduling and connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use corelog_client::address::Address;
use corelog_client::client::{Client, ClientConfig};
use corelog_client::cluster;
use corelog_client::connection::ConnectionError;
use corelog_client::producer::ProducerConfig;
use corelog_shard::shard::Event;
use corelog_shard::types::ConnectionId;
use corelog_wire::api_key::ApiKey;

use super::super::network::{Link, State};
use super::super::plan::{ClientPlan, LISTENING};
use super::super::random::Random;
use super::super::timer::Alarm;
use super::super::workload::{
    Admin, Founder, Limiter, Loner, Member, Producer, Reader, Repeater, Role, Scene, Scout, SessionReader, Streamer,
    TimeSeeker,
};
use super::broker::PORT;
use super::{HOST, Occurrence, World};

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
    next_step: Alarm,
    /// Reusable buffer for client actions.
    actions: Vec<cluster::Action>,
    /// Link ids by client connection id.
    links: BTreeMap<cluster::ConnectionId, u64>,
    /// The client reads no responses before this time.
    pub(super) deaf_until: u64,
}

impl World {
    fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::new(vec![Address::new(HOST, PORT)]);
        config.request_timeout = self.plan.patience;
        config.producer.delivery_timeout = 4 * self.plan.patience;
        config
    }

    fn hire(&mut self, number: Option<usize>, plan: Option<ClientPlan>, config: ClientConfig, role: Role) {
        let random = Random::of(self.plan.seed, 1_000 + self.actors.len() as u64);
        let client = Client::new(config);
        let (next_step, actions, links) = (Alarm::default(), Vec::new(), BTreeMap::new());
        self.actors.push(Actor { number, plan, client, role, random, next_step, actions, links, deaf_until: 0 });
        self.wake_client(self.actors.len() - 1, self.now_us);
    }

    /// Creates the topics of the plan.
    pub(super) fn found_topics(&mut self) {
        let role = Role::Founder(Founder::new(self.plan.topics.clone()));
        self.hire(None, None, self.client_config(), role);
        self.run_to_the_end("topic setup began");
    }

    /// Starts the plan's clients.
    pub(super) fn hire_clients(&mut self) {
        for (number, plan) in self.plan.clients.clone() {
            let (config, role) = self.role(&plan);
            self.hire(Some(number), Some(plan), config, role);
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
            ClientPlan::Listener(topic, partition) => {
                config.consumer.wait_max = LISTENING;
                Role::Reader(Reader::of_partition(topic.clone(), *partition))
            }
            ClientPlan::Member(group) => Role::Member(Member::new(group.clone())),
            ClientPlan::Admin(interval, trimmed) => Role::Admin(Admin::new(self.senders, *interval, trimmed.clone())),
            ClientPlan::Repeater(topic) => Role::Repeater(Repeater::new(topic, self.senders)),
            ClientPlan::Streamer(topic, partition, interval, requests_max) => {
                Role::Streamer(Streamer::new(topic, *partition, *interval, *requests_max, self.senders))
            }
            ClientPlan::SessionReader(topic, count) => Role::SessionReader(SessionReader::new(topic, *count)),
            ClientPlan::Limiter => Role::Limiter(Limiter::new(self.plan.length)),
            ClientPlan::Scout => Role::Scout(Scout::default()),
            ClientPlan::Loner(topic) => Role::Loner(Loner::new(self.senders, topic)),
            ClientPlan::TimeSeeker(topic, count) => Role::TimeSeeker(TimeSeeker::new(topic.clone(), *count)),
        };
        (config, role)
    }

    /// Starts a reader for each topic that must exist.
    pub(super) fn hire_auditors(&mut self) {
        let topics: Vec<String> = self.history.topics().map(|(rules, _)| rules.name.clone()).collect();
        for topic in topics {
            self.hire(None, None, self.client_config(), Role::Reader(Reader::of_everything(topic)));
        }
    }

    /// Runs the final checks of the audit readers.
    pub(super) fn audit(&mut self) {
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
    pub(super) fn waits_for(&self) -> Option<String> {
        self.actors.iter().find_map(|actor| actor.role.waits_for(&actor.client, &self.history))
    }

    /// Replaces a client with a fresh instance, which starts after a random delay.
    pub(super) fn client_dies(&mut self, client: usize) {
        let links: Vec<u64> = self.actors[client].links.values().copied().collect();
        for link in links {
            self.hang_up(link);
        }
        let plan = self.actors[client].plan.clone().expect("only planned clients crash");
        let (config, role) = self.role(&plan);
        let actor = &mut self.actors[client];
        actor.client = Client::new(config);
        actor.role = role;
        actor.next_step.silence();
        actor.links.clear();
        let away = self.random.below(5_000_000) as u64;
        self.wake_client(client, self.now_us + away);
    }

    pub(super) fn client_wakes(&mut self, client: usize) {
        match self.actors[client].next_step.rings(self.now_us) {
            Ok(()) => self.tend(client),
            Err(again) => again.into_iter().for_each(|at| self.plan_at(at, Occurrence::Client { client })),
        }
    }

    /// Schedules a poll of `client` no later than `at`.
    fn wake_client(&mut self, client: usize, at: u64) {
        if let Some(at) = self.actors[client].next_step.wake_at(at) {
            self.plan_at(at, Occurrence::Client { client });
        }
    }

    /// Polls a client and its role until both are idle, then schedules the next poll.
    pub(super) fn tend(&mut self, client: usize) {
        let (now, wall_ms) = (Duration::from_micros(self.now_us), self.wall_ms());
        let mut actions = std::mem::take(&mut self.actors[client].actions);
        for round in 0.. {
            assert!(round < ROUNDS_MAX, "client livelock");
            let actor = &mut self.actors[client];
            let mut scene = Scene {
                now,
                wall_ms,
                client: &mut actor.client,
                history: &mut self.history,
                random: &mut actor.random,
            };
            actor.role.step(&mut scene);
            let news = actor.client.news();
            actor.client.poll(now, &mut actions);
            let is_quiet = actor.client.news() == news;
            for action in actions.drain(..) {
                self.client_acts(client, action);
            }
            if is_quiet {
                break;
            }
        }
        self.actors[client].actions = actions;
        for (topic, partitions) in self.history.take_answered() {
            self.check_metadata(&topic, partitions);
        }
        for (topic, partition, end) in self.history.take_acknowledged() {
            self.check_acknowledged(&topic, partition, end);
        }
        if self.history.take_announced() {
            let is_scout = |place: &usize| matches!(self.actors[*place].role, Role::Scout(_));
            let scouts: Vec<usize> = (0..self.actors.len()).filter(is_scout).collect();
            scouts.into_iter().for_each(|scout| self.wake_client(scout, self.now_us));
        }
        let actor = &self.actors[client];
        let next = [actor.client.deadline(now), actor.role.next_at()].into_iter().flatten().min();
        if let Some(next) = next {
            let at = (next.as_nanos().div_ceil(1_000) as u64).max(self.now_us + 1);
            self.actors[client].next_step.silence();
            self.wake_client(client, at);
        }
    }

    fn client_acts(&mut self, client: usize, action: cluster::Action) {
        match action {
            cluster::Action::Connect(of_client, address) => {
                assert_eq!((address.host.as_str(), address.port), (HOST, PORT), "there is one node");
                self.connect(client, of_client, 0);
            }
            cluster::Action::Send(of_client, pieces) => {
                let Some(&link) = self.actors[client].links.get(&of_client) else { return };
                let Some(there) = self.links.get_mut(&link) else { return };
                for _ in 0..there.send(pieces) {
                    let us = self.latency();
                    self.plan_in(us, Occurrence::ToBroker { link });
                }
            }
            cluster::Action::Close(of_client) => {
                if let Some(link) = self.actors[client].links.remove(&of_client) {
                    self.check_patience(client, link);
                    self.hang_up(link);
                }
            }
        }
    }

    /// Checks that a client is not closing `link` because of a timeout in the fault-free period.
    fn check_patience(&mut self, client: usize, link: u64) {
        let is_open = self.links.get(&link).is_some_and(|link| link.state == State::Open);
        let mut failures = self.actors[client].client.failures().map(|(_, error)| error);
        if self.now_us >= self.calm_from
            && is_open
            && let Some(error) = failures.find(|error| matches!(error, ConnectionError::TimedOut(_)))
        {
            let what = format!("client {client} timed out on a healthy broker: {error}");
            self.history.fail(what);
        }
    }

    fn connect(&mut self, client: usize, of_client: cluster::ConnectionId, node: usize) {
        let us = 2 * self.latency();
        let cores = self.nodes[node].process.as_ref().filter(|process| !process.has_stopped()).map(|it| &it.cores);
        // Pick the core with the fewest connections.
        let Some(core) = cores.and_then(|cores| (0..cores.len()).min_by_key(|core| cores[*core].connections)) else {
            return self.plan_in(us, Occurrence::Over { client, of_client: of_client.0 });
        };
        let link = self.next_link;
        self.next_link += 1;
        let of_broker = ConnectionId((core as u64) << 48 | link);
        self.links.insert(link, Link::new(client, of_client, node, of_broker));
        self.actors[client].links.insert(of_client, link);
        let peer = SocketAddr::from(([10, 0, 0, client as u8], 40_000));
        self.nodes[node].process.as_mut().expect("process is running").cores[core].connections += 1;
        self.tell(node, core, Event::ConnectionOpened { connection: of_broker, peer });
        self.plan_in(us, Occurrence::Opened { link });
    }

    pub(super) fn link_opens(&mut self, link: u64) {
        let Some(there) = self.links.get(&link).filter(|link| link.state != State::Cut) else { return };
        let (client, of_client) = (there.client, there.of_client);
        self.actors[client].client.opened(Duration::from_micros(self.now_us), of_client);
        self.tend(client);
    }

    pub(super) fn frame_arrives(&mut self, link: u64) {
        let Some(there) = self.links.get_mut(&link).filter(|link| link.state == State::Open) else { return };
        let frame = there.to_broker.pop_front().expect("one event per queued request");
        if there.is_paused {
            return there.unread.push_back(frame);
        }
        let (node, connection) = (there.node, there.of_broker);
        self.report.requests += 1;
        self.report.mix(frame.len() as u64);
        if frame.starts_with(&ApiKey::DeleteRecords.key().to_be_bytes()) && self.random.chance(20) {
            self.probe_soon(node);
        }
        self.tell(node, usize::from(connection.shard().0), Event::Frame { connection, frame });
    }

    pub(super) fn answer_arrives(&mut self, link: u64) {
        let Some(there) = self.links.get_mut(&link).filter(|link| link.state != State::Cut) else { return };
        let deaf_until = self.actors[there.client].deaf_until;
        if self.now_us < deaf_until {
            return self.plan_at(deaf_until, Occurrence::ToClient { link });
        }
        let pieces = there.to_client.pop_front().expect("one event per queued response");
        let (client, of_client, is_last) = (there.client, there.of_client, there.to_client.is_empty());
        let (node, connection, state) = (there.node, there.of_broker, there.state);
        self.client_receives(client, of_client, &pieces);
        if is_last {
            self.tell_by_the_way(node, usize::from(connection.shard().0), Event::Drained { connection });
            if state == State::Closing {
                self.hang_up(link);
            }
        }
        self.tend(client);
    }

    /// Feeds a response to a client, occasionally splitting it to simulate a short read.
    fn client_receives(&mut self, client: usize, of_client: cluster::ConnectionId, pieces: &[Bytes]) {
        let now = Duration::from_micros(self.now_us);
        let mut part = if self.random.chance(5) { 1 + self.random.below(200) } else { usize::MAX };
        for piece in pieces {
            let mut left = &piece[..];
            while !left.is_empty() {
                let Some(room) = self.actors[client].client.room(of_client) else { return };
                let count = room.len().min(left.len()).min(part);
                room[..count].copy_from_slice(&left[..count]);
                self.actors[client].client.received(now, of_client, count);
                (left, part) = (&left[count..], usize::MAX);
            }
        }
    }

    pub(super) fn link_is_over(&mut self, client: usize, of_client: u64) {
        let of_client = cluster::ConnectionId(of_client);
        let actor = &mut self.actors[client];
        actor.links.remove(&of_client);
        let error = ConnectionError::Broken("the connection was reset".to_owned());
        actor.client.closed(Duration::from_micros(self.now_us), of_client, error);
        self.tend(client);
    }

    /// Closes a connection and notifies the ends that still exist.
    pub(super) fn hang_up(&mut self, link: u64) {
        let Some(there) = self.links.remove(&link) else { return };
        let core = usize::from(there.of_broker.shard().0);
        if let Some(process) = &mut self.nodes[there.node].process {
            process.cores[core].connections -= 1;
            self.tell(there.node, core, Event::ConnectionClosed { connection: there.of_broker });
        }
        if self.actors.get(there.client).is_some_and(|actor| actor.links.contains_key(&there.of_client)) {
            let us = self.latency();
            self.plan_in(us, Occurrence::Over { client: there.client, of_client: there.of_client.0 });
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
                self.links.get_mut(&link).expect("listed").state = State::Cut;
                self.plan_in(HALF_OPEN_US, Occurrence::GivenUp { link });
            } else {
                self.hang_up(link);
            }
        }
    }

    /// Returns the index of the actor with the given plan number.
    pub(super) fn place_of(&self, number: usize) -> Option<usize> {
        self.actors.iter().position(|actor| actor.number == Some(number))
    }

    /// The links to a node.
    pub(super) fn links_to(&self, node: usize) -> BTreeSet<u64> {
        self.links.iter().filter(|(_, link)| link.node == node).map(|(link, _)| *link).collect()
    }
}
