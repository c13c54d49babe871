//! Test support: a reactor running an echo state machine, and a blocking client.
//!
//! A request is a command byte, seven bytes of padding and the command's arguments; see [`Echo`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use corelog_base::io::{Action, Event, FileId, FileRange, OpId, OpenMode, Piece, Pieces, SharedFile, Step};
use corelog_base::types::{ConnectionId, Now};
use corelog_engine::net::listener::Listener;
use corelog_engine::node::{self, ShardSpec};
use corelog_engine::reactor::{Exit, ReactorConfig, ReactorStats, StateMachine};
use corelog_engine::runtime::disk::DirectDisk;
use corelog_engine::runtime::stop::{Stop, StopHandle};
use corelog_wire::buffer::AlignedBuf;

/// A file, a position and a length.
type SplicedRange = (FileId, u64, usize);

/// Length of the command byte and padding.
pub(crate) const HEAD: usize = 8;
const FILE: FileId = FileId(1);
const BLOCK: usize = 4096;
/// The file that ranges are spliced from.
pub(crate) const SEGMENT: &str = "segment";
/// Separator sent after each file range.
pub(crate) const SEPARATOR: &[u8] = &[b'|'; 300];

/// Responds to each request according to its command byte.
#[derive(Default)]
pub(crate) struct Echo {
    open: BTreeSet<ConnectionId>,
    paused: BTreeMap<ConnectionId, u64>,
    held: Vec<(ConnectionId, Bytes)>,
    writes: BTreeMap<OpId, (ConnectionId, Bytes)>,
    /// Responses waiting for their files to open.
    splicing: BTreeMap<OpId, (ConnectionId, Vec<SplicedRange>)>,
    /// The files that each connection is sending from.
    spliced: BTreeMap<ConnectionId, Vec<SharedFile>>,
    /// Files that could not be sent.
    failed: u64,
    ops: u64,
    stopping: bool,
    closed: u64,
    unsent_bytes: usize,
    free: u64,
}

impl Echo {
    fn reply(actions: &mut Vec<Action>, connection: ConnectionId, segments: Vec<Bytes>) {
        let len: usize = segments.iter().map(Bytes::len).sum();
        let prefix = Bytes::copy_from_slice(&(len as u32).to_be_bytes());
        let pieces = [prefix].into_iter().chain(segments).map(Piece::Memory).collect();
        actions.push(Action::Reply { connection, pieces });
    }

    fn frame(&mut self, now: Now, connection: ConnectionId, frame: Bytes, actions: &mut Vec<Action>) {
        assert!(self.free > 0, "FreeSpace must precede the first frame");
        assert!(self.open.contains(&connection), "a frame of a connection that is not open");
        assert!(
            frame.len() > 16 << 10 || !self.paused.contains_key(&connection),
            "a small frame of a paused connection"
        );
        match frame[0] {
            // Echo.
            b'E' => Self::reply(actions, connection, vec![frame]),
            // The same, in many segments.
            b'M' => {
                let pieces = (0..frame.len()).step_by(10).map(|at| frame.slice(at..frame.len().min(at + 10))).collect();
                Self::reply(actions, connection, pieces);
            }
            // Respond with the given number of zeros.
            b'B' => {
                let count = u32::from_be_bytes(frame[HEAD..HEAD + 4].try_into().unwrap()) as usize;
                let mebibyte = Bytes::from(vec![0; 1 << 20]);
                let segments = (0..count).step_by(1 << 20).map(|at| mebibyte.slice(..(count - at).min(1 << 20)));
                Self::reply(actions, connection, segments.collect());
            }
            // Echo, and treat the client as logged in.
            b'A' => {
                actions.push(Action::Authenticated(connection));
                Self::reply(actions, connection, vec![frame]);
            }
            // Echo, then close.
            b'C' => {
                Self::reply(actions, connection, vec![frame]);
                actions.push(Action::Close(connection));
            }
            // Echo, then pause input for 10 ms.
            b'P' => {
                Self::reply(actions, connection, vec![frame]);
                actions.push(Action::PauseInput(connection));
                self.paused.insert(connection, now.monotonic.0 + 10_000);
            }
            // Echo, and report the given number of unsent bytes from now on.
            b'U' => {
                self.unsent_bytes = u32::from_be_bytes(frame[HEAD..HEAD + 4].try_into().unwrap()) as usize;
                Self::reply(actions, connection, vec![frame]);
            }
            // Echo at shutdown.
            b'H' => self.held.push((connection, frame)),
            // Report open and closed connections, held requests and failed files.
            b'Q' => {
                let numbers = [self.open.len() as u64, self.closed, self.held.len() as u64, self.failed];
                let bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
                Self::reply(actions, connection, vec![Bytes::from(bytes)]);
            }
            // Write it durably, read it again, echo what was read.
            b'W' => {
                self.ops += 1;
                let mut data = AlignedBuf::with_capacity(BLOCK);
                data.extend_from_slice(&frame);
                data.pad_with_zeros_to(BLOCK);
                let offset = self.ops * BLOCK as u64;
                let write = Step::Write { file: FILE, offset, data: vec![data.freeze()].into(), durable: true };
                let steps = vec![write, Step::Read { file: FILE, offset, len: BLOCK }];
                self.writes.insert(OpId(self.ops), (connection, frame));
                actions.push(Action::Io { op: OpId(self.ops), steps: steps.into() });
            }
            // Splice the given ranges of the segment.
            b'S' => {
                let mut ranges = Vec::new();
                let mut steps = Vec::new();
                for part in frame[HEAD..].as_chunks::<12>().0 {
                    self.ops += 1;
                    let file = FileId(1_000 + self.ops);
                    let position = u64::from_be_bytes(part[..8].try_into().unwrap());
                    let len = u32::from_be_bytes(part[8..].try_into().unwrap()) as usize;
                    ranges.push((file, position, len));
                    steps.push(Step::Open { file, path: SEGMENT.into(), mode: OpenMode::READ_BUFFERED });
                    steps.push(Step::Share { file });
                }
                self.splicing.insert(OpId(self.ops), (connection, ranges));
                actions.push(Action::Io { op: OpId(self.ops), steps: steps.into() });
            }
            b'F' => actions.push(Action::Fatal { message: "asked to".into() }),
            _ => actions.push(Action::Close(connection)),
        }
    }
}

impl StateMachine for Echo {
    type Message = std::convert::Infallible;

    fn handle(&mut self, now: Now, event: Event<Self::Message>, actions: &mut Vec<Action>) {
        match event {
            Event::ConnectionOpened { connection, .. } => assert!(self.open.insert(connection)),
            Event::Drained { connection } => drop(self.spliced.remove(&connection)),
            Event::ConnectionClosed { connection } => {
                assert!(self.open.remove(&connection), "closed twice");
                self.paused.remove(&connection);
                self.closed += 1;
                self.failed += u64::from(self.spliced.remove(&connection).iter().flatten().any(SharedFile::has_failed));
            }
            Event::Frame { connection, frame } => self.frame(now, connection, frame, actions),
            Event::Completed { op, result } if self.splicing.contains_key(&op) => {
                let leases = result.expect("open the segment");
                let (connection, ranges) = self.splicing.remove(&op).unwrap();
                let len: usize = ranges.iter().map(|(.., len)| len + SEPARATOR.len()).sum();
                let mut pieces =
                    Pieces::from_iter([Piece::Memory(Bytes::copy_from_slice(&(len as u32).to_be_bytes()))]);
                for ((id, position, len), lease) in ranges.into_iter().zip(leases) {
                    let file = SharedFile::new(id, SEGMENT.into(), lease, Default::default());
                    if self.open.contains(&connection) {
                        self.spliced.entry(connection).or_default().push(file.clone());
                    }
                    let range = FileRange { file, position, len };
                    pieces.extend([Piece::File(range), Piece::Memory(Bytes::from_static(SEPARATOR))]);
                }
                actions.push(Action::Reply { connection, pieces });
            }
            Event::Completed { op, result } => {
                let (connection, frame) = self.writes.remove(&op).expect("the operation is in flight");
                let read = result.expect("write and read succeed");
                assert_eq!(&read[0][..frame.len()], &frame[..]);
                Self::reply(actions, connection, vec![read[0].slice(..frame.len())]);
            }
            Event::PeerConnected { .. }
            | Event::ConnectFailed { .. }
            | Event::PeerFrame { .. }
            | Event::PeerClosed { .. } => panic!("peer event without a peer thread"),
            Event::ConnectionMoved { .. } => panic!("no move was requested"),
            Event::TlsChecked { .. } | Event::Verified { .. } => panic!("no check was requested"),
            Event::FreeSpace { bytes, .. } => self.free = bytes,
            Event::LogDirSpace(_) | Event::LogDirTest(_) | Event::Stored { .. } => {}
            Event::Tick => {
                let due: Vec<_> =
                    self.paused.iter().filter(|(_, at)| **at <= now.monotonic.0).map(|(id, _)| *id).collect();
                for connection in due {
                    self.paused.remove(&connection);
                    actions.push(Action::ResumeInput(connection));
                }
            }
            Event::Stop => {
                self.stopping = true;
                for (connection, frame) in self.held.drain(..) {
                    Self::reply(actions, connection, vec![frame]);
                }
            }
        }
    }

    fn poll(&mut self, _now: Now, actions: &mut Vec<Action>) {
        if self.stopping && self.writes.is_empty() {
            actions.push(Action::Stopped);
        }
    }

    fn unsent_bytes(&self) -> usize {
        self.unsent_bytes
    }

    fn next_deadline_us(&self) -> Option<u64> {
        self.paused.values().min().copied()
    }
}

/// A reactor running on its own thread.
pub(crate) struct EchoServer {
    pub(crate) address: SocketAddr,
    pub(crate) handle: StopHandle,
    thread: JoinHandle<Exit>,
    data: tempfile::TempDir,
}

impl EchoServer {
    pub(crate) fn start(config: ReactorConfig) -> Self {
        Self::start_on(config, Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap())
    }

    pub(crate) fn start_on(config: ReactorConfig, listener: Listener) -> Self {
        let program = std::env::current_exe().unwrap();
        let data = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let path = data.path().to_owned();
        let (ready, is_ready) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            let stop = Stop::new().unwrap();
            let handle = stop.handle();
            let mut disk = DirectDisk::open(&path).unwrap();
            let open = Step::Open { file: FILE, path: "f".into(), mode: OpenMode::WRITE };
            corelog_base::io::Disk::run(&mut disk, open).unwrap();
            let shard = ShardSpec { machine: Echo::default(), files: disk.into_files(), cpu: config.cpu };
            let address = listener.address();
            node::run(config, vec![listener], vec![shard], None, stop, || {
                ready.send((address, handle)).unwrap();
            })
            .unwrap()
        });
        let (address, handle) = is_ready.recv().unwrap();
        Self { address, handle, thread, data }
    }

    /// The data directory.
    pub(crate) fn directory(&self) -> &std::path::Path {
        self.data.path()
    }

    pub(crate) fn connect(&self) -> Client {
        Client::new(self.address)
    }

    /// Waits for the reactor to exit.
    pub(crate) fn exit(self) -> Exit {
        self.thread.join().unwrap()
    }

    /// Shuts down and returns the counters.
    pub(crate) fn stop(self) -> ReactorStats {
        self.handle.stop();
        match self.exit() {
            Exit::Stopped(counts) => counts,
            fatal => panic!("{fatal:?}"),
        }
    }
}

pub(crate) struct Client(pub(crate) TcpStream);

impl Client {
    pub(crate) fn new(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(60))).unwrap();
        stream.set_nodelay(true).unwrap();
        Self(stream)
    }

    pub(crate) fn send(&mut self, frame: &[u8]) {
        let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
        bytes.extend_from_slice(frame);
        self.0.write_all(&bytes).unwrap();
    }

    pub(crate) fn receive(&mut self) -> Vec<u8> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut frame).unwrap();
        frame
    }

    pub(crate) fn call(&mut self, frame: &[u8]) -> Vec<u8> {
        self.send(frame);
        self.receive()
    }

    /// Returns the numbers of open connections, closed connections and held requests.
    pub(crate) fn counts(&mut self) -> [u64; 3] {
        let response = self.call(&request(b'Q', HEAD));
        [0, 1, 2].map(|index| u64::from_be_bytes(response[index * 8..][..8].try_into().unwrap()))
    }

    /// Returns the number of failed file ranges.
    pub(crate) fn failed(&mut self) -> u64 {
        u64::from_be_bytes(self.call(&request(b'Q', HEAD))[24..32].try_into().unwrap())
    }

    /// Polls [`Self::counts`] until `wanted` holds.
    #[track_caller]
    pub(crate) fn await_counts(&mut self, wanted: impl Fn([u64; 3]) -> bool) {
        corelog_harness::wait_until("the connection counts match", || wanted(self.counts()));
    }

    /// Blocks on a read and returns whether the connection was closed.
    pub(crate) fn is_closed(&mut self) -> bool {
        match self.0.read(&mut [0; 1]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

/// Builds a request of `len` bytes: the command, then a fixed pattern.
pub(crate) fn request(command: u8, len: usize) -> Vec<u8> {
    let pattern: Vec<u8> = (0..len.min(65_521)).map(|index| (index * 31 + index / 251) as u8).collect();
    let mut frame = pattern.repeat(len.div_ceil(pattern.len()));
    frame.truncate(len);
    frame[0] = command;
    frame
}

/// The resident memory of this process in bytes.
pub(crate) fn resident_bytes() -> usize {
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap();
    pages.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}
