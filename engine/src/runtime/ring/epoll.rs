//! The epoll backend: io_uring's completion semantics on top of non-blocking sockets and thread pools.
//!
//! A socket operation is attempted on submission and, if it would block, again on each readiness event. Sockets are
//! registered once, edge-triggered, so a request costs no `epoll_ctl` and normally no call that returns `EAGAIN`.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use super::op::{BACKOFF_US, Op};
use super::pool::Pool;
use super::{Completion, DRAIN_MAX, Token};
use crate::runtime::clock;
use crate::runtime::notifier::Notifier;
use crate::runtime::provided::{CHUNK_BYTES, ProvidedBuffers};

/// Event data of the timer and of the pools' notifier. All other events carry their descriptor.
const TIMER: u64 = u64::MAX;
const POOLS: u64 = u64::MAX - 1;

/// A commit may sync many files, and concurrent syncs share a device flush.
const COMMIT_THREADS_MAX: usize = 32;
/// Twice the number of background jobs, which leaves threads for reads.
const BULK_THREADS_MAX: usize = 16;

const READ_EDGE: EpollFlags = EpollFlags::EPOLLIN.union(EpollFlags::EPOLLET);
const SOCKET_EDGES: EpollFlags = READ_EDGE.union(EpollFlags::EPOLLOUT).union(EpollFlags::EPOLLRDHUP);
const FAILED: EpollFlags = EpollFlags::EPOLLERR.union(EpollFlags::EPOLLHUP);

/// Indices into [`Source::waiters`].
const INBOUND: usize = 0;
const OUTBOUND: usize = 1;

pub(super) struct EpollDriver {
    epoll: Epoll,
    events: Vec<EpollEvent>,
    /// Indexed by descriptor. Boxed because most descriptors belong to files or to other shards.
    sources: Vec<Option<Box<Source>>>,
    submissions: VecDeque<(Op, Token)>,
    completions: VecDeque<Completion>,
    /// Deadlines of [`Op::Backoff`], in order.
    backoffs: VecDeque<(u64, Token)>,
    /// Provides microsecond timeouts, which `epoll_wait` lacks.
    timer: TimerFd,
    timer_at_us: Option<u64>,
    /// Runs commits, so that they never queue after write-back or reads.
    commit_pool: Pool,
    bulk_pool: Pool,
    notifier: Arc<Notifier>,
    /// Calls of `epoll_wait`.
    pub(super) waits: u64,
}

/// Readiness state of one descriptor.
#[derive(Default)]
struct Source {
    registered: bool,
    /// The receive queue was emptied, and no event has arrived since.
    drained: bool,
    /// End of stream or an error is pending. No further event will announce it.
    hung_up: bool,
    waiters: [Option<Waiter>; 2],
}

/// An operation waiting for readiness.
struct Waiter {
    op: Op,
    token: Token,
    /// Bytes transferred so far.
    done: usize,
}

impl Waiter {
    /// Ends the operation early. As in io_uring, a partial transfer takes precedence over the error.
    fn abort(&self, errno: Errno) -> Completion {
        Completion::new(self.token, if self.done > 0 { Ok(self.done) } else { Err(errno) })
    }
}

impl EpollDriver {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?;
        let notifier = Arc::new(Notifier::new()?);
        epoll.add(&timer, EpollEvent::new(READ_EDGE, TIMER))?;
        register(&epoll, notifier.descriptor(), EpollEvent::new(READ_EDGE, POOLS))?;
        Ok(Self {
            epoll,
            events: vec![EpollEvent::empty(); DRAIN_MAX],
            sources: Vec::new(),
            submissions: VecDeque::new(),
            completions: VecDeque::new(),
            backoffs: VecDeque::new(),
            timer,
            timer_at_us: None,
            commit_pool: Pool::new(COMMIT_THREADS_MAX, Arc::clone(&notifier))?,
            bulk_pool: Pool::new(BULK_THREADS_MAX, Arc::clone(&notifier))?,
            notifier,
            waits: 0,
        })
    }

    /// Discards the state of a previous socket with the same descriptor.
    pub(super) fn attach(&mut self, fd: RawFd) {
        *source(&mut self.sources, fd) = Source::default();
    }

    /// Stops the events of an open socket.
    pub(super) fn detach(&mut self, fd: RawFd) {
        // SAFETY: The caller owns the descriptor. The call fails only if it was never registered.
        let _ = self.epoll.delete(unsafe { BorrowedFd::borrow_raw(fd) });
    }

    /// # Safety
    /// As for [`super::Ring::push`].
    #[inline(never)]
    pub(super) unsafe fn push(&mut self, op: Op, token: Token) {
        self.submissions.push_back((op, token));
    }

    pub(super) fn completions(&mut self) -> impl Iterator<Item = Completion> {
        std::iter::from_fn(|| self.completions.pop_front())
    }

    /// Starts the queued operations and polls once. With `wait`, and if nothing has completed, sleeps until an event or
    /// `until_us`. Returns whether it may have slept.
    pub(super) fn run(&mut self, buffers: &mut ProvidedBuffers, wait: bool, until_us: Option<u64>) -> io::Result<bool> {
        while let Some((op, token)) = self.submissions.pop_front() {
            self.start(op, token, buffers);
        }
        let sleep = wait && self.completions.is_empty() && self.notifier.may_sleep();
        if sleep && let Some(at_us) = until_us.into_iter().chain(self.backoffs.front().map(|(at, _)| *at)).min() {
            self.arm_timer(at_us)?;
        }
        self.waits += 1;
        let polled = self.epoll.wait(&mut self.events, if sleep { EpollTimeout::NONE } else { EpollTimeout::ZERO });
        self.notifier.awake();
        let count = if polled == Err(Errno::EINTR) { 0 } else { polled? };
        for index in 0..count {
            match self.events[index].data() {
                TIMER => self.timer_at_us = None,
                POOLS => {}
                fd => self.handle_event(fd as RawFd, self.events[index].events(), buffers),
            }
        }
        if self.notifier.take_pending() {
            self.commit_pool.collect(&mut self.completions);
            self.bulk_pool.collect(&mut self.completions);
        }
        while let Some((_, token)) = self.backoffs.pop_front_if(|(at_us, _)| *at_us <= clock::monotonic_us()) {
            self.completions.push_back(Completion::new(token, Err(Errno::ETIME)));
        }
        Ok(sleep)
    }

    /// Ensures a wake-up by `at_us`. An earlier timer is kept: one spurious wake-up is cheaper than frequent rearming.
    fn arm_timer(&mut self, at_us: u64) -> Result<(), Errno> {
        if self.timer_at_us.is_none_or(|armed| at_us < armed) {
            // Zero would disarm the timer.
            let at = Expiration::OneShot(Duration::from_micros(at_us.max(1)).into());
            self.timer.set(at, TimerSetTimeFlags::TFD_TIMER_ABSTIME)?;
            self.timer_at_us = Some(at_us);
        }
        Ok(())
    }

    fn start(&mut self, op: Op, token: Token, buffers: &mut ProvidedBuffers) {
        let (fd, direction, interest) = match op {
            Op::PollReadable { fd } => (fd, INBOUND, READ_EDGE),
            Op::RecvProvided { fd, .. } | Op::RecvExact { fd, .. } => (fd, INBOUND, SOCKET_EDGES),
            Op::SendAll { fd, .. } | Op::PollWritable { fd } => (fd, OUTBOUND, SOCKET_EDGES),
            Op::Backoff => return self.backoffs.push_back((clock::monotonic_us() + u64::from(BACKOFF_US), token)),
            Op::Cancel { fd, target } => {
                for slot in &mut source(&mut self.sources, fd).waiters {
                    let cancelled = slot.take_if(|waiter| waiter.token == target);
                    self.completions.extend(cancelled.map(|waiter| waiter.abort(Errno::ECANCELED)));
                }
                return self.completions.push_back(Completion::new(token, Ok(0)));
            }
            Op::File(op, dispatch) => {
                let pool = if dispatch.is_commit { &mut self.commit_pool } else { &mut self.bulk_pool };
                // SAFETY: Guaranteed by the caller of `push`.
                return unsafe { pool.submit(op, token) };
            }
        };
        let source = source(&mut self.sources, fd);
        // A poll registers again, which makes epoll report the current state as a new edge.
        let is_poll = matches!(op, Op::PollReadable { .. } | Op::PollWritable { .. });
        if (is_poll || !source.registered)
            && let Err(errno) = register(&self.epoll, fd, EpollEvent::new(interest, fd as u64))
        {
            return self.completions.push_back(Completion::new(token, Err(errno)));
        }
        source.registered = true;
        let previous = source.waiters[direction].replace(Waiter { op, token, done: 0 });
        assert!(previous.is_none(), "concurrent operations on descriptor {fd}");
        if !is_poll {
            self.completions.extend(source.resume(direction, buffers));
        }
    }

    fn handle_event(&mut self, fd: RawFd, events: EpollFlags, buffers: &mut ProvidedBuffers) {
        let source = source(&mut self.sources, fd);
        source.hung_up |= events.intersects(FAILED | EpollFlags::EPOLLRDHUP);
        if source.hung_up || events.contains(EpollFlags::EPOLLIN) {
            source.drained = false;
            self.completions.extend(source.resume(INBOUND, buffers));
        }
        if events.intersects(FAILED | EpollFlags::EPOLLOUT) {
            self.completions.extend(source.resume(OUTBOUND, buffers));
        }
    }

    /// Cancels all operations that wait for readiness. File operations run to completion.
    pub(super) fn cancel_all(&mut self) {
        let waiters = self.sources.iter_mut().flatten().flat_map(|source| &mut source.waiters);
        self.completions.extend(waiters.filter_map(Option::take).map(|waiter| waiter.abort(Errno::ECANCELED)));
    }
}

impl Source {
    /// Continues the operation waiting in `direction`, if any, and returns its completion unless it would block.
    fn resume(&mut self, direction: usize, buffers: &mut ProvidedBuffers) -> Option<Completion> {
        let mut waiter = self.waiters[direction].take()?;
        let completion = match self.attempt(&mut waiter, buffers) {
            Ok(completion) => Some(completion),
            Err(Errno::EAGAIN) => None,
            Err(errno) => Some(waiter.abort(errno)),
        };
        if completion.is_none_or(|completion| completion.more()) {
            self.waiters[direction] = Some(waiter);
        }
        completion
    }

    fn attempt(&mut self, waiter: &mut Waiter, buffers: &mut ProvidedBuffers) -> Result<Completion, Errno> {
        let Waiter { op, token, done } = waiter;
        let complete = |value| Completion::new(*token, Ok(value));
        match *op {
            Op::RecvProvided { .. } if self.drained => Err(Errno::EAGAIN),
            Op::RecvProvided { fd, .. } => {
                // SAFETY: `fill_next` passes an unused buffer of `CHUNK_BYTES`.
                let (buffer, count) = buffers.fill_next(|buf| unsafe { self.recv(fd, buf, CHUNK_BYTES) })?;
                Ok(complete(count).with_buffer(buffer))
            }
            Op::RecvExact { fd, buf, len, .. } => loop {
                // SAFETY: The caller of `push` guarantees `len` writable bytes, and `done < len`.
                let count = unsafe { self.recv(fd, buf.add(*done), len as usize - *done) }?;
                *done += count;
                if count == 0 || *done == len as usize {
                    return Ok(complete(*done));
                }
            },
            Op::SendAll { fd, header, flags } => loop {
                // SAFETY: The caller of `push` guarantees a valid message.
                let count = Errno::result(unsafe { libc::sendmsg(fd, header, flags | libc::MSG_DONTWAIT) })? as usize;
                *done += count;
                // SAFETY: As above. The operation has exclusive use of the header and its vectors.
                if unsafe { advance(&mut *header, count) } {
                    return Ok(complete(*done));
                }
            },
            Op::PollReadable { .. } => Ok(complete(libc::POLLIN as usize).with_more()),
            Op::PollWritable { .. } => Ok(complete(libc::POLLOUT as usize)),
            Op::Backoff | Op::Cancel { .. } | Op::File(..) => unreachable!("{op:?} does not wait for readiness"),
        }
    }

    /// Receives without blocking. Skips the system call if the socket is known to be empty.
    ///
    /// # Safety
    /// `buf` must be valid for writes of `len` bytes.
    unsafe fn recv(&mut self, fd: RawFd, buf: *mut u8, len: usize) -> Result<usize, Errno> {
        if self.drained {
            return Err(Errno::EAGAIN);
        }
        // SAFETY: Guaranteed by the caller.
        let result = Errno::result(unsafe { libc::recv(fd, buf.cast(), len, libc::MSG_DONTWAIT) });
        let result = result.map(|count| count as usize);
        self.drained = match result {
            Ok(count) => (1..len).contains(&count) && !self.hung_up,
            Err(errno) => errno == Errno::EAGAIN,
        };
        result
    }
}

fn source(sources: &mut Vec<Option<Box<Source>>>, fd: RawFd) -> &mut Source {
    sources.resize_with(sources.len().max(fd as usize + 1), || None);
    sources[fd as usize].get_or_insert_default()
}

/// Adds or updates a registration. The kernel removes it when the descriptor is closed.
fn register(epoll: &Epoll, fd: RawFd, mut event: EpollEvent) -> Result<(), Errno> {
    // SAFETY: The descriptor of an operation is open when the operation is submitted.
    let fd = unsafe { BorrowedFd::borrow_raw(fd) };
    match epoll.add(fd, event) {
        Err(Errno::EEXIST) => epoll.modify(fd, &mut event),
        added => added,
    }
}

/// Removes `count` bytes from the front of a message and returns whether it is now empty.
///
/// # Safety
/// The header must point to valid, writable vectors.
unsafe fn advance(header: &mut libc::msghdr, mut count: usize) -> bool {
    while header.msg_iovlen > 0 {
        // SAFETY: Guaranteed by the caller.
        let first = unsafe { &mut *header.msg_iov };
        if count < first.iov_len {
            first.iov_base = first.iov_base.wrapping_byte_add(count);
            first.iov_len -= count;
            return false;
        }
        count -= first.iov_len;
        header.msg_iov = header.msg_iov.wrapping_add(1);
        header.msg_iovlen -= 1;
    }
    true
}
