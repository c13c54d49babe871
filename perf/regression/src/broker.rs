//! One shard with nobody around it: what is counted in a call of it is the shard's own work.
//!
//! Invariants: every disk step succeeds at once and keeps nothing, so nothing may be read that is not in the shard's
//! memory; the clock stands still unless it is moved; the same calls always do the same.

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_replication::metadata::MetadataRecord;
use corelog_shard::config::{BrokerConfig, MemoryBudget};
use corelog_shard::io::{Action, DirEntry, Disk, ENOENT, Event, IoError, OpId, Piece, Pieces, Step};
use corelog_shard::recovery::{StartOptions, recover, start};
use corelog_shard::shard::Shard;
use corelog_shard::storage::{Logs, Volume};
use corelog_shard::types::{ConnectionId, Now};
use corelog_wire::frame::encode_request;
use corelog_wire::header::RequestHeader;
use corelog_wire::message::Request;

/// Memory of the shard: small, so that a start is short.
const MEMORY_BYTES: u64 = 64 << 20;
const BLOCK_BYTES: usize = 4096;
const DISK_BYTES: u64 = 1 << 40;

/// When everything begins.
pub const START: Now = Now { monotonic_us: 1_000_000, wall_ms: 1_700_000_000_000 };

/// See the module's description.
pub struct Broker {
    shard: Shard,
    now: Now,
    actions: Vec<Action>,
    ended: Vec<OpId>,
    replies: Vec<(ConnectionId, Pieces)>,
    connections: u64,
}

impl Broker {
    /// A shard in an empty data directory. The settings are Kafka's, by name.
    ///
    /// # Panics
    /// It does not start, or knows a setting not.
    #[must_use]
    pub fn start(settings: &[(&str, &str)]) -> Self {
        let mut config = config();
        for (key, value) in settings {
            config.set(key, value).expect("the setting exists and takes the value");
        }
        let (mut shards, _) = start(&mut NoDisk, config, &options()).expect("an empty directory can be started from");
        let shard = shards.pop().expect("one shard was asked for");
        let mut broker =
            Self { shard, now: START, actions: Vec::new(), ended: Vec::new(), replies: Vec::new(), connections: 0 };
        broker.serve(vec![Event::FreeSpace { bytes: DISK_BYTES, total_bytes: DISK_BYTES }]);
        broker
    }

    /// Changes the metadata.
    ///
    /// # Panics
    /// There is more of it than the metadata log takes at once.
    pub fn propose(&mut self, records: &[MetadataRecord]) {
        self.shard.propose(records).expect("the metadata log has room");
        self.serve(vec![Event::Tick]);
    }

    /// A client connects.
    pub fn connect(&mut self) -> ConnectionId {
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        self.serve(vec![Event::ConnectionOpened { connection, peer: SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000)) }]);
        connection
    }

    /// Time passes; what is due then is done with the next events.
    pub fn pass_ms(&mut self, ms: u64) {
        self.now.monotonic_us += ms * 1_000;
        self.now.wall_ms += ms as i64;
    }

    /// [`Self::take_in`] and [`Self::finish`].
    pub fn serve(&mut self, events: Vec<Event>) {
        self.take_in(events);
        self.finish();
    }

    /// Hands over events; what they bring together is for the end of the turn.
    pub fn take_in(&mut self, events: Vec<Event>) {
        for event in events {
            self.shard.handle(self.now, event, &mut self.actions);
        }
    }

    /// Ends the turn and does everything that follows from it: commits are written, answers sent.
    ///
    /// # Panics
    /// The shard gives up, or reads from its disk.
    pub fn finish(&mut self) {
        loop {
            self.shard.end_of_turn(self.now, &mut self.actions);
            let answered = self.replies.len();
            for action in self.actions.drain(..) {
                match action {
                    Action::Io { op, steps } => {
                        assert!(
                            !steps.iter().any(|step| matches!(step, Step::Read { .. })),
                            "there is no disk to read"
                        );
                        self.ended.push(op);
                    }
                    Action::Reply { connection, pieces } => self.replies.push((connection, pieces)),
                    Action::Fatal { message } => panic!("{message}"),
                    _ => {}
                }
            }
            let is_due = self.shard.next_deadline_us().is_some_and(|at_us| at_us <= self.now.monotonic_us);
            if self.ended.is_empty() && self.replies.len() == answered && !is_due {
                return;
            }
            for op in self.ended.drain(..) {
                self.shard.handle(self.now, Event::Completed { op, result: Ok(Vec::new()) }, &mut self.actions);
            }
            for (connection, _) in &self.replies[answered..] {
                self.shard.handle(self.now, Event::Drained { connection: *connection }, &mut self.actions);
            }
        }
    }

    /// The answers so far, with their lengths in front.
    pub fn take_replies(&mut self) -> Vec<(ConnectionId, Vec<u8>)> {
        let bytes = |piece: Piece| match piece {
            Piece::Memory(bytes) => bytes,
            Piece::File(_) => panic!("there is no disk to send from"),
        };
        let frame = |pieces: Pieces| pieces.into_iter().map(bytes).collect::<Vec<_>>().concat();
        self.replies.drain(..).map(|(connection, pieces)| (connection, frame(pieces))).collect()
    }
}

/// The logs of a shard alone, without a partition yet.
///
/// # Panics
/// They cannot be made in an empty data directory.
#[must_use]
pub fn logs() -> Logs {
    let (mut parts, _) = recover(&mut NoDisk, config(), &options()).expect("an empty directory can be started from");
    let (_, mut logs) = parts.logs.pop().expect("one shard was asked for");
    logs.set_free_bytes(Volume { total_bytes: DISK_BYTES, free_bytes: DISK_BYTES }, DISK_BYTES, &mut Vec::new());
    logs
}

fn config() -> BrokerConfig {
    let mut config = BrokerConfig::default();
    config.memory = MemoryBudget::from_total(MEMORY_BYTES);
    config
}

fn options() -> StartOptions {
    StartOptions {
        now: START,
        seed: 7,
        cluster_id: [7; 16],
        directory_id: [8; 16],
        advertised: ("broker.example".to_owned(), 9092),
        shards: 1,
        accept_loss: false,
    }
}

/// A request as it arrives.
///
/// # Panics
/// The request has something that its version has not.
#[must_use]
pub fn arrives<'a, R: Request<'a>>(connection: ConnectionId, version: i16, request: &R) -> Event {
    Event::Frame { connection, frame: frame(version, request) }
}

/// A request's frame without its length.
///
/// # Panics
/// As [`arrives`].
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

/// Takes everything, keeps nothing, has no file that was not just created.
struct NoDisk;

impl Disk for NoDisk {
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
    use super::*;
    use corelog_wire::api::find_coordinator::FindCoordinatorRequest;

    #[test]
    fn a_request_is_answered_when_its_commit_is_written() {
        let mut broker = Broker::start(&[]);
        let connection = broker.connect();
        let request = FindCoordinatorRequest { key: "g", ..Default::default() };
        broker.serve(vec![arrives(connection, 3, &request)]);
        assert_eq!(broker.take_replies().len(), 1);
    }
}
