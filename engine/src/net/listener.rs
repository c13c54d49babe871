//! Listening sockets and the single-shard acceptor.
//!
//! `SO_REUSEPORT` is not used: it would let a second broker bind the port, and it balances few connections poorly. When
//! descriptors run out, accepting backs off and clients wait in the backlog.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};
use std::{io, thread};

use corelog_base::types::ListenerId;
use nix::errno::Errno;
use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};

use crate::runtime::ring::{Completion, Ring, Token};
use crate::runtime::socket;

/// Back-off after an accept error such as `EMFILE`.
pub(crate) const ACCEPT_BACKOFF_US: u64 = 200_000;

/// How long startup retries a port that is in use.
const BIND_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay between these retries.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A bound listening socket. Clients wait in the backlog until the reactors run.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
}

/// Failure to bind a listener.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}{}", hint(.error))]
pub struct ListenError {
    address: SocketAddr,
    error: io::Error,
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "; is another broker running? Stop it or use another port",
        io::ErrorKind::AddrNotAvailable => "; this machine does not have that address",
        io::ErrorKind::PermissionDenied => "; ports below 1024 require CAP_NET_BIND_SERVICE",
        _ => "",
    }
}

impl Listener {
    /// Binds `address`. Port 0 picks a free port.
    ///
    /// Retries briefly if the port is in use, because the rings of a killed process, and their sockets, outlive it.
    pub fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let bind = || -> io::Result<Self> {
            let socket = TcpListener::bind(address)?;
            listen(&socket, Backlog::MAXCONN)?;
            // Accepted sockets inherit it.
            setsockopt(&socket, sockopt::TcpNoDelay, &true)?;
            // Detects dead clients even if the idle timeout is disabled.
            setsockopt(&socket, sockopt::KeepAlive, &true)?;
            let address = socket.local_addr()?;
            Ok(Self { socket, address })
        };
        let started = Instant::now();
        loop {
            match bind() {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && started.elapsed() < BIND_RETRY_TIMEOUT => {
                    thread::sleep(BIND_RETRY_INTERVAL);
                }
                result => return result.map_err(|error| ListenError { address, error }),
            }
        }
    }

    pub(crate) fn into_nonblocking(self) -> io::Result<TcpListener> {
        self.socket.set_nonblocking(true)?;
        Ok(self.socket)
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Result of an accept operation.
pub(crate) enum Accepted {
    Connection(TcpStream, SocketAddr),
    /// The client already disconnected, or the operation was cancelled.
    Aborted,
    /// The accept failed and will be retried after a delay.
    Backoff(Errno),
}

/// Accepts one listener's connections on the ring.
pub(crate) struct Acceptor {
    pub(crate) id: ListenerId,
    socket: Option<TcpListener>,
    multishot: bool,
    accepting: bool,
    /// End of the back-off after an accept error.
    retry_at_us: Option<u64>,
}

impl Acceptor {
    pub(crate) fn new(id: ListenerId, listener: Listener) -> Self {
        Self { id, socket: Some(listener.socket), multishot: true, accepting: false, retry_at_us: None }
    }

    /// Submits an accept unless one is in flight, or the acceptor is backing off or closed.
    pub(crate) fn start(&mut self, ring: &mut Ring, now_us: u64) {
        if self.accepting || self.retry_at_us.is_some_and(|at| now_us < at) {
            return;
        }
        if let Some(socket) = &self.socket {
            self.retry_at_us = None;
            self.accepting = true;
            let multishot = self.multishot && ring.features().multishot_accept;
            socket::accept(ring, socket, self.id.0.into(), multishot);
        }
    }

    /// End of the current back-off.
    pub(crate) fn next_deadline_us(&self) -> Option<u64> {
        self.retry_at_us
    }

    /// Handles an accept completion. Call [`Acceptor::start`] afterwards.
    pub(crate) fn accepted(&mut self, completion: &Completion, now_us: u64) -> Accepted {
        self.accepting = completion.more();
        match socket::accepted(completion) {
            Ok(stream) => match stream.peer_addr() {
                Ok(client_addr) => Accepted::Connection(stream, client_addr),
                Err(_) => Accepted::Aborted,
            },
            Err(Errno::EINVAL) if self.multishot => {
                self.multishot = false;
                Accepted::Aborted
            }
            Err(Errno::ECONNABORTED | Errno::EINTR | Errno::ECANCELED) => Accepted::Aborted,
            Err(errno) => {
                self.retry_at_us = self.socket.is_some().then_some(now_us + ACCEPT_BACKOFF_US);
                Accepted::Backoff(errno)
            }
        }
    }

    /// Closes the listening socket.
    pub(crate) fn close(&mut self, ring: &mut Ring) {
        self.retry_at_us = None;
        if let Some(socket) = self.socket.take()
            && self.accepting
        {
            ring.cancel(socket.as_raw_fd(), Token::Accept(self.id.0.into()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_errors_include_a_hint() {
        let first = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        assert_ne!(first.address().port(), 0);
        let error = Listener::bind(first.address()).unwrap_err().to_string();
        assert!(error.contains("another broker") && error.contains(&first.address().to_string()), "{error}");
        let error = Listener::bind("203.0.113.1:0".parse().unwrap()).unwrap_err().to_string();
        assert!(error.contains("does not have that address"), "{error}");
    }
}
