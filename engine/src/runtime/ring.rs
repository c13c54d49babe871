//! Completion-based I/O queue of one reactor, backed by io_uring or epoll.
//!
//! Callers push operations tagged with a token, submit them, and drain completions. Invariants:
//! - Operations are submitted in push order and may complete in any order.
//! - `in_flight` counts operations whose final completion has not been drained. At zero, the backend references no
//!   memory except the provided buffers.

mod epoll;
mod op;
mod pool;
mod selection;
mod uring;

use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::RawFd;

use io_uring::cqueue;
use nix::errno::Errno;

use self::epoll::EpollDriver;
pub(crate) use self::op::{Dispatch, FileOp, Op};
use self::selection::check_io_uring;
use self::uring::Uring;
use super::backend::{BackendChoice, IoBackend, diagnose, report_fallback};
use super::clock::monotonic_us;
use super::provided::ProvidedBuffers;

/// Completions per [`Ring::drain`], which bounds the work of one iteration.
const DRAIN_MAX: usize = 256;
/// How long shutdown waits for operations that cannot be cancelled.
const QUIESCE_US: u64 = 10_000_000;

/// Optional kernel features. Each has a fallback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features {
    /// The I/O backend.
    pub backend: IoBackend,
    /// `IORING_SETUP_DEFER_TASKRUN`: completions do not interrupt the thread.
    pub deferred_work: bool,
    /// Asynchronous `ftruncate` (io_uring: Linux 6.9). Otherwise it blocks the reactor.
    pub truncate: bool,
    /// Zero-copy reads with `splice`. Otherwise segments are read into memory.
    pub splice: bool,
}

impl Features {
    /// io_uring with every optional feature.
    pub const NEWEST: Self = Self { backend: IoBackend::IoUring, deferred_work: true, truncate: true, splice: true };
    /// io_uring with no optional feature.
    pub const OLDEST: Self = Self { deferred_work: false, truncate: false, splice: false, ..Self::NEWEST };
    /// The epoll backend.
    pub const EPOLL: Self = Self { backend: IoBackend::Epoll, truncate: true, splice: true, ..Self::OLDEST };
    /// The configurations that tests cover.
    pub const ALL: [Self; 3] = [Self::NEWEST, Self::OLDEST, Self::EPOLL];

    /// Returns the subset of `self` that this system supports.
    pub fn supported(self) -> io::Result<Self> {
        Ring::new(self, 1).map(|ring| ring.features)
    }

    /// Returns the requested backend, or epoll if io_uring is not usable.
    pub(crate) fn usable_backend(self) -> IoBackend {
        if self.backend == IoBackend::IoUring && check_io_uring(1).is_ok() { self.backend } else { IoBackend::Epoll }
    }
}

/// Identifies the owner of an operation in its completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// A wake-up from another thread.
    Wakeup,
    /// An operation whose result is unused.
    Ignored,
    /// A receive on the connection with this slab key.
    Receive(u32),
    /// A send on the connection with this slab key.
    Send(u32),
    /// A result of the TLS handshake thread.
    Tls,
    /// A result from the SASL thread.
    Verified,
    /// A result from the object store.
    Stored,
    /// A metrics request.
    Scrape,
    /// The current step of the file chain with this slab key.
    File(u32),
}

impl Token {
    fn encode(self) -> u64 {
        let (kind, key) = match self {
            Self::Tls => (3, 0),
            Self::Ignored => (4, 0),
            Self::Receive(key) => (5, key),
            Self::Send(key) => (6, key),
            Self::File(key) => (7, key),
            Self::Wakeup => (8, 0),
            Self::Scrape => (9, 0),
            Self::Verified => (12, 0),
            Self::Stored => (13, 0),
        };
        kind << 32 | u64::from(key)
    }

    fn decode(value: u64) -> Self {
        let key = value as u32;
        match value >> 32 {
            3 => Self::Tls,
            5 => Self::Receive(key),
            6 => Self::Send(key),
            7 => Self::File(key),
            8 => Self::Wakeup,
            9 => Self::Scrape,
            12 => Self::Verified,
            13 => Self::Stored,
            kind => {
                assert_eq!(kind, 4, "unknown completion token {value:#x}");
                Self::Ignored
            }
        }
    }
}

/// The result of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) token: Token,
    /// A byte count, a descriptor or a negated errno.
    pub(crate) result: i32,
    /// `IORING_CQE_F_*` flags, on both backends.
    flags: u32,
}

impl Completion {
    fn new(token: Token, result: Result<usize, Errno>) -> Self {
        Self { token, result: result.map_or_else(|errno| -(errno as i32), |value| value as i32), flags: 0 }
    }

    /// Sets `IORING_CQE_F_BUFFER` and the buffer id.
    fn with_buffer(self, id: u16) -> Self {
        Self { flags: u32::from(id) << 16 | 1, ..self }
    }

    /// Sets `IORING_CQE_F_MORE`.
    fn with_more(self) -> Self {
        Self { flags: 2, ..self }
    }

    /// Whether a multishot operation remains active.
    pub(crate) fn more(&self) -> bool {
        cqueue::more(self.flags)
    }

    /// The provided buffer that holds the received bytes.
    pub(crate) fn buffer(&self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }

    /// Hints that the socket has more data queued.
    pub(crate) fn socket_nonempty(&self) -> bool {
        cqueue::sock_nonempty(self.flags)
    }

    pub(crate) fn outcome(&self) -> Result<u32, Errno> {
        u32::try_from(self.result).map_err(|_| Errno::from_raw(-self.result))
    }
}

#[expect(clippy::large_enum_variant, reason = "one per reactor; the io_uring path avoids an indirection")]
enum Driver {
    Uring(Uring),
    Epoll(Box<EpollDriver>),
}

/// The I/O queue of one reactor.
pub(crate) struct Ring {
    driver: Driver,
    in_flight: usize,
    features: Features,
    /// Leaked if operations are still in flight on drop.
    provided: ManuallyDrop<ProvidedBuffers>,
}

/// Proof that no operation is in flight, so buffers may be freed.
pub(crate) struct Quiesced(());

impl Ring {
    /// Creates a ring for the calling thread with the supported subset of `wanted`.
    pub(crate) fn new(wanted: Features, provided_buffers: u16) -> io::Result<Self> {
        let (driver, provided, features) = match wanted.usable_backend() {
            IoBackend::IoUring => {
                let (uring, provided, features) = Uring::new(wanted, provided_buffers)?;
                (Driver::Uring(uring), provided, features)
            }
            IoBackend::Epoll => {
                let features = Features { truncate: wanted.truncate, splice: wanted.splice, ..Features::EPOLL };
                (Driver::Epoll(Box::new(EpollDriver::new()?)), ProvidedBuffers::new(None, provided_buffers)?, features)
            }
        };
        Ok(Self { driver, in_flight: 0, features, provided: ManuallyDrop::new(provided) })
    }

    /// Like [`Self::new`], but with [`BackendChoice::Auto`] uses epoll if locked memory has run out since the probe.
    /// All processes of a user draw on the same locked memory.
    pub(crate) fn with_fallback(wanted: Features, provided_buffers: u16, choice: BackendChoice) -> io::Result<Self> {
        match Self::new(wanted, provided_buffers) {
            Err(error) if choice == BackendChoice::Auto && error.kind() == io::ErrorKind::OutOfMemory => {
                report_fallback(&diagnose(Errno::ENOMEM, ""));
                Self::new(Features { backend: IoBackend::Epoll, ..wanted }, provided_buffers)
            }
            ring => ring,
        }
    }

    /// Whether this is an io_uring and `bytes` of locked memory are still available.
    pub(crate) fn can_lock(&self, bytes: usize) -> bool {
        matches!(&self.driver, Driver::Uring(uring) if uring.can_lock(bytes))
    }

    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// Number of `io_uring_enter` or `epoll_wait` calls.
    pub(crate) fn enters(&self) -> u64 {
        match &self.driver {
            Driver::Uring(uring) => uring.enters,
            Driver::Epoll(epoll) => epoll.waits,
        }
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Number of operations waiting for space in the submission queue.
    pub(crate) fn overflow(&self) -> usize {
        match &self.driver {
            Driver::Uring(uring) => uring.overflow.len(),
            Driver::Epoll(_) => 0,
        }
    }

    pub(crate) fn provided(&mut self) -> &mut ProvidedBuffers {
        &mut self.provided
    }

    /// Announces a new socket. Must precede its first operation, because descriptors are reused.
    pub(crate) fn attach(&mut self, fd: RawFd) {
        if let Driver::Epoll(epoll) = &mut self.driver {
            epoll.attach(fd);
        }
    }

    /// Forgets a socket that stays open and has no operation in flight.
    pub(crate) fn detach(&mut self, fd: RawFd) {
        if let Driver::Epoll(epoll) = &mut self.driver {
            epoll.detach(fd);
        }
    }

    /// Queues an operation for the next [`Ring::submit`].
    ///
    /// # Safety
    /// Until the final completion is drained, all memory that `op` points to must stay valid and must not be accessed in
    /// a way that conflicts with the operation.
    #[inline(always)]
    pub(crate) unsafe fn push(&mut self, op: Op, token: Token) {
        self.in_flight += 1;
        // SAFETY: Guaranteed by the caller.
        unsafe {
            match &mut self.driver {
                Driver::Uring(uring) => uring.push_op(op, token),
                Driver::Epoll(epoll) => epoll.push(op, token),
            }
        }
    }

    /// Requests cancellation of the operation `target` on `fd`. The operation completes either way.
    pub(crate) fn cancel(&mut self, fd: RawFd, target: Token) {
        // SAFETY: The operation holds no pointer.
        unsafe { self.push(Op::Cancel { fd, target }, Token::Ignored) };
    }

    /// Completes on each readable edge of `fd`, while [`Completion::more`] is set. Edges may be coalesced.
    pub(crate) fn watch(&mut self, fd: RawFd, token: Token) {
        // SAFETY: The operation holds no pointer.
        unsafe { self.push(Op::PollReadable { fd }, token) };
    }

    /// Submits the queued operations and reaps completions without blocking.
    pub(crate) fn submit(&mut self) -> io::Result<()> {
        match &mut self.driver {
            Driver::Uring(uring) => uring.submit(),
            Driver::Epoll(epoll) => epoll.run(&mut self.provided, false, None).map(drop),
        }
    }

    /// Like [`Ring::submit`], but blocks until a completion or monotonic time `until_us`. May wake spuriously. Returns
    /// `false` if pending work kept it from sleeping.
    pub(crate) fn submit_and_wait_until(&mut self, until_us: Option<u64>) -> io::Result<bool> {
        match &mut self.driver {
            Driver::Uring(uring) => uring.submit_and_wait(1, until_us),
            Driver::Epoll(epoll) => epoll.run(&mut self.provided, true, until_us),
        }
    }

    /// Like [`Ring::submit_and_wait_until`], but io_uring sleeps until it has `count` completions.
    pub(crate) fn submit_and_wait_for(&mut self, count: usize, until_us: u64) -> io::Result<bool> {
        match &mut self.driver {
            Driver::Uring(uring) => uring.submit_and_wait(count, Some(until_us)),
            Driver::Epoll(_) => self.submit_and_wait_until(Some(until_us)),
        }
    }

    /// Makes the durable write of each later commit count as `weight` completions in [`Ring::submit_and_wait_for`]. It still has one
    /// [`Completion`].
    pub(crate) fn set_commit_weight(&mut self, weight: usize) {
        if let Driver::Uring(uring) = &mut self.driver {
            uring.commit_weight = weight;
        }
    }

    /// Whether the latest durable write had a weight above 1.
    pub(crate) fn has_weighted_commit(&self) -> bool {
        matches!(&self.driver, Driver::Uring(uring) if uring.is_weighted)
    }

    /// Appends up to [`DRAIN_MAX`] reaped completions to `into`.
    pub(crate) fn drain(&mut self, into: &mut Vec<Completion>) {
        let deliver = |completion: Completion| {
            if !completion.more() {
                assert!(self.in_flight > 0, "more completions than operations");
                self.in_flight -= 1;
            }
            if let Some(buffer) = completion.buffer()
                && completion.result <= 0
            {
                // A buffer was selected, but nothing was received into it.
                self.provided.take(buffer);
                self.provided.give_back(buffer);
            }
            into.push(completion);
        };
        match &mut self.driver {
            Driver::Uring(uring) => uring.completions().take(DRAIN_MAX).for_each(deliver),
            Driver::Epoll(epoll) => epoll.completions().take(DRAIN_MAX).for_each(deliver),
        }
    }

    /// Submits and drains until `into` is not empty.
    pub(crate) fn wait(&mut self, into: &mut Vec<Completion>) -> io::Result<()> {
        while into.is_empty() {
            self.submit_and_wait_until(None)?;
            self.drain(into);
        }
        Ok(())
    }

    /// Cancels or awaits all operations and discards their completions. Returns `None` on timeout or error.
    pub(crate) fn quiesce(&mut self) -> Option<Quiesced> {
        let deadline = monotonic_us() + QUIESCE_US;
        while self.in_flight > 0 && monotonic_us() < deadline {
            self.submit().ok()?;
            match &mut self.driver {
                Driver::Uring(uring) => uring.cancel_all(),
                Driver::Epoll(epoll) => epoll.cancel_all(),
            }
            self.submit_and_wait_until(Some(monotonic_us() + 10_000)).ok()?;
            self.drain(&mut Vec::new());
        }
        (self.in_flight == 0).then_some(Quiesced(()))
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if self.quiesce().is_some() {
            // SAFETY: The field is not used again, and no operation can select a buffer.
            unsafe { ManuallyDrop::drop(&mut self.provided) };
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd;

    use nix::sys::eventfd::EventFd;

    use super::*;

    #[test]
    fn token_round_trip() {
        let tokens =
            [Token::Wakeup, Token::Scrape, Token::Ignored, Token::Receive(0), Token::Send(u32::MAX), Token::File(77)];
        for token in tokens {
            assert_eq!(Token::decode(token.encode()), token);
        }
    }

    fn wait(ring: &mut Ring) -> Vec<Completion> {
        let mut completions = Vec::new();
        ring.wait(&mut completions).unwrap();
        completions
    }

    #[test]
    fn submission_overflow_completes_each_operation_once() {
        for wanted in Features::ALL {
            let mut ring = Ring::new(wanted, 4).unwrap();
            let count = 3 * uring::SUBMISSIONS;
            for key in 0..count {
                // SAFETY: The operation holds no pointer.
                unsafe { ring.push(Op::Cancel { fd: 0, target: Token::Wakeup }, Token::File(key)) };
            }
            let mut seen = Vec::new();
            while seen.len() < count as usize {
                seen.extend(wait(&mut ring).iter().map(|completion| completion.token));
            }
            assert_eq!(seen, (0..count).map(Token::File).collect::<Vec<_>>());
            assert_eq!((ring.in_flight, ring.overflow()), (0, 0));
        }
    }

    #[test]
    fn wait_ends_on_completion_or_deadline() {
        let check = |wanted| {
            let mut ring = Ring::new(wanted, 4).unwrap();
            let start = monotonic_us();
            assert!(ring.submit_and_wait_until(Some(start + 10_000)).unwrap());
            assert!(monotonic_us() >= start + 10_000);
            let (watched, mut writer) = std::os::unix::net::UnixStream::pair().unwrap();
            ring.watch(watched.as_raw_fd(), Token::File(2));
            let writing = std::thread::spawn(move || writer.write_all(b"x").map(|()| writer).unwrap());
            assert!(ring.submit_and_wait_until(None).unwrap());
            assert!(!ring.submit_and_wait_until(None).unwrap(), "there is a completion to drain");
            assert_eq!(wait(&mut ring)[0].token, Token::File(2));
            writing.join().unwrap();
        };
        // Closing an io_uring instance later interrupts the thread that used it, so probe here and wait on new threads.
        Features::NEWEST.usable_backend();
        for wanted in Features::ALL {
            std::thread::spawn(move || check(wanted)).join().unwrap();
        }
    }

    #[test]
    fn weighted_commit_ends_a_batched_wait_with_one_completion() {
        let file = tempfile::tempfile().unwrap();
        for (wanted, fd) in Features::ALL.into_iter().flat_map(|it| [(it, file.as_raw_fd()), (it, -1)]) {
            let mut ring = Ring::new(wanted, 4).unwrap();
            ring.set_commit_weight(32);
            let write = FileOp::Write { fd, buf: b"abc".as_ptr(), len: 3, offset: 0, flags: nix::libc::RWF_DSYNC };
            // SAFETY: The buffer is static.
            unsafe { ring.push(Op::File(write, Dispatch::COMMIT), Token::File(1)) };
            let mut completions = Vec::new();
            let until_us = monotonic_us() + 60_000_000;
            while completions.is_empty() {
                ring.submit_and_wait_for(32, until_us).unwrap();
                ring.drain(&mut completions);
            }
            assert!(monotonic_us() < until_us, "only the timeout ended the wait");
            let outcomes: Vec<_> = completions.iter().map(Completion::outcome).collect();
            assert_eq!((outcomes, ring.in_flight), (vec![if fd < 0 { Err(Errno::EBADF) } else { Ok(3) }], 0));
        }
    }

    #[test]
    fn quiesce_cancels_pending_operations() {
        for wanted in Features::ALL {
            let mut ring = Ring::new(wanted, 4).unwrap();
            let never: Vec<_> = (0..10).map(|_| EventFd::new().unwrap()).collect();
            never.iter().zip(0..).for_each(|(event, key)| ring.watch(event.as_raw_fd(), Token::File(key)));
            ring.submit().unwrap();
            assert!(ring.quiesce().is_some());
            assert_eq!(ring.in_flight, 0);
        }
    }

    /// Data and end of stream arrive as one edge, which a short read must not consume.
    #[test]
    fn end_of_stream_follows_short_read() {
        for wanted in Features::ALL {
            let mut ring = Ring::new(wanted, 4).unwrap();
            let (near, mut far) = std::os::unix::net::UnixStream::pair().unwrap();
            let receive = Op::RecvProvided { fd: near.as_raw_fd(), expected: false };
            // SAFETY: The operation holds no pointer.
            let push = |ring: &mut Ring| unsafe { ring.push(receive, Token::Receive(0)) };
            push(&mut ring);
            ring.submit().unwrap();
            far.write_all(b"abc").unwrap();
            drop(far);
            assert_eq!(wait(&mut ring)[0].outcome(), Ok(3));
            push(&mut ring);
            assert_eq!(wait(&mut ring)[0].outcome(), Ok(0));
        }
    }
}
