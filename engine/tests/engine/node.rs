//! Multi-shard nodes: connection distribution, cross-shard messages, stalls, failures and shutdown.

use std::collections::{BTreeMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use corelog_base::io::{Action, Disk, Event, FileId, OpId, OpenMode, Piece, Step};
use corelog_base::types::{ConnectionId, Now, ShardId, ShardTopology};
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::reactor::{ConnectionLimits, Exit, ReactorConfig, ReactorStats, StateMachine};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::ring::Features;
use corelog_engine::runtime::stop::{Stop, StopHandle};
use corelog_harness::{by_tier, wait_until};

use crate::echo::{Client, HEAD, request};

const MIB: usize = 1 << 20;

enum Message {
    /// Requests an echo. `number` is the sequence number for this pair of shards.
    Request {
        number: u64,
        connection: ConnectionId,
        frame: Bytes,
    },
    Response {
        number: u64,
        connection: ConnectionId,
        frame: Bytes,
    },
    /// The sender has no outstanding requests.
    Done,
    Moved,
}

/// Blocks a shard's thread to simulate a stall.
#[derive(Default)]
struct Stall {
    /// Whether a shard is blocked, and whether it has been released.
    state: Mutex<(bool, bool)>,
    changed: Condvar,
}

impl Stall {
    fn block(&self) {
        let mut state = self.state.lock().unwrap();
        state.0 = true;
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |(_, open)| !*open).unwrap());
    }

    fn await_waiter(&self) {
        drop(self.changed.wait_while(self.state.lock().unwrap(), |(waits, _)| !*waits).unwrap());
    }

    fn open(&self) {
        self.state.lock().unwrap().1 = true;
        self.changed.notify_all();
    }
}

/// Echoes requests, optionally through another shard.
struct Relay {
    topology: ShardTopology,
    stall: Arc<Stall>,
    open: BTreeMap<ConnectionId, ()>,
    closed: u64,
    /// Outstanding cross-shard requests.
    outstanding: u64,
    /// Sequence numbers per shard: next to send, next expected request, next expected response.
    next: Vec<u64>,
    expected: Vec<u64>,
    responses: Vec<u64>,
    free: u64,
    stopping: bool,
    sent_done: bool,
    done: u32,
    outbox: VecDeque<Message>,
}

type Actions = Vec<Action>;

impl Relay {
    fn new(topology: ShardTopology, stall: &Arc<Stall>) -> Self {
        let zeros = vec![0; topology.shard_count as usize];
        Self {
            topology,
            stall: Arc::clone(stall),
            open: BTreeMap::new(),
            closed: 0,
            outstanding: 0,
            next: zeros.clone(),
            expected: zeros.clone(),
            responses: zeros,
            free: 0,
            stopping: false,
            sent_done: false,
            done: 0,
            outbox: VecDeque::new(),
        }
    }

    fn reply(actions: &mut Actions, connection: ConnectionId, frame: Bytes) {
        let prefix = Bytes::copy_from_slice(&(frame.len() as u32).to_be_bytes());
        actions.push(Action::Reply { connection, pieces: [prefix, frame].into_iter().map(Piece::Memory).collect() });
    }

    fn reply_and_move(&mut self, actions: &mut Actions, connection: ConnectionId, frame: Bytes) {
        Self::reply(actions, connection, frame);
        let to = self.topology.others().next().expect("there are two shards");
        actions.extend([Action::PauseInput(connection), Action::Move { connection, to }]);
        self.outbox.push_back(Message::Moved);
    }

    fn frame(&mut self, connection: ConnectionId, frame: Bytes, actions: &mut Actions) {
        assert!(self.free > 0 && self.open.contains_key(&connection));
        match frame[0] {
            b'E' => Self::reply(actions, connection, frame),
            // Echo through the shard in the second byte.
            b'A' => {
                let to = ShardId(u16::from(frame[1]) % self.topology.shard_count as u16);
                if to == self.topology.shard_id {
                    return Self::reply(actions, connection, frame);
                }
                let number = &mut self.next[usize::from(to.0)];
                actions.push(Action::Send { to });
                self.outbox.push_back(Message::Request { number: *number, connection, frame });
                *number += 1;
                self.outstanding += 1;
            }
            b'M' => self.reply_and_move(actions, connection, frame),
            // See `query`.
            b'Q' => {
                let numbers = [u64::from(self.topology.shard_id.0), self.open.len() as u64, self.closed, self.free];
                let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
                Self::reply(actions, connection, Bytes::from(bytes));
            }
            // Read the file that was open at the start.
            b'R' => {
                let file = FileId(u64::from(self.topology.shard_id.0) << 48 | 1);
                let read = Step::Read { file, offset: 0, len: 4096 };
                actions.push(Action::Io { op: OpId(connection.0), steps: vec![read].into() });
            }
            b'G' => self.stall.block(),
            b'F' => actions.push(Action::Fatal { message: format!("shard {} was asked to", self.topology.shard_id.0) }),
            b'X' => panic!("asked to"),
            b'T' => actions.push(Action::Stopped),
            _ => actions.push(Action::Close(connection)),
        }
    }

    fn message(&mut self, from: ShardId, message: Message, actions: &mut Actions) {
        let index = usize::from(from.0);
        match message {
            Message::Request { number, connection, frame } => {
                assert_eq!((connection.shard(), number), (from, self.expected[index]), "once and in order");
                self.expected[index] += 1;
                let message = Message::Response { number, connection, frame };
                actions.push(Action::Send { to: from });
                self.outbox.push_back(message);
            }
            Message::Response { number, connection, frame } => {
                assert_eq!(
                    (connection.shard(), number),
                    (self.topology.shard_id, self.responses[index]),
                    "once and in order"
                );
                self.responses[index] += 1;
                self.outstanding -= 1;
                match frame[2] {
                    b'M' => self.reply_and_move(actions, connection, frame),
                    _ => Self::reply(actions, connection, frame),
                }
            }
            Message::Done => self.done += 1,
            Message::Moved => panic!("a move without its connection"),
        }
    }
}

impl StateMachine for Relay {
    type Message = Message;

    fn take_message(&mut self) -> Message {
        self.outbox.pop_front().expect("one message per Action::Send")
    }

    fn handle(&mut self, _now: Now, event: Event<Message>, actions: &mut Actions) {
        match event {
            Event::TlsChecked { .. } | Event::Verified { .. } => panic!("no check was requested"),
            Event::ConnectionOpened { connection, .. } | Event::ConnectionMoved { connection, .. } => {
                assert_eq!(connection.shard(), self.topology.shard_id);
                assert!(self.open.insert(connection, ()).is_none());
            }
            Event::ConnectionClosed { connection } => {
                assert!(self.open.remove(&connection).is_some());
                self.closed += 1;
            }
            Event::Frame { connection, frame } => self.frame(connection, frame, actions),
            Event::Message { from, message } => self.message(from, message, actions),
            Event::Completed { op, result } => {
                Self::reply(actions, ConnectionId(op.0), result.expect("read succeeds").remove(0));
            }
            Event::PeerConnected { .. }
            | Event::ConnectFailed { .. }
            | Event::PeerFrame { .. }
            | Event::PeerClosed { .. } => panic!("peer event without a peer thread"),
            Event::FreeSpace { bytes, .. } => self.free = bytes,
            Event::LogDirSpace(_) | Event::LogDirTest(_) | Event::Stored { .. } => {}
            Event::Stop => self.stopping = true,
            Event::Drained { .. } | Event::Tick => {}
        }
    }

    /// Stops once no shard has outstanding requests.
    fn poll(&mut self, _now: Now, actions: &mut Actions) {
        if self.stopping && self.outstanding == 0 && !self.sent_done {
            self.sent_done = true;
            for to in self.topology.others() {
                actions.push(Action::Send { to });
                self.outbox.push_back(Message::Done);
            }
        }
        if self.sent_done && self.done == self.topology.shard_count - 1 {
            actions.push(Action::Stopped);
        }
    }

    fn next_deadline_us(&self) -> Option<u64> {
        None
    }
}

/// A running node.
struct Node {
    address: SocketAddr,
    handle: StopHandle,
    thread: JoinHandle<Exit>,
    stall: Arc<Stall>,
    data: tempfile::TempDir,
}

impl Node {
    fn start(shards: u32) -> Self {
        Self::start_with(shards, ReactorConfig::default())
    }

    fn start_with(shards: u32, config: ReactorConfig) -> Self {
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let data = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let mut disk = DirectDisk::open(data.path()).unwrap();
        for topology in ShardTopology::all(shards) {
            let path = format!("shard-{}", topology.shard_id.0);
            std::fs::write(data.path().join(&path), format!("{:4096}", topology.shard_id.0)).unwrap();
            disk.run(Step::Open { file: FileId(u64::from(topology.shard_id.0) << 48 | 1), path, mode: OpenMode::READ })
                .unwrap();
        }
        let stall = Arc::new(Stall::default());
        let files = disk.into_files().split(shards as usize).unwrap();
        let shard_spec = |(topology, files)| ShardSpec { machine: Relay::new(topology, &stall), files, cpu: None };
        let shard_specs = ShardTopology::all(shards).zip(files).map(shard_spec).collect();
        let (ready, is_ready) = mpsc::channel();
        let stop = Stop::new().unwrap();
        let handle = stop.handle();
        let thread = std::thread::spawn(move || {
            let address = listener.address();
            node::run(config, vec![listener], shard_specs, None, stop, || ready.send(address).unwrap()).unwrap()
        });
        Self { address: is_ready.recv().unwrap(), handle, thread, stall, data }
    }

    fn connect(&self) -> Client {
        Client::new(self.address)
    }

    fn exit(self) -> Exit {
        self.thread.join().unwrap()
    }

    fn stop(self) -> ReactorStats {
        self.handle.stop();
        match self.exit() {
            Exit::Stopped(counts) => counts,
            fatal => panic!("{fatal:?}"),
        }
    }
}

/// Returns the connection's shard id, its open and closed connection counts, and the free space.
fn query(client: &mut Client) -> [u64; 4] {
    let response = client.call(&request(b'Q', HEAD));
    [0, 1, 2, 3].map(|index| u64::from_be_bytes(response[index * 8..][..8].try_into().unwrap()))
}

fn relay_request(shard: u8, len: usize) -> Vec<u8> {
    let mut frame = request(b'A', len);
    frame[1] = shard;
    frame
}

#[test]
fn connections_are_balanced_and_sticky() {
    for shards in [1, 2, 3] {
        let node = Node::start(shards);
        let mut counts = vec![0; shards as usize];
        let mut connect = || {
            let mut client = node.connect();
            // The round trip registers the connection before the next one arrives.
            counts[query(&mut client)[0] as usize] += 1;
            client
        };
        let mut clients: Vec<_> = (0..30).map(|_| connect()).collect();
        for index in 0..30 {
            assert_eq!(query(&mut clients[index])[0], query(&mut clients[index % shards as usize])[0]);
        }
        assert!(counts.iter().all(|count| *count == 30 / shards), "{counts:?}");
        // Close the connections of shard 0. New ones must go there.
        clients.retain_mut(|client| query(client)[0] != 0);
        let mut client = node.connect();
        wait_until("shard 0 gets a new connection", || {
            let done = query(&mut client)[2] >= u64::from(30 / shards);
            if !done {
                client = node.connect();
            }
            done
        });
        assert_eq!(query(&mut client)[0], 0);
        let free = nix::sys::statvfs::statvfs(node.data.path()).unwrap();
        let free = free.blocks_available() * free.fragment_size();
        let reported = query(&mut client)[3];
        assert!(reported > free / 2 && reported < 2 * free, "{reported} of {free}");
        node.stop();
    }
}

/// Clients pipeline frames of all sizes in random pieces, and half of the frames move their connection.
#[test]
fn frames_survive_moves() {
    for (features, uses_tls) in Features::ALL.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let (tls, client_tls) = crate::tls::service("TLSv1.3");
        let tls = if uses_tls { tls } else { Default::default() };
        let node = Node::start_with(
            2,
            ReactorConfig { features, tls, frame_memory_bytes: 4 << 20, ..ReactorConfig::default() },
        );
        let client = |seed| {
            let mut random = fastrand::Rng::with_seed(seed);
            let sizes = [HEAD, HEAD, 100, 100, 16_384, 16_385, 20_000, 65_537, 1_300_000];
            let mut frames: Vec<_> = sizes.iter().flat_map(|size| b"EM".map(|it| request(it, *size))).collect();
            random.shuffle(&mut frames);
            frames.push(request(b'C', HEAD));
            let plaintext = frames.iter().map(|frame| crate::tls::framed(frame)).collect::<Vec<_>>().concat();
            let mut socket = node.connect().0;
            let mut session = uses_tls.then(|| crate::tls::handshake(&mut socket, &client_tls));
            let sent = session.as_mut().map_or(plaintext.clone(), |it| crate::tls::encrypt(it, &plaintext));
            let mut received = Vec::new();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let mut rest = &sent[..];
                    while !rest.is_empty() {
                        let size = [random.usize(1..8), random.usize(1..20_000), 100_000][random.usize(..3)];
                        (&socket).write_all(rest.split_off(..size.min(rest.len())).unwrap()).unwrap();
                    }
                });
                match &mut session {
                    Some(session) => received = crate::tls::read_all(&socket, session),
                    None => drop((&socket).read_to_end(&mut received).unwrap()),
                }
            });
            assert!(received == plaintext[..plaintext.len() - 4 - HEAD], "{features:?}, TLS {uses_tls}, seed {seed}");
        };
        std::thread::scope(|scope| (0..4).for_each(|seed| drop(scope.spawn(move || client(seed)))));
        let counts = node.stop().connections;
        assert_eq!((counts.moved, counts.faulty), (4 * 9, 0));
    }
}

/// Otherwise a connection whose undelivered frames hold the reserve would wait for itself.
#[test]
fn move_does_not_wait_for_frame_memory() {
    let connections =
        ConnectionLimits { input_stall_us: u64::MAX, pressure_stall_us: u64::MAX / 2, ..Default::default() };
    let config = ReactorConfig { frame_memory_bytes: MIB, connections, ..ReactorConfig::default() };
    let node = Node::start_with(2, config);
    let mut client = node.connect();
    let mut other = node.connect();
    let shard = query(&mut client)[0];
    let large = crate::tls::framed(&request(b'E', 60_000));
    assert_ne!(query(&mut other)[0], shard);
    // Incomplete frames take all frame memory. The responses show that the shards have read them.
    let hold = |_| {
        let mut holder = node.connect();
        holder.0.write_all(&[&crate::tls::framed(&request(b'E', HEAD)), &large[..100]].concat()).unwrap();
        holder.receive();
        holder
    };
    let holders: Vec<_> = (0..40).map(hold).collect();
    let opened = query(&mut other)[1];
    client.0.write_all(&[&crate::tls::framed(&request(b'M', HEAD)), &large[..100]].concat()).unwrap();
    client.receive();
    wait_until("the connection has moved", || query(&mut other)[1] == opened + 1);
    drop(holders);
    client.0.write_all(&large[100..]).unwrap();
    assert!(client.receive() == large[4..]);
    node.stop();
}

/// The move cancels a receive, which after a large frame may hold part of a length prefix.
#[test]
fn move_cancels_a_pending_receive() {
    for features in Features::ALL {
        let node = Node::start_with(2, ReactorConfig { features, ..ReactorConfig::default() });
        let mut client = node.connect();
        let mut other = node.connect();
        let next = crate::tls::framed(&request(b'E', 100));
        for (size, sent) in [(100, 0), (100, 2), (100, 50), (40_000, 0), (40_000, 2), (40_000, 50)] {
            let shard = query(&mut client)[0];
            // The response of the other shard starts the move.
            let mut frame = relay_request(1 - shard as u8, size);
            frame[2] = b'M';
            client.0.write_all(&[&crate::tls::framed(&frame), &next[..sent]].concat()).unwrap();
            assert_eq!(client.receive(), frame);
            let opened = if query(&mut other)[0] == shard { 1 } else { 2 };
            wait_until("the connection has moved", || query(&mut other)[1] == opened);
            client.0.write_all(&next[sent..]).unwrap();
            assert_eq!((&client.receive()[..], query(&mut client)[0]), (&next[4..], 1 - shard));
        }
        node.stop();
    }
}

#[test]
fn every_shard_has_its_own_open_files() {
    let node = Node::start(3);
    let mut clients: Vec<_> = (0..3).map(|_| node.connect()).collect();
    let mut seen: Vec<_> = clients.iter_mut().map(|client| client.call(&request(b'R', HEAD))).collect();
    seen.sort();
    let expected: Vec<_> = (0..3).map(|shard| format!("{shard:4096}").into_bytes()).collect();
    assert!(seen == expected, "each shard should read its own file");
    node.stop();
}

/// [`Relay`] asserts the sequence numbers.
#[test]
fn messages_under_load_arrive_once_and_in_order() {
    for features in Features::ALL {
        let node = Node::start_with(3, ReactorConfig { features, ..ReactorConfig::default() });
        let requests = by_tier(500, 3_000, 3_000);
        std::thread::scope(|scope| {
            for number in 0..6 {
                let node = &node;
                scope.spawn(move || {
                    let mut client = node.connect();
                    let mut sender = Client(client.0.try_clone().unwrap());
                    let mut random = fastrand::Rng::with_seed(number);
                    let frames: Vec<_> = (0..requests)
                        .map(|_| relay_request(random.usize(..3) as u8, HEAD + [10, 300, 20_000][random.usize(..3)]))
                        .collect();
                    std::thread::scope(|scope| {
                        scope.spawn(|| frames.iter().for_each(|frame| sender.send(frame)));
                        // Responses through different shards may be reordered.
                        let mut got: Vec<_> = frames.iter().map(|_| client.receive()).collect();
                        let mut frames = frames.clone();
                        got.sort();
                        frames.sort();
                        assert!(got == frames);
                    });
                    // One at a time, so that each request wakes a sleeping reactor.
                    for index in 0..requests / 10 {
                        let frame = relay_request(index as u8, HEAD);
                        assert_eq!(client.call(&frame), frame);
                    }
                });
            }
        });
        assert_eq!(node.stop().connections.frames, 6 * (requests + requests / 10));
    }
}

#[test]
fn frame_budget_is_node_wide() {
    let config =
        ReactorConfig { frame_memory_bytes: 24 * MIB, request_bytes_max: 10 * MIB, ..ReactorConfig::default() };
    let node = Node::start_with(2, config);
    std::thread::scope(|scope| {
        for number in 0..8 {
            let node = &node;
            scope.spawn(move || {
                let mut client = node.connect();
                let mut sender = Client(client.0.try_clone().unwrap());
                // Some frames pass through another shard before they are freed.
                let frame = relay_request(number % 2, 8 * MIB);
                std::thread::scope(|scope| {
                    scope.spawn(|| (0..3).for_each(|_| sender.send(&frame)));
                    (0..3).for_each(|_| assert!(client.receive() == frame));
                });
            });
        }
    });
    assert_eq!(node.stop().connections.frames, 24);
}

#[test]
fn connection_limit_is_node_wide() {
    let config = ReactorConfig { connections_max: 10, ..ReactorConfig::default() };
    let node = Node::start_with(3, config);
    let mut clients = Vec::new();
    for _ in 0..10 {
        let mut client = node.connect();
        assert!(query(&mut client)[1] <= 4);
        clients.push(client);
    }
    assert!(node.connect().is_closed());
    clients.pop();
    wait_until("a connection is admitted again", || {
        let mut client = node.connect();
        let frame = [&8u32.to_be_bytes()[..], &request(b'E', 8)].concat();
        std::io::Write::write_all(&mut client.0, &frame).is_ok()
            && std::io::Read::read(&mut client.0, &mut [0; 12]).is_ok_and(|count| count > 0)
    });
    assert!(node.stop().connections.rejected >= 1);
}

#[test]
fn stalled_shard_does_not_block_others() {
    let node = Node::start(2);
    let mut first = node.connect();
    let mut second = node.connect();
    assert_ne!(query(&mut first)[0], query(&mut second)[0]);
    let other = query(&mut second)[0];
    first.send(&request(b'G', HEAD));
    node.stall.await_waiter();
    // Only requests that need the stalled shard wait.
    let waiting = relay_request(1 - other as u8, 100);
    second.send(&waiting);
    for size in [20, 50_000] {
        assert_eq!(second.call(&request(b'E', size)), request(b'E', size));
    }
    // A few connections go to the stalled shard before the stall is detected. The bound also allows for a busy machine.
    let start = Instant::now();
    let mut served = 0;
    let mut stalled_clients = Vec::new();
    while served < 100 {
        let mut client = node.connect();
        client.0.set_read_timeout(Some(Duration::from_millis(500))).unwrap();
        client.send(&request(b'E', 20));
        match std::io::Read::read(&mut client.0, &mut [0; 24]) {
            Ok(24) => served += 1,
            Err(error) if error.kind() == ErrorKind::WouldBlock => stalled_clients.push(client),
            other => panic!("{other:?}"),
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{served} served, {} not", stalled_clients.len());
    }
    assert!(stalled_clients.len() <= 20, "{} connections went to the stalled shard", stalled_clients.len());
    node.stall.open();
    assert_eq!(second.receive(), waiting);
    for mut client in stalled_clients {
        client.0.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(client.receive(), request(b'E', 20));
    }
    node.stop();
}

#[test]
fn shutdown_completes_cross_shard_requests() {
    let node = Node::start(3);
    let address = node.address;
    let mut clients: Vec<_> = (0..9).map(|_| node.connect()).collect();
    for client in &mut clients {
        assert_eq!(client.call(&relay_request(0, 50)).len(), 50);
        (0..200).for_each(|index| client.send(&relay_request(index as u8, 1_000)));
    }
    node.handle.stop();
    let stopped = std::thread::spawn(move || node.exit());
    for client in &mut clients {
        // Every response must be complete.
        let mut bytes = Vec::new();
        let _ = std::io::Read::read_to_end(&mut client.0, &mut bytes);
        assert_eq!(bytes.len() % 1_004, 0, "truncated response");
    }
    assert!(matches!(stopped.join().unwrap(), Exit::Stopped(_)));
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn fatal_error_ends_the_node() {
    for shards in [1, 2, 3] {
        let node = Node::start(shards);
        let mut clients: Vec<_> = (0..shards).map(|_| node.connect()).collect();
        let shard = query(clients.last_mut().unwrap())[0];
        clients.last_mut().unwrap().send(&request(b'F', HEAD));
        match node.exit() {
            Exit::Fatal { message } => assert_eq!(message, format!("shard {shard} was asked to")),
            stopped => panic!("{stopped:?}"),
        }
    }
}

#[test]
fn fatal_error_does_not_wait_for_stalled_shards() {
    let node = Node::start(2);
    let mut first = node.connect();
    let mut second = node.connect();
    query(&mut second);
    first.send(&request(b'G', HEAD));
    node.stall.await_waiter();
    second.send(&request(b'F', HEAD));
    let stall = Arc::clone(&node.stall);
    assert!(matches!(node.exit(), Exit::Fatal { .. }));
    stall.open();
}

#[test]
fn panic_ends_the_node() {
    let node = Node::start(2);
    node.connect().send(&request(b'X', HEAD));
    match node.exit() {
        Exit::Fatal { message } => assert!(message.contains("panicked"), "{message}"),
        stopped => panic!("{stopped:?}"),
    }
}
