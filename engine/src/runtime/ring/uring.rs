//! The io_uring backend: one `io_uring_enter` per reactor iteration submits, reaps and sleeps.

use std::collections::VecDeque;
use std::io;
use std::ptr::null_mut;

use io_uring::types::{CancelBuilder, Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Probe, opcode, squeue};
use nix::libc;

use super::op::{BACKOFF_US, Dispatch, FileOp, Op};
use super::{Completion, Features, Token};
use crate::runtime::backend::IoBackend;
use crate::runtime::clock;
use crate::runtime::provided::{CHUNK_BYTES, GROUP, ProvidedBuffers};

/// Submission queue size. Further entries wait in the overflow queue.
pub(super) const SUBMISSIONS: u32 = 512;
/// Completion queue size. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;
/// Limits on kernel worker threads for files and for sockets. The first is well above the number of background jobs,
/// large reads and splices, so that the syncs of a commit do not queue after them.
const WORKERS_MAX: [u32; 2] = [128, 64];
/// `IORING_RECVSEND_POLL_FIRST`: skip the initial receive attempt.
const POLL_FIRST: u16 = 1;

/// The user data of no-ops, whose completions are dropped.
const PADDING: u64 = 0;

/// Operations without a fallback. Linux 6.1 has all of them, but a sandbox may not.
const REQUIRED: [u8; 17] = {
    use opcode::*;
    [
        AsyncCancel::CODE,
        Close::CODE,
        Fallocate::CODE,
        Fsync::CODE,
        MkDirAt::CODE,
        OpenAt::CODE,
        PollAdd::CODE,
        Read::CODE,
        Recv::CODE,
        RenameAt::CODE,
        SendMsg::CODE,
        Statx::CODE,
        Timeout::CODE,
        TimeoutRemove::CODE,
        UnlinkAt::CODE,
        Write::CODE,
        Writev::CODE,
    ]
};

pub(super) struct Uring {
    uring: IoUring,
    /// Entries that did not fit the submission queue, in order.
    pub(super) overflow: VecDeque<squeue::Entry>,
    /// Calls of `io_uring_enter`.
    pub(super) enters: u64,
    /// See [`super::Ring::set_commit_weight`].
    pub(super) commit_weight: usize,
    pub(super) is_weighted: bool,
}

impl Uring {
    /// Creates a ring and its receive buffers, and returns the supported subset of `wanted`.
    pub(super) fn new(wanted: Features, buffers: u16) -> io::Result<(Self, ProvidedBuffers, Features)> {
        let (uring, deferred_work) = set_up(wanted.deferred_work)?;
        let mut probe = Probe::new();
        uring.submitter().register_probe(&mut probe)?;
        if !REQUIRED.iter().all(|code| probe.is_supported(*code)) {
            return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        }
        let features = Features {
            backend: IoBackend::IoUring,
            deferred_work,
            truncate: wanted.truncate && probe.is_supported(opcode::Ftruncate::CODE),
            splice: wanted.splice && probe.is_supported(opcode::Splice::CODE),
        };
        // Otherwise a burst of file operations starts one thread each. On error the kernel's default applies.
        let _ = uring.submitter().register_iowq_max_workers(&mut { WORKERS_MAX });
        let provided = ProvidedBuffers::new(Some(&uring), buffers)?;
        Ok((
            Self { uring, overflow: VecDeque::new(), enters: 0, commit_weight: 1, is_weighted: false },
            provided,
            features,
        ))
    }

    /// Registers and unregisters a buffer. Unlike a closed ring, it stops counting as locked memory at once.
    pub(super) fn can_lock(&self, bytes: usize) -> bool {
        let mut buffer = vec![0_u8; bytes];
        let iovec = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: bytes };
        let submitter = self.uring.submitter();
        // SAFETY: No operation uses the buffer, and it is unregistered before it is freed.
        unsafe { submitter.register_buffers(&[iovec]) }.and_then(|()| submitter.unregister_buffers()).is_ok()
    }

    /// # Safety
    /// As for [`super::Ring::push`].
    #[inline(always)]
    pub(super) unsafe fn push_op(&mut self, op: Op, token: Token) {
        let mut entry = entry(op).user_data(token.encode());
        if matches!(op, Op::File(_, Dispatch { is_offloaded: true, .. })) {
            entry = entry.flags(squeue::Flags::ASYNC);
        }
        if let Op::File(FileOp::Write { flags, .. } | FileOp::Writev { flags, .. }, dispatch) = op
            && flags == libc::RWF_DSYNC
            && dispatch.is_commit
        {
            // io_uring waits for a number of completions, not for a particular one. Linked no-ops complete that number.
            self.is_weighted = self.commit_weight > 1;
            for _ in 1..self.commit_weight {
                // SAFETY: Guaranteed by the caller.
                unsafe { self.push(entry.flags(squeue::Flags::IO_HARDLINK)) };
                entry = opcode::Nop::new().build().user_data(PADDING);
            }
        }
        // SAFETY: Guaranteed by the caller.
        unsafe { self.push(entry) };
    }

    /// # Safety
    /// As for [`super::Ring::push`].
    unsafe fn push(&mut self, entry: squeue::Entry) {
        // SAFETY: Guaranteed by the caller.
        if !self.overflow.is_empty() || unsafe { self.uring.submission().push(&entry) }.is_err() {
            self.overflow.push_back(entry);
        }
    }

    pub(super) fn submit(&mut self) -> io::Result<()> {
        loop {
            let mut queue = self.uring.submission();
            // SAFETY: Guaranteed by the caller of `push`.
            while self.overflow.front().is_some_and(|entry| unsafe { queue.push(entry) }.is_ok()) {
                self.overflow.pop_front();
            }
            queue.sync();
            let queued = queue.len() as u32;
            drop(queue);
            self.enters += 1;
            // SAFETY: No argument is a pointer, and the callers of `push` guarantee that the entries are valid.
            let entered = unsafe {
                self.uring.submitter().enter::<libc::sigset_t>(queued, 0, EnterFlags::GETEVENTS.bits(), None)
            };
            match entered {
                Ok(taken) if taken as u32 >= queued && self.overflow.is_empty() => return Ok(()),
                Ok(_) => {}
                Err(error) => match error.raw_os_error() {
                    Some(libc::EINTR) => {}
                    // Completion queue overflow: the next iteration drains it and submits the rest.
                    Some(libc::EBUSY | libc::EAGAIN) => return Ok(()),
                    _ => return Err(error),
                },
            }
        }
    }

    pub(super) fn submit_and_wait(&mut self, count: usize, until_us: Option<u64>) -> io::Result<bool> {
        if !self.overflow.is_empty() || !self.uring.completion().is_empty() {
            self.submit()?;
            return Ok(false);
        }
        let left_us = until_us.map(|until| until.saturating_sub(clock::monotonic_us()));
        let time = left_us.map(|us| Timespec::new().sec(us / 1_000_000).nsec((us % 1_000_000) as u32 * 1_000));
        let arguments = time.as_ref().map_or(SubmitArgs::new(), |time| SubmitArgs::new().timespec(time));
        self.enters += 1;
        match self.uring.submitter().submit_with_args(count, &arguments) {
            Ok(_) => Ok(true),
            Err(error) => match error.raw_os_error() {
                Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(true),
                _ => Err(error),
            },
        }
    }

    pub(super) fn completions(&mut self) -> impl Iterator<Item = Completion> {
        self.uring.completion().filter(|entry| entry.user_data() != PADDING).map(|entry| Completion {
            token: Token::decode(entry.user_data()),
            result: entry.result(),
            flags: entry.flags(),
        })
    }

    pub(super) fn cancel_all(&mut self) {
        // Fails if there is nothing to cancel.
        let _ = self.uring.submitter().register_sync_cancel(Some(Timespec::new()), CancelBuilder::any().all());
    }
}

/// Builds a submission queue entry. Inlined so that the match disappears where the operation is known.
#[inline(always)]
pub(super) fn entry(op: Op) -> squeue::Entry {
    static BACKOFF: Timespec = Timespec::new().nsec(BACKOFF_US * 1_000);
    let poll_first = |expected| if expected { 0 } else { POLL_FIRST };
    match op {
        Op::RecvProvided { fd, expected } => {
            let recv = opcode::Recv::new(Fd(fd), null_mut(), CHUNK_BYTES as u32).buf_group(GROUP);
            recv.ioprio(poll_first(expected)).build().flags(squeue::Flags::BUFFER_SELECT)
        }
        Op::RecvExact { fd, buf, len, expected } => {
            opcode::Recv::new(Fd(fd), buf, len).flags(libc::MSG_WAITALL).ioprio(poll_first(expected)).build()
        }
        Op::SendAll { fd, header, flags } => {
            opcode::SendMsg::new(Fd(fd), header).flags((flags | libc::MSG_WAITALL) as u32).build()
        }
        Op::PollReadable { fd } => opcode::PollAdd::new(Fd(fd), libc::POLLIN as u32).multi(true).build(),
        Op::PollWritable { fd } => opcode::PollAdd::new(Fd(fd), libc::POLLOUT as u32).build(),
        Op::Backoff => opcode::Timeout::new(&raw const BACKOFF).build(),
        Op::Cancel { target, .. } => opcode::AsyncCancel::new(target.encode()).build(),
        Op::File(op, _) => file_entry(op),
    }
}

#[inline]
fn file_entry(op: FileOp) -> squeue::Entry {
    match op {
        FileOp::Open { dir, path, flags, mode } => opcode::OpenAt::new(Fd(dir), path).flags(flags).mode(mode).build(),
        FileOp::Close { fd } => opcode::Close::new(Fd(fd)).build(),
        FileOp::Read { fd, buf, len, offset } => opcode::Read::new(Fd(fd), buf, len).offset(offset).build(),
        FileOp::Write { fd, buf, len, offset, flags } => {
            opcode::Write::new(Fd(fd), buf, len).offset(offset).rw_flags(flags).build()
        }
        FileOp::Writev { fd, vectors, count, offset, flags } => {
            opcode::Writev::new(Fd(fd), vectors, count).offset(offset).rw_flags(flags).build()
        }
        FileOp::Fsync { fd } => opcode::Fsync::new(Fd(fd)).build(),
        FileOp::Fdatasync { fd } => opcode::Fsync::new(Fd(fd)).flags(FsyncFlags::DATASYNC).build(),
        FileOp::Allocate { fd, len } => opcode::Fallocate::new(Fd(fd), len).build(),
        FileOp::Truncate { fd, len } => opcode::Ftruncate::new(Fd(fd), len).build(),
        FileOp::Mkdir { dir, path, mode } => opcode::MkDirAt::new(Fd(dir), path).mode(mode).build(),
        FileOp::Unlink { dir, path, flags } => opcode::UnlinkAt::new(Fd(dir), path).flags(flags).build(),
        FileOp::Rename { dir, from, to } => opcode::RenameAt::new(Fd(dir), from, Fd(dir), to).build(),
        FileOp::Splice { fd, offset, pipe, len } => {
            opcode::Splice::new(Fd(fd), offset, Fd(pipe), -1, len).flags(libc::SPLICE_F_NONBLOCK).build()
        }
    }
}

/// Creates the ring and returns whether it uses `IORING_SETUP_DEFER_TASKRUN`.
fn set_up(deferred_work: bool) -> io::Result<(IoUring, bool)> {
    let mut builder = IoUring::builder();
    builder.dontfork().setup_cqsize(COMPLETIONS).setup_submit_all();
    if deferred_work {
        match builder.clone().setup_single_issuer().setup_defer_taskrun().build(SUBMISSIONS) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {}
            built => return Ok((built?, true)),
        }
    }
    Ok((builder.setup_coop_taskrun().build(SUBMISSIONS)?, false))
}
