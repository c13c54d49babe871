//! Ports for servers whose addresses must be known before they start.

use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{AddressFamily, SockFlag, SockType, SockaddrIn, bind, getsockname, setsockopt, socket, sockopt};

/// A TCP port of 127.0.0.1 that the kernel assigns to no other socket until this is dropped.
///
/// The reserving socket does not listen, so a server that sets `SO_REUSEADDR` can bind the port, as Corelog and Java do.
pub struct ReservedPort(OwnedFd);

impl ReservedPort {
    /// Reserves a free port.
    pub fn any() -> Self {
        let socket =
            socket(AddressFamily::Inet, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).expect("create a socket");
        setsockopt(&socket, sockopt::ReuseAddr, &true).expect("set SO_REUSEADDR");
        bind(socket.as_raw_fd(), &SockaddrIn::new(127, 0, 0, 1, 0)).expect("reserve a port");
        Self(socket)
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        getsockname::<SockaddrIn>(self.0.as_raw_fd()).expect("a bound socket").port()
    }
}
