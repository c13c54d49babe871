//! Peer connections between two nodes whose machines are driven by the test.

use std::net::TcpListener;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, ClusterConfig, Endpoint};
use corelog_base::io::{Action, ConnectError, ConnectId, Event, PeerAddress, PeerTarget, Piece};
use corelog_base::types::{ConnectionId, Now, ShardId};
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::peer::{FoundingId, PeerSecurity, PeerTransport};
use corelog_engine::reactor::{ConnectionLimits, Exit, ReactorConfig, StateMachine};
use corelog_engine::runtime::clock;
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::ring::Features;
use corelog_engine::runtime::stop::{Stop, StopHandle};
use corelog_harness::WAIT_MAX;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};

const MIB: usize = 1 << 20;
const FRAME_BYTES_MAX: usize = 8 * MIB;
const SHARD: PeerTarget = PeerTarget::Shard(ShardId(0));

/// Forwards its events to the test and executes the test's actions.
struct Proxy {
    events: Sender<Event<()>>,
    actions: Receiver<Action>,
}

impl StateMachine for Proxy {
    type Message = ();

    fn handle(&mut self, _: Now, event: Event<()>, _: &mut Vec<Action>) {
        if !matches!(event, Event::Tick | Event::FreeSpace { .. } | Event::Drained { .. }) {
            let _ = self.events.send(event);
        }
    }

    fn poll(&mut self, _: Now, actions: &mut Vec<Action>) {
        actions.extend(self.actions.try_iter());
    }

    fn next_deadline_us(&self) -> Option<u64> {
        Some(clock::monotonic_us() + 5_000)
    }
}

/// The test's end of a [`Proxy`].
struct Machine {
    events: Receiver<Event<()>>,
    actions: Sender<Action>,
}

impl Machine {
    fn next(&self) -> Event<()> {
        self.events.recv_timeout(WAIT_MAX).unwrap()
    }

    fn connect(&self, endpoint: &Endpoint, node: i32, target: PeerTarget) -> Result<ConnectionId, ConnectError> {
        let address = Box::new(PeerAddress {
            node: Some(BrokerId(node)),
            endpoint: endpoint.clone(),
            is_inter_broker: false,
            target,
        });
        self.actions.send(Action::Connect { attempt: ConnectId(7), address }).unwrap();
        match self.next() {
            Event::PeerConnected { connection, attempt: Some(ConnectId(7)), peer } => {
                assert_eq!((peer.node, peer.directory_id), (BrokerId(node), DirectoryId([node as u8; 16])));
                Ok(connection)
            }
            Event::ConnectFailed { attempt: ConnectId(7), error } => Err(error),
            other => panic!("{other:?}"),
        }
    }

    fn accept(&self, node: i32) -> ConnectionId {
        match self.next() {
            Event::PeerConnected { connection, attempt: None, peer } if peer.node.0 == node => connection,
            other => panic!("{other:?}"),
        }
    }

    fn send(&self, connection: ConnectionId, payload: &[u8]) {
        let frame = Bytes::from([&(payload.len() as u32).to_be_bytes(), payload].concat());
        self.actions.send(Action::Reply { connection, pieces: [Piece::from(frame)].into_iter().collect() }).unwrap();
    }

    fn receive(&self, on: ConnectionId) -> Bytes {
        match self.next() {
            Event::PeerFrame { connection, frame } if connection == on => frame,
            other => panic!("{other:?}"),
        }
    }

    fn expect_closed(&self, expected: ConnectionId) {
        assert!(matches!(self.next(), Event::PeerClosed { connection } if connection == expected));
    }
}

struct Node {
    endpoint: Endpoint,
    shard: Machine,
    control: Machine,
    ready: Receiver<()>,
    stop: StopHandle,
    thread: JoinHandle<Exit>,
}

impl Node {
    /// Starts a node that admits no clients and has less frame memory for them than a peer's frame needs.
    fn start(id: i32, cluster: u8, features: Features) -> Self {
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let endpoint = Endpoint { host: "localhost".to_owned(), port: listener.address().port() };
        let cluster_config = ClusterConfig {
            peer_listen: endpoint.clone(),
            peer_advertised: endpoint.clone(),
            seeds: Vec::new(),
            static_voters: Vec::new(),
            initial_voters: None,
            is_broker: true,
            is_controller: true,
            secret: None,
            listeners: None,
        };
        let mut broker_config = BrokerConfig::default();
        broker_config.cluster = Some(cluster_config);
        let peers = PeerTransport::start(
            Some(listener),
            BrokerId(id),
            broker_config.cluster.as_ref(),
            Some((ClusterId([cluster; 16]), FoundingId(1))),
            PeerSecurity::new(&broker_config, &Default::default(), &Default::default()).unwrap(),
            std::time::Duration::from_secs(2),
        )
        .unwrap();
        peers.set_identity(ClusterId([cluster; 16]), DirectoryId([id as u8; 16]));
        let data = tempfile::tempdir().unwrap();
        let mut files = DirectDisk::open(data.path()).unwrap().into_files().split(2).unwrap();
        let mut specs = Vec::new();
        let [shard, control] = [(); 2].map(|()| {
            let (event_sender, events) = mpsc::channel();
            let (actions, action_receiver) = mpsc::channel();
            let machine = Proxy { events: event_sender, actions: action_receiver };
            specs.push(ShardSpec { machine, files: files.remove(0), cpu: None });
            Machine { events, actions }
        });
        let connections =
            ConnectionLimits { peer_frame_bytes_max: FRAME_BYTES_MAX, unfinished_bytes_max: 0, ..Default::default() };
        let config =
            ReactorConfig { features, connections, connections_max: 0, frame_memory_bytes: MIB, ..Default::default() };
        let stop = Stop::new().unwrap();
        let (on_ready, ready) = mpsc::channel();
        let handle = stop.handle();
        let thread = thread::spawn(move || {
            let _data = data;
            let control = node::ControlSpec { reactor: specs.remove(1), peers: Some(&peers) };
            node::run(config, Vec::new(), specs, Some(control), stop, || on_ready.send(()).unwrap()).unwrap()
        });
        // Once its machines run, the node accepts peers.
        assert!(matches!(shard.connect(&endpoint, id, SHARD), Err(ConnectError::Rejected(_))));
        Self { endpoint, shard, control, ready, stop: handle, thread }
    }

    fn finish(self) {
        [self.shard, self.control].iter().for_each(|machine| machine.actions.send(Action::Stopped).unwrap());
        assert!(matches!(self.thread.join().unwrap(), Exit::Stopped(_)));
    }
}

#[test]
fn frames_reach_the_target_until_the_machines_stop() {
    for features in Features::ALL {
        let [one, two] = [1, 2].map(|id| Node::start(id, 1, features));
        for (near, far, target) in [(&one.control, &two.shard, SHARD), (&one.shard, &two.control, PeerTarget::Control)]
        {
            let outbound = near.connect(&two.endpoint, 2, target).unwrap();
            let inbound = far.accept(1);
            let payloads = [1, 20_000, 5, 10_000, 10_000, FRAME_BYTES_MAX, 2 * MIB, 3].map(|len| vec![len as u8; len]);
            payloads.iter().for_each(|payload| near.send(outbound, payload));
            let held = payloads.each_ref().map(|_| far.receive(inbound));
            assert!(held == payloads);
            far.send(inbound, b"last");
            far.actions.send(Action::Close(inbound)).unwrap();
            assert_eq!(near.receive(outbound), b"last"[..]);
            near.expect_closed(outbound);
            far.expect_closed(inbound);
        }

        assert!(two.ready.try_recv().is_err());
        two.control.actions.send(Action::Ready).unwrap();
        two.ready.recv_timeout(WAIT_MAX).unwrap();
        two.stop.stop();
        assert!([&two.shard, &two.control].iter().all(|machine| matches!(machine.next(), Event::Stop)));
        let outbound = one.shard.connect(&two.endpoint, 2, SHARD).unwrap();
        let inbound = two.shard.accept(1);
        two.shard.send(inbound, b"stopping");
        assert_eq!(one.shard.receive(outbound), b"stopping"[..]);
        two.finish();
        one.shard.expect_closed(outbound);
        one.finish();
    }
}

#[test]
fn failures_are_classified() {
    let [one, two, foreign] = [(1, 1), (2, 1), (3, 9)].map(|(id, cluster)| Node::start(id, cluster, Features::NEWEST));
    let is_rejected = |endpoint, node, text| matches!(one.shard.connect(endpoint, node, SHARD), Err(ConnectError::Rejected(reason)) if reason.contains(text));
    assert!(
        is_rejected(&foreign.endpoint, 3, "belongs to cluster") && is_rejected(&two.endpoint, 5, "expected node 5")
    );
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = silent.local_addr().unwrap().port();
    for (host, error) in [("127.0.0.1", ConnectError::Unreachable), ("127.3.0.1", ConnectError::Refused)] {
        assert_eq!(one.shard.connect(&Endpoint { host: host.to_owned(), port }, 2, SHARD), Err(error));
    }

    for length in [0, FRAME_BYTES_MAX + 1] {
        let outbound = one.shard.connect(&two.endpoint, 2, SHARD).unwrap();
        let inbound = two.shard.accept(1);
        one.shard.send(outbound, &vec![0; length]);
        two.shard.expect_closed(inbound);
        one.shard.expect_closed(outbound);
    }
    assert!(foreign.shard.events.try_recv().is_err());
    [one, two, foreign].into_iter().for_each(Node::finish);
}
