//! Thousands of clients on one thread.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use super::Driver;
use crate::client::{Client, ClientConfig};
use crate::cluster::ConnectionId;

const EVENTS_MAX: usize = 256;

/// An epoll token has the index of the client in these low bits, and the connection id above them.
const INDEX_BITS: u32 = 24;

/// Drivers with a common clock and epoll instance, so that a client costs time only when it has work.
///
/// For each client that [`Self::wait`] returns, the caller takes its events, gives it new work, and calls [`Self::flush`].
#[derive(Debug)]
pub struct DriverSet {
    epoll: Epoll,
    started: Instant,
    drivers: Vec<Driver>,
    /// Wake-up times with their clients, at most one for each.
    timers: BTreeSet<(Duration, usize)>,
    /// The time in each client's last entry in `timers`.
    wake_times: Vec<Duration>,
}

impl DriverSet {
    /// Creates an empty set. Fails if the epoll instance cannot be created.
    pub fn new() -> nix::Result<Self> {
        Ok(Self {
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            started: Instant::now(),
            drivers: Vec::new(),
            timers: BTreeSet::new(),
            wake_times: Vec::new(),
        })
    }

    /// Adds a client and returns its index, counting from 0. The next [`Self::wait`] returns it.
    pub fn add(&mut self, config: ClientConfig) -> usize {
        let index = self.drivers.len();
        assert!(index < 1 << INDEX_BITS, "too many clients");
        self.drivers.push(Driver { started: self.started, ..Driver::new(config) });
        self.wake_times.push(Duration::ZERO);
        self.wake(index);
        index
    }

    /// Returns the time on the clients' clock.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns a client.
    pub fn client(&self, index: usize) -> &Client {
        self.drivers[index].client()
    }

    /// Returns a client and the current time. Changes take effect at its next [`Self::flush`].
    pub fn client_mut(&mut self, index: usize) -> (&mut Client, Duration) {
        self.drivers[index].client_mut()
    }

    /// Makes the next [`Self::wait`] return a client at once.
    pub fn wake(&mut self, index: usize) {
        self.set_timer(index, Duration::ZERO);
    }

    /// Polls a client and performs its actions. [`Self::wait`] returns it again at `wake_at`, or earlier if it has work.
    ///
    /// # Errors
    /// If a new socket cannot be added to the epoll instance.
    pub fn flush(&mut self, index: usize, wake_at: Option<Duration>) -> nix::Result<()> {
        let driver = &mut self.drivers[index];
        let event_count = driver.client.event_count();
        // Read before the poll: a deadline that passes during it must not be taken for one that it has handled.
        let now = self.started.elapsed();
        driver.try_fallback_addresses(now);
        driver.run_actions();

        for (id, socket) in driver.sockets.iter_mut().filter(|(_, socket)| !socket.is_registered) {
            let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT | EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLET;
            self.epoll.add(socket.stream.socket(), EpollEvent::new(flags, id.0 << INDEX_BITS | index as u64))?;
            socket.is_registered = true;
        }

        if driver.client.event_count() > event_count {
            self.wake(index);
        } else {
            let deadlines = [wake_at, driver.client.deadline(now), driver.next_address_at()];
            self.set_timer(index, deadlines.into_iter().flatten().min().unwrap_or(Duration::MAX));
        }
        Ok(())
    }

    /// Waits for up to `wait_max` and performs the socket I/O. Returns the clients that had some, or whose timer has expired.
    ///
    /// # Errors
    /// If waiting fails for another reason than a signal.
    pub fn wait(&mut self, wait_max: Duration) -> nix::Result<Vec<usize>> {
        let next_timer = self.timers.first().map_or(Duration::MAX, |(at, _)| *at);
        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        let count = match self.wait_for_events(&mut events, wait_max.min(next_timer.saturating_sub(self.now()))) {
            Err(Errno::EINTR) => 0,
            result => result?,
        };

        let mut active = Vec::new();
        for event in &events[..count] {
            let index = (event.data() & ((1 << INDEX_BITS) - 1)) as usize;
            handle_event(&mut self.drivers[index], ConnectionId(event.data() >> INDEX_BITS), event.events());
            active.push(index);
        }

        let now = self.now();
        while let Some(&(at, index)) = self.timers.first()
            && at <= now
        {
            self.timers.pop_first();
            active.push(index);
        }
        Ok(active)
    }

    fn wait_for_events(&self, events: &mut [EpollEvent], timeout: Duration) -> nix::Result<usize> {
        // epoll's own timeout is in milliseconds, which is too coarse for pacing records.
        let mut descriptors = [PollFd::new(self.epoll.0.as_fd(), PollFlags::POLLIN)];
        if !timeout.is_zero() && ppoll(&mut descriptors, Some(timeout.into()), None)? == 0 {
            return Ok(0);
        }
        self.epoll.wait(events, EpollTimeout::ZERO)
    }

    fn set_timer(&mut self, index: usize, at: Duration) {
        self.timers.remove(&(self.wake_times[index], index));
        self.wake_times[index] = at;
        self.timers.insert((at, index));
    }
}

/// Events are edge-triggered, so this must leave nothing for a later one.
fn handle_event(driver: &mut Driver, id: ConnectionId, flags: EpollFlags) {
    if flags.contains(EpollFlags::EPOLLIN) {
        driver.readable(id);
    }

    // Input can complete a TLS handshake for which the output was waiting.
    driver.writable(id);

    // A short read has stopped before the end of the stream.
    if flags.intersects(EpollFlags::EPOLLRDHUP | EpollFlags::EPOLLHUP | EpollFlags::EPOLLERR) {
        driver.readable(id);
    }
}
