//! A broker's address with the security settings for it, for the workloads that open connections without a client.

use std::cmp::Ordering;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

use corelog_client::security::{Security, Stream};

use crate::{Error, Result};

/// Time limit for trying one of several addresses of a host.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A resolved broker. Compared by address; cloning is cheap.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// The socket address.
    pub address: SocketAddr,
    /// The advertised host, which a TLS certificate must name.
    host: Arc<str>,
    security: Security,
}

impl Endpoint {
    /// Resolves a broker's host name, preferring the first address that accepts connections.
    pub fn resolve(host: &str, port: u16, security: &Security) -> Result<Self> {
        let addresses: Vec<_> = match (host, port).to_socket_addrs() {
            Ok(addresses) => addresses.collect(),
            Err(error) => return Err(Error::context(format!("cannot resolve {host}:{port}"), error)),
        };

        // A name such as localhost may have an IPv6 address on which the broker does not listen.
        let listens = |address: &SocketAddr| TcpStream::connect_timeout(address, PROBE_TIMEOUT).is_ok();
        let address = match addresses[..] {
            [] => return Err(Error::Broker(format!("no address found for {host}"))),
            [only] => only,
            [first, ..] => addresses.into_iter().find(listens).unwrap_or(first),
        };
        Ok(Self { address, host: host.into(), security: security.clone() })
    }

    /// Resolves another broker of the same cluster, as named in a response.
    pub fn sibling(&self, host: &str, port: i32) -> Result<Self> {
        Self::resolve(host, u16::try_from(port).unwrap_or(0), &self.security)
    }

    /// Opens a blocking connection whose TLS handshake has not started. `timeout` also applies to each read.
    pub fn open(&self, timeout: Duration) -> Result<Stream> {
        let stream = TcpStream::connect_timeout(&self.address, timeout).and_then(|socket| {
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(timeout))?;
            self.security.wrap(socket, &self.host)
        });
        stream.map_err(|error| self.failed(error))
    }

    /// Like [`Self::open`], but completes the TLS handshake and SASL.
    pub fn connect(&self, timeout: Duration) -> Result<(Stream, Session)> {
        let mut stream = self.open(timeout)?;
        stream.handshake().map_err(|error| self.failed(error))?;

        let mut session = Session { security: self.security.clone(), timeout, renew_at: None };
        session.authenticate(&mut stream).map_err(|error| self.failed(error))?;
        Ok((stream, session))
    }

    fn failed(&self, error: io::Error) -> Error {
        let is_out_of_ports = error.kind() == ErrorKind::AddrNotAvailable;
        let hint = if is_out_of_ports { " (check net.ipv4.ip_local_port_range)" } else { "" };
        Error::context(format!("cannot connect to {}{hint}", self.address), error)
    }
}

/// The SASL session of a connection. The default never expires.
#[derive(Debug, Default)]
pub struct Session {
    security: Security,
    timeout: Duration,
    renew_at: Option<Instant>,
}

impl Session {
    /// Whether [`Self::authenticate`] must precede the next request (KIP-368).
    pub fn is_expiring(&self) -> bool {
        self.renew_at.is_some_and(|at| at <= Instant::now())
    }

    /// Starts or renews the session. The stream must be blocking and have no request in flight.
    pub fn authenticate(&mut self, stream: &mut Stream) -> io::Result<()> {
        let previous = stream.socket().read_timeout()?;
        stream.socket().set_read_timeout(Some(self.timeout))?;
        self.renew_at = self.security.authenticate(stream)?.map(|after| Instant::now() + after);
        stream.socket().set_read_timeout(previous)
    }
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

impl Eq for Endpoint {}

impl PartialOrd for Endpoint {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Endpoint {
    fn cmp(&self, other: &Self) -> Ordering {
        self.address.cmp(&other.address)
    }
}
