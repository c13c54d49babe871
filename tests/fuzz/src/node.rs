//! The shards of a node on a disk in memory: what they ask for is done at once, in the order in which they ask.
//!
//! Invariants: whatever stands on the disk, a node starts or says why not; whatever clients send, it goes on, and comes to
//! rest in between.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_shard::config::{BrokerConfig, MemoryBudget};
use corelog_shard::io::{Action, Event};
use corelog_shard::recovery::{StartOptions, run_chain, start};
use corelog_shard::shard::Shard;
use corelog_shard::types::{ConnectionId, Now, ShardId};
use corelog_wire::api::fetch::{FetchPartition, FetchRequest, FetchTopic};
use corelog_wire::api::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Request;

use crate::disk::MemoryDisk;

/// Shortly after the files in `tests/formats` were written.
const NOW: Now = Now { monotonic_us: 1_000_000, wall_ms: 1_700_000_000_100 };

/// Events that follow from one from outside, at most.
const EVENTS_MAX: usize = 20_000;

/// A node that runs.
pub struct Node {
    shards: Vec<Shard>,
    disk: MemoryDisk,
    now: Now,
    events: VecDeque<(ShardId, Event)>,
    connections: u64,
    correlation_id: i32,
    /// Whether a shard has given up: nobody is asked any more then.
    is_over: bool,
    /// The shards that have stopped.
    stopped: Vec<ShardId>,
}

/// The configuration with which the directories in `tests/formats` were written.
pub fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    for (key, value) in [
        ("corelog.segment.bytes.min", "4096"),
        ("message.max.bytes", "8192"),
        ("corelog.journal.file.bytes", "32768"),
        ("corelog.journal.files.max", "4"),
        ("corelog.metadata.journal.file.bytes", "16384"),
        ("log.retention.check.interval.ms", "1000"),
    ] {
        config.set(key, value).expect("the key is known");
    }
    config.validate().expect("the settings fit together");
    config.memory = MemoryBudget::from_total(1 << 20);
    config
}

impl Node {
    /// Starts; `None` where that is refused, which must be said in words.
    pub fn start(mut disk: MemoryDisk, config: BrokerConfig, shards: u32, accept_loss: bool) -> Option<Self> {
        let options = StartOptions {
            now: NOW,
            seed: 7,
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: ("broker.example".to_owned(), 9092),
            shards,
            accept_loss,
        };
        let shards = match start(&mut disk, config, &options) {
            Ok((shards, _)) => shards,
            Err(error) => {
                assert!(!error.message.is_empty(), "a refusal without a word");
                return None;
            }
        };
        let mut node = Self {
            shards,
            disk,
            now: NOW,
            events: VecDeque::new(),
            connections: 0,
            correlation_id: 0,
            stopped: Vec::new(),
            is_over: false,
        };
        node.everywhere(|| Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
        Some(node)
    }

    /// The same event for every shard, and what follows from it.
    fn everywhere(&mut self, event: impl Fn() -> Event) {
        let shards = 0..self.shards.len() as u16;
        self.events.extend(shards.map(|shard| (ShardId(shard), event())));
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..EVENTS_MAX {
            let Some((to, event)) = self.events.pop_front() else { return };
            if self.is_over || self.stopped.contains(&to) {
                continue;
            }
            let shard = &mut self.shards[usize::from(to.0)];
            let mut actions = Vec::new();
            shard.handle(self.now, event, &mut actions);
            shard.end_of_turn(self.now, &mut actions);
            let is_due = shard.next_deadline_us().is_some_and(|at_us| at_us <= self.now.monotonic_us);
            self.act(to, actions);
            if is_due {
                self.events.push_back((to, Event::Tick));
            }
        }
        panic!("the node does not come to rest: {:?} come next", self.events);
    }

    fn act(&mut self, from: ShardId, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Io { op, steps } => {
                    let result = run_chain(&mut self.disk, steps);
                    self.events.push_back((from, Event::Completed { op, result }));
                }
                Action::Reply { connection, .. } => self.events.push_back((from, Event::Drained { connection })),
                Action::Send { to, message } => self.events.push_back((to, Event::Message { from, message })),
                Action::Fatal { message } => {
                    assert!(!message.is_empty(), "an end without a word");
                    self.is_over = true;
                }
                Action::Close(connection) => self.events.push_back((from, Event::ConnectionClosed { connection })),
                Action::PauseInput(_) | Action::ResumeInput(_) | Action::LimitConnections(_) | Action::Log { .. } => {}
                Action::Stopped => self.stopped.push(from),
            }
        }
    }

    /// Time passes.
    pub fn pass_us(&mut self, us: u64) {
        self.now.monotonic_us += us;
        self.now.wall_ms += (us / 1_000) as i64;
        self.everywhere(|| Event::Tick);
    }

    /// A new connection, to each shard in turn.
    pub fn connect(&mut self) -> ConnectionId {
        let shard = self.connections % self.shards.len() as u64;
        self.connections += 1;
        let connection = ConnectionId(shard << 48 | self.connections);
        let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000));
        self.events.push_back((connection.shard(), Event::ConnectionOpened { connection, peer }));
        self.settle();
        connection
    }

    /// Bytes that somebody sent as a frame, without its length.
    pub fn frame(&mut self, connection: ConnectionId, frame: Bytes) {
        self.events.push_back((connection.shard(), Event::Frame { connection, frame }));
        self.settle();
    }

    fn ask<'a, R: Request<'a>>(&mut self, connection: ConnectionId, version: i16, request: &R) {
        self.correlation_id += 1;
        let header = RequestHeader {
            request_api_key: R::KEY.key(),
            request_api_version: version,
            correlation_id: self.correlation_id,
            client_id: None,
        };
        let frame = encode_request(&header, request).expect("the request fits its version").concat();
        self.frame(connection, Bytes::copy_from_slice(&frame[4..]));
    }

    /// Reads every partition from its beginning and looks for a timestamp, so that segments and indexes are used, then gives
    /// the node time to repair them.
    pub fn read_all(&mut self) {
        let connection = self.connect();
        let image = self.shards[0].metadata().image();
        let topics: Vec<_> =
            image.topics().map(|topic| (topic.name().to_owned(), topic.partitions().len() as i32)).collect();
        for (name, partitions) in topics {
            for partition in 0..partitions.min(4) {
                for timestamp in [-2, 1_700_000_000_005] {
                    let wanted = [ListOffsetsPartition { partition_index: partition, timestamp, ..Default::default() }];
                    let topics = [ListOffsetsTopic { name: &name, partitions: (&wanted).into() }];
                    let request = ListOffsetsRequest { topics: (&topics).into(), ..Default::default() };
                    self.ask(connection, 5, &request);
                }
                for fetch_offset in [0, 7, 25, 33, 38] {
                    let wanted =
                        [FetchPartition { partition, fetch_offset, partition_max_bytes: 20_000, ..Default::default() }];
                    let topics = [FetchTopic { topic: &name, partitions: (&wanted).into(), ..Default::default() }];
                    let request = FetchRequest { max_bytes: 20_000, topics: (&topics).into(), ..Default::default() };
                    self.ask(connection, 11, &request);
                }
            }
        }
        self.pass_us(2_000_000);
    }

    /// Stops it; everything is written back.
    pub fn stop(&mut self) {
        self.everywhere(|| Event::Stop);
        self.pass_us(10_000_000);
    }
}
