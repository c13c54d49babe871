//! Deterministic two-node cluster without I/O. One node can run alone, so that benchmarks count leader and follower
//! separately.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_base::io::{Action, PEER_VERSION_MAX, PeerIdentity, PeerTarget, Pieces};
use corelog_base::types::{ConnectionId, Now, ShardId};
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, start_node};
use corelog_shard::shard::Event;

use crate::broker::{DISK_BYTES, NullDisk, START, concat, config, opened, options};

const STEP_MS: u64 = 10;
const STEPS_MAX: usize = 6_000;

/// Nodes 1 and 2, with one shard each. A node's id is also its peer port.
pub struct Cluster {
    /// The shard and the control plane of each node in turn, with their pending events.
    machines: Vec<(Machine, Vec<Event>)>,
    now: Now,
    actions: Vec<Action>,
    /// The far end of each peer connection, and its machine.
    links: BTreeMap<ConnectionId, (ConnectionId, usize)>,
    /// Frames that were sent and not yet transferred.
    sent: Vec<(ConnectionId, Pieces)>,
    responses: Vec<Vec<u8>>,
    connections: u64,
    ready: usize,
}

impl Cluster {
    /// Starts both nodes and waits until they serve clients.
    ///
    /// # Panics
    /// If a node does not start.
    #[must_use]
    pub fn start() -> Self {
        let (machines, actions, links, sent, responses) = Default::default();
        let mut cluster = Self { machines, now: START, actions, links, sent, responses, connections: 0, ready: 0 };
        for node in 1..=2 {
            let mut config = config();
            let listener = format!("127.0.0.1:{node}");
            let id = node.to_string();
            for (key, value) in
                [("node.id", &*id), ("corelog.peer.listener", &listener), ("corelog.peer.seeds", "127.0.0.1:1")]
            {
                config.set(key, value).expect("valid config");
            }
            config.derive_cluster("localhost").expect("valid config");
            let options = StartOptions {
                now: cluster.now,
                seed: node.into(),
                directory_id: [node; 16],
                is_joining: node > 1,
                ..options()
            };
            let (machines, _) =
                start_node(&mut NullDisk, config, &options).expect("an empty directory can be started from");
            let free_space = || vec![Event::FreeSpace { bytes: DISK_BYTES, total_bytes: DISK_BYTES }];
            cluster.machines.extend(machines.into_iter().map(|machine| (machine, free_space())));
            cluster.run_until(|cluster| cluster.ready == usize::from(node));
        }
        cluster
    }

    /// Opens a client connection to node 1.
    pub fn connect(&mut self) -> ConnectionId {
        let connection = self.new_connection(0);
        self.machines[0].1.push(opened(connection));
        connection
    }

    /// Queues a request for node 1.
    pub fn send(&mut self, connection: ConnectionId, frame: Bytes) {
        self.machines[0].1.push(Event::Frame { connection, frame });
    }

    /// Runs both nodes until `count` responses have arrived, and returns them with their length prefixes.
    ///
    /// # Panics
    /// If they do not arrive within a simulated minute.
    pub fn await_responses(&mut self, count: usize) -> Vec<Vec<u8>> {
        self.run_until(|cluster| cluster.responses.len() >= count);
        std::mem::take(&mut self.responses)
    }

    /// Runs one node until it is idle. The frames that it sends wait for [`Self::transfer`].
    pub fn run_node(&mut self, node: usize) {
        while self.poll(2 * node - 2) | self.poll(2 * node - 1) {}
    }

    /// Passes the sent frames to their receivers, and returns their total size in bytes.
    pub fn transfer(&mut self) -> usize {
        let mut bytes = 0;
        for (connection, pieces) in self.sent.drain(..) {
            let frame = concat(pieces);
            bytes += frame.len();
            match self.links.get(&connection) {
                Some(&(connection, to)) => {
                    self.machines[to].1.push(Event::PeerFrame { connection, frame: Bytes::from(frame).slice(4..) });
                }
                None => self.responses.push(frame),
            }
        }
        bytes
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..STEPS_MAX {
            while (0..self.machines.len()).filter(|index| self.poll(*index)).count() + self.transfer() > 0 {}
            if is_done(self) {
                return;
            }
            self.now.monotonic.0 += STEP_MS * 1_000;
            self.now.wall_ms += STEP_MS as i64;
        }
        panic!("the cluster made no progress");
    }

    /// Runs one iteration of a machine. Returns false if it had nothing to do.
    fn poll(&mut self, index: usize) -> bool {
        let (machine, events) = &mut self.machines[index];
        events.extend(machine.next_deadline().filter(|at| *at <= self.now.monotonic).map(|_| Event::Tick));
        if events.is_empty() {
            return false;
        }
        let mut actions = std::mem::take(&mut self.actions);
        events.drain(..).for_each(|event| machine.handle(self.now, event, &mut actions));
        machine.poll(self.now, &mut actions);
        actions.drain(..).for_each(|action| self.execute(index, action));
        self.actions = actions;
        true
    }

    fn execute(&mut self, index: usize, action: Action) {
        let (machine, events) = &mut self.machines[index];
        match action {
            Action::Io { op, .. } => events.push(Event::Completed { op, result: Ok(Vec::new()) }),
            Action::Reply { connection, pieces } => {
                events.push(Event::Drained { connection });
                self.sent.push((connection, pieces));
            }
            Action::Send { .. } => {
                let event = Event::Message { from: ShardId(index as u16 % 2), message: machine.take_message() };
                self.machines[index ^ 1].1.push(event);
            }
            Action::Connect { attempt, address } => {
                let to =
                    2 * usize::from(address.endpoint.port - 1) + usize::from(address.target == PeerTarget::Control);
                let identity = |index: usize| {
                    let node = index as u8 / 2 + 1;
                    PeerIdentity {
                        node: BrokerId(node.into()),
                        directory_id: DirectoryId([node; 16]),
                        version: PEER_VERSION_MAX,
                        is_inter_broker: false,
                    }
                };
                if to / 2 == index / 2 {
                    let error = corelog_base::io::ConnectError::Rejected("own address".to_owned());
                    return events.push(Event::ConnectFailed { attempt, error });
                }
                let near = self.new_connection(index);
                let far = self.new_connection(to);
                self.links.extend([(near, (far, to)), (far, (near, index))]);
                self.machines[to].1.push(Event::PeerConnected {
                    connection: far,
                    attempt: None,
                    peer: identity(index),
                });
                self.machines[index].1.push(Event::PeerConnected {
                    connection: near,
                    attempt: Some(attempt),
                    peer: identity(to),
                });
            }
            Action::Close(connection) => {
                let Some((far, to)) = self.links.remove(&connection) else { return };
                self.links.remove(&far);
                self.sent.retain(|(sender, _)| ![connection, far].contains(sender));
                events.push(Event::PeerClosed { connection });
                self.machines[to].1.push(Event::PeerClosed { connection: far });
            }
            Action::Ready => self.ready += 1,
            Action::Fatal { message } => panic!("{message}"),
            _ => {}
        }
    }

    fn new_connection(&mut self, machine: usize) -> ConnectionId {
        self.connections += 1;
        ConnectionId((machine as u64 % 2) << 48 | self.connections)
    }
}
