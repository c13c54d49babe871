//! An in-memory cluster for unit tests: one shard per node, a shared manual clock, and instant disks and links.
//!
//! Each node runs on a numbered host, which is also its peer port. The first node founds the cluster; hosts 1 and 2
//! are the seeds.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_base::config::BrokerConfig;
use corelog_base::io::{Action, ConnectError, PEER_VERSION_MAX, PeerAddress, PeerIdentity, PeerTarget, Piece};
use corelog_base::metrics::ReplicationStats;
use corelog_base::types::{ConnectId, ConnectionId, Instant, ListenerId, Micros, Now, Principal, ShardId};
use corelog_control::plane::ControlPlane;
use corelog_metadata::MetadataImage;
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_metadata::quorum::Role;
use corelog_test_disk::FaultDisk;
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Request;

use crate::node::Machine;
use crate::recovery::{StartOptions, run_chain, start_node};
use crate::server::testing::empty_disk;
use crate::shard::{Event, StartError};

const SHARD: u16 = 0;
const CONTROL: u16 = 1;
const STEP: Micros = Micros::from_millis(20);

/// A host and the index of one of its state machines.
type Address = (u16, u16);

#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) disk: FaultDisk,
    /// Set when the data directory is created.
    directory_id: Option<DirectoryId>,
    /// Overrides of the broker configuration.
    pub(crate) settings: Vec<(&'static str, &'static str)>,
    pub(crate) has_peers: bool,
    /// The founder and its co-founders, if this host is one of them.
    pub(crate) initial_voters: Vec<BrokerId>,
    pub(crate) force_new_quorum: bool,
    pub(crate) accept_loss: bool,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            disk: empty_disk(),
            directory_id: None,
            settings: Vec::new(),
            has_peers: true,
            initial_voters: Vec::new(),
            force_new_quorum: false,
            accept_loss: false,
        }
    }
}

struct Process {
    node: BrokerId,
    machines: Vec<Machine>,
    stopped: BTreeSet<u16>,
    is_ready: bool,
}

#[derive(Default)]
pub(crate) struct TestCluster {
    pub(crate) now: Instant,
    pub(crate) hosts: BTreeMap<u16, Host>,
    processes: BTreeMap<u16, Process>,
    events: VecDeque<(Address, Event)>,
    /// Both ends of each peer connection.
    links: BTreeMap<ConnectionId, (Address, ConnectionId, Address)>,
    last_id: u64,
    responses: BTreeMap<ConnectionId, Vec<u8>>,
    /// Hosts that process no events.
    pub(crate) paused: BTreeSet<u16>,
    /// Hosts whose shard processes no events.
    pub(crate) stalled: BTreeSet<u16>,
    pub(crate) fatal: BTreeMap<u16, String>,
    pub(crate) log: Vec<String>,
}

impl TestCluster {
    /// Starts nodes 1 to `count`.
    pub(crate) fn new(count: u16) -> Self {
        let mut cluster = Self::default();
        (1..=count).for_each(|host| cluster.join(host));
        cluster
    }

    pub(crate) fn host(&mut self, host: u16) -> &mut Host {
        self.hosts.entry(host).or_default()
    }

    /// Starts a node and waits until it is ready.
    pub(crate) fn join(&mut self, host: u16) {
        self.start(host).unwrap();
        self.wait(|cluster| cluster.is_ready(host));
    }

    pub(crate) fn start(&mut self, host: u16) -> Result<(), StartError> {
        self.last_id += 1;
        let now = self.time();
        let seed = self.last_id;
        let is_joining = self.last_id > 1;
        let state = self.host(host);
        let mut config = BrokerConfig::default();
        config.set("node.id", &format!("{host}")).unwrap();
        config.set("corelog.journal.file.bytes", "1048576").unwrap();
        config.set("corelog.metadata.journal.file.bytes", "65536").unwrap();
        if state.has_peers {
            config.set("corelog.peer.listener", &format!("127.0.0.1:{host}")).unwrap();
            config.set("corelog.peer.seeds", "127.0.0.1:1,127.0.0.1:2").unwrap();
        }
        state.settings.iter().for_each(|(key, value)| config.set(key, value).unwrap());
        config.derive_cluster("localhost").unwrap();
        let options = StartOptions {
            now,
            seed,
            entropy: [9; 32],
            cluster_id: [7; 16],
            directory_id: state.directory_id.get_or_insert(DirectoryId(u128::from(seed).to_le_bytes())).0,
            advertised: vec![("broker.example".into(), host)],
            shards: 1,
            accept_loss: core::mem::take(&mut state.accept_loss),
            is_joining,
            initial_voters: state.initial_voters.clone(),
            force_new_quorum: core::mem::take(&mut state.force_new_quorum),
        };
        let node = BrokerId(config.node_id);
        // Closes the files of the previous process and releases its locks.
        state.disk = state.disk.kill(0);
        let (machines, _) = start_node(&mut state.disk, config, &options)?;
        self.fatal.remove(&host);
        self.processes.insert(host, Process { node, machines, stopped: BTreeSet::new(), is_ready: false });
        Ok(())
    }

    /// Runs an iteration of the control plane without advancing the time, as a reactor does when it starts.
    pub(crate) fn tick_control(&mut self, host: u16) {
        self.events.push_back(((host, CONTROL), Event::Tick));
        self.deliver();
    }

    pub(crate) fn kill(&mut self, host: u16) {
        self.processes.remove(&host);
        self.events.retain(|(to, _)| to.0 != host);
        let own: Vec<_> = self.links.iter().filter(|(_, (at, ..))| at.0 == host).map(|(id, _)| *id).collect();
        own.into_iter().for_each(|connection| self.close(connection));
    }

    /// Runs a clean shutdown to completion.
    pub(crate) fn stop(&mut self, host: u16) {
        let machines = self.processes[&host].machines.len() as u16;
        self.events.extend((0..machines).map(|index| ((host, index), Event::Stop)));
        self.wait(|cluster| !cluster.processes.contains_key(&host));
        assert_eq!(self.fatal.get(&host), None);
    }

    pub(crate) fn is_ready(&self, host: u16) -> bool {
        self.processes.get(&host).is_some_and(|process| process.is_ready)
    }

    pub(crate) fn directory_id(&self, host: u16) -> DirectoryId {
        self.hosts[&host].directory_id.unwrap()
    }

    pub(crate) fn control(&self, host: u16) -> &ControlPlane {
        let Machine::Control(control) = &self.processes[&host].machines[usize::from(CONTROL)] else { panic!() };
        control
    }

    /// Returns the image of the node's shard.
    pub(crate) fn image(&self, host: u16) -> &MetadataImage {
        self.processes[&host].machines[0].as_shard().unwrap().metadata().image()
    }

    pub(crate) fn replication(&self, host: u16) -> ReplicationStats {
        self.processes[&host].machines[0].as_shard().unwrap().metrics().replication
    }

    pub(crate) fn set_free_space(&mut self, host: u16, bytes: u64) {
        self.events.push_back(((host, SHARD), Event::FreeSpace { bytes, total_bytes: 1 << 40 }));
    }

    pub(crate) fn controller(&self) -> Option<u16> {
        self.processes
            .keys()
            .copied()
            .find(|host| !self.paused.contains(host) && self.control(*host).is_active_controller())
    }

    pub(crate) fn members(&self, host: u16, role: Role) -> Vec<i32> {
        self.control(host).membership().with_role(role).map(|id| id.0).collect()
    }

    /// Sends a request to a broker and waits for the response.
    pub(crate) fn request<'a, R: Request<'a>>(&mut self, host: u16, version: i16, request: &R) -> Vec<u8> {
        let header = RequestHeader {
            request_api_key: R::KEY.key(),
            request_api_version: version,
            correlation_id: 0,
            client_id: None,
        };
        let frame = Bytes::from(encode_request(&header, request).unwrap().concat()).slice(4..);
        let connection = self.new_connection(SHARD);
        let client_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        self.events.push_back((
            (host, SHARD),
            Event::ConnectionOpened {
                connection,
                client_addr,
                listener: ListenerId(0),
                principal: Principal::Anonymous,
            },
        ));
        self.events.push_back(((host, SHARD), Event::Frame { connection, frame }));
        self.wait(|cluster| cluster.responses.contains_key(&connection));
        self.events.push_back(((host, SHARD), Event::ConnectionClosed { connection }));
        self.responses.remove(&connection).unwrap()
    }

    /// Runs until `is_done`, and returns the simulated time that this took.
    #[track_caller]
    pub(crate) fn wait(&mut self, is_done: impl Fn(&Self) -> bool) -> Micros {
        let start = self.now;
        self.deliver();
        while !is_done(self) {
            assert!(self.now < start + Micros::from_secs(60), "timed out: {:#?} {:?}", self.log, self.fatal);
            self.now += STEP;
            for (host, process) in self.processes.iter().filter(|(host, _)| !self.paused.contains(host)) {
                let due =
                    (0..).zip(&process.machines).filter(|(_, it)| it.next_deadline().is_some_and(|at| at <= self.now));
                self.events.extend(due.map(|(index, _)| ((*host, index), Event::Tick)));
            }
            self.deliver();
        }
        self.now.saturating_duration_since(start)
    }

    pub(crate) fn run_for(&mut self, duration: Micros) {
        let until = self.now + duration;
        self.wait(|cluster| cluster.now >= until);
    }

    fn time(&self) -> Now {
        Now { monotonic: self.now, wall_ms: 1_700_000_000_000 + self.now.as_millis() as i64 }
    }

    fn new_connection(&mut self, machine: u16) -> ConnectionId {
        self.last_id += 1;
        ConnectionId(u64::from(machine) << 48 | self.last_id)
    }

    fn deliver(&mut self) {
        let mut held = VecDeque::new();
        while let Some((to @ (host, index), event)) = self.events.pop_front() {
            if self.paused.contains(&host) || (index == SHARD && self.stalled.contains(&host)) {
                held.push_back((to, event));
                continue;
            }
            let now = self.time();
            let mut actions = Vec::new();
            let Some(process) = self.processes.get_mut(&host).filter(|it| !it.stopped.contains(&index)) else {
                continue;
            };
            let machine = &mut process.machines[usize::from(index)];
            machine.handle(now, event, &mut actions);
            machine.poll(now, &mut actions);
            for action in actions {
                if self.processes.contains_key(&host) {
                    self.execute(to, action);
                }
            }
        }
        self.events = held;
    }

    fn execute(&mut self, at @ (host, index): Address, action: Action) {
        let process = self.processes.get_mut(&host).unwrap();
        match action {
            Action::Io { op, steps } => {
                let result = run_chain(&mut self.host(host).disk, steps);
                self.events.push_back((at, Event::Completed { op, result }));
            }
            Action::Send { to } => {
                let message = process.machines[usize::from(index)].take_message();
                self.events.push_back(((host, to.0), Event::Message { from: ShardId(index), message }));
            }
            Action::Reply { connection, pieces } => {
                let memory = |piece| if let Piece::Memory(bytes) = piece { bytes } else { panic!("zero-copy send") };
                let frame = pieces.into_iter().map(memory).collect::<Vec<_>>().concat().split_off(4);
                match self.links.get(&connection) {
                    Some(&(_, connection, to)) => {
                        self.events.push_back((to, Event::PeerFrame { connection, frame: frame.into() }))
                    }
                    None => drop(self.responses.insert(connection, frame)),
                }
                self.events.push_back((at, Event::Drained { connection }));
            }
            Action::Connect { attempt, address } => self.connect(at, attempt, &address),
            Action::Close(connection) => self.close(connection),
            Action::Ready => process.is_ready = true,
            Action::Mark(_) | Action::AdmitPeers(_) | Action::ReleaseOfflineDirs => {}
            Action::Log { message, .. } => {
                self.log.push(format!("{} ms, host {host}: {message}", self.now.as_millis()))
            }
            Action::Fatal { message } => {
                self.fatal.insert(host, message);
                self.kill(host);
            }
            Action::Stopped => {
                process.stopped.insert(index);
                if process.stopped.len() == process.machines.len() {
                    self.kill(host);
                }
            }
            Action::PauseInput(_) | Action::ResumeInput(_) | Action::LimitConnections(_) | Action::LoadTls(_) => {}
            Action::Move { .. } => panic!("each node has one shard"),
            Action::Run(job) => job.run(),
            Action::Store { .. } => panic!("no topic is tiered"),
            Action::Verify { .. } | Action::Authenticated(_) => panic!("no listener uses SASL"),
        }
    }

    fn connect(&mut self, from: Address, attempt: ConnectId, address: &PeerAddress) {
        let to = (address.endpoint.port, if address.target == PeerTarget::Control { CONTROL } else { SHARD });
        let identity = |host| {
            let node = self.processes.get(&host)?.node;
            Some(PeerIdentity {
                node,
                directory_id: self.directory_id(host),
                version: PEER_VERSION_MAX,
                is_inter_broker: false,
            })
        };
        let error = match (identity(from.0), identity(to.0)) {
            _ if self.paused.contains(&to.0) => ConnectError::Unreachable,
            (Some(client), Some(server)) if address.node.is_none_or(|node| node == server.node) => {
                let near = self.new_connection(from.1);
                let far = self.new_connection(to.1);
                self.links.extend([(near, (from, far, to)), (far, (to, near, from))]);
                self.events.push_back((to, Event::PeerConnected { connection: far, attempt: None, peer: client }));
                return self.events.push_back((
                    from,
                    Event::PeerConnected { connection: near, attempt: Some(attempt), peer: server },
                ));
            }
            (_, Some(_)) => ConnectError::Rejected("another node responded".into()),
            (_, None) => ConnectError::Refused,
        };
        self.events.push_back((from, Event::ConnectFailed { attempt, error }));
    }

    fn close(&mut self, connection: ConnectionId) {
        let Some((at, far, to)) = self.links.remove(&connection) else { return };
        self.links.remove(&far);
        for (address, connection) in [(at, connection), (to, far)] {
            if self.processes.contains_key(&address.0) {
                self.events.push_back((address, Event::PeerClosed { connection }));
            }
        }
    }
}
