//! Deterministic cluster without I/O. One node can run alone, so that benchmarks count leader and follower
//! separately.

use std::collections::BTreeMap;

use bytes::Bytes;
use corelog_base::config::MemoryBudget;
use corelog_base::io::{Action, OpOwner, PEER_VERSION_MAX, PeerIdentity, PeerTarget, Pieces, Step, StorageTask};
use corelog_base::types::{ConnectionId, Now, ShardId};
use corelog_metadata::ids::{BrokerId, DirectoryId};
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, start_node};
use corelog_shard::shard::Event;

use crate::broker::{DISK_BYTES, MEMORY_BYTES, NullDisk, START, concat, config, opened, options};

const STEP_MS: u64 = 10;
const STEPS_MAX: usize = 6_000;

/// The traffic within a cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Messages within nodes.
    pub messages: usize,
    /// Frames between nodes.
    pub peer_frames: usize,
    /// Durable commits of the shards' journals.
    pub commits: usize,
}

/// Nodes with ids from 1 on. A node's id is also its peer port.
pub struct Cluster {
    /// The traffic so far.
    pub counts: Counts,
    /// The shards and the control plane of each node in turn, with their pending events.
    machines: Vec<(Machine, Vec<Event>)>,
    machines_per_node: usize,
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
    /// Starts two nodes with one shard each, and waits until they serve clients.
    ///
    /// # Panics
    /// If a node does not start.
    #[must_use]
    pub fn start() -> Self {
        Self::with_shards(2, 1, MEMORY_BYTES)
    }

    fn with_shards(nodes: u8, shards: u16, shard_memory_bytes: u64) -> Self {
        let (machines, actions, links, sent, responses) = Default::default();
        let mut cluster = Self {
            counts: Counts::default(),
            machines,
            machines_per_node: usize::from(shards) + 1,
            now: START,
            actions,
            links,
            sent,
            responses,
            connections: 0,
            ready: 0,
        };
        for node in 1..=nodes {
            let mut config = config();
            config.memory = MemoryBudget::from_total(u64::from(shards) * shard_memory_bytes);
            config.network.move_requests = 0;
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
                shards: shards.into(),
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
        self.connect_to(ShardId(0))
    }

    fn connect_to(&mut self, shard: ShardId) -> ConnectionId {
        let connection = self.new_connection(shard.0.into());
        self.machines[usize::from(shard.0)].1.push(opened(connection));
        connection
    }

    /// Queues a request for node 1.
    pub fn send(&mut self, connection: ConnectionId, frame: Bytes) {
        self.machines[usize::from(connection.shard().0)].1.push(Event::Frame { connection, frame });
    }

    /// Runs all nodes until `count` responses have arrived, and returns them with their length prefixes.
    ///
    /// # Panics
    /// If they do not arrive within a simulated minute.
    pub fn await_responses(&mut self, count: usize) -> Vec<Vec<u8>> {
        self.run_until(|cluster| cluster.responses.len() >= count);
        std::mem::take(&mut self.responses)
    }

    /// Runs one node until it is idle. The frames that it sends wait for [`Self::transfer`].
    pub fn run_node(&mut self, node: usize) {
        let machines = (node - 1) * self.machines_per_node..node * self.machines_per_node;
        while machines.clone().filter(|index| self.poll(*index)).count() > 0 {}
    }

    /// Passes the sent frames to their receivers, and returns their total size in bytes.
    pub fn transfer(&mut self) -> usize {
        let mut bytes = 0;
        for (connection, pieces) in self.sent.drain(..) {
            let frame = concat(pieces);
            bytes += frame.len();
            match self.links.get(&connection) {
                Some(&(connection, to)) => {
                    self.counts.peer_frames += 1;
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
        let per_node = self.machines_per_node;
        let (machine, events) = &mut self.machines[index];
        match action {
            Action::Io { op, steps } => {
                let is_sync =
                    steps.iter().any(|step| matches!(step, Step::Sync { .. } | Step::Write { durable: true, .. }));
                self.counts.commits += usize::from(is_sync && op.owner() == OpOwner::Storage(StorageTask::Journal));
                events.push(Event::Completed { op, result: Ok(Vec::new()) });
            }
            Action::Reply { connection, pieces } => {
                events.push(Event::Drained { connection });
                self.sent.push((connection, pieces));
            }
            Action::Send { to } => {
                let from = index % per_node;
                let event = Event::Message { from: ShardId(from as u16), message: machine.take_message() };
                self.machines[index - from + usize::from(to.0)].1.push(event);
                self.counts.messages += 1;
            }
            Action::Connect { attempt, address } => {
                let target = match address.target {
                    PeerTarget::Shard(shard) => usize::from(shard.0),
                    PeerTarget::Control => per_node - 1,
                };
                let to = per_node * usize::from(address.endpoint.port - 1) + target;
                let identity = |index: usize| {
                    let node = (index / per_node) as u8 + 1;
                    PeerIdentity {
                        node: BrokerId(node.into()),
                        directory_id: DirectoryId([node; 16]),
                        version: PEER_VERSION_MAX,
                        is_inter_broker: false,
                    }
                };
                if to / per_node == index / per_node {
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
        ConnectionId(((machine % self.machines_per_node) as u64) << 48 | self.connections)
    }
}

#[cfg(test)]
mod tests;
