//! Deterministic in-memory shard driver, minimal so that benchmarks count only the shard's work.
//!
//! Disk operations succeed immediately and store nothing, so all reads must be served from memory. Time advances only
//! on request.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, MemoryBudget};
use corelog_base::io::{Action, DirEntry, Disk, ENOENT, IoError, OpId, Piece, Pieces, Step, StorageTask};
use corelog_base::types::{ConnectionId, Instant, ListenerId, METADATA_SHARD, Now, Principal};
use corelog_metadata::MetadataRecord;
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, recover, start_node};
use corelog_shard::shard::{Event, Shard};
use corelog_storage::{LogStore, Volume};
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Request;

use crate::Result;

/// Kept small for fast startup.
pub(crate) const MEMORY_BYTES: u64 = 64 << 20;
const BLOCK_BYTES: usize = 4096;
pub(crate) const DISK_BYTES: u64 = 1 << 40;

/// Initial clock value.
pub const START: Now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };

/// A single shard without real I/O.
pub struct Broker {
    /// Boxed, because a benchmark moves its broker within the counted region.
    shard: Box<Shard>,
    /// Runs only when the shard sends it a message, which no counted path does.
    control: Machine,
    now: Now,
    actions: Vec<Action>,
    completed: Vec<OpId>,
    /// The preparation of a journal file, which the first commit starts. On a real disk, it outlasts that commit.
    preparation: Option<OpId>,
    replies: Vec<(ConnectionId, Pieces)>,
    connections: u64,
}

impl Broker {
    /// Starts an empty shard with the given broker configs.
    ///
    /// # Panics
    /// If a config is invalid or startup fails.
    #[must_use]
    pub fn start(settings: &[(&str, &str)]) -> Self {
        let mut config = config();
        for (key, value) in settings {
            config.set(key, value).expect("valid config");
        }
        let (mut machines, _) =
            start_node(&mut NullDisk, config, &options()).expect("an empty directory can be started from");
        let control = machines.pop().expect("the control plane comes last");
        let Some(Machine::Shard(shard)) = machines.pop() else { panic!("one shard was asked for") };
        let mut broker = Self {
            shard,
            control,
            now: START,
            actions: Vec::new(),
            completed: Vec::new(),
            preparation: None,
            replies: Vec::new(),
            connections: 0,
        };
        broker.run_control(vec![Event::Tick]);
        broker.serve(vec![Event::FreeSpace { bytes: DISK_BYTES, total_bytes: DISK_BYTES }]);
        broker
    }

    /// Commits metadata records.
    ///
    /// # Panics
    /// If the metadata log rejects them.
    pub fn propose(&mut self, records: &[MetadataRecord]) {
        self.shard.propose(records).expect("the metadata log has room");
        self.serve(vec![Event::Tick]);
    }

    /// Opens a client connection.
    pub fn connect(&mut self) -> ConnectionId {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        self.serve(vec![opened(connection)]);
        connection
    }

    /// Advances the clock. Expired timers fire in the next iteration.
    pub fn advance_ms(&mut self, ms: u64) {
        self.now.monotonic.0 += ms * 1_000;
        self.now.wall_ms += ms as i64;
    }

    /// Calls [`Self::handle_events`], then [`Self::finish`].
    pub fn serve(&mut self, events: Vec<Event>) {
        self.handle_events(events);
        self.finish();
    }

    /// Delivers events without ending the iteration.
    pub fn handle_events(&mut self, events: Vec<Event>) {
        for event in events {
            self.shard.handle(self.now, event, &mut self.actions);
        }
    }

    /// Runs the shard until it is idle, completing writes and collecting responses.
    ///
    /// # Panics
    /// On a fatal shard error or a disk read.
    pub fn finish(&mut self) {
        loop {
            self.shard.poll(self.now, &mut self.actions);
            let responded = self.replies.len();
            let mut messages = 0;
            for action in self.actions.drain(..) {
                match action {
                    Action::Io { op, .. } if op.task() == Some(StorageTask::Preparation) => self.preparation = Some(op),
                    Action::Io { op, steps } => {
                        assert!(
                            !steps.iter().any(|step| matches!(step, Step::Read { .. })),
                            "there is no disk to read"
                        );
                        self.completed.push(op);
                    }
                    Action::Reply { connection, pieces } => self.replies.push((connection, pieces)),
                    Action::Send { .. } => messages += 1,
                    Action::Fatal { message } => panic!("{message}"),
                    _ => {}
                }
            }
            let is_due = self.shard.next_deadline().map(|at| at.0).is_some_and(|at_us| at_us <= self.now.monotonic.0);
            if self.completed.is_empty() && self.replies.len() == responded && !is_due && messages == 0 {
                return;
            }
            if messages > 0 {
                self.send_to_control(messages);
            }
            for op in self.completed.drain(..) {
                self.shard.handle(self.now, Event::Completed { op, result: Ok(Vec::new()) }, &mut self.actions);
            }
            for (connection, _) in &self.replies[responded..] {
                self.shard.handle(self.now, Event::Drained { connection: *connection }, &mut self.actions);
            }
        }
    }

    #[cold]
    fn send_to_control(&mut self, messages: usize) {
        let event = |_| Event::Message { from: METADATA_SHARD, message: self.shard.take_message() };
        let events = (0..messages).map(event).collect();
        self.run_control(events);
    }

    /// Runs the control plane until its writes are complete, and passes its messages to the shard.
    fn run_control(&mut self, mut events: Vec<Event>) {
        let from = self.shard.topology().control_id();
        while !events.is_empty() {
            let mut actions = Vec::new();
            for event in events.drain(..) {
                self.control.handle(self.now, event, &mut actions);
            }
            self.control.poll(self.now, &mut actions);

            for action in actions {
                match action {
                    Action::Io { op, .. } => events.push(Event::Completed { op, result: Ok(Vec::new()) }),
                    Action::Send { .. } => {
                        let message = self.control.take_message();
                        self.shard.handle(self.now, Event::Message { from, message }, &mut self.actions);
                    }
                    Action::Fatal { message } => panic!("{message}"),
                    _ => {}
                }
            }
        }
    }

    /// Takes the collected response frames, including their length prefixes. Also completes the preparation of a journal file.
    pub fn take_replies(&mut self) -> Vec<(ConnectionId, Vec<u8>)> {
        while let Some(op) = self.preparation.take() {
            self.serve(vec![Event::Completed { op, result: Ok(Vec::new()) }]);
        }
        self.replies.drain(..).map(|(connection, pieces)| (connection, concat(pieces))).collect()
    }
}

pub(crate) fn concat(pieces: Pieces) -> Vec<u8> {
    let bytes = |piece: Piece| match piece {
        Piece::Memory(bytes) => bytes,
        Piece::File(_) => panic!("there is no disk to send from"),
    };
    pieces.into_iter().map(bytes).collect::<Vec<_>>().concat()
}

pub(crate) fn opened(connection: ConnectionId) -> Event {
    let client_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000));
    Event::ConnectionOpened { connection, client_addr, listener: ListenerId(0), principal: Principal::Anonymous }
}

/// Creates an empty log store.
#[must_use]
pub fn logs() -> LogStore {
    logs_on(&mut NullDisk, config())
}

/// Creates an empty log store on an empty `disk`.
#[must_use]
pub fn logs_on(disk: &mut impl Disk, config: BrokerConfig) -> LogStore {
    let (mut parts, _) = recover(disk, config, &options()).expect("an empty directory can be started from");
    let (_, mut logs) = parts.logs.pop().expect("one shard was asked for");
    logs.set_free_bytes(Volume { total_bytes: DISK_BYTES, free_bytes: DISK_BYTES }, DISK_BYTES, &mut Vec::new());
    logs
}

pub(crate) fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    config.memory = MemoryBudget::from_total(MEMORY_BYTES);
    config
}

pub(crate) fn options() -> StartOptions {
    StartOptions {
        now: START,
        seed: 7,
        entropy: [9; 32],
        cluster_id: [7; 16],
        directory_id: [8; 16],
        advertised: [("broker.example".to_owned(), 9092)].into(),
        shards: 1,
        accept_loss: false,
        is_joining: false,
        initial_voters: Vec::new(),
        force_new_quorum: false,
    }
}

/// Encodes a request as a frame event; see [`frame`].
#[must_use]
pub fn request_event<'a, R: Request<'a>>(connection: ConnectionId, version: i16, request: &R) -> Event {
    Event::Frame { connection, frame: frame(version, request) }
}

/// Encodes a request without its length prefix.
///
/// # Panics
/// If `version` cannot represent the request.
#[must_use]
pub fn frame<'a, R: Request<'a>>(version: i16, request: &R) -> Bytes {
    let header = RequestHeader {
        request_api_key: R::KEY.key(),
        request_api_version: version,
        correlation_id: 1,
        client_id: Some("counted"),
    };
    let frame = encode_request(&header, request).expect("the request fits its version").concat();
    Bytes::copy_from_slice(&frame[4..])
}

/// Empty disk that discards all writes.
pub(crate) struct NullDisk;

impl Disk for NullDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        match step {
            Step::Open { path, mode, .. } if !mode.create => Err(IoError { step: 0, errno: ENOENT, what: path }),
            Step::Read { len, .. } => Ok(Bytes::from(vec![0; len])),
            _ => Ok(Bytes::new()),
        }
    }

    fn list(&mut self, _path: &str) -> Result<Vec<DirEntry>, IoError> {
        Ok(Vec::new())
    }

    fn block_size(&self) -> usize {
        BLOCK_BYTES
    }
}

#[cfg(test)]
mod tests {
    use corelog_wire::api::find_coordinator::FindCoordinatorRequest;

    use super::*;

    #[test]
    fn responds_after_commit() {
        let mut broker = Broker::start(&[]);
        let connection = broker.connect();
        let request = FindCoordinatorRequest { key: "g", ..Default::default() };
        broker.serve(vec![request_event(connection, 3, &request)]);
        assert_eq!(broker.take_replies().len(), 1);
    }
}
