//! An in-memory broker for unit tests: one or more shards, the control plane, a disk and a manual clock.
//!
//! Disk operations run only when the test calls [`TestBroker::commit`] or a similar method, so tests can observe
//! waiting requests. Connections belong to shard 0 unless numbered with [`on_shard`].

pub(crate) mod pressure;
pub(crate) mod time_lag;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use corelog_base::config::{BrokerConfig, ConnectionBounds};
use corelog_base::io::{
    Action, DirEntry, Disk, EIO, IoError, LogLevel, OpId, OpOwner, Piece, Pieces, Step, Steps, StorageTask,
};
use corelog_base::job::Job;
use corelog_base::store::{StoreRequest, StoreRequestId};
use corelog_base::types::{
    ConnectionId, Instant, ListenerId, METADATA_SHARD, Micros, Now, Principal, Session, ShardId,
};
use corelog_control::metadata::Metadata;
use corelog_metadata::quorum::ProposalId;
use corelog_metadata::{MetadataImage, MetadataRecord, controller};
use corelog_storage::{LogStore, PartitionId};
use corelog_test_disk::{Fault, FaultDisk, StepKind};
use corelog_wire::api::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use corelog_wire::api_key::ApiKey;
use corelog_wire::compression::Compression;
use corelog_wire::decoder::Decoder;
use corelog_wire::frame::encode_request;
use corelog_wire::header::{RequestHeader, ResponseHeader};
use corelog_wire::ids::TopicId;
use corelog_wire::limits::LIGHT_BATCH_BYTES_MAX;
use corelog_wire::message::{Message, Request};
use corelog_wire::record_batch::{BatchBuilder, NewRecord};

use super::KafkaServer;
use crate::node::Machine;
use crate::recovery::{StartOptions, run_chain, start_node};
use crate::shard::{Event, Shard};

/// A shard's store, and the id of one of its logs.
pub(crate) type StoredLog<'a> = (&'a mut LogStore, PartitionId);

pub(crate) const NODE_ID: i32 = 1;
pub(crate) const CLUSTER_ID: &str = "BwcHBwcHBwcHBwcHBwcHBw";

/// Returns a connection number that belongs to `shard`.
pub(crate) fn on_shard(shard: u16, number: u64) -> u64 {
    u64::from(shard) << 48 | number
}

/// Connection number used by [`TestBroker::produce`].
const PRODUCER: u64 = 1_000_000;

/// The result of [`TestBroker::take_work`].
#[derive(Debug)]
pub(crate) struct Work {
    /// Without those from and to the control plane.
    pub(crate) shard_messages: usize,
    pub(crate) examined_partitions: usize,
}

pub(crate) struct TestBroker {
    /// The shards, and then the control plane.
    machines: Vec<Machine>,
    /// Undelivered messages, with sender and receiver.
    in_transit: VecDeque<(ShardId, ShardId, crate::shard::Message)>,
    /// Shards that process no events.
    pub(crate) stalled: BTreeSet<ShardId>,
    /// Messages from the control plane to this shard are held.
    delayed_shard: Option<ShardId>,
    /// Whether messages wait for [`Self::deliver_one`] or [`Self::release_messages`].
    pub(crate) holds_messages: bool,
    shard_messages: usize,
    disk: CountingDisk,
    pub(crate) now: Now,
    /// Log output.
    pub(crate) messages: Vec<(LogLevel, String)>,
    pub(crate) paused: BTreeSet<ConnectionId>,
    pub(crate) closed: BTreeSet<ConnectionId>,
    /// The new id of each connection that has moved.
    pub(crate) moved: BTreeMap<ConnectionId, ConnectionId>,
    replies: BTreeMap<ConnectionId, VecDeque<Vec<u8>>>,
    /// Submitted disk operations that have not run.
    pending_io: VecDeque<(OpId, Steps)>,
    /// While write-back is stalled, its operations.
    stalled_write_back: Option<Vec<(OpId, Steps)>>,
    correlation_id: i32,
    /// The proposals of [`Self::overload_metadata`].
    held_proposals: Vec<ProposalId>,
    stopped: BTreeSet<ShardId>,
    /// Connections that drain only on an explicit [`Self::drain`].
    pub(crate) slow: BTreeSet<ConnectionId>,
    /// Bytes sent with zero-copy.
    pub(crate) spliced_bytes: usize,
    /// Verifications that the test has not completed.
    pub(crate) verifications: Vec<(ConnectionId, corelog_base::io::Verification)>,
    pub(crate) authenticated: BTreeSet<ConnectionId>,
    /// Requests to the object store that the test has not completed.
    pub(crate) store_requests: Vec<(ShardId, StoreRequestId, StoreRequest)>,
    /// Jobs for the worker threads, until [`Self::run_jobs`].
    jobs: Vec<(ShardId, Job)>,
    /// The number of jobs that have run.
    pub(crate) jobs_run: usize,
    /// The latest connection limits.
    pub(crate) bounds: ConnectionBounds,
}

impl TestBroker {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut config = BrokerConfig::default();
        for key in ["corelog.journal.file.bytes", "corelog.metadata.journal.file.bytes"] {
            config.set(key, "1048576").unwrap();
        }
        config.set("corelog.segment.bytes.min", "1").unwrap();
        config.network.move_requests = 0;
        change(&mut config);
        Self::start(empty_disk(), config, 1)
    }

    pub(crate) fn with_shards(shards: u32, change: impl FnOnce(&mut BrokerConfig)) -> Self {
        let mut single = Self::with(change);
        let config = single.config().clone();
        Self::start(empty_disk(), config, shards)
    }

    /// Starts a broker whose metadata journal is large enough for [`Self::overload_metadata`].
    pub(crate) fn with_large_metadata() -> Self {
        Self::with(|config| config.set("corelog.metadata.journal.file.bytes", "8388608").unwrap())
    }

    fn start(disk: FaultDisk, config: BrokerConfig, shards: u32) -> Self {
        let mut disk = CountingDisk { inner: disk, segment_bytes_read: 0, synced_segment_files: 0 };
        let now = Now { monotonic: Instant(1_000_000), wall_ms: 1_700_000_000_000 };
        let options = StartOptions {
            now,
            seed: 7,
            entropy: [9; 32],
            cluster_id: [7; 16],
            directory_id: [8; 16],
            advertised: (9092..)
                .zip(config.listeners.iter())
                .map(|(port, _)| ("broker.example".into(), port))
                .collect(),
            accept_loss: false,
            is_joining: false,
            initial_voters: Vec::new(),
            force_new_quorum: false,
            shards,
        };
        let (machines, report) = start_node(&mut disk, config, &options).unwrap();
        assert_eq!((report.cluster_id.as_str(), report.was_clean), (CLUSTER_ID, true));
        let mut host = Self {
            machines,
            in_transit: VecDeque::new(),
            stalled: BTreeSet::new(),
            delayed_shard: None,
            holds_messages: false,
            shard_messages: 0,
            disk,
            now,
            messages: vec![],
            paused: BTreeSet::new(),
            closed: BTreeSet::new(),
            moved: BTreeMap::new(),
            replies: BTreeMap::new(),
            pending_io: VecDeque::new(),
            stalled_write_back: None,
            correlation_id: 0,
            held_proposals: Vec::new(),
            stopped: BTreeSet::new(),
            slow: BTreeSet::new(),
            spliced_bytes: 0,
            bounds: ConnectionBounds::default(),
            verifications: Vec::new(),
            store_requests: Vec::new(),
            jobs: Vec::new(),
            jobs_run: 0,
            authenticated: BTreeSet::new(),
        };
        host.tick();
        // The node registers before it is ready. The shards' disk operations are left to the test.
        while let Some(at) = host.pending_io.iter().position(|(op, _)| op.shard() == host.control_id()) {
            let (op, steps) = host.pending_io.remove(at).expect("found above");
            let result = run_chain(&mut host.disk, steps);
            host.event(Event::Completed { op, result });
        }
        host.messages.retain(|(level, _)| *level != LogLevel::Info);
        host
    }

    /// Restarts cleanly, dropping all connections. Sealed segments (see [`filler`]) must then be read from disk.
    pub(crate) fn restart(&mut self) {
        let shards = self.shard().topology().shard_count;
        self.restart_with(shards);
    }

    /// Like [`Self::restart`], with a different shard count.
    pub(crate) fn restart_with(&mut self, shards: u32) {
        self.shut_down();
        let config = self.config().clone();
        *self = Self::start(self.disk_after_exit(), config, shards);
    }

    /// Returns a copy of the disk as the next process would find it: with the same contents and no open files.
    pub(crate) fn disk_after_exit(&self) -> FaultDisk {
        self.disk.inner.kill(0)
    }

    /// Runs a clean shutdown to completion.
    pub(crate) fn shut_down(&mut self) {
        self.stop_all();
        self.commit();
        for _ in 0..100 {
            // Shutdown also waits for timers.
            if self.has_stopped() {
                break;
            }
            let Some(at) = self.next_deadline() else { break };
            self.now.monotonic = self.now.monotonic.max(at);
            self.tick();
            self.commit();
        }
        assert!(self.has_stopped(), "shutdown did not finish");
    }

    fn has_stopped(&self) -> bool {
        self.stopped.len() == self.machines.len()
    }

    fn machine_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.machines.len() as u16).map(ShardId)
    }

    fn control_id(&self) -> ShardId {
        self.shard().topology().control_id()
    }

    pub(crate) fn shard_mut(&mut self, index: u16) -> &mut Shard {
        self.machines[usize::from(index)].as_shard_mut().expect("the shards come first")
    }

    fn next_deadline(&self) -> Option<Instant> {
        let running = self.machine_ids().filter(|id| !self.stopped.contains(id) && !self.stalled.contains(id));
        running.filter_map(|id| self.machines[usize::from(id.0)].next_deadline()).min()
    }

    pub(crate) fn open_session(&mut self, id: ConnectionId, session: Session) {
        let now = self.now;
        self.shard_mut(id.shard().0).open_session(now, id, session);
    }

    pub(crate) fn shard(&self) -> &Shard {
        self.machines[0].as_shard().expect("the shards come first")
    }

    pub(crate) fn server(&mut self) -> &mut KafkaServer {
        self.shard_mut(0).parts().0
    }

    pub(crate) fn server_of(&mut self, shard: u16) -> &mut KafkaServer {
        self.shard_mut(shard).parts().0
    }

    pub(crate) fn logs(&mut self) -> &mut LogStore {
        self.shard_mut(0).parts().1
    }

    pub(crate) fn logs_of(&mut self, shard: u16) -> &mut LogStore {
        self.shard_mut(shard).parts().1
    }

    /// Returns a partition's log, for tests that bypass the partition interface.
    pub(crate) fn stored_log(&mut self, shard: u16, topic: TopicId, index: i32) -> StoredLog<'_> {
        let logs = self.logs_of(shard);
        let id = logs.find(topic, index).expect("the shard has the partition");
        (logs, id)
    }

    pub(crate) fn metadata(&mut self) -> &mut Metadata {
        self.shard_mut(0).parts().2
    }

    pub(crate) fn image(&mut self) -> &MetadataImage {
        self.shard_mut(0).parts().2.image()
    }

    pub(crate) fn config(&mut self) -> &mut BrokerConfig {
        self.shard_mut(0).parts().3
    }

    /// Runs one iteration with `event` on the shard it belongs to, then delivers messages.
    pub(crate) fn event(&mut self, event: Event) {
        let shard = match &event {
            Event::ConnectionOpened { connection, .. }
            | Event::ConnectionClosed { connection }
            | Event::Drained { connection }
            | Event::Verified { connection, .. }
            | Event::Frame { connection, .. } => connection.shard(),
            Event::Completed { op, .. } => op.shard(),
            Event::Stop => self.control_id(),
            _ => METADATA_SHARD,
        };
        self.poll_shard(shard, event);
        self.deliver();
    }

    /// Runs one iteration of a shard with `event`.
    pub(crate) fn poll_shard(&mut self, index: ShardId, event: Event) {
        if self.stopped.contains(&index) || self.stalled.contains(&index) {
            return;
        }
        let mut actions = Vec::new();
        let shard = &mut self.machines[usize::from(index.0)];
        shard.handle(self.now, event, &mut actions);
        shard.poll(self.now, &mut actions);
        self.execute_for(index, actions);
    }

    /// Reports processing time to shard 0, for request quotas.
    pub(crate) fn record_elapsed(&mut self, elapsed: Micros) {
        assert!(self.machines[0].measures_time());
        self.machines[0].record_elapsed(self.now, elapsed);
    }

    /// Delivers all messages except those for stalled or delayed shards.
    pub(crate) fn deliver(&mut self) {
        let mut kept = VecDeque::new();
        while let Some((from, to, message)) = self.in_transit.pop_front() {
            let is_held = self.holds_messages || (from == self.control_id() && self.delayed_shard == Some(to));
            let has_successor = self.in_transit.front().is_some_and(|(_, next, _)| *next == to);
            if is_held || self.stalled.contains(&to) {
                kept.push_back((from, to, message));
            } else if to == self.control_id() && has_successor {
                // As in a reactor, proposals that arrive together share an iteration.
                let mut actions = Vec::new();
                self.machines[usize::from(to.0)].handle(self.now, Event::Message { from, message }, &mut actions);
                self.execute_for(to, actions);
            } else {
                self.poll_shard(to, Event::Message { from, message });
            }
        }
        self.in_transit = kept;
    }

    /// Delivers the oldest message between a random pair of shards, if there is any.
    pub(crate) fn deliver_one(&mut self, random: &mut fastrand::Rng) {
        let Some(&(from, to, _)) = random.choice(&self.in_transit) else { return };
        let oldest = self.in_transit.iter().position(|it| (it.0, it.1) == (from, to)).expect("chosen above");
        let (_, _, message) = self.in_transit.remove(oldest).expect("found above");
        self.poll_shard(to, Event::Message { from, message });
    }

    /// Returns the work of all shards since the last call.
    pub(crate) fn take_work(&mut self) -> Work {
        let shards = self.machines.iter_mut().filter_map(Machine::as_shard_mut);
        let examined_partitions = shards.map(|shard| core::mem::take(&mut shard.services().examined_partitions)).sum();
        Work { shard_messages: core::mem::take(&mut self.shard_messages), examined_partitions }
    }

    /// Holds messages from the control plane to `shard`.
    pub(crate) fn delay_metadata_to(&mut self, shard: ShardId) {
        self.delayed_shard = Some(shard);
    }

    /// Delivers the held messages.
    pub(crate) fn release_messages(&mut self) {
        self.delayed_shard = None;
        self.holds_messages = false;
        self.deliver();
    }

    /// Plays the worker threads. Returns whether there was a job.
    pub(crate) fn run_jobs(&mut self) -> bool {
        let before = self.jobs_run;
        for (shard, job) in core::mem::take(&mut self.jobs) {
            job.run();
            self.jobs_run += 1;
            self.poll_shard(shard, Event::Tick);
            self.deliver();
        }
        self.jobs_run > before
    }

    /// Like [`Self::commit`], but also lets the time pass after which the results of jobs are noticed.
    pub(crate) fn finish_jobs(&mut self) {
        self.commit();
        loop {
            let before = self.jobs_run;
            self.advance_ms(1);
            self.commit();
            if self.jobs_run == before {
                return;
            }
        }
    }

    /// Runs one iteration on every shard.
    pub(crate) fn tick(&mut self) {
        for shard in self.machine_ids() {
            self.poll_shard(shard, Event::Tick);
        }
        self.deliver();
    }

    pub(crate) fn execute(&mut self, actions: Vec<Action>) {
        self.execute_for(METADATA_SHARD, actions);
    }

    fn execute_for(&mut self, shard: ShardId, actions: Vec<Action>) {
        let mut responded = BTreeSet::new();
        let mut broken = vec![];
        let mut moved = vec![];
        for action in actions {
            match action {
                Action::Reply { connection, pieces } => {
                    assert!(!self.closed.contains(&connection), "nothing is sent after the close");
                    let frame = match self.send_pieces(pieces) {
                        Some(frame) => frame,
                        None => {
                            broken.push(connection);
                            continue;
                        }
                    };
                    let length = i32::from_be_bytes(*frame.first_chunk().unwrap());
                    assert_eq!(length as usize, frame.len() - 4, "one whole frame per reply");
                    responded.insert(connection);
                    self.replies.entry(connection).or_default().push_back(frame[4..].to_vec());
                }
                Action::PauseInput(connection) => assert!(self.paused.insert(connection), "paused twice"),
                Action::Send { to } => {
                    self.shard_messages += usize::from(![shard, to].contains(&self.control_id()));
                    self.in_transit.push_back((shard, to, self.machines[usize::from(shard.0)].take_message()))
                }
                Action::ResumeInput(connection) => assert!(self.paused.remove(&connection), "resumed while not paused"),
                Action::Close(connection) => assert!(self.closed.insert(connection), "closed twice"),
                Action::Move { connection, to } => {
                    assert!(self.paused.remove(&connection), "moved while not paused");
                    let new = ConnectionId(on_shard(to.0, 1 << 40 | self.moved.len() as u64));
                    self.moved.insert(connection, new);
                    moved.push((new, self.machines[usize::from(shard.0)].take_message()));
                    broken.push(connection);
                }
                // Other brokers exist only in the metadata.
                Action::Connect { .. } => {}
                Action::Ready | Action::AdmitPeers(_) | Action::ReleaseOfflineDirs => {}
                Action::Verify { connection, verification } => self.verifications.push((connection, *verification)),
                Action::Authenticated(connection) => assert!(self.authenticated.insert(connection), "lifted twice"),
                Action::LimitConnections(bounds) => self.bounds = bounds,
                Action::Run(job) => self.jobs.push((shard, job)),
                Action::Store { id, request } => self.store_requests.push((shard, id, *request)),
                Action::LoadTls(_) | Action::Mark(_) => {}
                Action::Log { level, message } => self.messages.push((level, message)),
                Action::Io { op, steps } => match &mut self.stalled_write_back {
                    Some(stalled) if op.owner() == OpOwner::Storage(StorageTask::WriteBack) => {
                        stalled.push((op, steps))
                    }
                    _ => self.pending_io.push_back((op, steps)),
                },
                Action::Stopped => assert!(self.stopped.insert(shard), "stopped twice"),
                Action::Fatal { message } => panic!("{message}"),
            }
        }
        for connection in broken {
            let mut more = Vec::new();
            let origin = &mut self.machines[usize::from(connection.shard().0)];
            origin.handle(self.now, Event::ConnectionClosed { connection }, &mut more);
            self.closed.insert(connection);
            self.execute_for(connection.shard(), more);
        }
        for (connection, state) in moved {
            self.poll_shard(connection.shard(), Event::ConnectionMoved { connection, state });
        }
        for connection in responded {
            if !self.slow.contains(&connection) {
                self.drain(connection);
            }
        }
    }

    /// Reports that all responses on a connection have been sent.
    pub(crate) fn drain(&mut self, connection: ConnectionId) {
        let mut more = Vec::new();
        let origin = &mut self.machines[usize::from(connection.shard().0)];
        origin.handle(self.now, Event::Drained { connection }, &mut more);
        self.execute_for(connection.shard(), more);
    }

    /// Assembles a response. Returns `None` if a file was too short for it.
    fn send_pieces(&mut self, pieces: Pieces) -> Option<Vec<u8>> {
        let mut frame = vec![];
        for piece in pieces {
            match piece {
                Piece::Memory(bytes) => frame.extend_from_slice(&bytes),
                Piece::File(range) => {
                    frame.extend_from_slice(&self.disk.inner.send(&range)?);
                    self.spliced_bytes += range.len;
                }
            }
        }
        Some(frame)
    }

    /// Returns the number of open partition files.
    pub(crate) fn open_segments(&self) -> usize {
        self.disk.inner.open_paths().filter(|path| path.starts_with("topics/")).count()
    }

    /// Returns the bytes read from `.log` files since the last startup.
    pub(crate) fn segment_bytes_read(&self) -> usize {
        self.disk.segment_bytes_read
    }

    /// Returns the number of individual syncs of partition files since the last startup.
    pub(crate) fn synced_segment_files(&self) -> usize {
        self.disk.synced_segment_files
    }

    /// Returns a file's contents.
    pub(crate) fn file(&self, path: &str) -> Vec<u8> {
        self.disk.inner.bytes(path).unwrap_or_else(|| panic!("no file {path}"))
    }

    /// Changes a file's contents without the broker's knowledge.
    pub(crate) fn edit_file(&mut self, path: &str, change: impl FnOnce(&mut Vec<u8>)) {
        self.disk.inner.corrupt(path, change);
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = String> + use<> {
        self.disk.inner.paths().into_iter()
    }

    /// Sends the same batch to partitions `0..partitions`.
    pub(crate) fn send_produce(&mut self, id: ConnectionId, topic: &str, partitions: i32, records: &[u8]) {
        let data: Vec<_> =
            (0..partitions).map(|index| PartitionProduceData { index, records: Some(records) }).collect();
        let topics = [TopicProduceData { name: topic, partition_data: (&data).into(), ..Default::default() }];
        let request =
            ProduceRequest { acks: -1, timeout_ms: 30_000, topic_data: (&topics).into(), ..Default::default() };
        self.send(id, 12, &request);
    }

    /// Like [`Self::send_produce`], on a temporary connection, and waits for the response.
    pub(crate) fn produce(&mut self, topic: &str, partitions: i32, records: &[u8]) {
        let id = self.open(PRODUCER);
        self.send_produce(id, topic, partitions, records);
        self.commit();
        self.reply(id);
        self.disconnect(id);
    }

    /// Runs disk operations and iterations until none remain.
    pub(crate) fn commit(&mut self) {
        loop {
            match self.pending_io.pop_front() {
                Some((op, steps)) => {
                    let result = run_chain(&mut self.disk, steps);
                    self.event(Event::Completed { op, result });
                }
                None if self.has_more() => self.tick(),
                None if self.run_jobs() => {}
                None => break,
            }
        }
    }

    /// Runs the next disk operation. Returns `false` if there is none.
    pub(crate) fn step(&mut self) -> bool {
        let Some((op, steps)) = self.pending_io.pop_front() else { return false };
        let result = run_chain(&mut self.disk, steps);
        self.event(Event::Completed { op, result });
        true
    }

    /// Runs the control plane's next disk operation, or else an iteration. Those of the shards stay pending.
    pub(crate) fn step_control_plane(&mut self) {
        let Some(at) = self.pending_io.iter().position(|(op, _)| op.shard() == self.control_id()) else {
            return self.tick();
        };
        let (op, steps) = self.pending_io.remove(at).expect("found above");
        let result = run_chain(&mut self.disk, steps);
        self.event(Event::Completed { op, result });
    }

    /// Delivers `event` and the completions of all pending disk operations in a single iteration.
    pub(crate) fn commit_with(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.machines[0].handle(self.now, event, &mut actions);
        while let Some((op, steps)) = self.pending_io.pop_front() {
            let result = run_chain(&mut self.disk, steps);
            if op.shard() == METADATA_SHARD {
                self.machines[0].handle(self.now, Event::Completed { op, result }, &mut actions);
            } else {
                self.poll_shard(op.shard(), Event::Completed { op, result });
            }
        }
        while let Some((from, _, message)) = self.in_transit.pop_front_if(|(_, to, _)| *to == METADATA_SHARD) {
            self.machines[0].handle(self.now, Event::Message { from, message }, &mut actions);
        }
        self.machines[0].poll(self.now, &mut actions);
        self.execute(actions);
        self.deliver();
    }

    /// Delivers an event to shard 0 without ending the iteration.
    pub(crate) fn queue(&mut self, event: Event, actions: &mut Vec<Action>) {
        self.machines[0].handle(self.now, event, actions);
    }

    /// Begins shutdown on every shard.
    pub(crate) fn stop_all(&mut self) {
        for shard in self.machine_ids() {
            self.poll_shard(shard, Event::Stop);
        }
        self.deliver();
    }

    /// Whether a shard needs another iteration immediately.
    pub(crate) fn has_more(&self) -> bool {
        self.next_deadline().is_some_and(|at| at <= self.now.monotonic)
    }

    /// Removes all free disk space.
    pub(crate) fn fill_disk(&mut self) {
        self.disk.inner.set_capacity(0);
        self.event(Event::FreeSpace { bytes: 0, total_bytes: 1 << 40 });
    }

    /// Like [`Self::commit`], but all reads fail.
    pub(crate) fn fail_reads(&mut self) {
        self.disk.inner.inject(Fault { on: StepKind::Read, path: String::new(), skip: 0, times: u32::MAX, errno: EIO });
        self.commit();
        self.disk.inner.heal();
    }

    /// Opens a connection.
    pub(crate) fn open(&mut self, number: u64) -> ConnectionId {
        self.open_as(number, Principal::Anonymous)
    }

    /// Opens a connection that has authenticated with a certificate.
    pub(crate) fn open_as(&mut self, number: u64, principal: Principal) -> ConnectionId {
        let connection = ConnectionId(number);
        self.closed.remove(&connection);
        self.event(Event::ConnectionOpened {
            connection,
            client_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000)),
            listener: ListenerId(0),
            principal,
        });
        connection
    }

    /// Closes a connection from the client side.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.event(Event::ConnectionClosed { connection });
        self.paused.remove(&connection);
    }

    /// Sends bytes as one frame.
    pub(crate) fn send_bytes(&mut self, connection: ConnectionId, frame: Vec<u8>) {
        self.event(Event::Frame { connection, frame: Bytes::from(frame) });
    }

    /// Sends a request and returns its correlation id.
    pub(crate) fn send<'a, R: Request<'a>>(&mut self, id: ConnectionId, version: i16, request: &R) -> i32 {
        self.correlation_id += 1;
        let frame = self.frame(version, request);
        self.send_bytes(id, frame);
        self.correlation_id
    }

    /// Encodes a request frame without its length prefix.
    pub(crate) fn frame<'a, R: Request<'a>>(&self, version: i16, request: &R) -> Vec<u8> {
        let header = RequestHeader {
            request_api_key: R::KEY.key(),
            request_api_version: version,
            correlation_id: self.correlation_id,
            client_id: Some("test"),
        };
        encode_request(&header, request).unwrap().concat()[4..].to_vec()
    }

    pub(crate) fn has_reply(&self, id: ConnectionId) -> bool {
        self.replies.get(&id).is_some_and(|replies| !replies.is_empty())
    }

    /// The next reply on a connection, in order; `None` if there is none yet.
    pub(crate) fn try_reply(&mut self, id: ConnectionId) -> Option<Vec<u8>> {
        self.replies.get_mut(&id)?.pop_front()
    }

    /// The next reply on a connection.
    pub(crate) fn reply(&mut self, id: ConnectionId) -> Vec<u8> {
        self.try_reply(id).unwrap_or_else(|| panic!("no reply, but {:?}", self.messages))
    }

    /// Sends a request and returns its immediate response.
    pub(crate) fn round_trip<'a, R: Request<'a>>(&mut self, id: ConnectionId, version: i16, request: &R) -> Vec<u8> {
        let correlation_id = self.send(id, version, request);
        let reply = self.reply(id);
        assert_eq!(i32::from_be_bytes(*reply.first_chunk().unwrap()), correlation_id);
        reply
    }

    /// Advances both clocks and runs an iteration.
    pub(crate) fn advance_ms(&mut self, ms: u64) {
        self.now.monotonic += Micros::from_millis(ms);
        self.now.wall_ms += ms as i64;
        self.tick();
    }

    /// Commits and applies all proposals. Returns the number of metadata log entries applied.
    pub(crate) fn apply_metadata(&mut self) -> u64 {
        for id in core::mem::take(&mut self.held_proposals) {
            self.metadata().handle_decided(id, None);
        }
        let before = self.image().offset().0;
        self.commit();
        self.image().offset().0 - before
    }

    /// Proposes metadata records directly, bypassing the server.
    pub(crate) fn propose(&mut self, records: &[MetadataRecord]) {
        self.metadata().propose(records).unwrap();
        self.tick();
    }

    /// Proposes records until the shard rejects more. They stay in flight until [`Self::apply_metadata`] discards them.
    pub(crate) fn overload_metadata(&mut self) {
        let value = Some("x".repeat(30_000));
        let record = |index| MetadataRecord::BrokerConfig { key: alloc::format!("key{index}"), value: value.clone() };
        let records: Vec<_> = (0..30).map(record).collect();
        while self.metadata().propose(&records).is_ok() {}
        let small = [MetadataRecord::BrokerConfig { key: "k".to_string(), value: None }];
        while self.metadata().propose(&small).is_ok() {}
        let requests = self.metadata().take_requests();
        self.held_proposals.extend(requests.into_iter().map(|(id, _)| id));
    }

    /// Creates a topic directly. Topic ids are `[1; 16]`, `[2; 16]` and so on.
    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> TopicId {
        let configs = configs.iter().map(|(key, value)| (*key, Some(*value))).collect();
        let topic = controller::NewTopic {
            name,
            num_partitions: partitions,
            replication_factor: 1,
            configs,
            ..Default::default()
        };
        let defaults =
            controller::TopicDefaults { num_partitions: 1, replication_factor: 1, partitions_max: 1_000_000 };
        let next = self.image().topics().len() as u8 + 1;
        let next_topic_id = &mut || TopicId([next; 16]);
        let created = controller::create_topics(self.image(), &[topic], &defaults, next_topic_id, &|_| Ok(()), false);
        let created = created.into_iter().next().unwrap().outcome.unwrap();
        self.propose(&created.records);
        self.apply_metadata();
        created.topic_id
    }

    pub(crate) fn delete_topic(&mut self, name: &str) {
        let records = controller::delete_topic(self.image(), controller::TopicRef::Name(name)).unwrap();
        self.propose(&records);
        self.apply_metadata();
    }

    pub(crate) fn partition(&mut self, topic: TopicId, index: i32) -> PartitionId {
        self.logs().find(topic, index).unwrap()
    }

    /// Removes a partition from the shard, as if another node led it.
    pub(crate) fn lose_partition(&mut self, topic: TopicId, index: i32) {
        let partition = self.partition(topic, index);
        let mut actions = vec![];
        self.logs().remove(partition, &mut actions);
        self.execute(actions);
        self.tick();
    }
}

/// Returns an empty disk without faults.
pub(crate) fn empty_disk() -> FaultDisk {
    let mut disk = FaultDisk::new(4096, 0);
    disk.disable_stale_pages();
    disk
}

/// The disk of one broker process, with counts of its accesses to partition files.
struct CountingDisk {
    inner: FaultDisk,
    segment_bytes_read: usize,
    synced_segment_files: usize,
}

impl Disk for CountingDisk {
    fn run(&mut self, step: Step) -> Result<Bytes, IoError> {
        match step {
            Step::Read { file, len, .. } if self.inner.path_of(file).ends_with(".log") => {
                self.segment_bytes_read += len;
            }
            Step::Sync { file } if self.inner.path_of(file).starts_with("topics/") => self.synced_segment_files += 1,
            _ => {}
        }
        self.inner.run(step)
    }

    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError> {
        self.inner.list(path)
    }

    fn block_size(&self) -> usize {
        self.inner.block_size()
    }
}

/// Decodes a response including its header, and asserts that no bytes remain.
pub(crate) fn decode<'a, M: Message<'a>>(api: ApiKey, version: i16, reply: &'a [u8]) -> M {
    let mut decoder = Decoder::new(reply);
    ResponseHeader::decode(&mut decoder, api, version).unwrap();
    let message = M::decode(&mut decoder, version).unwrap();
    decoder.finish().unwrap();
    message
}

/// A topic config under which [`filler`] rolls a new segment.
pub(crate) const SMALL_SEGMENTS: (&str, &str) = ("segment.bytes", "5100");

/// Returns a value that fits only into an empty segment under [`SMALL_SEGMENTS`].
pub(crate) fn filler() -> String {
    "x".repeat(5_000)
}

/// A batch of records with these values, a millisecond apart.
pub(crate) fn batch(values: &[&str]) -> Vec<u8> {
    batch_at(1_700_000_000_000, values)
}

/// A batch whose first record has this timestamp.
pub(crate) fn batch_at(timestamp: i64, values: &[&str]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for (index, value) in values.iter().enumerate() {
        builder.append(&NewRecord {
            timestamp: timestamp + index as i64,
            key: None,
            value: Some(value.as_bytes()),
            headers: &[],
        });
    }
    builder.build()
}

/// Returns a small zstd batch that is not light. Its three records have these keys, and the timestamps from `timestamp` on.
pub(crate) fn heavy_batch(timestamp: i64, keys: [&str; 3]) -> Vec<u8> {
    let mut builder = BatchBuilder::new().compression(Compression::Zstd, None);
    let padding = vec![0; LIGHT_BATCH_BYTES_MAX / 2];
    for (timestamp, key) in (timestamp..).zip(keys) {
        let key = Some(key.as_bytes());
        builder.append(&NewRecord { timestamp, key, value: key, headers: &[(b"padding", Some(&padding))] });
    }
    builder.build()
}
