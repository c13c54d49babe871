//! Thread pool that runs blocking file operations for the epoll backend.
//!
//! Threads start on demand and exit when the pool is dropped. Pools are not shared between shards.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use nix::errno::Errno;
use nix::libc;
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use super::op::FileOp;
use super::{Completion, Token};
use crate::runtime::notifier::Notifier;

pub(super) struct Pool {
    shared: Arc<Shared>,
    threads: usize,
    threads_max: usize,
    /// Operations whose completions have not been collected.
    in_flight: usize,
}

struct Shared {
    queues: Mutex<Queues>,
    submitted: Condvar,
    notifier: Arc<Notifier>,
}

#[derive(Default)]
struct Queues {
    jobs: VecDeque<(FileOp, Token)>,
    completions: Vec<Completion>,
    closed: bool,
}

impl Pool {
    /// Starts a pool with one thread. `notifier` is signalled after each completion.
    pub(super) fn new(threads_max: usize, notifier: Arc<Notifier>) -> io::Result<Self> {
        let shared = Arc::new(Shared { queues: Mutex::default(), submitted: Condvar::new(), notifier });
        let mut pool = Self { shared, threads: 0, threads_max, in_flight: 0 };
        pool.spawn()?;
        Ok(pool)
    }

    fn spawn(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        thread::Builder::new().name("file-io".to_owned()).stack_size(128 * 1024).spawn(move || shared.work())?;
        self.threads += 1;
        Ok(())
    }

    /// # Safety
    /// As for [`super::Ring::push`].
    pub(super) unsafe fn submit(&mut self, op: FileOp, token: Token) {
        self.shared.lock().jobs.push_back((op, token));
        self.shared.submitted.notify_one();
        self.in_flight += 1;
        if self.threads < self.in_flight.min(self.threads_max) {
            // On failure the existing threads do the work.
            let _ = self.spawn();
        }
    }

    pub(super) fn collect(&mut self, into: &mut VecDeque<Completion>) {
        let mut queues = self.shared.lock();
        self.in_flight -= queues.completions.len();
        into.extend(queues.completions.drain(..));
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.lock().closed = true;
        self.shared.submitted.notify_all();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn next_job(&self) -> Option<(FileOp, Token)> {
        let queues = self.submitted.wait_while(self.lock(), |queues| queues.jobs.is_empty() && !queues.closed);
        queues.ok().filter(|queues| !queues.closed)?.jobs.pop_front()
    }

    fn work(&self) {
        // Undo the pinning inherited from the shard, so that a busy shard does not delay its own I/O.
        let _ = sched_getaffinity(Pid::this()).and_then(|cpus| sched_setaffinity(Pid::from_raw(0), &cpus));
        while let Some((op, token)) = self.next_job() {
            // SAFETY: Guaranteed by the caller of `submit`.
            let result = Errno::result(unsafe { execute(op) });
            self.lock().completions.push(Completion::new(token, result.map(|value| value as usize)));
            self.notifier.notify();
        }
    }
}

/// Makes the system call and returns its raw result. Linux transfers less than 2 GiB per call.
///
/// # Safety
/// As for [`super::Ring::push`].
unsafe fn execute(op: FileOp) -> i32 {
    let vector = |buf: *mut u8, len: u32| libc::iovec { iov_base: buf.cast(), iov_len: len as usize };
    // SAFETY: Guaranteed by the caller.
    unsafe {
        match op {
            FileOp::Open { dir, path, flags, mode } => libc::openat(dir, path, flags, mode),
            FileOp::Close { fd } => libc::close(fd),
            FileOp::Read { fd, buf, len, offset: u64::MAX } => libc::read(fd, buf.cast(), len as usize) as i32,
            FileOp::Read { fd, buf, len, offset } => libc::pread(fd, buf.cast(), len as usize, offset as i64) as i32,
            FileOp::Write { fd, buf, len, offset, flags } => {
                libc::pwritev2(fd, &vector(buf.cast_mut(), len), 1, offset as i64, flags) as i32
            }
            FileOp::Writev { fd, vectors, count, offset, flags } => {
                libc::pwritev2(fd, vectors, count as i32, offset as i64, flags) as i32
            }
            FileOp::Fsync { fd } => libc::fsync(fd),
            FileOp::Fdatasync { fd } => libc::fdatasync(fd),
            FileOp::Allocate { fd, len } => libc::fallocate(fd, 0, 0, len as i64),
            FileOp::Truncate { fd, len } => libc::ftruncate(fd, len as i64),
            FileOp::Mkdir { dir, path, mode } => libc::mkdirat(dir, path, mode),
            FileOp::Unlink { dir, path, flags } => libc::unlinkat(dir, path, flags),
            FileOp::Rename { dir, from, to } => libc::renameat(dir, from, dir, to),
            FileOp::Splice { fd, mut offset, pipe, len } => {
                let flags = libc::SPLICE_F_NONBLOCK;
                libc::splice(fd, &raw mut offset, pipe, std::ptr::null_mut(), len as usize, flags) as i32
            }
        }
    }
}
