//! Ports for servers whose addresses must be known before they start, or stay the same when they restart.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrStorage, bind, getsockname, setsockopt, socket, sockopt,
};

/// A TCP port of 127.0.0.1 and ::1 that the kernel assigns to no other socket until this is dropped.
///
/// The reserving sockets do not listen, so a server that sets `SO_REUSEADDR` can bind the port, as Corelog and Java do.
/// Without a server, connections are refused.
pub struct ReservedPort {
    number: u16,
    _sockets: Vec<OwnedFd>,
}

impl ReservedPort {
    /// Reserves a free port.
    pub fn any() -> Self {
        // These stay bound, so that each attempt gets another number.
        let mut rejected = Vec::new();
        loop {
            let ipv4 = reserve((Ipv4Addr::LOCALHOST, 0).into()).expect("reserve a port");
            let number = getsockname::<SockaddrIn>(ipv4.as_raw_fd()).expect("a bound socket").port();
            match reserve((Ipv6Addr::LOCALHOST, number).into()) {
                Ok(ipv6) => return Self { number, _sockets: vec![ipv4, ipv6] },
                Err(Errno::EADDRINUSE) => rejected.push(ipv4),
                // The machine has no IPv6.
                Err(_) => return Self { number, _sockets: vec![ipv4] },
            }
        }
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns the port's IPv4 address.
    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }
}

fn reserve(address: SocketAddr) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address))?;
    Ok(socket)
}
