//! The peer thread: opens and accepts the connections between the nodes of a cluster.
//!
//! It resolves names, connects and runs the handshake on a single-threaded Tokio runtime, then hands the
//! socket to a reactor. No replication or control traffic passes through it. Before recovery it probes the seeds and
//! responds to their probes.

mod discovery;
mod handshake;
mod probing;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use corelog_base::config::{ClusterConfig, Endpoint, Secret, TlsRole};
use corelog_base::io::{
    ConnectError, ConnectId, PEER_VERSION_MAX, PEER_VERSION_MIN, PeerAddress, PeerIdentity, PeerTarget,
};
use corelog_base::types::ShardId;
use corelog_metadata::ids::{BrokerId, ClusterId, DirectoryId};
use corelog_tls::{Session, SessionError};
pub use discovery::DiscoveryError;
use handshake::{HandshakeError, Hello, Role};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::net::distributor::ReactorInbox;
use crate::net::handoff::{PeerConnection, PeerEvent};
use crate::net::listener::{ACCEPT_BACKOFF_US, Listener};
use crate::runtime::random;
use crate::tls::TlsListener;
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
    address: SocketAddr,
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
    secret: Option<Secret>,
    tls: Option<TlsListener>,
    /// Time limit of a TCP connection to one address.
    connect_timeout: Duration,
    state: Mutex<State>,
}

struct State {
    /// The template of this node's hellos.
    hello: Hello,
    /// The cluster of a node that has connected to this one by its node id.
    member_of: Option<ClusterId>,
    /// The shards' inboxes, then the control plane's. Empty until the reactors exist.
    inboxes: Vec<Arc<ReactorInbox>>,
    /// Recent warnings and when they were logged.
    warnings: BTreeMap<String, Instant>,
    /// The addresses whose last connection attempt failed, and why.
    unreachable: BTreeMap<String, String>,
}

impl PeerTransport {
    /// Starts responding to probes on `listener`. `cluster_id` is that of the data directory, unless it is new.
    /// `connect_timeout` limits a TCP connection attempt to one address.
    ///
    /// # Errors
    /// Fails if the process is out of threads or file descriptors.
    pub fn start(
        listener: Listener,
        node: BrokerId,
        config: &ClusterConfig,
        cluster_id: Option<ClusterId>,
        tls: Option<TlsListener>,
        connect_timeout: Duration,
    ) -> io::Result<Self> {
        let hello = Hello {
            versions: (PEER_VERSION_MIN, PEER_VERSION_MAX),
            node,
            instance: u64::from_ne_bytes(random()?),
            cluster_id,
            directory_id: DirectoryId::ZERO,
            is_controller: config.is_controller,
            founder: None,
            shard_count: 0,
            target: None,
            expected: None,
            nonce: [0; 16],
        };
        let state = State {
            hello,
            member_of: None,
            inboxes: Vec::new(),
            warnings: BTreeMap::new(),
            unreachable: BTreeMap::new(),
        };
        let shared = Arc::new(Shared { secret: config.secret.clone(), tls, connect_timeout, state: Mutex::new(state) });
        let address = listener.address();

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let task = {
            let _context = runtime.enter();
            runtime.spawn(Arc::clone(&shared).accept_loop(TcpListener::from_std(listener.into_nonblocking()?)?))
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

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Probes the seeds until the node's cluster is known, and returns it, or `None` if the node must found it. A node that
    /// already has a cluster id probes them once.
    ///
    /// # Errors
    /// Fails if the responses show that the node is misconfigured.
    pub fn discover(&self, config: &ClusterConfig) -> Result<Option<ClusterId>, DiscoveryError> {
        probing::discover(&self.connector, config)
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
        let mut handshakes = InboundHandshakes::default();
        loop {
            // Let accepted connections proceed before a burst can evict them.
            tokio::task::yield_now().await;
            match listener.accept().await {
                Ok((stream, address)) => {
                    let shared = Arc::clone(&self);
                    let task = tokio::spawn(async move {
                        if let Err(error) = with_timeout(shared.handshake_timeout(), shared.respond(stream)).await {
                            shared.report(&format!("from {}", address.ip().to_canonical()), &error);
                        }
                    });
                    handshakes.push(address.ip(), task.abort_handle());
                }
                Err(error) => {
                    self.warn(format!("cannot accept peer connections, retrying shortly: {error}"));
                    tokio::time::sleep(Duration::from_micros(ACCEPT_BACKOFF_US)).await;
                }
            }
        }
    }

    async fn respond(&self, mut stream: TcpStream) -> Result<(), HandshakeError> {
        let local = self.hello()?;
        let authenticated = self.authenticate(&mut stream, None, &local).await;
        if matches!(authenticated, Err(HandshakeError::Tls(SessionError::Protocol(_)))) {
            linger(&mut stream).await;
        }
        let (remote, session) = authenticated?;
        if remote.expected == Some(local.node) && remote.cluster_id.is_some() {
            self.state().member_of = remote.cluster_id;
        }
        let peer = handshake::admit(Role::Responder, &local, &remote)?;
        let reactor = match remote.target {
            None => return Ok(()),
            Some(PeerTarget::Control) => ShardId(local.shard_count),
            Some(PeerTarget::Shard(shard)) => shard,
        };
        self.deliver(reactor, PeerEvent::Connected(detach(stream, session, None, peer)?));
        Ok(())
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
        if !matches!(error, HandshakeError::SameProcess) && self.state().unreachable.len() < REMEMBERED_MAX {
            self.state().unreachable.insert(endpoint, error.to_string());
        }
        let error = match error {
            HandshakeError::Io(error) if error.kind() == ErrorKind::ConnectionRefused => ConnectError::Refused,
            // The name of a seed may lead to other nodes later.
            HandshakeError::SameProcess if address.node.is_none() => ConnectError::Unreachable,
            HandshakeError::Io(_) | HandshakeError::Starting(_) | HandshakeError::Tls(SessionError::Closed) => {
                ConnectError::Unreachable
            }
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
        let mut stream = self.dial(address).await?;
        let local = Hello { target: Some(target.target), expected: target.node, ..self.hello()? };
        let handshake = self.authenticate(&mut stream, Some(&target.endpoint.host), &local);
        let (remote, session) = with_timeout(self.handshake_timeout(), handshake).await?;
        let peer = handshake::admit(Role::Initiator, &local, &remote)?;
        Ok(detach(stream, session, Some(attempt), peer)?)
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

    /// Runs the TLS handshake, if there is one, and the peer handshake. The initiator gives the `host` that it dialled.
    async fn authenticate(
        &self,
        stream: &mut TcpStream,
        host: Option<&str>,
        local: &Hello,
    ) -> Result<(Hello, Option<Box<Session>>), HandshakeError> {
        let role = if host.is_some() { Role::Initiator } else { Role::Responder };
        let secret = self.secret.as_ref().map_or(&[][..], Secret::expose);
        let Some(tls) = &self.tls else {
            return Ok((handshake::authenticate(stream, role, local, secret).await?, None));
        };
        let loaded = tls.current();
        let session = match host {
            Some(host) => loaded.client.as_ref().expect("the peer listener has a client side").connect(host),
            None => loaded.server.accept(),
        };
        let mut channel = TlsChannel::establish(stream, session.map_err(HandshakeError::Tls)?).await?;

        if role == Role::Responder
            && let TlsRole::Peer { principals: Some(allowed) } = &tls.role
        {
            let name = loaded.server.principal(channel.session()).map_err(HandshakeError::Tls)?;
            if let Some(principal) = name.map(|name| format!("User:{name}")).filter(|it| !allowed.contains(it)) {
                return Err(HandshakeError::NotSuperUser(principal));
            }
        }

        let certificate = match role {
            Role::Initiator => channel.session().peer_certificate().unwrap_or_default(),
            Role::Responder => loaded.server.certificate().der(),
        };
        let key = [secret, certificate].concat();
        let remote = handshake::authenticate(&mut channel, role, local, &key).await?;
        Ok((remote, Some(channel.into_session()?)))
    }

    fn deliver(&self, reactor: ShardId, event: PeerEvent) {
        self.state().inboxes[usize::from(reactor.0)].put_peer_event(event);
    }

    /// Logs a failed handshake: as a warning if the operator must correct something.
    fn report(&self, direction: &str, error: &HandshakeError) {
        match error {
            HandshakeError::Io(_)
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
