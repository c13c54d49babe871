//! A broker that a test drives step by step on a simulated disk.
//!
//! Each [`Node::advance`] completes one disk step or delivers one cross-shard message, chosen at random. Messages
//! between two shards stay in order. After each event the shard is polled until it is idle; busy-looping panics.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_base::config::BrokerConfig;
use corelog_base::io::{Action, LogLevel, Mark, Piece};
use corelog_base::store::{StoreRequest, StoreRequestId};
use corelog_base::types::{ConnectionId, ListenerId, METADATA_SHARD, Now, Principal, ShardId};
use corelog_metadata::MetadataRecord;
use corelog_metadata::ids::PartitionIndex;
use corelog_metadata::quorum::ProposeError;
use corelog_shard::node::Machine;
use corelog_shard::recovery::{StartOptions, StartReport, start_node};
use corelog_shard::shard::{Event, Shard, StartError};
use corelog_storage::LogStore;
use corelog_wire::api_key::ApiKey;
use corelog_wire::decoder::Decoder;
use corelog_wire::frame::encode_request;
use corelog_wire::header::{RequestHeader, ResponseHeader};
use corelog_wire::ids::TopicId;
use corelog_wire::message::{Message, Request};

use super::backlogs::Backlogs;
use super::disk::{Advance, FaultDisk};
use super::random::Random;

/// One broker, driven step by step by a test.
pub struct Node {
    /// The shards, and then the control plane.
    machines: Vec<Machine>,
    is_ready: bool,
    /// Messages in flight, by sender and receiver.
    shard_messages: BTreeMap<(ShardId, ShardId), VecDeque<corelog_shard::shard::Message>>,
    /// Interleaves message delivery and disk steps.
    random: Random,
    /// The broker's disk.
    pub disk: FaultDisk,
    /// The current virtual time.
    pub now: Now,
    /// The connections that have passed SASL.
    pub authenticated: Vec<ConnectionId>,
    /// Log output.
    pub messages: Vec<(LogLevel, String)>,
    /// The rare paths that were taken.
    pub marks: Vec<Mark>,
    /// The fatal error, if any. No shard runs after one.
    pub fatal: Option<String>,
    /// The connections that were closed.
    pub closed: Vec<ConnectionId>,
    /// Requests to the object store that await their [`Event::Stored`]. Only a node with one shard may have them.
    pub store_requests: Vec<(StoreRequestId, StoreRequest)>,
    /// Wraps every call into a shard, so that a test can measure it.
    pub call_wrapper: fn(&mut dyn FnMut()),
    /// Consecutive iterations without an action after which a shard counts as busy-looping.
    pub idle_polls_max: usize,
    stopped: BTreeSet<ShardId>,
    replies: BTreeMap<ConnectionId, VecDeque<Vec<u8>>>,
    /// Reusable buffer for shard actions.
    actions: Vec<Action>,
    correlation_id: i32,
    connections: u64,
    max_in_flight: usize,
}

impl Node {
    /// Recovers a single-shard broker from `disk`. On failure, returns the disk with the error.
    #[allow(clippy::result_large_err, reason = "the caller gets its disk back")]
    pub fn start(
        disk: FaultDisk,
        config: &BrokerConfig,
        now: Now,
        accept_loss: bool,
    ) -> Result<(Self, StartReport), (FaultDisk, StartError)> {
        Self::start_with(disk, config, now, accept_loss, 1)
    }

    /// Like [`Self::start`], with the given number of shards.
    #[allow(clippy::result_large_err, reason = "the caller gets its disk back")]
    pub fn start_with(
        mut disk: FaultDisk,
        config: &BrokerConfig,
        now: Now,
        accept_loss: bool,
        shards: u32,
    ) -> Result<(Self, StartReport), (FaultDisk, StartError)> {
        let options = StartOptions {
            now,
            // Copies of a node must not give their objects the same names.
            seed: if config.remote.is_enabled { now.monotonic.0 } else { 7 },
            entropy: [9; 32],
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: [("broker.example".to_owned(), 9092)].into(),
            shards,
            accept_loss,
            is_joining: false,
            initial_voters: Vec::new(),
            force_new_quorum: false,
        };
        // Tests address connections by their original ids.
        let mut config = config.clone();
        config.network.move_requests = 0;
        let (machines, report) = match start_node(&mut disk, config, &options) {
            Ok(started) => started,
            Err(error) => return Err((disk, error)),
        };
        let mut node = Self {
            machines,
            is_ready: false,
            shard_messages: BTreeMap::new(),
            random: Random::new(1),
            disk,
            now,
            authenticated: Vec::new(),
            messages: Vec::new(),
            marks: Vec::new(),
            fatal: None,
            closed: Vec::new(),
            store_requests: Vec::new(),
            call_wrapper: |call| call(),
            idle_polls_max: 20,
            stopped: BTreeSet::new(),
            replies: BTreeMap::new(),
            actions: Vec::new(),
            correlation_id: 0,
            connections: 0,
            max_in_flight: 0,
        };
        node.broadcast(|| Event::FreeSpace { bytes: 1 << 40, total_bytes: 2 << 40 });
        while !node.is_ready && node.advance() {}
        Ok((node, report))
    }

    /// The first shard, which proposes metadata changes.
    pub fn shard(&self) -> &Shard {
        self.machines[0].as_shard().expect("the shards come first")
    }

    /// Returns all shards, ordered by id.
    pub fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.machines.iter().filter_map(Machine::as_shard)
    }

    /// The logs of the shard that owns a partition.
    pub fn logs_of(&self, topic: TopicId, partition: i32) -> &LogStore {
        let assignment = self.shard().metadata().image().partition(topic, PartitionIndex(partition));
        let owner = match assignment {
            Some(assignment) => self.shard().topology().owner(assignment.replicas[0], topic, assignment),
            None => self.shard().topology().initial_owner(topic, partition),
        };
        self.machines[usize::from(owner.0)].as_shard().expect("a shard owns the partition").logs()
    }

    /// Returns the backlogs of all shards.
    pub fn backlogs(&self) -> Backlogs {
        Backlogs::of(self.shards().map(Shard::logs))
    }

    /// Returns the peak number of disk chains in flight.
    pub fn max_in_flight(&self) -> usize {
        self.max_in_flight
    }

    /// Returns true once all shards have stopped.
    pub fn has_stopped(&self) -> bool {
        self.stopped.len() == self.machines.len()
    }

    /// Delivers an event to the shard that owns it, by default the metadata shard, and polls that shard until idle.
    pub fn event(&mut self, event: Event) {
        let to = match &event {
            Event::ConnectionOpened { connection, .. }
            | Event::ConnectionClosed { connection }
            | Event::Drained { connection }
            | Event::Frame { connection, .. } => connection.shard(),
            Event::Completed { op, .. } => ShardId((op.0 >> 48) as u16),
            _ => METADATA_SHARD,
        };
        self.dispatch(to, event);
    }

    /// Delivers an event to every shard.
    fn broadcast(&mut self, event: impl Fn() -> Event) {
        for shard in 0..self.machines.len() as u16 {
            self.dispatch(ShardId(shard), event());
        }
    }

    fn dispatch(&mut self, to: ShardId, event: Event) {
        let mut event = Some(event);
        let mut empty = 0;
        while self.fatal.is_none() && !self.stopped.contains(&to) {
            let mut actions = std::mem::take(&mut self.actions);
            let shard = &mut self.machines[usize::from(to.0)];
            let now = self.now;
            (self.call_wrapper)(&mut || {
                if let Some(event) = event.take() {
                    shard.handle(now, event, &mut actions);
                }
                shard.poll(now, &mut actions);
            });
            empty = if actions.is_empty() { empty + 1 } else { 0 };
            assert!(empty < self.idle_polls_max, "shard is busy-looping");
            let has_jobs = actions.iter().any(|action| matches!(action, Action::Run(_)));
            self.apply_actions(to, &mut actions);
            self.actions = actions;
            let deadline = self.machines[usize::from(to.0)].next_deadline().map(|at| at.0);
            if !has_jobs && deadline.is_none_or(|at_us| at_us > self.now.monotonic.0) {
                break;
            }
        }
    }

    fn apply_actions(&mut self, from: ShardId, actions: &mut Vec<Action>) {
        let mut responded = BTreeSet::new();
        let mut refused = Vec::new();
        for action in actions.drain(..) {
            match action {
                Action::Reply { connection, pieces } => {
                    let bytes = |piece| match piece {
                        Piece::Memory(bytes) => bytes.to_vec(),
                        Piece::File(range) => self.disk.send(&range).expect("range is within the file"),
                    };
                    let frame = pieces.into_iter().map(bytes).collect::<Vec<_>>().concat();
                    let length = i32::from_be_bytes(*frame.first_chunk().expect("a frame begins with its length"));
                    assert_eq!(length as usize, frame.len() - 4, "one whole frame per reply");
                    responded.insert(connection);
                    self.replies.entry(connection).or_default().push_back(frame[4..].to_vec());
                }
                Action::Log { level, message } => self.messages.push((level, message)),
                Action::Io { op, steps } => self.disk.submit(op, steps),
                Action::Fatal { message } => {
                    // Like the reactor, drop the remaining actions.
                    self.fatal = Some(message);
                    return;
                }
                Action::Connect { .. } => panic!("the node has no peers"),
                Action::Ready => self.is_ready = true,
                Action::Run(job) => job.run(),
                Action::Store { id, request } => self.store_requests.push((id, *request)),
                Action::Move { .. } => panic!("moves are disabled"),
                Action::LimitConnections(_)
                | Action::LoadTls(_)
                | Action::AdmitPeers(_)
                | Action::ReleaseOfflineDirs => {}
                Action::Mark(mark) => self.marks.push(mark),
                Action::Verify { connection, .. } => refused.push(connection),
                Action::Authenticated(connection) => self.authenticated.push(connection),
                Action::Stopped => {
                    self.stopped.insert(from);
                }
                Action::Send { to } => {
                    let message = self.machines[usize::from(from.0)].take_message();
                    self.shard_messages.entry((from, to)).or_default().push_back(message);
                }
                Action::PauseInput(_) | Action::ResumeInput(_) => {}
                Action::Close(connection) => self.closed.push(connection),
            }
        }
        // Responses are sent instantly, and verifications fail instantly.
        let refused =
            refused.into_iter().map(|connection| Event::Verified { connection, result: Err("refused".into()) });
        for event in responded.into_iter().map(|connection| Event::Drained { connection }).chain(refused) {
            let mut more = Vec::new();
            self.machines[usize::from(from.0)].handle(self.now, event, &mut more);
            self.apply_actions(from, &mut more);
        }
        self.max_in_flight = self.max_in_flight.max(self.disk.in_flight());
    }

    /// Completes one disk step or delivers one message. Returns false if no progress is possible.
    pub fn advance(&mut self) -> bool {
        if self.fatal.is_some() {
            return false;
        }
        if !self.shard_messages.is_empty()
            && !self.disk.is_off()
            && (self.disk.in_flight() == 0 || self.random.chance(70))
        {
            self.deliver();
            return true;
        }
        match self.disk.advance() {
            Advance::Idle | Advance::PowerOff => return false,
            Advance::Stepped => {}
            Advance::Done(op, result) => self.event(Event::Completed { op, result }),
        }
        true
    }

    /// Delivers messages until none is in flight, without advancing the disk.
    pub fn deliver_messages(&mut self) {
        while !self.shard_messages.is_empty() {
            self.deliver();
        }
    }

    /// Delivers the oldest message of a pair of shards drawn at random.
    fn deliver(&mut self) {
        let at = self.random.below(self.shard_messages.len());
        let entry = self.shard_messages.iter_mut().nth(at).expect("a message is queued");
        let (from, to) = *entry.0;
        let message = entry.1.pop_front().expect("empty queues are removed");
        if entry.1.is_empty() {
            self.shard_messages.remove(&(from, to));
        }
        self.dispatch(to, Event::Message { from, message });
    }

    /// Advances until no progress is possible.
    pub fn run_until_idle(&mut self) {
        let mut steps = 0;
        while self.advance() {
            steps += 1;
            assert!(steps < 200_000, "shard never becomes idle");
        }
    }

    /// Advances the clock and ticks every shard.
    pub fn advance_time_us(&mut self, us: u64) {
        self.now.monotonic.0 += us;
        self.now.wall_ms += (us / 1_000) as i64;
        self.broadcast(|| Event::Tick);
    }

    /// Opens a connection, assigning shards round-robin.
    pub fn connect(&mut self) -> ConnectionId {
        let shard = self.connections % u64::from(self.shard().topology().shard_count);
        self.connections += 1;
        let connection = ConnectionId(shard << 48 | self.connections);
        self.event(Event::ConnectionOpened {
            connection,
            client_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000)),
            listener: ListenerId(0),
            principal: Principal::Anonymous,
        });
        connection
    }

    /// Sends a request.
    pub fn send<'a, R: Request<'a>>(&mut self, connection: ConnectionId, version: i16, request: &R) {
        self.correlation_id += 1;
        let header = RequestHeader {
            request_api_key: R::KEY.key(),
            request_api_version: version,
            correlation_id: self.correlation_id,
            client_id: Some("test"),
        };
        let frame = encode_request(&header, request).expect("the request is well-formed").concat();
        self.event(Event::Frame { connection, frame: Bytes::copy_from_slice(&frame[4..]) });
    }

    /// Takes the next response on `connection`.
    pub fn reply(&mut self, connection: ConnectionId) -> Option<Vec<u8>> {
        self.replies.get_mut(&connection)?.pop_front()
    }

    /// Proposes metadata records, advancing while the metadata log is full.
    pub fn propose(&mut self, records: &[MetadataRecord]) {
        while let Err(error) = self.machines[0].as_shard_mut().expect("the shards come first").propose(records) {
            assert_eq!(error, ProposeError::Overloaded);
            let progressed = self.advance();
            if self.fatal.is_some() {
                return;
            }
            assert!(progressed, "metadata log is full and makes no progress");
        }
        self.event(Event::Tick);
    }

    /// Requests a clean shutdown. Call [`Self::advance`] to complete it.
    pub fn stop(&mut self) {
        self.broadcast(|| Event::Stop);
    }
}

/// Decodes a response body. Panics on malformed or trailing bytes.
pub fn decode<'a, M: Message<'a>>(api: ApiKey, version: i16, reply: &'a [u8]) -> M {
    let mut decoder = Decoder::new(reply);
    ResponseHeader::decode(&mut decoder, api, version).expect("valid response header");
    let message = M::decode(&mut decoder, version).expect("valid response body");
    decoder.finish().expect("no trailing bytes");
    message
}
