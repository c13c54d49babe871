//! Backend-independent I/O operations. Fields are the arguments of the corresponding system call.

use std::os::fd::RawFd;

use nix::libc::{c_char, iovec, msghdr};

use super::Token;

/// Duration of [`Op::Backoff`] in microseconds.
pub(super) const BACKOFF_US: u32 = 10_000;

/// An asynchronous operation. At most one inbound and one outbound operation may be in flight per socket.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Accept {
        fd: RawFd,
        multishot: bool,
    },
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
        multishot: bool,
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
    File(FileOp),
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
