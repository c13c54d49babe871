//! Backend-independent I/O operations. Fields are the arguments of the corresponding system call.

use std::os::fd::RawFd;

use nix::libc::{c_char, iovec, msghdr};

use super::Token;

/// Duration of [`Op::Backoff`] in microseconds.
pub(super) const BACKOFF_US: u32 = 10_000;

/// An asynchronous operation. At most one inbound and one outbound operation may be in flight per socket.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    /// Receives into a provided buffer. `expected` hints that data is already queued.
    RecvProvided {
        fd: RawFd,
        expected: bool,
    },
    /// Receives `len` bytes, or fewer on end of stream, error or cancellation.
    RecvExact {
        fd: RawFd,
        buf: *mut u8,
        len: u32,
        expected: bool,
    },
    /// Sends the whole message, or less on error or cancellation. May modify the header and its vectors.
    SendAll {
        fd: RawFd,
        header: *mut msghdr,
        flags: i32,
    },
    PollReadable {
        fd: RawFd,
    },
    PollWritable {
        fd: RawFd,
    },
    /// Completes with `ETIME` after [`BACKOFF_US`].
    Backoff,
    Cancel {
        fd: RawFd,
        target: Token,
    },
    File(FileOp, Dispatch),
}

/// How a [`FileOp`] is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dispatch {
    /// An acknowledgement may wait for the operation, so it must not queue after others.
    pub(crate) is_commit: bool,
    /// io_uring must not try it in the submitting thread. That is faster, but may wait for the disk: a write on ext4
    /// updates the file's modification time, which waits for a commit of the file system's journal.
    pub(crate) is_offloaded: bool,
}

impl Dispatch {
    pub(crate) const COMMIT: Self = Self { is_commit: true, is_offloaded: false };
    pub(crate) const READ: Self = Self { is_commit: false, is_offloaded: false };
    pub(crate) const BACKGROUND: Self = Self { is_commit: false, is_offloaded: true };
}

/// An operation that may block on a disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FileOp {
    Open {
        dir: RawFd,
        path: *const c_char,
        flags: i32,
        mode: u32,
    },
    Close {
        fd: RawFd,
    },
    /// An offset of `u64::MAX` reads at the current position.
    Read {
        fd: RawFd,
        buf: *mut u8,
        len: u32,
        offset: u64,
    },
    Write {
        fd: RawFd,
        buf: *const u8,
        len: u32,
        offset: u64,
        flags: i32,
    },
    Writev {
        fd: RawFd,
        vectors: *const iovec,
        count: u32,
        offset: u64,
        flags: i32,
    },
    Fsync {
        fd: RawFd,
    },
    Fdatasync {
        fd: RawFd,
    },
    Allocate {
        fd: RawFd,
        len: u64,
    },
    Truncate {
        fd: RawFd,
        len: u64,
    },
    Mkdir {
        dir: RawFd,
        path: *const c_char,
        mode: u32,
    },
    Unlink {
        dir: RawFd,
        path: *const c_char,
        flags: i32,
    },
    Rename {
        dir: RawFd,
        from: *const c_char,
        to: *const c_char,
    },
    Splice {
        fd: RawFd,
        offset: i64,
        pipe: RawFd,
        len: u32,
    },
}

// SAFETY: The pointers are dereferenced only under the contract of `Ring::push`, which reserves their memory for the
// operation until it completes, on whichever thread it runs.
unsafe impl Send for FileOp {}
