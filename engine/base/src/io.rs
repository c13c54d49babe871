//! The sans-I/O interface of a shard: input events, output actions and file operations.
//!
//! The same [`Step`]s run on the reactor's I/O backend, synchronously during recovery, and on the simulated disk. Their
//! semantics are specified here. Operations complete in any order, so the shard sequences dependent ones itself.

use alloc::boxed::Box;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use corelog_metadata::ids::BrokerId;
use corelog_metadata::{Acls, Credentials};
use corelog_wire::encoder::Segments;
use corelog_wire::sasl::SecretBytes;
use corelog_wire::sasl::scram::ScramHash;
use smallvec::SmallVec;

use crate::config::{ConnectionBounds, Endpoint, TlsSettings};
use crate::job::{Job, JobHandle};
use crate::store::{StoreRequest, StoreRequestId, StoreResult};
pub use crate::types::{ConnectId, PeerIdentity, PeerTarget};
use crate::types::{ConnectionId, ListenerId, Principal, RequestId, ShardId};

/// The oldest version of the inter-node protocol that this build supports: that of the previous release.
pub const PEER_VERSION_MIN: u16 = 4;
/// The newest version of the inter-node protocol that this build supports.
///
/// Version 5 adds the elections that compare logs, typed metadata, and the messages that drain a leader.
pub const PEER_VERSION_MAX: u16 = 5;

/// Non-durable writes are submitted in pieces of this size; see [`Step::Write`].
pub const WRITE_PIECE_BYTES: u64 = 1 << 20;

/// Identifies an asynchronous file operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u64);

impl OpId {
    /// Packs the shard (16 bits), a wrapping sequence number (44 bits) and the owner (4 bits).
    #[inline]
    pub fn new(shard: ShardId, sequence: u64, owner: OpOwner) -> Self {
        Self(u64::from(shard.0) << 48 | (sequence & ((1 << 44) - 1)) << 4 | owner.tag())
    }

    /// Returns the component that handles the completion.
    #[inline]
    pub fn owner(self) -> OpOwner {
        OpOwner::BY_TAG[(self.0 & 0xf) as usize]
    }

    /// Returns the task that started the operation, if it is the log store's. Accepts any id.
    #[inline]
    pub fn task(self) -> Option<StorageTask> {
        match OpOwner::BY_TAG.get((self.0 & 0xf) as usize)? {
            OpOwner::Storage(task) => Some(*task),
            OpOwner::Metadata | OpOwner::Superblock => None,
        }
    }

    /// Returns the shard that started the operation.
    #[inline]
    pub fn shard(self) -> ShardId {
        ShardId((self.0 >> 48) as u16)
    }
}

/// The component of a shard that started an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpOwner {
    /// A task of the log store.
    Storage(StorageTask),
    /// The metadata log.
    Metadata,
    /// The superblock or, in the control plane, a marker file in the data directory.
    Superblock,
}

/// The task of the log store that started an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageTask {
    /// Journal commits, and the retirement of journal files.
    Journal,
    /// Allocating a journal file.
    Preparation,
    /// Writing the tail cache to segments, and checkpoints.
    WriteBack,
    /// Reads from segment files.
    Read,
    /// Log compaction.
    Compaction,
    /// Rebuilding the index files of a segment.
    IndexRepair,
    /// Deleting the files of segments and partitions.
    Removal,
    /// Removing the end of a log.
    Truncation,
    /// Background verification of stored data.
    Scrub,
    /// Closing files; the result is ignored.
    Close,
    /// Copying the backlog from the journal to segments.
    Backlog,
    /// Moving a replica to another log directory.
    Move,
}

impl OpOwner {
    /// The inverse of [`Self::tag`].
    pub(crate) const BY_TAG: [Self; 14] = [
        Self::Storage(StorageTask::Journal),
        Self::Storage(StorageTask::Preparation),
        Self::Storage(StorageTask::WriteBack),
        Self::Storage(StorageTask::Read),
        Self::Storage(StorageTask::Compaction),
        Self::Storage(StorageTask::IndexRepair),
        Self::Storage(StorageTask::Removal),
        Self::Storage(StorageTask::Truncation),
        Self::Storage(StorageTask::Scrub),
        Self::Storage(StorageTask::Close),
        Self::Storage(StorageTask::Backlog),
        Self::Storage(StorageTask::Move),
        Self::Metadata,
        Self::Superblock,
    ];

    /// Returns the 4-bit number that represents the owner in an id.
    #[inline]
    pub(crate) const fn tag(self) -> u64 {
        match self {
            Self::Metadata => 12,
            Self::Superblock => 13,
            Self::Storage(task) => task as u64,
        }
    }
}

/// The data of an operation's `Read` steps, in order, or its first error.
pub type IoResult = Result<Vec<Bytes>, IoError>;

/// Identifies an open file. Allocated by the shard and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileId(pub u64);

impl FileId {
    /// Returns the shard that owns the file.
    #[inline]
    pub fn shard(self) -> ShardId {
        ShardId((self.0 >> 48) as u16)
    }
}

/// The destination of an [`Action::Connect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The expected node; `None` for a seed. The attempt is rejected if another node responds.
    pub node: Option<BrokerId>,
    /// One of the node's listeners.
    pub endpoint: Endpoint,
    /// Whether that is its inter-broker listener, and not its peer or controller listener.
    pub is_inter_broker: bool,
    /// The state machine to connect to.
    pub target: PeerTarget,
}

/// The reason why an [`Action::Connect`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The host responded, but nothing listens on the port: the process is gone.
    #[error("connection refused")]
    Refused,
    /// The name did not resolve, the attempt timed out, or the node is not serving yet.
    #[error("unreachable")]
    Unreachable,
    /// The handshake failed for the given reason. A connection from a node to itself is also rejected.
    #[error("{0}")]
    Rejected(String),
}

/// The metadata with which other nodes are authenticated and authorized.
#[derive(Debug, Default)]
pub struct PeerAccess {
    /// The SCRAM users.
    pub credentials: Credentials,
    /// `None` until the node is ready, because it may lack a denial before that.
    pub acls: Option<Acls>,
    /// The names of all brokers' inter-broker listeners. There are several while that setting is being changed.
    pub inter_broker_listeners: BTreeSet<String>,
}

/// New settings for the TLS listeners.
#[derive(Debug)]
pub struct TlsUpdate {
    /// Every TLS listener, as from [`TlsSettings::all`](crate::config::TlsSettings::all).
    pub listeners: Vec<TlsSettings>,
    /// If present, the settings are only validated, and [`Event::TlsChecked`] follows.
    pub check: Option<TlsCheckId>,
}

/// Identifies the request that waits for an [`Event::TlsChecked`].
#[derive(Clone, Copy, Debug)]
pub struct TlsCheckId(pub RequestId);

/// A step of a SASL authentication that is too slow for a shard.
#[derive(Debug)]
pub enum Verification {
    /// Computes [`ScramHash::salt_password`].
    #[expect(missing_docs, reason = "the fields are the function's parameters")]
    SaltPassword { hash: ScramHash, password: SecretBytes, salt: Vec<u8>, iterations: u32 },
    /// Checks a token's signature, issuer and audience.
    Jwt {
        /// The listener whose OAuth settings apply.
        listener: ListenerId,
        /// The token, as the client sent it.
        token: SecretBytes,
    },
    /// Checks the initial token of a GSSAPI exchange.
    KerberosTicket {
        /// The listener whose keytab and rules apply.
        listener: ListenerId,
        /// The token, as the client sent it.
        token: SecretBytes,
    },
    /// Checks a later token of a GSSAPI exchange.
    KerberosWrap {
        /// The listener that accepted the ticket.
        listener: ListenerId,
        /// [`KerberosContext::exported`].
        context: SecretBytes,
        /// The token, as the client sent it.
        token: SecretBytes,
    },
}

/// The result of a [`Verification`].
#[derive(Debug)]
pub enum Verified {
    /// The salted password.
    SaltedPassword(SecretBytes),
    /// The token is authentic.
    Claims(Claims),
    /// The ticket is authentic and was not used with this token before.
    KerberosContext(KerberosContext),
    /// The message in an authentic wrap token.
    Unwrapped(Vec<u8>),
}

/// Kafka's offer in a GSSAPI exchange: no security layer, and a buffer of 64 KiB (RFC 4752, section 3.3).
pub const GSSAPI_OFFER: [u8; 4] = [1, 1, 0, 0];

/// A security context with a client that has a valid Kerberos ticket.
#[derive(Debug)]
pub struct KerberosContext {
    /// The client, such as `alice@EXAMPLE.COM`.
    pub principal: String,
    /// The result of `sasl.kerberos.principal.to.local.rules`, if there is one.
    pub user: Option<String>,
    /// The token that authenticates the broker. Empty unless the client asked for it.
    pub reply: Vec<u8>,
    /// [`GSSAPI_OFFER`] in a wrap token.
    pub offer: Vec<u8>,
    /// The state of the library, including the session key.
    pub exported: SecretBytes,
}

/// The claims of an authentic bearer token. Times are Unix times in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The user name.
    pub subject: String,
    /// `nbf`, or `i64::MIN`.
    pub not_before_ms: i64,
    /// `exp`.
    pub expiry_ms: i64,
}

/// An input to the shard.
#[derive(Debug)]
pub enum Event<M> {
    /// A client connected.
    ConnectionOpened {
        /// The new connection.
        connection: ConnectionId,
        /// The client's address, for logs.
        client_addr: SocketAddr,
        /// The listener that accepted the connection.
        listener: ListenerId,
        /// The identity in the client's TLS certificate, or else anonymous.
        principal: Principal,
    },
    /// A client connection arrived after an [`Action::Move`]. Its input is not paused.
    ConnectionMoved {
        /// The connection's new id.
        connection: ConnectionId,
        /// The payload of the action.
        state: M,
    },
    /// The connection was closed by the client, by an error or by [`Action::Close`], or it has moved. This is its last
    /// event.
    ConnectionClosed {
        /// The connection that ended.
        connection: ConnectionId,
    },
    /// All queued responses of the connection have been sent and their memory released.
    Drained {
        /// The connection.
        connection: ConnectionId,
    },
    /// A complete request frame, without its length prefix.
    Frame {
        /// The connection it arrived on.
        connection: ConnectionId,
        /// The request header and body.
        frame: Bytes,
    },
    /// An [`Action::Verify`] completed. The connection may have closed in the meantime.
    Verified {
        /// The connection that is authenticating.
        connection: ConnectionId,
        /// The result, or the reason for refusing the client.
        result: Result<Box<Verified>, String>,
    },
    /// A connection to or from another node completed its handshake.
    ///
    /// Send with [`Action::Reply`] and close with [`Action::Close`]; [`Event::Drained`] is delivered as for clients.
    /// Peer connections cannot be paused, and do not count against the clients' connection limits and frame memory.
    PeerConnected {
        /// The new connection.
        connection: ConnectionId,
        /// The [`Action::Connect`] that opened it; `None` if the other node did.
        attempt: Option<ConnectId>,
        /// The other node.
        peer: PeerIdentity,
    },
    /// An [`Action::Connect`] failed.
    ConnectFailed {
        /// The attempt.
        attempt: ConnectId,
        /// The reason.
        error: ConnectError,
    },
    /// A complete frame from another node, without its length prefix.
    PeerFrame {
        /// The connection it arrived on.
        connection: ConnectionId,
        /// The payload, not empty.
        frame: Bytes,
    },
    /// A peer connection was closed by the other node, by an error or by [`Action::Close`]. This is its last event.
    PeerClosed {
        /// The connection that ended.
        connection: ConnectionId,
    },
    /// A message that another shard of this node sent with [`Action::Send`].
    Message {
        /// The sending shard.
        from: ShardId,
        /// The payload.
        message: M,
    },
    /// An [`Action::Io`] completed.
    Completed {
        /// The operation.
        op: OpId,
        /// The data of its `Read` steps in order, or the first error. Steps after an error are not run.
        result: Result<Vec<Bytes>, IoError>,
    },
    /// An [`Action::Store`] completed.
    Stored {
        /// The request.
        id: StoreRequestId,
        /// Its result.
        result: Box<StoreResult>,
    },
    /// A measurement of the log directory with the least free space, sent at startup and then every second.
    FreeSpace {
        /// Free bytes.
        bytes: u64,
        /// Bytes of the whole file system.
        total_bytes: u64,
    },
    /// The stores of an [`Action::LoadTls`] were validated.
    TlsChecked {
        /// The id from the action.
        check: TlsCheckId,
        /// The error message for the client, if they are unusable.
        result: Result<(), String>,
    },
    /// The free and total bytes of each log directory, by number. Follows [`Event::FreeSpace`] if there are several.
    LogDirSpace(Vec<(u64, u64)>),
    /// For the control plane: a test of the log directory with this number has begun, or the last one has ended.
    LogDirTest(Option<u8>),
    /// Time has passed, possibly up to the shard's next deadline.
    Tick,
    /// Requests a graceful shutdown, which ends with [`Action::Stopped`].
    Stop,
}

impl<M> Event<M> {
    /// Converts the message that the event carries, if any.
    #[inline]
    pub fn map_message<N>(self, convert: impl FnOnce(M) -> N) -> Event<N> {
        match self {
            Self::Message { from, message } => Event::Message { from, message: convert(message) },
            Self::ConnectionMoved { connection, state } => Event::ConnectionMoved { connection, state: convert(state) },
            Self::ConnectionOpened { connection, client_addr, listener, principal } => {
                Event::ConnectionOpened { connection, client_addr, listener, principal }
            }
            Self::ConnectionClosed { connection } => Event::ConnectionClosed { connection },
            Self::Drained { connection } => Event::Drained { connection },
            Self::Frame { connection, frame } => Event::Frame { connection, frame },
            Self::Verified { connection, result } => Event::Verified { connection, result },
            Self::PeerConnected { connection, attempt, peer } => Event::PeerConnected { connection, attempt, peer },
            Self::ConnectFailed { attempt, error } => Event::ConnectFailed { attempt, error },
            Self::PeerFrame { connection, frame } => Event::PeerFrame { connection, frame },
            Self::PeerClosed { connection } => Event::PeerClosed { connection },
            Self::Completed { op, result } => Event::Completed { op, result },
            Self::Stored { id, result } => Event::Stored { id, result },
            Self::FreeSpace { bytes, total_bytes } => Event::FreeSpace { bytes, total_bytes },
            Self::TlsChecked { check, result } => Event::TlsChecked { check, result },
            Self::LogDirSpace(space) => Event::LogDirSpace(space),
            Self::LogDirTest(number) => Event::LogDirTest(number),
            Self::Tick => Event::Tick,
            Self::Stop => Event::Stop,
        }
    }
}

/// The payloads of pending [`Action::Send`]s and [`Action::Move`]s. Kept apart so that [`Action`] does not depend on their type.
#[derive(Debug)]
pub struct Outbox<M>(VecDeque<M>);

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<M> Outbox<M> {
    /// Sends a message to another state machine of the node.
    #[inline]
    pub fn send(&mut self, to: ShardId, message: impl Into<M>, actions: &mut Vec<Action>) {
        self.0.push_back(message.into());
        actions.push(Action::Send { to });
    }

    /// Moves a connection to another shard, which receives `state` with it.
    #[inline]
    pub fn move_connection(&mut self, connection: ConnectionId, to: ShardId, state: M, actions: &mut Vec<Action>) {
        self.0.push_back(state);
        actions.push(Action::Move { connection, to });
    }

    /// Removes the payload of the oldest action.
    #[inline]
    pub fn pop(&mut self) -> Option<M> {
        self.0.pop_front()
    }
}

/// An output of the shard, executed by the reactor.
#[derive(Debug)]
pub enum Action {
    /// Runs the steps in order until the first error, then reports [`Event::Completed`]. Operations run concurrently.
    Io {
        /// Echoed in the completion.
        op: OpId,
        /// At least one step.
        steps: Steps,
    },
    /// Sends a response frame, including its length prefix. Responses on one connection keep their order.
    Reply {
        /// The recipient.
        connection: ConnectionId,
        /// The frame in pieces.
        pieces: Pieces,
    },
    /// Delivers the next message in the sender's outbox to another shard, exactly once and in order.
    Send {
        /// The receiving shard.
        to: ShardId,
    },
    /// Connects to another node. One [`Event::PeerConnected`] or [`Event::ConnectFailed`] follows within about 2 s.
    Connect {
        /// Echoed in the resulting event.
        attempt: ConnectId,
        /// The destination.
        address: Box<PeerAddress>,
    },
    /// Starts accepting clients. Emitted once by the control plane.
    Ready,
    /// Replaces the metadata against which connections from other nodes are checked. Emitted by the control plane.
    AdmitPeers(Box<PeerAccess>),
    /// Runs a verification on another thread, then reports [`Event::Verified`].
    Verify {
        /// The connection that is authenticating. It has one verification at a time.
        connection: ConnectionId,
        /// The work.
        verification: Box<Verification>,
    },
    /// Runs a job on the shard's worker thread, then polls the shard.
    Run(Job),
    /// Sends a request to the object store from another thread, then reports [`Event::Stored`].
    Store {
        /// Echoed in the event.
        id: StoreRequestId,
        /// The request.
        request: Box<StoreRequest>,
    },
    /// Lifts the limit on the frames of a SASL connection (`sasl.server.max.receive.size`).
    Authenticated(ConnectionId),
    /// Stops reading from the connection. A large frame that has begun is still delivered.
    PauseInput(ConnectionId),
    /// Resumes reading from the connection.
    ResumeInput(ConnectionId),
    /// Flushes queued responses, then closes the connection.
    Close(ConnectionId),
    /// Flushes the queued responses of a paused client connection, then passes it to another shard, together with its
    /// undelivered input and the next message in the sender's outbox. [`Event::ConnectionClosed`] follows here. Unless the
    /// connection has ended, [`Event::ConnectionMoved`] follows there.
    Move {
        /// The connection. It has no request in flight.
        connection: ConnectionId,
        /// The receiving shard.
        to: ShardId,
    },
    /// Sets the limits for new connections. Open connections are unaffected.
    LimitConnections(ConnectionBounds),
    /// Reads key stores and trust stores for new connections. Emitted only by a node with TLS listeners.
    LoadTls(Box<TlsUpdate>),
    /// Allows the offline log directories to be replaced, because the metadata has none of their replicas. May be repeated.
    ReleaseOfflineDirs,
    /// Writes a line to the broker log.
    Log {
        /// The severity.
        level: LogLevel,
        /// The text, without a line break.
        message: String,
    },
    /// Reports that a rare path was taken. The simulator counts these, and other drivers ignore them.
    Mark(Mark),
    /// An unrecoverable error, such as a failed sync. The process exits without running further actions.
    Fatal {
        /// The cause and its remedy.
        message: String,
    },
    /// Shutdown is complete. No further action follows.
    Stopped,
}

/// Starts `work` on the shard's worker thread.
pub fn spawn<T: Send + 'static>(actions: &mut Vec<Action>, work: impl FnOnce() -> T + Send + 'static) -> JobHandle<T> {
    let (handle, job) = JobHandle::new(work);
    actions.push(Action::Run(job));
    handle
}

/// The progress of a shard's group commit. It is only a hint: a reactor may ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitPhase {
    /// A small durable commit is open, and the next poll submits it.
    Open,
    /// One durable commit is being written. Further small appends are submitted only after it completes.
    Writing,
    /// The journal is idle, has large commits or needs no sync, or appends are replicated.
    Other,
}

/// The parts of a response frame, usually just one.
pub type Pieces = Segments<Piece>;

/// One part of a response frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes in memory.
    Memory(Bytes),
    /// Bytes sent zero-copy from a file opened with [`OpenMode::READ_BUFFERED`], on a connection without TLS. They are
    /// read at any time until the receiver has them. Removing or renaming the file does not affect the send. If the
    /// file is too short or unreadable, the reactor calls [`SharedFile::set_failed`] and closes the connection.
    File(FileRange),
}

impl From<Bytes> for Piece {
    #[inline]
    fn from(bytes: Bytes) -> Self {
        Self::Memory(bytes)
    }
}

impl Piece {
    /// Returns the memory held, in bytes.
    #[inline]
    pub fn memory(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File(_) => 0,
        }
    }
}

/// A reference-counted open file that any shard of the node may send from. See [`Step::Share`].
#[derive(Clone, Debug)]
pub struct SharedFile(Arc<SharedFileState>);

#[derive(Debug)]
struct SharedFileState {
    id: FileId,
    path: String,
    lease: Bytes,
    has_failed: AtomicBool,
    _counter: Arc<()>,
}

impl SharedFile {
    /// Wraps the `lease` of a [`Step::Share`]. `counter` is held as long as the lease, so that open files can be counted.
    pub fn new(id: FileId, path: String, lease: Bytes, counter: Arc<()>) -> Self {
        Self(Arc::new(SharedFileState { id, path, lease, has_failed: AtomicBool::new(false), _counter: counter }))
    }

    /// Returns the id with which its shard reads it.
    #[inline]
    pub fn id(&self) -> FileId {
        self.0.id
    }

    /// Returns the path at which it was opened.
    #[inline]
    pub fn path(&self) -> &str {
        &self.0.path
    }

    /// Returns the result of the [`Step::Share`].
    #[inline]
    pub fn lease(&self) -> &[u8] {
        &self.0.lease
    }

    /// Records that a range could not be sent, so that the next fetch reads and diagnoses the file.
    pub fn set_failed(&self) {
        self.0.has_failed.store(true, Ordering::Relaxed);
    }

    /// Returns whether [`Self::set_failed`] was called.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::Relaxed)
    }
}

impl PartialEq for SharedFile {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.id() == other.id()
    }
}

impl Eq for SharedFile {}

/// A byte range of an open file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRange {
    /// The file, which may belong to another shard.
    pub file: SharedFile,
    /// Start position in bytes.
    pub position: u64,
    /// Length in bytes, not zero.
    pub len: usize,
}

/// A rare path whose coverage the simulator checks. See [`Action::Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mark {
    /// A follower truncates a log that has diverged from the leader's.
    DivergedLogTruncated,
    /// A follower discards its log and fetches it again.
    LogReset,
    /// A leader proposes to remove a lagging follower from the ISR.
    LaggingFollowerRemoved,
    /// A corrupt replica is replaced with a copy from another broker.
    CorruptReplicaRepaired,
    /// A shard takes over a log from another one.
    LogTakenOver,
    /// The controller demotes a broker whose disk is slow.
    SlowBrokerDemoted,
    /// The controller demotes a broker at one end of a broken link.
    UnreachableBrokerDemoted,
    /// The controller ends a demotion.
    BrokerRestored,
    /// The balancer starts a reassignment.
    BalancerMove,
    /// A serving node loads a metadata snapshot.
    MetadataSnapshotLoaded,
    /// A transaction is aborted after its timeout.
    TransactionTimedOut,
    /// A `.txnindex` file was rebuilt from its segment.
    TransactionIndexRebuilt,
    /// A journal returned the disk space of a file.
    JournalFileRetired,
    /// A replica was moved to another log directory.
    ReplicaMoved,
    /// A follower reports that it has no room for producers to a leader that has room.
    FollowerAtProducerLimit,
    /// Producer states that have only markers are evicted, to keep the followers' margin.
    MarkerStatesEvicted,
    /// Two reads of a replica that is being moved differ, and are repeated.
    MoveReadRepeated,
    /// A takeover accepts a partition whose objects another copy of the cluster has deleted.
    PurgedPartitionTakenOver,
    /// A write-back pass leaves a partition's records in the journal.
    WriteBackDeferred,
    /// Records of the backlog are read from the journal.
    BacklogRead,
    /// Records of the backlog were copied to their segment.
    BacklogWritten,
}

/// The severity of an [`Action::Log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// The operator must act.
    Error,
    /// A problem that the broker can tolerate.
    Warn,
    /// A notable event in normal operation.
    Info,
    /// An entry of the audit log, which has its own log target.
    Audit,
    /// Diagnostic detail.
    Debug,
}

/// The steps of one operation. A single step, such as a journal commit, does not allocate.
pub type Steps = SmallVec<Step, 1>;

/// The buffers of a vectored write. A commit with one large batch has three.
pub type Buffers = SmallVec<Bytes, 3>;

/// A file system operation. Paths are UTF-8, `/`-separated and relative to the data directory.
///
/// A completed step is visible to later steps, but survives power loss only as documented for each variant. Writes that
/// are not yet durable may be lost, torn at any block, or reordered.
#[derive(Clone, Debug)]
pub enum Step {
    /// Opens a file.
    Open {
        /// The id by which later steps refer to the file.
        file: FileId,
        /// The file's path.
        path: String,
        /// The open flags.
        mode: OpenMode,
    },
    /// Closes a file without syncing it. Succeeds if the file is not open.
    Close {
        /// An open file.
        file: FileId,
    },
    /// Ties a read-only file to a *lease*, which the step returns like the data of a read. The file is closed once the
    /// lease is dropped, on any thread, and supports only [`Step::Read`] until then. The lease's bytes are opaque.
    Share {
        /// An open file.
        file: FileId,
    },
    /// Writes the buffers consecutively at `offset`, extending the file if necessary.
    ///
    /// For direct I/O, the offset and each buffer's length and address must be block-aligned. With `durable`
    /// (`RWF_DSYNC`), this write and the new file length survive power loss, but *earlier unsynced writes may not*, as
    /// with FUA. Other writes are submitted sequentially in pieces of [`WRITE_PIECE_BYTES`], so that they do not delay
    /// journal commits.
    Write {
        /// An open file.
        file: FileId,
        /// Position in bytes.
        offset: u64,
        /// The data.
        data: Buffers,
        /// Whether it is on stable storage when it completes.
        durable: bool,
    },
    /// Reads `len` bytes at `offset`, or fewer at the end of the file. For direct I/O, both must be block-aligned.
    Read {
        /// An open file.
        file: FileId,
        /// Position in bytes.
        offset: u64,
        /// Length in bytes.
        len: usize,
    },
    /// `fdatasync`: makes the file's length and all its completed writes durable.
    Sync {
        /// An open file.
        file: FileId,
    },
    /// `syncfs`: makes all completed steps in a log directory durable. Also waits for other processes' writes to its file
    /// system. After startup, it requires [`FileSystem::has_reliable_syncfs`].
    SyncAll {
        /// The number of the log directory.
        log_dir: u8,
    },
    /// `fsync` of a directory: makes the creation, renaming and removal of its entries durable.
    SyncDir {
        /// The directory; the empty path is the data directory itself.
        path: String,
    },
    /// `fallocate` (mode 0): reserves space and zero-extends the file to at least `len`. Durable with the next `Sync`.
    Allocate {
        /// An open file.
        file: FileId,
        /// The length in bytes.
        len: u64,
    },
    /// `ftruncate`. Durable with the next `Sync`.
    SetLen {
        /// An open file.
        file: FileId,
        /// The length in bytes.
        len: u64,
    },
    /// Creates a directory; its parent must exist. Durable with `SyncDir` of the parent.
    CreateDir {
        /// The new directory.
        path: String,
        /// Fail with `EEXIST` if it already exists.
        is_new: bool,
    },
    /// Renames a file or directory, replacing a file of that name. Atomic. Durable with `SyncDir` of both parents.
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
    },
    /// Removes a file if it exists. Durable with `SyncDir` of the parent.
    RemoveFile {
        /// The file.
        path: String,
    },
    /// Removes a directory and its files, if it exists. Durable with `SyncDir` of the parent.
    RemoveDir {
        /// The directory.
        path: String,
    },
}

/// Flags of [`Step::Open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenMode {
    /// Bypass the page cache (`O_DIRECT`). All I/O on the file is then block-aligned.
    pub direct: bool,
    /// Create it when it is missing (durable with `SyncDir` of its directory).
    pub create: bool,
    /// Open it for writing too.
    pub write: bool,
    /// Take an exclusive `flock`, held until the file is closed; fails with `EWOULDBLOCK` when another process has it.
    pub lock: bool,
}

impl OpenMode {
    /// Direct, read only.
    pub const READ: Self = Self { direct: true, create: false, write: false, lock: false };
    /// Through the page cache, read only.
    pub const READ_BUFFERED: Self = Self { direct: false, create: false, write: false, lock: false };
    /// Direct, for reading and writing, created when missing.
    pub const WRITE: Self = Self { direct: true, create: true, write: true, lock: false };
    /// Through the page cache, for reading and writing, created when missing: for small derivable files (indexes).
    pub const BUFFERED: Self = Self { direct: false, create: true, write: true, lock: false };
    /// Like [`Self::WRITE`] with the lock: for journal files.
    pub const JOURNAL: Self = Self { direct: true, create: true, write: true, lock: true };
}

/// The OS error of a failed step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} (errno {errno})")]
pub struct IoError {
    /// Index of the step within its operation.
    pub step: usize,
    /// The `errno`, in Linux's numbering.
    pub errno: i32,
    /// Describes the step and its file.
    pub what: String,
}

/// No such file or directory.
pub const ENOENT: i32 = 2;
/// Input/output error.
pub const EIO: i32 = 5;
/// The lock is held by another process.
pub const EWOULDBLOCK: i32 = 11;
/// File exists.
pub const EEXIST: i32 = 17;
/// No space left on device.
pub const ENOSPC: i32 = 28;
/// Disk quota exceeded.
pub const EDQUOT: i32 = 122;

/// Returns whether the error is transient: out of disk space, file descriptors or memory.
#[inline]
pub fn is_transient(error: &IoError) -> bool {
    const OUT_OF_MEMORY: i32 = 12;
    const TOO_MANY_FILES: [i32; 2] = [23, 24];
    is_full(error) || error.errno == OUT_OF_MEMORY || TOO_MANY_FILES.contains(&error.errno)
}

/// Returns whether a failed open or read means that the file is missing or its data is unreadable.
pub fn is_data_error(error: &IoError) -> bool {
    /// EBADMSG and EUCLEAN, with which file systems report their own corruption.
    const FILE_SYSTEM_CORRUPT: [i32; 2] = [74, 117];
    [ENOENT, EIO].contains(&error.errno) || FILE_SYSTEM_CORRUPT.contains(&error.errno)
}

/// Returns whether the device is full or the disk quota is exceeded.
#[inline]
pub fn is_full(error: &IoError) -> bool {
    [ENOSPC, EDQUOT].contains(&error.errno)
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The file name.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Its length in bytes (0 for directories).
    pub len: u64,
}

/// The kernel's count of the write operations of a device. Like a clock, it is read without waiting.
pub trait WriteCounter: core::fmt::Debug + Send + Sync {
    /// Returns the number that all processes have completed since some fixed time, or `None` if it cannot be read.
    fn operations(&self) -> Option<u64>;
}

/// The file system of a log directory.
#[derive(Clone, Debug)]
pub struct FileSystem {
    /// Equal for log directories on the same device.
    pub device: u64,
    /// Whether [`Step::SyncAll`] can replace a sync of each file.
    pub has_reliable_syncfs: bool,
    /// The device operations of a small durable write to blocks that were written before.
    pub overwrite_operations: u64,
    /// The same for preallocated blocks, whose first write the file system must log.
    pub first_write_operations: u64,
    /// The operations with which later syncs write the metadata of a file that was written to.
    pub metadata_operations: u64,
    /// Corrects these estimates, if the file system is on a block device.
    pub write_counter: Option<Arc<dyn WriteCounter>>,
}

impl FileSystem {
    /// Returns a file system on `device` for which a durable write is a write, a log record and a cache flush.
    #[must_use]
    pub const fn on(device: u64) -> Self {
        Self {
            device,
            has_reliable_syncfs: true,
            overwrite_operations: 3,
            first_write_operations: 3,
            metadata_operations: 0,
            write_counter: None,
        }
    }
}

/// Blocking execution of [`Step`]s, for recovery and offline tools.
pub trait Disk {
    /// Runs one step. `Read` returns the bytes and `Share` the lease; every other step returns an empty value.
    fn run(&mut self, step: Step) -> Result<Bytes, IoError>;

    /// The entries of a directory in no particular order; an empty list when it does not exist.
    fn list(&mut self, path: &str) -> Result<Vec<DirEntry>, IoError>;

    /// Returns the length of a file in bytes, or 0 if it does not exist.
    fn file_len(&mut self, path: &str) -> Result<u64, IoError> {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok(self.list(dir)?.iter().find(|entry| entry.name == name).map_or(0, |entry| entry.len))
    }

    /// Returns the file system's direct I/O alignment: a power of two, at least 512 bytes.
    fn block_size(&self) -> usize;

    /// Describes the file system of a log directory. By default, all are on the same one.
    fn file_system(&self, _log_dir: u8) -> FileSystem {
        FileSystem::on(0)
    }
}
