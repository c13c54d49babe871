//! Listening sockets.
//!
//! `SO_REUSEPORT` is not used: it would let a second broker bind the port, and it balances few connections poorly. When
//! descriptors run out, accepting backs off and clients wait in the backlog.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};
use std::{io, thread};

use corelog_base::config::SocketOptions;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt};

/// Back-off after an accept error such as `EMFILE`.
pub(crate) const ACCEPT_BACKOFF_US: u64 = 200_000;

/// How long startup retries a port that is in use.
const BIND_RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Delay between these retries.
const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A bound socket. It refuses connections until it listens, so that a TCP probe of a starting node fails.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    backlog: Backlog,
}

/// Failure to bind a listener.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}: {error}{}", hint(.error))]
pub struct ListenError {
    address: SocketAddr,
    error: io::Error,
}

impl ListenError {
    /// Whether another socket has the port.
    pub(crate) fn is_in_use(&self) -> bool {
        self.error.kind() == io::ErrorKind::AddrInUse
    }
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
    /// Binds `address` with the kernel's default options, and listens on it.
    ///
    /// # Errors
    /// See [`Self::reserve`].
    pub fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let listener = Self::reserve(address, SocketOptions::default(), false)?;
        listener.listen().map_err(|error| ListenError { address, error })?;
        Ok(listener)
    }

    /// Binds `address` without listening. Port 0 picks a free port.
    ///
    /// As in Java, a wildcard address covers IPv4 and IPv6, unless `shares_port` says that another listener has the port
    /// in the other family (KIP-797).
    ///
    /// # Errors
    /// Fails if the address is unavailable. Retries briefly if the port is in use, because the rings of a killed process,
    /// and their sockets, outlive it.
    pub fn reserve(address: SocketAddr, options: SocketOptions, shares_port: bool) -> Result<Self, ListenError> {
        let bind = || -> io::Result<Self> {
            let socket = if address.ip() == Ipv4Addr::UNSPECIFIED && !shares_port {
                match bound_socket((Ipv6Addr::UNSPECIFIED, address.port()).into(), true) {
                    // The kernel has no IPv6.
                    Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) => bound_socket(address, false)?,
                    result => result?,
                }
            } else {
                bound_socket(address, !shares_port)?
            };

            // Accepted sockets inherit these options.
            setsockopt(&socket, sockopt::TcpNoDelay, &true)?;
            // Detects dead clients even if the idle timeout is disabled.
            setsockopt(&socket, sockopt::KeepAlive, &true)?;
            if let Some(bytes) = options.send_buffer_bytes {
                setsockopt(&socket, sockopt::SndBuf, &bytes)?;
            }
            if let Some(bytes) = options.receive_buffer_bytes {
                setsockopt(&socket, sockopt::RcvBuf, &bytes)?;
            }

            let socket = TcpListener::from(socket);
            let mut address = address;
            address.set_port(socket.local_addr()?.port());
            let backlog = options.backlog.and_then(|length| Backlog::new(length).ok()).unwrap_or(Backlog::MAXCONN);
            Ok(Self { socket, address, backlog })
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

    /// Starts to queue connections. Repeated calls have no effect.
    pub(crate) fn listen(&self) -> io::Result<()> {
        // Accepted sockets inherit the option, which lets the next process bind the port while they are in TIME_WAIT.
        setsockopt(&self.socket, sockopt::ReuseAddr, &true)?;
        Ok(nix::sys::socket::listen(&self.socket, self.backlog)?)
    }

    /// Returns the socket in non-blocking mode. It must be listening.
    pub(crate) fn into_nonblocking(self) -> io::Result<TcpListener> {
        self.socket.set_nonblocking(true)?;
        Ok(self.socket)
    }

    /// Returns the bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

/// Creates a socket and binds it. With `is_dual_stack`, a wildcard address covers IPv4 and IPv6.
fn bound_socket(address: SocketAddr, is_dual_stack: bool) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv6() { AddressFamily::Inet6 } else { AddressFamily::Inet };
    let socket = nix::sys::socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &!is_dual_stack)?;
    }

    // Sockets with SO_REUSEADDR can share a port until one listens. So that a second broker fails here, the option is
    // set only to get past the connections of an earlier process.
    let bind = || nix::sys::socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(address));
    match bind() {
        Err(Errno::EADDRINUSE) => {
            setsockopt(&socket, sockopt::ReuseAddr, &true)?;
            bind()?;
            setsockopt(&socket, sockopt::ReuseAddr, &false)?;
        }
        result => result?,
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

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

    fn reserve(address: &str, options: SocketOptions) -> Listener {
        Listener::reserve(address.parse().unwrap(), options, false).unwrap()
    }

    #[test]
    fn reserved_port_refuses_clients_and_other_brokers() {
        let mut address = "127.0.0.1:0".to_owned();
        // The second round finds a connection of the first in TIME_WAIT.
        for _ in 0..2 {
            let listener = reserve(&address, SocketOptions::default());
            let refused = TcpStream::connect(listener.address()).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            assert_eq!(bound_socket(listener.address(), true).err(), Some(Errno::EADDRINUSE));

            listener.listen().unwrap();
            let _client = TcpStream::connect(listener.address()).unwrap();
            drop(listener.socket.accept().unwrap());
            address = listener.address().to_string();
        }
    }

    #[test]
    fn accepted_sockets_have_the_configured_buffers() {
        let options =
            SocketOptions { send_buffer_bytes: Some(20_000), receive_buffer_bytes: Some(30_000), backlog: Some(7) };
        let listener = reserve("127.0.0.1:0", options);
        listener.listen().unwrap();
        let _client = TcpStream::connect(listener.address()).unwrap();
        let (stream, _) = listener.socket.accept().unwrap();

        // Linux doubles both sizes for its bookkeeping.
        assert_eq!(nix::sys::socket::getsockopt(&stream, sockopt::SndBuf), Ok(40_000));
        assert_eq!(nix::sys::socket::getsockopt(&stream, sockopt::RcvBuf), Ok(60_000));
        assert_eq!(i32::from(listener.backlog), 7);
    }
}
