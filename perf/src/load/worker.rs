//! Event loop of one load generator thread.
//!
//! Workers have no mutable state in common and report statistics once per interval. After the measurement window, only
//! the backlog is sent; see [`super::drain`].

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::time::TimeSpec;
use nix::time::ClockId;

use super::consumer::Consumer;
use super::context::Context;
use super::drain::{Outstanding, check_timeout};
use super::epoll::wait_for_events;
use super::interval_stats::{IntervalStats, LATE};
use super::producer::Producer;
use super::schedule::SECOND;
use super::socket::Socket;
use crate::Result;

/// Poll interval of the stop flag.
const WAIT_MAX: u64 = SECOND / 10;

const EVENTS_MAX: usize = 256;

/// Counter of scheduled records still unacknowledged at the end of the run.
pub const OVERDUE: &str = "overdue records";
/// Counter of load generator CPU time, in nanoseconds.
pub const GENERATOR_CPU: &str = "own CPU ns";

/// A client driven by a worker.
#[derive(Debug)]
pub enum Client {
    /// Sends Produce requests.
    Producer(Producer),
    /// Sends Fetch requests.
    Consumer(Consumer),
}

impl Client {
    fn socket(&self) -> &Socket {
        match self {
            Self::Producer(producer) => producer.socket(),
            Self::Consumer(consumer) => consumer.socket(),
        }
    }

    fn is_blocked(&self) -> bool {
        match self {
            Self::Producer(producer) => producer.is_blocked(),
            Self::Consumer(consumer) => consumer.is_blocked(),
        }
    }

    fn served(&self) -> u64 {
        match self {
            Self::Producer(producer) => producer.served(),
            Self::Consumer(consumer) => consumer.served(),
        }
    }

    fn is_done(&self) -> bool {
        match self {
            Self::Producer(producer) => producer.is_done(),
            Self::Consumer(consumer) => consumer.is_done(),
        }
    }

    /// Sends pending requests and returns the next wake-up time.
    fn send(&mut self, context: &mut Context) -> Result<Option<u64>> {
        match self {
            Self::Producer(producer) => producer.send(context),
            Self::Consumer(consumer) => consumer.fetch(context).map(|()| None),
        }
    }

    fn receive(&mut self, context: &mut Context) -> Result<()> {
        match self {
            Self::Producer(producer) => producer.receive(context),
            Self::Consumer(consumer) => consumer.receive(context),
        }
    }

    fn oldest_request_at(&self) -> Option<u64> {
        match self {
            Self::Producer(producer) => producer.oldest_request_at(),
            Self::Consumer(consumer) => consumer.oldest_request_at(),
        }
    }
}

/// One worker's statistics for one interval.
#[derive(Debug)]
pub struct IntervalReport {
    /// Index from [`super::interval_stats::Window::interval_of`].
    pub interval: i64,
    /// Statistics of the interval.
    pub stats: IntervalStats,
    /// Per-client totals; empty except in the final report.
    pub served: Vec<ClientTotal>,
}

/// Total traffic of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientTotal {
    /// False for a consumer.
    pub is_producer: bool,
    /// Records acknowledged or received.
    pub records: u64,
}

/// Timer, epoll and measurement state of a client.
#[derive(Clone, Copy, Debug, Default)]
struct ClientState {
    /// Next wake-up time, or 0 for none.
    wakes_at: u64,
    wants_writable: bool,
    /// Records of the warm-up.
    unmeasured: u64,
}

/// Drives a set of clients with one epoll instance and a timer heap.
#[derive(Debug)]
pub struct Worker {
    context: Context,
    clients: Vec<Client>,
    states: Vec<ClientState>,
    epoll: Epoll,
    timers: BinaryHeap<Reverse<(u64, usize)>>,
    reports: Sender<IntervalReport>,
    until_records: Option<u64>,
    interval: i64,
    cpu: u64,
}

impl Worker {
    /// Creates a worker that sends its statistics to `reports`. With `until_records`, it closes its window once every
    /// client has that many measured records.
    pub fn new(
        context: Context,
        clients: Vec<Client>,
        until_records: Option<u64>,
        reports: Sender<IntervalReport>,
    ) -> Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for (index, client) in clients.iter().enumerate() {
            epoll.add(client.socket(), EpollEvent::new(EpollFlags::EPOLLIN, index as u64))?;
        }

        let interval = context.window.interval_of(0);
        let states = vec![ClientState::default(); clients.len()];
        Ok(Self {
            context,
            clients,
            states,
            epoll,
            timers: BinaryHeap::new(),
            reports,
            until_records,
            interval,
            cpu: 0,
        })
    }

    /// Runs until the clients finish, time runs out or `stop` is set. Statistics are reported even if a client fails.
    pub fn work(mut self, stop: &AtomicBool) -> Result<()> {
        self.cpu = cpu_time();
        let result = self.run_loop(stop);
        let verified = self.finish();
        // Missing records are expected after a failure or an interrupt.
        if stop.load(Ordering::Relaxed) { result } else { result.and(verified) }
    }

    fn run_loop(&mut self, stop: &AtomicBool) -> Result<()> {
        for index in 0..self.clients.len() {
            self.send(index)?;
        }

        let mut events = [EpollEvent::empty(); EVENTS_MAX];
        while !stop.load(Ordering::Relaxed) {
            let now = self.context.clock.now();
            if now >= self.context.window.end_of(self.interval) || now >= self.context.window.ends {
                self.report_interval(now)?;
            }
            if self.is_over(now)? {
                break;
            }

            self.fire_timers(now)?;
            let count = self.wait(&mut events)?;
            for event in &events[..count] {
                let index = event.data() as usize;
                if event.events().intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP) {
                    self.clients[index].receive(&mut self.context)?;
                }
                self.send(index)?;
            }
        }
        Ok(())
    }

    fn fire_timers(&mut self, now: u64) -> Result<()> {
        while let Some(Reverse((at, index))) = self.timers.peek().copied()
            && at <= now
        {
            self.timers.pop();

            // A timer that an earlier one has replaced stays in the heap.
            if self.states[index].wakes_at == at {
                self.states[index].wakes_at = 0;
                self.send(index)?;
            }
        }
        Ok(())
    }

    /// Whether the clients have finished or draining is complete.
    fn is_over(&self, now: u64) -> Result<bool> {
        let ends = self.context.window.ends;
        if now < ends {
            return Ok(self.clients.iter().all(Client::is_done));
        }

        let oldest_request_at = self.oldest_request_at();
        check_timeout(oldest_request_at, now)?;

        let producers = || {
            self.clients.iter().filter_map(|client| match client {
                Client::Producer(producer) => Some(producer),
                Client::Consumer(_) => None,
            })
        };
        let outstanding = Outstanding {
            is_unsent: producers().any(|producer| producer.waiting(ends) > 0),
            is_in_flight: producers().any(|producer| !producer.is_idle()),
            is_undelivered: !self.context.has_arrived(),
            is_unverified: !self.context.is_verified(),
            oldest_request_at,
            last_progress_at: self.context.last_progress_at,
        };
        Ok(outstanding.is_over(ends, now))
    }

    /// Send time of the oldest in-flight request.
    fn oldest_request_at(&self) -> Option<u64> {
        self.clients.iter().filter_map(Client::oldest_request_at).min()
    }

    fn send(&mut self, index: usize) -> Result<()> {
        let client = &mut self.clients[index];
        let state = &mut self.states[index];
        if let Some(at) = client.send(&mut self.context)?
            && (state.wakes_at == 0 || at < state.wakes_at)
        {
            state.wakes_at = at.max(1);
            self.timers.push(Reverse((state.wakes_at, index)));
        }

        if client.is_blocked() != state.wants_writable {
            state.wants_writable = !state.wants_writable;
            let mut flags = EpollFlags::EPOLLIN;
            flags.set(EpollFlags::EPOLLOUT, state.wants_writable);
            self.epoll.modify(client.socket(), &mut EpollEvent::new(flags, index as u64))?;
        }
        Ok(())
    }

    /// Waits for events or the next timer. Uses ppoll because epoll's millisecond timeout is too coarse.
    fn wait(&self, events: &mut [EpollEvent]) -> Result<usize> {
        let now = self.context.clock.now();
        let next_timer = self.timers.peek().map_or(u64::MAX, |Reverse((at, _))| *at);
        let deadline = next_timer.min(self.context.window.end_of(self.interval));
        let timeout = deadline.saturating_sub(now).min(WAIT_MAX);

        if timeout > 0 {
            let mut fds = [PollFd::new(self.epoll.0.as_fd(), PollFlags::POLLIN)];
            match ppoll(&mut fds, Some(TimeSpec::new(0, timeout as i64)), None) {
                Ok(0) | Err(nix::errno::Errno::EINTR) => return Ok(0),
                Ok(_) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(wait_for_events(&self.epoll, events, EpollTimeout::ZERO)?)
    }

    /// Reports the statistics if a new interval has started.
    fn report_interval(&mut self, now: u64) -> Result<()> {
        let mut interval = self.context.window.interval_of(now);
        if interval == self.interval {
            return Ok(());
        }

        if self.interval < 0 {
            for (client, state) in self.clients.iter().zip(&mut self.states) {
                state.unmeasured = client.served();
            }
        } else if self.has_enough_records() {
            self.context.window.ends = self.context.window.ends.min(now);
            interval = LATE;
        }

        self.send_report(Vec::new());
        self.interval = interval;
        check_timeout(self.oldest_request_at(), now)
    }

    /// Sends and resets the statistics of the current interval.
    fn send_report(&mut self, served: Vec<ClientTotal>) {
        let mut stats = std::mem::take(&mut self.context.stats);
        let cpu = cpu_time();
        stats.count(GENERATOR_CPU, cpu - self.cpu);
        self.cpu = cpu;

        // The receiver is gone if the run was aborted.
        let _ = self.reports.send(IntervalReport { interval: self.interval, stats, served });
    }

    fn has_enough_records(&self) -> bool {
        let Some(records) = self.until_records else { return false };
        self.clients.iter().zip(&self.states).all(|(client, state)| client.served() - state.unmeasured >= records)
    }

    /// Abandons outstanding records and sends the final report.
    fn finish(&mut self) -> Result<()> {
        for client in &mut self.clients {
            if let Client::Producer(producer) = client {
                let overdue = producer.abandon(&mut self.context);
                self.context.stats.count(OVERDUE, overdue);
            }
        }
        let verified = self.context.abandon();

        let total = |client: &Client| ClientTotal {
            is_producer: matches!(client, Client::Producer(_)),
            records: client.served(),
        };
        self.send_report(self.clients.iter().map(total).collect());
        verified
    }
}

/// CPU time of this thread, in nanoseconds.
pub fn cpu_time() -> u64 {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("thread CPU clock is available");
    time.tv_sec() as u64 * SECOND + time.tv_nsec() as u64
}
