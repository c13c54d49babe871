//! Waiting for socket events.

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollEvent, EpollTimeout};

/// Returns the number of `events` filled in, which is zero if a signal interrupts the wait.
pub(super) fn wait_for_events(epoll: &Epoll, events: &mut [EpollEvent], timeout: EpollTimeout) -> nix::Result<usize> {
    match epoll.wait(events, timeout) {
        Err(Errno::EINTR) => Ok(0),
        result => result,
    }
}
