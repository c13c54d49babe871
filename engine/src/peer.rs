//! The peer thread: opens and accepts the connections between the nodes of a cluster.
//!
//! It resolves names, connects and runs the handshake on a single-threaded Tokio runtime, then hands the
//! socket to a reactor. No replication or control traffic passes through it. Before recovery it probes the seeds and
//! responds to their probes.
//!
//! It owns the peer listener or the controller listener, and passes Kafka clients of the latter to the metadata shard. The
//! inter-broker listener belongs to the reactors, which pass it the connections that begin a peer handshake.

mod discovery;
mod handshake;
mod link;
mod login;
mod probing;
mod requests;
mod security;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_base::config::{ClusterConfig, Endpoint};
use corelog_base::io::{
    ConnectError, ConnectId, PEER_VERSION_MAX, PEER_VERSION_MIN, PeerAccess, PeerAddress, PeerIdentity, PeerTarget,
};
use corelog_base::types::{self, ListenerId, METADATA_SHARD, Principal, ShardId};
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};
use corelog_shard::recovery::log_copy::LogCopy;
use corelog_shard::security::audit::ServerEvent;
use corelog_tls::{Session, SessionError};
pub use discovery::DiscoveryError;
pub use handshake::FoundingId;
use handshake::{HandshakeError, Hello, Role};
use link::Link;
use login::{Accepted, Responder};
use nix::sys::socket::{setsockopt, sockopt};
pub use probing::Discovered;
pub use security::{PeerSecurity, PeerSecurityError};
use security::{Port, Protection, Tls};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::net::distributor::ReactorInbox;
use crate::net::frame_decoder::TLS_HANDSHAKE;
use crate::net::handoff::{OpenedSocket, PEER_MAGIC, PeerConnection, PeerEvent};
use crate::net::listener::{ACCEPT_BACKOFF_US, Listener};
use crate::runtime::random;
use crate::tls::channel::{TlsChannel, linger};

/// Time limit of a name lookup. A resolver tries each of up to three servers twice, for 5 s each.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Least time limit of a handshake, which waits for the other node's processor as well as for the network.
const HANDSHAKE_TIMEOUT_MIN: Duration = Duration::from_secs(10);
/// Concurrent inbound handshakes. Beyond it, the address with the most loses its oldest.
const HANDSHAKES_MAX: usize = 256;
/// The kernel closes a connection whose data or keep-alive probes stay unacknowledged for this long.
const UNACKNOWLEDGED_MS_MAX: u32 = 15_000;
const KEEP_ALIVE_SECONDS: u32 = 5;
/// Interval between log lines that say why a node is not ready yet.
pub(crate) const WAITING_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between identical warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Distinct warnings per interval, and unreachable addresses, that are remembered.
const REMEMBERED_MAX: usize = 64;

/// Handle to the peer thread. Dropping it closes the peer listener.
pub struct PeerTransport {
    address: Option<SocketAddr>,
    connector: Connector,
    accept_task: AbortHandle,
    thread: Option<JoinHandle<()>>,
}

/// Starts outbound connections from any thread.
#[derive(Clone)]
pub(crate) struct Connector {
    runtime: Handle,
    shared: Arc<Shared>,
}

struct Shared {
    admits_nodes: bool,
    security: PeerSecurity,
    /// Time limit of a TCP connection to one address.
    connect_timeout: Duration,
    state: Mutex<State>,
}

struct State {
    /// The template of this node's hellos.
    hello: Hello,
    /// The cluster of a node that has connected to this one by its node id.
    member_of: Option<(ClusterId, FoundingId)>,
    handshakes: InboundHandshakes,
    /// Responds to the requests of a conversion.
    handler: Option<requests::Handler>,
    /// The shards' inboxes, then the control plane's. Empty until the reactors exist.
    inboxes: Vec<Arc<ReactorInbox>>,
    /// Recent warnings and when they were logged.
    warnings: BTreeMap<String, Instant>,
    /// The addresses whose last connection attempt failed, and why.
    unreachable: BTreeMap<String, String>,
}

/// An outbound socket after its authentication.
struct Initiated {
    stream: TcpStream,
    session: Option<Box<Session>>,
    remote: Hello,
    is_inter_broker: bool,
}

/// An inbound socket before its handshake.
struct Inbound {
    port: Port,
    stream: TcpStream,
    address: SocketAddr,
    /// The TLS session, if a reactor has established one.
    session: Option<Box<Session>>,
    /// The bytes that a reactor has read, after decryption if there is a session.
    unread: Vec<u8>,
}

/// The other side of an inbound socket after its handshake.
enum Arrival {
    Probe,
    Peer(ShardId, PeerIdentity, Option<Box<Session>>),
    /// A Kafka client, with the TLS session and its unread plaintext.
    Client(ListenerId, Principal, Option<Box<Session>>, Vec<u8>),
}

impl PeerTransport {
    /// Starts responding to probes on `listener`, which a node lacks if it is [reached as a
    /// broker](ClusterConfig::is_reached_as_broker). `cluster` is that of the data directory, unless it is new.
    /// `connect_timeout` limits a TCP connection attempt to one address. Without a `config`, only Kafka clients are admitted.
    ///
    /// # Errors
    /// Fails if the process is out of threads or file descriptors.
    pub fn start(
        listener: Option<Listener>,
        node: BrokerId,
        config: Option<&ClusterConfig>,
        cluster: Option<(ClusterId, FoundingId)>,
        security: PeerSecurity,
        connect_timeout: Duration,
    ) -> io::Result<Self> {
        let hello = Hello {
            versions: (PEER_VERSION_MIN, PEER_VERSION_MAX),
            node,
            instance: u64::from_ne_bytes(random()?),
            cluster_id: cluster.map(|(id, _)| id),
            founding: match cluster {
                Some((_, founding)) => founding,
                None => FoundingId(u128::from_ne_bytes(random()?)),
            },
            directory_id: DirectoryId::ZERO,
            is_controller: config.is_none_or(|config| config.is_controller),
            founder: None,
            co_founders: None,
            shard_count: 0,
            target: None,
            expected: None,
            nonce: [0; 16],
        };
        let state = State {
            hello,
            member_of: None,
            handler: None,
            handshakes: InboundHandshakes::default(),
            inboxes: Vec::new(),
            warnings: BTreeMap::new(),
            unreachable: BTreeMap::new(),
        };
        let shared =
            Arc::new(Shared { admits_nodes: config.is_some(), security, connect_timeout, state: Mutex::new(state) });
        let address = listener.as_ref().map(Listener::address);

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let task = {
            let _context = runtime.enter();
            match listener {
                Some(listener) => {
                    runtime.spawn(Arc::clone(&shared).accept_loop(TcpListener::from_std(listener.into_nonblocking()?)?))
                }
                None => runtime.spawn(std::future::pending()),
            }
        };
        let accept_task = task.abort_handle();
        let connector = Connector { runtime: runtime.handle().clone(), shared };

        let thread = thread::Builder::new().name("peer".to_owned()).spawn(move || {
            drop(runtime.block_on(task));
            // Name lookups cannot be cancelled.
            runtime.shutdown_background();
        })?;
        Ok(Self { address, connector, accept_task, thread: Some(thread) })
    }

    /// Returns the bound address of the listener.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns the founding id of the cluster that [`Self::discover`] has found, or else of the one that this node founds.
    pub fn founding(&self) -> FoundingId {
        self.connector.shared.state().hello.founding
    }

    /// Probes the seeds until the node's cluster is known, or the node must found it. A node that already has a cluster id
    /// probes them once. Static voters that it founds a cluster with get the id `new_cluster`.
    ///
    /// # Errors
    /// Fails if the responses show that the node is misconfigured.
    pub fn discover(&self, config: &ClusterConfig, new_cluster: ClusterId) -> Result<Discovered, DiscoveryError> {
        probing::discover(&self.connector, config, new_cluster)
    }

    /// Has `handler` respond to the requests of other nodes. It runs on the peer thread.
    pub fn serve_requests(&self, handler: impl Fn(&[u8]) -> Vec<u8> + Send + Sync + 'static) {
        self.connector.shared.state().handler = Some(Arc::new(handler));
    }

    /// Sends a request to the node at `endpoint`, and waits for the response.
    ///
    /// # Errors
    /// The reason why there is none.
    pub fn request(&self, endpoint: &Endpoint, request: &[u8]) -> Result<Vec<u8>, String> {
        let Connector { runtime, shared } = &self.connector;
        runtime.block_on(requests::request(shared, endpoint, request)).map_err(|error| error.to_string())
    }

    /// Adds the responses of the nodes at `endpoint` to `copy`. Must precede [`Self::set_identity`].
    pub fn request_log(&self, endpoint: &Endpoint, copy: &mut LogCopy) {
        let Connector { runtime, shared } = &self.connector;
        runtime.block_on(requests::request_log(shared, endpoint, copy));
    }

    /// Publishes the cluster of the data directory, before discovery.
    pub fn set_cluster(&self, cluster_id: ClusterId, founding: FoundingId) {
        let hello = &mut self.connector.shared.state().hello;
        hello.cluster_id = Some(cluster_id);
        hello.founding = founding;
    }

    /// Publishes the ids of the recovered data directory.
    pub fn set_identity(&self, cluster_id: ClusterId, directory_id: DirectoryId) {
        let hello = &mut self.connector.shared.state().hello;
        hello.cluster_id = Some(cluster_id);
        hello.directory_id = directory_id;
    }

    /// Starts passing connections to the reactors, given in mesh order.
    pub(crate) fn attach(&self, inboxes: &[Arc<ReactorInbox>]) -> Connector {
        let mut state = self.connector.shared.state();
        state.hello.shard_count = inboxes.len() as u16 - 1;
        state.inboxes = inboxes.to_vec();
        self.connector.clone()
    }
}

impl Drop for PeerTransport {
    fn drop(&mut self) {
        self.accept_task.abort();
        // The panic hook has already reported any panic.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Connector {
    /// Connects in the background and reports the result to the reactor `from`.
    pub(crate) fn connect(&self, from: ShardId, attempt: ConnectId, address: PeerAddress) {
        self.runtime.spawn(Arc::clone(&self.shared).connect(from, attempt, address));
    }

    /// Continues a peer handshake that has begun on a client listener.
    pub(crate) fn accept(&self, listener: ListenerId, OpenedSocket { stream, address, session, unread }: OpenedSocket) {
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(async move {
            match stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream)) {
                Ok(stream) => {
                    shared.spawn_responder(Inbound { port: Port::Broker(listener), stream, address, session, unread })
                }
                Err(error) => shared.warn(format!("cannot accept a peer connection: {error}")),
            }
        });
    }

    /// Executes [`Action::AdmitPeers`](corelog_base::io::Action::AdmitPeers). Established connections are unaffected.
    pub(crate) fn admit(&self, access: PeerAccess) {
        self.shared.security.authenticator().handle_access(access);
    }

    /// Lists the addresses whose last connection attempt failed, with the reasons.
    pub(crate) fn unreachable(&self) -> Vec<String> {
        self.shared.state().unreachable.iter().map(|(address, error)| format!("{address} ({error})")).collect()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn accept_loop(self: Arc<Self>, listener: TcpListener) {
        loop {
            // Let accepted connections proceed before a burst can evict them.
            tokio::task::yield_now().await;
            match listener.accept().await {
                Ok((stream, address)) => {
                    self.spawn_responder(Inbound {
                        port: Port::Main,
                        stream,
                        address,
                        session: None,
                        unread: Vec::new(),
                    });
                }
                Err(error) => {
                    self.warn(format!("cannot accept peer connections, retrying shortly: {error}"));
                    tokio::time::sleep(Duration::from_micros(ACCEPT_BACKOFF_US)).await;
                }
            }
        }
    }

    fn spawn_responder(self: &Arc<Self>, mut inbound: Inbound) {
        // A dual-stack socket reports IPv4 addresses as mapped ones.
        inbound.address.set_ip(inbound.address.ip().to_canonical());
        let ip = inbound.address.ip();
        let shared = Arc::clone(self);
        let task = tokio::spawn(async move {
            if let Err(error) = with_timeout(shared.handshake_timeout(), shared.respond(inbound)).await {
                shared.report(&format!("from {ip}"), &error);
            }
        });
        self.state().handshakes.push(ip, task.abort_handle());
    }

    /// Runs the responder's handshake, and passes the socket to a reactor.
    async fn respond(&self, mut inbound: Inbound) -> Result<(), HandshakeError> {
        let arrival = self.identify(&mut inbound).await;
        let Inbound { mut stream, address, .. } = inbound;
        if matches!(arrival, Err(HandshakeError::Tls(SessionError::Protocol(_)))) {
            linger(&mut stream).await;
        }

        match arrival? {
            Arrival::Probe => {}
            Arrival::Peer(reactor, peer, session) => {
                self.deliver(reactor, PeerEvent::Connected(detach(stream, session, None, peer)?));
            }
            Arrival::Client(listener, principal, session, unread) => {
                let stream = stream.into_std()?;
                stream.set_nonblocking(false)?;
                let socket = OpenedSocket { stream, address, session, unread };
                self.deliver(METADATA_SHARD, PeerEvent::Client(socket, listener, principal));
            }
        }
        Ok(())
    }

    /// Runs the TLS handshake if one is due, and tells nodes from Kafka clients.
    async fn identify(&self, inbound: &mut Inbound) -> Result<Arrival, HandshakeError> {
        let Inbound { port, address, .. } = *inbound;
        let socket = &mut inbound.stream;
        let unread = std::mem::take(&mut inbound.unread);
        let session = inbound.session.take();
        let is_tls = session.is_some() || link::first_byte(socket, &unread).await? == TLS_HANDSHAKE[0];
        let (protection, may_replicate) =
            self.security.for_inbound(port, is_tls).ok_or(HandshakeError::NotInterBroker)?;

        let loaded = match &protection.tls {
            Some(Tls::Listener(listener)) => Some(listener.current()),
            Some(Tls::TrustOnly(_)) => panic!("a node has a key for each TLS listener that it binds"),
            None => None,
        };
        let mut link = match (&loaded, session) {
            (_, Some(session)) => Link::Tls(TlsChannel::resume(socket, session, unread)),
            (Some(loaded), None) => {
                let session = loaded.server.accept().map_err(HandshakeError::Tls)?;
                Link::Tls(TlsChannel::establish_after(socket, session, unread).await?)
            }
            (None, None) if is_tls => return Err(HandshakeError::UnexpectedTls),
            (None, None) => Link::Plain(socket, unread),
        };

        let mut client = types::Session::anonymous(address, protection.listener.unwrap_or(ListenerId(0)));
        let is_node = link.peek().await? == PEER_MAGIC[0];
        // With a secret, a node's certificate need not map to a principal.
        if let Some((loaded, session)) = loaded.as_ref().zip(link.session())
            && (!is_node || protection.is_authorized)
            && let Some(name) = loaded.server.principal(session).map_err(HandshakeError::Tls)?
        {
            client.principal = Principal::User(name.into());
        }

        if !is_node {
            let (Port::Main, Some(listener)) = (port, protection.listener) else {
                return Err(HandshakeError::NotAPeer);
            };
            if !self.security.authenticator().is_ready() {
                return Err(HandshakeError::Starting(self.state().hello.node));
            }
            let (session, unread) = link.into_parts();
            return Ok(Arrival::Client(listener, client.principal, session, unread));
        }
        if !self.admits_nodes {
            return Err(HandshakeError::NoPeers);
        }

        let local = self.hello()?;
        let key = self.proof_key(loaded.as_ref().map(|loaded| &loaded.server.certificate().der()[..]));
        let authenticated = handshake::authenticate(&mut link, Role::Responder, &local, &key).await;
        self.audit_handshake(&client, &authenticated);
        let mut remote = authenticated?;
        handshake::negotiate(Role::Responder, &local, &remote)?;

        let is_inter_broker = port != Port::Main;
        let obstacle = match remote.target {
            Some(PeerTarget::Shard(_)) if !may_replicate => Some(HandshakeError::NotForReplication),
            _ => None,
        };
        let responder = Responder { security: &self.security, protection, session: client, obstacle };
        let accepted = Accepted { founding: local.founding, is_inter_broker, co_founders: local.co_founders };
        remote.founding = responder.respond(&mut link, accepted).await?;

        if remote.expected == Some(local.node) && remote.cluster_id.is_some() {
            self.state().member_of = remote.cluster();
        }
        let peer = PeerIdentity { is_inter_broker, ..handshake::admit(Role::Responder, &local, &remote)? };
        Ok(match remote.target {
            None => {
                let handler = self.state().handler.clone();
                if let (Some(handler), Port::Main) = (handler, port) {
                    requests::serve(&mut link, handler).await?;
                }
                Arrival::Probe
            }
            Some(PeerTarget::Control) => Arrival::Peer(ShardId(local.shard_count), peer, link.finish()?),
            Some(PeerTarget::Shard(shard)) => Arrival::Peer(shard, peer, link.finish()?),
        })
    }

    /// Records the check of another node's secret, or else of its certificate.
    fn audit_handshake(&self, client: &types::Session, result: &Result<Hello, HandshakeError>) {
        let mechanism = "peer secret";
        let event = match result {
            Ok(_) if self.security.secret.is_some() => ServerEvent::NodeLogin(mechanism),
            Ok(_) if client.principal != Principal::Anonymous => ServerEvent::NodeLogin("SSL"),
            Err(HandshakeError::WrongSecret) => {
                ServerEvent::LoginFailed { mechanism, user: None, reason: "wrong secret" }
            }
            Ok(_) | Err(_) => return,
        };
        self.security.audit.record(client.address, client.principal.clone(), event);
    }

    async fn connect(self: Arc<Self>, from: ShardId, attempt: ConnectId, address: PeerAddress) {
        let endpoint = address.endpoint.to_string();
        let error = match self.open(attempt, &address).await {
            Ok(connection) => {
                self.state().unreachable.remove(&endpoint);
                return self.deliver(from, PeerEvent::Connected(connection));
            }
            Err(error) => error,
        };
        self.report(&format!("to {endpoint}"), &error);
        if !matches!(error, HandshakeError::SameProcess | HandshakeError::NotForQuorum)
            && self.state().unreachable.len() < REMEMBERED_MAX
        {
            self.state().unreachable.insert(endpoint, error.to_string());
        }
        let error = match error {
            HandshakeError::Io(error) if error.kind() == ErrorKind::ConnectionRefused => ConnectError::Refused,
            // The name of a seed may lead to other nodes later.
            HandshakeError::SameProcess if address.node.is_none() => ConnectError::Unreachable,
            HandshakeError::Io(_)
            | HandshakeError::Starting(_)
            | HandshakeError::NotForQuorum
            | HandshakeError::Tls(SessionError::Closed) => ConnectError::Unreachable,
            error => ConnectError::Rejected(error.to_string()),
        };
        self.deliver(from, PeerEvent::Failed(attempt, error));
    }

    /// Connects to the first address of `target` at which the handshake succeeds. If all fail, returns the first error.
    async fn open(&self, attempt: ConnectId, target: &PeerAddress) -> Result<PeerConnection, HandshakeError> {
        let mut addresses = resolve(&target.endpoint).await?;
        if target.node.is_some() {
            // Listeners also prefer IPv4.
            addresses.sort_by_key(SocketAddr::is_ipv6);
        } else {
            // The addresses of a seed may be different nodes, of which only some know the active controller.
            let first = usize::from_ne_bytes(random()?) % addresses.len();
            addresses.rotate_left(first);
        }

        let mut first_error = None;
        for address in addresses {
            match self.open_at(address, attempt, target).await {
                Ok(connection) => return Ok(connection),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("a resolved name has an address"))
    }

    async fn open_at(
        &self,
        address: SocketAddr,
        attempt: ConnectId,
        target: &PeerAddress,
    ) -> Result<PeerConnection, HandshakeError> {
        let protections = self.security.for_outbound(target);
        if protections.is_empty() {
            // A refused connection still shows that the process is gone.
            self.dial(address).await?;
            return Err(match target.target {
                PeerTarget::Control => HandshakeError::NotForQuorum,
                PeerTarget::Shard(_) => HandshakeError::NotForReplication,
            });
        }

        let local = Hello { target: Some(target.target), expected: target.node, ..self.hello()? };
        let Initiated { stream, session, remote, is_inter_broker } =
            self.initiate(address, &target.endpoint.host, &local, &protections).await?;
        let peer = PeerIdentity { is_inter_broker, ..handshake::admit(Role::Initiator, &local, &remote)? };
        Ok(detach(stream, session, Some(attempt), peer)?)
    }

    /// Connects and authenticates. The next of the `protections` is tried if the other node does not accept one. If all fail,
    /// returns the first error.
    async fn initiate(
        &self,
        address: SocketAddr,
        host: &str,
        local: &Hello,
        protections: &[&Protection],
    ) -> Result<Initiated, HandshakeError> {
        let mut first_error = None;
        for protection in protections {
            let stream = self.dial(address).await?;
            match with_timeout(self.handshake_timeout(), self.authenticate(stream, host, local, protection)).await {
                Ok(initiated) => return Ok(initiated),
                Err(error @ (HandshakeError::NotAPeer | HandshakeError::Refused(_))) => {
                    first_error = first_error.or(Some(error));
                }
                Err(error) => return Err(first_error.unwrap_or(error)),
            }
        }
        Err(first_error.expect("there is a protection"))
    }

    async fn dial(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = with_timeout(self.connect_timeout, TcpStream::connect(address)).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    fn handshake_timeout(&self) -> Duration {
        self.connect_timeout.max(HANDSHAKE_TIMEOUT_MIN)
    }

    /// Returns this node's hello with a fresh nonce.
    fn hello(&self) -> io::Result<Hello> {
        Ok(Hello { nonce: random()?, ..self.state().hello })
    }

    /// Runs the initiator's side of TLS, the peer handshake and the login. `host` is the name that was dialled.
    async fn authenticate(
        &self,
        mut stream: TcpStream,
        host: &str,
        local: &Hello,
        protection: &Protection,
    ) -> Result<Initiated, HandshakeError> {
        let mut link = Link::connect(&mut stream, protection.tls.as_ref(), host).await?;
        let key = self.proof_key(link.session().and_then(Session::peer_certificate));
        let mut remote = handshake::authenticate(&mut link, Role::Initiator, local, &key).await?;

        handshake::negotiate(Role::Initiator, local, &remote)?;
        let accepted = login::initiate(&mut link, local.founding, protection.login.as_ref()).await?;
        remote.founding = accepted.founding;
        remote.co_founders = accepted.co_founders;

        let session = link.finish()?;
        Ok(Initiated { stream, session, remote, is_inter_broker: accepted.is_inter_broker })
    }

    /// Returns the key of the handshake's proofs, given the responder's certificate if there is one.
    fn proof_key(&self, certificate: Option<&[u8]>) -> Vec<u8> {
        let secret = self.security.secret.as_ref().map(|secret| secret.expose());
        [secret.unwrap_or_default(), certificate.unwrap_or_default()].concat()
    }

    fn deliver(&self, reactor: ShardId, event: PeerEvent) {
        self.state().inboxes[usize::from(reactor.0)].put_peer_event(event);
    }

    /// Logs a failed handshake: as a warning if the operator must correct something.
    fn report(&self, direction: &str, error: &HandshakeError) {
        match error {
            HandshakeError::Io(_)
            | HandshakeError::NotForQuorum
            | HandshakeError::Starting(_)
            | HandshakeError::SameProcess
            | HandshakeError::Tls(SessionError::Closed) => {
                tracing::debug!("peer connection {direction} failed: {error}");
            }
            _ => self.warn(format!("peer connection {direction} rejected: {error}")),
        }
    }

    fn warn(&self, message: String) {
        let warnings = &mut self.state().warnings;
        warnings.retain(|_, logged| logged.elapsed() < WARNING_INTERVAL);
        if warnings.len() < REMEMBERED_MAX && !warnings.contains_key(&message) {
            tracing::warn!("{message}");
            warnings.insert(message, Instant::now());
        }
    }
}

/// The inbound handshakes in progress, oldest first.
#[derive(Default)]
struct InboundHandshakes(Vec<(IpAddr, AbortHandle)>);

impl InboundHandshakes {
    /// Adds a handshake, and aborts another if there are [`HANDSHAKES_MAX`].
    fn push(&mut self, ip: IpAddr, task: AbortHandle) {
        let Self(handshakes) = self;
        handshakes.retain(|(_, task)| !task.is_finished());
        if handshakes.len() >= HANDSHAKES_MAX {
            let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
            for (ip, _) in handshakes.iter() {
                *counts.entry(*ip).or_default() += 1;
            }
            let victim = (0..handshakes.len()).min_by_key(|at| Reverse(counts[&handshakes[*at].0]));
            handshakes.remove(victim.expect("the list is full")).1.abort();
        }
        handshakes.push((ip, task));
    }
}

async fn with_timeout<T, E: From<io::Error>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| Err(io::Error::from(ErrorKind::TimedOut).into()))
}

/// Returns the addresses of `endpoint`, of which there is at least one.
async fn resolve(endpoint: &Endpoint) -> io::Result<Vec<SocketAddr>> {
    let lookup = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port));
    let addresses: Vec<_> = with_timeout(LOOKUP_TIMEOUT, lookup).await?.collect();
    if addresses.is_empty() {
        return Err(io::Error::other("the host name resolves to no address"));
    }
    Ok(addresses)
}

/// Removes a socket from the runtime and prepares it for a reactor.
fn detach(
    stream: TcpStream,
    session: Option<Box<Session>>,
    attempt: Option<ConnectId>,
    peer: PeerIdentity,
) -> io::Result<PeerConnection> {
    let stream = stream.into_std()?;
    stream.set_nonblocking(false)?;
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &KEEP_ALIVE_SECONDS)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &KEEP_ALIVE_SECONDS)?;
    setsockopt(&stream, sockopt::TcpUserTimeout, &UNACKNOWLEDGED_MS_MAX)?;
    Ok(PeerConnection { address: stream.peer_addr()?, stream, attempt, peer, session })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_evicts_only_its_own_oldest_handshakes() {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let mut handshakes = InboundHandshakes::default();
            let mut tasks = Vec::new();
            let finished = tokio::spawn(async {});
            handshakes.push([10, 0, 0, 3].into(), finished.abort_handle());
            finished.await.unwrap();
            for number in 0..HANDSHAKES_MAX + 3 {
                let task = tokio::spawn(std::future::pending::<()>());
                handshakes.push([10, 0, 0, if number == 0 { 1 } else { 2 }].into(), task.abort_handle());
                tasks.push(task);
            }
            // Tasks run in order, so the aborted ones have ended before this one.
            tokio::spawn(async {}).await.unwrap();
            assert_eq!((0..tasks.len()).filter(|at| tasks[*at].is_finished()).collect::<Vec<_>>(), [1, 2, 3]);
        });
    }
}
