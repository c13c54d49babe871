//! Runs a cluster of child processes.
//!
//! Every node has its own loopback address, and all use the same two ports, which the cluster reserves on 127.0.0.1.
//! Addresses are therefore known in advance, stay free across restarts, and cannot collide with those of other tests.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use crate::broker::{ANY_PORT, Broker, Options};

/// A set of nodes, running or stopped, by node id. Dropping it kills them.
pub struct Cluster {
    nodes: BTreeMap<i32, Broker>,
    options: Options,
    /// Node `N` has the address `network + N`.
    network: Ipv4Addr,
    seeds: Vec<i32>,
    /// Reserve the client port and the peer port.
    ports: [TcpListener; 2],
}

impl Cluster {
    /// Starts nodes 1 to `count` with [`Self::small`] options and waits until all are ready.
    pub fn start(count: i32) -> Self {
        Self::start_with(count, Self::small())
    }

    /// Starts nodes 1 to `count`, which are also the seeds, and waits until all are ready.
    pub fn start_with(count: i32, options: Options) -> Self {
        let mut cluster = Self::new(count, options);
        (1..=count).for_each(|id| cluster.spawn(id, cluster.options(id)));
        cluster.wait_ready();
        cluster
    }

    /// Returns options for nodes with one shard, little memory and small journal files.
    pub fn small() -> Options {
        Options::new()
            .cores(1)
            .set("corelog.memory.bytes", "268435456")
            .set("corelog.journal.file.bytes", "8388608")
            .set("corelog.journal.files.max", "4")
            .set("corelog.metadata.journal.file.bytes", "1048576")
            .environment("RUST_LOG", "info,glommio=error")
    }

    /// Creates a cluster without nodes, whose seeds are nodes 1 to `seeds`.
    pub fn new(seeds: i32, options: Options) -> Self {
        let ports = [(); 2].map(|()| TcpListener::bind(ANY_PORT).expect("reserve a port"));
        let network = Ipv4Addr::new(127, 1, 0, 0);
        let seeds = (1..=seeds).collect();
        Self { nodes: BTreeMap::new(), options, network, seeds, ports }
    }

    /// Gives node `N` the address `network + N`, for nodes in their own network namespaces.
    pub fn in_network(mut self, network: Ipv4Addr) -> Self {
        self.network = network;
        self
    }

    /// Returns the client address of a node, whether or not it exists.
    pub fn address(&self, id: i32) -> SocketAddr {
        self.socket_address(id, &self.ports[0])
    }

    /// Returns the peer address of a node, whether or not it exists.
    pub fn peer_address(&self, id: i32) -> SocketAddr {
        self.socket_address(id, &self.ports[1])
    }

    fn socket_address(&self, id: i32, reserved: &TcpListener) -> SocketAddr {
        let host = Ipv4Addr::from_bits(self.network.to_bits() + u32::try_from(id).expect("a node id is not negative"));
        SocketAddr::new(host.into(), reserved.local_addr().expect("a bound socket").port())
    }

    /// Returns the cluster's options with the node id, peer listener and seeds of a node.
    pub fn options(&self, id: i32) -> Options {
        let seeds: Vec<_> = self.seeds.iter().map(|seed| self.peer_address(*seed).to_string()).collect();
        self.options
            .clone()
            .argument(&format!("--node-id={id}"))
            .argument(&format!("--peer-listen={}", self.peer_address(id)))
            .argument(&format!("--seeds={}", seeds.join(",")))
    }

    /// Starts a node on an empty data directory without waiting for it. Kills and replaces an existing node `id`.
    pub fn spawn(&mut self, id: i32, options: Options) {
        self.nodes.remove(&id);
        self.nodes.insert(id, options.spawn(self.address(id)));
    }

    /// Like [`Self::spawn`] with [`Self::options`], and waits until the node is ready.
    pub fn add(&mut self, id: i32) {
        self.spawn(id, self.options(id));
        self.node_mut(id).wait_ready();
    }

    /// Waits until every node is ready.
    pub fn wait_ready(&mut self) {
        self.nodes.values_mut().for_each(Broker::wait_ready);
    }

    /// Restarts a stopped node on its data and addresses, and waits until it is ready.
    pub fn restart(&mut self, id: i32) {
        let address = self.address(id);
        self.node_mut(id).restart_at(address);
    }

    /// Removes a node from this set, and so from [`Self::bootstrap`].
    pub fn remove(&mut self, id: i32) -> Broker {
        self.nodes.remove(&id).expect("the node exists")
    }

    /// Returns the ids of all nodes, running or stopped.
    pub fn ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    /// Returns a node.
    pub fn node(&self, id: i32) -> &Broker {
        self.nodes.get(&id).expect("the node exists")
    }

    /// Returns a node, for example to stop or kill it.
    pub fn node_mut(&mut self, id: i32) -> &mut Broker {
        self.nodes.get_mut(&id).expect("the node exists")
    }

    /// Returns the value for `bootstrap.servers`: the client addresses of all nodes.
    pub fn bootstrap(&self) -> String {
        self.nodes.keys().map(|id| self.address(*id).to_string()).collect::<Vec<_>>().join(",")
    }
}
