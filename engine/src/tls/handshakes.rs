//! The handshake thread of a reactor, which keeps public-key cryptography off the shards.
//!
//! The thread has a lower priority than the reactors, and exchanges connections with its reactor through lock-free
//! queues. Invariants:
//! - Every submitted connection yields one [`TlsEvent::Handshake`].
//! - A connection holds no TLS state until it has sent a byte and obtained one of [`SLOTS`], in arrival order. The
//!   connection limits bound the others.
//! - A handshake reads at most 64 KiB and ends within [`TIMEOUT`], or [`CONTENDED_TIMEOUT`] while all slots are taken.

use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use corelog_base::config::TlsRole;
use corelog_base::io::{TlsCheckId, TlsUpdate};
use corelog_base::types::{ListenerId, Principal};
use corelog_tls::Session;
use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use super::channel::{TlsChannel, linger};
use super::{TlsListener, TlsService};
use crate::net::handoff::Client;
use crate::runtime::limits::lower_thread_priority;

/// Concurrent handshakes per reactor.
const SLOTS: usize = 256;
/// Limit on the wait for the first byte, and on the handshake.
const TIMEOUT: Duration = Duration::from_secs(10);
const CONTENDED_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on the wait for a slot. Clients have given up by then (`socket.connection.setup.timeout.max.ms`).
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection that has completed its handshake.
pub(crate) struct Established {
    pub(crate) stream: TcpStream,
    pub(crate) session: Box<Session>,
    pub(crate) principal: Principal,
}

/// A result for the reactor.
pub(crate) enum TlsEvent {
    /// `None` if the client disconnected without sending anything, as health checks do.
    Handshake(Client, io::Result<Option<Established>>),
    Checked(TlsCheckId, Result<(), String>),
}

#[derive(Clone)]
struct EventSender {
    events: mpsc::Sender<TlsEvent>,
    wakeup: Arc<EventFd>,
}

impl EventSender {
    fn send(&self, event: TlsEvent) {
        // The receiver is gone once the reactor has stopped.
        let _ = self.events.send(event);
        let _ = self.wakeup.write(1);
    }
}

/// A reactor's handle to its handshake thread, which ends when this is dropped.
pub(crate) struct Handshakes {
    service: TlsService,
    connections: UnboundedSender<(TcpStream, Client, TlsListener)>,
    sender: EventSender,
    events: mpsc::Receiver<TlsEvent>,
}

impl Handshakes {
    /// Starts the thread. Call before pinning the reactor, because a thread inherits its affinity.
    pub(crate) fn start(service: TlsService) -> io::Result<Self> {
        let (sender, events) = mpsc::channel();
        let wakeup = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let sender = EventSender { events: sender, wakeup };
        let (connections, mut submitted) = unbounded_channel();

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let results = sender.clone();
        let slots = Arc::new(Semaphore::new(SLOTS));
        thread::Builder::new().name("tls".to_owned()).spawn(move || {
            lower_thread_priority();
            runtime.block_on(async {
                while let Some((stream, client, listener)) = submitted.recv().await {
                    let results = results.clone();
                    let slots = Arc::clone(&slots);
                    tokio::spawn(async move {
                        let result = accept(stream, &listener, &slots).await;
                        results.send(TlsEvent::Handshake(client, result));
                    });
                }
            });
        })?;
        Ok(Self { service, connections, sender, events })
    }

    /// Returns an eventfd that signals events. It is never reset, so it must be watched edge-triggered.
    pub(crate) fn descriptor(&self) -> RawFd {
        self.sender.wakeup.as_raw_fd()
    }

    /// Returns the listener if it uses TLS.
    pub(crate) fn listener(&self, id: ListenerId) -> Option<TlsListener> {
        self.service.find(|role| *role == TlsRole::Client(id)).cloned()
    }

    pub(crate) fn submit(&self, stream: TcpStream, client: Client, listener: TlsListener) {
        assert!(self.connections.send((stream, client, listener)).is_ok(), "the handshake thread has ended");
    }

    /// Executes [`Action::LoadTls`](corelog_base::io::Action::LoadTls).
    pub(crate) fn load(&self, TlsUpdate { listeners, check }: TlsUpdate) {
        let sender = self.sender.clone();
        match check {
            Some(check) => self.service.check(listeners, move |result| sender.send(TlsEvent::Checked(check, result))),
            None => self.service.apply(listeners),
        }
    }

    pub(crate) fn poll_event(&self) -> Option<TlsEvent> {
        self.events.try_recv().ok()
    }
}

async fn accept(stream: TcpStream, listener: &TlsListener, slots: &Semaphore) -> io::Result<Option<Established>> {
    stream.set_nonblocking(true)?;
    let mut socket = tokio::net::TcpStream::from_std(stream)?;
    if timeout(TIMEOUT, socket.peek(&mut [0])).await?.unwrap_or(0) == 0 {
        return Ok(None);
    }

    let slot = timeout(QUEUE_TIMEOUT, slots.acquire()).await?;
    let result = within_deadline(handshake(&mut socket, listener), slots).await;
    drop(slot);
    if result.is_err() {
        linger(&mut socket).await;
    }

    let (session, principal) = result?;
    let stream = socket.into_std()?;
    stream.set_nonblocking(false)?;
    Ok(Some(Established { stream, session, principal }))
}

async fn handshake(
    socket: &mut tokio::net::TcpStream,
    listener: &TlsListener,
) -> io::Result<(Box<Session>, Principal)> {
    let loaded = listener.current();
    let session = loaded.server.accept().map_err(io::Error::other)?;
    let session = TlsChannel::establish(socket, session).await?.into_session()?;
    let name = loaded.server.principal(&session).map_err(io::Error::other)?;
    Ok((session, name.map_or(Principal::Anonymous, |name| Principal::User(name.into()))))
}

/// Limits the time of a handshake, so that stalled clients cannot hold every slot.
async fn within_deadline<T>(work: impl Future<Output = io::Result<T>>, slots: &Semaphore) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    let started = Instant::now();
    loop {
        match timeout(CONTENDED_TIMEOUT, &mut work).await {
            Ok(result) => return result,
            Err(_) if started.elapsed() < TIMEOUT && slots.available_permits() > 0 => {}
            Err(_) => return Err(ErrorKind::TimedOut.into()),
        }
    }
}
